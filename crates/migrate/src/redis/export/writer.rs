//! Writes keys of a cache to the selected Redis database.
//!
//! A collection is assembled under a temporary key in its slot. It is renamed only if it has its full length, and the
//! original has kept its version, so it appears whole or not at all.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use bytes::Bytes;
use futures_util::future::try_join_all;
use lockgate_client::{CacheElement, ElementCursor, ElementPage};
use lockgate_wire::cache::split_database;
use lockgate_wire::proto::{CacheAction, CacheKey, CacheOp, CacheResult, ValueType};

use super::Totals;
use super::outbox::Outbox;
use super::stream::StreamWriter;
use crate::fault::Fault;
use crate::link::Link;
use crate::redis::client::{SLOTS, slot_of, word};
use crate::redis::import::copy::commands_of;
use crate::redis::import::target::Target;

pub(super) const STAGING_PREFIX: &str = "__export__:";
/// This and the next: the keys that are read together, unless one is larger.
const BATCH_BYTES: u64 = 4 << 20;
const BATCH_KEYS: usize = 250;
/// The size of a collection's page, if its elements are of similar sizes.
const PAGE_BYTES: u64 = 1 << 20;

/// A hash tag for each slot. A key's own name cannot be one, since it may contain a brace.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    /// The numbers below this cover every slot.
    const CANDIDATES: u32 = 110_000;
    let mut tags = vec![0; SLOTS];
    (0..CANDIDATES).for_each(|tag| tags[slot_of(tag.to_string().as_bytes())] = tag);
    tags
});

fn name_of(key: &CacheKey) -> Bytes {
    key.key.slice_ref(split_database(&key.key).1)
}

/// A new name for every call.
fn staging_key(name: &[u8]) -> Bytes {
    format!("{STAGING_PREFIX}{{{}}}{:016x}", TAGS[slot_of(name)], RandomState::new().hash_one(name)).into()
}

fn arguments(CacheElement { element, value, score, .. }: CacheElement) -> impl Iterator<Item = Bytes> {
    score.map(|score| Bytes::from(format!("{score:e}"))).into_iter().chain([element]).chain(value)
}

pub(super) struct Writer<'a> {
    pub(super) outbox: Outbox<'a>,
    pub(super) link: &'a Link,
    pub(super) cache: &'a Target,
    pub(super) totals: &'a mut Totals,
    /// Redis has them since version 7.
    pub(super) has_stream_counters: bool,
}

impl Writer<'_> {
    /// Leaves out the keys that have changed since they were listed.
    pub(super) async fn run(mut self, mut keys: &[CacheKey]) -> Result<(), Fault> {
        while !keys.is_empty() {
            let mut bytes = 0;
            let fitting = keys.iter().take(BATCH_KEYS).take_while(|key| {
                bytes += u64::from(key.value_bytes);
                bytes <= BATCH_BYTES
            });
            let (batch, rest) = keys.split_at(fitting.count().max(1));
            let (strings, collections): (Vec<_>, Vec<_>) =
                batch.iter().partition(|key| key.value_type() == ValueType::String);
            self.strings(&strings).await?;
            let staged = self.stage(&collections).await?;
            self.publish(&collections, &staged).await?;
            keys = rest;
        }
        Ok(())
    }

    /// The current TTLs, and the values of strings. `None`: the key has changed.
    async fn read(&self, keys: &[&CacheKey]) -> Result<Vec<Option<CacheResult>>, Fault> {
        let reads = keys.iter().map(|key| {
            let return_value = key.value_type() == ValueType::String;
            vec![CacheOp { return_value, ..CacheOp::new(CacheAction::Get, key.key.clone()) }]
        });
        let results = self.cache.apply(reads.collect()).await?.into_iter().zip(keys);
        Ok(results.map(|(result, key)| (result.existed && result.version == key.version).then_some(result)).collect())
    }

    fn count(&mut self, key: &CacheKey) {
        self.totals.keys += 1;
        self.totals.bytes += name_of(key).len() as u64 + u64::from(key.value_bytes);
    }

    async fn strings(&mut self, keys: &[&CacheKey]) -> Result<(), Fault> {
        for (key, current) in keys.iter().zip(self.read(keys).await?) {
            let Some(CacheResult { value, ttl_ms, .. }) = current else { continue };
            let expiry = ttl_ms.into_iter().flat_map(|ms| ["PX".into(), word(ms.max(1))]);
            self.outbox.push("SET", &name_of(key), [value].into_iter().chain(expiry)).await?;
            self.count(key);
        }
        self.outbox.flush().await
    }

    /// `None` for a stream, which has its own writer.
    async fn page(&self, key: &CacheKey, at: Option<ElementCursor>) -> Result<Option<ElementPage>, Fault> {
        let Some(at) = at.filter(|_| key.value_type() != ValueType::Stream) else { return Ok(None) };
        let limit = key.elements.saturating_mul(PAGE_BYTES) / u64::from(key.value_bytes.max(1));
        let read = self.cache.cache.elements(&key.key, key.value_type(), at, limit.try_into().unwrap_or(u32::MAX));
        Ok(Some(self.link.bounded(read).await?))
    }

    /// Returns the temporary key of each collection.
    async fn stage(&mut self, keys: &[&CacheKey]) -> Result<Vec<Bytes>, Fault> {
        let staged = Vec::from_iter(keys.iter().map(|key| staging_key(&name_of(key))));
        let first_pages = try_join_all(keys.iter().map(|key| self.page(key, Some(ElementCursor::default())))).await?;
        for ((key, staging), mut page) in keys.iter().zip(&staged).zip(first_pages) {
            let verb = match key.value_type() {
                ValueType::Hash => "HSET",
                ValueType::Set => "SADD",
                ValueType::SortedSet => "ZADD",
                ValueType::List => "RPUSH",
                _ => {
                    let stream = StreamWriter { outbox: &mut self.outbox, cache: self.cache, key, staging };
                    stream.run(self.has_stream_counters).await?;
                    continue;
                }
            };
            let mut written = 0;
            while let Some(ElementPage { elements, next, .. }) = page {
                written += elements.len() as u64;
                if !elements.is_empty() {
                    self.outbox.push(verb, staging, elements.into_iter().flat_map(arguments)).await?;
                    self.outbox.renew(staging);
                }
                // A collection that keeps growing is not followed, but a scan may repeat elements.
                page = self.page(key, next.filter(|_| written <= 2 * key.elements)).await?;
            }
        }
        self.outbox.flush().await.map(|()| staged)
    }

    async fn publish(&mut self, keys: &[&CacheKey], staged: &[Bytes]) -> Result<(), Fault> {
        let pairs = || keys.iter().zip(staged);
        let counts = pairs().map(|(key, staging)| vec![commands_of(key.value_type()).0.into(), staging.clone()]);
        let lengths = self.outbox.redis.pipeline(&Vec::from_iter(counts)).await?;
        for (((key, staging), length), current) in pairs().zip(lengths).zip(self.read(keys).await?) {
            // If Redis evicts a temporary key, the next page creates it again.
            let length = length.number().ok_or_else(|| self.outbox.redis.unexpected(&length))?;
            let Some(current) = current.filter(|_| length == key.elements) else {
                self.outbox.push("UNLINK", staging, []).await?;
                continue;
            };
            let verb = if current.ttl_ms.is_some() { "PEXPIRE" } else { "PERSIST" };
            self.outbox.push(verb, staging, current.ttl_ms.map(word)).await?;
            self.outbox.push("RENAME", staging, [name_of(key)]).await?;
            self.count(key);
        }
        self.outbox.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_tag() {
        assert!(TAGS.iter().map(|tag| slot_of(tag.to_string().as_bytes())).eq(0..SLOTS));
    }
}
