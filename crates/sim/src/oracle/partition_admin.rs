//! Adds partitions to the shared topics, and purges their oldest records where allowed. Since a response may be lost,
//! it polls the topology and shares the partition counts with the other oracles.

use lockgate_wire::{Error, ErrorKind, Frame, Offset, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::history::{ClientNo, Observation};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// Topics are not expanded once they have this many partitions.
const PARTITIONS_MAX: u32 = 8;
/// The number of partition-bound clients in a cluster that move to each new partition.
const REBOUND_CLIENTS: usize = 3;

#[derive(Debug)]
enum Request {
    Expand,
    Purge { partition: PartitionId },
    Topology,
}

pub(super) struct PartitionAdmin {
    in_flight: Option<Request>,
    pace: Time,
}

impl PartitionAdmin {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { in_flight: None, pace: rng.magnitude(SECOND / 2..=10 * SECOND) }
    }

    fn send_request(&mut self, io: &mut Io<'_>) {
        let (topic, partition) = io.board.pick(io.rng);
        let (name, facts) = (topic.name.clone(), topic.facts);
        let choice = if io.phase == Phase::Chaos { io.rng.below(8) } else { u64::MAX };
        self.in_flight = Some(match choice {
            0 if facts.partitions < PARTITIONS_MAX && !io.board.keeps_partitions => {
                let partitions = facts.partitions + io.rng.within(1..=2) as u32;
                io.request(&proto::AddPartitions { name, partitions, ..Default::default() });
                Request::Expand
            }
            1..=3 if facts.purged => {
                let before = io.rng.below(io.board.known_end(partition) + 1);
                io.record(Observation::Purging { partition, before });
                io.request(&proto::Purge {
                    topic_id: partition.topic.0,
                    partition: partition.partition,
                    before: Some(before),
                });
                Request::Purge { partition }
            }
            _ => {
                let topics = io.board.topics.iter().map(|topic| topic.name.clone()).collect();
                io.request(&proto::Topology { topics });
                Request::Topology
            }
        });
    }
}

/// Handles a push about partitions that are new to this client, and possibly to all oracles.
pub(super) fn on_partitions_added(io: &mut Io<'_>, frame: &Frame) {
    match frame.message::<proto::PartitionsAdded>() {
        Ok(topology) => topology.topic.iter().for_each(|topic| update_partitions(io, topic)),
        Err(error) => io.unexpected(error.to_string()),
    }
}

/// Updates the board if the topic has a newer partitioning version.
fn update_partitions(io: &mut Io<'_>, topology: &proto::TopicTopology) {
    let known = io.board.topics.iter_mut().find(|topic| topic.id.0 == topology.topic_id);
    let Some(topic) = known.filter(|topic| topic.partitioning_version < topology.partitioning_version) else { return };
    topic.partitioning_version = topology.partitioning_version;
    let fences = topology.growths.iter().map(|growth| growth.fences.iter().copied().map(Offset).collect());
    topic.fences = fences.collect();
    let before = std::mem::replace(&mut topic.facts.partitions, topology.partitions.len() as u32);
    let (topic, facts) = (topic.id, topic.facts);
    io.record(Observation::TopicCreated { topic, facts });
    for growth in &topology.growths {
        io.record(Observation::Expanded { topic, version: growth.version, fences: growth.fences.clone() });
    }
    if io.phase == Phase::Chaos {
        (before..facts.partitions).for_each(|partition| rebind_clients(io, PartitionId { topic, partition }));
    }
}

/// Rebinds some clients to this partition. Clients that are pinned to a node do not move.
fn rebind_clients(io: &mut Io<'_>, partition: PartitionId) {
    let board = &mut *io.board;
    let may_move = |client: &&ClientNo| !board.pinned_nodes.contains_key(*client);
    let clients: Vec<ClientNo> = board.bound_partitions.keys().filter(may_move).copied().collect();
    for _ in 0..REBOUND_CLIENTS.min(clients.len()) {
        board.bound_partitions.insert(*io.rng.pick(&clients), partition);
    }
}

impl Role for PartitionAdmin {
    fn act(&mut self, io: &mut Io<'_>) {
        // While the others settle, they must still learn of the newest partitions.
        let pace = if io.phase == Phase::Chaos { self.pace } else { 500 * MS };
        io.act_within(pace / 50..=2 * pace);
        if self.in_flight.is_none() && !io.board.topics.is_empty() {
            self.send_request(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some(request) = self.in_flight.take() else { return };
        match (request, response) {
            (Request::Topology, Ok(frame)) => match frame.message::<proto::TopologyOk>() {
                Ok(response) => response.topics.iter().for_each(|topic| update_partitions(io, topic)),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Request::Purge { partition }, Ok(frame)) => {
                let earliest = frame.message::<proto::PurgeOk>().unwrap_or_default().earliest_offset;
                io.record(Observation::Purged { partition, earliest });
            }
            (Request::Expand, Ok(_)) => io.act_in(MS),
            (_, Err(error)) if is_transient(&error) => {}
            // An earlier request was applied, but its response was lost.
            (Request::Expand, Err(error)) if error.kind == ErrorKind::InvalidRequest => {}
            (Request::Expand, Err(error)) if io.lacks_capacity(&error) => {}
            // A power loss discarded records that were known to exist.
            (Request::Purge { partition }, Err(error))
                if error.kind == ErrorKind::OffsetOutOfRange && io.board.has_interval_sync(partition) => {}
            (request, Err(error)) => io.unexpected(format!("{request:?} was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight
            .as_ref()
            .filter(|pending| !matches!(pending, Request::Topology))
            .map(|pending| format!("{pending:?}"))
    }
}
