//! Committed entries that wait behind a costly one.
//!
//! A worker thread applies such an entry to a copy of the state, which then replaces it at once. Raft goes on meanwhile.
//! Reads see the earlier state, which is correct because no client has been told of the entry.

use std::collections::VecDeque;

use lockgate_consensus::Entry;
use lockgate_engine_base::api::jobs::{JobClass, JobResult, JobToken};
use lockgate_engine_base::runtime::executor::Venue;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_cache::Precomputed;
use lockgate_engine_stream::{Change, Prepared, State};
use lockgate_wire::{LogIndex, MonoTime, PartitionId, Term};

/// Beyond this, a follower takes no further entries.
const MAX_BYTES: usize = 16 << 20;
const BEHIND_MS: u64 = 1_000;
const TURN_AGAIN_MS: u64 = 1;

/// A partition's committed but unapplied entries, and the worker job that applies the first of them.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    bytes: usize,
    waiting_since: Option<MonoTime>,
    /// The first entry's job, and the index of the state that it has copied.
    job: Option<(JobToken, LogIndex)>,
    pub(super) prepared: Option<Box<Prepared>>,
    /// The outcome of the first entry, if this leader has computed it before the commit.
    pub(super) precomputed: Option<Box<Precomputed>>,
    /// The replica serves in this term once the queue is empty.
    pub(super) serving: Option<Term>,
}

impl ApplyQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes > MAX_BYTES
    }

    /// Whether the replica would take noticeably long to start serving.
    pub(super) fn is_behind(&self, now: MonoTime) -> bool {
        self.waiting_since.is_some_and(|since| now.ms_since(since) >= BEHIND_MS)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn extend(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        if self.is_empty() { self.entries = entries.into() } else { self.entries.extend(entries) }
    }

    /// The next entry, unless a worker has it.
    pub(super) fn first(&self) -> Option<&Entry> {
        self.entries.front().filter(|_| self.job.is_none())
    }

    pub(super) fn pop(&mut self) {
        self.bytes -= self.entries.pop_front().map_or(0, |entry| entry.data.len());
        if self.is_empty() {
            (self.entries, self.waiting_since) = (VecDeque::new(), None);
        }
    }

    /// Whether the first entry's change can be applied now. If not, it waits for a turn or for a worker.
    pub(super) fn admits(&mut self, env: &Env, outbox: &mut Outbox, id: PartitionId, pending: Pending<'_>) -> bool {
        let Pending { state, change: Change::Cache(change), wants_events } = pending else { return true };
        if self.prepared.is_some() || self.precomputed.is_some() {
            return true;
        }
        let venue = Venue::choose(env, &mut outbox.executor, Some(id), state.cost_ns(change));
        if venue == Venue::Worker {
            let work = state.prepare((**change).clone(), wants_events);
            self.job = Some((outbox.job(JobClass::Data, id, |_| work()), state.index));
        }
        self.waiting_since.get_or_insert(env.now.mono);
        venue == Venue::Shard
    }

    /// A snapshot transfer may have replaced the state meanwhile.
    pub(super) fn job_done(&mut self, result: &mut JobResult, state: &State) {
        if let Some((token, index)) = self.job
            && let Some(prepared) = result.claim(token)
        {
            (self.job, self.prepared) = (None, (index == state.index).then(|| Box::new(prepared)));
        }
    }

    pub(super) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        self.first().map(|_| now.plus_ms(TURN_AGAIN_MS))
    }
}

/// A change that is next for a state.
pub(super) struct Pending<'a> {
    pub(super) state: &'a State,
    pub(super) change: &'a Change,
    pub(super) wants_events: bool,
}
