//! Caches and their watchers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use lockgate_client::{Cache, CacheChange, CacheEntry, CacheWatcher, Client, Condition, KeyCursor, PutOptions};

use crate::arguments::Arguments;
use crate::exclusive::Exclusive;
use crate::failure::Failure;
use crate::value::{CallFuture, Object, Outcome, Value, fields};

/// The most caches whose metadata is kept.
const MAX_CACHES: usize = 4096;
const KEYS_PER_PAGE: u32 = 1000;

/// The caches in use, by name.
#[derive(Default)]
pub(crate) struct Caches(Mutex<BTreeMap<String, Arc<Cache>>>);

impl Caches {
    pub(crate) async fn call(&self, client: &Client, action: &str, mut arguments: Arguments) -> Outcome {
        let topic: String = arguments.take("topic")?;
        let outcome = call(&*self.open(client, &topic).await?, action, arguments).await;
        if outcome.as_ref().is_err_and(Failure::is_not_found) {
            self.lock().remove(&topic);
        }
        outcome
    }

    async fn open(&self, client: &Client, topic: &str) -> Result<Arc<Cache>, Failure> {
        if let Some(cache) = self.lock().get(topic) {
            return Ok(Arc::clone(cache));
        }
        let cache = Arc::new(client.cache(topic).await?);
        let mut caches = self.lock();
        if caches.len() >= MAX_CACHES {
            caches.clear();
        }
        caches.insert(topic.into(), Arc::clone(&cache));
        Ok(cache)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Cache>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn call(cache: &Cache, action: &str, mut arguments: Arguments) -> Outcome {
    let key = |arguments: Arguments| arguments.last::<Bytes>("key");
    Ok(match action {
        "get" => entry(cache.get(key(arguments)?).await?),
        "get_many" => Value::list(cache.get_many(arguments.last::<Vec<Bytes>>("keys")?).await?.into_iter().map(entry)),
        "put" => {
            let options = PutOptions { ttl: arguments.take("ttl")?, condition: condition(&mut arguments)? };
            let value: Bytes = arguments.take("value")?;
            Value::wide(cache.put_with(key(arguments)?, value, options).await?)
        }
        "delete" => {
            let condition = condition(&mut arguments)?;
            cache.delete_if(key(arguments)?, condition).await?.into()
        }
        "touch" => {
            let ttl = arguments.take("ttl")?;
            cache.touch(key(arguments)?, ttl).await?.is_some().into()
        }
        "incr" => {
            let (by, ttl) = (arguments.optional("by")?.unwrap_or(1), arguments.take("ttl")?);
            Value::wide(cache.incr(key(arguments)?, by, ttl).await?.0)
        }
        "keys" => {
            let from = KeyCursor(arguments.take("cursor")?);
            let page = cache.keys(arguments.last::<Bytes>("prefix")?, from, KEYS_PER_PAGE).await?;
            fields![Value::list(page.keys.into_iter().map(|one| one.key)), page.next.map(|next| Value::wide(next.0))]
        }
        "watch" => Value::handle(Exclusive::new(cache.watch(arguments.last::<Bytes>("prefix")?).await?)),
        _ => return Err(Failure::no_operation(action)),
    })
}

fn condition(arguments: &mut Arguments) -> Result<Condition, Failure> {
    match (arguments.or_default("if_absent")?, arguments.optional("if_version")?) {
        (false, version) => Ok(version.map_or(Condition::Always, Condition::IfVersion)),
        (true, None) => Ok(Condition::IfAbsent),
        (true, Some(_)) => Err(Failure::invalid("use only one of if_absent and if_version")),
    }
}

fn entry(entry: Option<CacheEntry>) -> Value {
    entry.map(|one| fields![one.value, Value::wide(one.version), one.ttl.map(|ttl| ttl.as_millis() as u64)]).into()
}

fn change(change: CacheChange) -> Value {
    match change {
        CacheChange::Event { partition, event } => {
            let kind = event.kind().as_str_name().trim_start_matches("CACHE_EVENT_KIND_").to_lowercase();
            fields![kind, partition, event.key, event.value, Value::wide(event.version)]
        }
        CacheChange::Resync { partition } => fields!["resync", partition, Bytes::new(), Bytes::new(), Value::Wide(0)],
    }
}

impl Object for Exclusive<CacheWatcher> {
    fn call(self: Arc<Self>, operation: String, _: Value) -> CallFuture {
        Box::pin(async move {
            match operation.as_str() {
                "next" => Ok(self.wait(|watcher| Box::pin(watcher.next())).await.transpose()?.map(change).into()),
                "close" => Ok(self.lock().await.take().map(drop).into()),
                _ => Err(Failure::no_operation(&operation)),
            }
        })
    }
}
