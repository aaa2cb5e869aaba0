//! Proves that a partition accepts publishes, by sending one batch at a time until one is acknowledged.

use lockgate_wire::batch::Codec;
use lockgate_wire::proto::Ack;
use lockgate_wire::{Error, Frame, PartitionId, proto};

use super::Role;
use super::client::Io;
use super::idempotent::publish;
use super::payload::{self, Shape};
use super::topic_creator::is_transient;
use crate::history::{BatchNo, Observation, PlacedBatch};
use crate::time::{MS, Time};

const SHAPE: Shape = Shape { records: 1, filler_bytes: 10, codec: Codec::None };
/// The pause after a rejection.
const PAUSE: Time = 50 * MS;
/// Marks its chains. Each batch is a chain of its own.
const CHAIN: u64 = 1 << 60;

#[derive(Default)]
pub(super) struct Canary {
    pub(super) in_flight: Option<(PartitionId, BatchNo)>,
    is_done: bool,
}

impl Role for Canary {
    fn act(&mut self, io: &mut Io<'_>) {
        if self.is_done || self.in_flight.is_some() {
            return;
        }
        let partition = io.pick();
        let (batch, bytes) = payload::make(io.board, SHAPE, io.wall_ms, None);
        let body = publish(io, partition, Ack::Quorum);
        let (chain, version) = (CHAIN | u64::from(batch), body.partitioning_version);
        io.record(Observation::Sent { batch, partition, chain, version });
        io.request_with(&body, vec![bytes]);
        self.in_flight = Some((partition, batch));
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((partition, batch)) = self.in_flight.take() else { return };
        match response.and_then(|frame| frame.message::<proto::PublishOk>()) {
            Ok(response) => {
                let placed = PlacedBatch { offset: response.base_offset, records: SHAPE.records, batch };
                io.board.placed(partition, placed, io.incarnation());
                io.record(Observation::Acknowledged { placed, partition, duplicate: response.duplicate });
                self.is_done = true;
            }
            Err(error) => {
                if error.advice() != proto::Advice::Unknown {
                    io.record(Observation::Refused { batch, kind: error.kind });
                }
                if !is_transient(&error) {
                    io.unexpected(format!("batch {batch} to partition {partition} was refused: {error}"));
                }
                io.act_in(PAUSE);
            }
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        (!self.is_done).then(|| format!("an acknowledged publish, in flight: {:?}", self.in_flight))
    }
}
