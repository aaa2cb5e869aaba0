//! The commands of the metadata log.
//!
//! A command is complete: it carries its time and every decision that was made for it (the placement). It is written to
//! the log before it is checked, so whoever applies it trusts nothing in it.

mod stored;

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, Offset, PartitionId, ReplicaId, TopicId, Uid, WallMs};

pub(crate) use self::stored::{Endpoints, restore_listeners, store_listeners, topic_kind, uid};
use crate::TopicKind;
use crate::access::tenant::TenancyChange;
use crate::access::{Credential, Grant, PrincipalKind, Verifiers};
use crate::amqp::{AmqpChange, StoredDefinitions};
use crate::change::ClusterChange;
use crate::work_group::WorkGroupChange;

/// A change of the cluster's metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// The first command of every cluster: its identity and its first node.
    InitCluster {
        /// The cluster's identity, drawn by the node that starts it.
        cluster_id: Uid,
        /// The first node.
        node: NodeId,
        /// The version of its [defaults](crate::defaults).
        defaults_version: u32,
        /// When it was decided.
        time: WallMs,
    },
    /// A node says who it is and how it is reached, at each of its starts.
    RegisterNode {
        /// The node.
        node: NodeId,
        /// Its disk.
        disk: Uid,
        /// Which of its starts.
        incarnation: u64,
        /// The random number of that start.
        start: u64,
        /// Where the clients of each of its listeners reach it, by the listener's name.
        listeners: BTreeMap<String, Vec<String>>,
        /// What fails with it, as its operator names that; empty: nothing.
        zone: String,
        /// Whether clients reach it only through a public broker. Requires [`FORWARDING`](crate::features::FORWARDING).
        is_private: bool,
        /// When it was decided.
        time: WallMs,
    },
    /// Enables features for good. Proposed only when every node supports them.
    FinalizeFeatures {
        /// The [feature](crate::features) bits.
        features: u64,
        /// The proposer's [version of the defaults](crate::defaults).
        defaults_version: u32,
        /// When it was decided.
        time: WallMs,
    },
    /// Changes membership or placement. Requires [`MEMBERSHIP`](crate::features::MEMBERSHIP).
    ChangeCluster {
        /// The change.
        change: ClusterChange,
        /// When it was decided.
        time: WallMs,
    },
    /// Makes a topic with its partitions.
    CreateTopic {
        /// The name; short forms are completed while applying.
        name: String,
        /// What it is.
        kind: TopicKind,
        /// How many partitions.
        partitions: u32,
        /// How many replicas each has.
        replication_factor: u32,
        /// What differs from the defaults.
        settings: BTreeMap<String, String>,
        /// The nodes of each partition, the preferred leader first.
        placement: Vec<Vec<NodeId>>,
        /// Whether the operator has chosen them. Requires [`LEVEL_1`](crate::features::LEVEL_1).
        is_manual: bool,
        /// When it was decided.
        time: WallMs,
    },
    /// Changes a topic's settings; an empty value is the default again.
    AlterTopic {
        /// The name.
        name: String,
        /// The settings to change.
        set: BTreeMap<String, String>,
        /// Change only if the topic still has this version.
        if_version: Option<u64>,
        /// When it was decided.
        time: WallMs,
    },
    /// Creates, changes or deletes a work group. Requires [`GROUPS`](crate::features::GROUPS).
    ChangeWorkGroup {
        /// The change.
        change: WorkGroupChange,
        /// When it was decided.
        time: WallMs,
    },
    /// Declares or deletes an exchange, a queue or a binding. Requires [`AMQP`](crate::features::AMQP).
    ChangeAmqp {
        /// The change.
        change: Box<AmqpChange>,
        /// When it was decided.
        time: WallMs,
    },
    /// Adds exchanges and bindings from a backup. Requires [`AMQP`](crate::features::AMQP).
    RestoreAmqp {
        /// The exchanges and bindings.
        definitions: StoredDefinitions,
        /// When it was decided.
        time: WallMs,
    },
    /// Deletes a topic and all its partitions, for good.
    DeleteTopic {
        /// The name.
        name: String,
        /// When it was decided.
        time: WallMs,
    },
    /// Gives a topic more partitions, which take nothing yet.
    AddPartitions {
        /// The name.
        name: String,
        /// How many partitions it will have.
        partitions: u32,
        /// The nodes of each new partition, the preferred leader first.
        placement: Vec<Vec<NodeId>>,
        /// Whether the operator has chosen them. Requires [`LEVEL_1`](crate::features::LEVEL_1).
        is_manual: bool,
        /// When it was decided.
        time: WallMs,
    },
    /// Opens added partitions: every old one has its fence.
    OpenPartitions {
        /// The topic.
        topic: TopicId,
        /// The partitioning version that begins with this.
        version: u32,
        /// The fence of each old partition: up to where it was written to under older versions.
        fences: Vec<Offset>,
        /// When it was decided.
        time: WallMs,
    },
    /// Gives a replica that lost something another id: it begins with nothing, and gets what the others have.
    ReplaceReplica {
        /// The partition, or [the catalog](crate::view::CATALOG).
        partition: PartitionId,
        /// The replica.
        replica: ReplicaId,
        /// When it was decided.
        time: WallMs,
    },
    /// A replica that took the place of another one has what the others have, and votes; or it has to wait, and lets others have their turn.
    ReplicaJoined {
        /// The partition, or [the catalog](crate::view::CATALOG).
        partition: PartitionId,
        /// The replica.
        replica: ReplicaId,
        /// When it was decided.
        time: WallMs,
    },
    /// What a node had is gone for good: all its replicas get other ids, and begin with nothing.
    ReplaceNode {
        /// The node.
        node: NodeId,
        /// When it was decided.
        time: WallMs,
    },
    /// Takes a block of producer ids out of the cluster's stock.
    AllocateProducerIds {
        /// How many.
        count: u32,
        /// When it was decided.
        time: WallMs,
    },
    /// Changes the settings that all nodes take from the catalog; an empty value takes one out.
    ChangeSettings {
        /// The settings to change.
        set: BTreeMap<String, String>,
        /// Change only if the settings still have this version.
        if_version: Option<u64>,
        /// When it was decided.
        time: WallMs,
    },
    /// Makes a user or an API key.
    CreatePrincipal {
        /// Which of the two.
        kind: PrincipalKind,
        /// Its name.
        name: String,
        /// What its secret is checked against.
        credential: Credential,
        /// What it may do.
        grants: BTreeSet<Grant>,
        /// Whether it is the key that a node makes before anybody has asked for one. That one alone obliges nobody to
        /// authenticate.
        is_founding: bool,
        /// When it was decided.
        time: WallMs,
    },
    /// Gives a user another password.
    SetPassword {
        /// The user.
        user: String,
        /// What the password is checked against.
        verifiers: Verifiers,
        /// When it was decided.
        time: WallMs,
    },
    /// Removes a user or an API key.
    DeletePrincipal {
        /// Which of the two.
        kind: PrincipalKind,
        /// Its name.
        name: String,
        /// When it was decided.
        time: WallMs,
    },
    /// Changes tenants or what belongs to them. Requires the change's [feature](TenancyChange::feature).
    ChangeTenancy {
        /// The change.
        change: TenancyChange,
        /// When it was decided.
        time: WallMs,
    },
    /// Gives and takes permissions.
    ChangeGrants {
        /// A user or an API key.
        kind: PrincipalKind,
        /// Its name.
        name: String,
        /// What it may do from now on.
        grant: BTreeSet<Grant>,
        /// What it may not do any more; what it might not do before is nothing.
        revoke: BTreeSet<Grant>,
        /// Whether the higher limit on grants applies. An entry that an older build rejected must fail on replay too.
        allows_many: bool,
        /// When it was decided.
        time: WallMs,
    },
}

impl Command {
    /// When the command was decided, by the wall clock of who decided.
    pub fn time(&self) -> WallMs {
        match self {
            Self::InitCluster { time, .. }
            | Self::RegisterNode { time, .. }
            | Self::FinalizeFeatures { time, .. }
            | Self::ChangeCluster { time, .. }
            | Self::CreateTopic { time, .. }
            | Self::AlterTopic { time, .. }
            | Self::ChangeWorkGroup { time, .. }
            | Self::ChangeAmqp { time, .. }
            | Self::RestoreAmqp { time, .. }
            | Self::DeleteTopic { time, .. }
            | Self::AddPartitions { time, .. }
            | Self::OpenPartitions { time, .. }
            | Self::ReplaceReplica { time, .. }
            | Self::ReplicaJoined { time, .. }
            | Self::ReplaceNode { time, .. }
            | Self::AllocateProducerIds { time, .. }
            | Self::ChangeSettings { time, .. }
            | Self::CreatePrincipal { time, .. }
            | Self::SetPassword { time, .. }
            | Self::DeletePrincipal { time, .. }
            | Self::ChangeTenancy { time, .. }
            | Self::ChangeGrants { time, .. } => *time,
        }
    }
}
