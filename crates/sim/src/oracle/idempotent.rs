//! An idempotent producer. Its sequenced batches stay within five of the partition's first unresolved one. It resends a
//! batch with the same sequence after every unknown outcome, and occasionally sends a duplicate on purpose.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use lockgate_wire::batch::{Producer, sequence_after};
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, ProducerId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::payload::{self, Shape};
use super::topic_creator::is_transient;
use crate::history::{BatchNo, Observation, PlacedBatch};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The number of batches that the broker remembers per producer and partition. No unresolved batch may be older.
const WINDOW: u64 = 5;
const LANES_MAX: u64 = 3;
/// The send interval during a load spike.
const SPIKE_PACE: Time = 5 * MS;

struct Numbered {
    batch: BatchNo,
    /// The number of earlier batches in its lane.
    place: u64,
    bytes: Bytes,
    records: u32,
    base_sequence: i32,
    in_flight: u32,
    resend_at: Time,
}

/// A partition that the producer writes to.
struct Lane {
    partition: PartitionId,
    begun: u64,
    next_sequence: i32,
    unresolved: VecDeque<Numbered>,
    /// Resolved batches that the broker must still remember.
    resolved: Vec<Numbered>,
}

impl Lane {
    fn is_full(&self) -> bool {
        self.unresolved.front().is_some_and(|first| self.begun - first.place >= WINDOW)
    }

    fn all(&mut self) -> impl Iterator<Item = &mut Numbered> {
        self.unresolved.iter_mut().chain(&mut self.resolved)
    }
}

#[derive(Clone, Copy, Debug)]
enum Request {
    Id,
    Publish { lane: usize, batch: BatchNo },
}

pub(super) struct Idempotent {
    id: Option<(i64, i16)>,
    /// The number of power losses when the id was issued.
    id_power_losses: u32,
    chain: u64,
    lanes: Vec<Lane>,
    in_flight: BTreeMap<u64, Request>,
    pace: Time,
}

impl Idempotent {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let pace = rng.magnitude(500 * MS..=8 * SECOND);
        Self { id: None, id_power_losses: 0, chain: 0, lanes: Vec::new(), in_flight: BTreeMap::new(), pace }
    }

    fn choose_lanes(&mut self, io: &mut Io<'_>) {
        for _ in 0..io.rng.within(1..=LANES_MAX) {
            let partition = io.pick();
            if self.lanes.iter().all(|lane| lane.partition != partition) {
                self.lanes.push(Lane {
                    partition,
                    begun: 0,
                    next_sequence: 0,
                    unresolved: VecDeque::new(),
                    resolved: Vec::new(),
                });
            }
        }
    }

    /// Resends unresolved batches in order. A batch in backoff holds up those behind it.
    fn resend(&mut self, io: &mut Io<'_>) {
        for at in 0..self.lanes.len() {
            for index in 0..self.lanes[at].unresolved.len() {
                let numbered = &self.lanes[at].unresolved[index];
                if numbered.in_flight > 0 {
                    continue;
                }
                if numbered.resend_at > io.now {
                    io.act_in(numbered.resend_at - io.now);
                    break;
                }
                self.send(io, at, index, false);
            }
        }
    }

    fn send_new(&mut self, io: &mut Io<'_>) {
        let at = io.rng.below(self.lanes.len() as u64) as usize;
        let Some((id, epoch)) = self.id else { return };
        for _ in 0..io.rng.magnitude(1..=WINDOW) {
            let lane = &mut self.lanes[at];
            if lane.is_full() {
                return;
            }
            let max_batch_bytes = io.board.topic(lane.partition.topic).map_or(0, |topic| topic.max_batch_bytes);
            let shape = Shape::draw(io.rng, max_batch_bytes);
            let producer = Producer { id: ProducerId(id), epoch, base_sequence: lane.next_sequence };
            let (batch, bytes) = payload::make(io.board, shape, io.wall_ms, Some(producer));
            let base_sequence = lane.next_sequence;
            lane.next_sequence = sequence_after(base_sequence, shape.records as i32);
            lane.unresolved.push_back(Numbered {
                batch,
                place: lane.begun,
                bytes,
                records: shape.records,
                base_sequence,
                in_flight: 0,
                resend_at: 0,
            });
            lane.begun += 1;
            lane.resolved.retain(|numbered| lane.begun - numbered.place <= WINDOW);
            let index = lane.unresolved.len() - 1;
            self.send(io, at, index, false);
            if io.rng.per_mille(80) {
                self.send(io, at, index, false);
            }
        }
        if !self.lanes[at].resolved.is_empty() && io.rng.per_mille(100) {
            let index = io.rng.below(self.lanes[at].resolved.len() as u64) as usize;
            self.send(io, at, index, true);
        }
    }

    fn send(&mut self, io: &mut Io<'_>, at: usize, index: usize, is_resolved: bool) {
        let lane = &mut self.lanes[at];
        let partition = lane.partition;
        let numbered = if is_resolved { &mut lane.resolved[index] } else { &mut lane.unresolved[index] };
        numbered.in_flight += 1;
        let (batch, bytes) = (numbered.batch, numbered.bytes.clone());
        let body = publish(io, partition, proto::Ack::Quorum);
        io.record(Observation::Sent { batch, partition, chain: self.chain, version: body.partitioning_version });
        let request = io.request_with(&body, vec![bytes]);
        self.in_flight.insert(request, Request::Publish { lane: at, batch });
    }

    fn acknowledged(&mut self, io: &mut Io<'_>, at: usize, batch: BatchNo, response: &proto::PublishOk) {
        let lane = &mut self.lanes[at];
        let unresolved = lane.unresolved.iter().position(|numbered| numbered.batch == batch);
        let known = unresolved.map(|index| &lane.unresolved[index]).or(lane.resolved.iter().find(|n| n.batch == batch));
        let Some(numbered) = known else { return };
        let placed = PlacedBatch { offset: response.base_offset, records: numbered.records, batch };
        if let Some(index) = unresolved {
            lane.resolved.extend(lane.unresolved.remove(index));
        }
        let partition = lane.partition;
        io.board.placed(partition, placed, io.incarnation());
        io.record(Observation::Acknowledged { placed, partition, duplicate: response.duplicate });
        let (offset, append_time_ms) = (response.base_offset, response.append_time_ms);
        io.record(Observation::Stamped { partition, offset, append_time_ms });
    }

    fn refused(&mut self, io: &mut Io<'_>, at: usize, batch: BatchNo, error: &Error) {
        if error.advice() != proto::Advice::Unknown {
            io.record(Observation::Refused { batch, kind: error.kind });
        }
        let lane = &mut self.lanes[at];
        let may_have_forgotten = io.board.evicts_producers
            || (io.board.has_interval_sync(lane.partition) && io.incarnation().power_losses > self.id_power_losses);
        let is_first = lane.all().any(|numbered| numbered.batch == batch && numbered.base_sequence == 0);
        // All sequences below this one were acknowledged.
        let settled = lane.unresolved.front().map_or(lane.next_sequence, |numbered| numbered.base_sequence);
        let has_forgotten = match error.kind {
            ErrorKind::SequenceAhead => error.details.expected_sequence.is_none_or(|expected| expected < settled),
            // A batch that overtakes the producer's first one gets this error too, if the first was rejected before the
            // partition opened.
            ErrorKind::ProducerUnknown => settled > 0 || is_first,
            ErrorKind::SequenceInvalid => true,
            _ => false,
        };
        if has_forgotten && may_have_forgotten {
            return self.start_over();
        }
        let is_ahead = matches!(error.kind, ErrorKind::SequenceAhead | ErrorKind::ProducerUnknown);
        if has_forgotten || !(is_transient(error) || is_ahead) {
            return io.unexpected(format!("batch {batch} to partition {} was refused: {error}", lane.partition));
        }
        let pause = io.rng.magnitude(MS..=200 * MS);
        if let Some(numbered) = lane.unresolved.iter_mut().find(|numbered| numbered.batch == batch) {
            numbered.resend_at = io.now + pause;
            io.act_in(pause);
        }
    }

    /// Requests a new id after the broker has legitimately forgotten this producer. Unresolved batches stay unknown.
    fn start_over(&mut self) {
        self.id = None;
        self.lanes.clear();
        self.in_flight.clear();
    }

    fn given_id(&mut self, io: &mut Io<'_>, response: &proto::InitProducerOk) {
        let epoch = response.producer_epoch as i16;
        match io.board.register_producer(response.producer_id, epoch) {
            // A broker whose clock went back across a restart repeats its own ids, with a higher epoch. Using one would
            // fence its earlier holder.
            Some(earlier) if (1..epoch).contains(&earlier) => return self.act(io),
            Some(_) => io.unexpected(format!("producer id {} was issued before", response.producer_id)),
            None => {}
        }
        self.id = Some((response.producer_id, epoch));
        self.id_power_losses = io.incarnation().power_losses;
        self.chain = response.producer_id as u64;
        self.act(io);
    }
}

/// The body of a publish.
pub(super) fn publish(io: &Io<'_>, partition: PartitionId, ack: proto::Ack) -> proto::Publish {
    let partitioning_version = io.board.topic(partition.topic).map_or(0, |topic| topic.partitioning_version);
    proto::Publish {
        topic_id: partition.topic.0,
        partition: partition.partition,
        ack: ack as i32,
        partitioning_version,
    }
}

impl Role for Idempotent {
    fn act(&mut self, io: &mut Io<'_>) {
        let pace = if io.is_spike { SPIKE_PACE } else { self.pace };
        io.act_within(pace / 50..=2 * pace);
        if io.board.topics.is_empty() {
            return;
        }
        if self.id.is_none() {
            if self.in_flight.is_empty() && io.phase == Phase::Chaos {
                let request = io.request(&proto::InitProducer {});
                self.in_flight.insert(request, Request::Id);
            }
            return;
        }
        if self.lanes.is_empty() {
            self.choose_lanes(io);
        }
        self.resend(io);
        if io.phase == Phase::Chaos {
            self.send_new(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.remove(&request), response) {
            // A response from before the producer started over.
            (None, _) => {}
            (Some(Request::Id), Ok(frame)) => match frame.message() {
                Ok(response) => self.given_id(io, &response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(Request::Id), Err(error)) if is_transient(&error) => {}
            (Some(Request::Id), Err(error)) => io.unexpected(format!("no producer id: {error}")),
            (Some(Request::Publish { lane, batch }), response) => {
                let all = self.lanes[lane].all();
                all.filter(|numbered| numbered.batch == batch).for_each(|numbered| numbered.in_flight -= 1);
                match response.and_then(|frame| frame.message::<proto::PublishOk>()) {
                    Ok(response) => self.acknowledged(io, lane, batch, &response),
                    Err(error) => self.refused(io, lane, batch, &error),
                }
            }
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        self.in_flight.clear();
        for lane in &mut self.lanes {
            for numbered in lane.all() {
                numbered.in_flight = 0;
                numbered.resend_at = io.now;
            }
        }
    }

    fn pending_work(&self) -> Option<String> {
        let unresolved: Vec<_> =
            self.lanes.iter().flat_map(|lane| lane.unresolved.iter().map(|numbered| numbered.batch)).collect();
        (!self.in_flight.is_empty() || !unresolved.is_empty())
            .then(|| format!("{:?} and batches {unresolved:?}", self.in_flight))
    }
}
