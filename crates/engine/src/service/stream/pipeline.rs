//! Publishes in flight: accepted, then proposed, then acknowledged.
//!
//! Orders a partition's publishes and assigns their offsets. A publish is validated when it is accepted, proposed with
//! others when the journal has space, and acknowledged when its entry is persisted (`leader`) or applied (`quorum`).

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_catalog::settings::Timestamps;
use lockgate_consensus::ProposeError;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::batch::{BatchHeader, rewrite_append_time};
use lockgate_wire::proto::{Ack, PublishOk};
use lockgate_wire::{Error, ErrorKind, GroupId, LogIndex, Offset, Term, WallMs};

use super::producers::Serial;
use crate::api::Origin;
use crate::config::limits::{COPY_BELOW_BYTES, SHARED_ENTRY_BYTES};
use crate::runtime::{Env, Outbox, Raft, journal_slot};
use crate::service::clock::AppendClock;
use crate::service::entry::{self, STAMP_BYTES, Stamp};

/// A publish that has passed admission.
pub(crate) struct Publish {
    pub(crate) origin: Origin,
    pub(crate) ack: Ack,
    pub(crate) header: BatchHeader,
    pub(crate) batch: Bytes,
}

/// Accepted and not yet proposed.
struct Taken {
    serial: Serial,
    publish: Publish,
    /// Resends of the same batch that came meanwhile.
    resends: Vec<Origin>,
}

/// Proposed and not yet applied.
struct Proposed {
    serial: Serial,
    index: LogIndex,
    term: Term,
    stamp: Stamp,
    ack: Ack,
    /// `None` once acknowledged at level `leader`.
    origin: Option<Origin>,
    resends: Vec<Origin>,
}

/// The publishes of one partition.
#[derive(Default)]
pub(crate) struct Pipeline {
    next_serial: Serial,
    waiting: VecDeque<Taken>,
    waiting_bytes: usize,
    proposed: VecDeque<Proposed>,
    proposed_bytes: u64,
    /// How many at the front of `proposed` are already acknowledged at level `leader`.
    persisted: usize,
    /// The offset of the next record to be proposed.
    next_offset: Offset,
}

impl Pipeline {
    /// Starts a term as leader: offsets go on from the log's end.
    pub(crate) fn lead_from(&mut self, end: Offset) {
        assert!(self.proposed.is_empty(), "a new leader has proposed nothing");
        self.next_offset = end;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.proposed.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Bytes that were proposed and are not applied yet.
    pub(crate) fn proposed_bytes(&self) -> u64 {
        self.proposed_bytes
    }

    /// The records and bytes that were taken and are not applied yet.
    pub(crate) fn pending(&self) -> (u64, u64) {
        let waiting = self.waiting.iter().map(|taken| taken.publish.header.count as u64);
        let records = waiting.chain(self.proposed.iter().map(|proposed| proposed.stamp.count.into())).sum();
        (records, self.waiting_bytes as u64 + self.proposed_bytes())
    }

    /// The serial that the next publish gets.
    pub(crate) fn next_serial(&self) -> Serial {
        self.next_serial
    }

    /// Takes a publish that was checked.
    pub(crate) fn take(&mut self, publish: Publish) {
        self.waiting_bytes += publish.batch.len();
        let serial = self.next_serial;
        self.next_serial = Serial(serial.0 + 1);
        self.waiting.push_back(Taken { serial, publish, resends: Vec::new() });
    }

    /// Attaches a resend to the publish in flight, so that both get the same response.
    pub(crate) fn join(&mut self, serial: Serial, origin: Origin) {
        let resends = match self.proposed.binary_search_by_key(&serial, |p| p.serial) {
            Ok(at) => &mut self.proposed[at].resends,
            Err(_) => {
                let at = self
                    .waiting
                    .binary_search_by_key(&serial, |t| t.serial)
                    .expect("the overlay names what is under way");
                &mut self.waiting[at].resends
            }
        };
        resends.push(origin);
    }

    /// Proposes queued publishes while the group accepts them. With `timestamps = append`, records get the time that
    /// the response reports. An error means that this replica is not the leader.
    pub(crate) fn propose(
        &mut self,
        env: &Env,
        raft: &mut Raft,
        (group, journal): (GroupId, JournalKind),
        clock: &mut AppendClock,
        timestamps: Timestamps,
    ) -> Result<(), ProposeError> {
        // Half a journal write leaves space for the entry's overhead.
        let shared_bytes = SHARED_ENTRY_BYTES.min(env.node.journal.max_write_bytes as usize / 2);
        // A full journal exceeds its limit by at most one entry, which its reserve can hold.
        while self.has_waiting() && raft.space_error(env, journal, Purpose::Publish).is_none() {
            let take = self.together(shared_bytes);
            let append_time = clock.stamp(env.now);
            if timestamps == Timestamps::Append {
                for Taken { publish, .. } in self.waiting.range_mut(..take) {
                    publish.batch = rewrite_append_time(std::mem::take(&mut publish.batch), append_time.0);
                }
            }
            let (context, data) = self.entry(take, append_time);
            let bytes = data.len() as u64;
            let proposed = match raft.host.propose(group, context, data) {
                Ok(proposed) => proposed,
                // They stay queued: either the leadership moves soon, or this leader resumes.
                Err(ProposeError::TooManyUncommitted { .. } | ProposeError::TransferInProgress) => return Ok(()),
                Err(error) => return Err(error),
            };
            raft.proposed_bytes[journal_slot(journal)] += bytes;
            for taken in self.waiting.drain(..take) {
                let publish = taken.publish;
                let stamp = stamp_of(&publish, self.next_offset, append_time);
                self.next_offset = self.next_offset.plus(u64::from(stamp.count));
                self.waiting_bytes -= publish.batch.len();
                self.proposed_bytes += u64::from(stamp.bytes);
                self.proposed.push_back(Proposed {
                    serial: taken.serial,
                    index: proposed.index,
                    term: proposed.term,
                    stamp,
                    ack: publish.ack,
                    origin: Some(publish.origin),
                    resends: taken.resends,
                });
            }
        }
        release_memory(&mut self.waiting);
        Ok(())
    }

    /// How many batches at the front share an entry: a large one has its own, small ones fill one up to `max_bytes`.
    fn together(&self, max_bytes: usize) -> usize {
        if self.waiting.front().is_some_and(|front| front.publish.batch.len() >= COPY_BELOW_BYTES) {
            return 1;
        }
        let mut bytes = 0;
        let small = |taken: &&Taken| {
            bytes += taken.publish.batch.len() + STAMP_BYTES;
            taken.publish.batch.len() < COPY_BELOW_BYTES && bytes <= max_bytes
        };
        self.waiting.iter().take_while(small).count()
    }

    /// Context and data of an entry with the first `take` batches: a large one as it is, small ones copied together.
    fn entry(&self, take: usize, append_time: WallMs) -> (Bytes, Bytes) {
        let mut offset = self.next_offset;
        if let Some(Taken { publish: large, .. }) = self.waiting.front()
            && large.batch.len() >= COPY_BELOW_BYTES
        {
            return (entry::batches_context(&[stamp_of(large, offset, append_time)]), large.batch.clone());
        }
        let publishes = self.waiting.range(..take).map(|taken| &taken.publish);
        let stamps = publishes.clone().map(|publish| {
            let stamp = stamp_of(publish, offset, append_time);
            offset = offset.plus(u64::from(stamp.count));
            stamp
        });
        entry::copied(stamps, publishes.map(|publish| &publish.batch))
    }

    /// The local log is durable up to this entry: acknowledges publishes at level `leader`.
    pub(crate) fn persisted(&mut self, outbox: &mut Outbox, partition: u32, index: LogIndex) {
        while let Some(proposed) = self.proposed.get_mut(self.persisted)
            && proposed.index <= index
        {
            self.persisted += 1;
            if proposed.ack == Ack::Leader
                && let Some(origin) = proposed.origin.take()
            {
                acknowledge_appended(outbox, origin, partition, proposed);
            }
        }
    }

    /// Acknowledges the publishes of an applied entry. Other leaders' entries contain none of this leader's.
    pub(crate) fn applied(&mut self, outbox: &mut Outbox, partition: u32, index: LogIndex, term: Term) {
        while let Some(front) = self.proposed.front()
            && front.index <= index
        {
            assert_eq!((front.index, front.term), (index, term), "a leader's own entries are applied in order");
            let Some(mut done) = self.proposed.pop_front() else { break };
            self.persisted = self.persisted.saturating_sub(1);
            self.proposed_bytes -= u64::from(done.stamp.bytes);
            if let Some(origin) = done.origin.take() {
                acknowledge_appended(outbox, origin, partition, &done);
            }
            for origin in done.resends {
                outbox.metrics.publish_duplicates += 1;
                respond(outbox, origin, partition, &done.stamp, done.term, true);
            }
        }
        release_memory(&mut self.proposed);
    }

    /// Rejects all queued publishes, none of which will be applied. Returns the first one's serial.
    pub(crate) fn refuse_waiting(&mut self, outbox: &mut Outbox, error: &Error) -> Serial {
        let first = self.waiting.front().map_or(self.next_serial, |taken| taken.serial);
        self.waiting_bytes = 0;
        for taken in self.waiting.drain(..) {
            for origin in std::iter::once(taken.publish.origin).chain(taken.resends) {
                outbox.reject(origin, error);
            }
        }
        first
    }

    /// The leadership has ended, so proposed publishes have an unknown outcome.
    pub(crate) fn lose_proposed(&mut self, outbox: &mut Outbox) {
        let error = Error::new(
            ErrorKind::OutcomeUnknown,
            "the partition's leader stopped before the publish was committed; it may or may not be in the log",
        );
        (self.persisted, self.proposed_bytes) = (0, 0);
        for proposed in self.proposed.drain(..) {
            for origin in proposed.origin.into_iter().chain(proposed.resends) {
                outbox.reject(origin, &error);
            }
        }
    }
}

/// Frees an empty queue's buffer. Few of thousands of partitions have a publish in flight, so the next one gets
/// recently used memory instead of a cache-cold buffer.
fn release_memory<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() {
        *queue = VecDeque::new();
    }
}

/// The stamp of a publish that is appended at this offset.
fn stamp_of(publish: &Publish, base_offset: Offset, append_time: WallMs) -> Stamp {
    let (count, bytes) = (publish.header.count as u32, publish.batch.len() as u32);
    Stamp { base_offset, append_time, count, bytes }
}

fn acknowledge_appended(outbox: &mut Outbox, origin: Origin, partition: u32, proposed: &Proposed) {
    let Proposed { ack, stamp, term, .. } = proposed;
    outbox.metrics.publish_records[*ack as usize] += u64::from(stamp.count);
    outbox.metrics.publish_bytes[*ack as usize] += u64::from(stamp.bytes);
    respond(outbox, origin, partition, stamp, *term, false);
}

fn respond(outbox: &mut Outbox, origin: Origin, partition: u32, stamp: &Stamp, term: Term, duplicate: bool) {
    acknowledge_remembered(outbox, origin, partition, (stamp.base_offset, stamp.append_time), term, duplicate);
}

/// Responds to a publish, or repeats the response for a duplicate.
pub(crate) fn acknowledge_remembered(
    outbox: &mut Outbox,
    origin: Origin,
    partition: u32,
    (base_offset, append_time): (Offset, WallMs),
    term: Term,
    duplicate: bool,
) {
    let leader_epoch = term.0 as u32;
    let body =
        PublishOk { partition, base_offset: base_offset.0, append_time_ms: append_time.0, leader_epoch, duplicate };
    outbox.respond(origin, body);
}
