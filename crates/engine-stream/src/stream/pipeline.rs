//! Publishes in flight: accepted, then proposed, then acknowledged.
//!
//! Orders a partition's publishes and assigns their offsets. A publish is validated when it is accepted, proposed with
//! others when the journal has space, and acknowledged when its entry is persisted (`leader`) or applied (`quorum`).

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_catalog::settings::{Timestamps, TopicConfig};
use lockgate_consensus::{LARGE_ENTRY_BYTES, ProposeError};
use lockgate_engine_base::api::{Origin, Response};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::{COPY_BELOW_BYTES, SHARED_ENTRY_BYTES};
use lockgate_engine_base::runtime::{Env, Outbox, Raft, journal_slot};
use lockgate_engine_log::replica::Replica;
use lockgate_engine_service::AppendClock;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::batch::{BatchHeader, rewrite_append_time};
use lockgate_wire::proto::{Ack, AppendMirrorOk, PublishOk};
use lockgate_wire::{Error, ErrorKind, GroupId, LogIndex, MonoTime, Offset, PartitionId, ProducerId, Term, WallMs};

use super::dedup::{DedupChange, Deduplicator, Filtered, Id, Repeats, Window};
use super::producers::Serial;
use crate::Change;
use crate::entry::{self, STAMP_BYTES, Stamp};

/// A publish that has passed admission.
pub(crate) struct Publish {
    pub(crate) ack: Ack,
    pub(crate) header: BatchHeader,
    pub(super) ids: Box<[Id]>,
    pub(crate) batch: Bytes,
    pub(super) copied: Option<Copied>,
}

/// The place of a mirror's batch or gap, which its source has determined.
#[derive(Clone, Copy)]
pub(super) struct Copied {
    pub(super) base_offset: Offset,
    pub(super) offsets: u32,
    pub(super) append_time: WallMs,
}

/// Accepted and not yet proposed.
struct Taken {
    serial: Serial,
    /// Of an append to a mirror, only the last batch has one.
    origin: Option<Origin>,
    publish: Publish,
    taken_at: MonoTime,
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
    /// Set for a mirror's batch, whose stamp also counts offsets without a record.
    copied_records: Option<u32>,
    /// Set for a batch with deduplication ids.
    dedup: Option<Box<(DedupChange, Repeats)>>,
    resends: Vec<Origin>,
}

/// How many of the waiting publishes to propose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// A command has to follow them.
    All,
    /// As many as a paced journal admits.
    Paced,
}

/// What an acknowledgement says about its partition.
#[derive(Clone, Copy)]
pub struct Destination {
    pub id: PartitionId,
    pub log_start: Offset,
}

/// The publishes of one partition.
#[derive(Default)]
pub struct Pipeline {
    next_serial: Serial,
    waiting: VecDeque<Taken>,
    waiting_bytes: usize,
    proposed: VecDeque<Proposed>,
    proposed_bytes: u64,
    /// How many at the front of `proposed` are already acknowledged at level `leader`.
    persisted: usize,
    /// The offset of the next record to be proposed.
    next_offset: Offset,
    /// The producer and the number of the last transaction whose marker this leader has proposed.
    last_marker: Option<(ProducerId, u64)>,
    pub(super) deduplicator: Deduplicator,
}

impl Pipeline {
    pub fn release_buffers(&mut self) {
        self.waiting.shrink_to_fit();
        self.proposed.shrink_to_fit();
    }

    /// Starts a term as leader: offsets go on from the log's end.
    pub(crate) fn lead_from(&mut self, end: Offset) {
        assert!(self.proposed.is_empty(), "a new leader has proposed nothing");
        (self.next_offset, self.last_marker) = (end, None);
    }

    /// The offset after the last proposed record.
    pub(super) fn next_offset(&self) -> Offset {
        self.next_offset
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

    /// When the oldest waiting publish arrived.
    pub fn waiting_since(&self) -> Option<MonoTime> {
        self.waiting.front().map(|taken| taken.taken_at)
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

    /// The serial of the first publish that has yet to be proposed.
    pub(crate) fn first_waiting_serial(&self) -> Serial {
        self.waiting.front().map_or(self.next_serial, |taken| taken.serial)
    }

    pub(super) fn ends_in_marker_of(&self, producer: ProducerId, number: u64) -> bool {
        self.last_marker == Some((producer, number))
    }

    /// Proposes a transaction's marker, ahead of the waiting publishes.
    pub(super) fn propose_marker(
        &mut self,
        raft: &mut Raft,
        replica: &Replica,
        transaction: (ProducerId, u64),
        batch: Bytes,
        append_time: WallMs,
    ) -> Result<(), ProposeError> {
        let stamp = Stamp { base_offset: self.next_offset, append_time, count: 1, bytes: batch.len() as u32 };
        raft.host.propose(replica.group, entry::batches_context(&[stamp]), batch)?;
        raft.proposed_bytes[journal_slot(replica.journal())] += u64::from(stamp.bytes);
        (self.next_offset, self.last_marker) = (self.next_offset.plus(1), Some(transaction));
        Ok(())
    }

    /// Where a mirror ends once everything here is applied. `None` if a producer's publish is waiting.
    pub(super) fn copied_end(&self) -> Option<Offset> {
        let Some(last) = self.waiting.back() else { return Some(self.next_offset) };
        last.publish.copied.map(|copied| copied.base_offset.plus(copied.offsets.into()))
    }

    /// The latest append time that is assigned and not yet applied.
    pub(super) fn last_append_time(&self) -> Option<WallMs> {
        let waiting = self.waiting.back().and_then(|last| last.publish.copied).map(|copied| copied.append_time);
        waiting.or(self.proposed.back().map(|last| last.stamp.append_time))
    }

    /// Takes a publish that was checked.
    pub(crate) fn take(&mut self, origin: Option<Origin>, publish: Publish, now: MonoTime) {
        self.waiting_bytes += publish.batch.len();
        let serial = self.next_serial;
        self.next_serial = Serial(serial.0 + 1);
        self.waiting.push_back(Taken { serial, origin, publish, taken_at: now, resends: Vec::new() });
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
        (replica, extent): (&Replica, Extent),
        clock: &mut AppendClock,
        known @ (_, config): (&Window, &TopicConfig),
    ) -> Result<(), ProposeError> {
        let group = replica.group;
        let journal = replica.journal();
        // Half a journal write leaves space for the entry's overhead.
        let shared_bytes = SHARED_ENTRY_BYTES.min(env.node.journal.max_write_bytes as usize / 2);
        // A full journal exceeds its limit by at most one entry, which its reserve can hold.
        while self.has_waiting() && raft.space_error(env, journal, Purpose::Publish).is_none() {
            let time = clock.stamp(env.now);
            // The first of two entries must not be accepted without the second.
            // Filtering may enlarge a batch, so Raft's exemption for one large entry has to be free.
            if !self.waiting[0].publish.ids.is_empty() && self.proposed_bytes > LARGE_ENTRY_BYTES as u64 {
                return Ok(());
            }
            let proposed = if self.waiting[0].publish.ids.is_empty() {
                self.propose_together(raft, group, self.together(shared_bytes), (time, config.timestamps))
            } else {
                self.propose_with_ids(raft, group, known, time)
            };
            match proposed {
                Ok(bytes) => {
                    raft.proposed_bytes[journal_slot(journal)] += bytes as u64;
                    raft.device.admitted(if journal == JournalKind::Synced { bytes } else { 0 });
                    if extent == Extent::Paced && raft.paces(journal, self.waiting_bytes) {
                        return Ok(());
                    }
                }
                // They stay queued: either the leadership moves soon, or this leader resumes.
                Err(ProposeError::TooManyUncommitted { .. } | ProposeError::TransferInProgress) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        release_memory(&mut self.waiting);
        Ok(())
    }

    /// Proposes the first `take` publishes as one entry, and returns its size.
    fn propose_together(
        &mut self,
        raft: &mut Raft,
        group: GroupId,
        take: usize,
        (time, timestamps): (WallMs, Timestamps),
    ) -> Result<usize, ProposeError> {
        if timestamps == Timestamps::Append {
            for Taken { publish, .. } in self.waiting.range_mut(..take).filter(|one| one.publish.copied.is_none()) {
                publish.batch = rewrite_append_time(std::mem::take(&mut publish.batch), time.0);
            }
        }
        let (context, data) = self.entry(take, time);
        let bytes = data.len();
        let at = raft.host.propose(group, context, data)?;
        for _ in 0..take {
            self.advance((at.index, at.term), stamp_of(&self.waiting[0].publish, self.next_offset, time), None);
        }
        Ok(bytes)
    }

    /// Proposes the first publish's new ids, and then its new records. A batch of repeats has only the first entry, whose
    /// commit shows that the originals are committed.
    fn propose_with_ids(
        &mut self,
        raft: &mut Raft,
        group: GroupId,
        known: (&Window, &TopicConfig),
        append_time: WallMs,
    ) -> Result<usize, ProposeError> {
        let Publish { header, batch, ids, .. } = &self.waiting[0].publish;
        let base_offset = self.next_offset;
        // Admission has read every record, so only a batch at the decompression limit can fail to be encoded again.
        let Ok(Filtered { change, batch, repeats }) =
            self.deduplicator.filter(known, (header, batch, ids), (base_offset, append_time))
        else {
            return Err(ProposeError::Empty);
        };
        let count = header.count as u32 - repeats.len() as u32;
        let bytes = batch.as_ref().map_or(0, Bytes::len) as u32;
        let stamp = Stamp { base_offset, append_time, count, bytes };
        let (context, data) = entry::command(Change::Dedup(change.clone()));
        let bytes = data.len() + bytes as usize;
        let mut at = raft.host.propose(group, context, data)?;
        if let Some(batch) = batch {
            at = raft.host.propose(group, entry::batches_context(&[stamp]), batch)?;
        }
        self.deduplicator.proposed(&change);
        self.advance((at.index, at.term), stamp, Some(Box::new((change, repeats))));
        Ok(bytes)
    }

    /// The first waiting publish has been proposed.
    fn advance(&mut self, (index, term): (LogIndex, Term), stamp: Stamp, dedup: Option<Box<(DedupChange, Repeats)>>) {
        let Some(Taken { serial, origin, publish, resends, .. }) = self.waiting.pop_front() else {
            return impossible("a batch was proposed while none was waiting");
        };
        self.next_offset = self.next_offset.plus(u64::from(stamp.count));
        self.waiting_bytes -= publish.batch.len();
        self.proposed_bytes += u64::from(stamp.bytes);
        self.proposed.push_back(Proposed {
            serial,
            index,
            term,
            stamp,
            ack: publish.ack,
            origin,
            copied_records: publish.copied.map(|_| publish.header.count as u32),
            dedup,
            resends,
        });
    }

    /// How many batches at the front share an entry: a large one has its own, small ones fill one up to `max_bytes`.
    fn together(&self, max_bytes: usize) -> usize {
        if self.waiting.front().is_some_and(|front| front.publish.batch.len() >= COPY_BELOW_BYTES) {
            return 1;
        }
        let mut bytes = 0;
        let small = |taken: &&Taken| {
            bytes += taken.publish.batch.len() + STAMP_BYTES;
            taken.publish.batch.len() < COPY_BELOW_BYTES && bytes <= max_bytes && taken.publish.ids.is_empty()
        };
        self.waiting.iter().take_while(small).count()
    }

    /// Context and data of an entry with the first `take` batches: a large one as it is, small ones copied together.
    fn entry(&self, take: usize, append_time: WallMs) -> (Bytes, Bytes) {
        let mut offset = self.next_offset;
        if let Some(Taken { publish: large, .. }) = self.waiting.front()
            // Kafka's producers fill their batches to just below the threshold.
            && take == 1
            && large.batch.len() >= COPY_BELOW_BYTES / 4 * 3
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
    pub fn persisted(&mut self, outbox: &mut Outbox, partition: Destination, index: LogIndex) {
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
    pub fn applied(&mut self, outbox: &mut Outbox, partition: Destination, index: LogIndex, term: Term) {
        while let Some(front) = self.proposed.front()
            && front.index <= index
        {
            assert_eq!((front.index, front.term), (index, term), "a leader's own entries are applied in order");
            let Some(mut done) = self.proposed.pop_front() else { break };
            self.persisted = self.persisted.saturating_sub(1);
            self.proposed_bytes -= u64::from(done.stamp.bytes);
            if let Some(records) = done.copied_records {
                count_appended(outbox, partition, &done, records);
                done.origin.into_iter().for_each(|origin| outbox.respond(origin, AppendMirrorOk {}));
            } else if let Some(origin) = done.origin.take() {
                acknowledge_appended(outbox, origin, partition, &done);
            }
            for origin in &done.resends {
                outbox.metrics.publish.duplicates += 1;
                respond(outbox, *origin, partition, &done, true);
            }
            if let Some((change, repeats)) = done.dedup.as_deref() {
                self.deduplicator.applied(change);
                outbox.metrics.publish.dedup_repeats += repeats.len() as u64;
            }
        }
        release_memory(&mut self.proposed);
    }

    /// Rejects all queued publishes, none of which will be applied. Returns the first one's serial.
    pub(crate) fn refuse_waiting(&mut self, outbox: &mut Outbox, error: &Error) -> Serial {
        let first = self.first_waiting_serial();
        self.waiting_bytes = 0;
        for taken in self.waiting.drain(..) {
            for origin in taken.origin.into_iter().chain(taken.resends) {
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
        self.deduplicator = Deduplicator::default();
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
    let count = publish.header.count as u32;
    let bytes = publish.batch.len() as u32;
    let Some(copied) = publish.copied else { return Stamp { base_offset, append_time, count, bytes } };
    assert_eq!(copied.base_offset, base_offset, "a copied batch keeps its offset");
    Stamp { base_offset, append_time: copied.append_time, count: copied.offsets, bytes }
}

fn acknowledge_appended(outbox: &mut Outbox, origin: Origin, partition: Destination, proposed: &Proposed) {
    count_appended(outbox, partition, proposed, proposed.stamp.count);
    respond(outbox, origin, partition, proposed, false);
}

fn count_appended(outbox: &mut Outbox, partition: Destination, Proposed { ack, stamp, .. }: &Proposed, records: u32) {
    outbox.metrics.publish.records[*ack as usize] += u64::from(records);
    outbox.metrics.publish.bytes[*ack as usize] += u64::from(stamp.bytes);
    let traffic = outbox.traffic.entry(partition.id.topic).or_default();
    traffic.published_records += u64::from(records);
    traffic.published_bytes += u64::from(stamp.bytes);
}

fn respond(
    outbox: &mut Outbox,
    origin: Origin,
    partition: Destination,
    Proposed { stamp, term, dedup, .. }: &Proposed,
    is_resend: bool,
) {
    let repeats = dedup.as_ref().map(|dedup| dedup.1.clone()).unwrap_or_default();
    outbox.respond(origin, response(partition, stamp, *term, repeats, is_resend));
}

/// The response to a publish whose new records have this stamp.
pub(super) fn response(
    partition: Destination,
    stamp: &Stamp,
    term: Term,
    repeats: Repeats,
    is_resend: bool,
) -> Response {
    let original = repeats.get(&0).copied().filter(|_| stamp.count == 0);
    let base_offset = original.unwrap_or(stamp.base_offset.0);
    let duplicate = is_resend || original.is_some();
    let body = PublishOk {
        partition: partition.id.partition,
        earliest_offset: partition.log_start.0,
        base_offset,
        append_time_ms: stamp.append_time.0,
        leader_epoch: term.0 as u32,
        duplicate,
    };
    Response::Publish(body, lockgate_wire::dedup::Repeats::encode(&repeats))
}
