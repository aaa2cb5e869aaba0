//! Continuously sends small queries: a partition's offset range, the offset of a timestamp, the topology, and things
//! that do not exist.

use lockgate_wire::{Error, ErrorKind, Frame, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::history::{Observation, PlacedBatch};
use crate::time::{MS, SECOND, Time};

/// No topic has a partition with this number.
const PARTITIONS_MAX: u32 = 1024;

#[derive(Debug)]
enum Request {
    Bounds {
        partition: PartitionId,
    },
    /// `first_known` is the first known batch that reached `time` when the request was sent.
    AtTime {
        partition: PartitionId,
        time: i64,
        first_known: Option<PlacedBatch>,
    },
    Topology,
    /// A request for something that does not exist, with the expected error.
    Missing(ErrorKind),
}

#[derive(Default)]
pub(super) struct Prober {
    in_flight: Option<(Time, Request)>,
}

impl Prober {
    fn send_request(&mut self, io: &mut Io<'_>) {
        let (topic, partition) = io.board.pick(io.rng);
        let (name, append_time) = (topic.name.clone(), topic.append_time);
        let list = |timestamp_ms| proto::ListOffsets {
            topic_id: partition.topic.0,
            partition: partition.partition,
            timestamp_ms,
            ..Default::default()
        };
        let request = match io.rng.below(8) {
            0..=2 => {
                io.request(&list(None));
                Request::Bounds { partition }
            }
            3..=5 if !append_time => {
                let time = draw_time(io, partition);
                let first_known = io.board.places(partition).find(|placed| last_ms(io, placed) >= time).copied();
                io.request(&list(Some(time)));
                Request::AtTime { partition, time, first_known }
            }
            6 => {
                let nothing = PartitionId { partition: PARTITIONS_MAX, ..partition };
                io.request(&proto::ListOffsets {
                    topic_id: nothing.topic.0,
                    partition: nothing.partition,
                    timestamp_ms: None,
                    ..Default::default()
                });
                Request::Missing(ErrorKind::PartitionNotFound)
            }
            7 => {
                io.request(&proto::Fetch { topic_id: u64::from(u32::MAX), ..proto::Fetch::default() });
                Request::Missing(ErrorKind::TopicNotFound)
            }
            _ => {
                io.request(&proto::Topology { topics: vec![name] });
                Request::Topology
            }
        };
        self.in_flight = Some((io.now, request));
    }
}

fn draw_time(io: &mut Io<'_>, partition: PartitionId) -> i64 {
    let places: Vec<PlacedBatch> = io.board.places(partition).rev().take(50).copied().collect();
    if places.is_empty() {
        return io.wall_ms;
    }
    let placed = *io.rng.pick(&places);
    last_ms(io, &placed) + io.rng.below(5) as i64 - 3
}

fn last_ms(io: &Io<'_>, placed: &PlacedBatch) -> i64 {
    io.board.batch(placed.batch).map_or(0, |info| info.last_ms())
}

fn check_time(
    io: &mut Io<'_>,
    partition: PartitionId,
    time: i64,
    first_known: Option<PlacedBatch>,
    response: &proto::ListOffsetsOk,
) {
    let known = first_known.filter(|placed| placed.end() > response.earliest_offset);
    let text = match (response.offset, known) {
        (Some(found), Some(known)) if found >= known.end() => format!("{known:?} reaches it before"),
        (None, Some(known)) => format!("{known:?} reaches it"),
        (Some(found), _) => {
            match io.board.places(partition).find(|placed| (placed.offset..placed.end()).contains(&found)) {
                Some(placed) if last_ms(io, placed) < time => {
                    format!("{placed:?} ends before it, at {}", last_ms(io, placed))
                }
                _ => return,
            }
        }
        (None, None) => return,
    };
    io.unexpected(format!("time {time} in partition {partition} is reported at {:?}, but {text}", response.offset));
}

impl Role for Prober {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(50 * MS..=2 * SECOND);
        if self.in_flight.is_none() && !io.board.topics.is_empty() && io.phase == Phase::Chaos {
            self.send_request(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((at, request)) = self.in_flight.take() else { return };
        let frame = match (response, &request) {
            (Ok(frame), _) => frame,
            (Err(error), Request::Missing(kind)) if error.kind == *kind || is_transient(&error) => return,
            (Err(error), Request::Bounds { .. } | Request::AtTime { .. } | Request::Topology)
                if is_transient(&error) =>
            {
                return;
            }
            (Err(error), _) => return io.unexpected(format!("a query was refused: {error}")),
        };
        match request {
            Request::Topology => match frame.message::<proto::TopologyOk>() {
                Ok(response) if response.topics.len() == 1 && response.topics[0].error.is_none() => {}
                response => io.unexpected(format!("the topology of one topic: {response:?}")),
            },
            Request::Missing(kind) => {
                io.unexpected(format!("a request for a missing resource succeeded, instead of {kind:?}"))
            }
            Request::Bounds { partition } | Request::AtTime { partition, .. } => {
                let response = match frame.message::<proto::ListOffsetsOk>() {
                    Ok(response) => response,
                    Err(error) => return io.unexpected(error.to_string()),
                };
                let (earliest, high_watermark) = (response.earliest_offset, response.high_watermark);
                io.record(Observation::Bounds { partition, sent_at: at, earliest, high_watermark });
                if let Request::AtTime { partition, time, first_known } = request {
                    check_time(io, partition, time, first_known, &response);
                }
            }
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.as_ref().map(|pending| format!("{pending:?}"))
    }
}
