//! The catalog replica and its request handling: topics and producer ids. Runs on shard 0.
//!
//! A change is planned against the newest view and proposed. The response waits until it is applied and every shard has
//! opened the new replicas, so a client can use a topic at once. Errors that reveal topic state wait likewise.

mod access;
mod amqp;
mod apply;
mod capacity;
mod checkpoints;
mod expansion;
mod propagation;
mod relay;
mod replica;
mod requests;
mod view_barrier;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use lockgate_catalog::access::{ApiKey, Grant, PrincipalKind};
use lockgate_catalog::defaults::DEFAULTS_VERSION;
use lockgate_catalog::view::ClusterView;
use lockgate_catalog::{Catalog, Command};
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::api::{Fence, Origin, Outcome, Response};
use lockgate_engine_base::config::NodeConfig;
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, NodeId, PartitionId, ReplicaId, Term};

use self::capacity::Capacity;
use self::checkpoints::Checkpoints;
use self::expansion::Expansions;
use self::propagation::Propagation;
pub(crate) use self::relay::OF_NODE;
use self::relay::Relay;
use self::view_barrier::ViewBarrier;
use super::feed::History;
use super::log::{MetadataLog, RaftLog, Resignation};

/// What a proposed command is for.
enum Wanted {
    Cluster,
    Request(Origin),
    /// A new API key, which only the requesting client receives.
    ApiKey(Origin, ApiKey),
    /// The key with which this node's operator regains access.
    RecoveryKey,
    ProducerIds,
    /// Added partitions are opened.
    Opening,
    /// This node's own report.
    OfNode,
    /// An operator's request, with its response.
    Response(Origin, Box<Response>),
    /// A change of the planner.
    Reconciliation,
    /// The registration of this node.
    Registration(NodeId),
}

/// The controller of a node.
pub struct Controller {
    log: Box<dyn MetadataLog>,
    catalog: Catalog,
    history: History,
    /// The last committed entry. If it was a command, the catalog has applied it.
    applied: (LogIndex, Term),
    /// The term in which this node is leader, set once all earlier entries are applied.
    serving: Option<Term>,
    replica: ReplicaId,
    /// The replica's state is untrusted, and the replica must be replaced.
    is_lost: bool,
    /// The log has a command that this build cannot decode. Applying later ones would diverge from the other replicas.
    is_stuck: bool,
    /// For a replicated catalog: the commit index before the restart, which must be applied before the catalog is used.
    /// `None`: the catalog is standalone, and has applied its whole log when it serves.
    follows_from: Option<LogIndex>,
    /// The newest partition replica in the log at startup.
    begun_before: ReplicaId,
    /// Whether the newest view was published.
    view_is_out: bool,
    proposed: VecDeque<(LogIndex, Wanted)>,
    /// The last proposed grant. Until it is applied, the full scope of a revocation is unknown.
    gives_at: LogIndex,
    /// The nodes whose disks are filling, for the placement of new partitions.
    pub(crate) filling: BTreeSet<NodeId>,
    pub(crate) capacity: Capacity,
    /// The last proposed revocation. Until it is applied, the principal's requests are still admitted.
    shuts_out_at: LogIndex,
    expansions: Expansions,
    /// Producer ids of the last block that are not given out yet.
    producer_ids: std::ops::Range<i64>,
    producer_ids_expire: MonoTime,
    /// Requests waiting for the next block.
    pub(super) producers: VecDeque<Origin>,
    barrier: ViewBarrier,
    propagation: Propagation,
    pub(crate) relay: Relay,
    pub checkpoints: Checkpoints,
}

impl Controller {
    /// A controller over the catalog of a checkpoint, or an empty one.
    pub(crate) fn new(
        node: &NodeConfig,
        replica: ReplicaId,
        catalog: Catalog,
        applied: (LogIndex, Term),
        checkpoints: Vec<LogIndex>,
    ) -> Self {
        Self {
            log: Box::new(RaftLog::default()),
            catalog,
            history: History::default(),
            applied,
            serving: None,
            replica,
            is_lost: false,
            is_stuck: false,
            follows_from: None,
            begun_before: ReplicaId(0),
            relay: Relay::new(),
            view_is_out: false,
            proposed: VecDeque::new(),
            gives_at: LogIndex(0),
            filling: BTreeSet::new(),
            capacity: Capacity::default(),
            shuts_out_at: LogIndex(0),

            expansions: Expansions::default(),
            barrier: ViewBarrier::new(node.shards),
            propagation: Propagation::default(),
            producer_ids: 0..0,
            producer_ids_expire: MonoTime(0),
            producers: VecDeque::new(),
            checkpoints: Checkpoints::new(checkpoints),
        }
    }

    /// The view, if it changed since the last call. `None` until the log is replayed.
    ///
    /// While the view may be older than this node's view before the restart, it carries that one as `presumed` and uses
    /// its access rules, so that revoked access is not restored meanwhile. If the log cannot be decoded further, other
    /// nodes are ahead and the view is as stale as at startup, so it serves as its own `presumed`.
    pub(crate) fn new_view(&mut self, presumed: Option<Arc<ClusterView>>) -> Option<Arc<ClusterView>> {
        if self.is_external() {
            return None;
        }
        if !self.is_caught_up() || self.view_is_out || !self.catalog.view().is_initialised() || self.is_founding() {
            return None;
        }
        self.view_is_out = true;
        let mut view = self.catalog.view();
        let presumed = presumed.or_else(|| self.is_stuck.then(|| Arc::new(view.clone())));
        if let Some(presumed) = &presumed {
            view.access = presumed.access.clone();
        }
        (view.begun_before, view.presumed) = (self.begun_before, presumed);
        Some(Arc::new(view))
    }

    /// The newest replica of a partition that this node may have started before this process.
    pub(crate) fn begun_before(&self) -> ReplicaId {
        self.begun_before
    }

    /// Whether the bootstrap commands are in flight. A partly initialised cluster must not be visible.
    fn is_founding(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::Cluster))
    }

    pub(crate) fn serving(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, term: Term) {
        self.serving = Some(term);
        self.view_is_out = false;
        self.log.activated();
        if !self.catalog.view().is_initialised() {
            let cluster_id = env.node.cluster;
            let node = env.node.node;
            let time = env.now.wall;
            let command = Command::InitCluster { cluster_id, node, defaults_version: DEFAULTS_VERSION, time };
            if self.propose(env, raft, &command, Wanted::Cluster).is_err() {
                return outbox.log(Level::Error, "the cluster's bootstrap command was not accepted");
            }
            // Proposed immediately, so that the cluster is never visible without its admin key.
            self.found_access(env, raft);
        }
        let view = self.catalog.view();
        let growing = view.topics().filter(|topic| topic.growing().is_some());
        growing.for_each(|topic| self.expansions.begin(topic.id, env.now.mono));
        self.refresh_principals(env, outbox);
    }

    /// Proposes the admin key created with the data directory, unless the cluster ever had another. If the log has no
    /// space, the next maintenance pass retries.
    fn found_access(&mut self, env: &Env, raft: &mut Raft) {
        let Some(key) = env.node.access.admin_key.clone() else { return };
        let command = Command::CreatePrincipal {
            kind: PrincipalKind::ApiKey,
            name: key.name().into(),
            credential: key.credential(),
            grants: Grant::all().collect(),
            is_founding: true,
            time: env.now.wall,
        };
        drop(self.propose(env, raft, &command, Wanted::Cluster));
    }

    /// Proposes this node's recovery key, unless that is in flight. The caller repeats it until its view has the key.
    pub(crate) fn propose_recovery_key(&mut self, env: &Env, raft: &mut Raft, command: &Command) {
        if !self.proposed.iter().any(|(_, wanted)| matches!(wanted, Wanted::RecoveryKey)) {
            drop(self.propose(env, raft, command, Wanted::RecoveryKey));
        }
    }

    /// Logs an error if authentication is required but there are no principals.
    fn refresh_principals(&self, env: &Env, outbox: &mut Outbox) {
        let access = &env.node.access;
        if self.catalog.access().principals().len() == 0 && access.is_exposed && access.admin_key.is_none() {
            let message = "no client can authenticate because there are no users or API keys; listen on a loopback \
                 address, create a key with `lockgate key create NAME --grant manage:cluster:*`, and restart";
            outbox.log(Level::Error, message);
        }
    }

    pub(crate) fn stepped_down(&mut self, outbox: &mut Outbox, raft: &Raft) {
        // A sole founder has had nobody to follow until now.
        if self.serving.is_some() && !raft.host.is_sole(METADATA_GROUP) {
            self.follows_from.get_or_insert(self.applied.0);
        }
        (self.serving, self.gives_at, self.shuts_out_at) = (None, LogIndex(0), LogIndex(0));
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the controller stopped before the change was committed");
        for (_, purpose) in self.proposed.drain(..) {
            if let Wanted::Request(origin) | Wanted::ApiKey(origin, _) | Wanted::Response(origin, _) = purpose {
                outbox.reject(origin, &unknown);
            }
        }
        // Responses in the view barrier are already decided and their view is in flight, so maintenance releases them
        // as usual.
        self.expansions.stepped_down(outbox);
        let refusal = self.refusal();
        self.producers.drain(..).for_each(|origin| outbox.reject(origin, &refusal));
        // Eviction relies on ascending ids, and the next controller issues higher ones.
        self.producer_ids = 0..0;
    }

    fn refusal(&self) -> Error {
        if self.follows_from.is_some() {
            return relay::no_controller();
        }
        Error::new(ErrorKind::Recovering, "the controller is not serving yet, or its journal failed; retry shortly")
    }

    /// Maintenance: releases responses that waited for a view, and runs the work that is due.
    pub fn maintain(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, stopping: bool) {
        self.relay.expire(env, outbox);
        self.expansions.respond(&self.catalog, env, outbox, &mut self.barrier, stopping);
        self.expansions.warn_of_delays(&self.catalog, env, outbox);
        if self.is_stuck {
            self.log.resign(env, raft, Resignation::Stuck);
        }
        // Heartbeats go only to the leader.
        self.propagation.release(env, outbox, &mut self.barrier, stopping || self.serving.is_none());
        self.barrier.release(env, outbox);
        let is_made = self.catalog.version() > 0;
        if is_made
            && self.catalog.access().principals().len() == 0
            && self.serving.is_some()
            && !stopping
            && !self.is_founding()
        {
            self.found_access(env, raft);
        }
        if self.checkpoints.is_due(env, self.is_caught_up(), stopping) && !self.is_external() {
            self.checkpoints.checkpoint(self.replica, self.base(), self.catalog.snapshot());
        }
        self.checkpoints.run(env, outbox, raft, self.applied.0);
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        MonoTime::earliest([
            self.barrier.deadline(),
            self.propagation.deadline(),
            self.checkpoints.deadline(),
            self.expansions.deadline(),
            self.relay.deadline(),
        ])
    }

    /// Whether no catalog work is in flight.
    pub(crate) fn is_settled(&self) -> bool {
        let saved = self.is_external() || self.checkpoints.is_saved();
        self.proposed.is_empty()
            && self.relay.deadline().is_none()
            && self.barrier.deadline().is_none()
            && self.propagation.deadline().is_none()
            && self.expansions.is_idle()
            && (saved || self.checkpoints.has_failed() || self.serving.is_none())
    }

    /// The catalog version that all shards of this node use.
    pub(crate) fn applied_by_shards(&self) -> u64 {
        self.barrier.applied_everywhere()
    }

    /// The same for another node, from its heartbeat.
    pub(crate) fn applied_by_node(&mut self, node: NodeId, version: u64) {
        self.propagation.reported(&self.catalog.view(), node, version);
    }

    /// The highest catalog version that this node has confirmed to be on every broker that may route.
    #[inline]
    pub(crate) fn routed_version(&self) -> u64 {
        self.propagation.routed_version.min(self.applied_by_shards())
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// A shard has opened what this version of the view assigns to it.
    pub fn view_taken(&mut self, shard: usize, version: u64) {
        self.barrier.view_taken(shard, version);
    }

    /// The leader has responded to a relayed request.
    pub fn responded(&mut self, env: &Env, outbox: &mut Outbox, id: u64, response: Result<(u64, Outcome), Error>) {
        self.relay.responded(env, outbox, &mut self.barrier, id, response);
    }

    /// A partition reports its fence for a partition expansion.
    pub fn fenced(&mut self, partition: PartitionId, fence: Fence) {
        self.expansions.fenced(&self.catalog, partition, fence);
    }

    /// Describes the partition expansions that an unavailable partition blocks.
    pub fn blocked_expansions(&self) -> Vec<String> {
        self.expansions.blocked_expansions(&self.catalog)
    }
}
