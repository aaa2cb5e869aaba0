//! What a node knows of the cluster: one immutable value, swapped whole.
//!
//! Cheap to clone: everything big is behind an `Arc`, and two views share every topic that did not change between them.
//! Shards read it without a lock. The catalog works on the same structure, which is why only it can change one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use lockgate_wire::{Generation, GroupId, LogIndex, NodeId, Offset, PartitionId, ReplicaId, TopicId, Uid, WallMs};

use crate::amqp::{Definitions, QueueDeclaration};
use crate::archive::Backups;
use crate::load::{Load, Loads};
use crate::manual::ManualPlacement;
use crate::movement::{Move, Recovery};
use crate::node::{Membership, NodeProfile, RemovedNode};
use crate::paged_map::PagedMap;
use crate::tenure::Tenure;
use crate::work_group::WorkGroups;
use crate::{Access, IdRanges, TopicConfig, TopicKind};

/// Stands for the catalog where partitions are named.
pub const CATALOG: PartitionId = PartitionId { topic: TopicId(0), partition: 0 };

/// The low bits of the id of a catalog's replica are its node's number; above them is the command that gave it.
const NODE_BITS: u32 = 16;

/// The node of a catalog's replica, and the command that gave it its id: 0 if it was there from the beginning. A catalog without that
/// command still names replicas that were given up with it.
pub fn catalog_replica_parts(replica: ReplicaId) -> (NodeId, LogIndex) {
    (NodeId(replica.0 as u32 & ((1 << NODE_BITS) - 1)), LogIndex(replica.0 >> NODE_BITS))
}

/// The cluster at one position of the metadata log.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ClusterView {
    /// The log index of the last command that changed anything; 0 before the first.
    pub version: u64,
    /// The cluster's identity; all zeros before the cluster is initialised.
    pub cluster_id: Uid,
    /// The finalized [features](crate::features).
    pub features: u64,
    /// The version of the [defaults](crate::defaults) that the cluster was created with.
    pub defaults_version: u32,
    /// Every node of the cluster.
    pub nodes: Arc<BTreeMap<NodeId, NodeView>>,
    /// The nodes that were removed. An id may be in use again, with another disk.
    pub removed_nodes: Arc<BTreeMap<NodeId, RemovedNode>>,
    /// The first members of the catalog's Raft group; empty until membership is enabled.
    pub founders: Arc<[NodeId]>,
    /// Tells apart clusters that were created with the same secret, such as by a founder that lost its disk: the time of
    /// the first registration. 0 until membership is enabled.
    pub lineage: u64,
    /// How often the catalog was recovered from a minority, or imported.
    pub epoch: u64,
    /// Whether the catalog's log is in a database. No node votes then.
    pub has_database: bool,
    /// The latest [tenures](crate::tenure), oldest first.
    pub tenures: Arc<[Tenure]>,
    /// The newest replica id of any partition. This view cannot judge a replica with a higher one.
    pub last_replica: ReplicaId,
    /// Who there is, and what each may do.
    pub access: Arc<Access>,
    /// What all nodes have over their own configuration.
    pub settings: Arc<ClusterSettings>,
    /// The archive, the latest restore and the retention holds.
    pub backups: Arc<Backups>,
    /// AMQP's exchanges and bindings.
    pub amqp: Definitions,
    topics: PagedMap<TopicId, Arc<TopicView>>,
    names: PagedMap<Arc<str>, TopicId>,
    pub(crate) loads: Arc<Loads>,
    partitions: usize,
    pub(crate) deleted_topics: Arc<IdRanges>,
    pub(crate) deleted_groups: Arc<IdRanges>,
    /// The replica ids that commands lost in a recovery may have allocated.
    pub(crate) skipped_replicas: Arc<IdRanges>,
    /// The topic and group ids that an import skipped. They are unknown, not deleted.
    pub(crate) skipped_topics: Arc<IdRanges>,
    pub(crate) skipped_groups: Arc<IdRanges>,
    /// Nodes that whoever plans with this view does not reach. A hint that is in no log: what is new goes to others, if there are enough.
    pub away: BTreeSet<NodeId>,
    /// Nodes whose disks are filling, which new partitions avoid. In no log either.
    pub filling: BTreeSet<NodeId>,
    /// The newest replica of a partition that this node may have begun before it started. In no log either.
    pub begun_before: ReplicaId,
    /// What this node's own log of the catalog had when it started, as long as it may have gone by that before, and it may be newer than this
    /// view. In no log either.
    pub presumed: Option<Arc<ClusterView>>,
}

/// Settings of all nodes, by name. Their meaning is the nodes' matter.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterSettings {
    /// The log index of the last change, 0 before the first: for compare-and-set.
    pub version: u64,
    /// Those that are set.
    pub values: BTreeMap<String, String>,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeView {
    /// When it was first registered.
    pub registered: WallMs,
    /// Its disk: one that comes back with another is not the same node. All zeros while nobody has said, also after the last one
    /// was given up.
    pub disk: Uid,
    /// The start at which it last said how it is reached.
    pub incarnation: u64,
    /// The random number of that start: the same start of a copy of the node's data directory has another one. 0 while nobody has said.
    pub start: u64,
    /// Where the clients of each of its listeners reach it, by the listener's name.
    pub listeners: BTreeMap<String, Vec<String>>,
    /// What fails with it, as its operator names that: replicas go to different ones. Empty: nothing does.
    pub zone: String,
    /// Whether clients reach it only through a public broker. Its listeners of client scope then have no addresses.
    pub is_private: bool,
    /// The command that gave its replica of the catalog another id; 0 if that is the one with which it began.
    pub catalog_since: LogIndex,
    /// Whether that one takes in what the others have, and does not vote yet. One node at a time.
    pub is_joining: bool,
    /// What it is configured with.
    pub profile: NodeProfile,
    /// What the controller and the operator have decided about it.
    pub membership: Membership,
}

/// A topic as it was at some version of the catalog.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicView {
    /// Its id, never reused.
    pub id: TopicId,
    /// Its full name, `tenant/namespace/topic`.
    pub name: String,
    /// What it is.
    pub kind: TopicKind,
    /// Its settings.
    pub config: TopicConfig,
    /// Grows when partitions are added; a publish names the version that it was partitioned under.
    pub partitioning_version: u32,
    /// The log index of the last command that changed the topic: for compare-and-set.
    pub version: u64,
    /// How many replicas a partition is meant to have.
    pub replication_factor: u32,
    /// When it was created.
    pub created: WallMs,
    /// Where its partitions are, by partition number.
    pub partitions: Vec<Arc<Assignment>>,
    /// When it was given partitions, oldest first. The last time may not be over.
    pub growths: Vec<Growth>,
    /// Its work groups.
    pub work_groups: WorkGroups,
    /// Its declaration, if an AMQP client created it.
    pub amqp: Option<Arc<QueueDeclaration>>,
    /// The policies that are part of `config`.
    pub policies: Option<Arc<crate::amqp::AppliedPolicies>>,
}

/// Partitions that a topic was given after its creation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Growth {
    /// The partitioning version that it brings.
    pub version: u32,
    /// How many partitions there were before.
    pub before: u32,
    /// For each of these, up to where it was written to under older versions. Empty until all of them have their fence:
    /// only then does the version begin.
    pub fences: Vec<Offset>,
}

impl TopicView {
    /// The growth that is not over, if there is one.
    #[inline]
    pub fn growing(&self) -> Option<&Growth> {
        self.growths.last().filter(|growth| growth.fences.is_empty())
    }

    /// Whether it belongs to the system, which keeps no records in it.
    pub fn is_system(&self) -> bool {
        self.name == lockgate_wire::group::GROUPS_TOPIC
    }

    /// The advised number of records per batch, so that a bounded queue can be filled to its limit. 0: any.
    pub fn max_batch_records(&self) -> u32 {
        self.config.max_messages_per_batch()
    }

    /// The partitions that take publishes.
    pub fn open_partitions(&self) -> &[Arc<Assignment>] {
        let open = self.growing().map_or(self.partitions.len(), |growth| growth.before as usize);
        &self.partitions[..open]
    }
}

/// Where one partition's replicas are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The partition.
    pub partition: PartitionId,
    /// Its Raft group, never reused.
    pub group: GroupId,
    /// Grows by every change of this assignment; 1 is the one that created the partition.
    pub generation: Generation,
    /// The replicas; at least one, on different nodes.
    pub replicas: Vec<ReplicaPlacement>,
    /// With whom the group began: whoever joins it begins there too, and the log brings everything since.
    pub founders: Vec<ReplicaId>,
    /// The preferred leader at its creation. Node 0 if that replica has gone before "level 1".
    pub first_leader: NodeId,
    /// The replica that takes the place of another one, until it has what the others have, or lets others have their turn. One at a time.
    pub joining: Option<ReplicaId>,
    /// The replica's node that should lead when it can.
    pub preferred_leader: NodeId,
    /// The move in flight. Both its source and its target are among the replicas.
    pub movement: Option<Move>,
    /// The last recovery from a minority.
    pub recovery: Option<Recovery>,
    /// Until then balancing does not move its replicas, because the operator has moved one.
    pub pinned_until: Option<WallMs>,
    /// Set if the operator has chosen its nodes. Balancing then moves neither its replicas nor its leader.
    pub manual: Option<Box<ManualPlacement>>,
}

/// One replica of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaPlacement {
    /// The node that holds it.
    pub node: NodeId,
    /// Its id inside Raft, never reused.
    pub replica: ReplicaId,
}

impl Assignment {
    /// The replica on this node, if it holds one.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().find(|replica| replica.node == node).map(|replica| replica.replica)
    }
}

impl ClusterView {
    /// Whether the cluster has its identity and its first node. Until then nothing else can be created.
    pub fn is_initialised(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Whether all of these [features](crate::features) are finalized.
    #[inline]
    pub fn has_features(&self, features: u64) -> bool {
        crate::features::missing(features, self.features) == 0
    }

    /// The same, but also true for a standalone broker, which finalizes none.
    pub fn uses_features(&self, features: u64) -> bool {
        self.has_features(features) || (self.features == 0 && self.nodes.len() <= 1)
    }

    /// Whether too few of a partition's replicas are on running nodes to elect a leader.
    pub fn lacks_majority(&self, assignment: &Assignment) -> bool {
        let is_copying = |replica| [assignment.adding(), assignment.joining].contains(&Some(replica));
        let voters = assignment.wanted().filter(|placed| !is_copying(placed.replica));
        let running = voters.clone().filter(|placed| self.nodes.get(&placed.node).is_some_and(NodeView::is_running));
        2 * running.count() <= voters.count()
    }

    /// The replica of the catalog on a node that has one.
    pub fn catalog_replica(&self, node: NodeId) -> ReplicaId {
        let since = self.nodes.get(&node).map_or(LogIndex(0), |known| known.catalog_since);
        ReplicaId(since.0 << NODE_BITS | u64::from(node.0))
    }

    /// The topic with this id.
    #[inline]
    pub fn topic(&self, id: TopicId) -> Option<&Arc<TopicView>> {
        self.topics.get(&id)
    }

    /// The topic with this full name.
    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<TopicView>> {
        self.topic(*self.names.get(name)?)
    }

    /// Every topic, by id.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &Arc<TopicView>> {
        self.topics.values()
    }

    /// The topics that were created or changed since an earlier view. The cost follows the change if this view
    /// descends from that one.
    pub fn changed_topics<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Arc<TopicView>> {
        self.topics.compared(&before.topics).filter_map(|(_, topic, old)| {
            old.is_none_or(|old| !Arc::ptr_eq(old, topic) && old.version != topic.version).then_some(topic)
        })
    }

    /// The topics of an earlier view that this one lacks, at the same cost.
    pub fn removed_topics<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a Arc<TopicView>> {
        before.topics.compared(&self.topics).filter_map(|(_, topic, new)| new.is_none().then_some(topic))
    }

    /// Ranges of deleted partitions that include all those deleted since an earlier view, at the same cost.
    pub fn deleted_partitions<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = RangeInclusive<PartitionId>> {
        let id = |topic, partition| PartitionId { topic: TopicId(topic), partition };
        self.deleted_topics
            .grown_since(&before.deleted_topics)
            .map(move |(first, last)| id(first, 0)..=id(last, u32::MAX))
    }

    /// The topics whose full names come after `name`, in the order of their names.
    pub fn topics_after(&self, name: &str) -> impl Iterator<Item = &Arc<TopicView>> {
        self.names.values_after(name).filter_map(|id| self.topic(*id))
    }

    /// Every partition of every topic, by topic id and number.
    pub fn assignments(&self) -> impl Iterator<Item = &Arc<Assignment>> {
        self.topics.values().flat_map(|topic| &topic.partitions)
    }

    /// Where this partition is.
    pub fn assignment(&self, partition: PartitionId) -> Option<&Arc<Assignment>> {
        self.topic(partition.topic)?.partitions.get(partition.partition as usize)
    }

    /// How many partitions all topics have together.
    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    /// Whether a partition has a move or a reassignment in flight, or the wrong number of replicas.
    pub fn has_unsettled_partitions(&self) -> bool {
        self.loads.unsettled > 0
    }

    /// How many replicas and preferred leaders a node has.
    pub fn load(&self, node: NodeId) -> Load {
        self.loads.of(node)
    }

    /// Whether the group was deleted by a committed command. Its data may be removed then, and only then: a group that is
    /// merely unknown to this view must be kept.
    pub fn is_deleted(&self, group: GroupId) -> bool {
        self.deleted_groups.contains(group.0)
    }

    /// The ids of every topic that was ever deleted.
    pub fn deleted_topics(&self) -> &IdRanges {
        &self.deleted_topics
    }

    /// Puts a topic in, or in the place of its former version.
    pub(crate) fn put_topic(&mut self, topic: TopicView) {
        let (id, name, added) = (topic.id, Arc::from(topic.name.as_str()), topic.partitions.len());
        Loads::update(&mut self.loads, self.topics.get(&id).map(Arc::as_ref), Some(&topic));
        if let Some(declaration) = &topic.amqp
            && self.topics.get(&id).is_none_or(|former| former.amqp.is_none())
        {
            self.amqp.add_queue(id, declaration);
        }
        match self.topics.insert(id, Arc::new(topic)) {
            Some(former) => self.partitions -= former.partitions.len(),
            None => {
                let taken = self.names.insert(name, id);
                assert!(taken.is_none(), "topic {id} takes the name of another one");
            }
        }
        self.partitions += added;
    }

    /// Takes a topic out and leaves its tombstones.
    pub(crate) fn delete_topic(&mut self, id: TopicId) {
        let topic = self.topics.remove(&id).expect("only a topic that was looked up is deleted");
        self.names.remove(topic.name.as_str());
        self.amqp.remove_queue(id, topic.amqp.as_deref());
        Loads::update(&mut self.loads, Some(&topic), None);
        Arc::make_mut(&mut self.deleted_topics).insert(id.0);
        let groups = Arc::make_mut(&mut self.deleted_groups);
        topic.partitions.iter().for_each(|partition| groups.insert(partition.group.0));
        self.partitions -= topic.partitions.len();
        if self.backups.holds.contains_key(&id.0) || self.backups.releases.contains_key(&id.0) {
            let backups = Arc::make_mut(&mut self.backups);
            backups.holds.remove(&id.0);
            backups.releases.remove(&id.0);
        }
    }
}
