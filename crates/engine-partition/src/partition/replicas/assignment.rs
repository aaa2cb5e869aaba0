//! Replicas follow the view: recovered ones are opened, assigned ones created, and deleted ones removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_catalog::view::{Assignment, ClusterView, TopicView};
use lockgate_consensus::{Base, Configuration, ConsensusError, Nodes};
use lockgate_engine_base::api::output::FileQueue;
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::partition_directory;
use lockgate_engine_base::config::placement::shard_of;
use lockgate_engine_base::memory::pools::Pool;
use lockgate_engine_base::recovered::UNLESS_OTHERS_HAVE_IT;
use lockgate_engine_base::runtime::{Env, FileOwner, Outbox, Raft};
use lockgate_engine_log::log::segment_config;
use lockgate_engine_stream::State;
use lockgate_storage::disk::FileOp;
use lockgate_storage::journal::{JournalKind, Sequence, SuspectGroups};
use lockgate_storage::segment::Segments;
use lockgate_wire::{GroupId, PartitionId, ReplicaId};

use super::{DoubtWatch, Replicas};
use crate::partition::Partition;
use crate::partition::tails::Tails;
use crate::recovery::set_aside::SetAside;
use crate::recovery::{
    Leftover, RecoveredFiles, RecoveredPartition, RecoveredSuspect, Tag, files_do_not_go_with, not_in_journal,
    shard_file,
};

const DELETED_BY_LOST_CHANGE: &str = "its replica was deleted by a change that the recovered catalog has lost; if the \
                                      partition has no leader, run `lockgate cluster recover` or delete the topic";

/// A partition's topic and assignment in the view.
type Placed<'a> = (&'a Arc<TopicView>, &'a Arc<Assignment>);

impl Replicas {
    pub fn new(
        tail_bytes: u64,
        leftover: BTreeMap<PartitionId, Leftover>,
        suspect_groups: SuspectGroups,
        set_aside: SetAside,
        doubts: DoubtWatch,
    ) -> Self {
        Self {
            leftover,
            suspect_groups: Some(suspect_groups).filter(SuspectGroups::has_gap),
            set_aside,
            doubts,
            tails: Tails::new(tail_bytes),
            ..Self::default()
        }
    }

    /// Opens what recovery has found.
    pub fn open(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        partitions: Vec<RecoveredPartition>,
        suspects: Vec<RecoveredSuspect>,
    ) {
        for recovered in partitions {
            let mut partition = reopen(env, outbox, raft, recovered);
            self.doubts.opened(env, raft, &mut partition);
            self.add(partition);
        }
        for RecoveredSuspect { group, replica, partition, why } in suspects {
            raft.host.suspect(group, replica);
            if let Some(id) = partition {
                self.add(failed(env, outbox, raft, id, (group, replica), why.to_string()));
            }
        }
    }

    fn add(&mut self, partition: Partition) {
        let id = partition.id;
        self.groups.insert(partition.replica.group, id);
        self.partitions.insert(partition);
        self.schedule.dirty.insert(id);
    }

    /// Gives up what the census has assigned to other shards. Returns the groups of those replicas.
    pub fn follow_census(
        &mut self,
        env: &Env,
        outbox: &Outbox,
        removed: Arc<BTreeSet<(GroupId, ReplicaId)>>,
    ) -> Vec<(PartitionId, GroupId)> {
        self.removed = removed;
        self.leftover.retain(|id, _| outbox.is_local(*id));
        let foreign = Vec::from_iter(self.partitions.keys().copied().filter(|id| !outbox.is_local(*id)));
        foreign.into_iter().map(|id| (id, self.take_out(env, id).replica.group)).collect()
    }

    /// Hands a partition to another shard.
    pub fn take_out(&mut self, env: &Env, id: PartitionId) -> Box<Partition> {
        let partition = self.partitions.remove(&id).expect("only a partition of this shard leaves it");
        self.groups.remove(&partition.replica.group);
        self.schedule.set_due(id, None);
        self.partitions_changed(env);
        partition
    }

    /// Takes over another shard's partition, which may have missed views.
    pub fn take_in(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, partition: Partition) {
        let id = partition.id;
        let is_deleted = env.view.is_deleted(partition.replica.group);
        self.add(partition);
        if is_deleted {
            self.delete(env, outbox, raft, id);
        } else if let Some(placed) = env.view.topic(id.topic).zip(env.view.assignment(id)) {
            self.assign(env, outbox, raft, &env.view, placed, (env.view.begun_before, false));
        }
        self.partitions_changed(env);
    }

    /// Applies a view, visiting only the changed topics. After `has_drained`, the journals accept nothing more.
    pub fn apply_view(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
        before: &ClusterView,
        has_drained: bool,
    ) {
        // Everything in the first view may have existed before this start.
        let existed = if before.is_initialised() { view.begun_before } else { ReplicaId(u64::MAX) };
        // Decisions are postponed while a view may be stale, so all are made again.
        let none = ClusterView::default();
        let since = if before.presumed.is_some() || view.presumed.is_some() { &none } else { before };
        let mut has_changed = false;
        for topic in view.changed_topics(since) {
            has_changed = true;
            for assignment in &topic.partitions {
                self.assign(env, outbox, raft, view, (topic, assignment), (existed, has_drained));
            }
        }
        view.presumed.iter().for_each(|presumed| self.presume_fences(presumed));
        if !has_changed && std::ptr::eq(view.deleted_topics(), since.deleted_topics()) {
            return;
        }
        let in_deleted_topics = view.deleted_partitions(since).flat_map(|ids| {
            self.partitions.range(*ids.start()..).take_while(move |(id, _)| *id <= ids.end()).map(|(_, one)| one)
        });
        let deleted = self.partitions.awake().chain(in_deleted_topics).filter(|one| view.is_deleted(one.replica.group));
        for id in BTreeSet::from_iter(deleted.map(|partition| partition.id)) {
            self.delete(env, outbox, raft, id);
        }
        // Suspects whose partition was unknown.
        let suspects: Vec<GroupId> = raft.host.suspects().filter(|group| view.is_deleted(*group)).collect();
        suspects.into_iter().for_each(|group| raft.host.remove(group));
        self.fences.retain(|group, _| self.groups.contains_key(group));
        if !env.is_behind {
            self.suspect_groups = None;
            self.remove_strays(env, outbox, raft, view);
        }
        // Directories that a crash left behind after a deletion. One without a tombstone is never touched.
        let orphans = self.leftover.extract_if(.., |id, _| view.deleted_topics().contains(id.topic.0));
        orphans.for_each(|(id, _)| remove_directory(outbox, id));
        self.partitions_changed(env);
    }

    fn partitions_changed(&mut self, env: &Env) {
        self.sync_interval_ms =
            self.partitions.awake().filter_map(|partition| partition.replica.durability.sync_interval_ms()).min();
        self.share_tail(env);
    }

    /// Divides the memory for log tails evenly. Partitions above their share release the excess.
    pub(super) fn share_tail(&mut self, env: &Env) {
        let on_shard = self.partitions.len().max(1);
        let on_node = env.view.load(env.node.node).held.max(on_shard);
        let share = (env.node.limits.tail_bytes_per_shard / on_shard as u64)
            .min(2 * env.memory().floor(Pool::Logs) / on_node as u64);
        if share < self.tails.share_bytes {
            self.schedule_awake(|partition| partition.log.tail_bytes() > share);
        }
        self.tails.share_bytes = share;
    }

    /// Replicas up to `existed` may have been started by an earlier process.
    fn assign(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
        (topic, assignment): Placed<'_>,
        (existed, has_drained): (ReplicaId, bool),
    ) {
        let id = assignment.partition;
        let group = assignment.group;
        if outbox.locations.of(id) != env.shard {
            return;
        }
        self.fences.extend(assignment.recovery.map(|recovery| (group, recovery)));
        let Some(replica) = assignment.replica_on(env.node.node) else {
            return self.note_departure(raft, view, assignment);
        };
        let Some(partition) = self.partitions.get_mut(&id) else {
            // The catalog that this process started with may be older than what the previous one knew.
            if self.removed.contains(&(group, replica)) {
                // Or a recovery has undone the removal. The others then have to learn that this replica is gone.
                if view.epoch > 0 && !env.is_behind && !has_drained {
                    self.add_failed(env, outbox, raft, (topic, assignment), replica, DELETED_BY_LOST_CHANGE.into());
                }
                return;
            }
            if !has_drained {
                return self.create(env, outbox, raft, (topic, assignment), replica, replica <= existed);
            }
            // The next start creates it. Other shards may still send requests.
            let mut partition = empty(id, (group, replica));
            partition.replica.shut();
            return self.add(partition);
        };
        // The journal lost every record of this replica, and has only a predecessor's. It must be replaced rather than
        // start empty, since it may have voted and acknowledged records.
        let is_missing = partition.replica.id < replica && replica <= existed;
        // Checked last: a damaged journal can have thousands of suspects.
        if is_missing && (partition.replica.has_lost_data() || raft.host.suspects().any(|suspect| suspect == group)) {
            raft.host.suspect(group, replica);
            partition.replica.stand_for(replica);
        }
        // No leader exists that could address the new replica.
        if partition.replica.id < replica && assignment.restarts_with(replica) {
            self.departing.insert(id);
        }
        if partition.replica.is_outdated(env, topic, assignment) {
            partition.place(env, outbox, raft, assignment.clone(), topic.clone());
            self.schedule.dirty.insert(id);
        }
    }

    /// Handles an assigned replica of which nothing was recovered: it is new, or it may be lost.
    fn create(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        (topic, assignment): Placed<'_>,
        replica: ReplicaId,
        may_be_lost: bool,
    ) {
        let id = assignment.partition;
        let group = assignment.group;
        let why = if may_be_lost
            && self.suspect_groups.as_ref().is_some_and(|suspect_groups| suspect_groups.is_suspect(group))
        {
            raft.host.suspect(group, replica);
            not_in_journal()
        } else if may_be_lost && env.is_behind {
            // A newer view may have removed it after it voted, and some of its files may remain. The journal records
            // that only until the record's file is released.
            return;
        } else if self.leftover.get(&id).is_none_or(|leftover| !leftover.has_data) {
            self.start_empty(env, outbox, raft, topic, assignment, replica);
            if may_be_lost && assignment.founders.contains(&replica) {
                self.doubts.restarted_empty(env, raft, group);
            }
            return;
        } else if self.removed.range((group, ReplicaId(0))..(group, replica)).next().is_some() {
            // Whether the successor has since started and been lost is unknown.
            let remedy = match assignment.restarts_with(replica) && assignment.replicas.len() == 1 {
                true => "run `lockgate cluster recover --give-up` for it again",
                false => "no action is needed, the data is copied from peers",
            };
            format!("the previous process exited while removing the files of an older replica; {remedy}")
        } else {
            format!(
                "it has segments, but the journal has no record of it: the shard's journal was lost or emptied, or \
                 the removal of an older replica was interrupted; {UNLESS_OTHERS_HAVE_IT} restore it from a backup, or delete the topic"
            )
        };
        self.add_failed(env, outbox, raft, (topic, assignment), replica, why);
    }

    fn add_failed(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        (topic, assignment): Placed<'_>,
        replica: ReplicaId,
        why: String,
    ) {
        let mut partition = failed(env, outbox, raft, assignment.partition, (assignment.group, replica), why);
        // With its assignment it can be replaced at once, and can tell clients whether other replicas exist.
        partition.place(env, outbox, raft, assignment.clone(), topic.clone());
        self.add(partition);
    }

    pub(super) fn start_empty(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        topic: &Arc<TopicView>,
        assignment: &Arc<Assignment>,
        replica: ReplicaId,
    ) {
        let id = assignment.partition;
        let group = assignment.group;
        // A directory created before a crash now belongs to this replica.
        self.leftover.remove(&id);
        // For a suspect predecessor, the journals would keep every file.
        raft.host.remove(group);
        let (segments, mut make) = Segments::create(segment_config(id, topic.config.segment_bytes));
        make.extend((shard_of(id, env.node.shards) != env.shard).then(|| shard_file::write(&env.node, id, env.shard)));
        let mut partition = Partition::new(id, (group, replica), segments, State::default());
        partition.files.create_directory(env, outbox, raft, make);
        let tag = Tag { partition: id, generation: assignment.generation, is_moving: false }.encode();
        // `place` selects the topic's journal before anything is written.
        let started = if assignment.replicas.len() == 1 && assignment.founders == [replica] {
            raft.host.bootstrap(group, replica, tag, JournalKind::Synced)
        } else {
            partition.replica.follow();
            let nodes: Nodes = assignment.replicas.iter().map(|placed| (placed.replica, placed.node)).collect();
            let first = Configuration { voters: assignment.founders.clone(), ..Configuration::default() };
            raft.host.join((group, replica), first, &nodes, tag, JournalKind::Synced)
        };
        if let Err(error) = started {
            partition.fail(env, outbox, raft, error.to_string());
        }
        // An AMQP client waits for the leader in every declaration.
        let is_new = assignment.generation.0 == 1 && assignment.replicas.len() > 1;
        if topic.amqp.is_some() && is_new && assignment.preferred_leader == env.node.node {
            raft.host.hasten_election(group);
        }
        partition.place(env, outbox, raft, assignment.clone(), topic.clone());
        self.add(partition);
    }

    /// The topic was deleted: the replica, its readers and its files go.
    fn delete(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, id: PartitionId) {
        let Some(mut partition) = self.partitions.remove(&id) else {
            return impossible("the partition to delete is not on this shard");
        };
        partition.deleted(env, outbox, raft);
        self.set_aside.forget(id);
        self.groups.remove(&partition.replica.group);
        raft.host.remove(partition.replica.group);
        self.deleted.push((id, None));
    }

    /// Removes the files of deleted and replaced replicas once the journal durably records their removal; a restart
    /// would otherwise find them missing. After a journal failure, the next start does it. Call this after starting
    /// the journals' writes.
    #[inline]
    pub fn remove_deleted(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        if self.deleted.is_empty() || raft.host.has_unwritten_removals() {
            return;
        }
        let journal = &raft.journals.synced;
        let last = Sequence(journal.next_sequence().0 - 1);
        let synced = journal.synced_sequence();
        // On a full disk, the journal may be waiting for the very space that these files occupy.
        let needs_space = journal.is_full() && journal.poison().is_none() && !raft.is_writing(JournalKind::Synced);
        let removable = self.deleted.extract_if(.., |(_, needed)| *needed.get_or_insert(last) <= synced || needs_space);
        for (id, _) in removable {
            match self.partitions.get_mut(&id) {
                // Its successor is waiting for this.
                Some(old) => old.files.clear_directory(env, outbox, raft, id),
                None => remove_directory(outbox, id),
            }
        }
    }
}

fn reopen(env: &Env, outbox: &mut Outbox, raft: &mut Raft, recovered: RecoveredPartition) -> Partition {
    let RecoveredPartition { tag, group, files, is_marked, is_copied, found, replay } = recovered;
    let id = tag.partition;
    let ids = (group.group, group.replica);
    let RecoveredFiles { segments, state, account, checkpoints, make, applied } = match files {
        Ok(files) => files,
        Err(why) => {
            raft.host.hold(group);
            let mut partition = empty(id, ids);
            match why.disk() {
                // The next start may succeed.
                Some(_) => partition.fail(env, outbox, raft, why.to_string()),
                None => partition.fail_permanently(env, outbox, raft, why.to_string()),
            }
            return partition;
        }
    };
    let mut partition = Partition::new(id, ids, segments, state);
    partition.files.checkpoints.found_checkpoints(checkpoints, &partition.state);
    partition.memory.adopt(account, replay);
    partition.stream.loss.found = found;
    if !make.is_empty() {
        partition.files.create_directory(env, outbox, raft, make);
    }
    if is_marked {
        partition.replica.durability.found_mark();
    }
    if is_copied {
        partition.receiver.found_copying();
    }
    // If the journal does not reach back to the files, the gap can never be checkpointed, and must not keep the journal
    // full for all other partitions. Files without a checkpoint are not behind the base that every group starts from.
    if applied.0.max(Base::default().index) < group.base.index && group.check(applied.0, applied.1).is_ok() {
        partition.files.checkpoints.found_behind_base();
    }

    // The view supplies the other replicas' nodes.
    match raft.host.rejoin(group, &Nodes::new(), applied, JournalKind::Synced) {
        Ok(()) if raft.host.configuration(ids.0).is_some_and(|members| members.is_only(ids.1)) => {}
        Ok(()) => partition.replica.follow(),
        // The next start may succeed.
        Err(error @ ConsensusError::Poisoned) => partition.fail(env, outbox, raft, error.to_string()),
        Err(error) => partition.fail_permanently(env, outbox, raft, files_do_not_go_with(&error)),
    }
    if tag.is_moving {
        raft.host.retag(ids.0, Tag { is_moving: false, ..tag }.encode(), &mut raft.journals);
    }
    partition
}

/// A partition that does not serve, and leaves its files untouched.
fn failed(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    id: PartitionId,
    ids: (GroupId, ReplicaId),
    why: String,
) -> Partition {
    let mut partition = empty(id, ids);
    partition.fail_permanently(env, outbox, raft, why);
    partition
}

fn empty(id: PartitionId, ids: (GroupId, ReplicaId)) -> Partition {
    let (nothing, _) = Segments::create(segment_config(id, SEGMENT_BYTES_DEFAULT));
    Partition::new(id, ids, nothing, State::default())
}

pub(super) fn remove_directory(outbox: &mut Outbox, id: PartitionId) {
    outbox.file(FileQueue::Background, FileOwner::Deletion, FileOp::RemoveDirectory { path: partition_directory(id) });
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::{Catalog, Command, TopicKind};
    use lockgate_consensus::Host;
    use lockgate_engine_base::config::limits::Limits;
    use lockgate_engine_base::config::placement::METADATA_SHARD;
    use lockgate_engine_base::config::resume_key::ResumeKey;
    use lockgate_engine_base::config::{AccessSettings, JournalSettings, NodeConfig, ScrubSettings};
    use lockgate_storage::disk::memory::MemoryDisk;
    use lockgate_storage::journal::{JournalWriter, Journals};
    use lockgate_wire::{LogIndex, MonoTime, NodeId, Now, Uid, WallMs};

    use super::*;
    use crate::recovery::recover;

    #[test]
    fn for_no_replica_of_a_group_in_which_a_newer_one_begins_do_the_journals_keep_everything() {
        let node = NodeConfig {
            node: NodeId(1),
            cluster: Uid([7; 16]),
            shards: 1,
            journals: 0,
            incarnation: 1,
            boot: 0,
            journal: JournalSettings::default(),
            scrub: ScrubSettings::default(),
            limits: Limits::default(),
            resume_key: ResumeKey::new([7; 32]),
            access: AccessSettings::default(),
            peers: None,
            version: "test".into(),
            log_level: "info",
            pre_drain_ms: 0,
            origins: BTreeMap::new(),
        };
        let mut catalog = Catalog::default();
        let time = WallMs(1);
        let init = Command::InitCluster { cluster_id: node.cluster, node: node.node, defaults_version: 0, time };
        let create = Command::CreateTopic {
            name: "orders".into(),
            kind: TopicKind::Stream,
            partitions: 1,
            replication_factor: 1,
            settings: BTreeMap::new(),
            placement: vec![vec![node.node]],
            time,
            is_manual: false,
        };
        catalog.apply(LogIndex(2), &init).unwrap();
        catalog.apply(LogIndex(3), &create).unwrap();
        let view = catalog.view();
        let topic = view.topics().next().unwrap();
        let assignment = &topic.partitions[0];

        let recovered = recover(&MemoryDisk::new(), &node, METADATA_SHARD, &Default::default()).unwrap();
        let now = Now { mono: MonoTime(1_000), wall: time };
        let journals = Journals {
            synced: JournalWriter::new(node.journal(METADATA_SHARD, JournalKind::Synced), recovered.synced),
            buffered: JournalWriter::new(node.journal(METADATA_SHARD, JournalKind::Buffered), recovered.buffered),
        };
        let env = Env::new(Arc::new(node), Default::default(), METADATA_SHARD, now);
        let mut outbox = Outbox::new(&env);
        let mut raft = Raft::new(Host::new(1), journals, env.now.mono);
        let old = assignment.replicas[0].replica;
        raft.host.suspect(assignment.group, old);
        Replicas::default().start_empty(&env, &mut outbox, &mut raft, topic, assignment, ReplicaId(old.0 + 1));
        assert_eq!(raft.host.suspects().count(), 0);
    }
}
