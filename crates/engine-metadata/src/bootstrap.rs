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
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::config::placement::{METADATA_GROUP, metadata_replica};
use lockgate_engine_base::recovered::{LostCatalog, Presumed, Recovered, RecoveredMetadata};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_storage::journal::JournalKind;
use lockgate_wire::{LogIndex, NodeId, ReplicaId};

use super::admin_recovery::AdminRecovery;
use super::controller::Controller;
use super::database::Database;
use super::follower::Follower;
use super::producer_ids::LocalProducerIds;
use super::{Context, Metadata, clone};

impl Metadata {
    pub fn open(
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        mut peers: Option<&mut Peers>,
        (recovered, lost, followed): (Option<RecoveredMetadata>, Option<LostCatalog>, Option<Recovered>),
    ) -> Self {
        let is_member = followed.is_some();
        let followed = followed.unwrap_or_default();
        let is_usable = followed.is_newest(env.node.node, recovered.as_ref(), lost.is_some());
        let follower = Follower::open(followed, is_usable);
        let (controller, result) = match (lost, recovered) {
            (Some(lost), _) => (open_lost(env, outbox, raft, &lost), Ok(())),
            (None, Some(recovered)) => reopen(env, outbox, raft, peers.as_deref_mut(), recovered),
            (None, None) => create(env, outbox, raft, is_member),
        };
        if let Err(error) = result {
            outbox.log(Level::Error, format!("the catalog cannot be opened: {error}"));
        }
        if let Some(peers) = peers {
            if is_member {
                peers.mark_as_member();
            }
            // The first view may need an election, and that needs links.
            if let Some(view) = peers.presumed_view().map(|view| clone::isolate(&env.node, view)) {
                peers.follow_view(env, outbox, &view);
            }
        }
        Self {
            controller,
            registration: Default::default(),
            admin_recovery: AdminRecovery::new(env),
            heartbeats: Default::default(),
            follower,
            is_outside_quorum: false,
            feed: Default::default(),
            producer_ids: LocalProducerIds::new(env),
            planner: None,
            recovering: None,
            database: Database::open(env),
            backups: Default::default(),
        }
    }

    /// Starts the catalog together with the other nodes, once none of them has any of it.
    pub(super) fn bootstrap(&mut self, cx: &mut Context<'_>) {
        if !cx.view.is_initialised()
            && !cx.env.node.uses_database()
            && has_no_replica(cx.raft)
            && cx.peers.as_ref().is_some_and(|peers| peers.have_promised_nothing())
            && let Err(error) = join(cx.env, cx.raft, cx.view, self.controller.replica())
        {
            cx.outbox.log(Level::Error, format!("cannot bootstrap the catalog on this node: {error}"));
        }
    }

    /// The catalog's leader addressed a replica that is not running here: this node's first, or its replacement.
    pub fn addressed_as(&mut self, cx: &mut Context<'_>, replica: ReplicaId) {
        let own = cx.env.node.node;
        let (node, since) = catalog_replica_parts(replica);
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
        let outbox = &mut *cx.outbox;
        let raft = &mut *cx.raft;
        let controller = &mut self.controller;
        if has_no_replica(raft) && controller.replica() == replica {
            // With an earlier disk, this node may have voted and acknowledged entries under that id.
            controller.lose(outbox, raft);
            raft.host.suspect(METADATA_GROUP, replica);
            let message = "the cluster was bootstrapped without this node, which receives the catalog from its peers; no action \
                           is needed";
            return outbox.log(Level::Info, message);
        }
        let had_replica = !has_no_replica(raft);
        // If it cannot start now, the leader will try again.
        if node == own && controller.replica() < replica && self.start_replica(cx, cx.view, replica) && had_replica {
            cx.outbox.log(Level::Warn, "the catalog is being rebuilt here: removing local data and copying from peers");
        }
    }

    /// Starts an empty replica in place of any that this node has. Returns false while that one's files are being written.
    ///
    /// `view` names the founders. The node's own is empty just after a start.
    pub(super) fn start_replica(&mut self, cx: &mut Context<'_>, view: &ClusterView, replica: ReplicaId) -> bool {
        if !self.controller.begin_anew(cx.outbox, cx.raft, replica) {
            return false;
        }
        self.is_outside_quorum = false;
        self.follower.pause();
        cx.raft.host.remove(METADATA_GROUP);
        if let Err(error) = join(cx.env, cx.raft, view, replica) {
            cx.outbox.log(Level::Error, format!("cannot start the catalog replica: {error}"));
        }
        true
    }

    /// Deletes this node's replica, which the catalog's group no longer has.
    pub(super) fn stop_replica(&mut self, cx: &mut Context<'_>) {
        if !cx.raft.host.is_poisoned() && self.controller.retire(cx.outbox, cx.raft) {
            cx.raft.host.remove(METADATA_GROUP);
            cx.outbox.log(Level::Info, "this node no longer votes on the catalog, and follows it instead");
        }
    }
}

type Opened = (Controller, Result<(), ConsensusError>);

fn reopen(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    peers: Option<&mut Peers>,
    recovered: RecoveredMetadata,
) -> Opened {
    let replica = recovered.group.replica;
    let since = catalog_replica_parts(recovered.group.replica).1;
    // A log that ends before this replica got its id still names disks and replicas that were given up since.
    let is_usable = |presumed: &Presumed| presumed.view.is_initialised() && presumed.end.0 >= since;
    let presumed = Some(recovered.presumed()).filter(is_usable);
    let RecoveredMetadata { group, catalog, applied, checkpoints } = recovered;
    let mut controller = Controller::new(&env.node, replica, catalog, applied, checkpoints);
    controller.began_with(presumed.as_ref().map_or(ReplicaId(0), |presumed| presumed.view.last_replica));
    if let Some(peers) = peers {
        peers.presume(presumed);
        peers.applied(applied);
    }
    if applied.0 < group.base.index {
        controller.checkpoints.found_behind_base();
    }
    if env.node.shares_catalog() {
        controller.follow(group.commit.max(since));
    }
    // The previous process may have died before creating it, or the disk was full.
    controller.checkpoints.create_directory(env, outbox, raft);
    let nodes = locations(&group.configuration).chain(founders(env, &ClusterView::default())).collect();
    (controller, raft.host.rejoin(group, &nodes, applied, JournalKind::Synced))
}

fn create(env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_member: bool) -> Opened {
    let replica = metadata_replica(&env.node);
    let mut controller = empty(env, replica);
    controller.checkpoints.create_directory(env, outbox, raft);
    let may_bootstrap = !is_member && env.node.peers.as_ref().is_none_or(|peers| peers.may_bootstrap());
    if !may_bootstrap || env.node.uses_database() {
        controller.follow(LogIndex::MAX);
        return (controller, Ok(()));
    }
    if env.node.peers.as_ref().is_none_or(|peers| peers.nodes.len() == 1) {
        return (controller, raft.host.bootstrap(METADATA_GROUP, replica, Bytes::new(), JournalKind::Synced));
    }
    controller.follow(LogIndex(0));
    let message = "this node has no catalog: it is bootstrapped once every node in cluster.nodes is reachable and has \
         none either, or copied from the nodes that have one";
    outbox.log(Level::Info, message);
    (controller, Ok(()))
}

/// What is left of the catalog is not trusted: it is transferred again from the other nodes.
fn open_lost(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    LostCatalog { replicas, why }: &LostCatalog,
) -> Controller {
    let message =
        format!("this node lost catalog data and is rebuilding it from its peers; no action is needed. Cause: {why}");
    outbox.log(Level::Error, message);
    let mut controller = empty(env, replicas.last().copied().unwrap_or(metadata_replica(&env.node)));
    controller.lose(outbox, raft);
    replicas.iter().for_each(|replica| raft.host.suspect(METADATA_GROUP, *replica));
    controller
}

fn empty(env: &Env, replica: ReplicaId) -> Controller {
    Controller::new(&env.node, replica, Catalog::default(), Default::default(), Vec::new())
}

fn has_no_replica(raft: &Raft) -> bool {
    raft.host.replica(METADATA_GROUP).is_none() && !raft.host.is_poisoned()
}

/// Starts an empty replica of the catalog.
fn join(env: &Env, raft: &mut Raft, view: &ClusterView, replica: ReplicaId) -> Result<(), ConsensusError> {
    let nodes = founders(env, view);
    let first = Configuration { voters: nodes.keys().copied().collect(), ..Configuration::default() };
    raft.host.join((METADATA_GROUP, replica), first, &nodes, Bytes::new(), JournalKind::Synced)
}

/// The catalog's first replicas: each initial node has one under its own id.
fn founders(env: &Env, view: &ClusterView) -> Nodes {
    let configured = env.node.peers.iter().flat_map(|peers| peers.nodes.keys());
    let nodes = view.founders.iter().chain(configured.filter(|_| view.founders.is_empty()));
    nodes.map(|node| (ReplicaId(node.0.into()), *node)).collect()
}

/// The nodes of the members of the catalog's group.
fn locations(members: &Configuration) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    let members = members.voters.iter().chain(&members.voters_outgoing).chain(&members.learners);
    members.map(|replica| (*replica, catalog_replica_parts(*replica).0))
}
