//! The whole catalog as bytes: the same state gives the same bytes, and the bytes give back the same state.
//!
//! What can be derived (indexes by name, counts, typed settings) is not stored. A snapshot is checked as if it came from
//! outside: a catalog that breaks its own rules must not come to life.

mod assignment;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lockgate_wire::name::TopicName;
use lockgate_wire::proto::CertificateRule;
use lockgate_wire::{LogIndex, NodeId, Offset, PartitionId, ReplicaId, TopicId, Uid, WallMs};
use prost::Message;

use self::assignment::StoredAssignment;
use crate::access::check_user_name;
use crate::access::principal_quotas::PrincipalQuotas;
use crate::access::stored::{StoredPrincipal, StoredRole};
use crate::access::tenant::Tenant;
use crate::amqp::{QueueDeclaration, StoredDefinitions};
use crate::archive::Backups;
use crate::command::{Endpoints, restore_listeners, store_listeners, topic_kind, uid};
use crate::ids::Ids;
use crate::limits::{MAX_GROWTHS_PER_TOPIC, MAX_ID};
use crate::node::{Membership, NodeProfile, RemovedNode};
use crate::settings::{self, TopicLimits};
use crate::tenure::Tenure;
use crate::view::ClusterSettings;
use crate::work_group::{self, WorkGroup};
use crate::{Access, Catalog, CatalogError, ClusterView, Growth, IdRanges, NodeView, ReplicaPlacement, TopicView};

/// The format that this build writes, and the only one that it reads.
const FORMAT: u32 = 1;

impl Catalog {
    /// The state as bytes.
    pub fn snapshot(&self) -> Bytes {
        let view = &self.view;
        let cluster_id = if view.is_initialised() { view.cluster_id.0.to_vec() } else { Vec::new() };
        let stored = StoredCatalog {
            format: FORMAT,
            applied: self.applied.0,
            version: view.version,
            cluster_id,
            nodes: view.nodes.iter().map(|(node, view)| (node.0, StoredNode::from(view))).collect(),
            topics: view.topics().map(|topic| StoredTopic::from(&**topic)).collect(),
            deleted_topics: store_ranges(&view.deleted_topics),
            deleted_groups: store_ranges(&view.deleted_groups),
            topic_ids: self.ids.topics,
            group_ids: self.ids.groups,
            replica_ids: self.ids.replicas,
            producer_ids: self.ids.producers,
            principals: view.access.principals().map(|principal| StoredPrincipal::from(&**principal)).collect(),
            access_version: view.access.version,
            access_is_required: view.access.is_required,
            settings: view.settings.values.clone(),
            settings_version: view.settings.version,
            features: view.features,
            defaults_version: view.defaults_version,
            removed_nodes: view.removed_nodes.iter().map(|(node, removed)| (node.0, removed.clone())).collect(),
            founders: view.founders.iter().map(|node| node.0).collect(),
            epoch: view.epoch,
            lineage: view.lineage,
            skipped_replicas: store_ranges(&view.skipped_replicas),
            skipped_topics: store_ranges(&view.skipped_topics),
            skipped_groups: store_ranges(&view.skipped_groups),
            has_database: view.has_database,
            tenures: view.tenures.to_vec(),
            tenants: view.access.tenants.iter().map(|(name, tenant)| (name.clone(), Tenant::clone(tenant))).collect(),
            roles: view.access.roles.iter().map(|(name, role)| (name.clone(), StoredRole::from(&**role))).collect(),
            certificate_rules: view.access.certificate_rules.clone(),
            backups: Some(Backups::clone(&view.backups)).filter(|backups| *backups != Backups::default()),
            amqp: StoredDefinitions::of(view),
            principal_quotas: Some(view.access.quotas.clone()).filter(|quotas| !quotas.is_empty()),
        };
        stored.encode_to_vec().into()
    }

    /// The state that these bytes were made from.
    pub fn restore(bytes: &[u8]) -> Result<Self, CatalogError> {
        let stored = StoredCatalog::decode(bytes)?;
        if stored.format != FORMAT {
            return Err(CatalogError::UnknownFormat { found: stored.format, supported: FORMAT });
        }
        if stored.version > stored.applied {
            return Err(CatalogError::invalid("version", format_args!("{} after {}", stored.version, stored.applied)));
        }
        let settings_version = stored.settings_version;
        if settings_version > stored.version || (settings_version == 0 && !stored.settings.is_empty()) {
            return Err(CatalogError::invalid("settings version", settings_version));
        }
        let newest = stored.version;
        let ids = stored.ids()?;
        let mut view = ClusterView::default();
        (view.version, view.features) = (stored.version, stored.features);
        view.cluster_id = stored.cluster_id()?;
        (view.epoch, view.last_replica) = (stored.epoch, ReplicaId(ids.replicas));
        view.founders = stored.founders.iter().copied().map(NodeId).collect();
        let removed = stored.removed_nodes.iter().map(|(node, removed)| (NodeId(*node), removed.clone()));
        view.removed_nodes = Arc::new(removed.collect());
        view.settings = Arc::new(ClusterSettings { version: settings_version, values: stored.settings.clone() });
        let nodes = stored.nodes.iter().map(|(&node, stored)| Ok((NodeId(node), stored.restore(newest)?)));
        view.nodes = Arc::new(nodes.collect::<Result<_, CatalogError>>()?);
        view.deleted_topics = Arc::new(restore_ranges("deleted topics", &stored.deleted_topics, ids.topics)?);
        (view.lineage, view.defaults_version) = (stored.lineage, stored.defaults_version);
        view.skipped_replicas = Arc::new(restore_ranges("skipped replicas", &stored.skipped_replicas, ids.replicas)?);
        view.deleted_groups = Arc::new(restore_ranges("deleted groups", &stored.deleted_groups, ids.groups)?);
        view.skipped_topics = Arc::new(restore_ranges("skipped topics", &stored.skipped_topics, ids.topics)?);
        view.skipped_groups = Arc::new(restore_ranges("skipped groups", &stored.skipped_groups, ids.groups)?);
        (view.has_database, view.tenures) = (stored.has_database, stored.tenures.into());
        view.backups = Arc::new(stored.backups.unwrap_or_default());
        for topic in stored.topics {
            let topic = topic.restore(&view)?;
            if view.topic(topic.id).is_some() || view.topic_by_name(&topic.name).is_some() {
                return Err(CatalogError::invalid("topic", format_args!("{} appears twice", topic.name)));
            }
            view.put_topic(topic);
        }
        check_ids(&view, &ids)?;
        stored.amqp.map_or(Ok(()), |definitions| definitions.restore(&mut view))?;
        let mut access = Access::new(stored.access_version, stored.access_is_required);
        access.tenants = stored.tenants.into_iter().map(|(name, tenant)| (name, Arc::new(tenant))).collect();
        for (name, role) in stored.roles {
            access.roles.insert(name, Arc::new(role.restore()?));
        }
        access.certificate_rules = stored.certificate_rules;
        access.quotas = stored.principal_quotas.unwrap_or_default();
        view.access = Arc::new(restore_principals(access, stored.principals, view.version)?);
        Ok(Self { view, applied: LogIndex(stored.applied), ids })
    }
}

fn restore_principals(
    mut access: Access,
    principals: Vec<StoredPrincipal>,
    newest: u64,
) -> Result<Access, CatalogError> {
    let (version, is_required) = (access.version, access.is_required);
    for stored in principals {
        let principal = stored.restore()?;
        let is_there = access.principal(principal.kind, &principal.name).is_some();
        if is_there || principal.credential_version > version || check_user_name(&principal.name).is_err() {
            return Err(CatalogError::invalid("user or API key", format_args!("{:?}", principal.name)));
        }
        access.put(principal);
    }
    if version > newest || (is_required && version == 0) {
        return Err(CatalogError::invalid("access rules version", version));
    }
    Ok(access)
}

/// Every id that was handed out either lives, once, or is deleted or skipped; replica ids are unique.
fn check_ids(view: &ClusterView, ids: &Ids) -> Result<(), CatalogError> {
    let dense = |live: BTreeSet<u64>, live_count: usize, gone: [&IdRanges; 2], handed_out: u64| {
        let in_range =
            live.iter().all(|&id| (1..=handed_out).contains(&id) && !gone.iter().any(|ids| ids.contains(id)));
        live.len() == live_count && in_range && live.len() as u64 + gone[0].count() + gone[1].count() == handed_out
    };
    let topics = view.topics().map(|topic| topic.id.0).collect();
    if !dense(topics, view.topics().len(), [&view.deleted_topics, &view.skipped_topics], ids.topics) {
        return Err(CatalogError::invalid("topic ids", "live and deleted ones do not add up"));
    }
    let groups = view.assignments().map(|assignment| assignment.group.0).collect();
    if !dense(groups, view.partition_count(), [&view.deleted_groups, &view.skipped_groups], ids.groups) {
        return Err(CatalogError::invalid("group ids", "live and deleted ones do not add up"));
    }
    let mut founders = view.assignments().flat_map(|assignment| &assignment.founders);
    if let Some(founder) = founders.find(|founder| founder.0 == 0 || founder.0 > ids.replicas) {
        return Err(CatalogError::invalid("replica id", founder));
    }
    let mut seen = BTreeSet::new();
    let placed = view.assignments().flat_map(|assignment| &assignment.replicas);
    for ReplicaPlacement { replica, .. } in placed {
        if replica.0 == 0 || replica.0 > ids.replicas || !seen.insert(replica.0) {
            return Err(CatalogError::invalid("replica id", replica));
        }
    }
    Ok(())
}

#[derive(Clone, PartialEq, Message)]
struct StoredCatalog {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    applied: u64,
    #[prost(uint64, tag = "3")]
    version: u64,
    /// Empty before the cluster is initialised.
    #[prost(bytes = "vec", tag = "4")]
    cluster_id: Vec<u8>,
    #[prost(btree_map = "uint32, message", tag = "5")]
    nodes: BTreeMap<u32, StoredNode>,
    #[prost(message, repeated, tag = "6")]
    topics: Vec<StoredTopic>,
    #[prost(btree_map = "uint64, uint64", tag = "7")]
    deleted_topics: BTreeMap<u64, u64>,
    #[prost(btree_map = "uint64, uint64", tag = "8")]
    deleted_groups: BTreeMap<u64, u64>,
    #[prost(uint64, tag = "9")]
    topic_ids: u64,
    #[prost(uint64, tag = "10")]
    group_ids: u64,
    #[prost(uint64, tag = "11")]
    replica_ids: u64,
    #[prost(uint64, tag = "12")]
    producer_ids: u64,
    #[prost(message, repeated, tag = "16")]
    principals: Vec<StoredPrincipal>,
    #[prost(uint64, tag = "17")]
    access_version: u64,
    #[prost(bool, tag = "18")]
    access_is_required: bool,
    #[prost(btree_map = "string, string", tag = "20")]
    settings: BTreeMap<String, String>,
    #[prost(uint64, tag = "21")]
    settings_version: u64,
    #[prost(uint64, tag = "22")]
    features: u64,
    #[prost(btree_map = "uint32, message", tag = "23")]
    removed_nodes: BTreeMap<u32, RemovedNode>,
    #[prost(uint32, repeated, tag = "24")]
    founders: Vec<u32>,
    #[prost(uint64, tag = "25")]
    epoch: u64,
    #[prost(btree_map = "string, message", tag = "26")]
    tenants: BTreeMap<String, Tenant>,
    #[prost(btree_map = "string, message", tag = "27")]
    roles: BTreeMap<String, StoredRole>,
    #[prost(btree_map = "string, message", tag = "28")]
    certificate_rules: BTreeMap<String, CertificateRule>,
    #[prost(uint64, tag = "29")]
    lineage: u64,
    #[prost(btree_map = "uint64, uint64", tag = "30")]
    skipped_replicas: BTreeMap<u64, u64>,
    #[prost(bool, tag = "40")]
    has_database: bool,
    #[prost(message, repeated, tag = "41")]
    tenures: Vec<Tenure>,
    #[prost(btree_map = "uint64, uint64", tag = "42")]
    skipped_topics: BTreeMap<u64, u64>,
    #[prost(btree_map = "uint64, uint64", tag = "43")]
    skipped_groups: BTreeMap<u64, u64>,
    #[prost(uint32, tag = "50")]
    defaults_version: u32,
    #[prost(message, optional, tag = "51")]
    backups: Option<Backups>,
    #[prost(message, optional, tag = "52")]
    amqp: Option<StoredDefinitions>,
    #[prost(message, optional, tag = "53")]
    principal_quotas: Option<PrincipalQuotas>,
}

impl StoredCatalog {
    fn ids(&self) -> Result<Ids, CatalogError> {
        let (topics, groups, replicas) = (self.topic_ids, self.group_ids, self.replica_ids);
        let ids = Ids { topics, groups, replicas, producers: self.producer_ids };
        match [topics, groups, replicas, self.producer_ids, self.epoch].into_iter().find(|&counter| counter > MAX_ID) {
            Some(counter) => Err(CatalogError::invalid("id counter", counter)),
            None => Ok(ids),
        }
    }

    /// All zeros before the cluster is initialised, and only then.
    fn cluster_id(&self) -> Result<Uid, CatalogError> {
        let id = if self.cluster_id.is_empty() { Uid::default() } else { uid(&self.cluster_id)? };
        if (id == Uid::default()) != self.nodes.is_empty() || self.nodes.contains_key(&0) {
            return Err(CatalogError::invalid("cluster id", format_args!("{id} with {} nodes", self.nodes.len())));
        }
        Ok(id)
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredNode {
    #[prost(int64, tag = "1")]
    registered: i64,
    /// 16 bytes, or none.
    #[prost(bytes = "vec", tag = "2")]
    disk: Vec<u8>,
    #[prost(uint64, tag = "3")]
    incarnation: u64,
    #[prost(btree_map = "string, message", tag = "4")]
    listeners: BTreeMap<String, Endpoints>,
    #[prost(uint64, tag = "5")]
    catalog_since: u64,
    #[prost(bool, tag = "6")]
    is_joining: bool,
    #[prost(string, tag = "7")]
    zone: String,
    #[prost(fixed64, tag = "8")]
    start: u64,
    #[prost(bool, tag = "9")]
    is_private: bool,
    #[prost(message, optional, tag = "10")]
    profile: Option<NodeProfile>,
    #[prost(message, optional, tag = "11")]
    membership: Option<Membership>,
}

impl From<&NodeView> for StoredNode {
    fn from(node: &NodeView) -> Self {
        let disk = if node.disk == Uid::default() { Vec::new() } else { node.disk.0.to_vec() };
        let listeners = store_listeners(&node.listeners);
        let NodeView { registered, incarnation, start, catalog_since, is_joining, is_private, .. } = *node;
        let (registered, catalog_since) = (registered.0, catalog_since.0);
        let zone = node.zone.clone();
        let profile = Some(node.profile.clone()).filter(|profile| *profile != NodeProfile::default());
        let membership = Some(node.membership).filter(|membership| *membership != Membership::default());
        Self {
            registered,
            disk,
            incarnation,
            listeners,
            catalog_since,
            is_joining,
            zone,
            start,
            is_private,
            profile,
            membership,
        }
    }
}

impl StoredNode {
    fn restore(&self, newest: u64) -> Result<NodeView, CatalogError> {
        if self.catalog_since > newest {
            return Err(CatalogError::invalid("catalog replica", self.catalog_since));
        }
        Ok(NodeView {
            catalog_since: LogIndex(self.catalog_since),
            is_joining: self.is_joining,
            zone: self.zone.clone(),
            is_private: self.is_private,
            profile: self.profile.clone().unwrap_or_default(),
            membership: self.membership.unwrap_or_default(),
            registered: WallMs(self.registered),
            disk: if self.disk.is_empty() { Uid::default() } else { uid(&self.disk)? },
            incarnation: self.incarnation,
            start: self.start,
            listeners: restore_listeners(self.listeners.clone()),
        })
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredTopic {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(int32, tag = "3")]
    kind: i32,
    #[prost(btree_map = "string, string", tag = "4")]
    settings: BTreeMap<String, String>,
    #[prost(uint32, tag = "5")]
    partitioning_version: u32,
    #[prost(uint64, tag = "6")]
    version: u64,
    #[prost(uint32, tag = "7")]
    replication_factor: u32,
    #[prost(int64, tag = "8")]
    created: i64,
    /// By partition number.
    #[prost(message, repeated, tag = "9")]
    partitions: Vec<StoredAssignment>,
    #[prost(message, repeated, tag = "10")]
    growths: Vec<StoredGrowth>,
    /// Absent while the topic has only its initial group, unchanged.
    #[prost(message, optional, tag = "11")]
    work_groups: Option<StoredWorkGroups>,
    #[prost(message, optional, tag = "12")]
    amqp: Option<QueueDeclaration>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredWorkGroups {
    #[prost(btree_map = "string, message", tag = "1")]
    by_name: BTreeMap<String, WorkGroup>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredGrowth {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(uint32, tag = "2")]
    before: u32,
    #[prost(uint64, repeated, tag = "3")]
    fences: Vec<u64>,
}

impl From<&TopicView> for StoredTopic {
    fn from(topic: &TopicView) -> Self {
        Self {
            id: topic.id.0,
            name: topic.name.clone(),
            kind: topic.kind as i32,
            settings: topic.own_config().own_settings(),
            partitioning_version: topic.partitioning_version,
            version: topic.version,
            replication_factor: topic.replication_factor,
            created: topic.created.0,
            partitions: topic.partitions.iter().map(|assignment| StoredAssignment::from(&**assignment)).collect(),
            growths: topic.growths.iter().map(StoredGrowth::from).collect(),
            work_groups: (topic.work_groups != work_group::initial())
                .then(|| StoredWorkGroups { by_name: BTreeMap::clone(&topic.work_groups) }),
            amqp: topic.amqp.as_deref().cloned(),
        }
    }
}

impl From<&Growth> for StoredGrowth {
    fn from(growth: &Growth) -> Self {
        let fences = growth.fences.iter().map(|fence| fence.0).collect();
        Self { version: growth.version, before: growth.before, fences }
    }
}

impl StoredTopic {
    /// Growths follow each other, each has all its fences but for the last, and the topic has the version of the last that has.
    fn check_growths(&self) -> Result<(), CatalogError> {
        let is_open = |growth: &&StoredGrowth| !growth.fences.is_empty();
        let open = self.growths.iter().take_while(is_open).count();
        let versions = self.growths.iter().zip(2..).all(|(growth, version)| growth.version == version);
        let fences = self.growths[..open].iter().all(|growth| growth.fences.len() == growth.before as usize);
        let sizes = self.growths.iter().map(|growth| growth.before).chain([self.partitions.len() as u32]);
        let grows = std::iter::once(0).chain(sizes.clone()).zip(sizes).all(|(before, after)| before < after);
        let is_whole = open + 1 >= self.growths.len() && self.partitioning_version as usize == open + 1;
        if versions && fences && grows && is_whole && self.growths.len() <= MAX_GROWTHS_PER_TOPIC {
            return Ok(());
        }
        Err(CatalogError::invalid("growth", format_args!("of topic {:?}", self.name)))
    }

    fn restore(self, view: &ClusterView) -> Result<TopicView, CatalogError> {
        let kind = topic_kind(self.kind)?;
        let full_name = TopicName::parse(&self.name).is_ok_and(|name| name.as_str() == self.name);
        if !full_name || self.version > view.version || self.partitions.is_empty() {
            return Err(CatalogError::invalid("topic", format_args!("{:?}, version {}", self.name, self.version)));
        }
        self.check_growths()?;
        let config = settings::parse(kind, &self.settings, &TopicLimits::WIDEST)
            .map_err(|error| CatalogError::invalid("topic setting", error))?;
        let id = TopicId(self.id);
        let partitions = (0..).zip(self.partitions).map(|(partition, stored)| {
            let partition = PartitionId { topic: id, partition };
            stored.restore(partition, view).map(Arc::new)
        });
        let topic = TopicView {
            id,
            name: self.name,
            kind,
            config,
            partitioning_version: self.partitioning_version,
            version: self.version,
            replication_factor: self.replication_factor,
            created: WallMs(self.created),
            partitions: partitions.collect::<Result<_, _>>()?,
            growths: self.growths.into_iter().map(StoredGrowth::restore).collect(),
            work_groups: self.work_groups.map_or_else(work_group::initial, |stored| Arc::new(stored.by_name)),
            amqp: self.amqp.map(Arc::new),
            policies: None,
        };
        for group in topic.work_groups.values().filter(|group| !group.overrides.is_empty()) {
            work_group::with_overrides(&topic, &group.overrides)
                .map_err(|error| CatalogError::invalid("work group setting", error))?;
        }
        Ok(topic.with_suspension())
    }
}

impl StoredGrowth {
    fn restore(self) -> Growth {
        Growth { version: self.version, before: self.before, fences: self.fences.into_iter().map(Offset).collect() }
    }
}

fn store_ranges(ids: &IdRanges) -> BTreeMap<u64, u64> {
    ids.ranges().collect()
}

fn restore_ranges(field: &'static str, stored: &BTreeMap<u64, u64>, max: u64) -> Result<IdRanges, CatalogError> {
    let stored = stored.iter().map(|(&first, &last)| (first, last));
    IdRanges::from_ranges(stored, max)
        .ok_or_else(|| CatalogError::invalid(field, "overlapping or out-of-bounds ranges"))
}
