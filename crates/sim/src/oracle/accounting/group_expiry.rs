//! Uses a Kafka group on and off, in a cluster whose groups expire within seconds, and watches its offset.
//!
//! Each round commits without a member, perhaps keeps a classic member for longer than the expiry time, and then pauses.
//! After the faults the group has to expire.

use bytes::Bytes;
use lockgate_wire::ErrorKind;
use lockgate_wire::group::{GROUPS_TOPIC, coordinator_of};
use lockgate_wire::name::TopicName;
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::proto::{self, ClassicOutcome, TopicKind};

use super::queue::record;
use super::removals::Remover;
use super::{PAUSE, SETTLING_ALLOWANCE};
use crate::frontends::Protocol;
use crate::history::{AccountingEvent, ClientNo};
use crate::oracle::Actor;
use crate::oracle::program::{Host, Program};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The cluster's `groups.expire_after`.
pub const GROUP_EXPIRY: Time = 3 * SECOND;

const STREAM: &str = "abandoned-stream";
const GROUP: &str = "abandoned";
const SESSION_TIMEOUT_MS: u32 = 6_000;

struct User {
    client: Remover,
    /// The id of the coordinators' topic.
    topic_id: u64,
    partition: u32,
    stream: u64,
    /// Whether the offset was there at the last look, or has been committed since.
    has_offset: bool,
}

/// The workload's only client.
pub fn group_expiry_oracle(number: ClientNo, rng: Rng) -> Box<dyn Actor> {
    Program::start(number, Protocol::Amqp, SETTLING_ALLOWANCE, |host| run(host, rng))
}

async fn run(host: Host, mut rng: Rng) {
    let Some(mut user) = User::start(&host).await else { return };
    let mut round = 0;
    while !host.is_settling() {
        round += 1;
        user.commit().await;
        if rng.coin() {
            user.consume(round, rng.below(2 * GROUP_EXPIRY)).await;
        }
        let end = host.now() + PAUSE + rng.below(2 * GROUP_EXPIRY);
        while host.now() < end {
            user.look(None).await;
            host.sleep(PAUSE).await;
        }
    }
    user.commit().await;
    // An expiry after this client has ended would be a write in the idle cluster.
    while !user.look(None).await {
        host.set_status("the abandoned group has not expired".into());
        host.sleep(PAUSE).await;
    }
}

impl User {
    /// `None`: the faults have ended first.
    async fn start(host: &Host) -> Option<Self> {
        let mut client = Remover::new(host.clone());
        let stream = client.create(STREAM, TopicKind::Stream, 1, &[("max_batch_bytes", "8KiB")]).await?;
        let partition = coordinator_of(&TopicName::parse(GROUP).expect("the name is valid"));
        while !host.is_settling() {
            if let Some(topic) = host.catalog().topic_by_name(GROUPS_TOPIC) {
                return Some(Self { client, topic_id: topic.id.0, partition, stream, has_offset: false });
            }
            let _ = client.attempt::<proto::OpenGroupsOk>(&proto::OpenGroups {}).await;
            host.sleep(PAUSE).await;
        }
        None
    }

    async fn commit(&mut self) {
        let commit = proto::CommitOffsets {
            topic_id: self.topic_id,
            partition: self.partition,
            group: GROUP.into(),
            offsets: vec![proto::GroupOffset { topic_id: self.stream, ..Default::default() }],
            is_kafka: true,
            ..Default::default()
        };
        let sent_at = self.client.host.now();
        if self.client.attempt::<proto::CommitOffsetsOk>(&commit).await.is_ok() {
            self.has_offset = true;
            record(&self.client.host, AccountingEvent::GroupUsed { since: sent_at });
        }
    }

    /// Keeps a member in the group for so long. After any failure, it is left to its session timeout.
    async fn consume(&mut self, round: u64, duration: Time) -> Option<()> {
        let member = format!("member-{round}");
        let profile = proto::ClassicMember {
            protocol_type: "consumer".into(),
            protocols: vec!["range".into()],
            metadata: vec![Bytes::new()],
            ..Default::default()
        };
        let join = proto::ClassicJoin {
            attempt: round,
            is_new: true,
            profile: Some(profile),
            topics: vec![self.stream],
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: SESSION_TIMEOUT_MS,
        };
        let generation = self.step(&member, 0, Step::Join(join)).await?.generation;
        let assignments = [(member.clone(), proto::ClassicAssignment::default())].into();
        self.step(&member, generation, Step::Sync(proto::ClassicSync { assignments })).await?;
        let end = self.client.host.now() + duration;
        while self.client.host.now() < end {
            self.client.host.sleep(500 * MS).await;
            let sent_at = self.client.host.now();
            self.step(&member, generation, Step::Heartbeat(true)).await?;
            self.look(Some(sent_at)).await;
        }
        self.step(&member, generation, Step::Leave(true)).await.map(drop)
    }

    async fn step(&mut self, member: &str, generation: u64, step: Step) -> Option<proto::ClassicGroupOk> {
        let request = proto::ClassicGroup {
            topic_id: self.topic_id,
            partition: self.partition,
            group: GROUP.into(),
            member: member.into(),
            generation,
            step: Some(step),
            ..Default::default()
        };
        let response = self.client.attempt::<proto::ClassicGroupOk>(&request).await.ok()?;
        (response.outcome() == ClassicOutcome::Done).then_some(response)
    }

    /// Records whether the offset is there, and returns whether nothing is left of the group. A member that was in the
    /// group at `member_at` counts only if the offset is still there, since it may have joined after an expiry.
    async fn look(&mut self, member_at: Option<Time>) -> bool {
        let describe = proto::DescribeGroup {
            topic_id: self.topic_id,
            partition: self.partition,
            group: GROUP.into(),
            offsets_from: None,
        };
        let group = match self.client.attempt::<proto::DescribeGroupOk>(&describe).await {
            Ok(group) if !group.may_be_stale => group,
            Err(ErrorKind::GroupNotFound) => proto::DescribeGroupOk::default(),
            _ => return false,
        };
        let had_offset = std::mem::replace(&mut self.has_offset, !group.offsets.is_empty());
        match member_at {
            Some(since) if self.has_offset => {
                record(&self.client.host, AccountingEvent::GroupUsed { since });
                record(&self.client.host, AccountingEvent::Covered("offsets kept by members"));
            }
            _ if had_offset && !self.has_offset => record(&self.client.host, AccountingEvent::GroupExpired),
            _ => {}
        }
        group.offsets.is_empty() && group.members.is_empty()
    }
}
