//! A member of the consumer group. During faults it also falls silent, releases slowly, leaves, restarts as a static
//! member, and commits partitions that it does not own. Afterwards it waits until the group is stable, and leaves.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::group::coordinator_of;
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::{body, exclusive_until, is_unknown, may_have_rewound};
use crate::history::{GroupEvent, Instance, Observation};
use crate::oracle::client::{Io, Phase};
use crate::oracle::{Board, Role};
use crate::time::{MS, SECOND, Time};

const GROUP: &str = "default/default/readers";
/// The session and release timeouts. They are equal, so that the last heartbeat that assigned a partition bounds its
/// ownership.
const TIMEOUT: Time = 3 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    Heartbeat { instance: Instance },
    Commit { offset: u64 },
    Describe,
    Leave,
}

/// An epoch and the time at which it was first received.
#[derive(Clone, Copy, Default, Debug)]
struct Epoch(u64, Time);

#[derive(Default)]
pub(super) struct Member {
    name: String,
    /// 0 while it is not in the group.
    instance: Instance,
    epoch: Epoch,
    /// An earlier instance and epoch, for commits that must be fenced.
    earlier: Option<(Instance, Epoch)>,
    assigned: BTreeSet<u32>,
    owned: BTreeSet<u32>,
    silent_until: Time,
    releases_at: Time,
    /// The requests with the times at which they were sent.
    in_flight: BTreeMap<u64, (Request, Time)>,
}

/// The coordinator's topic id and partition.
fn coordinator(io: &Io<'_>) -> (u64, u32) {
    let name = TopicName::parse(GROUP).expect("the name is valid");
    (io.board.groups.coordinators.unwrap_or_default(), coordinator_of(&name))
}

fn record_event(io: &mut Io<'_>, event: GroupEvent) {
    io.record(Observation::Group(event));
}

/// An offset identifies its commit only until a loss of records has rewound it. `tailer` covers that case.
fn record_offset(io: &mut Io<'_>, partition: u32, offset: Option<u64>, sent_at: Time) {
    if !may_have_rewound(io) {
        record_event(io, GroupEvent::OffsetSeen { partition, offset, sent_at });
    }
}

fn is_fenced(response: &Result<Frame, Error>) -> bool {
    let kinds = [ErrorKind::MemberUnknown, ErrorKind::MemberFenced, ErrorKind::PartitionNotOwned];
    response.as_ref().is_err_and(|error| kinds.contains(&error.kind))
}

impl Member {
    pub(super) fn new(name: String) -> Self {
        Self { name, ..Self::default() }
    }

    fn has_in_flight(&self, is_selected: fn(&Request) -> bool) -> bool {
        self.in_flight.values().any(|(request, _)| is_selected(request))
    }

    fn heartbeat(&mut self, io: &mut Io<'_>) {
        if self.instance == 0 {
            self.instance = io.rng.draw() | 1;
        }
        let ((topic_id, partition), topic) = (coordinator(io), io.board.topics[0].id.0);
        let request = proto::GroupHeartbeat {
            topic_id,
            partition,
            group: GROUP.into(),
            member: self.name.clone(),
            instance: self.instance,
            epoch: self.epoch.0,
            topics: vec![topic],
            owned: vec![proto::TopicPartitions { topic_id: topic, partitions: self.owned.iter().copied().collect() }],
            session_timeout_ms: (TIMEOUT / MS) as u32,
            release_timeout_ms: (TIMEOUT / MS) as u32,
            max_wait_ms: *io.rng.pick(&[0, 500, 5_000]),
        };
        self.in_flight.insert(io.request(&request), (Request::Heartbeat { instance: self.instance }, io.now));
    }

    fn assign(&mut self, io: &mut Io<'_>, response: &proto::GroupHeartbeatOk, sent_at: Time) {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        for assigned in partitions.clone() {
            record_offset(io, assigned.partition, assigned.committed, sent_at);
        }
        self.assigned = partitions.map(|assigned| assigned.partition).collect();
        self.owned.extend(&self.assigned);
        let (partitions, until) = (self.assigned.iter().copied().collect(), exclusive_until(io, sent_at, TIMEOUT));
        record_event(io, GroupEvent::Assigned { instance: self.instance, partitions, sent_at, until });
        if response.epoch != self.epoch.0 {
            self.remember();
            self.epoch = Epoch(response.epoch, io.now);
            self.releases_at = io.now + io.rng.magnitude(50 * MS..=TIMEOUT + SECOND);
        }
    }

    fn remember(&mut self) {
        if self.epoch.0 != 0 {
            self.earlier = Some((self.instance, self.epoch));
        }
    }

    fn release_revoked(&mut self, io: &mut Io<'_>) {
        let partitions: Vec<u32> = self.owned.difference(&self.assigned).copied().collect();
        if !partitions.is_empty() {
            self.owned.clone_from(&self.assigned);
            record_event(io, GroupEvent::Released { instance: self.instance, partitions });
        }
    }

    /// Ends this instance without telling the coordinator.
    fn drop_instance(&mut self, io: &mut Io<'_>) {
        self.assigned.clear();
        self.release_revoked(io);
        self.remember();
        (self.instance, self.epoch) = (0, Epoch::default());
    }

    fn leave(&mut self, io: &mut Io<'_>) {
        let ((topic_id, partition), instance) = (coordinator(io), self.instance);
        self.drop_instance(io);
        let request =
            proto::LeaveGroup { topic_id, partition, group: GROUP.into(), member: self.name.clone(), instance };
        self.in_flight.insert(io.request(&request), (Request::Leave, io.now));
    }

    fn commit(&mut self, io: &mut Io<'_>) {
        let earlier = self.earlier.filter(|_| io.rng.per_mille(200));
        let (instance, Epoch(epoch, epoch_seen_at)) = earlier.unwrap_or((self.instance, self.epoch));
        let (topic, owned) = (&io.board.topics[0], Vec::from_iter(self.owned.iter().copied()));
        let is_own = !owned.is_empty() && io.rng.per_mille(750);
        let partition = if is_own { *io.rng.pick(&owned) } else { io.rng.below(topic.facts.partitions.into()) as u32 };
        io.board.groups.commits += 1;
        let offset = io.board.groups.commits;
        let offsets = vec![proto::GroupOffset { topic_id: topic.id.0, partition, offset, ..Default::default() }];
        record_event(io, GroupEvent::CommitSent { instance, partition, offset, epoch_seen_at });
        let ((topic_id, partition), group, member) = (coordinator(io), GROUP.into(), self.name.clone());
        let request =
            proto::CommitOffsets { topic_id, partition, group, member, instance, epoch, offsets, ..Default::default() };
        self.in_flight.insert(io.request(&request), (Request::Commit { offset }, io.now));
    }

    fn describe(&mut self, io: &mut Io<'_>) {
        let (topic_id, partition) = coordinator(io);
        let request = proto::DescribeGroup { topic_id, partition, group: GROUP.into(), offsets_from: None };
        self.in_flight.insert(io.request(&request), (Request::Describe, io.now));
    }

    fn described(&mut self, io: &mut Io<'_>, group: &proto::DescribeGroupOk, sent_at: Time) {
        let partitions = io.board.topics[0].facts.partitions;
        for partition in 0..partitions {
            let offset = group.offsets.iter().find(|one| one.partition == partition).map(|one| one.offset);
            record_offset(io, partition, offset, sent_at);
        }
        let assigned = group.members.iter().flat_map(|member| &member.assigned).flat_map(|topic| &topic.partitions);
        let is_stable = group.summary.as_ref().is_some_and(|summary| summary.state() == proto::GroupState::Stable);
        if io.phase == Phase::Settle && self.instance != 0 && is_stable && assigned.count() >= partitions as usize {
            self.leave(io);
        }
    }

    fn misbehave(&mut self, io: &mut Io<'_>) {
        match io.rng.below(200) {
            0..2 => self.silent_until = io.now + io.rng.within(TIMEOUT / 2..=2 * TIMEOUT),
            2..4 => self.drop_instance(io),
            4..8 => {
                self.leave(io);
                self.silent_until = io.now + io.rng.below(TIMEOUT);
            }
            8..18 => self.describe(io),
            18..80 => self.commit(io),
            _ => {}
        }
    }
}

impl Role for Member {
    fn may_connect(&self, board: &Board) -> bool {
        board.groups.coordinators.is_some() && !board.topics.is_empty()
    }

    fn act(&mut self, io: &mut Io<'_>) {
        let is_settling = io.phase == Phase::Settle;
        if is_settling && self.instance == 0 {
            return io.act_in(SECOND);
        }
        io.act_within(100 * MS..=400 * MS);
        if is_settling || io.now >= self.releases_at {
            self.release_revoked(io);
        }
        if (is_settling || io.now >= self.silent_until)
            && !self.has_in_flight(|one| matches!(one, Request::Heartbeat { .. }))
        {
            self.heartbeat(io);
        }
        if self.epoch.0 != 0 && !self.has_in_flight(|one| !matches!(one, Request::Heartbeat { .. })) {
            if is_settling { self.describe(io) } else { self.misbehave(io) }
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, request: u64, response: Result<Frame, Error>) {
        let Some((request, sent_at)) = self.in_flight.remove(&request) else { return };
        match request {
            Request::Heartbeat { instance } if instance != self.instance => {}
            Request::Heartbeat { .. } if is_fenced(&response) => self.drop_instance(io),
            Request::Heartbeat { .. } => body(io, &response).into_iter().for_each(|ok| self.assign(io, &ok, sent_at)),
            Request::Commit { offset } => {
                let applied = !is_fenced(&response) && body::<proto::CommitOffsetsOk>(io, &response).is_some();
                if !is_unknown(&response) {
                    record_event(io, GroupEvent::CommitEnded { offset, applied });
                }
            }
            // A group without offsets ends with its last member. The invariants check whether it should have had any.
            Request::Describe if response.as_ref().is_err_and(|error| error.kind == ErrorKind::GroupNotFound) => {
                self.described(io, &proto::DescribeGroupOk::default(), sent_at);
            }
            Request::Describe => body(io, &response).into_iter().for_each(|group| self.described(io, &group, sent_at)),
            Request::Leave if is_fenced(&response) => {}
            Request::Leave => drop(body::<proto::LeaveGroupOk>(io, &response)),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight.clear();
    }

    fn pending_work(&self) -> Option<String> {
        let request = self.in_flight.values().next().map(|(request, _)| format!("{request:?}"));
        (self.instance != 0).then(|| format!("the group of {} to become stable", self.name)).or(request)
    }
}
