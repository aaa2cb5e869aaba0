//! Caches: keys with values, versions and times to live.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::cache::{MAX_OPS, RESPONSE_BYTES, parse_integer, partition_of};
use lockgate_wire::name::shown;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{self, CacheAction, CacheOp, CacheResult, CacheStatus};
use lockgate_wire::{Error, ErrorKind};
use tokio::task::JoinSet;

use super::Client;
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::shell::partial::{Partial, gather};

/// A stored value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CacheEntry {
    /// The value.
    pub value: Bytes,
    /// Grows with every change of the key, and is never reused.
    pub version: u64,
    /// The remaining time to live, if the key has one.
    pub ttl: Option<Duration>,
}

/// When a write takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Condition {
    /// In any case.
    #[default]
    Always,
    /// If the key does not exist.
    IfAbsent,
    /// If the key exists with this version.
    IfVersion(u64),
}

/// The options of [`Cache::put_with`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PutOptions {
    /// `None`: the topic's `ttl_ms`.
    pub ttl: Option<Duration>,
    /// When it takes effect.
    pub condition: Condition,
}

/// The position of a listing; the default is its start. It stays valid across failovers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KeyCursor(pub u64);

/// A part of a listing.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct KeyPage {
    /// In no particular order. It can be empty before the end.
    pub keys: Vec<proto::CacheKey>,
    /// `None` at the end.
    pub next: Option<KeyCursor>,
}

/// The totals of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CacheStats {
    /// The partition.
    pub partition: u32,
    /// Its keys.
    pub keys: u64,
    /// Their size, as counted against `max_bytes`.
    pub bytes: u64,
}

/// One cache topic. Created by [`Client::cache`]; cheap to clone.
///
/// Operations are linearizable per key. Each can fail with [`ClientError::NotFound`] or [`ClientError::Unavailable`].
/// A write is not retried after an attempt gets no response, and then fails with [`ClientError::OutcomeUnknown`].
/// Cancel safety: a write whose future is dropped may still be applied.
#[derive(Clone)]
pub struct Cache {
    pub(super) client: Client,
    topic: Topic,
    hash_tags: bool,
    /// Whether a key of another type fails only its own operation.
    accepts_faults: bool,
}

impl Client {
    /// Opens a cache topic.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn cache(&self, topic: &str) -> Result<Cache, ClientError> {
        let (topic, hash_tags) = self.topology_and_hash_tags(topic).await?;
        Ok(Cache { client: self.clone(), topic, hash_tags, accepts_faults: false })
    }
}

fn op(action: CacheAction, key: &[u8], condition: Condition) -> CacheOp {
    let if_version = if let Condition::IfVersion(version) = condition { Some(version) } else { None };
    let if_exists = (condition == Condition::IfAbsent).then_some(false);
    CacheOp { if_exists, if_version, ..CacheOp::new(action, Bytes::copy_from_slice(key)) }
}

fn get_op(key: &[u8]) -> CacheOp {
    CacheOp { return_value: true, ..op(CacheAction::Get, key, Condition::Always) }
}

/// Rounds up, so that a short time does not delete the key.
fn expiry(ttl: Duration) -> Expiry {
    Expiry::TtlMs(u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

fn entry(CacheResult { existed, value, version, ttl_ms, .. }: CacheResult) -> Option<CacheEntry> {
    existed.then(|| CacheEntry { value, version, ttl: ttl_ms.map(Duration::from_millis) })
}

impl Cache {
    /// Returns the cache's topic.
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns the partition that stores a key.
    pub fn partition_of(&self, key: &[u8]) -> u32 {
        partition_of(key, self.topic.partitions, self.hash_tags)
    }

    pub(super) fn accepting_faults(&self) -> Self {
        Self { accepts_faults: true, ..self.clone() }
    }

    /// Returns a key's entry, if it exists. For a collection it fails with `invalid_request`; see [`Self::inspect`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<CacheEntry>, ClientError> {
        self.one(get_op(key.as_ref())).await.map(entry)
    }

    /// Returns the entries of several keys, in their order. This is no snapshot across partitions.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<CacheEntry>>, ClientError> {
        Ok(self.read_many(keys).await?.into_iter().map(entry).collect())
    }

    pub(super) async fn read_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<CacheResult>, ClientError> {
        let (mut entries, mut by_partition) = (Vec::new(), BTreeMap::<u32, Vec<(usize, CacheOp)>>::new());
        for key in keys {
            let partition = self.partition_of(key.as_ref());
            by_partition.entry(partition).or_default().push((entries.len(), get_op(key.as_ref())));
            entries.push(CacheResult::default());
        }
        let mut reads: JoinSet<_> =
            by_partition.into_iter().map(|(partition, ops)| self.clone().read_all(partition, ops)).collect();
        while let Some(read) = reads.join_next().await {
            read.map_err(|_| ClientError::Closed)??.into_iter().for_each(|(at, result)| entries[at] = result);
        }
        Ok(entries)
    }

    async fn read_all(
        self,
        partition: u32,
        ops: Vec<(usize, CacheOp)>,
    ) -> Result<Vec<(usize, CacheResult)>, ClientError> {
        let mut results = Vec::with_capacity(ops.len());
        while let rest @ [_, ..] = &ops[results.len()..] {
            let has_room = |bytes: &mut usize, (_, op): &(usize, CacheOp)| {
                (std::mem::replace(bytes, *bytes + op.key.len()) < RESPONSE_BYTES).then(|| op.clone())
            };
            let request = rest.iter().take(MAX_OPS).scan(0, has_room).collect();
            results.extend(rest.iter().map(|(at, _)| *at).zip(self.execute(partition, request).await?));
        }
        Ok(results)
    }

    /// Stores a value, and returns its version.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `cache_full` or `batch_too_large`.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<u64, ClientError> {
        self.put_with(key, value, PutOptions::default()).await
    }

    /// Stores a value with a time to live or a condition, and returns its version.
    ///
    /// # Errors
    /// As [`Self::put`], and `version_mismatch` if the condition fails; its details have the current version.
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        PutOptions { ttl, condition }: PutOptions,
    ) -> Result<u64, ClientError> {
        let put =
            CacheOp { value: value.into(), expiry: ttl.map(expiry), ..op(CacheAction::Put, key.as_ref(), condition) };
        Ok(self.one(put).await?.version)
    }

    /// Stores a value if the key has this version, or with `None`, if it does not exist. Returns the new version, or
    /// `None` if the key has changed.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: Option<u64>,
        value: impl Into<Bytes>,
    ) -> Result<Option<u64>, ClientError> {
        let condition = version.map_or(Condition::IfAbsent, Condition::IfVersion);
        match self.put_with(key, value, PutOptions { ttl: None, condition }).await {
            Err(ClientError::Refused(error)) if error.kind == ErrorKind::VersionMismatch => Ok(None),
            result => result.map(Some),
        }
    }

    /// Deletes a key, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        self.delete_if(key, Condition::Always).await
    }

    /// Like [`Self::delete`], but fails with `version_mismatch` unless the condition holds.
    pub async fn delete_if(&self, key: impl AsRef<[u8]>, condition: Condition) -> Result<bool, ClientError> {
        Ok(self.one(op(CacheAction::Delete, key.as_ref(), condition)).await?.existed)
    }

    /// Gives a key a new time to live, or none. Returns its new version, if it exists.
    pub async fn touch(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<Option<u64>, ClientError> {
        let expiry = Some(ttl.map_or(Expiry::Persist(true), expiry));
        let result = self.one(CacheOp { expiry, ..op(CacheAction::Touch, key.as_ref(), Condition::Always) }).await?;
        Ok(result.existed.then_some(result.version))
    }

    /// Adds to an integer that is stored as decimal text, and returns the sum and its version. A missing key counts as
    /// 0, and is created with `ttl`.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_request` if the value is no integer or the sum overflows.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64, ttl: Option<Duration>) -> Result<(i64, u64), ClientError> {
        let incr = op(CacheAction::Incr, key.as_ref(), Condition::Always);
        let result = self.one(CacheOp { value: by.to_string().into(), expiry: ttl.map(expiry), ..incr }).await?;
        let sum = parse_integer(&result.value).ok_or_else(|| ClientError::Protocol("the sum is no integer".into()))?;
        Ok((sum, result.version))
    }

    /// Lists about `limit` keys with this prefix, 1 to 1000. A key that exists throughout a listing appears once.
    pub async fn keys(&self, prefix: impl AsRef<[u8]>, from: KeyCursor, limit: u32) -> Result<KeyPage, ClientError> {
        self.keys_except(prefix, from, limit, &[]).await
    }

    /// Like [`keys`](Self::keys), without the `skipped` partitions, such as those that
    /// [`available_stats`](Self::available_stats) reports as unavailable.
    pub async fn keys_except(
        &self,
        prefix: impl AsRef<[u8]>,
        from: KeyCursor,
        limit: u32,
        skipped: &[u32],
    ) -> Result<KeyPage, ClientError> {
        let start_after = |partition: u32| {
            let next = (partition.saturating_add(1)..self.topic.partitions).find(|next| !skipped.contains(next))?;
            Some(KeyCursor(u64::from(next) << 32))
        };
        let first = (from.0 >> 32) as u32;
        let mut next = if skipped.contains(&first) { start_after(first) } else { Some(from) };
        let mut keys = Vec::new();
        while let Some(KeyCursor(at)) = next.filter(|_| keys.is_empty()) {
            let (topic_id, partition, cursor) = (self.client.id_of(&self.topic)?, (at >> 32) as u32, at as u32);
            let (prefix, limit) = (Bytes::copy_from_slice(prefix.as_ref()), limit.max(1));
            let request = proto::ScanCache { topic_id, partition, cursor, limit, prefix };
            let page: proto::ScanCacheOk = self.client.call(&request, Resend::Safe).await?;
            keys = page.keys;
            if let Some(position) = page.next {
                return Ok(KeyPage { keys, next: Some(KeyCursor(u64::from(partition) << 32 | u64::from(position))) });
            }
            next = start_after(partition);
        }
        Ok(KeyPage { keys, next })
    }

    /// Returns the totals of every partition.
    pub async fn stats(&self) -> Result<Vec<CacheStats>, ClientError> {
        let mut all = Vec::new();
        for partition in 0..self.topic.partitions {
            all.push(self.stats_of(partition).await?);
        }
        Ok(all)
    }

    /// Like [`stats`](Self::stats), without the partitions that are unavailable.
    pub async fn available_stats(&self) -> Result<Partial<CacheStats>, ClientError> {
        gather(self.topic.partitions, |partition| {
            let cache = self.clone();
            async move { cache.stats_of(partition).await }
        })
        .await
    }

    async fn stats_of(&self, partition: u32) -> Result<CacheStats, ClientError> {
        let request = proto::ScanCache { topic_id: self.client.id_of(&self.topic)?, partition, ..Default::default() };
        let totals: proto::ScanCacheOk = self.client.call(&request, Resend::Safe).await?;
        Ok(CacheStats { partition, keys: totals.total_keys, bytes: totals.total_bytes })
    }

    /// Sends one request, and returns at least one result.
    #[doc(hidden)]
    pub async fn execute(&self, partition: u32, ops: Vec<CacheOp>) -> Result<Vec<CacheResult>, ClientError> {
        let resend = if ops.iter().any(CacheOp::is_write) { Resend::Never } else { Resend::Safe };
        let (topic_id, accepts_faults) = (self.client.id_of(&self.topic)?, self.accepts_faults);
        let request = proto::Cache { topic_id, partition, ops, accepts_faults, ..Default::default() };
        match self.client.call(&request, resend).await? {
            proto::CacheOk { results } if (1..=request.ops.len()).contains(&results.len()) => Ok(results),
            _ => Err(ClientError::Protocol("the Cache response has the wrong number of results".into())),
        }
    }

    async fn one(&self, op: CacheOp) -> Result<CacheResult, ClientError> {
        let (key, partition) = (op.key.clone(), self.partition_of(&op.key));
        let result = self.execute(partition, vec![op]).await?.swap_remove(0);
        let (kind, problem) = match result.status() {
            CacheStatus::Ok | CacheStatus::NotFound => return Ok(result),
            CacheStatus::ConditionFailed if result.existed => {
                (ErrorKind::VersionMismatch, format!("exists with version {}; read it again", result.version))
            }
            CacheStatus::ConditionFailed => (ErrorKind::VersionMismatch, "does not exist".into()),
            CacheStatus::NotANumber => (ErrorKind::InvalidRequest, "does not hold a 64-bit integer".into()),
            CacheStatus::Overflow => (ErrorKind::InvalidRequest, "would exceed the range of a 64-bit integer".into()),
            CacheStatus::Full => (
                ErrorKind::CacheFull,
                format!(
                    "does not fit partition {partition}; delete keys, raise max_bytes, the brokers' \
                     cache.max_memory_bytes or the tenant's stored_bytes quota, or set eviction=evict_lru"
                ),
            ),
        };
        let mut error = Error::new(kind, format!("key `{}` {problem}", shown(&String::from_utf8_lossy(&key))));
        error.details.version = result.existed.then_some(result.version);
        Err(ClientError::Refused(error))
    }
}
