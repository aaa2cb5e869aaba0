//! A member of a classic Kafka group with eager rebalancing. It commits after each poll, and sometimes restarts.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, DescribeGroupsRequest};
use kafka_protocol::protocol::Request;
use lockgate_catalog::features::EMPTY_GROUPS;

use super::connections::{BOOTSTRAP, Connections, Target, node_of};
use super::{PARTITIONS, SharedProgress, TOPIC, decode_value};
use crate::frontends::kafka::{self, FetchSession, Member, Offsets};
use crate::history::{KafkaEvent, Observation};
use crate::time::{MS, SECOND, Time};

const GROUP: &str = "kafka-group";
/// `heartbeat.interval.ms`.
const HEARTBEAT_INTERVAL: Time = 3 * SECOND;
/// The share of polls after which the application restarts.
const RESTART_PER_MILLE: u64 = 15;

pub(super) struct Consumer {
    connections: Connections,
    progress: SharedProgress,
    member: Member,
    coordinator: Option<Target>,
    /// `None`: it has to join.
    assigned: Option<Vec<i32>>,
    /// Empty until the committed offsets of the assigned partitions are known.
    positions: Offsets,
    /// What it has last committed in this generation.
    committed: Offsets,
    next_heartbeat: Time,
    sessions: BTreeMap<Target, FetchSession>,
}

impl Consumer {
    pub(super) fn new(connections: Connections, progress: SharedProgress) -> Self {
        let (coordinator, assigned, positions, committed, next_heartbeat, sessions) = Default::default();
        let member = Member::new(GROUP, TOPIC);
        Self { connections, progress, member, coordinator, assigned, positions, committed, next_heartbeat, sessions }
    }

    pub(super) async fn run(mut self) {
        let host = self.connections.host.clone();
        while !host.is_settling() || !self.is_caught_up() {
            let has_succeeded = self.poll().await.is_some();
            self.connections.back_off_unless(has_succeeded).await;
            host.sleep(self.connections.rng.magnitude(20 * MS..=500 * MS)).await;
            if !host.is_settling() && self.connections.rng.per_mille(RESTART_PER_MILLE) {
                if self.assigned.is_some() && self.connections.rng.coin() {
                    self.reset_offsets().await;
                }
                self.leave().await;
            }
        }
        self.leave().await;
        if host.catalog().has_features(EMPTY_GROUPS) {
            self.check_empty_group().await;
        }
    }

    /// A group without offsets is empty once its only member's leave is acknowledged.
    async fn check_empty_group(&mut self) -> Option<()> {
        let name = format!("{GROUP}-{}", self.connections.rng.below(u64::MAX));
        self.member = Member::new(&name, TOPIC);
        self.coordinator = None;
        // The first join only gets a member id.
        self.join().await;
        if self.member.id.is_empty() {
            return None;
        }
        self.join().await?;
        let left = self.call(self.member.leave()).await?;
        self.check(ApiKey::LeaveGroup, left.error_code)?;
        self.check(ApiKey::LeaveGroup, left.members[0].error_code)?;
        let describe = DescribeGroupsRequest::default().with_groups(vec![kafka::text(&name).into()]);
        let group = self.call(describe).await?.groups.remove(0);
        self.check(ApiKey::DescribeGroups, group.error_code)?;
        if &*group.group_state != "Empty" {
            self.connections.host.record(Observation::Unexpected(format!("after its last leave: {group:?}")));
        }
        Some(())
    }

    fn is_caught_up(&self) -> bool {
        let progress = self.progress.borrow();
        progress.running_producers == 0
            && progress.committed.iter().zip(progress.acknowledged).all(|(at, end)| *at >= end)
    }

    async fn poll(&mut self) -> Option<()> {
        let assigned = match self.assigned.clone() {
            Some(assigned) => assigned,
            None => self.join().await?,
        };
        if self.connections.host.now() >= self.next_heartbeat {
            let response = self.call(self.member.heartbeat()).await?;
            self.check(ApiKey::Heartbeat, response.error_code)?;
            self.next_heartbeat = self.connections.host.now() + HEARTBEAT_INTERVAL;
        }
        if self.positions.len() < assigned.len() {
            self.resume(assigned).await?;
        }
        let fetched = self.fetch().await;
        self.commit().await.and(fetched)
    }

    async fn join(&mut self) -> Option<Vec<i32>> {
        // An assignor needs the topic's metadata.
        self.connections.leaders().await?;
        let joined = self.call(self.member.join()).await?;
        if joined.error_code == ResponseError::MemberIdRequired.code() {
            self.member.id = joined.member_id;
            return None;
        }
        self.check(ApiKey::JoinGroup, joined.error_code)?;
        (self.member.id, self.member.generation) = (joined.member_id.clone(), joined.generation_id);
        let synced = self.call(self.member.sync(&joined, PARTITIONS as i32)).await?;
        self.check(ApiKey::SyncGroup, synced.error_code)?;
        (self.positions, self.committed) = Default::default();
        Some(self.assigned.insert(kafka::assigned(&synced)).clone())
    }

    async fn resume(&mut self, partitions: Vec<i32>) -> Option<()> {
        let sent_at = self.connections.host.now();
        let group = self.call(self.member.fetch_offsets(partitions)).await?.groups.remove(0);
        self.check(ApiKey::OffsetFetch, group.error_code)?;
        for partition in &group.topics[0].partitions {
            self.check(ApiKey::OffsetFetch, partition.error_code)?;
            self.record(partition.partition_index, KafkaEvent::Resumed { offset: partition.committed_offset, sent_at });
            self.positions.insert(partition.partition_index, partition.committed_offset.max(0));
        }
        Some(())
    }

    async fn fetch(&mut self) -> Option<()> {
        let (leaders, mut outcome) = (self.connections.leaders().await?, Some(()));
        for (target, partitions) in leaders.partitions {
            let mut offsets = self.positions.clone();
            offsets.retain(|index, _| partitions.contains(index));
            if offsets.is_empty() {
                continue;
            }
            let mut session = self.sessions.remove(&target).unwrap_or_default();
            let response = self.connections.call(target, session.request(&leaders.topic, &offsets)).await?;
            self.connections.check(ApiKey::Fetch, response.error_code)?;
            session.advance(&response);
            self.sessions.insert(target, session);
            for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
                outcome = outcome.and(self.connections.check(ApiKey::Fetch, partition.error_code));
                let index = partition.partition_index;
                for (offset, value) in kafka::records(partition).into_iter().filter(|(at, _)| *at >= offsets[&index]) {
                    self.record(index, KafkaEvent::Consumed(offset, decode_value(value)));
                    self.positions.insert(index, offset + 1);
                }
            }
        }
        outcome
    }

    async fn commit(&mut self) -> Option<()> {
        if self.positions == self.committed {
            return Some(());
        }
        self.positions.iter().for_each(|(index, offset)| self.record(*index, KafkaEvent::Committing(*offset)));
        let response = self.call(self.member.commit(&self.positions)).await?;
        for partition in &response.topics[0].partitions {
            let index = partition.partition_index;
            if self.check(ApiKey::OffsetCommit, partition.error_code).is_some() {
                self.record(index, KafkaEvent::Committed);
                self.committed.insert(index, self.positions[&index]);
                let highest = &mut self.progress.borrow_mut().committed[index as usize];
                *highest = self.positions[&index].max(*highest);
            } else if self.assigned.is_none() {
                self.record(index, KafkaEvent::Fenced);
            }
        }
        (self.positions == self.committed).then_some(())
    }

    /// Commits a negative offset, as KafkaJS does. The next owner must read it back, and then starts over.
    async fn reset_offsets(&mut self) {
        self.positions.values_mut().for_each(|offset| *offset = if self.connections.rng.coin() { -1 } else { -2 });
        self.commit().await;
    }

    /// As in the Java client, there is one attempt, and none without a known coordinator.
    async fn leave(&mut self) {
        if self.coordinator.is_some() && !self.member.id.is_empty() {
            self.call(self.member.leave()).await;
        }
        (self.member, self.assigned) = (Member::new(GROUP, TOPIC), None);
    }

    async fn call<R: Request>(&mut self, request: R) -> Option<R::Response> {
        let target = match self.coordinator.take() {
            Some(target) => target,
            None => {
                let found = self.connections.call(BOOTSTRAP, self.member.find_coordinator()).await?;
                self.connections.check(ApiKey::FindCoordinator, found.coordinators[0].error_code)?;
                Target::Coordinator(node_of(&found.coordinators[0].host))
            }
        };
        self.connections.call(target, request).await.inspect(|_| self.coordinator = Some(target))
    }

    /// Handles the error code of a coordinator's response.
    fn check(&mut self, api: ApiKey, code: i16) -> Option<()> {
        match ResponseError::try_from_code(code) {
            Some(ResponseError::NotCoordinator | ResponseError::CoordinatorNotAvailable) => self.coordinator = None,
            Some(ResponseError::RebalanceInProgress | ResponseError::IllegalGeneration) => self.assigned = None,
            Some(ResponseError::UnknownMemberId) => (self.member, self.assigned) = (Member::new(GROUP, TOPIC), None),
            _ => return self.connections.check(api, code),
        }
        self.connections.host.set_status(format!("{api:?} failed with code {code}"));
        None
    }

    fn record(&self, partition: i32, event: KafkaEvent) {
        self.connections.host.record(Observation::Kafka(partition, event));
    }
}
