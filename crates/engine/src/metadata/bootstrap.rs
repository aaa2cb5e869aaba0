//! Opening this node's replica of the catalog, and creating it on a node that has none.
//!
//! Such a node may be new, or may have lost its disk and its votes with it. Two of three that lost their disks would
//! form a majority and start an empty cluster while the third has everything. So a node without a catalog neither votes
//! nor campaigns until every other node reports that it has promised nothing either. Otherwise the catalog's leader
//! contacts it, and it joins under a new replica id.

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::features::MEMBERSHIP;
use lockgate_catalog::view::{ClusterView, catalog_replica_parts};
use lockgate_consensus::{Configuration, ConsensusError, Nodes};
use lockgate_storage::journal::JournalKind;
use lockgate_wire::{LogIndex, NodeId, ReplicaId};

use super::database::Database;
use super::follower::Follower;
use super::follower::store::Recovered;
use super::producer_ids::LocalProducerIds;
use super::{Context, Metadata, clone};
use crate::cluster::{Peers, Presumed};
use crate::controller::{Controller, METADATA_GROUP, metadata_replica};
use crate::core::Core;
use crate::output::Level;
use crate::recovery::{LostCatalog, RecoveredMetadata};

impl Metadata {
    pub(crate) fn open(
        core: &mut Core,
        mut peers: Option<&mut Peers>,
        (recovered, lost, followed): (Option<RecoveredMetadata>, Option<LostCatalog>, Option<Recovered>),
    ) -> Self {
        let is_member = followed.is_some();
        let followed = followed.unwrap_or_default();
        let is_usable = followed.is_newest(core.node.node, recovered.as_ref(), lost.is_some());
        let follower = Follower::open(followed, is_usable);
        let (controller, result) = match (lost, recovered) {
            (Some(lost), _) => (open_lost(core, &lost), Ok(())),
            (None, Some(recovered)) => reopen(core, peers.as_deref_mut(), recovered),
            (None, None) => create(core, is_member),
        };
        if let Err(error) = result {
            core.log(Level::Error, format!("the catalog cannot be opened: {error}"));
        }
        if let Some(peers) = peers {
            if is_member {
                peers.mark_as_member();
            }
            // The first view may need an election, and that needs links.
            if let Some(view) = peers.presumed_view().map(|view| clone::isolate(&core.node, view)) {
                peers.follow_view(core, &view);
            }
        }
        Self {
            controller,
            registration: Default::default(),
            heartbeats: Default::default(),
            follower,
            is_outside_quorum: false,
            feed: Default::default(),
            producer_ids: LocalProducerIds::new(core),
            planner: None,
            recovering: None,
            database: Database::open(core),
        }
    }

    /// Starts the catalog together with the other nodes, once none of them has any of it.
    pub(super) fn bootstrap(&mut self, cx: &mut Context<'_>) {
        if !cx.view.is_initialised()
            && !cx.core.node.uses_database()
            && has_no_replica(cx.core)
            && cx.peers.as_ref().is_some_and(|peers| peers.have_promised_nothing())
            && let Err(error) = join(cx.core, cx.view, self.controller.replica())
        {
            cx.core.log(Level::Error, format!("cannot bootstrap the catalog on this node: {error}"));
        }
    }

    /// The catalog's leader addressed a replica that is not running here: this node's first, or its replacement.
    pub(crate) fn addressed_as(&mut self, cx: &mut Context<'_>, replica: ReplicaId) {
        let (own, (node, since)) = (cx.core.node.node, catalog_replica_parts(replica));
        let has_membership = cx.view.has_features(MEMBERSHIP);
        let is_wanted = cx.view.is_voter(own) && cx.view.catalog_replica(own) == replica;
        // The view decides if it is new enough, since this node may have had that replica and deleted it. A follower
        // waits for such a view, which also names the founders.
        let is_decided = has_membership && cx.view.version >= since.0;
        let can_follow = has_membership || cx.peers.as_ref().is_some_and(|peers| peers.any_has_membership());
        let has_to_wait = can_follow && (!self.is_voting(cx) || !has_membership);
        if !is_wanted && (is_decided || has_to_wait) {
            // A voter that lags too far to know of membership gets it as a follower.
            self.is_outside_quorum |= !has_membership && self.controller.replica() < replica;
            return;
        }
        let (core, controller) = (&mut *cx.core, &mut self.controller);
        if has_no_replica(core) && controller.replica() == replica {
            // With an earlier disk, this node may have voted and acknowledged entries under that id.
            controller.lose(core);
            core.host.suspect(METADATA_GROUP, replica);
            let message = "the cluster was bootstrapped without this node, which receives the catalog from its peers; no action \
                           is needed";
            return core.log(Level::Info, message);
        }
        let had_replica = !has_no_replica(core);
        // If it cannot start now, the leader will try again.
        if node == own && controller.replica() < replica && self.start_replica(cx, replica) && had_replica {
            cx.core.log(Level::Warn, "the catalog is being rebuilt here: removing local data and copying from peers");
        }
    }

    /// Starts an empty replica in place of any that this node has. Returns false while that one's files are being written.
    pub(super) fn start_replica(&mut self, cx: &mut Context<'_>, replica: ReplicaId) -> bool {
        if !self.controller.begin_anew(cx.core, replica) {
            return false;
        }
        self.is_outside_quorum = false;
        self.follower.pause();
        cx.core.host.remove(METADATA_GROUP);
        if let Err(error) = join(cx.core, cx.view, replica) {
            cx.core.log(Level::Error, format!("cannot start the catalog replica: {error}"));
        }
        true
    }

    /// Deletes this node's replica, which the catalog's group no longer has.
    pub(super) fn stop_replica(&mut self, cx: &mut Context<'_>) {
        if !cx.core.host.is_poisoned() && self.controller.retire(cx.core) {
            cx.core.host.remove(METADATA_GROUP);
            cx.core.log(Level::Info, "this node no longer votes on the catalog, and follows it instead");
        }
    }
}

type Opened = (Controller, Result<(), ConsensusError>);

fn reopen(core: &mut Core, peers: Option<&mut Peers>, recovered: RecoveredMetadata) -> Opened {
    let (replica, since) = (recovered.group.replica, catalog_replica_parts(recovered.group.replica).1);
    // A log that ends before this replica got its id still names disks and replicas that were given up since.
    let is_usable = |presumed: &Presumed| presumed.view.is_initialised() && presumed.end.0 >= since;
    let presumed = Some(recovered.presumed()).filter(is_usable);
    let RecoveredMetadata { group, catalog, applied, checkpoints } = recovered;
    let mut controller = Controller::new(&core.node, replica, catalog, applied, checkpoints);
    controller.began_with(presumed.as_ref().map_or(ReplicaId(0), |presumed| presumed.view.last_replica));
    if let Some(peers) = peers {
        peers.presume(presumed);
        peers.applied(applied);
    }
    if applied.0 < group.base.index {
        controller.found_behind_base();
    }
    if core.node.shares_catalog() {
        controller.follow(group.commit.max(since));
    }
    // The previous process may have died before creating it, or the disk was full.
    controller.make_directory(core);
    let nodes = locations(&group.configuration).chain(founders(core, &ClusterView::default())).collect();
    (controller, core.host.rejoin(group, &nodes, applied, JournalKind::Synced))
}

fn create(core: &mut Core, is_member: bool) -> Opened {
    let replica = metadata_replica(&core.node);
    let mut controller = empty(core, replica);
    controller.make_directory(core);
    let may_bootstrap = !is_member && core.node.peers.as_ref().is_none_or(|peers| peers.may_bootstrap());
    if !may_bootstrap || core.node.uses_database() {
        controller.follow(LogIndex::MAX);
        return (controller, Ok(()));
    }
    if core.node.peers.as_ref().is_none_or(|peers| peers.nodes.len() == 1) {
        return (controller, core.host.bootstrap(METADATA_GROUP, replica, Bytes::new(), JournalKind::Synced));
    }
    controller.follow(LogIndex(0));
    let message = "this node has no catalog: it is bootstrapped once every node in cluster.nodes is reachable and has \
         none either, or copied from the nodes that have one";
    core.log(Level::Info, message);
    (controller, Ok(()))
}

/// What is left of the catalog is not trusted: it is transferred again from the other nodes.
fn open_lost(core: &mut Core, LostCatalog { replicas, why }: &LostCatalog) -> Controller {
    let message =
        format!("this node lost catalog data and is rebuilding it from its peers; no action is needed. Cause: {why}");
    core.log(Level::Error, message);
    let mut controller = empty(core, replicas.last().copied().unwrap_or(metadata_replica(&core.node)));
    controller.lose(core);
    replicas.iter().for_each(|replica| core.host.suspect(METADATA_GROUP, *replica));
    controller
}

fn empty(core: &Core, replica: ReplicaId) -> Controller {
    Controller::new(&core.node, replica, Catalog::default(), Default::default(), Vec::new())
}

fn has_no_replica(core: &Core) -> bool {
    core.host.replica(METADATA_GROUP).is_none() && !core.host.is_poisoned()
}

/// Starts an empty replica of the catalog.
fn join(core: &mut Core, view: &ClusterView, replica: ReplicaId) -> Result<(), ConsensusError> {
    let nodes = founders(core, view);
    let first = Configuration { voters: nodes.keys().copied().collect(), ..Configuration::default() };
    core.host.join((METADATA_GROUP, replica), first, &nodes, Bytes::new(), JournalKind::Synced)
}

/// The catalog's first replicas: each initial node has one under its own id.
fn founders(core: &Core, view: &ClusterView) -> Nodes {
    let configured = core.node.peers.iter().flat_map(|peers| peers.nodes.keys());
    let nodes = view.founders.iter().chain(configured.filter(|_| view.founders.is_empty()));
    nodes.map(|node| (ReplicaId(node.0.into()), *node)).collect()
}

/// The nodes of the members of the catalog's group.
fn locations(members: &Configuration) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    let members = members.voters.iter().chain(&members.voters_outgoing).chain(&members.learners);
    members.map(|replica| (*replica, catalog_replica_parts(*replica).0))
}
