//! From the view to replicas: what this shard has to open, to change, to delete.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::Catalog;
use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_catalog::view::{Assignment, ClusterView, TopicView, catalog_replica_parts};
use lockgate_consensus::{Configuration, ConsensusError, Nodes};
use lockgate_storage::disk::FileOp;
use lockgate_storage::journal::{JournalKind, Sequence};
use lockgate_storage::segment::Segments;
use lockgate_wire::{GroupId, LogIndex, NodeId, PartitionId, ReplicaId, TopicId};

use super::Shard;
use crate::config::partition_directory;
use crate::controller::{Controller, METADATA_GROUP, METADATA_SHARD, metadata_replica};
use crate::core::FileOwner;
use crate::limits::CLOCK_AHEAD_MS;
use crate::mesh::Message;
use crate::output::{Lane, Level, Output};
use crate::partition::Partition;
use crate::partition::state::State;
use crate::peers::{Peers, Presumed};
use crate::recovery::{
    LostCatalog, RecoveredFiles, RecoveredMetadata, RecoveredPartition, RecoveredSuspect, Tag, segment_config,
};
use crate::refusals::{UNLESS_OTHERS_HAVE_IT, files_do_not_go_with, not_in_journal};
use crate::route::shard_of;

impl Shard {
    /// Opens what was recovered.
    pub(super) fn open(
        &mut self,
        (metadata, lost): (Option<RecoveredMetadata>, Option<LostCatalog>),
        partitions: Vec<RecoveredPartition>,
        suspects: Vec<RecoveredSuspect>,
    ) {
        if self.core.shard == METADATA_SHARD {
            match lost {
                Some(lost) => self.open_lost_catalog(&lost),
                None => self.open_metadata(metadata),
            }
        }
        for recovered in partitions {
            let RecoveredPartition { tag, group, files, is_marked, is_copied, found } = recovered;
            let (id, ids) = (tag.partition, (group.group, group.replica));
            let partition = match files {
                Ok(RecoveredFiles { segments, state, checkpoints, make, applied }) => {
                    let mut partition = Partition::new(id, ids, segments, state);
                    partition.found_checkpoints(checkpoints);
                    partition.found_at_start(found);
                    if !make.is_empty() {
                        partition.make_directory(&mut self.core, make);
                    }
                    if is_marked {
                        partition.found_mark();
                    }
                    if is_copied {
                        partition.found_copying();
                    }
                    // Where the journal does not reach back to what the files have, nobody can write down what is left between them: it must
                    // not keep the journal full for all others.
                    if applied.0 < group.base.index && group.check(applied.0, applied.1).is_ok() {
                        partition.found_behind_base();
                    }
                    let is_sole = group.configuration.is_sole();
                    // Where its others are is in the view.
                    match self.core.host.rejoin(group, &Nodes::new(), applied, JournalKind::Synced) {
                        Ok(()) if is_sole => {}
                        Ok(()) => partition.follow(),
                        Err(error) => match error {
                            // The next start may be better off.
                            ConsensusError::Poisoned => partition.fail(&mut self.core, error.to_string()),
                            error => partition.fail_for_good(&mut self.core, files_do_not_go_with(&error)),
                        },
                    }
                    partition
                }
                Err(why) => {
                    self.core.host.hold(group);
                    let mut partition = empty(id, ids);
                    match why.disk() {
                        // The next start may be better off.
                        Some(_) => partition.fail(&mut self.core, why.to_string()),
                        None => partition.fail_for_good(&mut self.core, why.to_string()),
                    }
                    partition
                }
            };
            self.add(ids.0, partition);
        }
        for RecoveredSuspect { group, replica, partition, why } in suspects {
            self.core.host.suspect(group, replica);
            if let Some(id) = partition {
                let partition = self.refused(id, (group, replica), why.to_string());
                self.add(group, partition);
            }
        }
    }

    /// A partition that does not serve, and touches nothing that is there of it.
    fn refused(&mut self, id: PartitionId, ids: (GroupId, ReplicaId), why: String) -> Partition {
        let mut partition = empty(id, ids);
        partition.fail_for_good(&mut self.core, why);
        partition
    }

    fn open_metadata(&mut self, metadata: Option<RecoveredMetadata>) {
        let node = self.core.node.clone();
        let has_others = node.shares_catalog();
        let result = match metadata {
            Some(recovered) => {
                let (replica, since) = (recovered.group.replica, catalog_replica_parts(recovered.group.replica).1);
                // A log that ends before this replica got its id still names disks and replicas that were given up since.
                let is_of_use = |presumed: &Presumed| presumed.view.is_initialised() && presumed.end.0 >= since;
                let presumed = Some(recovered.presumed()).filter(is_of_use);
                let RecoveredMetadata { group, catalog, applied, checkpoints } = recovered;
                let mut controller = Controller::new(&node, replica, catalog, applied, checkpoints);
                controller.began_with(presumed.as_ref().map_or(ReplicaId(0), |presumed| presumed.last_replica));
                if let Some(peers) = &mut self.peers {
                    peers.presume(presumed);
                    peers.applied(applied);
                }
                if applied.0 < group.base.index {
                    controller.found_behind_base();
                }
                if has_others {
                    controller.follow(group.commit.max(since));
                }
                // Nobody may have lived to make it, or the disk had no room.
                controller.make_directory(&mut self.core);
                self.controller = Some(controller);
                let nodes = self.founders().into_iter().chain(places(&group.configuration)).collect();
                self.core.host.rejoin(group, &nodes, applied, JournalKind::Synced)
            }
            None => {
                let replica = metadata_replica(&node);
                let mut controller =
                    Controller::new(&node, replica, Catalog::default(), Default::default(), Vec::new());
                controller.make_directory(&mut self.core);
                if has_others {
                    controller.follow(LogIndex(0));
                }
                self.controller = Some(controller);
                if has_others {
                    let message = "there is nothing of the catalog here: it begins once every node in cluster.nodes is there and has \
                                   nothing of it either, or it comes from those that have it";
                    self.core.log(Level::Info, message);
                    Ok(())
                } else {
                    self.core.host.bootstrap(METADATA_GROUP, replica, bytes::Bytes::new(), JournalKind::Synced)
                }
            }
        };
        if let Err(error) = result {
            self.core.log(Level::Error, format!("the catalog cannot be opened: {error}"));
        }
    }

    /// What there is of the catalog is not relied on: it comes anew from the others.
    fn open_lost_catalog(&mut self, LostCatalog { replicas, why }: &LostCatalog) {
        let message = format!(
            "this node has lost something of the catalog, and takes it in anew from the others; nothing needs to be done. What was \
             found: {why}"
        );
        self.core.log(Level::Error, message);
        let node = self.core.node.clone();
        let newest = replicas.last().copied().unwrap_or(metadata_replica(&node));
        let mut controller = Controller::new(&node, newest, Catalog::default(), Default::default(), Vec::new());
        controller.lose(&mut self.core);
        self.controller = Some(controller);
        replicas.iter().for_each(|replica| self.core.host.suspect(METADATA_GROUP, *replica));
    }

    /// Where the catalog's first replicas are: each of the first nodes has one under its own number.
    fn founders(&self) -> Nodes {
        let nodes = self.core.node.peers.iter().flat_map(|peers| peers.nodes.keys());
        nodes.map(|node| (ReplicaId(node.0.into()), *node)).collect()
    }

    /// Begins a replica of the catalog where there is nothing of it.
    pub(super) fn join_catalog(&mut self, replica: ReplicaId) -> Result<(), ConsensusError> {
        let nodes = self.founders();
        let first = Configuration { voters: nodes.keys().copied().collect(), ..Configuration::default() };
        self.core.host.join((METADATA_GROUP, replica), first, &nodes, bytes::Bytes::new(), JournalKind::Synced)
    }

    fn add(&mut self, group: GroupId, partition: Partition) {
        let id = partition.id;
        self.groups.insert(group, id);
        self.partitions.insert(id, partition);
        self.dirty.insert(id);
    }

    /// Every partition may keep the same part of the memory for the ends of logs, and gives up what is above it.
    fn share_tail(&mut self) {
        let partitions = self.partitions.len().max(1) as u64;
        let share = self.core.node.limits.tail_bytes_per_shard / partitions;
        if share < self.core.tail_share_bytes {
            let above = self.partitions.iter().filter(|(_, partition)| partition.tail_bytes() > share);
            self.dirty.extend(above.map(|(id, _)| *id));
        }
        self.core.tail_share_bytes = share;
    }

    /// Gives a new view of the catalog to this shard and all others.
    pub(super) fn publish_view(&mut self) {
        let presumed = self.peers.as_ref().and_then(Peers::presumed_view);
        if let Some(view) = self.controller.as_mut().and_then(|controller| controller.new_view(presumed)) {
            self.core.out.push(Output::View(view.clone()));
            self.take_view(view);
            self.advance_groups();
        }
    }

    /// Takes a view. An older one than the newest is nothing.
    pub(super) fn take_view(&mut self, view: Arc<ClusterView>) {
        if view.version < self.view.version {
            return;
        }
        self.take_settings(&view);
        self.core.is_behind = view.presumed.is_some();
        // What the first view has was there before, as far as anybody knows.
        let begun_before = if self.view.is_initialised() { view.begun_before } else { ReplicaId(u64::MAX) };
        for topic in view.topics() {
            for assignment in &topic.partitions {
                self.take_assignment(topic, assignment, begun_before);
            }
        }
        let deleted: Vec<PartitionId> = self
            .partitions
            .iter()
            .filter(|(_, partition)| view.is_deleted(partition.group))
            .map(|(id, _)| *id)
            .collect();
        for id in deleted {
            self.delete(id);
        }
        // Whose partition nobody knew.
        let suspects: Vec<GroupId> = self.core.host.suspects().filter(|group| view.is_deleted(*group)).collect();
        suspects.into_iter().for_each(|group| self.core.host.remove(group));
        if !self.core.is_behind {
            self.doubts = None;
        }
        // Directories that a crash left behind after their topic's deletion. One without a tombstone is never touched.
        let leftover = std::mem::take(&mut self.leftover);
        let (gone, kept) = leftover.into_iter().partition(|(id, _)| view.deleted_topics().contains(id.topic.0));
        self.leftover = kept;
        let gone: BTreeMap<PartitionId, bool> = gone;
        gone.into_keys().for_each(|id| self.remove_directory(id));
        self.sync_interval_ms = self.partitions.values().filter_map(Partition::sync_interval_ms).min();
        // A shorter interval does not wait out a longer one.
        self.buffered_sync.not_after(self.next_sync());
        self.share_tail();
        if self.core.shard == METADATA_SHARD {
            let growing = view.topics().filter(|topic| topic.growing().is_some()).count();
            self.core.metrics.topics_growing = growing as u64;
        }
        self.unreported_view = Some(view.version);
        // One that this view does not have yet may be in the next.
        self.leaders.keep(|partition| !view.deleted_topics().contains(partition.topic.0));
        let before = std::mem::replace(&mut self.view, view);
        if before.access != self.view.access {
            self.take_access();
        }
        self.tell_who_is_asked();
        self.locate_catalog();
        if !Arc::ptr_eq(&before.nodes, &self.view.nodes) {
            self.check_peers_again();
        }
        self.tell_readers_of_partitions(&before);
    }

    /// Whoever reads a topic is told of partitions that it has now and did not have `before`.
    fn tell_readers_of_partitions(&mut self, before: &ClusterView) {
        let is_grown = |topic: &&Arc<TopicView>| {
            before.topic(topic.id).is_some_and(|old| old.partitioning_version < topic.partitioning_version)
        };
        let grown: Vec<TopicId> = self.view.topics().filter(is_grown).map(|topic| topic.id).collect();
        for topic in grown {
            for connection in self.sessions.readers_of(topic) {
                self.tell_of_partitions(connection, topic);
            }
        }
    }

    /// Tells the controller of fences that are up, and has it open the partitions that waited for the last one.
    pub(super) fn tell_of_fences(&mut self) {
        let now = self.core.now.mono;
        let fences = self.dirty.iter().filter_map(|id| Some((*id, self.partitions.get_mut(id)?.fence_to_tell(now)?)));
        for (partition, fence) in fences.collect::<Vec<_>>() {
            self.tell_controller_of_fence(partition, fence);
        }
        if self.controller.as_mut().is_some_and(|controller| controller.open_partitions(&mut self.core)) {
            self.advance_groups();
        }
    }

    fn take_assignment(&mut self, topic: &Arc<TopicView>, assignment: &Arc<Assignment>, begun_before: ReplicaId) {
        let (id, group) = (assignment.partition, assignment.group);
        let Some(replica) = assignment.replica_on(self.core.node.node) else { return };
        if shard_of(id, self.core.node.shards) != self.core.shard {
            return;
        }
        match self.partitions.get_mut(&id) {
            Some(partition) => {
                // The journal lost all that it had of this one, and what it has is of one before. That one has to be replaced too, and must
                // not begin again with nothing: it may have voted and confirmed records.
                let is_lost = partition.replica() < replica && replica <= begun_before;
                // Asked last: where a journal is damaged, thousands may be suspects.
                let has_lost =
                    || partition.has_lost_something() || self.core.host.suspects().any(|suspect| suspect == group);
                if is_lost && has_lost() {
                    self.core.host.suspect(group, replica);
                    partition.stand_for(replica);
                }
                if partition.is_news(&self.core, topic) {
                    partition.place(&mut self.core, assignment.clone(), topic.clone());
                    self.dirty.insert(id);
                }
            }
            None => self.make(topic, assignment, replica, replica <= begun_before),
        }
    }

    /// A partition of which nothing is here: it never was, or it may be lost.
    fn make(&mut self, topic: &Arc<TopicView>, assignment: &Arc<Assignment>, replica: ReplicaId, may_be_lost: bool) {
        let (id, group) = (assignment.partition, assignment.group);
        // The catalog that this process began with may be older than what the last one knew.
        if self.removed.contains(&(group, replica)) {
            return;
        }
        // The next start begins it: other shards of the node may still be at work.
        if self.has_drained() {
            let mut partition = empty(id, (group, replica));
            partition.shut();
            return self.add(group, partition);
        }
        if may_be_lost && self.doubts.as_ref().is_some_and(|doubts| doubts.is_suspect(group)) {
            self.core.host.suspect(group, replica);
            let mut partition = self.refused(id, (group, replica), not_in_journal());
            // Whoever comes hears whether others have it.
            partition.place(&mut self.core, assignment.clone(), topic.clone());
            return self.add(group, partition);
        }
        // A newer view may have removed it, and then it voted, and some of its files may be left. The journal says so only until that record's
        // file is let go.
        if may_be_lost && self.core.is_behind {
            return;
        }
        if self.leftover.get(&id) == Some(&true) {
            // One that gave way has others. Whether this one has begun since then and was lost, nobody can tell.
            let gave_way = self.removed.range((group, ReplicaId(0))..(group, replica)).next().is_some();
            let why = if gave_way {
                "the process before ended while it removed the files of an older replica; nothing has to be done, as what \
                 the others have is copied"
                    .to_owned()
            } else {
                format!(
                    "it has segments, but the journal knows nothing of it: the shard's journal was lost or emptied; \
                     {UNLESS_OTHERS_HAVE_IT} restore it from a copy, or delete the topic"
                )
            };
            let mut partition = self.refused(id, (group, replica), why);
            // Where others have it, it is replaced, and not only once another view comes.
            partition.place(&mut self.core, assignment.clone(), topic.clone());
            return self.add(group, partition);
        }
        self.begin(topic, assignment, replica);
    }

    /// A replica that begins with nothing.
    pub(super) fn begin(&mut self, topic: &Arc<TopicView>, assignment: &Arc<Assignment>, replica: ReplicaId) {
        let (id, group) = (assignment.partition, assignment.group);
        // Its directory may be there, made before a crash. From now on it is this one's, and goes as those of others do.
        self.leftover.remove(&id);
        // For an older one of which something may be lost the journals would keep everything.
        self.core.host.remove(group);
        let (segments, make) = Segments::create(segment_config(id, topic.config.segment_bytes));
        let mut partition = Partition::new(id, (group, replica), segments, State::default());
        partition.make_directory(&mut self.core, make);
        let tag = Tag { partition: id, generation: assignment.generation }.encode();
        // Which journal its topic wants is said when it is placed, before anything is written.
        let made = if let [_] = assignment.replicas[..] {
            self.core.host.bootstrap(group, replica, tag, JournalKind::Synced)
        } else {
            partition.follow();
            let nodes: Nodes = assignment.replicas.iter().map(|placed| (placed.replica, placed.node)).collect();
            let first = Configuration { voters: assignment.founders.clone(), ..Configuration::default() };
            self.core.host.join((group, replica), first, &nodes, tag, JournalKind::Synced)
        };
        if let Err(error) = made {
            partition.fail(&mut self.core, error.to_string());
        }
        partition.place(&mut self.core, assignment.clone(), topic.clone());
        self.add(group, partition);
    }

    /// The catalog says that the topic was deleted: replica, readers and files go.
    fn delete(&mut self, id: PartitionId) {
        let Some(mut partition) = self.partitions.remove(&id) else { return };
        partition.deleted(&mut self.core);
        self.groups.remove(&partition.group);
        self.core.host.remove(partition.group);
        if !self.is_written_ahead(id) {
            self.deleted.push((id, None));
        }
    }

    /// Removes what deleted partitions had, and replicas that gave way, once the journal says durably that they are gone: a start would miss
    /// their files otherwise. After a failure of the journal the next start does it. To be called when the next write was to be started.
    pub(super) fn remove_deleted(&mut self) {
        if self.deleted.is_empty() || self.core.host.has_unwritten_removals() {
            return;
        }
        let journal = &self.core.journals.synced;
        let (last, synced) = (journal.next_sequence().0 - 1, journal.synced_sequence());
        // What the journal cannot write on a full disk may wait for the very room that they have.
        let needs_room = journal.is_full() && journal.poison().is_none() && !self.core.is_writing(JournalKind::Synced);
        self.deleted.iter_mut().for_each(|(_, needed)| *needed = needed.or(Some(Sequence(last))));
        let may_go = |(_, needed): &mut (PartitionId, Option<Sequence>)| {
            needs_room || needed.is_some_and(|needed| needed <= synced)
        };
        for (id, _) in self.deleted.extract_if(.., may_go).collect::<Vec<_>>() {
            match self.partitions.get_mut(&id) {
                // The next replica waits for that.
                Some(old) => old.clear_directory(&mut self.core),
                None => self.remove_directory(id),
            }
        }
    }

    fn remove_directory(&mut self, id: PartitionId) {
        let op = FileOp::RemoveDirectory { path: partition_directory(id) };
        self.core.file(Lane::Background, FileOwner::Deletion, op);
    }

    /// Says that a view was taken, once everything that it brought is open.
    pub(super) fn report_view(&mut self) {
        let Some(version) = self.unreported_view else { return };
        // Whoever hears that a topic is synced always from now on takes that for all of its records.
        let is_busy = self.core.host.waits_to_leave_buffered() || self.partitions.values().any(Partition::is_opening);
        if is_busy && !self.is_poisoned() {
            return;
        }
        // Before that nobody is sent here.
        if !self.was_ready && !self.view.nodes.contains_key(&self.core.node.node) {
            return;
        }
        self.unreported_view = None;
        match &mut self.controller {
            Some(controller) => {
                controller.view_taken(0, version);
                controller.look_after(&mut self.core, false);
            }
            None => self.send_mesh(METADATA_SHARD, Message::ViewTaken { version }),
        }
        if !self.was_ready {
            self.was_ready = true;
            self.compare_clocks();
            self.begin_to_catch_up();
            self.core.out.push(Output::Ready);
        }
    }

    /// Leaves a line when the wall clock does not follow on from the logs: it is taken as it is, and retention goes by it.
    fn compare_clocks(&mut self) {
        let Some(newest) = self.partitions.values().filter_map(Partition::last_append_time).max() else { return };
        let wall = self.core.now.wall;
        if wall >= newest && wall.0.saturating_sub(newest.0) <= CLOCK_AHEAD_MS {
            return;
        }
        let message = format!(
            "the wall clock says {wall}, the newest append time in the logs is {newest} (milliseconds since 1970); if \
             nobody stopped writing that long ago, check the clock: retention goes by it"
        );
        self.core.log(Level::Warn, message);
    }
}

/// Where the replicas are that take part in the catalog's group.
fn places(members: &Configuration) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    let members = members.voters.iter().chain(&members.voters_outgoing).chain(&members.learners);
    members.map(|replica| (*replica, catalog_replica_parts(*replica).0))
}

/// A partition over nothing.
fn empty(id: PartitionId, ids: (GroupId, ReplicaId)) -> Partition {
    let (nothing, _) = Segments::create(segment_config(id, SEGMENT_BYTES_DEFAULT));
    Partition::new(id, ids, nothing, State::default())
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::{Command, TopicKind};
    use lockgate_storage::disk::memory::MemoryDisk;
    use lockgate_wire::{MonoTime, Now, Uid, WallMs};

    use super::*;
    use crate::config::{AccessSettings, JournalSettings, NodeConfig, ScrubSettings};
    use crate::limits::Limits;
    use crate::recovery::recover;
    use crate::session::token::ResumeKey;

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
        let (mut catalog, time) = (Catalog::default(), WallMs(1));
        let init = Command::InitCluster { cluster_id: node.cluster, node: node.node, time };
        let create = Command::CreateTopic {
            name: "orders".into(),
            kind: TopicKind::Stream,
            partitions: 1,
            replication_factor: 1,
            settings: BTreeMap::new(),
            placement: vec![vec![node.node]],
            time,
        };
        catalog.apply(LogIndex(2), &init).unwrap();
        catalog.apply(LogIndex(3), &create).unwrap();
        let view = catalog.view();
        let topic = view.topics().next().unwrap();
        let assignment = &topic.partitions[0];

        let recovered = recover(&MemoryDisk::new(), &node, METADATA_SHARD).unwrap();
        let now = Now { mono: MonoTime(1_000), wall: time };
        let mut shard = Shard::start(Arc::new(node), METADATA_SHARD, recovered, 1, now, &mut Vec::new());
        let old = assignment.replicas[0].replica;
        shard.core.host.suspect(assignment.group, old);
        shard.begin(topic, assignment, ReplicaId(old.0 + 1));
        assert_eq!(shard.core.host.suspects().count(), 0);
    }
}
