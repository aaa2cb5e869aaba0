//! One block's access to the keys. Its operations are known only as it runs, so they are admitted here.

use bytes::Bytes;
use lockgate_catalog::features::COLLECTIONS;
use lockgate_wire::cache::MAX_TRANSACTION_BYTES;
use lockgate_wire::proto::{
    CacheOp, CacheResult, CacheStatus, CacheTransaction, ChannelMessage, ScanCache, ScanCacheOk,
};
use lockgate_wire::transaction::{Keyspace, MAX_BLOCK_OPS};
use lockgate_wire::{Error, ErrorKind};

use super::channels::Channels;
use super::scan::scan;
use super::seed;
use super::wall_time::{result_to_wall_time, to_partition_time};
use crate::admission::{invalid, missing_feature};
use crate::api::metrics::CacheMetrics;
use crate::service::cache::admission::{check, owner};
use crate::service::cache::state::{Draft, rewritten_bytes};
use crate::service::leader::Leader;

/// The largest cache whose keys a block may list.
const MAX_LISTED_KEYS: u64 = 1_000_000;
/// Bounds the memory of the keys and values that a block writes or lists.
const MAX_BYTES: usize = 2 * MAX_TRANSACTION_BYTES;
/// Bounds the time that every replica spends on copying the strings of which a block changes a part.
const MAX_REWRITTEN_BYTES: usize = 512 << 20;

pub(super) struct Block<'a, 'b> {
    pub(super) cx: &'a Leader<'b>,
    pub(super) request: &'a CacheTransaction,
    pub(super) draft: &'a mut Draft<'b>,
    pub(super) counts: &'a mut CacheMetrics,
    pub(super) ops: usize,
    pub(super) bytes: usize,
    pub(super) rewritten: usize,
    pub(super) published: Published<'a>,
}

/// The messages that are sent if the block is applied.
pub(super) struct Published<'a> {
    pub(super) channels: &'a Channels,
    pub(super) messages: Vec<ChannelMessage>,
    pub(super) bytes: usize,
}

fn too_large(limit: usize, what: &str) -> Error {
    let message = format!("the transaction exceeds the limit of {limit} {what}, and had no effect; split it");
    Error::new(ErrorKind::RequestTooLarge, message).with_limit(limit as u64)
}

fn charge(total: &mut usize, bytes: usize) -> Result<(), Error> {
    *total += bytes;
    if *total > MAX_BYTES { Err(too_large(MAX_BYTES, "bytes of keys and values")) } else { Ok(()) }
}

fn undeclared() -> Error {
    Error::new(
        ErrorKind::Forbidden,
        "the block does more than its request's writer, write_only and stores_nothing allow",
    )
}

impl Block<'_, '_> {
    fn require_collections(&self) -> Result<(), Error> {
        if self.cx.env.has_features(COLLECTIONS) { Ok(()) } else { Err(missing_feature(COLLECTIONS)) }
    }

    fn count_op(&mut self) -> Result<(), Error> {
        self.ops += 1;
        if self.ops > MAX_BLOCK_OPS { Err(too_large(MAX_BLOCK_OPS, "operations on keys")) } else { Ok(()) }
    }

    fn admit_listing(&mut self) -> Result<(), Error> {
        if self.request.write_only {
            return Err(undeclared());
        }
        if self.cx.topic.partitions.len() > 1 {
            return Err(invalid(
                "a transaction or script can list keys only in a cache with one partition; send the command by itself",
            ));
        }
        self.draft.note_expiries();
        self.count_op()
    }

    fn admit(&mut self, op: &CacheOp) -> Result<(), Error> {
        let CacheTransaction { writer, write_only, stores_nothing, partition, .. } = *self.request;
        if (op.is_write() && writer.is_none()) || (op.is_read() && write_only) || (op.stores_data() && stores_nothing) {
            return Err(undeclared());
        }
        check(op, self.cx.topic, self.cx.env.has_large_values())?;
        if op.element_op.is_some() {
            self.require_collections()?;
        }
        let own = owner(&op.key, self.cx.topic);
        if own != partition {
            return Err(invalid(format!(
                "a script in partition {partition} used a key of partition {own}, and had no effect; pass its keys in \
                 KEYS with a common hash tag, or use a cache with one partition"
            )));
        }
        self.count_op()?;
        charge(&mut self.bytes, op.item_bytes())
    }
}

impl Keyspace for Block<'_, '_> {
    fn execute(&mut self, mut op: CacheOp) -> Result<CacheResult, Error> {
        self.admit(&op)?;
        to_partition_time(std::slice::from_mut(&mut op), self.cx.clock_offset_ms());
        seed(std::slice::from_mut(&mut op), self.cx.now(), self.counts.read_bytes + self.ops as u64);
        let mut result = self.draft.execute(&op);
        self.rewritten += rewritten_bytes(&op, &result);
        if self.rewritten > MAX_REWRITTEN_BYTES {
            return Err(too_large(MAX_REWRITTEN_BYTES, "bytes of strings that are copied to change a part"));
        }
        result_to_wall_time(&mut result, self.cx.clock_offset_ms());
        self.counts.count_bytes(&op, &result);
        self.counts.hits += u64::from(!op.is_write() && result.existed);
        self.counts.misses += u64::from(!op.is_write() && !result.existed);
        if result.status() == CacheStatus::Full {
            self.counts.rejected += 1;
            let message = "the cache partition is at its max_bytes, a broker's cache.max_memory_bytes or its tenant's \
                           stored_bytes quota, and the transaction had no effect; delete keys, raise the \
                           limit, or set eviction=evict_lru";
            return Err(Error::new(ErrorKind::CacheFull, message));
        }
        Ok(result)
    }

    fn keys(&mut self, prefix: &[u8]) -> Result<Vec<Bytes>, Error> {
        self.admit_listing()?;
        if self.cx.state.cache.table.len() > MAX_LISTED_KEYS {
            return Err(invalid(format!(
                "a transaction or script can list all keys only in a cache with at most {MAX_LISTED_KEYS}; use SCAN"
            )));
        }
        let live = self.draft.items_from(0).filter(|item| item.expires > self.cx.time).map(|item| item.key());
        let copy = |key: &[u8]| charge(&mut self.bytes, key.len()).map(|()| Bytes::copy_from_slice(key));
        live.filter(|key| key.starts_with(prefix)).map(copy).collect()
    }

    fn scan(&mut self, request: &ScanCache) -> Result<ScanCacheOk, Error> {
        self.admit_listing()?;
        Ok(scan(self.draft.items_from(request.cursor), request, self.cx.time))
    }

    fn count(&mut self, database: u32) -> Result<u64, Error> {
        self.admit_listing()?;
        Ok(self.draft.count(database))
    }

    fn publish(&mut self, message: ChannelMessage) -> Result<u32, Error> {
        if self.request.writer.is_none() {
            return Err(undeclared());
        }
        self.require_collections().and(message.check()).and(self.count_op())?;
        self.published.bytes += message.bytes();
        if self.published.bytes > MAX_TRANSACTION_BYTES {
            return Err(too_large(MAX_TRANSACTION_BYTES, "bytes of messages"));
        }
        let receivers = self.published.channels.receivers(&message);
        self.published.messages.push(message);
        Ok(receivers)
    }

    fn wall_ms(&self) -> i64 {
        self.cx.time - self.cx.clock_offset_ms()
    }
}
