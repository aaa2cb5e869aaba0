//! A partition on this shard: a [`Replica`] in its Raft group, the log and the [state machines](crate::machine) that
//! the group's entries change, and the work of serving them.
//!
//! The replicated state changes only in [`Partition::apply`].

mod checkpointing;
pub(crate) mod clock;
pub(crate) mod copy;
mod external;
mod fence;
mod forgetting;
mod late;
pub(crate) mod loss;
pub(crate) mod members;
mod movement;
mod pipeline;
mod quiet;
mod readers;
mod replacement;
mod replica;
mod scrub;
mod serve;
mod services;
mod staging;
mod transfer;
pub(crate) mod upkeep;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::TopicKind;
use lockgate_catalog::settings::Fsync;
use lockgate_catalog::view::{Assignment, TopicView};
use lockgate_consensus::{Entry, EntryKind};
use lockgate_storage::disk::DiskError;
use lockgate_storage::journal::JournalKind;
use lockgate_storage::segment::Segments;
use lockgate_wire::proto::{self, CloseReason};
use lockgate_wire::{Error, ErrorKind, GroupId, LogIndex, Now, Offset, PartitionId, ReplicaId, Term, WallMs};

use self::clock::AppendClock;
use self::copy::Copying;
use self::external::Sizes;
use self::fence::Fencing;
use self::late::Late;
use self::loss::Found;
use self::pipeline::Pipeline;
use self::quiet::Looks;
use self::readers::Readers;
pub(crate) use self::replica::{Phase, Replica};
use self::scrub::Damaged;
use self::services::Services;
use self::staging::Staging;
use self::upkeep::Upkeep;
use crate::api::Origin;
use crate::core::Core;
use crate::log::Log;
use crate::machine::entry::{self, Change, Content, External, Stamp};
use crate::machine::{PossibleLoss, State};
use crate::metrics::TopicMetrics;
use crate::output::{About, EventKind, Level};

/// See the module.
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    pub(crate) replica: Replica,
    /// When a batch counts as durable here.
    fsync: Fsync,
    sizes: Sizes,
    staging: Staging,
    log: Log,
    state: State,
    clock: AppendClock,
    pipeline: Pipeline,
    readers: Readers,
    services: Services,
    /// It leads, and others may have elected somebody else: nobody is told anything.
    is_unsure: bool,
    /// Changes of cursors and purges that were proposed: index and who waits.
    changes: VecDeque<(LogIndex, Origin)>,
    late: Late,
    fencing: Fencing,
    looks: Looks,
    upkeep: Upkeep,
    copying: Copying,
    damaged: Damaged,
    found: Found,
    /// The boot of the machine that it has said in the log since it leads.
    said_boot: Option<u64>,
}

impl Partition {
    /// A replica over what recovery found; for a new one that is nothing.
    pub(crate) fn new(
        id: PartitionId,
        (group, replica): (GroupId, ReplicaId),
        segments: Segments,
        state: State,
    ) -> Self {
        let mut log = Log::new(segments, id.partition);
        log.purge(state.stream.purged);
        let fencing = Fencing::after(state.stream.fence);
        let clock = AppendClock::after(log.last_append_time().max(state.stream.append_time));
        Self {
            id,
            replica: Replica::new(id, (group, replica)),
            fsync: Fsync::Always,
            sizes: Sizes::default(),
            staging: Staging::default(),
            log,
            state,
            clock,
            pipeline: Pipeline::default(),
            readers: Readers::default(),
            services: Services::default(),
            is_unsure: false,
            changes: VecDeque::new(),
            late: Late::default(),
            fencing,
            looks: Looks::default(),
            upkeep: Upkeep::new(id),
            copying: Copying::default(),
            damaged: Damaged::default(),
            found: Found::default(),
            said_boot: None,
        }
    }

    /// The journal that carries the partition's entries.
    pub(crate) fn journal(&self) -> JournalKind {
        match self.fsync {
            Fsync::Interval { .. } if !self.sizes.are_large() => JournalKind::Buffered,
            Fsync::Always | Fsync::Interval { .. } => JournalKind::Synced,
        }
    }

    /// Its first entry as leader was applied.
    pub(crate) fn serving(&mut self, core: &mut Core, term: Term) {
        if matches!(self.replica.phase, Phase::Failed(_)) {
            return;
        }
        if term.leader_epoch().is_none() {
            self.fail(core, format!("term {term} does not fit the leader epoch of a batch"));
            return;
        }
        // Followers serve nobody, and whoever leads next applies everything first.
        core.host.skip_commit_broadcast(self.replica.group);
        self.fencing.lead();
        self.pipeline.lead_from(self.log.end());
        // It goes on with the wall clock that it has followed: one that jumped makes nothing old because this replica leads now.
        self.clock.applied(self.log.last_append_time().max(self.state.stream.append_time));
        self.upkeep.leads_since = core.now.mono;
        self.clock.proposed_offset_ms = None;
        // The leader before may have been bringing the members to where the catalog wants them.
        (self.replica.is_changing, self.replica.held_up_since) = (true, None);
        self.replica.phase = Phase::Serving(term);
        // Others may have led meanwhile, or what it said may have been overruled.
        self.said_boot = None;
        self.say_what_was_found(core);
    }

    /// Leadership is over. What was proposed has an unknown outcome, what waits is refused.
    pub(crate) fn stepped_down(&mut self, core: &mut Core) {
        match self.replica.phase {
            Phase::Failed(_) => {}
            // One of the others takes over, or has.
            _ if !core.host.is_poisoned() && !core.host.is_sole(self.replica.group) => {
                self.replica.phase = Phase::Following
            }
            // Without its own first entry it does not know where its log ends: it cannot be read from either.
            Phase::Opening => {
                self.replica.phase = Phase::Deposed;
                self.replica.phase = Phase::Failed(self.replica.refusal());
            }
            Phase::Serving(_) | Phase::Following | Phase::Deposed => self.replica.phase = Phase::Deposed,
        }
        self.state.stream.producers.forget_overlay();
        self.pipeline.lose_proposed(core);
        let refusal = self.replica.refusal();
        self.pipeline.refuse_waiting(core, &refusal);
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the leader stopped before the change was committed");
        for (_, origin) in self.changes.drain(..) {
            core.refuse(origin, &unknown);
        }
        self.late.lose(core, &unknown);
        self.services.end(core, CloseReason::OwnerMoved, &refusal);
        if !core.host.is_sole(self.replica.group) {
            self.readers.end_all(core, CloseReason::OwnerMoved, &refusal);
        }
    }

    /// Whether a view has something of its topic that it was not told.
    pub(crate) fn is_news(&self, core: &Core, topic: &TopicView, assignment: &Assignment) -> bool {
        let told = self.replica.placed.as_ref().map(|(_, topic)| topic.version);
        told.is_none_or(|told| told != topic.version) || self.fsync != fsync_of(core, topic, assignment)
    }

    /// The replica cannot go on. Everyone who waits is told.
    pub(crate) fn fail(&mut self, core: &mut Core, why: String) {
        self.fail_as(core, ErrorKind::StorageFailed, why);
    }

    /// It cannot go on at this or any later start: something of it is lost.
    pub(crate) fn fail_for_good(&mut self, core: &mut Core, why: String) {
        self.fail_as(core, ErrorKind::LogDamaged, why);
    }

    fn fail_as(&mut self, core: &mut Core, kind: ErrorKind, why: String) {
        let about = About::event(EventKind::PartitionFailed).of(self.id);
        core.tell(Level::Error, about, format!("partition {} failed: {why}", self.id));
        let error = Error::new(kind, format!("partition {} failed: {why}", self.id));
        self.replica.phase = Phase::Failed(error.clone());
        // One that has others makes room for them: it neither leads nor votes any more.
        core.host.withdraw(self.replica.group);
        if core.host.is_sole(self.replica.group) {
            self.services.end(core, CloseReason::Error, &error);
        }
        self.stepped_down(core);
        self.readers.end_all(core, CloseReason::Error, &error);
    }

    /// The topic was deleted: everyone who waits is told.
    pub(crate) fn deleted(&mut self, core: &mut Core) {
        let error = Error::new(ErrorKind::TopicNotFound, format!("the topic of partition {} was deleted", self.id));
        self.replica.phase = Phase::Failed(error.clone());
        // Before it steps down, which sends readers to another leader.
        self.readers.end_all(core, CloseReason::TopicDeleted, &error);
        self.services.end(core, CloseReason::TopicDeleted, &error);
        self.stepped_down(core);
    }

    /// This replica's journal holds its log up to `index`.
    pub(crate) fn persisted(&mut self, core: &mut Core, index: LogIndex) {
        // Who does not know for certain that it leads answers when the entry is committed.
        if self.replica.may_be_read(core) {
            self.pipeline.persisted(core, self.id.partition, index);
        }
    }

    /// Applies committed entries.
    pub(crate) fn committed(&mut self, core: &mut Core, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        for entry in entries {
            if matches!(self.replica.phase, Phase::Failed(_)) {
                return;
            }
            let (index, term) = (entry.index, entry.term);
            if let Err(why) = self.apply(core, entry) {
                self.fail_for_good(core, format!("entry {index} of term {term} does not fit the log: {why}"));
                return;
            }
            core.metrics.entries_applied += 1;
            self.pipeline.applied(core, self.id.partition, index, term);
        }
        // Not the state's index: a checkpoint may have it beyond what the log has handed out since the start.
        core.host.applied(self.replica.group, last);
        self.readers.wake_all();
        self.services.work.wake();
    }

    /// Applies one entry. Log and state each take what they do not have yet: after a restart they may have come
    /// different ways.
    fn apply(&mut self, core: &mut Core, entry: Entry) -> Result<(), String> {
        self.check_stage(entry.index, entry.term);
        let is_new = entry.index > self.state.index;
        // What a start has to read in the journal, should there be no newer checkpoint.
        let bytes = if self.log.has_landed() { entry.context.len() } else { entry.data.len() } as u64;
        if entry.kind == EntryKind::Normal {
            match entry::decode(entry.context, entry.data)? {
                Content::Batches(batches) => {
                    for (stamp, batch) in batches {
                        if is_new {
                            self.state.apply_batch(&stamp, &batch)?;
                        }
                        self.append(core, stamp, batch, entry.index, entry.term)?;
                    }
                }
                Content::External(batches) => {
                    for External { stamp, header, .. } in batches {
                        if is_new {
                            self.state.apply_batch(&stamp, &header)?;
                        }
                        if stamp.base_offset.plus(u64::from(stamp.count)) > self.log.end() {
                            return Err("its data is in no segment".into());
                        }
                    }
                }
                Content::Command(change) => {
                    if is_new {
                        self.apply_change(core, (entry.index, entry.term), change);
                    }
                }
            }
        }
        if is_new {
            (self.state.index, self.state.term) = (entry.index, entry.term);
            self.upkeep.entries_since_checkpoint += 1;
            self.upkeep.bytes_since_checkpoint += bytes;
        }
        Ok(())
    }

    fn append(
        &mut self,
        core: &mut Core,
        stamp: Stamp,
        batch: Bytes,
        index: LogIndex,
        term: Term,
    ) -> Result<(), String> {
        let end = self.log.end();
        let (base_offset, append_time) = (stamp.base_offset, stamp.append_time);
        if base_offset.plus(u64::from(stamp.count)) <= end {
            return Ok(()); // Replayed: its segment has it, or had it.
        }
        if base_offset != end {
            return Err(format!("it starts at offset {base_offset}, but the log ends at {end}"));
        }
        self.clock.applied(append_time);
        self.log.append(stamp.stored(index, term, batch), core.now.mono);
        Ok(())
    }

    fn apply_change(&mut self, core: &mut Core, (index, term): (LogIndex, Term), change: Change) {
        if let Change::Cache(change) = &change {
            return self.apply_to_cache(core, index, change);
        }
        let waiting = match self.changes.front() {
            Some((at, origin)) if *at == index => {
                let origin = *origin;
                self.changes.pop_front();
                Some(origin)
            }
            _ => None,
        };
        if matches!(change, Change::EvictProducers(_)) {
            self.warn_of_first_eviction(core);
        }
        match (&change, self.state.apply(term, &change), waiting) {
            (Change::Work(_) | Change::Group(_), result, _) => self.applied_for_services(core, index, &change, result),
            (Change::Fence(_), ..) => self.fenced(core),
            (Change::Purge(before), ..) => self.purged(core, Offset(*before), waiting),
            (_, Ok(Some(response)), Some(origin)) => core.answer(origin, response),
            (_, Err(error), Some(origin)) => core.refuse(origin, &error),
            _ => {}
        }
    }

    /// A cache has no records, and other partitions have no keys.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.log.size_bytes() + self.state.cache.table.bytes()
    }

    /// Adds this replica to its topic's gauges.
    pub(crate) fn gauge(&self, topic: &mut TopicMetrics) {
        topic.size_bytes += self.size_bytes();
        if self.replica.is_serving() {
            topic.leaders += 1;
            topic.cache_keys += self.state.cache.table.len();
            topic.end_offsets += self.log.end().0;
            topic.records += self.log.end().0.saturating_sub(self.log.start().0);
        }
    }

    /// How soon the buffered journal has to be synced for this partition, if it uses it.
    pub(crate) fn sync_interval_ms(&self) -> Option<u64> {
        match self.fsync {
            Fsync::Always => None,
            Fsync::Interval { ms } => Some(ms.into()),
        }
    }

    /// Whether a sync of its segments failed, so that only a restart brings them and the journal together again.
    pub(crate) fn needs_restart(&self) -> bool {
        self.log.segments.has_failed_sync()
    }

    /// Whether its files wait for room on the disk.
    pub(crate) fn has_no_room(&self) -> bool {
        self.upkeep.error().is_some_and(DiskError::is_full)
    }

    /// Why the disk refuses its files, if it does and room would not change that.
    pub(crate) fn refused_file(&self) -> Option<&DiskError> {
        self.upkeep.error().filter(|_| self.upkeep.is_refused())
    }

    /// The newest append time, if the log ever had one.
    pub(crate) fn last_append_time(&self) -> Option<WallMs> {
        Some(self.log.last_append_time()).filter(|time| *time > WallMs::default())
    }

    /// How far the partition time is ahead of this node's wall clock; 0 unless it leads.
    pub(crate) fn clock_skew_ms(&self, now: Now) -> i64 {
        if self.replica.is_serving() { self.clock.skew_ms(now) } else { 0 }
    }

    pub(crate) fn tail_bytes(&self) -> u64 {
        self.log.tail_bytes()
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.log.unflushed_bytes()
    }

    /// Whether it stays in the round: publishes or a fence wait to be proposed, readers to be looked after, changes for a sync.
    pub(crate) fn has_work(&self, core: &Core) -> bool {
        self.may_propose(core)
            || self.is_unsure
            || self.readers.is_runnable()
            || self.services.work.is_runnable()
            || self.waits_for_sync()
            || self.has_to_fence()
    }

    /// Whether publishes wait that could be proposed, if the group has room for them.
    pub(crate) fn may_propose(&self, core: &Core) -> bool {
        self.pipeline.has_waiting() && !self.waits_for_journal(core)
    }

    /// Whether a publish is a reason to look after it: it could not be proposed, or nobody knows whether this replica still leads.
    pub(crate) fn is_held_up(&self, core: &Core) -> bool {
        self.has_work(core) || !self.replica.may_be_read(core)
    }

    /// A newer assignment or configuration of the view.
    pub(crate) fn place(&mut self, core: &mut Core, assignment: Arc<Assignment>, topic: Arc<TopicView>) {
        for replica in assignment.replicas.iter().filter(|other| other.replica != self.replica.id) {
            core.host.locate(self.replica.group, replica.replica, replica.node);
        }
        core.host.prefer(self.replica.group, assignment.replica_on(assignment.preferred_leader));
        self.log.divide(self.replica.group, &topic.config);
        self.fsync = fsync_of(core, &topic, &assignment);
        core.host.set_durability(self.replica.group, self.journal());
        self.clock.follow(core.now);
        if topic.kind != TopicKind::Stream {
            self.clock.keep_steady(core.now);
        }
        self.readers.raise_partitioning_version(topic.partitioning_version);
        self.replica.mover.placed(core.now.mono, self.replica.placed.as_ref().map(|(old, _)| &**old), &assignment);
        self.replica.placed = Some((assignment, topic));
        // The next look says whether it is.
        (self.replica.is_changing, self.replica.held_up_since) = (true, None);
        self.mark_buffered(core);
        self.say_what_was_found(core);
        self.put_up_fence(core);
    }

    /// The partition as `topic describe` shows it.
    pub(crate) fn describe(&self, core: &Core) -> proto::PartitionDescription {
        let (leader, epoch) = match self.replica.phase {
            Phase::Serving(term) if self.replica.may_be_read(core) => (core.node.node.0, term.0 as u32),
            _ => (0, 0),
        };
        let placed = self.replica.placed.iter().flat_map(|(a, _)| &a.replicas);
        let is_in_sync = |replica: ReplicaId| {
            let mut followers = core.host.followers(self.replica.group);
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
            error: if leader == 0 { Some(self.replica.refusal().to_proto()) } else { None },
            last_possible_loss: self.state.stream.loss.map(PossibleLoss::to_proto),
        }
    }
}

/// When a batch of the topic counts as durable. As long as it may have become `always` without this node, it is.
fn fsync_of(core: &Core, topic: &TopicView, assignment: &Assignment) -> Fsync {
    if core.is_behind { Fsync::Always } else { wanted_fsync(topic, assignment) }
}

/// An interval applies only to a sole replica, so not during a move.
fn wanted_fsync(topic: &TopicView, assignment: &Assignment) -> Fsync {
    topic.config.fsync_with(topic.replication_factor.max(assignment.replicas.len() as u32))
}
