//! Lets the topics that others use grow, and deletes their oldest records where that is allowed. It keeps asking how many
//! partitions there are, since an answer may be lost, and tells everybody.

use lockgate_wire::{Error, ErrorKind, Frame, Offset, PartitionId, proto};

use super::Role;
use super::client::{Io, Phase};
use super::founder::passes;
use crate::history::{ClientNo, What};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// No topic is given more.
const PARTITIONS_MAX: u32 = 8;
/// In a cluster, where clients keep to one partition, so many change over to one that is new.
const SETTLERS: usize = 3;

#[derive(Debug)]
enum Asked {
    Grow,
    Purge { partition: PartitionId },
    Look,
}

pub(super) struct Gardener {
    asked: Option<Asked>,
    pace: Time,
}

impl Gardener {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { asked: None, pace: rng.magnitude(SECOND / 2..=10 * SECOND) }
    }

    fn ask(&mut self, io: &mut Io<'_>) {
        let (topic, partition) = io.board.pick(io.rng);
        let (name, facts) = (topic.name.clone(), topic.facts);
        let wish = if io.phase == Phase::Stir { io.rng.below(8) } else { u64::MAX };
        self.asked = Some(match wish {
            0 if facts.partitions < PARTITIONS_MAX && !io.board.keeps_partitions => {
                let partitions = facts.partitions + io.rng.within(1..=2) as u32;
                io.ask(&proto::AddPartitions { name, partitions });
                Asked::Grow
            }
            1..=3 if facts.purged => {
                let before = io.rng.below(io.board.known_end(partition) + 1);
                io.saw(What::Purging { partition, before });
                io.ask(&proto::Purge {
                    topic_id: partition.topic.0,
                    partition: partition.partition,
                    before: Some(before),
                });
                Asked::Purge { partition }
            }
            _ => {
                let topics = io.board.topics.iter().map(|topic| topic.name.clone()).collect();
                io.ask(&proto::Topology { topics });
                Asked::Look
            }
        });
    }
}

/// A node told a client that a topic has partitions which are news to that one, and maybe to everybody.
pub(super) fn told_of_partitions(io: &mut Io<'_>, frame: &Frame) {
    match frame.message::<proto::PartitionsAdded>() {
        Ok(told) => told.topic.iter().for_each(|topic| see_partitions(io, topic)),
        Err(error) => io.unexpected(error.to_string()),
    }
}

/// Tells everybody of the partitions that a topic has now, if nobody knew.
fn see_partitions(io: &mut Io<'_>, told: &proto::TopicTopology) {
    let known = io.board.topics.iter_mut().find(|topic| topic.id.0 == told.topic_id);
    let Some(topic) = known.filter(|topic| topic.partitioning_version < told.partitioning_version) else { return };
    topic.partitioning_version = told.partitioning_version;
    let fences = told.growths.iter().map(|growth| growth.fences.iter().copied().map(Offset).collect());
    topic.fences = fences.collect();
    let before = std::mem::replace(&mut topic.facts.partitions, told.partitions.len() as u32);
    let (topic, facts) = (topic.id, topic.facts);
    io.saw(What::TopicMade { topic, facts });
    for growth in &told.growths {
        io.saw(What::Grown { topic, version: growth.version, fences: growth.fences.clone() });
    }
    if io.phase == Phase::Stir {
        (before..facts.partitions).for_each(|partition| settle(io, PartitionId { topic, partition }));
    }
}

/// Some of those who keep to one partition, and to no node, keep to this one from now on.
fn settle(io: &mut Io<'_>, partition: PartitionId) {
    let board = &mut *io.board;
    let may_move = |client: &&ClientNo| !board.posts.contains_key(*client);
    let clients: Vec<ClientNo> = board.homes.keys().filter(may_move).copied().collect();
    for _ in 0..SETTLERS.min(clients.len()) {
        board.homes.insert(*io.rng.pick(&clients), partition);
    }
}

impl Role for Gardener {
    fn act(&mut self, io: &mut Io<'_>) {
        // While others finish what they began, they have to hear of the newest partitions.
        let pace = if io.phase == Phase::Stir { self.pace } else { 500 * MS };
        io.act_within(pace / 50..=2 * pace);
        if self.asked.is_none() && !io.board.topics.is_empty() {
            self.ask(io);
        }
    }

    fn answered(&mut self, io: &mut Io<'_>, _request: u64, answer: Result<Frame, Error>) {
        let Some(asked) = self.asked.take() else { return };
        match (asked, answer) {
            (Asked::Look, Ok(frame)) => match frame.message::<proto::TopologyOk>() {
                Ok(answer) => answer.topics.iter().for_each(|topic| see_partitions(io, topic)),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Asked::Purge { partition }, Ok(frame)) => {
                let earliest = frame.message::<proto::PurgeOk>().unwrap_or_default().earliest_offset;
                io.saw(What::Purged { partition, earliest });
            }
            (Asked::Grow, Ok(_)) => io.act_in(MS),
            (_, Err(error)) if passes(&error) => {}
            // An earlier wish was fulfilled without an answer.
            (Asked::Grow, Err(error)) if error.kind == ErrorKind::InvalidRequest => {}
            (Asked::Grow, Err(error)) if io.lacks_capacity(&error) => {}
            // A loss of power took what was known to be there.
            (Asked::Purge { partition }, Err(error))
                if error.kind == ErrorKind::OffsetOutOfRange && io.board.is_weak(partition) => {}
            (asked, Err(error)) => io.unexpected(format!("{asked:?} was refused: {error}")),
        }
    }

    fn lost(&mut self, _io: &mut Io<'_>) {
        self.asked = None;
    }

    fn waits_for(&self) -> Option<String> {
        self.asked.as_ref().filter(|asked| !matches!(asked, Asked::Look)).map(|asked| format!("{asked:?}"))
    }
}
