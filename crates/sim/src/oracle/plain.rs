//! A non-idempotent producer that uses every acknowledgement level. Each batch is sent once, so a lost response leaves
//! its outcome unknown. Some batches are invalid on purpose.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use lockgate_wire::batch::Codec;
use lockgate_wire::proto::Ack;
use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::idempotent::publish;
use super::payload::{self, Shape};
use super::topic_creator::is_transient;
use crate::history::{BatchNo, Observation, PlacedBatch};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

const IN_FLIGHT_MAX: usize = 16;
/// The in-flight limit during a load spike, which exceeds every broker limit, and the send interval.
const SPIKE_IN_FLIGHT_MAX: usize = 400;
const SPIKE_PACE: Time = 5 * MS;
/// The maximum number of batches sent at once, normally and during a load spike.
const BURST_MAX: u64 = 8;
const SPIKE_BURST_MAX: u64 = 40;
/// Distinguishes the chains of plain connections from those of producer ids.
const CONNECTION_CHAIN: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
struct Request {
    partition: PartitionId,
    batch: BatchNo,
    records: u32,
    at: Time,
    /// The expected error, if the batch is invalid on purpose.
    fault: Option<ErrorKind>,
    ack: Ack,
}

pub(super) struct Plain {
    in_flight: BTreeMap<u64, Request>,
    pace: Time,
}

impl Plain {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { in_flight: BTreeMap::new(), pace: rng.magnitude(500 * MS..=8 * SECOND) }
    }

    /// When the batch of this request was sent.
    pub(super) fn sent_at(&self, request: u64) -> Option<Time> {
        self.in_flight.get(&request).map(|pending| pending.at)
    }

    /// Records that this request's batch was forbidden, and so must never appear.
    pub(super) fn was_forbidden(&mut self, io: &mut Io<'_>, request: u64) {
        if let Some(Request { batch, .. }) = self.in_flight.remove(&request) {
            io.record(Observation::Refused { batch, kind: ErrorKind::Forbidden });
        }
    }

    fn send(&mut self, io: &mut Io<'_>, partition: PartitionId, ack: Ack) {
        let max_batch_bytes = io.board.topic(partition.topic).map_or(0, |topic| topic.max_batch_bytes);
        let fault = io.rng.per_mille(40).then(|| *io.rng.pick(&[ErrorKind::BatchTooLarge, ErrorKind::BadBatch]));
        let shape = match fault {
            Some(ErrorKind::BatchTooLarge) => {
                Shape { records: 2, filler_bytes: max_batch_bytes as usize / 2 + 1, codec: Codec::None }
            }
            _ => Shape::draw(io.rng, max_batch_bytes),
        };
        let (batch, mut bytes) = payload::make(io.board, shape, io.wall_ms, None);
        if fault == Some(ErrorKind::BadBatch) {
            bytes = damage(&bytes, io.rng);
        }
        let chain = io.connection() | CONNECTION_CHAIN;
        let body = publish(io, partition, ack);
        io.record(Observation::Sent { batch, partition, chain, version: body.partitioning_version });
        if ack == Ack::None {
            return io.send_one_way(&body, vec![bytes]);
        }
        let request = io.request_with(&body, vec![bytes]);
        self.in_flight.insert(request, Request { partition, batch, records: shape.records, at: io.now, fault, ack });
    }
}

/// Flips one bit after the checksum.
fn damage(bytes: &Bytes, rng: &mut Rng) -> Bytes {
    let mut damaged = BytesMut::from(&bytes[..]);
    let at = 21 + rng.below(bytes.len() as u64 - 21) as usize;
    damaged[at] ^= 1 << rng.below(8);
    damaged.freeze()
}

impl Role for Plain {
    fn act(&mut self, io: &mut Io<'_>) {
        let (pace, burst_max, in_flight_max) = match io.is_spike {
            true => (SPIKE_PACE, SPIKE_BURST_MAX, SPIKE_IN_FLIGHT_MAX),
            false => (self.pace, BURST_MAX, IN_FLIGHT_MAX),
        };
        io.act_within(pace / 50..=2 * pace);
        if io.board.topics.is_empty() || io.phase == Phase::Settle {
            return;
        }
        let partition = io.pick();
        let ack = *io.rng.pick(&[Ack::Quorum, Ack::Quorum, Ack::Leader, Ack::None]);
        for _ in 0..io.rng.magnitude(1..=burst_max) {
            if self.in_flight.len() < in_flight_max {
                self.send(io, partition, ack);
            }
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        let Some(pending) = self.in_flight.remove(&request) else { return };
        let Request { partition, batch, records, fault, ack, .. } = pending;
        // A batch that only the leader has may be lost with it, so this acknowledgement guarantees nothing.
        if io.board.is_cluster && ack == Ack::Leader && response.is_ok() && fault.is_none() {
            return;
        }
        match response.and_then(|frame| frame.message::<proto::PublishOk>()) {
            Ok(response) => {
                if let Some(fault) = fault {
                    io.unexpected(format!("batch {batch} was accepted but should have been refused as {fault:?}"));
                }
                let placed = PlacedBatch { offset: response.base_offset, records, batch };
                io.board.placed(partition, placed, io.incarnation());
                io.record(Observation::Acknowledged { placed, partition, duplicate: response.duplicate });
                let (offset, append_time_ms) = (response.base_offset, response.append_time_ms);
                io.record(Observation::Stamped { partition, offset, append_time_ms });
            }
            Err(error) => {
                if error.advice() != proto::Advice::Unknown {
                    io.record(Observation::Refused { batch, kind: error.kind });
                }
                if !is_transient(&error) && fault != Some(error.kind) {
                    io.unexpected(format!(
                        "batch {batch} to partition {partition} (expected error: {fault:?}) was refused: {error}"
                    ));
                }
            }
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight.clear();
    }

    fn pending_work(&self) -> Option<String> {
        (!self.in_flight.is_empty()).then(|| format!("{:?}", self.in_flight))
    }
}
