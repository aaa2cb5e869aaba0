//! How two nodes find out that they belong together: both show that they know the cluster's secret, without saying it.

use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use lockgate_catalog::features;
use lockgate_catalog::view::{ClusterView, NodeView};
use lockgate_wire::{Error, ErrorKind, NodeId, Uid, proto};
use prost::Message;
use sha2::Sha256;

use crate::config::PeerSettings;
use crate::controller::{METADATA_GROUP, METADATA_SHARD};
use crate::core::Core;
use crate::output::PeerLink;

const NONCE_BYTES: usize = 16;

/// Who proves something.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// Opened the connection.
    Dialler = 1,
    /// Took it.
    Listener = 2,
}

/// What a shard knows to greet others, and whom it expects.
pub(super) struct Handshake {
    settings: Arc<PeerSettings>,
    own: proto::PeerIdentity,
    seed: u64,
    nonces: u64,
    /// It has the catalog's log, and may greet others before there is a view.
    is_of_catalog: bool,
}

impl Handshake {
    pub(super) fn new(core: &Core, settings: Arc<PeerSettings>, seed: u64) -> Self {
        let own = proto::PeerIdentity {
            cluster_id: core.node.cluster.0.to_vec().into(),
            node_id: core.node.node.0,
            disk_id: settings.disk.0.to_vec().into(),
            incarnation: core.node.incarnation,
            shards: core.node.shards.into(),
            version: core.node.version.clone(),
            starts: settings.starts.clone(),
            has_promised_nothing: false,
            known_at: 0,
            features: settings.features.used,
            wall_ms: 0,
            supported_features: settings.features.known,
        };
        Self { settings, own, seed, nonces: 0, is_of_catalog: core.shard == METADATA_SHARD }
    }

    /// A view that the cluster has agreed on: others may go by an older one, which has another disk in this node's place.
    pub(super) fn take_view(&mut self, view: &ClusterView) {
        let own = view.nodes.get(&NodeId(self.own.node_id));
        self.own.known_at = if own.is_some_and(|own| own.disk == self.settings.disk) { view.version } else { 0 };
        self.own.features = self.settings.features.used | view.features;
    }

    /// The first words to a node.
    pub(super) fn hello(&mut self, core: &Core, to: PeerLink) -> proto::PeerHello {
        let (from, nonce) = (Some(self.introduce(core)), self.nonce().into());
        proto::PeerHello { from, to_node: to.node.0, nonce, class: to.class as i32 }
    }

    /// Who this node is, and how it stands with the catalog at this moment.
    fn introduce(&self, core: &Core) -> proto::PeerIdentity {
        let has_promised_nothing = self.is_of_catalog && core.host.has_promised_nothing(METADATA_GROUP);
        proto::PeerIdentity { has_promised_nothing, wall_ms: core.now.wall.0, ..self.own.clone() }
    }

    /// The answer to first words that were [checked](Self::check), and what the dialler has to prove then.
    pub(super) fn answer(&mut self, core: &Core, hello: &[u8]) -> (proto::PeerHelloOk, Proof) {
        let (from, nonce) = (self.introduce(core).encode_to_vec(), self.nonce());
        let proof = self.prove(Role::Listener, hello, (&from, &nonce));
        let expected = self.prove(Role::Dialler, hello, (&from, &nonce));
        (proto::PeerHelloOk { from: from.into(), nonce: nonce.into(), proof: proof.0.into() }, expected)
    }

    /// What the dialler says to that answer, if the listener has proven itself.
    pub(super) fn prove_back(&self, hello: &[u8], answer: &proto::PeerHelloOk) -> Result<proto::PeerProof, Error> {
        let said = (&answer.from[..], &answer.nonce[..]);
        if !self.prove(Role::Listener, hello, said).is(&answer.proof) {
            return Err(other_secret());
        }
        Ok(proto::PeerProof { proof: self.prove(Role::Dialler, hello, said).0.into() })
    }

    /// Whether this is a node that may be spoken to, and `expected` if somebody is.
    pub(super) fn check(
        &self,
        view: &ClusterView,
        said: Option<&proto::PeerIdentity>,
        expected: Option<NodeId>,
    ) -> Result<(NodeId, u16), Error> {
        let refuse = |message: String| Err(Error::new(ErrorKind::Forbidden, message));
        if !self.is_of_catalog && !view.is_initialised() {
            return Err(Error::new(ErrorKind::Recovering, "this node does not know the cluster's members yet"));
        }
        let Some(said) = said else { return refuse("it did not identify itself".into()) };
        if said.cluster_id != self.own.cluster_id {
            let (theirs, own) = (cluster(&said.cluster_id), cluster(&self.own.cluster_id));
            let message = format!(
                "node {} belongs to cluster {theirs}, and node {} to cluster {own}: cluster.secret_file must have the \
                 same content on every node, and cluster.nodes must list nodes of one cluster only",
                said.node_id, self.own.node_id
            );
            return Err(Error::new(ErrorKind::Unauthenticated, message));
        }
        let node = NodeId(said.node_id);
        if let Some(expected) = expected.filter(|expected| *expected != node) {
            return refuse(format!(
                "it is node {node}, but is listed as node {expected}: cluster.nodes must be the same list on every \
                 node, ordered by node id"
            ));
        }
        if said.node_id == self.own.node_id {
            return refuse(format!("two nodes have the id {node}: give each its own node.id"));
        }
        let unknown = said.features & !self.settings.features.known;
        if unknown != 0 {
            let (own, theirs, ours) = (self.own.node_id, &said.version, &self.own.version);
            return refuse(format!(
                "node {node} (version {theirs}) uses features that node {own} (version {ours}) does not support \
                 (feature bits {unknown:#x}): the versions are incompatible; upgrade node {own}, or downgrade node \
                 {node}"
            ));
        }
        let missing = view.features & !said.supported_features;
        if missing != 0 {
            let (version, missing) = (&said.version, features::names(missing));
            return refuse(format!(
                "node {node} runs version {version}, which does not support the finalized cluster features: {missing}; \
                 upgrade node {node}"
            ));
        }
        // Of who was let in since this view it says nothing. It may be the one that has to bring what is newer.
        let known = view.nodes.get(&node).filter(|_| said.known_at <= view.version);
        let disk = known.map(|known| known.disk).filter(|disk| *disk != Uid::default());
        if disk.is_some_and(|disk| disk.0[..] != said.disk_id[..]) {
            return refuse(format!(
                "node {node} has a different disk than before, so it may have lost its votes and acknowledged data: \
                 if another node {node} is already running, that node.id is taken and the second node must be \
                 stopped; otherwise restore its data directory or, if that is lost, run `lockgate node replace \
                 {node}` against another node"
            ));
        }
        if let Some(known) = known.filter(|known| !goes_on_from(known, said)) {
            let (start, last) = (said.incarnation, known.incarnation);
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
        match u16::try_from(said.shards) {
            Ok(shards) if shards > 0 && self.settings.nodes.contains_key(&node) => Ok((node, shards)),
            Ok(0) | Err(_) => refuse(format!("node {node} reports {} shards", said.shards)),
            Ok(_) => refuse(format!(
                "node {node} is not in cluster.nodes of node {}: the list must be the same on every node, and nodes \
                 cannot be added after bootstrap",
                self.own.node_id
            )),
        }
    }

    /// Whether the caller meant this node.
    pub(super) fn check_called(&self, hello: &proto::PeerHello) -> Result<(), Error> {
        if hello.to_node == self.own.node_id {
            return Ok(());
        }
        let (own, called) = (self.own.node_id, hello.to_node);
        let message = format!(
            "this is node {own}, but it was addressed as node {called}: its node.id must be the position of its \
             address in cluster.nodes, which must be the same list on every node"
        );
        Err(Error::new(ErrorKind::Forbidden, message))
    }

    fn nonce(&mut self) -> Vec<u8> {
        self.nonces += 1;
        let mut mac = self.mac();
        mac.update(&self.own.incarnation.to_le_bytes());
        mac.update(&self.seed.to_le_bytes());
        mac.update(&self.nonces.to_le_bytes());
        mac.finalize().into_bytes()[..NONCE_BYTES].to_vec()
    }

    fn prove(&self, role: Role, hello: &[u8], (from, nonce): (&[u8], &[u8])) -> Proof {
        let mut mac = self.mac();
        mac.update(&[role as u8]);
        for part in [hello, from, nonce] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        Proof(mac.finalize().into_bytes().to_vec())
    }

    fn mac(&self) -> Hmac<Sha256> {
        Hmac::<Sha256>::new_from_slice(&self.settings.secret.0).expect("keys of any length are taken")
    }
}

/// Whether a node's start is the last one that is known, or came after it on the same data directory.
fn goes_on_from(known: &NodeView, said: &proto::PeerIdentity) -> bool {
    let Some(since) = said.incarnation.checked_sub(known.incarnation) else { return false };
    // Further back than the directory remembers nobody can tell: starts of which nobody heard are no reason to lock a node out.
    let then = usize::try_from(since).ok().and_then(|since| said.starts.get(since));
    known.start == 0 || then.is_none_or(|start| *start == known.start)
}

/// A cluster's id as a node has said it; all zeros if that is none.
fn cluster(said: &[u8]) -> Uid {
    said.try_into().map(Uid).unwrap_or_default()
}

/// What only who knows the secret can say.
pub(super) struct Proof(Vec<u8>);

impl Proof {
    /// Compares in a time that does not tell how much is right.
    pub(super) fn is(&self, shown: &[u8]) -> bool {
        let differ = self.0.iter().zip(shown).fold(0, |all, (one, other)| all | (one ^ other));
        self.0.len() == shown.len() && differ == 0
    }
}

pub(super) fn other_secret() -> Error {
    let message =
        "the peer has a different cluster secret: cluster.secret_file must have the same content on every node";
    Error::new(ErrorKind::Unauthenticated, message)
}
