//! The workload of work groups and consumer groups. It draws from a random stream of its own.

mod auditor;
mod classic;
mod member;
mod mixed;
mod operator;
mod producer;
mod tailer;
mod worker;

use lockgate_wire::batch::{self, Record};
use lockgate_wire::op::Body;
use lockgate_wire::{Error, Frame, PartitionId, TopicId, proto};

use super::client::{Client, Io};
use super::topic_creator::is_transient;
use super::{Actor, Role};
use crate::history::{ClientNo, MessageNo, Observation, WorkEvent, WorkGroup};
use crate::rng::Rng;
use crate::time::{SECOND, Time, at_least};

/// The name under which a run's summary counts this workload.
pub const GROUPS_WORKLOAD: &str = "group workloads";
/// The queue's `lease_ms`.
const LEASE: Time = 3 * SECOND;

/// The state that the oracles of this workload share.
#[derive(Default, Debug)]
pub(super) struct Shared {
    /// Set once the queue, its groups and its dead-letter topic exist.
    queue: Option<Queue>,
    /// The id of the coordinators' topic, once it exists.
    coordinators: Option<u64>,
    coordinator_count: u32,
    /// Messages sent so far.
    messages: MessageNo,
    publishes_in_flight: u32,
    /// The faults have paused at least once, so an audit may have started.
    has_settled: bool,
    /// The count of messages at the last completed audit.
    audited: MessageNo,
    /// Commits sent so far.
    commits: u64,
}

#[derive(Clone, Copy, Debug)]
struct Queue {
    topic_id: u64,
    partitions: u32,
    version: u32,
    dead_letter_topic_id: u64,
}

impl Shared {
    pub(super) fn abandon(&mut self) {
        (self.audited, self.publishes_in_flight) = (self.messages, 0);
    }

    fn is_drained(&self) -> bool {
        self.audited == self.messages
    }

    /// The partitions whose replicated state belongs to this workload.
    pub(super) fn partitions(&self) -> Vec<PartitionId> {
        let queue = self.queue.map(|queue| (queue.topic_id, queue.partitions));
        let coordinators = self.coordinators.map(|id| (id, self.coordinator_count));
        let of = |(id, count)| (0..count).map(move |partition| PartitionId { topic: TopicId(id), partition });
        queue.into_iter().chain(coordinators).flat_map(of).collect()
    }
}

/// The oracles of the workload, numbered from `first`. Empty for half of the streams.
pub fn group_oracles(rng: &mut Rng, first: ClientNo, now: Time) -> Vec<Box<dyn Actor>> {
    if !rng.coin() {
        return Vec::new();
    }
    let partitions = rng.within(1..=2) as u32;
    let mut roles: Vec<Box<dyn Role>> = vec![
        Box::new(operator::Operator::new(partitions, rng)),
        Box::<auditor::Auditor>::default(),
        Box::new(producer::Producer::new(rng)),
        Box::new(producer::Producer::new(rng)),
    ];
    for group in WorkGroup::ALL {
        // Two workers compete for partition 0, and one waits for the partition that an expansion adds.
        for partition in (0..=partitions).chain([0]) {
            roles.push(Box::new(worker::Worker::new(group, partition, rng)));
        }
    }
    for number in 0..rng.within(2..=3) {
        roles.push(Box::new(member::Member::new(format!("member-{number}"))));
    }
    // In half of the workloads, two dynamic members and a static one form a classic group. The others mix protocols.
    let is_classic = rng.coin();
    for instance_id in ["", "", "static"] {
        if is_classic {
            roles.push(Box::new(classic::ClassicMember::new(instance_id.to_owned())));
        } else {
            roles.push(Box::<mixed::MixedMember>::default());
        }
    }
    roles.push(Box::<tailer::Tailer>::default());
    let client = |(number, role)| Box::new(Client::new(number, role, rng.fork(), now).self_contained()) as _;
    (first..).zip(roles).map(client).collect()
}

fn record_event(io: &mut Io<'_>, event: WorkEvent) {
    io.record(Observation::Work(event));
}

/// Whether a power loss may have rewound the groups. That changes their offsets, and evicts their members at once.
fn may_have_rewound(io: &Io<'_>) -> bool {
    io.board.topics[0].facts.interval.is_some() && io.incarnation().power_losses > 0
}

/// Until when an assignment excludes other readers, if its member stays silent for `timeout`.
fn exclusive_until(io: &Io<'_>, sent_at: Time, timeout: Time) -> Time {
    if may_have_rewound(io) { sent_at } else { sent_at + at_least(timeout) }
}

/// The body of a successful response. Reports any error that faults do not explain.
pub(super) fn body<B: Body>(io: &mut Io<'_>, response: &Result<Frame, Error>) -> Option<B> {
    match response.as_ref().map_err(Error::clone).and_then(Frame::message) {
        Ok(body) => return Some(body),
        Err(error) if is_transient(&error) => {}
        Err(error) => io.unexpected(format!("{:?} failed: {error}", B::OP)),
    }
    None
}

fn is_unknown(response: &Result<Frame, Error>) -> bool {
    response.as_ref().is_err_and(|error| error.advice() == proto::Advice::Unknown)
}

/// The records of a payload with their message numbers.
fn messages(io: &mut Io<'_>, frame: &Frame) -> Vec<(MessageNo, Record)> {
    let mut messages = Vec::new();
    for batch in batch::split(frame.payload.clone()) {
        match batch.and_then(|batch| batch::decode(batch, 1 << 20)) {
            Ok(batch) => {
                for (_, record) in batch.records {
                    let number = record.value.as_deref().and_then(|value| value.first_chunk().copied());
                    match number.map(MessageNo::from_be_bytes).filter(|number| *number < io.board.groups.messages) {
                        Some(number) => messages.push((number, record)),
                        None => io.unexpected(format!("a record that no producer sent: {record:?}")),
                    }
                }
            }
            Err(error) => io.unexpected(format!("an unreadable batch: {error}")),
        }
    }
    messages
}
