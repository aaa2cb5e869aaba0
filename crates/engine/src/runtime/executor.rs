//! A shard's interpreter for cache transactions, and the share of time that it gets.
//!
//! The interpreter bounds each block. This bounds their sum, so that many slow scripts cannot delay Raft's heartbeats.

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_wire::proto::CacheTransaction;
use lockgate_wire::transaction::{Interpreter, Keyspace};
use lockgate_wire::{Error, ErrorKind, MonoTime, PartitionId};

/// A block is charged this multiple of its CPU time, which leaves half of the time to other work.
const CHARGE_FACTOR: u64 = 2;
/// The unused time that can be saved up.
const BURST_US: u64 = 10_000;
/// After this much unused time, the first partition in the queue loses its turn. It may have stopped leading.
const TURN_US: u64 = 2 * BURST_US;

#[derive(Default)]
pub(crate) struct Executor {
    pub(crate) interpreter: Option<Box<dyn Interpreter>>,
    /// The monotonic time up to which blocks have been charged.
    charged_us: u64,
    /// The partitions that wait for a turn, each at most once.
    queue: VecDeque<PartitionId>,
}

fn microseconds(time: MonoTime) -> u64 {
    time.ms_since(MonoTime::default()) * 1000
}

impl Executor {
    pub(crate) fn has_time(&self, now: MonoTime) -> bool {
        self.charged_us <= microseconds(now)
    }

    /// Whether a partition may run blocks now. If not, it is queued and has to try again.
    pub(crate) fn take_turn(&mut self, id: PartitionId, now: MonoTime) -> bool {
        let is_next = self.queue.front().is_none_or(|first| *first == id);
        let is_granted = self.has_time(now) && (is_next || self.charged_us + TURN_US <= microseconds(now));
        if is_granted {
            self.queue.pop_front();
            self.queue.retain(|other| *other != id);
        } else if !self.queue.contains(&id) {
            self.queue.push_back(id);
        }
        is_granted
    }

    pub(crate) fn run(
        &mut self,
        now: MonoTime,
        (request, block): (&CacheTransaction, &Bytes),
        keys: &mut dyn Keyspace,
    ) -> Result<Vec<Bytes>, Error> {
        let Some(interpreter) = &mut self.interpreter else {
            return Err(Error::new(ErrorKind::NotSupported, "this broker has no interpreter for transactions"));
        };
        let (outcome, cost_us) = (interpreter.run(request, block, keys), interpreter.last_cost_us());
        self.charge(now, cost_us);
        outcome
    }

    fn charge(&mut self, now: MonoTime, cost_us: u64) {
        self.charged_us = self.charged_us.max(microseconds(now).saturating_sub(BURST_US)) + CHARGE_FACTOR * cost_us;
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::TopicId;

    use super::*;

    #[test]
    fn slow_partitions_share_half_of_the_time_and_an_absent_one_loses_its_turn() {
        let (mut executor, mut turns) = (Executor::default(), [0; 3]);
        for ms in 0..2_000 {
            let now = MonoTime::default().plus_ms(ms);
            for partition in 0..if ms == 0 { 3 } else { 2 } {
                if executor.take_turn(PartitionId { topic: TopicId(1), partition }, now) {
                    executor.charge(now, 50_000);
                    turns[partition as usize] += 1;
                }
            }
        }
        assert_eq!(turns, [10, 10, 0]);
    }
}
