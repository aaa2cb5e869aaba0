//! A partition on this shard: a [`Replica`] in its Raft group, the log and state that the group's entries change, and
//! the services of its kind.
//!
//! `Partition` only connects its components, none of which knows it. The replicated state changes only by applying
//! committed entries, or by a snapshot transfer.

mod apply_queue;
mod archive;
mod completion;
mod dormancy;
mod files;
mod follower_reads;
mod memory;
mod pressure;
pub mod replicas;
mod requests;
mod retention_rules;
mod round;
mod schedule;
mod snapshot_transfer;
mod staging;
mod status;
mod tails;

use std::sync::Arc;

use lockgate_catalog::TopicKind;
use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_catalog::view::{Assignment, TopicView};
use lockgate_engine_base::api::metrics::DropReason;
use lockgate_engine_base::api::output::{About, EventKind, Level};
use lockgate_engine_base::memory::pools::{Footprint, Pool, Usage};
use lockgate_engine_base::runtime::{Env, Outbox, Raft, complete_replicas};
use lockgate_engine_log::log::readers::Readers;
use lockgate_engine_log::log::{Damaged, Log, segment_config};
use lockgate_engine_log::replica::{Phase, Replica};
use lockgate_engine_queue::WorkGroups;
use lockgate_engine_service::AppendClock;
use lockgate_engine_stream::stream::{StreamContext, StreamService, TombstoneRelease};
use lockgate_engine_stream::{Leader, Services, State};
use lockgate_storage::segment::Segments;
use lockgate_wire::proto::CloseReason;
use lockgate_wire::{Error, ErrorKind, GroupId, PartitionId, ReplicaId, Term};

use self::apply_queue::ApplyQueue;
use self::archive::Archiver;
pub use self::completion::Completion;
pub use self::dormancy::Dormant;
use self::files::Files;
use self::follower_reads::{FollowerReads, ReadingFollowers};
use self::memory::MemoryShare;
use self::retention_rules::RetentionRules;
use self::schedule::MaintenanceSchedule;
use self::snapshot_transfer::{Receiver, Sender};
use self::staging::Staging;

/// Everything that a shard keeps for one partition, from its Raft replica to its readers and files.
pub struct Partition {
    pub id: PartitionId,
    pub replica: Replica,
    pub log: Log,
    pub damaged: Damaged,
    readers: Readers,
    /// Only while it serves readers without being the leader.
    follower_reads: Option<Box<FollowerReads>>,
    reading_followers: ReadingFollowers,
    state: State,
    pub(crate) unapplied: ApplyQueue,
    clock: AppendClock,
    pub stream: StreamService,
    /// Only on the serving leader.
    service: Option<Services>,
    /// Only on the serving leader, once the cluster uses backups.
    archiver: Option<Box<Archiver>>,
    retention: RetentionRules,
    pub files: Files,
    pub tombstones: TombstoneRelease,
    pub memory: MemoryShare,
    footprint: Footprint,
    staging: Staging,
    sender: Sender,
    receiver: Receiver,
    schedule: MaintenanceSchedule,
    /// Only its table changes this.
    dormant: Option<Dormant>,
    /// At the last visit it was the leader without a lease, so another leader may have been elected.
    lacks_lease: bool,
    /// In this round, the service's writes wait for a checkpoint or a snapshot transfer to advance.
    is_paced: bool,
    /// Estimates its CPU time since the shard's last report of its load: one per request, delivery and small entry.
    pub work: u64,
}

impl Partition {
    /// A replica over what recovery has found, which is nothing for a new one.
    pub(crate) fn new(id: PartitionId, ids: (GroupId, ReplicaId), segments: Segments, state: State) -> Self {
        let mut log = Log::new(segments, id.partition);
        log.purge(state.stream.purged);
        log.remote = state.archive.remote();
        state.stream.transactions.publish_to(&mut log.visibility);
        Self {
            id,
            replica: Replica::new(id, ids),
            clock: AppendClock::after(log.last_append_time().max(state.stream.append_time)),
            stream: StreamService::new(&state),
            log,
            damaged: Damaged::default(),
            readers: Readers::default(),
            follower_reads: None,
            reading_followers: ReadingFollowers::default(),
            state,
            unapplied: ApplyQueue::default(),
            footprint: Footprint::default(),
            service: None,
            archiver: None,
            retention: RetentionRules::default(),
            files: Files::new(id),
            tombstones: TombstoneRelease::default(),
            memory: MemoryShare::default(),
            staging: Staging::default(),
            sender: Sender::default(),
            receiver: Receiver::default(),
            schedule: MaintenanceSchedule::default(),
            dormant: None,
            lacks_lease: false,
            is_paced: false,
            work: 0,
        }
    }

    fn with_stream<T>(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        act: impl FnOnce(&mut StreamService, &mut StreamContext<'_>) -> T,
    ) -> T {
        let Self { stream, replica, log, readers, state, clock, files, service, .. } = self;
        let service = service.as_ref();
        act(
            stream,
            &mut StreamContext {
                env,
                outbox,
                raft,
                replica,
                log,
                readers,
                state,
                clock,
                service,
                file_error: files.error(),
            },
        )
    }

    /// Starts the service of the partition's kind, if this is the serving leader and one is needed.
    fn start_service(&mut self, env: &Env, is_requested: bool) {
        if self.service.is_none()
            && !env.view.backups.is_restoring(self.id.topic)
            && let Some(topic) = self.replica.topic().filter(|_| self.replica.is_serving())
        {
            self.service = Services::start(topic, &self.state, is_requested);
        }
    }

    /// Acts on the service, if one is running.
    fn with_service(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        act: impl FnOnce(&mut Services, &mut Leader<'_>),
    ) {
        if let Some(mut service) = self.service.take() {
            self.with_leader(env, outbox, raft, |_, leader| act(&mut service, leader));
            self.service = Some(service);
        }
    }

    /// Acts on the archiver of a serving leader, which is started if needed.
    fn with_archiver(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        act: impl FnOnce(&mut Archiver, &mut Leader<'_>),
    ) {
        self.with_leader(env, outbox, raft, |archiver, leader| {
            act(archiver.get_or_insert_with(|| Box::new(Archiver::new(leader))), leader);
        });
    }

    fn with_leader(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        act: impl FnOnce(&mut Option<Box<Archiver>>, &mut Leader<'_>),
    ) {
        let memory_limit = self.memory.limit(env.now.mono);
        let is_paced = self.is_paced;
        let keeps_settled = self.is_pinned();
        let Self { id, replica, log, state, clock, archiver, .. } = self;
        if let Some((term, topic)) = replica.leads_in().zip(replica.topic()) {
            let time = clock.stamp(env.now).0;
            let raft = raft.into();
            let id = *id;
            let mut leader = Leader {
                env,
                outbox,
                raft,
                id,
                replica,
                term,
                topic,
                log,
                state,
                applied: state,
                time,
                memory_limit,
                is_paced,
                keeps_settled,
            };
            act(archiver, &mut leader);
        }
    }

    fn check_invariants(&self) {
        self.state.work.check_invariants();
        self.state.transactions.check_invariants();
        // A service learns of applied entries only under these conditions.
        if self.replica.leads_in().is_some() && self.replica.topic().is_some() {
            self.service.iter().for_each(|service| service.check_invariants(&self.state));
        }
    }

    /// Whether a backup needs the records that are settled or superseded.
    fn is_pinned(&self) -> bool {
        self.archiver.as_ref().is_some_and(|archiver| archiver.pins_records())
    }

    fn stop_archiver(&mut self, outbox: &mut Outbox, error: &Error) {
        self.archiver.take().into_iter().for_each(|archiver| archiver.end(outbox, error));
    }

    fn stop_service(&mut self, outbox: &mut Outbox, reason: CloseReason, error: &Error) {
        self.service.take().into_iter().for_each(|service| service.step_down(outbox, reason, error));
    }

    /// Applies a newer assignment or configuration from the view.
    pub(crate) fn place(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        assignment: Arc<Assignment>,
        topic: Arc<TopicView>,
    ) {
        self.log.divide(self.replica.group, &topic.config);
        self.log.serves_dense_batches = topic.kind == TopicKind::Queue;
        // An added partition starts like its siblings, which have not followed a wall clock that was set back.
        if topic.kind == TopicKind::Queue && !topic.growths.is_empty() {
            self.clock.start_from(env.steady_wall());
        }
        self.clock.follow(env.now);
        if topic.kind != TopicKind::Stream {
            self.clock.keep_steady(env.now);
        }
        self.readers.raise_partitioning_version(topic.partitioning_version);
        self.replica.place(env, raft, assignment, topic);
        if let Err(why) = self.replica.durability.mark_buffered(raft, self.replica.group) {
            self.fail(env, outbox, raft, why);
        }
        self.with_stream(env, outbox, raft, |stream, cx| {
            stream.loss.record(cx);
            stream.propose_fence(cx);
        });
    }

    /// Its first entry as leader was applied.
    pub(crate) fn serving(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, term: Term) {
        if self.replica.is_failed() {
            return;
        }
        if !self.unapplied.is_empty() {
            self.unapplied.serving = Some(term);
            return;
        }
        if term.leader_epoch().is_none() {
            return self.fail(env, outbox, raft, format!("term {term} does not fit the leader epoch of a batch"));
        }
        self.replica.serve(env.now.mono, raft, term);
        self.with_stream(env, outbox, raft, StreamService::lead);
    }

    /// Also set while a new leader applies its last entries, since it has announced itself by then.
    pub fn leads_in(&self) -> Option<Term> {
        self.replica.leads_in().or(self.unapplied.serving)
    }

    /// The leadership has ended. Proposed requests have an unknown outcome, and queued ones are rejected.
    pub(crate) fn stepped_down(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        self.hand_back(env, outbox, "has stopped");
        self.unapplied.serving = None;
        self.replica.step_down(raft);
        let refusal = self.replica.refusal();
        self.with_stream(env, outbox, raft, |stream, cx| stream.step_down(cx, &refusal));
        self.stop_service(outbox, CloseReason::OwnerMoved, &refusal);
        self.stop_archiver(outbox, &refusal);
        if !raft.host.is_sole(self.replica.group) {
            self.readers.end_all(outbox, CloseReason::OwnerMoved, &refusal);
        }
    }

    /// Fails the replica, and all pending requests with it.
    pub(crate) fn fail(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, why: String) {
        self.fail_as(env, outbox, raft, ErrorKind::StorageFailed, why);
    }

    fn record_memory(&mut self, env: &Env) {
        self.memory.record(env, &self.replica, self.state.data_bytes(), self.receiver.incoming_bytes());
    }

    /// Updates the part of the footprint that appends and evictions change.
    fn record_tail(&mut self, env: &Env) {
        self.footprint.set(env.memory(), Pool::Logs, self.log.tail_bytes() + self.unapplied.bytes());
        self.footprint.set(env.memory(), Pool::Recent, self.log.recent.amount().bytes);
    }

    fn record_footprint(&mut self, env: &Env) {
        let mut usage = Usage::default();
        usage[Pool::Logs] = self.log.tail_bytes() + self.unapplied.bytes();
        usage[Pool::Recent] = self.log.recent.amount().bytes;
        usage[Pool::Compaction] = self.files.compactor.memory_bytes();
        self.state.measure_memory(&mut usage);
        self.service.iter().for_each(|service| service.measure_memory(&mut usage));
        self.footprint.set_all(env.memory(), &usage);
    }

    /// Fails the replica to save the process. Its files and journal records remain for a start with more memory.
    fn unload(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        self.fail(env, outbox, raft, env.node.limits.cache_memory.shortage());
        self.files.checkpoints.abandon();
        self.receiver.end();
        self.state.take_data();
        self.memory.unloaded();
    }

    /// Fails the replica after data loss, which no restart can repair.
    pub(crate) fn fail_permanently(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, why: String) {
        self.fail_as(env, outbox, raft, ErrorKind::LogDamaged, why);
        outbox.find_missing_files(self.id);
    }

    fn fail_as(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, kind: ErrorKind, why: String) {
        let about = About::event(EventKind::PartitionFailed).of(self.id);
        outbox.log_about(Level::Error, about, format!("partition {} failed: {why}", self.id));
        let error = Error::new(kind, format!("partition {} failed: {why}", self.id));
        self.replica.phase = Phase::Failed(error.clone());
        // With other replicas, it withdraws from the group: it no longer leads or votes.
        raft.host.withdraw(self.replica.group);
        if raft.host.is_sole(self.replica.group) {
            self.stop_service(outbox, CloseReason::Error, &error);
        }
        self.stepped_down(env, outbox, raft);
        self.readers.end_all(outbox, CloseReason::Error, &error);
    }

    /// The topic was deleted: fails all pending requests and readers.
    pub(crate) fn deleted(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        let error = Error::new(ErrorKind::TopicNotFound, format!("the topic of partition {} was deleted", self.id));
        if let Some((assignment, queue)) = &self.replica.placed
            && queue.kind == TopicKind::Queue
            && (self.service.is_some() || first_of_minority(env, assignment) == Some(self.replica.id))
        {
            let start = self
                .log
                .start()
                .0
                .max(self.service.as_ref().and_then(Services::work_groups).map_or(0, WorkGroups::dropped_until));
            let unsettled = |id| self.state.work.of(id).unsettled(start, self.state.next_offset.0);
            let dropped = queue.work_groups.values().map(|group| unsettled(group.id)).sum();
            outbox.metrics.work.count_drops(DropReason::QueueDeleted, dropped);
        }
        self.replica.phase = Phase::Failed(error.clone());
        // Before it steps down, which sends readers to another leader.
        self.readers.end_all(outbox, CloseReason::TopicDeleted, &error);
        self.stop_service(outbox, CloseReason::TopicDeleted, &error);
        self.stepped_down(env, outbox, raft);
        if self.state.has_data() {
            outbox.discard(self.state.take_data());
        }
    }

    /// This replica cannot flush, and so keeps the journal full for every partition of the shard. That may never end,
    /// so its data counts as lost if the other replicas have it.
    pub fn give_up(&mut self) {
        self.files.give_up();
        if self.replica.can_be_replaced()
            && let Phase::Failed(error) = &mut self.replica.phase
            && error.kind == ErrorKind::StorageFailed
        {
            error.kind = ErrorKind::LogDamaged;
        }
    }

    /// Makes way for a successor: clients are rejected, and the only further file operation is the
    /// removal. None may be in flight.
    pub(crate) fn give_way(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        raft.host.withdraw(self.replica.group);
        self.replica.phase = Phase::Following;
        let error = self.replica.refusal();
        self.replica.phase = Phase::Failed(error.clone());
        self.stepped_down(env, outbox, raft);
        self.readers.end_all(outbox, CloseReason::OwnerMoved, &error);
        // From now on it has nothing to write.
        let (nothing, _) = Segments::create(segment_config(self.id, SEGMENT_BYTES_DEFAULT));
        *self = Self::new(self.id, (self.replica.group, self.replica.id), nothing, State::default());
        self.replica.phase = Phase::Failed(error);
    }

    /// Whether it needs nothing from its shard's journals but its group's live records.
    pub fn can_change_shard(&self, env: &Env) -> bool {
        matches!(self.replica.phase, Phase::Serving(_) | Phase::Following)
            && self.replica.placed.is_some()
            && self.state.index.0 > 0
            && !self.receiver.is_unfinished()
            && self.restore_refusal(env).is_none()
            && !self.log.segments.has_stage()
            && !self.staging.has_work(&self.replica, &self.log)
            && self.files.error().is_none()
            && (self.replica.has_peers() || self.stream.loss.is_recorded())
    }

    /// Stops using the buffered journal, and referring to the files of the synced one.
    pub fn begin_shard_change(&mut self, raft: &mut Raft) {
        self.replica.durability.set_moving(raft, self.replica.group, true);
        self.log.forget_journaled();
    }

    /// Drops its positions in the previous shard's journals, which had synced everything that those waited for.
    pub fn forget_journals(&mut self) {
        if self.replica.durability.is_marked() {
            self.replica.durability.found_mark();
        }
        // Only that shard would evict them.
        self.log.evict(self.log.end(), u64::MAX);
        self.files.forget_journals();
        self.retention.forget_journals();
        self.stream.forget_journals();
    }

    pub fn end_shard_change(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        self.replica.durability.set_moving(raft, self.replica.group, false);
        self.with_stream(env, outbox, raft, |stream, cx| stream.loss.repeat_boot(cx));
    }

    /// Forgets its files, which are being set aside. It keeps its assignment, so that it can be replaced.
    pub(crate) fn release_files(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        let placed = self.replica.placed.clone();
        self.give_way(env, outbox, raft);
        self.replica.placed = placed;
    }
}

/// The replica that reports for a partition whose running replicas are too few to elect a leader.
fn first_of_minority(env: &Env, assignment: &Assignment) -> Option<ReplicaId> {
    let is_running = |node| env.view.nodes.get(&node).is_some_and(|node| node.is_running());
    let has_majority = 2 * complete_replicas(assignment, is_running) > complete_replicas(assignment, |_| true);
    assignment.wanted().find(|placed| !has_majority && is_running(placed.node)).map(|placed| placed.replica)
}
