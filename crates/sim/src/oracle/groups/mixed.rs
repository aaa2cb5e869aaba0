//! A Kafka consumer that chooses its protocol at each start: KIP-848, or the classic one with eager rebalancing. So its
//! group keeps upgrading and downgrading.
//!
//! During faults it also falls silent, releases slowly, leaves, restarts, and commits what it has given up. Afterwards
//! it waits until it has a partition, and leaves. A starved member therefore fails the run.

use std::collections::BTreeSet;

use lockgate_wire::classic_consumer::{Assignment, NamedPartitions, PROTOCOL_TYPE, Subscription};
use lockgate_wire::group::{JOIN_EPOCH, LEAVE_EPOCH, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::proto::{ClassicOutcome, ConsumerOutcome};
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::{body, exclusive_until};
use crate::history::{GroupEvent, Instance, Observation};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::time::{MS, SECOND, Time};

const GROUP: &str = "default/default/mixed";
/// The session and rebalance timeouts. They are equal, so that the last response without a revocation bounds ownership.
const TIMEOUT: Time = 3 * SECOND;
const TIMEOUT_MS: u32 = (TIMEOUT / MS) as u32;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Request {
    Join,
    Sync,
    Heartbeat,
    Leave,
    Commit { offset: u64 },
}

/// A partition that an instance had in an epoch.
#[derive(Clone, Copy)]
struct Claim {
    instance: Instance,
    epoch: u64,
    partition: u32,
    seen_at: Time,
}

/// What a restart forgets.
#[derive(Default)]
struct Process {
    /// 0 while it is not in the group.
    instance: Instance,
    is_classic: bool,
    epoch: u64,
    assigned: BTreeSet<u32>,
    owned: BTreeSet<u32>,
    /// What the coordinator is known to have heard of `owned`. Like Kafka's clients, it reports only changes.
    reported: Option<BTreeSet<u32>>,
    releases_at: Time,
    /// The classic join that it repeats until that completes.
    attempt: Option<u64>,
    /// The same for a sync.
    sync: Option<proto::ClassicSync>,
}

#[derive(Default)]
pub(super) struct MixedMember {
    process: Process,
    /// What it commits. It is renewed only now and then, so it is often stale.
    claim: Option<Claim>,
    silent_until: Time,
    /// With the time at which it was sent.
    in_flight: Option<(Request, Time)>,
}

fn coordinator(io: &Io<'_>) -> (u64, u32) {
    let name = TopicName::parse(GROUP).expect("the name is valid");
    (io.board.groups.coordinators.unwrap_or_default(), coordinator_of(&name))
}

fn topic_name(io: &Io<'_>) -> String {
    io.board.topics[0].name.rsplit('/').next().unwrap_or_default().to_owned()
}

fn member_id(instance: Instance) -> String {
    format!("member-{instance:x}")
}

/// A group leader's round-robin assignment.
fn assign(io: &Io<'_>, members: Vec<String>) -> proto::ClassicSync {
    let (topic, count, mut sync) = (&io.board.topics[0], members.len(), proto::ClassicSync::default());
    for (rank, id) in members.into_iter().enumerate() {
        let share: BTreeSet<u32> = (0..topic.facts.partitions).skip(rank).step_by(count).collect();
        let described = proto::TopicPartitions { topic_id: topic.id.0, partitions: share.iter().copied().collect() };
        let partitions = NamedPartitions::from([(topic_name(io), share)]);
        let data = Assignment { partitions, user_data: Vec::new() }.encode();
        sync.assignments.insert(id, proto::ClassicAssignment { data, partitions: vec![described] });
    }
    sync
}

impl Process {
    fn release_revoked(&mut self, io: &mut Io<'_>) {
        let partitions: Vec<u32> = self.owned.difference(&self.assigned).copied().collect();
        if !partitions.is_empty() {
            self.owned.clone_from(&self.assigned);
            io.record(Observation::MixedGroup(GroupEvent::Released { instance: self.instance, partitions }));
        }
    }

    /// Ends this instance without telling the coordinator.
    fn stop(&mut self, io: &mut Io<'_>) {
        self.assigned.clear();
        self.release_revoked(io);
        *self = Self::default();
    }

    fn accept(&mut self, io: &mut Io<'_>, assigned: BTreeSet<u32>) {
        if assigned != self.assigned {
            self.releases_at = io.now + io.rng.magnitude(50 * MS..=TIMEOUT + SECOND);
        }
        self.owned.extend(&assigned);
        self.assigned = assigned;
    }

    fn send_heartbeat(&self, io: &mut Io<'_>, epoch: i64) {
        let (topic_id, partition) = coordinator(io);
        let partitions = self.owned.iter().copied().collect();
        let topics = vec![proto::TopicPartitions { topic_id: io.board.topics[0].id.0, partitions }];
        let request = proto::ConsumerHeartbeat {
            topic_id,
            partition,
            group: GROUP.into(),
            member: member_id(self.instance),
            epoch,
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
            topics: self.reported.is_none().then(|| proto::TopicNames { names: vec![topic_name(io)] }),
            owned: (self.reported.as_ref() != Some(&self.owned)).then_some(proto::PartitionSet { topics }),
            ..Default::default()
        };
        io.request(&request);
    }

    fn send_step(&self, io: &mut Io<'_>, step: Step) {
        let ((topic_id, partition), group, generation) = (coordinator(io), GROUP.into(), self.epoch);
        let (member, instance_id, step) = (member_id(self.instance), String::new(), Some(step));
        io.request(&proto::ClassicGroup { topic_id, partition, group, member, instance_id, generation, step });
    }

    fn classic_join(&self, io: &Io<'_>, attempt: u64) -> proto::ClassicJoin {
        let profile = proto::ClassicMember {
            protocol_type: PROTOCOL_TYPE.into(),
            protocols: vec!["roundrobin".into()],
            metadata: vec![Subscription { topics: vec![topic_name(io)], ..Default::default() }.encode()],
            ..Default::default()
        };
        proto::ClassicJoin {
            attempt,
            is_new: self.epoch == 0,
            profile: Some(profile),
            topics: vec![io.board.topics[0].id.0],
            session_timeout_ms: TIMEOUT_MS,
            rebalance_timeout_ms: TIMEOUT_MS,
        }
    }

    /// Sends the next request of its protocol.
    fn advance(&self, io: &mut Io<'_>) -> Request {
        if !self.is_classic {
            let epoch = self.epoch.cast_signed();
            self.send_heartbeat(io, epoch);
            return if epoch == JOIN_EPOCH { Request::Join } else { Request::Heartbeat };
        }
        let (request, step) = match (self.attempt, self.sync.clone()) {
            (Some(attempt), _) if self.owned.is_empty() => (Request::Join, Step::Join(self.classic_join(io, attempt))),
            (_, Some(sync)) => (Request::Sync, Step::Sync(sync)),
            _ => (Request::Heartbeat, Step::Heartbeat(true)),
        };
        self.send_step(io, step);
        request
    }

    fn leave(&mut self, io: &mut Io<'_>) -> Request {
        if self.is_classic {
            self.send_step(io, Step::Leave(true));
        } else {
            self.send_heartbeat(io, LEAVE_EPOCH);
        }
        self.stop(io);
        Request::Leave
    }

    /// Returns whether the response confirms its assignment.
    fn on_heartbeat(&mut self, io: &mut Io<'_>, response: proto::ConsumerHeartbeatOk) -> bool {
        match response.outcome() {
            ConsumerOutcome::Done => {
                (self.epoch, self.reported) = (response.epoch.cast_unsigned(), Some(self.owned.clone()));
                if let Some(set) = response.assignment {
                    self.accept(io, set.topics.into_iter().flat_map(|topic| topic.partitions).collect());
                }
                return true;
            }
            ConsumerOutcome::FencedEpoch => self.stop(io),
            _ => io.unexpected(format!("a heartbeat was rejected: {}", response.reason)),
        }
        false
    }

    /// The same for the classic protocol.
    fn on_step(&mut self, io: &mut Io<'_>, request: Request, response: proto::ClassicGroupOk) -> bool {
        match (response.outcome(), request) {
            (ClassicOutcome::Pending, _) => {}
            (ClassicOutcome::Done, Request::Join) => {
                (self.epoch, self.attempt) = (response.generation, None);
                self.sync = Some(assign(io, response.members.into_keys().collect()));
            }
            (ClassicOutcome::Done, Request::Sync) => {
                let assignment = Assignment::decode(&response.assignment).expect("an assignment is well-formed");
                self.accept(io, assignment.partitions.into_values().flatten().collect());
                self.sync = None;
                return true;
            }
            (ClassicOutcome::Done, _) => return true,
            (ClassicOutcome::Rebalancing | ClassicOutcome::StaleGeneration, _) => {
                self.accept(io, BTreeSet::new());
                (self.attempt, self.sync) = (Some(io.rng.draw()), None);
            }
            (ClassicOutcome::InconsistentProtocol, _) => io.unexpected("the only protocol was rejected".into()),
        }
        false
    }

    /// A join reports that the member owns nothing. One that arrived after its retry would release partitions that are
    /// being read, as in Kafka, so its member id is not used again.
    fn on_failure(&mut self, io: &mut Io<'_>, request: Request) {
        self.reported = None;
        if request == Request::Join {
            self.stop(io);
        }
    }
}

impl Claim {
    fn commit(self, io: &mut Io<'_>) -> Request {
        let Self { instance, epoch, partition, seen_at: epoch_seen_at } = self;
        io.board.groups.commits += 1;
        let (offset, topic_id) = (io.board.groups.commits, io.board.topics[0].id.0);
        let offsets = vec![proto::GroupOffset { topic_id, partition, offset, ..Default::default() }];
        io.record(Observation::MixedGroup(GroupEvent::CommitSent { instance, partition, offset, epoch_seen_at }));
        let ((topic_id, partition), group, member) = (coordinator(io), GROUP.into(), member_id(instance));
        io.request(&proto::CommitOffsets { topic_id, partition, group, member, epoch, offsets, ..Default::default() });
        Request::Commit { offset }
    }
}

impl MixedMember {
    fn misbehave(&mut self, io: &mut Io<'_>) -> Option<Request> {
        match io.rng.below(100) {
            0 => self.silent_until = io.now + io.rng.within(TIMEOUT / 2..=2 * TIMEOUT),
            1 => self.process.stop(io),
            2..6 => return Some(self.process.leave(io)),
            6..30 => return self.claim.map(|claim| claim.commit(io)),
            _ => return Some(self.process.advance(io)),
        }
        None
    }

    /// During a revocation the rebalance timeout runs, so a response extends nothing.
    fn record_ownership(&mut self, io: &mut Io<'_>, sent_at: Time) {
        if self.process.owned.is_empty() || self.process.owned != self.process.assigned {
            return;
        }
        let (instance, epoch, until) =
            (self.process.instance, self.process.epoch, exclusive_until(io, sent_at, TIMEOUT));
        let partitions: Vec<u32> = self.process.owned.iter().copied().collect();
        if io.rng.per_mille(200) {
            self.claim = Some(Claim { instance, epoch, partition: *io.rng.pick(&partitions), seen_at: io.now });
        }
        io.record(Observation::MixedGroup(GroupEvent::Assigned { instance, partitions, sent_at, until }));
    }
}

impl Role for MixedMember {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.coordinators.is_some() && !board.topics.is_empty()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        let is_settling = io.phase == Phase::Settle;
        if is_settling && self.process.instance == 0 {
            return io.act_in(SECOND);
        }
        io.act_within(50 * MS..=400 * MS);
        if self.in_flight.is_some() || (!is_settling && io.now < self.silent_until) {
            return;
        }
        if self.process.instance == 0 {
            let (instance, is_classic, attempt) = (io.rng.draw() | 1, io.rng.coin(), Some(io.rng.draw()));
            self.process = Process { instance, is_classic, attempt, ..Process::default() };
        }
        if is_settling || io.now >= self.process.releases_at {
            self.process.release_revoked(io);
        }
        let request = match (is_settling, self.process.owned.is_empty()) {
            (true, true) => Some(self.process.advance(io)),
            (true, false) => Some(self.process.leave(io)),
            (false, _) => self.misbehave(io),
        };
        self.in_flight = request.map(|request| (request, io.now));
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        let Some((request, sent_at)) = self.in_flight.take() else { return };
        match (request, response.as_ref().err().map(|error| error.kind)) {
            (Request::Leave, _)
            | (
                Request::Commit { .. },
                Some(ErrorKind::MemberUnknown | ErrorKind::PartitionNotOwned | ErrorKind::VersionMismatch),
            ) => {}
            (Request::Commit { offset }, _) => {
                if body::<proto::CommitOffsetsOk>(io, &response).is_some() {
                    io.record(Observation::MixedGroup(GroupEvent::CommitEnded { offset, applied: true }));
                }
            }
            (_, Some(ErrorKind::MemberUnknown)) => self.process.stop(io),
            // A join waits for a classic rebalance.
            (Request::Join, Some(ErrorKind::Overloaded)) if !self.process.is_classic => {}
            _ => {
                let is_confirmed = if self.process.is_classic {
                    body(io, &response).map(|ok| self.process.on_step(io, request, ok))
                } else {
                    body(io, &response).map(|ok| self.process.on_heartbeat(io, ok))
                };
                match is_confirmed {
                    Some(true) => self.record_ownership(io, sent_at),
                    Some(false) => {}
                    None => self.process.on_failure(io, request),
                }
            }
        }
    }

    fn on_disconnect(&mut self, io: &mut Io<'_>) {
        if let Some((request, _)) = self.in_flight.take() {
            self.process.on_failure(io, request);
        }
    }

    fn pending_work(&self) -> Option<String> {
        let instance = self.process.instance;
        (instance != 0).then(|| format!("a partition for {} after {:?}", member_id(instance), self.in_flight))
    }
}
