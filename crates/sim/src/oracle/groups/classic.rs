//! A member of a group with Kafka's classic protocol. During faults it also falls silent, leaves, restarts and commits
//! in earlier generations. Afterwards it waits for an assignment, and leaves.

use lockgate_wire::group::coordinator_of;
use lockgate_wire::name::TopicName;
use lockgate_wire::proto::ClassicOutcome;
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::body;
use crate::history::{ClassicEvent, Observation};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::time::{MS, SECOND, Time};

const GROUP: &str = "default/default/classic";
const TIMEOUT: Time = 3 * SECOND;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Request {
    Join,
    Sync,
    Heartbeat,
    Leave,
    Commit { generation: u64 },
}

#[derive(Default)]
pub(super) struct ClassicMember {
    /// A static member's name, or empty.
    instance_id: String,
    /// Empty while it is not in the group.
    id: String,
    has_joined: bool,
    /// The join that it repeats until that completes.
    attempt: Option<u64>,
    /// The sync that it repeats until that completes.
    sync: Option<proto::ClassicSync>,
    generation: u64,
    earlier_generation: u64,
    silent_until: Time,
    /// With the time at which it was sent.
    in_flight: Option<(Request, Time)>,
}

fn coordinator(io: &Io<'_>) -> (u64, u32) {
    let name = TopicName::parse(GROUP).expect("the name is valid");
    (io.board.groups.coordinators.unwrap_or_default(), coordinator_of(&name))
}

impl ClassicMember {
    pub(super) fn new(instance_id: String) -> Self {
        Self { instance_id, ..Self::default() }
    }

    fn restart(&mut self) {
        *self = Self { silent_until: self.silent_until, ..Self::new(self.instance_id.clone()) };
    }

    fn step(&mut self, io: &mut Io<'_>, request: Request, step: Step) {
        let ((topic_id, partition), group, generation) = (coordinator(io), GROUP.into(), self.generation);
        let (member, instance_id, step) = (self.id.clone(), self.instance_id.clone(), Some(step));
        io.request(&proto::ClassicGroup { topic_id, partition, group, member, instance_id, generation, step });
        self.in_flight = Some((request, io.now));
    }

    fn join(&mut self, io: &mut Io<'_>, attempt: u64) {
        let profile = proto::ClassicMember {
            protocol_type: "consumer".into(),
            protocols: vec!["range".into()],
            metadata: vec![Default::default()],
            ..Default::default()
        };
        let join = proto::ClassicJoin {
            attempt,
            is_new: !self.has_joined,
            profile: Some(profile),
            topics: vec![io.board.topics[0].id.0],
            session_timeout_ms: (TIMEOUT / MS) as u32,
            rebalance_timeout_ms: (TIMEOUT / MS) as u32,
        };
        self.step(io, Request::Join, Step::Join(join));
    }

    fn commit(&mut self, io: &mut Io<'_>) {
        let generation = if io.rng.per_mille(300) { self.earlier_generation } else { self.generation };
        let offsets =
            vec![proto::GroupOffset { topic_id: io.board.topics[0].id.0, offset: generation, ..Default::default() }];
        let ((topic_id, partition), group, member) = (coordinator(io), GROUP.into(), self.id.clone());
        io.request(&proto::CommitOffsets {
            topic_id,
            partition,
            group,
            member,
            instance: 0,
            epoch: generation,
            offsets,
            ..Default::default()
        });
        self.in_flight = Some((Request::Commit { generation }, io.now));
    }

    fn misbehave(&mut self, io: &mut Io<'_>) {
        match io.rng.below(100) {
            0..2 => self.silent_until = io.now + io.rng.within(TIMEOUT / 2..=2 * TIMEOUT),
            2..4 => self.restart(),
            4..8 => self.step(io, Request::Leave, Step::Leave(true)),
            8..14 => self.attempt = Some(io.rng.draw()),
            14..55 => self.commit(io),
            _ => self.step(io, Request::Heartbeat, Step::Heartbeat(true)),
        }
    }

    fn stepped(&mut self, io: &mut Io<'_>, (request, sent_at): (Request, Time), response: proto::ClassicGroupOk) {
        match (response.outcome(), request) {
            (ClassicOutcome::Pending, _) | (ClassicOutcome::Done, Request::Heartbeat) => {}
            (ClassicOutcome::Done, Request::Join) => {
                if response.generation != self.generation {
                    self.earlier_generation = std::mem::replace(&mut self.generation, response.generation);
                }
                // A leader gives every member the same random number, which identifies its assignment.
                let data = io.rng.draw().to_be_bytes().to_vec().into();
                let assignment = proto::ClassicAssignment { data, partitions: Vec::new() };
                let assignments = response.members.into_keys().map(|id| (id, assignment.clone())).collect();
                (self.has_joined, self.attempt, self.sync) = (true, None, Some(proto::ClassicSync { assignments }));
            }
            (ClassicOutcome::Done, Request::Sync) => {
                self.sync = None;
                let assignment = response.assignment.first_chunk().copied().map(u64::from_be_bytes);
                io.record(Observation::Classic(ClassicEvent::Assigned {
                    generation: self.generation,
                    assignment,
                    sent_at,
                }));
            }
            (ClassicOutcome::Done, _) => self.restart(),
            (ClassicOutcome::Rebalancing | ClassicOutcome::StaleGeneration, _) => {
                (self.attempt, self.sync) = (Some(io.rng.draw()), None);
            }
            (ClassicOutcome::InconsistentProtocol, _) => io.unexpected("the only protocol was rejected".into()),
        }
    }
}

impl Role for ClassicMember {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.coordinators.is_some() && !board.topics.is_empty()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        let is_settling = io.phase == Phase::Settle;
        if is_settling && self.id.is_empty() {
            return io.act_in(SECOND);
        }
        io.act_within(50 * MS..=400 * MS);
        if self.in_flight.is_some() || (!is_settling && io.now < self.silent_until) {
            return;
        }
        if self.id.is_empty() {
            (self.id, self.attempt) = (format!("member-{:x}", io.rng.draw()), Some(io.rng.draw()));
        }
        match (self.attempt, self.sync.clone()) {
            (Some(attempt), _) => self.join(io, attempt),
            (None, Some(sync)) => self.step(io, Request::Sync, Step::Sync(sync)),
            (None, None) if is_settling => self.step(io, Request::Leave, Step::Leave(true)),
            (None, None) => self.misbehave(io),
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((request, sent_at)) = self.in_flight.take() else { return };
        match (request, response.as_ref().err().map(|error| error.kind)) {
            (_, Some(ErrorKind::MemberUnknown | ErrorKind::MemberFenced)) => self.restart(),
            (Request::Commit { .. }, Some(ErrorKind::PartitionNotOwned | ErrorKind::VersionMismatch)) => {}
            (Request::Commit { generation }, _) => {
                if body::<proto::CommitOffsetsOk>(io, &response).is_some() {
                    io.record(Observation::Classic(ClassicEvent::Committed { generation, sent_at }));
                }
            }
            _ => body(io, &response).into_iter().for_each(|ok| self.stepped(io, (request, sent_at), ok)),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        (!self.id.is_empty()).then(|| format!("an assignment for {} after {:?}", self.id, self.in_flight))
    }
}
