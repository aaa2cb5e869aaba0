//! Access to single records of the log, through a small cache of decoded batches that a partition's groups share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lockgate_engine_base::api::output::FileToken;
use lockgate_engine_base::config::limits::{CATCH_UP_BYTES_MIN, RETRY_FILE_MS};
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::{FileOwner, Permit};
use lockgate_engine_log::log::{Fetched, Found, Log, ReadFailure, Scan};
use lockgate_storage::segment::StoredBatch;
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, Record, decode};
use lockgate_wire::{MonoTime, Offset};

use super::message::record_bytes;
use crate::Leader;

/// What the caches of one shard share, and the least and the most that each gets.
const SHARD_CACHE_BYTES: usize = 256 << 20;
const CACHE_BYTES_MIN: usize = 256 << 10;
const CACHE_BYTES_MAX: usize = 8 << 20;
/// An unused cache is released after this long.
const IDLE_MS: u64 = 1_000;
/// An id that the catalog never assigns.
const NO_GROUP: u64 = u64::MAX;

/// Each stage of a group reads at its own place in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Index,
    Delivery,
    DeadLetters,
    Routing,
    Rerouting,
    Redrive,
    Survey,
    Skipped,
    Hold,
}

pub(super) struct Batch {
    base: u64,
    end: u64,
    pub(super) append_time: i64,
    /// The broker has set its records' timestamps.
    pub(super) is_append_timed: bool,
    records: Vec<(Offset, Record)>,
    is_malformed: bool,
    /// Its size in the log, and the sum of its records' sizes.
    stored_bytes: (usize, usize),
    pub(super) bytes: usize,
}

impl Batch {
    fn contains(&self, offset: u64) -> bool {
        (self.base..self.end).contains(&offset)
    }

    /// `None`: the batch cannot be decoded, or compaction has removed the record.
    pub(super) fn record(&self, offset: u64) -> Option<&Record> {
        let dense = self.records.get(usize::try_from(offset - self.base).ok()?).filter(|(at, _)| at.0 == offset);
        dense.or_else(|| self.first_from(offset).filter(|(at, _)| at.0 == offset)).map(|(_, record)| record)
    }

    fn first_from(&self, offset: u64) -> Option<&(Offset, Record)> {
        self.records.get(self.records.partition_point(|(at, _)| at.0 < offset))
    }

    /// For an offset without a record: the end of the gap, unless the batch is malformed.
    pub(super) fn gap_end(&self, offset: u64) -> Option<u64> {
        (!self.is_malformed).then(|| self.first_from(offset).map_or(self.end, |(at, _)| at.0))
    }

    /// A record's share of the batch's size in the log.
    pub(super) fn share_of(&self, record: &Record) -> u32 {
        (record_bytes(record) * self.stored_bytes.0).div_ceil(self.stored_bytes.1) as u32
    }

    pub(super) fn decode(stored: StoredBatch) -> Self {
        let base = stored.base_offset.0;
        let end = stored.end_offset().0;
        let append_time = stored.append_time.0;
        let is_gap = stored.is_gap();
        let stored_bytes = stored.batch.len();
        // The stored prefix is the producer's, and may hold any base offset.
        let batch = match stored.batch.first().is_some_and(|byte| *byte >= 0x7f) {
            true => [&[0][..], &stored.batch[1..]].concat().into(),
            false => stored.batch,
        };
        let decoded = decode(batch, MAX_DECOMPRESSED_BYTES);
        let is_malformed = decoded.is_err() && !is_gap;
        // A failure may have taken as long as the largest batch.
        let failed_bytes = if is_malformed { CACHE_BYTES_MAX / 2 } else { 0 };
        let is_append_timed = decoded.as_ref().is_ok_and(|batch| batch.header.is_append_time());
        let (stated, mut records) =
            decoded.map(|batch| (batch.header.base_offset as u64, batch.records)).unwrap_or_default();
        records.iter_mut().for_each(|(offset, _)| offset.0 = offset.0 - stated + base);
        let sum = records.iter().map(|(_, record)| record_bytes(record)).sum::<usize>();
        let bytes = sum + size_of_val(&records[..]) + failed_bytes + size_of::<Self>();
        let stored_bytes = (stored_bytes, sum);
        Self { base, end, append_time, is_append_timed, records, is_malformed, stored_bytes, bytes }
    }
}

struct Cursor {
    scan: Scan,
    /// The batch that it used last stays, so cursors never evict each other's, however large they are.
    current: Option<Arc<Batch>>,
    /// It doubles while the cursor moves forward, so a single redelivery reads little.
    read_bytes: usize,
    /// After a failure, no read starts before then.
    retry_at: Option<MonoTime>,
}

impl Cursor {
    fn new(offset: u64) -> Self {
        Self { scan: Scan::new(Offset(offset)), current: None, read_bytes: CATCH_UP_BYTES_MIN, retry_at: None }
    }
}

#[derive(Default)]
pub(super) struct Records {
    /// By base offset.
    batches: BTreeMap<u64, Arc<Batch>>,
    /// Oldest first.
    order: VecDeque<u64>,
    pub(super) bytes: usize,
    /// The size of all batches decoded so far, by which a round bounds its work.
    pub(super) decoded_bytes: usize,
    cursors: BTreeMap<(u64, Stage), Cursor>,
    last_used: MonoTime,
    /// Held while the cache is in use.
    share: Option<Permit>,
}

impl Records {
    /// The size of one cache.
    pub(super) fn capacity(cx: &Leader<'_>) -> usize {
        (SHARD_CACHE_BYTES.min(cx.env.memory_share(Pool::Reads) as usize / 2) / (cx.outbox.permits.caching.count() + 1))
            .clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX)
    }

    /// The batch with this offset, if it is decoded already.
    pub(super) fn cached(&mut self, now: MonoTime, reader: (u64, Stage), offset: u64) -> Option<Arc<Batch>> {
        self.last_used = now;
        let pinned = |cursor: &Cursor| cursor.current.clone().filter(|batch| batch.contains(offset));
        if let Some(batch) = self.cursors.get(&reader).and_then(pinned) {
            return Some(batch);
        }
        let shared = self.batches.range(..=offset).next_back().map(|(_, batch)| batch.clone());
        let batch = shared.filter(|batch| batch.contains(offset)).or_else(|| self.cursors.values().find_map(pinned))?;
        self.cursors.entry(reader).or_insert_with(|| Cursor::new(offset)).current = Some(batch.clone());
        Some(batch)
    }

    /// The batch with this offset. `None`: it is being read, or is no longer in the log.
    pub(super) fn batch(&mut self, cx: &mut Leader<'_>, reader: (u64, Stage), offset: u64) -> Option<Arc<Batch>> {
        if let Some(batch) = self.cached(cx.now(), reader, offset) {
            return Some(batch);
        }
        self.share = Some(cx.outbox.permits.caching.add());
        let capacity = Self::capacity(cx);
        let batch = Arc::new(Batch::decode(self.read(cx, reader, Offset(offset), capacity / 8)?));
        self.decoded_bytes = self.decoded_bytes.wrapping_add(batch.bytes);
        self.bytes += batch.bytes;
        while self.bytes > capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.batches.remove(&oldest).map_or(0, |evicted| evicted.bytes);
        }
        self.order.push_back(batch.base);
        // A gap may overlap batches that were cached before they were compacted.
        self.bytes -= self.batches.insert(batch.base, batch.clone()).map_or(0, |replaced| replaced.bytes);
        self.cursors.get_mut(&reader)?.current = Some(batch);
        self.cached(cx.now(), reader, offset)
    }

    /// Like [`Self::batch`], but bypasses the cache.
    pub(super) fn undecoded(&mut self, cx: &mut Leader<'_>, reader: (u64, Stage), offset: u64) -> Option<StoredBatch> {
        self.last_used = cx.now();
        self.share = Some(cx.outbox.permits.caching.add());
        let read_bytes = Self::capacity(cx) / 8;
        self.read(cx, reader, Offset(offset), read_bytes)
    }

    fn read(&mut self, cx: &mut Leader<'_>, reader: (u64, Stage), offset: Offset, max: usize) -> Option<StoredBatch> {
        let cursor = self.cursors.entry(reader).or_insert_with(|| Cursor::new(offset.0));
        if cursor.retry_at.is_some_and(|at| at > cx.now()) {
            return None;
        }
        if !cursor.scan.seek(offset) {
            cursor.read_bytes = CATCH_UP_BYTES_MIN;
        }
        cursor.scan.read_at_once(cursor.read_bytes);
        match cursor.scan.poll_stable(cx.log) {
            Found::Batches => cursor.scan.take_or_gap(cx.log),
            Found::Read(op) => {
                cx.outbox.metrics.reads.cold_reads += 1;
                cursor.read_bytes = (cursor.read_bytes * 2).min(max.max(CATCH_UP_BYTES_MIN));
                cursor.scan.started(cx.outbox.read(FileOwner::Messages(cx.id), op));
                None
            }
            Found::Reading | Found::End | Found::OutOfRange => None,
        }
    }

    pub(super) fn is_reading(&self, group: u64) -> bool {
        self.cursors.range((group, Stage::Index)..=(group, Stage::Delivery)).any(|(_, cursor)| cursor.scan.is_reading())
    }

    pub(super) fn read_done(
        &mut self,
        now: MonoTime,
        log: &Log,
        token: FileToken,
        result: Fetched,
    ) -> Result<(), (u64, ReadFailure)> {
        let Some((&(group, stage), cursor)) = self.cursors.iter_mut().find(|(_, one)| one.scan.reads(token)) else {
            return Ok(());
        };
        self.last_used = now;
        cursor.scan.arrived(log, result).map_err(|error| {
            cursor.retry_at = Some(now.plus_ms(RETRY_FILE_MS));
            // Workers are not interrupted for a failure that they have not reached.
            (if matches!(stage, Stage::Survey | Stage::Skipped | Stage::Hold) { NO_GROUP } else { group }, error)
        })
    }

    /// Releases an unused cache. Returns when that or the retry of a failed read is due.
    pub(super) fn expire(&mut self, now: MonoTime) -> Option<MonoTime> {
        self.share.as_ref()?;
        let retry = self.cursors.values().filter_map(|cursor| cursor.retry_at).filter(|at| *at > now).min();
        if retry.is_some() || self.cursors.values().any(|cursor| cursor.scan.is_reading()) {
            return retry;
        }
        let idle_at = self.last_used.plus_ms(IDLE_MS);
        if idle_at > now {
            return Some(idle_at);
        }
        *self = Self::default();
        None
    }
}
