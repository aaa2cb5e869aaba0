//! A shard's connections with other nodes: as clients' for the driver, counted apart.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lockgate_engine::{ClusterView, Input, NodeConfig, PeerLink};
use lockgate_wire::frame::FrameError;
use lockgate_wire::{ConnectionId, HostPort, Now, ShardId};

use super::ShardLoop;
use super::inbox::Message;
use crate::config::table::MAX_SHARDS;
use crate::driver::Driver;
use crate::listen::{Listener, RateLimit};
use crate::peers::{Dial, Dialler};
use crate::status::NodeStatus;

/// Connections for which a shard has room beside those that other nodes may need. Whoever reaches the port can open some, and must not take
/// the descriptors that files need.
const STRANGERS_MAX: usize = 64;
/// Each shard may dial a replication link and a forward link to each node.
const LINK_CLASSES: usize = 2;

/// Connections with other nodes up to which one of so many shards takes those that others open, in a cluster of so many nodes: each shard
/// of another node opens one to this node, and there may be many more shards there than here.
fn peers_max(nodes: usize, shards: u16) -> usize {
    STRANGERS_MAX + LINK_CLASSES * (nodes - 1) * (usize::from(MAX_SHARDS.div_ceil(shards)) + 1)
}

/// [`peers_max`] for the cluster's current size.
pub(crate) fn peer_connections_max(status: &NodeStatus) -> usize {
    match status.cluster_size.load(Ordering::Relaxed) {
        0 => 0,
        nodes => peers_max(nodes, status.shards.len() as u16),
    }
}

/// See the module.
pub(super) struct Peers {
    shard: ShardId,
    /// `None`: the node stands alone.
    dialler: Option<Dialler>,
    /// The configured founders, which may connect before a view has them.
    founders: usize,
    /// With the address of who has opened them; `None`: this shard.
    open: BTreeMap<ConnectionId, Option<Arc<str>>>,
    refused: RateLimit,
}

impl Peers {
    pub(super) fn new(shard: ShardId, node: &NodeConfig, dialler: Option<Dialler>) -> Self {
        let founders = node.peers.as_ref().map_or(0, |peers| peers.nodes.len());
        Self { shard, dialler, founders, open: BTreeMap::new(), refused: RateLimit::default() }
    }

    /// Makes the node's connection limits follow the size of the cluster.
    pub(super) fn follow(&self, status: &NodeStatus, view: &ClusterView) {
        if self.dialler.is_some() {
            status.cluster_size.store(view.nodes.len().max(self.founders).max(1), Ordering::Relaxed);
        }
    }

    /// Forgets a connection that is gone. False: it was a client's.
    pub(super) fn closed(&mut self, connection: ConnectionId) -> bool {
        self.open.remove(&connection).is_some()
    }

    /// What came is no frame, and the engine closes the connection. It tells of those that this shard has opened itself.
    pub(super) fn bad_bytes(&mut self, status: &NodeStatus, connection: ConnectionId, error: &FrameError) {
        if let Some(peer) = self.open.get(&connection).cloned().flatten() {
            self.refuse(status, &peer, error);
        }
    }

    /// Counts a connection that somebody else has opened and that is closed, and tells of it.
    fn refuse(&mut self, status: &NodeStatus, peer: &str, why: &dyn Display) {
        status.peers_refused.fetch_add(1, Ordering::Relaxed);
        if let Some(more) = self.refused.permit() {
            let shard = self.shard.0;
            tracing::warn!(shard, more, %peer, "closed a connection on the peer port: {why}");
        }
    }

    pub(super) fn len(&self) -> usize {
        self.open.len()
    }
}

impl<D: Driver> ShardLoop<D> {
    /// Takes over a connection that another node has opened, or that this shard has asked for.
    pub(super) fn take_peer(
        &mut self,
        now: Now,
        connection: ConnectionId,
        (stream, listener): (TcpStream, Arc<Listener>),
        peer: Arc<str>,
        dialled: Option<PeerLink>,
    ) {
        let max = peer_connections_max(&self.status);
        let opened = match dialled {
            None if self.peers.len() >= max => {
                Err(io::Error::other(format!("this shard is at its limit of {max} peer connections")))
            }
            _ => self.driver.open(connection, stream, listener),
        };
        match (opened, dialled) {
            (Ok(()), _) => {
                self.peers.open.insert(connection, dialled.is_none().then(|| peer.clone()));
                self.handle(now, Input::PeerOpened { connection, peer, dialled });
            }
            (Err(error), Some(link)) => self.handle(now, Input::DialFailed { link, why: format!("{peer}: {error}") }),
            (Err(error), None) => self.peers.refuse(&self.status, &peer, &error),
        }
    }

    /// Has a connection to another node opened.
    pub(super) fn dial(&mut self, link: PeerLink, address: HostPort, shard: ShardId) {
        let dialler = self.peers.dialler.as_ref().expect("a node that stands alone has nobody to connect to");
        if let Err(why) = dialler.dial(Dial { link, address, shard, asking: self.id }) {
            self.send(self.id, Message::NotDialled { link, why });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shard_of_every_other_node_finds_room_however_few_there_are_here() {
        for (nodes, shards) in [(2, 1), (3, 1), (3, 2), (7, 1), (7, 3), (7, 64), (7, MAX_SHARDS)] {
            // As arrivals are given to shards: the first one gets most.
            let from_one = (0..MAX_SHARDS).filter(|there| there.is_multiple_of(shards)).count();
            let (arrived, dialled) = ((nodes - 1) * from_one, nodes - 1);
            assert!(
                LINK_CLASSES * (arrived + dialled) <= peers_max(nodes, shards),
                "{nodes} nodes, {shards} shards here"
            );
        }
        assert_eq!(peers_max(1, 2), STRANGERS_MAX, "a node that is alone needs none");
    }
}
