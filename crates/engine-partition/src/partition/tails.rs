//! The memory of a shard's log tails. Every partition has an equal share. Beyond it, streams keep their *recent* batches
//! in spare memory, so that a lagging consumer takes no bandwidth from the producers.
//!
//! Those batches stay in their logs, and are only ordered by age here. That needs no timer, because the measurements of
//! the disk cause a round every second.

use std::collections::VecDeque;

use lockgate_catalog::TopicKind;
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::runtime::Env;
use lockgate_engine_log::log::Amount;
use lockgate_wire::{MonoTime, Offset, PartitionId};

use super::Partition;
use super::replicas::PartitionTable;

/// The shard's newest records stay for a first consumer, within these bounds. Growing the process costs CPU time.
const UNREAD_MS: u64 = 30_000;
const UNREAD_BYTES: u64 = 512 << 20;
/// Records stay this long in a partition that was read within this time. That covers a deployment of its consumers.
const READ_MS: u64 = 5 * 60_000;
/// Bounds the pause in which a tail's array is enlarged. Small batches are in the page cache anyway.
const BATCHES_MAX: usize = 1 << 19;
/// Bounds the pause in which memory is freed.
const STEP_BYTES: u64 = 64 << 20;
/// A queue of spans with at most this capacity does not shrink.
const SPAN_SLOTS_KEPT: usize = 1024;

/// The batches of one log that became recent together.
struct Span {
    since: MonoTime,
    partition: PartitionId,
    end: Offset,
    amount: Amount,
}

/// Spans, oldest first. A log may have dropped their batches already.
#[derive(Default)]
struct Spans {
    queue: VecDeque<Span>,
    total: Amount,
}

impl Spans {
    fn push(&mut self, span: Span) {
        self.total += span.amount;
        self.queue.push_back(span);
    }

    fn pop(&mut self) -> Span {
        let span = self.queue.pop_front().expect("the caller has seen a span");
        self.total -= span.amount;
        if self.queue.capacity() > SPAN_SLOTS_KEPT.max(4 * self.queue.len()) {
            self.queue.shrink_to(2 * self.queue.len());
        }
        span
    }

    fn has_reached(&self, now: MonoTime, age_ms: u64) -> bool {
        self.queue.front().is_some_and(|span| now.ms_since(span.since) >= age_ms)
    }
}

/// The partitions' share, and their recent batches.
#[derive(Default)]
pub struct Tails {
    pub(super) share_bytes: u64,
    newest: Spans,
    /// The older ones, of partitions that have readers.
    older: Spans,
    /// Set if the last round has left batches to evict.
    behind_since: Option<MonoTime>,
}

impl Tails {
    pub(super) fn new(share_bytes: u64) -> Self {
        Self { share_bytes, ..Self::default() }
    }

    pub fn recent_bytes(&self) -> u64 {
        self.newest.total.bytes + self.older.total.bytes
    }

    fn batches(&self) -> usize {
        self.newest.total.batches + self.older.total.batches
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.behind_since
    }

    /// Reduces a partition's tail to its share, and keeps the excess if clients may read it here.
    pub(super) fn trim(&mut self, env: &Env, partition: &mut Partition) {
        // That brings the tails well within the pool's floor.
        let share_bytes = if env.memory().is_exhausted(Pool::Logs) { self.share_bytes / 4 } else { self.share_bytes };
        partition.log.set_tail_share(share_bytes);
        self.trim_to(env, partition, share_bytes);
    }

    #[inline]
    pub(super) fn trim_to(&mut self, env: &Env, partition: &mut Partition, keep_bytes: u64) {
        let amount = partition.log.trim(keep_bytes);
        if amount.batches == 0 {
            return;
        }
        let end = partition.log.recent_end();
        let is_wanted = is_wanted(env, partition);
        if is_wanted {
            partition.log.unshare_recent(amount.batches);
        }
        if is_wanted || !partition.log.evict(end, amount.bytes + STEP_BYTES) {
            self.newest.push(Span { since: env.now.mono, partition: partition.id, end, amount });
        }
    }

    /// Evicts the batches that are too old, and those beyond the shard's share of the pool: the unread ones first, and
    /// then the oldest.
    #[inline]
    pub(super) fn evict(&mut self, env: &Env, partitions: &mut PartitionTable) {
        let is_behind = self.batches() > 0 && !self.evict_step(env, partitions);
        self.behind_since = is_behind.then_some(env.now.mono);
    }

    /// Returns whether it has finished.
    fn evict_step(&mut self, env: &Env, partitions: &mut PartitionTable) -> bool {
        let now = env.now.mono;
        let limit = if env.keeps_recent_records() { env.memory_share(Pool::Recent) } else { 0 };
        let mut freed_bytes = 0;
        while freed_bytes < STEP_BYTES {
            let is_over = self.recent_bytes() > limit || self.batches() > BATCHES_MAX;
            let is_crowded = is_over || self.newest.total.bytes > UNREAD_BYTES;
            let spans = if self.newest.has_reached(now, if is_crowded { 0 } else { UNREAD_MS }) {
                if partitions.get(&self.newest.queue[0].partition).is_some_and(|one| is_read(env, one)) {
                    self.older.push(self.newest.pop());
                    continue;
                }
                &mut self.newest
            } else if self.older.has_reached(now, if is_over { 0 } else { READ_MS }) {
                &mut self.older
            } else {
                return true;
            };
            let span = &spans.queue[0];
            if let Some(partition) = partitions.get_mut(&span.partition) {
                let is_evicted = partition.log.evict(span.end, STEP_BYTES);
                partition.record_tail(env);
                if !is_evicted {
                    return false;
                }
            }
            freed_bytes += spans.pop().amount.bytes;
        }
        false
    }
}

/// A queue's messages are mostly settled from its share of the tail, and its backlog is not recent for long.
fn is_wanted(env: &Env, partition: &Partition) -> bool {
    let replica = &partition.replica;
    env.keeps_recent_records()
        && env.memory().limit(Pool::Recent) > 0
        && replica.topic().is_some_and(|topic| topic.kind == TopicKind::Stream && !topic.is_system())
        && !replica.durability.is_moving
        && (replica.is_serving() || is_read(env, partition))
}

fn is_read(env: &Env, partition: &Partition) -> bool {
    !partition.readers.is_empty()
        || partition.log.recent.requested_at.is_some_and(|at| env.now.mono.ms_since(at) < READ_MS)
}
