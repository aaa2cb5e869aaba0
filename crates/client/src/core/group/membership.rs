//! A member's session with its coordinator: heartbeats, commits, and the events for the application.

use std::time::Duration;

use lockgate_wire::group::MAX_HEARTBEAT_WAIT_MS;
use lockgate_wire::{Error, ErrorKind, MonoTime, Offset, PartitionId, TopicId, proto};

use super::assignment::{Assignment, Subscription};
use crate::core::retry::Rng;
use crate::core::{Topic, milliseconds};
use crate::error::ClientError;
use crate::group::{GroupConfig, GroupItem, TopicPartition};

/// Names a member at its coordinator.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) coordinator: PartitionId,
    pub(crate) group: String,
    pub(crate) member: String,
}

/// A heartbeat to send.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    pub(crate) request: proto::GroupHeartbeat,
    /// How long to try before a new heartbeat replaces it.
    pub(crate) timeout: Duration,
    sent: MonoTime,
}

/// The progress of a reader that stops at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    Reading,
    /// Its partitions are read, but a rebalance may still bring more.
    Drained,
    Finished,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Membership {
    identity: Identity,
    is_static: bool,
    session_timeout_ms: u32,
    release_timeout_ms: u32,
    auto_commit: bool,
    rng: Rng,
    instance: u64,
    /// 0 while joining.
    epoch: u64,
    /// The coordinator keeps the member at least until then; `None` before the first join.
    valid_until: Option<MonoTime>,
    assignment: Assignment,
    /// The partition of the records that the application is processing.
    in_process: Option<PartitionId>,
    /// Lost partitions that the application has not been told of.
    lost: Vec<TopicPartition>,
    /// The instance that lost them. The member joins again only when the application asks for an item, since a stuck
    /// application would otherwise be given partitions again.
    lost_instance: Option<u64>,
    /// Why stored offsets were dropped before their commit.
    dropped: Option<ClientError>,
    /// The assignment may hold an event. This keeps the cost per record independent of the partition count.
    has_events: bool,
    is_suspended: bool,
    commit_needed: bool,
    commit_now: bool,
    /// The background task has something new to do.
    has_work: bool,
    progress: Progress,
    failure: Option<ClientError>,
    is_closing: bool,
}

impl Membership {
    pub(crate) fn new(identity: Identity, config: &GroupConfig, topics: Vec<Subscription>, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            identity,
            is_static: config.member_id.is_some(),
            session_timeout_ms: milliseconds(config.session_timeout) as u32,
            release_timeout_ms: milliseconds(config.release_timeout) as u32,
            auto_commit: config.auto_commit.is_some(),
            instance: rng.next().max(1),
            rng,
            epoch: 0,
            valid_until: None,
            assignment: Assignment::new(topics),
            in_process: None,
            lost: Vec::new(),
            lost_instance: None,
            dropped: None,
            has_events: false,
            is_suspended: false,
            commit_needed: false,
            commit_now: false,
            has_work: false,
            progress: Progress::Reading,
            failure: None,
            is_closing: false,
        }
    }

    pub(crate) fn assignment(&self) -> &Assignment {
        &self.assignment
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.valid_until.is_some()
    }

    /// The error that ended the membership.
    pub(crate) fn failure(&self) -> Option<&ClientError> {
        self.failure.as_ref()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Whether a reader that stops at the end has read everything.
    pub(crate) fn is_finished(&self) -> bool {
        self.progress == Progress::Finished
    }

    /// Returns whether the background task must be woken, and resets that.
    pub(crate) fn take_work(&mut self) -> bool {
        std::mem::take(&mut self.has_work)
    }

    // Heartbeats

    /// Returns the next heartbeat. The response to the previous one must no longer be applied, since it could still
    /// list a partition that this one releases.
    pub(crate) fn heartbeat(&mut self, now: MonoTime) -> Heartbeat {
        self.assignment.remove_released();
        self.has_events = true;
        // Two waits and a coordinator failover must fit into what remains of the session.
        let session_ms = u64::from(self.session_timeout_ms);
        let remaining_ms = self.valid_until.map_or(0, |until| until.ms_since(now));
        let wait_ms = (remaining_ms / 3).min(session_ms / 4).min(MAX_HEARTBEAT_WAIT_MS.into());
        let Identity { coordinator, group, member } = self.identity.clone();
        let request = proto::GroupHeartbeat {
            topic_id: coordinator.topic.0,
            partition: coordinator.partition,
            group,
            member,
            instance: self.instance,
            epoch: self.epoch,
            topics: self.assignment.topic_ids(),
            owned: self.assignment.to_proto(),
            session_timeout_ms: self.session_timeout_ms,
            release_timeout_ms: self.release_timeout_ms,
            max_wait_ms: wait_ms as u32,
        };
        Heartbeat { request, timeout: Duration::from_millis(wait_ms + session_ms / 3), sent: now }
    }

    /// Whether a new heartbeat should replace this waiting one.
    pub(crate) fn supersedes(&self, heartbeat: &Heartbeat) -> bool {
        heartbeat.request.instance != self.instance || self.assignment.has_released()
    }

    pub(crate) fn heartbeat_done(
        &mut self,
        heartbeat: &Heartbeat,
        result: Result<proto::GroupHeartbeatOk, ClientError>,
    ) {
        if heartbeat.request.instance != self.instance {
            return;
        }
        let response = match result {
            Ok(response) => response,
            Err(error) => return self.rejected(error),
        };
        self.valid_until = Some(heartbeat.sent.plus_ms(self.session_timeout_ms.into()));
        if response.epoch != self.epoch {
            self.restart_progress();
        }
        self.epoch = response.epoch;
        self.assignment.apply(&response.topics);
        self.has_events = true;
        self.check_fences();
    }

    /// Handles the failure of a heartbeat or commit.
    fn rejected(&mut self, error: ClientError) {
        match &error {
            ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. } => {}
            ClientError::Refused(Error {
                kind: ErrorKind::MemberUnknown | ErrorKind::PartitionNotOwned | ErrorKind::GroupNotFound,
                ..
            }) => self.rejoin(error),
            _ => {
                self.lose_partitions(error.clone());
                self.fail(error);
            }
        }
    }

    /// Drops all partitions and positions, and joins as a new instance.
    pub(crate) fn rejoin(&mut self, error: ClientError) {
        self.lose_partitions(error);
        self.lost_instance = self.has_joined().then_some(self.instance);
        (self.instance, self.epoch) = (self.rng.next().max(1), 0);
    }

    fn lose_partitions(&mut self, error: ClientError) {
        if !self.assignment.is_committed() || (self.auto_commit && self.in_process.is_some()) {
            self.dropped = Some(error);
        }
        self.lost.extend(self.assignment.clear());
        (self.in_process, self.commit_needed, self.has_work) = (None, false, true);
        self.restart_progress();
    }

    /// Ends the membership. Offsets that are already stored are still committed.
    pub(crate) fn fail(&mut self, error: ClientError) {
        self.failure.get_or_insert(error);
        self.close();
    }

    pub(crate) fn close(&mut self) {
        self.is_closing = true;
        self.commit_soon();
    }

    /// The request that gives the member's partitions away, unless it keeps them for its restart.
    pub(crate) fn leave(&self) -> Option<proto::LeaveGroup> {
        self.leave_after_loss().or_else(|| (!self.is_static).then(|| self.leave_as(self.instance)))
    }

    /// Set while the member must not join again: the request that frees what the coordinator still reserves for it.
    pub(crate) fn leave_after_loss(&self) -> Option<proto::LeaveGroup> {
        self.lost_instance.map(|instance| self.leave_as(instance))
    }

    fn leave_as(&self, instance: u64) -> proto::LeaveGroup {
        let Identity { coordinator, group, member } = self.identity.clone();
        proto::LeaveGroup { topic_id: coordinator.topic.0, partition: coordinator.partition, group, member, instance }
    }

    // Commits

    fn commit_soon(&mut self) {
        (self.commit_now, self.has_work) = (true, true);
    }

    /// Whether the next commit must not wait for the interval.
    pub(crate) fn must_commit(&self) -> bool {
        self.commit_now
    }

    /// Returns the next commit, if any offsets are stored. Only one may be in flight.
    pub(crate) fn commit(&mut self) -> Option<proto::CommitOffsets> {
        self.commit_now = false;
        let offsets = Some(self.assignment.uncommitted()).filter(|offsets| !offsets.is_empty())?;
        let Identity { coordinator, group, member } = self.identity.clone();
        let (topic_id, partition) = (coordinator.topic.0, coordinator.partition);
        let (instance, epoch) = (self.instance, self.epoch);
        Some(proto::CommitOffsets {
            topic_id,
            partition,
            group,
            member,
            instance,
            epoch,
            offsets,
            ..Default::default()
        })
    }

    pub(crate) fn commit_done(&mut self, commit: &proto::CommitOffsets, result: Result<(), ClientError>) {
        if commit.instance != self.instance {
            return;
        }
        match result {
            Ok(()) => self.assignment.committed(&commit.offsets),
            Err(error) => {
                self.rejected(error);
                self.commit_now = true;
            }
        }
    }

    /// Requests a commit of everything that was returned.
    pub(crate) fn store_positions(&mut self) -> Result<(), ClientError> {
        self.begin_commit()?;
        for id in self.assignment.ids().collect::<Vec<_>>() {
            self.assignment.store_position(id);
        }
        Ok(())
    }

    /// Requests a commit of these offsets.
    pub(crate) fn store_offsets(&mut self, offsets: &[(TopicPartition, Offset)]) -> Result<(), ClientError> {
        self.begin_commit()?;
        let check = |(partition, offset): &(TopicPartition, Offset)| {
            let Some(id) = self.assignment.find(partition) else {
                let message = format!("partition {partition} is not assigned to this member");
                return Err(ClientError::Refused(Error::new(ErrorKind::PartitionNotOwned, message)));
            };
            let position = self.assignment.position(id).unwrap_or_default();
            if *offset > position {
                return Err(ClientError::InvalidArgument(format!(
                    "cannot commit offset {offset} of {partition}, which has only been read up to {position}"
                )));
            }
            Ok((id, *offset))
        };
        for (id, offset) in offsets.iter().map(check).collect::<Result<Vec<_>, _>>()? {
            self.assignment.store(id, offset);
        }
        Ok(())
    }

    fn begin_commit(&mut self) -> Result<(), ClientError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        if !self.lost.is_empty() {
            let Identity { group, member, .. } = &self.identity;
            let message = format!("member {member} timed out in group {group} and lost its partitions");
            return Err(ClientError::Refused(Error::new(ErrorKind::MemberUnknown, message)));
        }
        self.dropped = None;
        self.commit_soon();
        Ok(())
    }

    /// The result of the requested commits, once it is known.
    pub(crate) fn commit_outcome(&self) -> Option<Result<(), ClientError>> {
        match &self.dropped {
            Some(error) => Some(Err(error.clone())),
            None => self.assignment.is_committed().then_some(Ok(())),
        }
    }

    // Reading

    /// The application has processed everything that it was given.
    pub(crate) fn processed(&mut self) {
        if let Some(id) = self.in_process.take() {
            self.consumed(id);
        }
        if self.has_events && self.assignment.finish_revoking() {
            self.commit_soon();
        }
    }

    fn consumed(&mut self, id: PartitionId) {
        if self.auto_commit {
            self.assignment.store_position(id);
        }
        self.check_fence(id);
    }

    fn check_fence(&mut self, id: PartitionId) {
        if self.assignment.blocks_group(id) {
            self.commit_soon();
        }
        self.commit_needed |= !self.auto_commit && self.assignment.request_commit(id);
    }

    fn check_fences(&mut self) {
        self.assignment.ids().collect::<Vec<_>>().into_iter().for_each(|id| self.check_fence(id));
    }

    /// Returns the next event. Records may be returned only while there is none and [`may_read`](Self::may_read) holds.
    pub(crate) fn next_event(&mut self, now: MonoTime) -> Option<GroupItem> {
        self.dropped = None;
        self.has_work |= self.lost_instance.take().is_some();
        if !self.lost.is_empty() {
            return Some(GroupItem::Lost(std::mem::take(&mut self.lost)));
        }
        if self.epoch != 0 && self.is_suspended == self.may_read(now) {
            self.is_suspended = !self.is_suspended;
            return Some(if self.is_suspended { GroupItem::Suspended } else { GroupItem::Resumed });
        }
        if self.has_events {
            let revoked = self.assignment.announce_revoked();
            if !revoked.is_empty() {
                return Some(GroupItem::Revoked(revoked));
            }
            self.has_events = false;
            let assigned = self.assignment.announce_assigned();
            if !assigned.is_empty() {
                self.restart_progress();
                return Some(GroupItem::Assigned(assigned));
            }
        }
        std::mem::take(&mut self.commit_needed).then_some(GroupItem::CommitNeeded)
    }

    /// Whether [`next_event`](Self::next_event) should be called again.
    pub(crate) fn has_pending_event(&self) -> bool {
        self.has_events || self.commit_needed
    }

    /// Whether the coordinator cannot have given the member's partitions to another because of a session timeout.
    pub(crate) fn may_read(&self, now: MonoTime) -> bool {
        self.valid_until.is_some_and(|until| now < until)
    }

    /// A partition's subscription has resolved its start position.
    pub(crate) fn started(&mut self, id: PartitionId, offset: Offset) {
        if self.assignment.start_at(id, offset) {
            self.commit_soon();
        }
    }

    /// The records before `next` were returned to the application.
    pub(crate) fn returned(&mut self, id: PartitionId, next: Offset) {
        self.assignment.advance(id, next);
        self.in_process = Some(id);
    }

    /// Nothing before `next` remains to be returned: the records were filtered out or deleted.
    pub(crate) fn passed(&mut self, id: PartitionId, next: Offset) {
        self.assignment.advance(id, next);
        self.consumed(id);
    }

    /// Takes note of a partition expansion.
    pub(crate) fn learn(&mut self, topic: &Topic) {
        if self.assignment.learn(topic) {
            self.has_events = true;
            self.check_fences();
        }
    }

    // Stopping at the end

    /// Every partition that is being read has reached its end.
    pub(crate) fn drained(&mut self) {
        if self.progress == Progress::Reading && self.epoch != 0 && self.assignment.is_all_reading() {
            (self.progress, self.has_work) = (Progress::Drained, true);
        }
    }

    fn restart_progress(&mut self) {
        if self.progress == Progress::Drained {
            self.progress = Progress::Reading;
        }
    }

    /// The request that shows whether a drained member will get more partitions.
    pub(crate) fn describe(&self) -> Option<proto::DescribeGroup> {
        let Identity { coordinator, group, .. } = &self.identity;
        let (topic_id, partition) = (coordinator.topic.0, coordinator.partition);
        (self.progress == Progress::Drained).then(|| proto::DescribeGroup {
            topic_id,
            partition,
            group: group.clone(),
            offsets_from: None,
        })
    }

    pub(crate) fn described(&mut self, result: Result<proto::DescribeGroupOk, ClientError>) {
        let is_final = match result {
            Ok(group) => self.is_stable_in(&group),
            Err(ClientError::Unavailable { .. }) => false,
            // The member may lack the permission for another member's topic.
            Err(_) => true,
        };
        if is_final && self.progress == Progress::Drained {
            self.progress = Progress::Finished;
        }
    }

    fn is_stable_in(&self, group: &proto::DescribeGroupOk) -> bool {
        let is_stable = group.summary.as_ref().is_some_and(|summary| summary.state() == proto::GroupState::Stable);
        let member = group.members.iter().find(|member| member.member == self.identity.member);
        let has_seen = |assigned: &proto::TopicPartitions| {
            let id = |partition: &u32| PartitionId { topic: TopicId(assigned.topic_id), partition: *partition };
            assigned.partitions.iter().all(|partition| self.assignment.position(id(partition)).is_some())
        };
        is_stable && member.is_some_and(|member| member.assigned.iter().all(has_seen))
    }
}
