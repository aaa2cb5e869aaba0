//! What a partition reports: to the round's scheduler, to the controller and to operators.

use lockgate_catalog::TopicKind;
use lockgate_catalog::settings::Cleanup;
use lockgate_engine_base::api::metrics::{Limit, Sample, ShardMetrics, TopicMetrics};
use lockgate_engine_base::config::limits::{PACE_AGAIN_MS, TRANSFER_RESTART_MS};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_log::replica::{Phase, is_placed};
use lockgate_engine_service::storage_refusal;
use lockgate_engine_stream::stream::PossibleLoss;
use lockgate_storage::journal::Purpose;
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, Now, Offset, ReplicaId, WallMs, proto};

use super::Partition;
use crate::recovery::set_aside::Applied;

const CURSORS: Limit = Limit {
    name: "cursors",
    what: "cursors of one partition",
    remedy: "delete unused cursors, or raise limits.cursors_per_partition",
};

impl Partition {
    /// Whether it needs another visit, if only to see whether its lease is back.
    #[inline]
    pub(crate) fn has_work(&self, raft: &Raft) -> bool {
        self.lacks_lease || self.is_runnable(raft)
    }

    /// Whether it stays in the round.
    #[inline]
    pub(crate) fn is_runnable(&self, raft: &Raft) -> bool {
        self.stream.may_propose(raft, &self.replica)
            || self.readers.is_runnable()
            || self.has_runnable_service()
            || self.archiver.as_ref().is_some_and(|archiver| archiver.is_runnable())
            || self.stream.waits_for_sync()
            || self.stream.fencing.is_wanted(&self.replica, &self.state)
    }

    /// Whether it may have lost records, and its log does not say so yet.
    pub(crate) fn has_unreported_loss(&self) -> bool {
        self.stream.loss.is_suspected(&self.state.stream)
    }

    pub(crate) fn has_runnable_service(&self) -> bool {
        self.service.as_ref().is_some_and(|service| service.is_runnable())
    }

    /// Whether a publish needs a visit: it could not be proposed, or the leadership is uncertain.
    pub(crate) fn is_held_up(&self, env: &Env, raft: &Raft) -> bool {
        self.has_work(raft) || !self.replica.may_be_read(env, raft)
    }

    #[inline]
    pub(crate) fn waits_for_journal(&self, raft: &Raft) -> bool {
        self.stream.waits_for_journal(raft, &self.replica)
    }

    /// When it needs its next visit.
    pub(crate) fn deadline(&self, now: MonoTime) -> Option<MonoTime> {
        let is_busy = self.log.unflushed_bytes() > 0
            || self.files.is_busy()
            || self.staging.has_work(&self.replica, &self.log)
            || self.receiver.is_unfinished()
            || self.replica.is_unsettled()
            || self.stream.fencing.is_wanted(&self.replica, &self.state);
        // Even without records, producers expire.
        let was_used = self.log.end() > Offset(0) || self.state.index > LogIndex(0);
        let service = self.service.as_ref().and_then(|service| service.deadline(now));
        let deadlines = [
            (is_busy || was_used).then(|| self.schedule.deadline(is_busy, self.dormant.is_some())),
            MonoTime::earliest([self.readers.deadline(), service]).filter(|_| !self.lacks_lease),
            self.archiver.as_ref().and_then(|archiver| archiver.deadline(now)),
            self.follower_reads.as_ref().and_then(|reads| reads.deadline()),
            self.files.deadline(&self.log),
            self.receiver.deadline(),
            self.memory.deadline(),
            self.unapplied.deadline(now),
            self.is_paced.then(|| now.plus_ms(PACE_AGAIN_MS)),
            self.stream.fencing.deadline(&self.replica),
            self.stream.loss.rewinder.deadline(),
            self.replica.mover.deadline(),
        ];
        MonoTime::earliest(deadlines)
    }

    /// Whether no write is waiting for its response.
    pub fn has_no_requests(&self) -> bool {
        !self.stream.has_requests() && self.service.as_ref().is_none_or(|service| !service.has_requests())
    }

    /// Whether a shutdown has nothing more to wait for.
    pub fn is_settled(&self) -> bool {
        let is_saved = self.files.has_nothing_planned() && self.files.checkpoints.is_saved();
        let is_stuck =
            self.files.error().is_some() || !matches!(self.replica.phase, Phase::Serving(_) | Phase::Following);
        self.has_no_requests() && (is_saved || is_stuck)
    }

    /// The error that a publish would get for lack of storage.
    pub(crate) fn storage_refusal(&self, env: &Env, raft: &Raft) -> Option<Error> {
        storage_refusal(env, raft, &self.replica, &self.log, self.files.error(), Purpose::Publish)
    }

    /// The error for clients while it is being restored. The shard that admitted a request may have a newer view.
    pub(super) fn restore_refusal(&self, env: &Env) -> Option<Error> {
        let is_restoring = self.state.archive.is_restoring() || env.view.backups.is_restoring(self.id.topic);
        is_restoring
            .then(|| Error::new(ErrorKind::Recovering, format!("partition {} is being restored; retry later", self.id)))
    }

    /// Why it cannot serve readers as a follower, as far as it knows without its leader.
    pub(super) fn unfitness_for_readers(&self, env: &Env, raft: &Raft) -> Option<&'static str> {
        let is_moving = self.replica.placed.as_ref().is_some_and(|(assignment, _)| {
            assignment.is_transient(self.replica.id) || !is_placed(&assignment.replicas, self.replica.id)
        });
        let reasons = [
            (!env.has_follower_reads(), "serves no readers, because routing.follower_reads is off"),
            (env.is_stopping, "is shutting down"),
            (self.replica.is_failed() || raft.host.is_poisoned(), "has failed"),
            (self.damaged.is_of_log(&self.log), "has a damaged log"),
            (self.receiver.is_unfinished(), "is being rebuilt"),
            (self.restore_refusal(env).is_some(), "is being restored"),
            (is_moving, "is moving"),
        ];
        reasons.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    /// What holds up its uploads. The coordinator reports the failures of a restore.
    pub fn upload_error(&self, env: &Env) -> Option<String> {
        let error = self.archiver.as_ref()?.error().filter(|_| !env.view.backups.is_restoring(self.id.topic))?;
        Some(format!("partition {} cannot upload: {error}", self.id))
    }

    /// Whether it keeps records that had expired long before this start.
    pub fn is_retention_held(&self) -> bool {
        self.retention.is_held_at_startup()
    }

    /// The number of places that are known to be damaged, and a description of the first.
    pub fn damaged_places(&self) -> (usize, Option<&str>) {
        self.damaged.places(&self.log)
    }

    /// For how long publishes have waited because the segments are not written.
    pub(crate) fn segment_wait_ms(&self, env: &Env) -> u64 {
        let is_behind = self.log.unflushed_bytes() >= env.unflushed_limit();
        self.replica.out_of_space_since.filter(|_| is_behind).map_or(0, |since| env.now.mono.ms_since(since))
    }

    /// Whether this replica has lost data that the others have. After a failed segment sync, the journal still has it
    /// until the journal needs space; a snapshot transfer in progress is in no journal.
    pub fn is_to_be_replaced(&self, now: MonoTime, journal_needs_space: bool) -> bool {
        let Some((assignment, _)) = &self.replica.placed else { return false };
        let has_tried = self.files.begun_at.is_some_and(|at| now.ms_since(at) < TRANSFER_RESTART_MS);
        let is_placed = is_placed(&assignment.replicas, self.replica.id);
        let is_damaged = self.replica.has_lost_data()
            || self.damaged.is_of_log(&self.log)
            || (self.needs_restart() && (journal_needs_space || (self.receiver.is_unfinished() && !has_tried)))
            || (journal_needs_space && self.files.is_given_up());
        is_placed && self.replica.can_be_replaced() && is_damaged
    }

    pub(crate) fn applied(&self) -> Applied<'_> {
        Applied { group: self.replica.group, log: &self.log, state: &self.state }
    }

    /// Whether it is unfit to lead: its log is damaged, its disk does not keep up, or it is being moved away.
    pub(super) fn avoids_leadership(&self, env: &Env) -> bool {
        let bound = env.node.limits.unflushed_bytes_per_partition;
        self.damaged.is_of_log(&self.log)
            || self.log.unflushed_bytes() >= bound
            || (self.unapplied.is_behind(env.now.mono)
                && !self.replica.is_serving()
                && self.unapplied.serving.is_none())
            || self.replica.is_leaving()
            || (self.state.has_data() && self.files.is_out_of_space())
    }

    /// The size of the users' data that only checkpoints store.
    pub fn state_bytes(&self) -> u64 {
        self.state.data_bytes()
    }

    pub fn size_bytes(&self) -> u64 {
        self.log.size_bytes() + self.state.data_bytes()
    }

    /// The size without purged or settled records whose segments are not deleted yet.
    pub fn retained_bytes(&self) -> u64 {
        self.log.bytes_from(self.log.start()) + self.state.data_bytes()
    }

    /// The size that counts as its topic's growth. Up to a segment beyond the retention comes and goes.
    pub fn lasting_bytes(&self) -> u64 {
        let retention = self
            .replica
            .topic()
            .filter(|topic| topic.kind == TopicKind::Stream && topic.config.cleanup != Cleanup::Compact)
            .and_then(|topic| topic.config.retention_bytes.filter(|_| topic.config.mirror.is_none()));
        self.retained_bytes().min(self.size_bytes()).min(retention.unwrap_or(u64::MAX))
    }

    /// Adds this replica to the gauges of its shard and its topic.
    pub(crate) fn gauge(&self, shard: &mut ShardMetrics, topic: &mut TopicMetrics) {
        self.service.iter().for_each(|service| service.gauge(&self.state, shard, topic));
        topic.size_bytes += self.size_bytes();
        if self.replica.is_serving() {
            topic.leaders += 1;

            topic.end_offsets += self.log.end().0;
            topic.records += self.log.end().0.saturating_sub(self.log.start().0);
        }
    }

    /// Adds the backlogs that its service knows, and its size unless the table has that.
    pub(super) fn sample(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, sample: &mut Sample) {
        let bytes = self.size_bytes();
        sample.is_partial |= self.replica.is_opening() && bytes > 0;
        if bytes > 0 && self.dormant.is_none() {
            sample.add_size(self.id.topic, bytes, self.replica.is_serving());
        }
        if self.replica.is_serving()
            && self.state.stream.transactions.has_producers()
            && let Some(open) = self.state.stream.transactions.measure(self.clock.stamp(env.now))
        {
            sample.transactions.entry(self.id.topic).or_default().add(&open);
        }
        if let cursors @ 1.. = self.state.stream.cursors.len()
            && self.replica.is_serving()
        {
            sample.limits.add(CURSORS, cursors, env.node.limits.cursors_per_partition as usize);
        }
        self.with_service(env, outbox, raft, |service, leader| service.sample(leader, sample));
    }

    /// Whether a sync of its segments failed, so that only a restart brings them and the journal together again.
    pub(crate) fn needs_restart(&self) -> bool {
        self.log.segments.has_failed_sync()
    }

    /// The newest append time, if the log ever had one.
    pub(crate) fn last_append_time(&self) -> Option<WallMs> {
        Some(self.log.last_append_time()).filter(|time| *time > WallMs::default())
    }

    /// How far the partition time is ahead of this node's wall clock; 0 unless it leads.
    pub(crate) fn clock_skew_ms(&self, now: Now) -> i64 {
        if self.replica.is_serving() { self.clock.skew_ms(now) } else { 0 }
    }

    /// The partition as `topic describe` shows it.
    pub(crate) fn describe(&self, env: &Env, raft: &Raft) -> proto::PartitionDescription {
        let (leader, epoch) = match self.replica.phase {
            Phase::Serving(term) if self.replica.may_be_read(env, raft) => (env.node.node.0, term.0 as u32),
            _ => (0, 0),
        };
        let assignment = self.replica.placed.as_ref().map(|(assignment, _)| assignment);
        let placed = assignment.into_iter().flat_map(|one| &one.replicas);
        let is_in_sync = |replica: ReplicaId| {
            let mut followers = raft.host.followers(self.replica.group);
            replica == self.replica.id || followers.any(|other| other.replica == replica && other.is_in_sync)
        };
        let in_sync = placed.clone().filter(|placed| leader != 0 && is_in_sync(placed.replica));
        proto::PartitionDescription {
            partition: self.id.partition,
            leader_node: leader,
            leader_epoch: epoch,
            in_sync_nodes: in_sync.map(|placed| placed.node.0).collect(),
            replica_nodes: placed.map(|placed| placed.node.0).collect(),
            generation: self.replica.placed.as_ref().map_or(0, |(a, _)| a.generation.0),
            earliest_offset: self.log.start().0,
            high_watermark: self.log.end().0,
            size_bytes: self.size_bytes(),
            error: if leader == 0 { Some(self.replica.refusal()) } else { self.restore_refusal(env) }
                .map(|error| error.to_proto()),
            last_possible_loss: self.state.stream.loss.map(PossibleLoss::to_proto),
            is_assigned: assignment.is_some_and(|one| one.manual.is_some()),
            target_nodes: assignment
                .and_then(|one| one.reassignment())
                .map(|one| one.target.clone())
                .unwrap_or_default(),
        }
    }
}
