//! Consumer groups: assignment, membership and committed offsets. This file has the fixture.

mod assignment;
mod backup;
mod commits;
mod consumer_protocol;
mod coordinators;
mod expiry;
mod membership;
mod rewind;

use bytes::Bytes;
use lockgate_engine_testkit::{Brokers, Layout, batch, publish};
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, GroupState, TopicKind};
use lockgate_wire::{Error, ErrorKind};

const GROUP: &str = "default/default/billing";
const SESSION_TIMEOUT_MS: u64 = 10_000;
const RELEASE_TIMEOUT_MS: u64 = 20_000;

#[derive(Clone, Default, Debug)]
struct Member {
    name: &'static str,
    instance: u64,
    epoch: u64,
    topics: Vec<u64>,
    /// From the last response.
    assigned: Vec<proto::AssignedTopic>,
    /// What the next heartbeat reports.
    owned: Vec<proto::TopicPartitions>,
}

impl Member {
    /// The assigned partitions of its first topic.
    fn partitions(&self) -> Vec<u32> {
        self.assigned[0].partitions.iter().map(|assigned| assigned.partition).collect()
    }

    fn committed(&self) -> Vec<Option<u64>> {
        self.assigned[0].partitions.iter().map(|assigned| assigned.committed).collect()
    }

    /// Owns exactly what is assigned.
    fn adopt(&mut self) {
        let own = |topic: &proto::AssignedTopic| proto::TopicPartitions {
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(|assigned| assigned.partition).collect(),
        };
        self.owned = self.assigned.iter().map(own).collect();
    }

    fn owned(&self) -> impl Iterator<Item = (u64, u32)> {
        self.owned.iter().flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, *partition)))
    }
}

/// The group `billing` and the stream `orders`.
struct Group {
    brokers: Brokers,
    topic: u64,
    /// The topic id and partition of the coordinator.
    coordinator: (u64, u32),
    instances: u64,
}

impl Group {
    fn new(layout: Layout, partitions: u32) -> Self {
        Self::on(Brokers::new(layout), partitions)
    }

    fn on(mut brokers: Brokers, partitions: u32) -> Self {
        let topic = brokers.create("orders", TopicKind::Stream, partitions, &[]);
        let _: proto::OpenGroupsOk = brokers.manage(&proto::OpenGroups {}).unwrap();
        brokers.advance(2_000);
        let partition = coordinator_of(&TopicName::parse(GROUP).unwrap());
        Self { coordinator: (brokers.topology(GROUPS_TOPIC).topic_id, partition), brokers, topic, instances: 0 }
    }

    fn call<B: Body, A: Body>(&mut self, body: &B) -> Result<A, Error> {
        self.brokers.call((GROUPS_TOPIC, self.coordinator.1), body)
    }

    /// A new instance that has not joined yet.
    fn member(&mut self, name: &'static str) -> Member {
        self.instances += 1;
        Member { name, instance: self.instances, topics: vec![self.topic], ..Member::default() }
    }

    fn join(&mut self, name: &'static str) -> Member {
        let mut member = self.member(name);
        self.heartbeat(&mut member).unwrap();
        member.adopt();
        member
    }

    fn heartbeat_request(&self, member: &Member) -> proto::GroupHeartbeat {
        proto::GroupHeartbeat {
            topic_id: self.coordinator.0,
            partition: self.coordinator.1,
            group: GROUP.into(),
            member: member.name.into(),
            instance: member.instance,
            epoch: member.epoch,
            topics: member.topics.clone(),
            owned: member.owned.clone(),
            session_timeout_ms: SESSION_TIMEOUT_MS as u32,
            release_timeout_ms: RELEASE_TIMEOUT_MS as u32,
            max_wait_ms: 0,
        }
    }

    /// Updates the member's assignment, but releases nothing.
    fn heartbeat(&mut self, member: &mut Member) -> Result<(), Error> {
        let response: proto::GroupHeartbeatOk = self.call(&self.heartbeat_request(member))?;
        (member.epoch, member.assigned) = (response.epoch, response.topics);
        Ok(())
    }

    /// Lets cooperative members heartbeat until the group is stable. No partition may have two owners on the way.
    fn stabilize(&mut self, members: &mut [Member]) {
        for _ in 0..4 {
            for at in 0..members.len() {
                self.heartbeat(&mut members[at]).unwrap();
                members[at].adopt();
                let mut owned: Vec<_> = members.iter().flat_map(Member::owned).collect();
                owned.sort_unstable();
                assert!(owned.is_sorted_by(|a, b| a < b), "a partition has two owners: {members:#?}");
            }
            self.brokers.advance(50);
        }
        assert_eq!(self.describe().summary.unwrap().state(), GroupState::Stable);
    }

    /// Heartbeats every 100 ms until the member has this many partitions, and returns the milliseconds that passed.
    fn await_partitions(&mut self, member: &mut Member, count: usize) -> u64 {
        let start = self.brokers.now_ms();
        loop {
            self.heartbeat(member).unwrap();
            member.adopt();
            let waited = self.brokers.now_ms() - start;
            if member.partitions().len() == count {
                return waited;
            }
            assert!(waited < 60_000, "{member:?}");
            self.brokers.advance(100);
        }
    }

    fn leave_request(&self, member: &Member) -> proto::LeaveGroup {
        let (topic_id, partition) = self.coordinator;
        let instance = member.instance;
        proto::LeaveGroup { topic_id, partition, group: GROUP.into(), member: member.name.into(), instance }
    }

    fn leave(&mut self, member: &Member) {
        let _: proto::LeaveGroupOk = self.call(&self.leave_request(member)).unwrap();
    }

    fn commit_request(&self, member: &Member, offsets: &[(u32, u64)]) -> proto::CommitOffsets {
        let offset = |&(partition, offset): &(u32, u64)| proto::GroupOffset {
            topic_id: self.topic,
            partition,
            offset,
            ..Default::default()
        };
        proto::CommitOffsets {
            topic_id: self.coordinator.0,
            partition: self.coordinator.1,
            group: GROUP.into(),
            member: member.name.into(),
            instance: member.instance,
            epoch: member.epoch,
            offsets: offsets.iter().map(offset).collect(),
            ..Default::default()
        }
    }

    fn commit(&mut self, member: &Member, offsets: &[(u32, u64)]) -> Result<(), ErrorKind> {
        let request = self.commit_request(member, offsets);
        self.call::<_, proto::CommitOffsetsOk>(&request).map(drop).map_err(|error| error.kind)
    }

    fn describe_request(&self) -> proto::DescribeGroup {
        proto::DescribeGroup {
            topic_id: self.coordinator.0,
            partition: self.coordinator.1,
            group: GROUP.into(),
            offsets_from: None,
        }
    }

    fn describe(&mut self) -> proto::DescribeGroupOk {
        self.call(&self.describe_request()).unwrap()
    }

    /// The committed offset of each partition that has one.
    fn offsets(&mut self) -> Vec<(u32, u64)> {
        self.describe().offsets.iter().map(|offset| (offset.partition, offset.offset)).collect()
    }

    fn expand(&mut self, partitions: u32) {
        let request = proto::AddPartitions { name: "orders".into(), partitions, ..Default::default() };
        let _: proto::AddPartitionsOk = self.brokers.manage(&request).unwrap();
        self.brokers.advance(2_000);
    }

    fn fail_over(&mut self) {
        self.brokers.fail_over((GROUPS_TOPIC, self.coordinator.1));
    }
}
