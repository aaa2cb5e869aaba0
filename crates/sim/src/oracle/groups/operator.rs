//! Creates the topics and groups of the workload, and may expand the queue once.

use std::collections::BTreeMap;

use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::{LEASE, Queue, body};
use crate::history::{MAX_ATTEMPTS, WorkGroup};
use crate::oracle::Role;
use crate::oracle::client::{Io, Phase};
use crate::oracle::topic_creator::is_transient;
use crate::rng::Rng;
use crate::time::{MS, SECOND};

const QUEUE: &str = "jobs";
const DEAD_LETTERS: &str = "dead-jobs";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    CreateDeadLetters,
    CreateQueue,
    CreateGroup,
    OpenGroups,
    Topology,
    Expand,
}

const SETUP: [Step; 4] = [Step::CreateDeadLetters, Step::CreateQueue, Step::CreateGroup, Step::OpenGroups];

pub(super) struct Operator {
    partitions: u32,
    settings: BTreeMap<String, String>,
    /// The completed steps of [`SETUP`].
    done: usize,
    in_flight: Option<Step>,
}

fn settings<const N: usize>(pairs: [(&str, String); N]) -> BTreeMap<String, String> {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

impl Operator {
    pub(super) fn new(partitions: u32, rng: &mut Rng) -> Self {
        let settings = settings([
            ("max_batch_bytes", "8KiB".into()),
            ("lease_ms", format!("{}ms", LEASE / MS)),
            ("max_attempts", MAX_ATTEMPTS.to_string()),
            ("dead_letter", DEAD_LETTERS.into()),
            ("retry_backoff_ms", format!("{}ms", rng.pick(&[0, 50, 500]))),
            ("retry_backoff_max_ms", "1s".into()),
            // Longer than any clock jump.
            ("dedup_window_ms", "365d".into()),
            ("segment_ms", "2s".into()),
            ("lookahead", rng.pick(&[5, 100, 10_000]).to_string()),
        ]);
        Self { partitions, settings, done: 0, in_flight: None }
    }

    fn send(&self, io: &mut Io<'_>, step: Step) {
        match step {
            Step::CreateDeadLetters => io.request(&proto::CreateTopic {
                name: DEAD_LETTERS.into(),
                // Retention must not follow a clock jump.
                kind: proto::TopicKind::Queue as i32,
                settings: settings([("max_batch_bytes", "8KiB".into())]),
                ..Default::default()
            }),
            Step::CreateQueue => io.request(&proto::CreateTopic {
                name: QUEUE.into(),
                kind: proto::TopicKind::Queue as i32,
                partitions: self.partitions,
                replication_factor: 0,
                settings: self.settings.clone(),
                ..Default::default()
            }),
            Step::CreateGroup => io.request(&proto::ChangeWorkGroup {
                topic: QUEUE.into(),
                group: WorkGroup::Ordered.name().into(),
                create: true,
                set: settings([("ordering", "key".into()), ("max_attempts", "0".into())]),
                ..Default::default()
            }),
            Step::OpenGroups => io.request(&proto::OpenGroups {}),
            Step::Topology => {
                io.request(&proto::Topology { topics: [QUEUE, DEAD_LETTERS, GROUPS_TOPIC].map(String::from).into() })
            }
            Step::Expand => io.request(&proto::AddPartitions {
                name: QUEUE.into(),
                partitions: self.partitions + 1,
                ..Default::default()
            }),
        };
    }
}

fn share(io: &mut Io<'_>, topology: &proto::TopologyOk) {
    let [queue, dead_letters, coordinators] = &topology.topics[..] else {
        return io.unexpected(format!("three topics were requested: {topology:?}"));
    };
    let shared = &mut io.board.groups;
    let is_newer = shared.queue.is_none_or(|known| known.version < queue.partitioning_version);
    if is_newer && topology.topics.iter().all(|topic| topic.error.is_none()) {
        shared.coordinators = Some(coordinators.topic_id);
        shared.coordinator_count = coordinators.partitions.len() as u32;
        shared.queue = Some(Queue {
            topic_id: queue.topic_id,
            partitions: queue.partitions.len() as u32,
            version: queue.partitioning_version,
            dead_letter_topic_id: dead_letters.topic_id,
        });
    }
}

impl Role for Operator {
    fn act(&mut self, io: &mut Io<'_>) {
        let queue = io.board.groups.queue;
        let is_expanded = queue.is_some_and(|queue| queue.partitions > self.partitions);
        io.act_within(if queue.is_some() { SECOND / 4..=2 * SECOND } else { 20 * MS..=SECOND / 2 });
        if self.in_flight.is_some() || io.phase == Phase::Settle || is_expanded {
            return;
        }
        let later = if queue.is_some() && io.rng.per_mille(60) { Step::Expand } else { Step::Topology };
        let step = SETUP.get(self.done).copied().unwrap_or(later);
        self.send(io, step);
        self.in_flight = Some(step);
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some(step) = self.in_flight.take() else { return };
        match (step, response.as_ref().map_err(|error| (error.kind, error))) {
            (Step::Topology, _) => body(io, &response).into_iter().for_each(|topology| share(io, &topology)),
            // An earlier attempt may have succeeded without a response.
            (Step::Expand, Ok(_) | Err((ErrorKind::InvalidRequest, _))) => io.act_in(MS),
            (_, Ok(_) | Err((ErrorKind::TopicExists, _))) => {
                self.done += 1;
                io.act_in(MS);
            }
            // Faults can postpone the finalization of the feature.
            (_, Err((kind, error)))
                if is_transient(error) || kind == ErrorKind::NotSupported || io.lacks_capacity(error) => {}
            (_, Err((_, error))) => io.unexpected(format!("{step:?} failed: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.map(|step| format!("{step:?}"))
    }
}
