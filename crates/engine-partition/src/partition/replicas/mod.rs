//! The partition replicas of a shard: their requests, Raft events and place in the round.

mod assignment;
pub mod contradiction;
mod departure;
pub mod dormancy;
mod doubts;
mod follower_watch;
mod health;
mod lag;
mod lease;
mod replacement;
mod schedule;
mod table;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::movement::Recovery;
use lockgate_catalog::view::ClusterView;
use lockgate_consensus::Event;
use lockgate_engine_base::api::mesh::{AccessChanges, Message};
use lockgate_engine_base::api::{
    Closed, Departure, Departures, Fence, NO_LEADER_ADVICE, Origin, PartitionRequest, Reply, Resubscribe, SessionRef,
    StreamRequest, undescribed,
};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::runtime::{Env, Movable, Outbox, Raft};
use lockgate_engine_log::log::JournaledEntry;
use lockgate_engine_log::log::readers::{Inspection, hand_back};
use lockgate_engine_stream::stream::StreamService;
use lockgate_storage::journal::{Sequence, SuspectGroups};
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, NodeId, PartitionId, ReplicaId, Term, proto};
use rustc_hash::FxHashMap;

pub use self::doubts::DoubtWatch;
use self::follower_watch::FollowerWatch;
use self::health::Health;
pub use self::health::{CatchUp, LeaderWatch};
pub use self::lag::LagWatch;
pub use self::lease::LeaseWatch;
use self::schedule::Schedule;
pub use self::table::PartitionTable;
pub use self::usage::UsageMeter;
use super::snapshot_transfer::TransferScheduler;
use super::tails::Tails;
use super::{Completion, Partition};
use crate::recovery::Leftover;
use crate::recovery::set_aside::SetAside;

/// The table of a shard's partitions, with the schedule and the budgets that they share.
#[derive(Default)]
pub struct Replicas {
    pub partitions: PartitionTable,
    groups: FxHashMap<GroupId, PartitionId>,
    schedule: Schedule,
    followers: FollowerWatch,
    /// Sessions that were detached since the last round.
    detached: Departures,
    /// Partition directories that belong to no replica.
    leftover: BTreeMap<PartitionId, Leftover>,
    /// Deleted or replaced replicas whose directories still exist, each with the journal record that has to be durable
    /// before they go.
    deleted: Vec<(PartitionId, Option<Sequence>)>,
    /// Replicas that the previous process removed, on any shard.
    removed: Arc<BTreeSet<(GroupId, ReplicaId)>>,
    /// What the journal lost, until a view that is as recent as this node's last one shows which replicas are affected.
    suspect_groups: Option<SuspectGroups>,
    /// Replicas that have moved away, until their files are gone.
    departing: BTreeSet<PartitionId>,
    /// The recoveries of the groups here.
    fences: FxHashMap<GroupId, Recovery>,
    pub set_aside: SetAside,
    pub doubts: DoubtWatch,
    /// The shortest `fsync = interval` of a topic here.
    pub sync_interval_ms: Option<u64>,
    pub tails: Tails,
    pub inspection: Inspection,
    pub transfers: TransferScheduler,
}

impl Replicas {
    #[inline]
    pub fn partition_of(&self, group: GroupId) -> Option<PartitionId> {
        self.groups.get(&group).copied()
    }

    /// Acts on a partition, if it is here, and keeps it in the round.
    pub fn with(&mut self, id: PartitionId, act: impl FnOnce(&mut Partition)) {
        if let Some(partition) = self.partitions.get_mut(&id) {
            act(partition);
            self.schedule.dirty.insert(id);
        }
    }

    /// Puts the partitions that match into the round.
    pub fn wake(&mut self, matches: impl Fn(&Partition) -> bool) {
        self.schedule.dirty.extend(self.partitions.values().filter(|partition| matches(partition)).map(|p| p.id));
    }

    /// Like [`Self::wake`], but spreads the visits over as many rounds as keep each one short.
    fn wake_in_turn(&mut self, matches: impl Fn(&Partition) -> bool) {
        self.schedule.in_turn.extend(self.partitions.values().filter(|partition| matches(partition)).map(|p| p.id));
    }

    /// Like [`Self::wake`], for a condition that no dormant partition meets.
    pub(super) fn schedule_awake(&mut self, matches: impl Fn(&Partition) -> bool) {
        self.schedule.dirty.extend(self.partitions.awake().filter(|partition| matches(partition)).map(|p| p.id));
    }

    /// See [`Input::Flush`](lockgate_engine_base::api::input::Input::Flush).
    pub fn flush(&mut self, env: &Env) {
        self.partitions.for_each(|one| one.files.request_flush(&one.replica, &one.log, env.now.mono));
        self.wake(|_| true);
    }

    pub fn check_invariants(&self, raft: &Raft) {
        self.partitions.values().for_each(Partition::check_invariants);
        self.partitions.check_invariants(raft);
    }

    pub fn any_in_round(&self, matches: impl Fn(&Partition) -> bool) -> bool {
        self.schedule.dirty.any(|id| self.partitions.get(id).is_some_and(&matches))
    }

    pub fn handle(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        origin: Origin,
        id: PartitionId,
        request: PartitionRequest,
    ) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            let error = match request {
                PartitionRequest::FollowerRead(_) | PartitionRequest::FollowerPrefetch(_) => {
                    hand_back(env, outbox, id, "is not open")
                }
                _ => not_here(&env.view, id),
            };
            return outbox.reject(origin, &error);
        };
        let is_publish = matches!(
            request,
            PartitionRequest::Stream(StreamRequest::Publish { .. } | StreamRequest::AppendMirror { .. })
        );
        partition.handle(env, outbox, raft, origin, request);
        let queue = match is_publish {
            // Most publishes arrive during a write. Visiting their partitions in this round would propose nothing.
            true if partition.waits_for_journal(raft) => &mut self.schedule.until_written,
            true => &mut self.schedule.publishing,
            false => &mut self.schedule.dirty,
        };
        queue.insert(id);
    }

    /// Continues a subscription of a resumed session, or tells its client why it cannot.
    pub fn resubscribe(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
        session: SessionRef,
        request: Resubscribe,
    ) {
        if self.partitions.contains_key(&request.partition) {
            return self
                .with(request.partition, |partition| partition.resubscribe(env, outbox, raft, session, request));
        }
        let closed = Closed::by(request.subscription, &not_here(view, request.partition));
        outbox.replies.push_back(Reply::Closed { session, closed });
    }

    pub fn session_detached(&mut self, session: SessionRef, departure: Departure) {
        self.detached.insert(session, departure);
    }

    /// Ends the subscriptions that sessions have lost, and stops their fetches from waiting. A client that
    /// asks again is authorized again.
    pub fn access_changed(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, changes: &AccessChanges) {
        for (&session, ended) in changes {
            for &(id, subscription) in ended {
                self.with(id, |partition| partition.interrupt(env, outbox, (session, subscription), None));
            }
        }
        self.partitions.for_each(|partition| partition.stop_waiting(env, outbox, changes));
        self.wake(|partition| partition.has_work(raft));
    }

    /// Starts a round: ends what detached sessions had, and collects the partitions that are due. Thousands of
    /// sessions can break together and every partition in use has to be asked, so that is done once for all.
    #[inline]
    pub fn collect(&mut self, env: &Env, outbox: &mut Outbox) {
        self.end_detached(env, outbox);
        self.schedule.collect_due(env.now.mono);
        self.schedule.collect_turns();
        self.tails.evict(env, &mut self.partitions);
    }

    /// Starts the checks of followers that serve readers, if they are due.
    pub fn check_followers(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        if !self.followers.take_due(env.now.mono) {
            return;
        }
        self.followers.partitions.retain(|id| {
            let Some(partition) = self.partitions.get_mut(id) else { return false };
            if partition.check_follower(env, outbox, raft) {
                self.schedule.dirty.insert(*id);
            }
            partition.follower_reads.is_some()
        });
    }

    /// Whether any replica is in doubt, has departed or is being set aside.
    #[inline]
    pub fn has_unsound(&self) -> bool {
        self.doubts.deadline().is_some() || !self.departing.is_empty() || self.set_aside.is_busy()
    }

    /// Checks the replicas in doubt, if that is due.
    pub fn check_doubts(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        if self.doubts.deadline().is_some_and(|at| at <= env.now.mono) {
            let replicas = Health { partitions: &self.partitions, groups: &self.groups, set_aside: &self.set_aside };
            self.doubts.check(env, outbox, raft, replicas);
        }
    }

    #[inline]
    pub fn end_detached(&mut self, env: &Env, outbox: &mut Outbox) {
        if !self.detached.is_empty() {
            let detached = std::mem::take(&mut self.detached);
            let visited = self.partitions.for_each_in_use(|one| one.sessions_detached(env, outbox, &detached));
            outbox.metrics.partition.maintained += visited as u64;
            self.schedule_awake(Partition::has_runnable_service);
        }
    }

    /// Proposes the requests that arrived in this round.
    #[inline]
    pub fn propose(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        // Otherwise the partitions with other requests would use up the credit, out of turn.
        if raft.device.is_pacing() {
            self.propose_publishes(env, outbox, raft);
        }
        for id in self.schedule.dirty.sorted() {
            self.partitions.get_mut(id).into_iter().for_each(|partition| partition.begin_round(env, outbox, raft));
        }
        self.propose_publishes(env, outbox, raft);
    }

    pub fn has_publishes(&self) -> bool {
        !self.schedule.publishing.is_empty()
    }

    /// These partitions are visited again when the publishes are applied or flushed, and now only if they are blocked.
    /// Otherwise a lone record would cost several visits.
    #[inline]
    pub fn propose_publishes(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        if self.schedule.publishing.is_empty() {
            return;
        }
        let mut publishing = self.schedule.publishing.take();
        if raft.device.is_pacing() {
            publishing.sort_by_cached_key(|id| self.partitions.get(id)?.stream.pipeline.waiting_since());
        }
        for id in publishing {
            let Some(partition) = self.partitions.get_mut(&id) else { continue };
            partition.with_stream(env, outbox, raft, StreamService::propose);
            if partition.waits_for_journal(raft) {
                self.schedule.until_written.insert(id);
            } else if partition.is_held_up(env, raft) {
                self.schedule.dirty.insert(id);
            }
        }
    }

    /// A journal write has ended, so the publishes that waited for it can be proposed.
    #[inline]
    pub fn journal_written(&mut self) {
        if !self.schedule.until_written.is_empty() {
            self.schedule.publishing.extend(self.schedule.until_written.take());
        }
    }

    /// Handles an event of a partition's Raft group.
    pub fn event(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        id: PartitionId,
        event: Event,
        is_stopping: bool,
    ) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return impossible("a Raft group has no partition");
        };
        let is_of_batches = matches!(event, Event::Persisted { .. } | Event::Committed { .. });
        // With many partitions, a visit per record would nearly always find nothing to do.
        let may_wait = is_of_batches && !is_stopping && partition.files.flush_deadline(&partition.log).is_some();
        match event {
            Event::Persisted { index, .. } => partition.persisted(env, outbox, raft, index),
            Event::Committed { entries, .. } => partition.committed(env, outbox, raft, entries),
            Event::Serving { term, .. } => partition.serving(env, outbox, raft, term),
            Event::SteppedDown { .. } => partition.stepped_down(env, outbox, raft),
            // The service acts on these in its round.
            Event::TransferDeferred { .. } | Event::TransferAborted { .. } => {}
            Event::SnapshotNeeded { to, .. } => {
                partition.sender.snapshot_wanted(env, outbox, raft, &partition.replica, to)
            }
            Event::Restored { base, .. } => partition.restored(env, outbox, raft, base),
            Event::Damaged { damage, .. } => {
                contradiction::damaged(env, outbox, raft, &mut self.set_aside, partition, damage)
            }
        }
        // The commit has freed capacity for waiting publishes.
        if is_of_batches && partition.stream.may_propose(raft, &partition.replica) {
            self.schedule.publishing.insert(id);
        }
        if !(may_wait && partition.defer_to_flush(env, raft, &mut self.tails)) {
            self.schedule.dirty.insert(id);
        }
    }

    /// Passes a result to its partition, on whichever shard that is now.
    pub fn complete(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, id: PartitionId, result: Completion) {
        if self.partitions.contains_key(&id) {
            self.with(id, |partition| result.apply(env, outbox, raft, partition));
        } else if outbox.is_local(id) || env.view.deleted_topics().contains(id.topic.0) {
            result.discard(outbox);
        } else {
            outbox.send_to(Movable::Partition(id), Message::Completed(id, Box::new(result)));
        }
    }

    /// Whether a follower has to apply its entries, or to free disk space, before it takes more.
    pub fn is_congested(&self, env: &Env, group: GroupId) -> bool {
        self.partition_of(group)
            .and_then(|id| self.partitions.get(&id))
            .is_some_and(|one| one.unapplied.is_full() || one.spares_disk(env))
    }

    /// The fences to report to the controller.
    #[inline]
    pub fn fences_to_report(&mut self, now: MonoTime) -> Vec<(PartitionId, Fence)> {
        let mut fences = Vec::new();
        for id in self.schedule.dirty.sorted() {
            if let Some(Partition { stream, replica, .. }) = self.partitions.get_mut(id)
                && let Some(fence) = stream.fencing.next_report(replica, now)
            {
                fences.push((*id, fence));
            }
        }
        fences
    }

    /// Serves readers and maintains the partitions in the round.
    #[inline]
    pub fn maintain(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_draining: bool) {
        outbox.metrics.partition.maintained += self.schedule.dirty.sorted().len() as u64;
        for id in self.schedule.dirty.sorted() {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            partition.run_readers(env, outbox, raft, &mut self.inspection);
            partition.run_service(env, outbox, raft, is_draining);
            partition.maintain(env, outbox, raft, &mut self.tails, is_draining);
        }
    }

    /// Ends the round. A partition that still has work stays in the next one.
    #[inline]
    pub fn reschedule(&mut self, env: &Env, raft: &Raft) {
        let mut dirty = std::mem::take(&mut self.schedule.dirty);
        dirty.retain(|&id| {
            let Some(mut partition) = self.partitions.get(&id) else { return false };
            if partition.schedule.is_quiet() && !partition.replica.has_peers() {
                self.partitions.try_dormancy(env, raft, id);
                partition = self.partitions.get(&id).expect("it stays in the table");
            }
            self.schedule.set_due(id, partition.deadline(env.now.mono));
            self.followers.partitions.extend(partition.follower_reads.is_some().then_some(id));
            // Long rounds cost thousands of leaders their leases, and polling all of them would keep the rounds long.
            if partition.lacks_lease {
                self.schedule.in_turn.insert(id);
            }
            let has_work = partition.is_runnable(raft);
            if !has_work && partition.waits_for_journal(raft) {
                self.schedule.until_written.insert(id);
            }
            has_work
        });
        self.schedule.dirty = dirty;
        // What has used up a paced round's credit may not have started a write.
        if raft.device.is_pacing() && raft.writing == [None; 2] {
            self.journal_written();
        }
    }

    #[inline]
    pub fn deadline(&self) -> Option<MonoTime> {
        self.tails.deadline().or_else(|| self.schedule.deadline())
    }

    /// The partitions that this shard leads.
    pub fn led(&self) -> impl Iterator<Item = (PartitionId, Term)> {
        self.partitions.iter().filter_map(|(id, partition)| Some((*id, partition.leads_in()?)))
    }

    /// Requests that were sent to this node may have been lost.
    pub fn link_changed(&mut self, node: NodeId) {
        self.partitions.for_each_awake(|partition| partition.receiver.lost_source(node));
    }

    pub fn describe(&self, env: &Env, raft: &Raft, view: &ClusterView, id: PartitionId) -> proto::PartitionDescription {
        match self.partitions.get(&id) {
            Some(partition) => partition.describe(env, raft),
            None if view.assignment(id).is_some_and(|assignment| assignment.replica_on(env.node.node).is_none()) => {
                let message = format!("partition {id} has no known leader; {NO_LEADER_ADVICE}");
                undescribed(view, id, &Error::new(ErrorKind::LeaderUnknown, message))
            }
            None => undescribed(view, id, &Error::new(ErrorKind::Recovering, format!("partition {id} is not open"))),
        }
    }

    /// A finished journal write has put an entry's batches there.
    pub fn journaled(&mut self, env: &Env, group: GroupId, entry: JournaledEntry) {
        if let Some(partition) = self.groups.get(&group).and_then(|id| self.partitions.get_mut(id))
            && !partition.replica.durability.is_moving
        {
            partition.log.note_journaled(env, entry);
        }
    }

    pub fn health(&self) -> Health<'_> {
        Health { partitions: &self.partitions, groups: &self.groups, set_aside: &self.set_aside }
    }
}

/// The error for a partition that this shard does not have. Only a deletion is final: the next view may bring it.
fn not_here(view: &ClusterView, partition: PartitionId) -> Error {
    if view.deleted_topics().contains(partition.topic.0) {
        Error::new(ErrorKind::TopicNotFound, format!("the topic of partition {partition} was deleted"))
    } else {
        Error::new(ErrorKind::Recovering, format!("partition {partition} is being opened or moved; retry shortly"))
    }
}
