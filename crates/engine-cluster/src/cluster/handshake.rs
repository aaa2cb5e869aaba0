//! The peer handshake: mutual challenge-response authentication (see [`super::proof`]), and membership checks.

use std::sync::Arc;

use lockgate_catalog::features::{self, MEMBERSHIP};
use lockgate_catalog::limits::MAX_NODE_ID;
use lockgate_catalog::view::{ClusterView, NodeView};
use lockgate_engine_base::api::output::PeerLink;
use lockgate_engine_base::config::PeerSettings;
use lockgate_engine_base::config::placement::{METADATA_GROUP, METADATA_SHARD};
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_wire::{Error, ErrorKind, NodeId, Uid, proto};
use prost::Message;

use super::directory::is_seed;
use super::proof::{Prover, Role, Transcript, check_revoked};

/// A shard's own identity, and the state to authenticate and validate peers.
pub(super) struct Handshake {
    settings: Arc<PeerSettings>,
    own: proto::PeerIdentity,
    pub(super) prover: Prover,
    seed: u64,
    nonces: u64,
    /// This shard hosts the catalog log, so it may handshake before it has a view.
    hosts_catalog: bool,
    /// This node belongs to a running cluster, with or without a replica of the catalog.
    pub(super) is_member: bool,
}

impl Handshake {
    pub(super) fn new(env: &Env, settings: Arc<PeerSettings>, seed: u64) -> Self {
        let prover = Prover::new(&settings, env.node.cluster, env.node.node);
        let own = proto::PeerIdentity {
            cluster_id: env.node.cluster.0.to_vec().into(),
            node_id: env.node.node.0,
            disk_id: settings.disk.0.to_vec().into(),
            incarnation: env.node.incarnation,
            shards: env.node.shards.into(),
            version: env.node.version.clone(),
            starts: settings.starts.clone(),
            has_promised_nothing: false,
            known_at: 0,
            lineage: 0,
            features: settings.features.used,
            wall_ms: 0,
            supported_features: settings.features.known,
            peer_address: settings.own_address(env.node.node),
            credential_issued_ms: settings.secret.credential().map(|credential| credential.issued().0),
            secret_ids: prover.secret_ids(),
        };
        let is_member = !settings.may_bootstrap();
        Self { settings, own, prover, seed, nonces: 0, hosts_catalog: env.shard == METADATA_SHARD, is_member }
    }

    /// Applies a committed view. Peers may still use an older one that lists a different disk for this node.
    pub(super) fn apply_view(&mut self, view: &ClusterView) {
        let own = view.nodes.get(&NodeId(self.own.node_id));
        self.own.known_at = if own.is_some_and(|own| own.disk == self.settings.disk) { view.version } else { 0 };
        self.own.lineage = view.lineage;
        self.is_member |= view.has_features(MEMBERSHIP);
        self.own.features = features::union(self.settings.features.used, view.features);
    }

    /// The first message to a peer.
    pub(super) fn hello(&mut self, env: &Env, raft: &Raft, to: PeerLink) -> proto::PeerHello {
        let from = Some(self.own_identity(env, raft));
        let nonce = self.nonce().into();
        proto::PeerHello { from, to_node: if is_seed(to.node) { 0 } else { to.node.0 }, nonce, class: to.class as i32 }
    }

    /// This node's identity, including its current catalog state.
    fn own_identity(&self, env: &Env, raft: &Raft) -> proto::PeerIdentity {
        let has_promised_nothing = self.hosts_catalog && !self.is_member && raft.host.is_pristine(METADATA_GROUP);
        proto::PeerIdentity { has_promised_nothing, wall_ms: env.now.wall.0, ..self.own.clone() }
    }

    /// The response to a [checked](Self::check) hello from `peer`, and what the dialler's proof must cover.
    pub(super) fn respond(
        &mut self,
        env: &Env,
        raft: &Raft,
        peer: &proto::PeerIdentity,
        hello: &[u8],
    ) -> (proto::PeerHelloOk, Transcript) {
        let from = self.own_identity(env, raft).encode_to_vec();
        let nonce = self.nonce();
        let proof = self.prover.prove(peer, &Transcript::new(Role::Listener, hello, &from, &nonce));
        let expected = Transcript::new(Role::Dialler, hello, &from, &nonce);
        (proto::PeerHelloOk { from: from.into(), nonce: nonce.into(), proof: proof.into() }, expected)
    }

    /// Verifies the proof of the listener, which claims to be `peer`, and returns the dialler's.
    pub(super) fn verify_and_prove(
        &self,
        peer: &proto::PeerIdentity,
        hello: &[u8],
        ok: &proto::PeerHelloOk,
    ) -> Result<proto::PeerProof, Error> {
        let transcript = |role| Transcript::new(role, hello, &ok.from, &ok.nonce);
        self.prover.verify(peer, &transcript(Role::Listener), &ok.proof)?;
        Ok(proto::PeerProof { proof: self.prover.prove(peer, &transcript(Role::Dialler)).into() })
    }

    /// Checks that the peer is an acceptable member, and is `expected` if given. Returns its id and shard count.
    pub(super) fn check(
        &self,
        view: &ClusterView,
        identity: Option<&proto::PeerIdentity>,
        expected: Option<NodeId>,
    ) -> Result<(NodeId, u16), Error> {
        let refuse = |message: String| Err(Error::new(ErrorKind::Forbidden, message));
        if !self.hosts_catalog && !view.is_initialised() {
            return Err(Error::new(ErrorKind::Recovering, "this node does not know the cluster's members yet"));
        }
        let Some(identity) = identity else { return refuse("it did not identify itself".into()) };
        if identity.cluster_id != self.own.cluster_id {
            let theirs = cluster(&identity.cluster_id);
            let own = cluster(&self.own.cluster_id);
            let message = format!(
                "node {} belongs to cluster {theirs}, and node {} to cluster {own}: cluster.secret_file must have the \
                 same content on every node, and cluster.nodes must list nodes of one cluster only",
                identity.node_id, self.own.node_id
            );
            return Err(Error::new(ErrorKind::Unauthenticated, message));
        }
        let node = NodeId(identity.node_id);
        if view.is_foreign(identity.lineage) {
            return refuse(format!(
                "nodes {node} and {} belong to different clusters that were created with the same secret; a founder that \
                 starts with an empty data directory needs --join, or it creates a new cluster",
                self.own.node_id
            ));
        }
        if let Some(expected) = expected.filter(|expected| *expected != node) {
            return refuse(format!(
                "it is node {node}, but is listed as node {expected}: cluster.nodes must be the same list on every \
                 node, ordered by node id"
            ));
        }
        if identity.node_id == self.own.node_id {
            // The list of seeds may name this node under another address.
            if identity.disk_id == self.own.disk_id && identity.starts == self.own.starts {
                return Err(Error::new(ErrorKind::Recovering, "that is this node's own address"));
            }
            return refuse(format!("two nodes have the id {node}: give each its own node.id"));
        }
        let unknown = features::missing(identity.features, self.settings.features.known);
        if unknown != 0 {
            let own = self.own.node_id;
            let theirs = &identity.version;
            let ours = &self.own.version;
            return refuse(format!(
                "node {node} (version {theirs}) uses features that node {own} (version {ours}) does not support \
                 (feature bits {unknown:#x}): the versions are incompatible; upgrade node {own}, or downgrade node \
                 {node}"
            ));
        }
        let missing = features::missing(view.features, identity.supported_features);
        if missing != 0 {
            let version = &identity.version;
            let missing = features::names(missing);
            return refuse(format!(
                "node {node} runs version {version}, which does not support the finalized cluster features: {missing}; \
                 upgrade node {node}"
            ));
        }
        // The view cannot judge a node that was admitted after it, and that node may be the only source of a newer one.
        let known = view
            .nodes
            .get(&node)
            .filter(|_| identity.known_at <= view.version && !view.is_removed(node, &identity.disk_id))
            .filter(|known| known.disk.0[..] == identity.disk_id[..] || !view.is_diskless(node));
        let disk = known.map(|known| known.disk).filter(|disk| *disk != Uid::default());
        if disk.is_some_and(|disk| disk.0[..] != identity.disk_id[..]) {
            return refuse(format!(
                "node {node} has a different disk than before, so it may have lost its votes and acknowledged data: \
                 if another node {node} is already running, that node.id is taken and the second node must be \
                 stopped; otherwise restore its data directory or, if that is lost, run `lockgate node replace \
                 {node}` against another node"
            ));
        }
        if let Some(known) = known.filter(|known| !descends_from(known, identity)) {
            let start = identity.incarnation;
            let last = known.incarnation;
            let why = if start < last {
                format!("the latest is {last}")
            } else {
                format!("incarnation {last} used another directory")
            };
            return refuse(format!(
                "node {node} is running twice, or on a stale copy of its data directory: this is incarnation {start}, \
                 and {why}; stop this process and, if no other is running, restore the node's latest data directory; \
                 if that is lost, start with an empty one and run `lockgate node replace {node}` against another node"
            ));
        }
        let may_join = self.is_member || (view.features | identity.features) & MEMBERSHIP != 0;
        match u16::try_from(identity.shards) {
            Ok(0) | Err(_) => refuse(format!("node {node} reports {} shards", identity.shards)),
            Ok(_) if !(1..=MAX_NODE_ID).contains(&node.0) => {
                refuse(format!("node id {node} is not between 1 and {MAX_NODE_ID}"))
            }
            Ok(shards) if may_join || self.settings.nodes.contains_key(&node) => Ok((node, shards)),
            Ok(_) => {
                let message = format!(
                    "node {node} is not in cluster.nodes of node {}, and can join only once the cluster feature \
                     \"membership\" is finalized; start and upgrade all founders, with \
                     cluster.finalize_features = \"auto\"",
                    self.own.node_id
                );
                Err(Error::new(ErrorKind::Recovering, message))
            }
        }
    }

    /// Checks that the dialler addressed this node.
    pub(super) fn check_recipient(&self, hello: &proto::PeerHello) -> Result<(), Error> {
        // A joining node does not know the id of its seed.
        if [0, self.own.node_id].contains(&hello.to_node) {
            return Ok(());
        }
        let own = self.own.node_id;
        let called = hello.to_node;
        let message = format!(
            "this is node {own}, but it was addressed as node {called}: its node.id must be the position of its \
             address in cluster.nodes, which must be the same list on every node"
        );
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    fn nonce(&mut self) -> Vec<u8> {
        self.nonces += 1;
        self.prover.nonce([self.own.incarnation, self.seed, self.nonces])
    }
}

/// Rejects a node that was removed from the cluster, or whose credential that has revoked. The view must be a committed one.
pub(super) fn check_removed(view: &ClusterView, identity: Option<&proto::PeerIdentity>) -> Result<(), Error> {
    match identity.filter(|identity| view.is_removed(NodeId(identity.node_id), &identity.disk_id)) {
        Some(identity) => Err(Error::new(ErrorKind::MemberFenced, removal_reason(NodeId(identity.node_id)))),
        None => check_revoked(view, identity),
    }
}

pub fn removal_reason(node: NodeId) -> String {
    format!(
        "node {node} was removed from the cluster; to add it again, start it with an empty data directory and --join"
    )
}

/// Whether a peer's incarnation is the latest known one, or a later one on the same data directory.
fn descends_from(known: &NodeView, identity: &proto::PeerIdentity) -> bool {
    let Some(since) = identity.incarnation.checked_sub(known.incarnation) else { return false };
    // Incarnations older than the directory remembers cannot be checked; unregistered restarts must not lock a node out.
    let then = usize::try_from(since).ok().and_then(|since| identity.starts.get(since));
    known.start == 0 || then.is_none_or(|start| *start == known.start)
}

/// Parses a peer's cluster id; all zeros if it is malformed.
fn cluster(identity: &[u8]) -> Uid {
    identity.try_into().map(Uid).unwrap_or_default()
}
