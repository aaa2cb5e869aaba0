//! Stays on one node regardless of leadership, and repeatedly reads a partition's high watermark or publishes to it.
//! With one probe per node, two nodes that serve the partition at the same time are detected.

use lockgate_wire::{Error, Frame, PartitionId, proto};

use super::Role;
use super::canary::Canary;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::history::Observation;
use crate::time::{MS, Time};

#[derive(Default)]
pub(super) struct LeaderProbe {
    in_flight: Option<(PartitionId, Time)>,
    canary: Canary,
}

impl Role for LeaderProbe {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(10 * MS..=200 * MS);
        if io.phase == Phase::Settle || self.pending_work().is_some() {
            return;
        }
        if io.rng.per_mille(300) {
            self.canary = Canary::default();
            return self.canary.act(io);
        }
        let partition = io.pick();
        io.request(&proto::ListOffsets {
            topic_id: partition.topic.0,
            partition: partition.partition,
            timestamp_ms: None,
            ..Default::default()
        });
        self.in_flight = Some((partition, io.now));
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        let Some((partition, sent_at)) = self.in_flight.take() else {
            return self.canary.on_response(io, request, response);
        };
        match response.and_then(|frame| frame.message::<proto::ListOffsetsOk>()) {
            Ok(response) => {
                let (earliest, high_watermark) = (response.earliest_offset, response.high_watermark);
                io.record(Observation::Bounds { partition, sent_at, earliest, high_watermark });
            }
            Err(error) if is_transient(&error) => {}
            Err(error) => io.unexpected(format!("a query about partition {partition} was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        self.in_flight = None;
        self.canary.on_disconnect(io);
    }

    fn pending_work(&self) -> Option<String> {
        let publish = self.canary.in_flight.map(|pending| format!("{pending:?}"));
        self.in_flight.map(|pending| format!("{pending:?}")).or(publish)
    }
}
