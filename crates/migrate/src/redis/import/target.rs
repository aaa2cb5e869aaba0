//! The import's writes to the cache.
//!
//! A collection is assembled under a temporary key in its partition and then renamed, so it appears whole or not at
//! all. The temporary key of an interrupted import expires.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use lockgate_client::{Cache, ClientError};
use lockgate_wire::cache::{MAX_ITEM_BYTES, MAX_KEY_BYTES, MAX_OPS, split_database, stored_key};
use lockgate_wire::elements::pack;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheResult, CacheStatus, ElementAction, ElementOp, ValueType};
use lockgate_wire::{Error, ErrorKind};
use tokio::task::JoinSet;

use super::report::Skip;
use crate::fault::Fault;
use crate::link::Link;

/// The keys and values in one request, unless a single group is larger.
pub(crate) const REQUEST_BYTES: usize = 512 << 10;
/// More than the length of a temporary key, even if it is packed.
pub(crate) const STAGING_KEY_BYTES: usize = 64;
pub(crate) const STAGING_PREFIX: &str = "__import__:";
/// Renewed with every page.
pub(super) const STAGING_TTL: Expiry = Expiry::TtlMs(10 * 60_000);

/// Operations in one partition that are sent in one request.
pub(crate) type Group = Vec<CacheOp>;

pub(crate) struct Target {
    pub(crate) cache: Cache,
    /// Without one, a write whose outcome is unknown fails.
    link: Option<Link>,
    pub(super) replaces: bool,
    /// Distinguishes the temporary keys of concurrent imports.
    run: u64,
    staged: u64,
}

pub(super) fn touch(key: &Bytes, expiry: Expiry) -> CacheOp {
    CacheOp { expiry: Some(expiry), ..CacheOp::new(CacheAction::Touch, key.clone()) }
}

pub(crate) fn delete(key: &Bytes) -> CacheOp {
    CacheOp::new(CacheAction::Delete, key.clone())
}

/// Adds packed entries to a temporary key. Only the first addition may create it, and the last result shows whether it
/// still exists.
pub(super) fn stage(staging: &Bytes, value_type: ValueType, entries: Bytes, is_first: bool) -> Group {
    let add = ElementOp::new(ElementAction::Add, value_type).on(staging.clone(), entries);
    let add = CacheOp { expiry: Some(STAGING_TTL), if_exists: (!is_first).then_some(true), ..add };
    vec![add, touch(staging, STAGING_TTL)]
}

pub(super) fn max_key_bytes(max_item_bytes: usize) -> usize {
    MAX_KEY_BYTES.min(max_item_bytes.saturating_sub(STAGING_KEY_BYTES))
}

/// Why a cache cannot store a key of this name.
pub(crate) fn refusal(database: u32, name: &Bytes, max_item_bytes: usize) -> Option<Skip> {
    let limit = max_key_bytes(max_item_bytes);
    if stored_key(database, name.clone()).len() > limit {
        return Some(Skip::KeyTooLong(limit));
    }
    (database == 0 && split_database(name).0 != 0).then_some(Skip::ReservedName)
}

impl Target {
    /// See [`Link::sole_since`].
    pub(crate) async fn sole_since(&self) -> Result<Option<Vec<u64>>, Fault> {
        let Some(link) = &self.link else { return Ok(None) };
        Ok(link.sole_since(&self.cache).await?)
    }

    pub(super) fn new(cache: Cache, replaces: bool) -> Self {
        Self { cache, link: None, replaces, run: RandomState::new().hash_one(std::process::id()), staged: 0 }
    }

    /// A target that replaces existing keys, and sends its requests over `link`.
    pub(crate) fn over(cache: Cache, link: Link) -> Self {
        Self { link: Some(link), ..Self::new(cache, true) }
    }

    pub(crate) fn refusal(&self, database: u32, name: &Bytes) -> Option<Skip> {
        refusal(database, name, self.max_item_bytes())
    }

    /// The most bytes in a key and its value, or in a key and one entry.
    pub(crate) fn max_item_bytes(&self) -> usize {
        (self.cache.topic().max_batch_bytes as usize).min(MAX_ITEM_BYTES)
    }

    /// An unused key in the partition of `key`.
    pub(super) fn staging_key(&mut self, key: &[u8]) -> Bytes {
        let partition = self.cache.partition_of(key);
        loop {
            self.staged += 1;
            let staging = format!("{STAGING_PREFIX}{:016x}:{}", self.run, self.staged);
            if self.cache.partition_of(staging.as_bytes()) == partition {
                return staging.into();
            }
        }
    }

    /// Stores a string. Like that of [`Self::publish`], the last result fails its condition if the key is kept.
    pub(super) fn put(&self, key: &Bytes, value: Bytes, expiry: Expiry) -> Group {
        let put = CacheOp::new(CacheAction::Put, key.clone());
        vec![CacheOp { value, expiry: Some(expiry), if_exists: (!self.replaces).then_some(false), ..put }]
    }

    /// Gives a complete collection its key and its expiry.
    pub(super) fn publish(&self, key: &Bytes, staging: &Bytes, value_type: ValueType, expiry: Expiry) -> Group {
        let rename = ElementOp::new(ElementAction::Move, value_type).on(key.clone(), pack([staging]));
        [touch(staging, expiry)].into_iter().chain(self.replaces.then(|| delete(key))).chain([rename]).collect()
    }

    /// Runs groups in order within each partition, and returns the last result of each.
    pub(crate) async fn apply(&self, groups: Vec<Group>) -> Result<Vec<CacheResult>, Fault> {
        let mut results = vec![CacheResult::default(); groups.len()];
        let mut by_partition = BTreeMap::<u32, Vec<(usize, Group)>>::new();
        for (at, group) in groups.into_iter().enumerate() {
            by_partition.entry(self.cache.partition_of(&group[0].key)).or_default().push((at, group));
        }
        let mut tasks = JoinSet::new();
        for (partition, groups) in by_partition {
            tasks.spawn(apply_in_order(self.cache.clone(), self.link.clone(), partition, groups));
        }
        while let Some(task) = tasks.join_next().await {
            for (at, result) in task.map_err(|_| ClientError::Closed)?? {
                results[at] = result;
            }
        }
        Ok(results)
    }
}

async fn apply_in_order(
    cache: Cache,
    link: Option<Link>,
    partition: u32,
    groups: Vec<(usize, Group)>,
) -> Result<Vec<(usize, CacheResult)>, ClientError> {
    let bytes_of = |group: &Group| group.iter().map(CacheOp::item_bytes).sum::<usize>();
    let (mut groups, mut last_results) = (groups.into_iter().peekable(), Vec::new());
    while groups.peek().is_some() {
        let (mut ops, mut ends, mut bytes) = (Group::new(), Vec::new(), 0);
        while let Some((at, group)) = groups.next_if(|(_, group)| {
            ops.is_empty() || (ops.len() + group.len() <= MAX_OPS && bytes + bytes_of(group) <= REQUEST_BYTES)
        }) {
            bytes += bytes_of(&group);
            ops.extend(group);
            ends.push((at, ops.len() - 1));
        }
        let mut results = Vec::new();
        while results.len() < ops.len() {
            let rest = ops[results.len()..].to_vec();
            results.extend(match &link {
                Some(link) => link.execute(&cache, partition, rest).await?,
                None => cache.execute(partition, rest).await?,
            });
        }
        if results.iter().any(|result| result.status() == CacheStatus::Full) {
            let message = format!(
                "partition {partition} of {} is full; raise its max_bytes, the brokers' cache.max_memory_bytes or the \
                 tenant's stored_bytes quota",
                cache.topic().name
            );
            return Err(ClientError::Refused(Error::new(ErrorKind::CacheFull, message)));
        }
        last_results.extend(ends.into_iter().map(|(at, end)| (at, results[end].clone())));
    }
    Ok(last_results)
}
