//! Opening this node's replica of the catalog, and creating it on a node that has none.
//!
//! Such a node may be new, or may have lost its disk and its votes with it. Two of three that lost their disks would
//! form a majority and start an empty cluster while the third has everything. So a node without a catalog neither votes
//! nor campaigns until every other node reports that it has promised nothing either. Otherwise the catalog's leader
//! contacts it, and it joins under a new replica id.

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_consensus::{Configuration, ConsensusError, Nodes};
use lockgate_storage::journal::JournalKind;
use lockgate_wire::{LogIndex, NodeId, ReplicaId};

use super::{Context, Metadata};
use crate::cluster::{Peers, Presumed};
use crate::controller::{Controller, METADATA_GROUP, metadata_replica};
use crate::core::Core;
use crate::output::Level;
use crate::recovery::{LostCatalog, RecoveredMetadata};

impl Metadata {
    pub(crate) fn open(
        core: &mut Core,
        peers: Option<&mut Peers>,
        recovered: Option<RecoveredMetadata>,
        lost: Option<LostCatalog>,
    ) -> Self {
        let (controller, result) = match (lost, recovered) {
            (Some(lost), _) => (open_lost(core, &lost), Ok(())),
            (None, Some(recovered)) => reopen(core, peers, recovered),
            (None, None) => create(core),
        };
        if let Err(error) = result {
            core.log(Level::Error, format!("the catalog cannot be opened: {error}"));
        }
        Self { controller, registration: Default::default() }
    }

    /// Starts the catalog together with the other nodes, once none of them has any of it.
    pub(super) fn bootstrap(&mut self, cx: &mut Context<'_>) {
        if !cx.view.is_initialised()
            && has_no_replica(cx.core)
            && cx.peers.as_ref().is_some_and(|peers| peers.have_promised_nothing())
            && let Err(error) = join(cx.core, self.controller.replica())
        {
            cx.core.log(Level::Error, format!("cannot bootstrap the catalog on this node: {error}"));
        }
    }

    /// The catalog's leader addressed a replica that is not running here: this node's first, or its replacement.
    pub(crate) fn addressed_as(&mut self, core: &mut Core, replica: ReplicaId) {
        let controller = &mut self.controller;
        if has_no_replica(core) && controller.replica() == replica {
            // With an earlier disk, this node may have voted and acknowledged entries under that id.
            controller.lose(core);
            core.host.suspect(METADATA_GROUP, replica);
            let message = "the cluster was bootstrapped without this node, which receives the catalog from its peers; no action \
                 is needed";
            return core.log(Level::Info, message);
        }
        let is_successor = catalog_replica_parts(replica).0 == core.node.node && controller.replica() < replica;
        // If it cannot start now, the leader will try again.
        if !is_successor || !controller.begin_anew(core, replica) {
            return;
        }
        core.log(Level::Warn, "the catalog is being rebuilt here: removing local data and copying from peers");
        core.host.remove(METADATA_GROUP);
        if let Err(error) = join(core, replica) {
            core.log(Level::Error, format!("cannot rebuild the catalog replica: {error}"));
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
    controller.began_with(presumed.as_ref().map_or(ReplicaId(0), |presumed| presumed.last_replica));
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
    let nodes = founders(core).into_iter().chain(locations(&group.configuration)).collect();
    (controller, core.host.rejoin(group, &nodes, applied, JournalKind::Synced))
}

fn create(core: &mut Core) -> Opened {
    let replica = metadata_replica(&core.node);
    let mut controller = empty(core, replica);
    controller.make_directory(core);
    if !core.node.shares_catalog() {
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
fn join(core: &mut Core, replica: ReplicaId) -> Result<(), ConsensusError> {
    let nodes = founders(core);
    let first = Configuration { voters: nodes.keys().copied().collect(), ..Configuration::default() };
    core.host.join((METADATA_GROUP, replica), first, &nodes, Bytes::new(), JournalKind::Synced)
}

/// The catalog's first replicas: each initial node has one under its own id.
fn founders(core: &Core) -> Nodes {
    let nodes = core.node.peers.iter().flat_map(|peers| peers.nodes.keys());
    nodes.map(|node| (ReplicaId(node.0.into()), *node)).collect()
}

/// The nodes of the members of the catalog's group.
fn locations(members: &Configuration) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    let members = members.voters.iter().chain(&members.voters_outgoing).chain(&members.learners);
    members.map(|replica| (*replica, catalog_replica_parts(*replica).0))
}
