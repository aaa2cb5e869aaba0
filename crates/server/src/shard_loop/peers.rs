//! A shard's peer connections. The driver treats them like those of clients, but they are counted separately.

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
use crate::driver::Driver;
use crate::inbox::Message;
use crate::net::{Listener, LogThrottle};
use crate::peers::{Dial, Dialler, peer_connections_max};
use crate::status::NodeStatus;

/// Tracks a shard's peer connections.
pub(super) struct Peers {
    shard: ShardId,
    /// `None` on a standalone node.
    dialler: Option<Dialler>,
    /// The configured founders, which may connect before a view has them.
    founders: usize,
    /// The remote address of each accepted connection; `None` if this shard dialled it.
    open: BTreeMap<ConnectionId, Option<Arc<str>>>,
    refused: LogThrottle,
}

impl Peers {
    pub(super) fn new(shard: ShardId, node: &NodeConfig, dialler: Option<Dialler>) -> Self {
        let founders = node.peers.as_ref().map_or(0, |peers| peers.nodes.len());
        Self { shard, dialler, founders, open: BTreeMap::new(), refused: LogThrottle::default() }
    }

    /// Makes the node's connection limits follow the size of the cluster.
    pub(super) fn update_cluster_size(&self, status: &NodeStatus, view: &ClusterView) {
        if self.dialler.is_some() {
            status.cluster_size.store(view.nodes.len().max(self.founders).max(1), Ordering::Relaxed);
        }
    }

    /// Forgets a closed connection. Returns `false` if it was a client's.
    pub(super) fn closed(&mut self, connection: ConnectionId) -> bool {
        self.open.remove(&connection).is_some()
    }

    /// Records invalid input on an accepted connection. The engine closes the connection, and itself logs the failures
    /// of dialled ones.
    pub(super) fn bad_bytes(&mut self, status: &NodeStatus, connection: ConnectionId, error: &FrameError) {
        if let Some(peer) = self.open.get(&connection).cloned().flatten() {
            self.refuse(status, &peer, error);
        }
    }

    /// Counts and logs an accepted connection that is being closed.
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
    /// Takes ownership of an accepted or dialled peer connection.
    pub(super) fn adopt_peer(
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

    /// Requests a connection to another node.
    pub(super) fn dial(&mut self, link: PeerLink, address: HostPort, shard: ShardId) {
        let dialler = self.peers.dialler.as_ref().expect("a standalone node never dials");
        if let Err(why) = dialler.dial(Dial { link, address, shard, requester: self.id }) {
            self.mesh.send(self.id, Message::DialFailed { link, why });
        }
    }
}
