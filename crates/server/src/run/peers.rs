//! The peer listener. Its address is bound when startup begins, and accepts connections as soon as the shards have
//! recovered, because they may need other nodes to become ready.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_channel::Sender;
use lockgate_engine::{Exposure, Features, MemberSettings, PeerSettings, Standing};
use lockgate_wire::{HostPort, NodeId};

use super::clients::{ClientListeners, bind};
use super::supervise::{Event, Node};
use super::{Failure, ServerError};
use crate::cluster_key::ClusterKey;
use crate::config::{Backend, ClusterConfig, Config, ListenerConfig, is_loopback};
use crate::data_dir::{BootstrapMode, Identity};
use crate::net::BoundSocket;
use crate::peers::{Dialler, Peers};
use crate::tls::Certificate;

/// The bound peer socket, with the node's credentials and membership settings.
pub(super) struct PeerListener {
    socket: BoundSocket,
    key: ClusterKey,
    tls: Option<Arc<Certificate>>,
    nodes: BTreeMap<NodeId, HostPort>,
    /// The advertised addresses of each client listener.
    listeners: BTreeMap<String, Vec<String>>,
    zone: String,
    exposure: Exposure,
    entry: BootstrapMode,
    member: MemberSettings,
}

impl PeerListener {
    /// Binds the address. Peers cannot connect yet. `None` for a standalone node, which has no key.
    pub(super) fn bind(
        config: &Config,
        key: Option<ClusterKey>,
        tls: Option<Arc<Certificate>>,
        client_listeners: &ClientListeners,
    ) -> Result<Option<Self>, ServerError> {
        let Some((cluster, key)) = config.cluster.as_ref().zip(key) else { return Ok(None) };
        let ClusterConfig { peer_listen, nodes, zone, is_private, entry, .. } = cluster;
        let socket = bind("other nodes", *peer_listen)?;
        let own = &cluster.peer_address;
        let resolves =
            || (&*own.host, own.port).to_socket_addrs().is_ok_and(|mut all| all.any(|one| one == *peer_listen));
        if cluster.may_be_unreachable() && !(own.port == peer_listen.port() && resolves()) {
            let hint = if *entry == BootstrapMode::Founder {
                ". To join a running cluster instead, add --peer-advertise"
            } else {
                ""
            };
            tracing::warn!(
                "other nodes connect to this node at {own}, but it listens on {peer_listen} (peer.listen); they cannot \
                 reach it unless their connections are forwarded{hint}"
            );
        }
        if tls.is_none() && !peer_listen.ip().is_loopback() {
            tracing::warn!(
                "{peer_listen}: traffic between nodes is not encrypted; set peer.tls.cert_file, peer.tls.key_file and \
                 peer.tls.ca_file, or use a private network"
            );
        }
        let advertised = config.listeners.iter().zip(client_listeners.addresses()).map(|(listener, bound)| {
            // The engine withholds these addresses.
            if *is_private && !listener.is_internal {
                if !listener.advertise.is_empty() {
                    let setting = listener.advertise_setting();
                    tracing::warn!(
                        "{setting} has no effect, because broker.visibility = \"private\"; for clients on the private network, add a \
                         listener with scope = internal"
                    );
                }
                return (listener.name.clone(), Vec::new());
            }
            let reached = advertised_addresses(listener, bound, own).unwrap_or_else(|problem| {
                tracing::warn!("{problem}");
                Vec::new()
            });
            (listener.name.clone(), reached)
        });
        let (nodes, zone) = (nodes.clone(), zone.clone());
        let internal =
            config.listeners.iter().filter(|listener| listener.is_internal).map(|listener| listener.name.clone());
        let exposure = Exposure { is_private: *is_private, internal_listeners: internal.collect() };
        let member = MemberSettings {
            seeds: cluster.seeds.clone(),
            profile: cluster.profile.clone(),
            allowed_regions: cluster.allowed_regions.clone(),
            journal_cluster: None,
            is_clone: false,
            uses_database: config.metadata != Backend::Raft,
        };
        Ok(Some(Self {
            socket,
            key,
            tls,
            nodes,
            listeners: advertised.collect(),
            zone,
            exposure,
            entry: *entry,
            member,
        }))
    }

    pub(super) fn cluster(&self) -> (&ClusterKey, BootstrapMode) {
        (&self.key, self.entry)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.socket.address
    }
}

impl Node {
    /// Starts the peer thread. Returns the shards' peer settings and their dialler.
    pub(super) fn start_peers(
        &mut self,
        PeerListener { socket, key, tls, nodes, listeners, zone, exposure, member, .. }: PeerListener,
        events: &Sender<Event>,
    ) -> Result<(PeerSettings, Dialler), ServerError> {
        for (node, address) in nodes.iter().filter(|(node, _)| **node != self.data.identity.node) {
            let message = format!("node {node} at {address} has not responded yet");
            self.status.record_peer(*node, Standing::Away, message);
        }
        // The engine reports on a seed under the id of its link.
        for (link, address) in (0..).map(|index| NodeId(u32::MAX - index)).zip(&member.seeds) {
            self.status.record_peer(link, Standing::Away, format!("the member at {address} has not responded yet"));
        }
        self.status.cluster_size.store(nodes.len().max(1), Ordering::Relaxed);
        let Identity { journal_cluster, is_clone, .. } = self.data.identity;
        let member = MemberSettings { journal_cluster, is_clone, ..member };
        let (disk, starts) = (self.data.identity.disk, self.data.identity.starts.clone());
        let (secret, previous_secret, features) = (key.secret, key.previous, Features::OWN);
        let settings =
            PeerSettings { nodes, secret, previous_secret, disk, starts, listeners, zone, features, exposure, member };
        let sender = events.clone();
        let on_failure = move |error| drop(sender.send(Event::Failed(Failure::of("connections between nodes", error))));
        let peers = Peers::start(socket, tls, self.inboxes.clone(), self.status.clone(), on_failure);
        let peers = self.peers.insert(peers.map_err(ServerError::Thread)?);
        Ok((settings, peers.dialler()))
    }
}

/// The addresses to which other nodes redirect this listener's clients, or the reason why they cannot.
fn advertised_addresses(listener: &ListenerConfig, bound: SocketAddr, own: &HostPort) -> Result<Vec<String>, String> {
    if !listener.advertise.is_empty() {
        return Ok(listener.advertise.clone());
    }
    let advertise = listener.advertise_setting();
    let why = match bound.ip() {
        ip if ip.is_unspecified() => format!(
            "a wildcard address cannot be advertised; set {advertise} to an address at which clients reach this broker"
        ),
        ip if ip.is_loopback() && !is_loopback(&own.host) => format!(
            "it is reachable only from this machine; set {} to an address that clients can reach or, if their \
             connections are forwarded, set {advertise} to the forwarding address",
            listener.bind_setting()
        ),
        _ => return Ok(vec![bound.to_string()]),
    };
    Err(format!("other brokers cannot redirect clients to {bound}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_use_the_advertised_or_a_routable_bound_address() {
        let reached = |name: &str, advertise: &[&str], bound: &str, own: &str| {
            let advertise = advertise.iter().map(|text| (*text).to_owned()).collect();
            let bound: SocketAddr = bound.parse().unwrap();
            let listener = ListenerConfig {
                name: name.into(),
                bind: bound,
                advertise,
                tls: false,
                quic: false,
                is_internal: false,
                excluded: Vec::new(),
                proxies: Vec::new(),
            };
            advertised_addresses(&listener, bound, &HostPort::parse(own).unwrap())
        };
        assert_eq!(reached("default", &["a:1", "b:2"], "0.0.0.0:7400", "n1:7401").unwrap(), ["a:1", "b:2"]);
        assert_eq!(reached("default", &[], "10.0.0.7:7400", "n1:7401").unwrap(), ["10.0.0.7:7400"]);
        assert_eq!(reached("default", &[], "[fd00::7]:7400", "n1:7401").unwrap(), ["[fd00::7]:7400"]);
        assert_eq!(reached("default", &[], "127.0.0.1:7400", "localhost:7401").unwrap(), ["127.0.0.1:7400"]);
        for (name, bound, setting) in [
            ("default", "0.0.0.0:7400", "set broker.advertise"),
            ("inside", "[::]:7400", "set listener.inside.advertise"),
            ("default", "127.0.0.1:7400", "set listen to an address that clients can reach"),
            ("inside", "127.0.0.1:7400", "set listener.inside.bind to an address that clients can reach"),
        ] {
            let problem = reached(name, &[], bound, "n1:7401").unwrap_err();
            assert!(
                problem.contains(&format!("cannot redirect clients to {bound}")) && problem.contains(setting),
                "{problem}"
            );
        }
    }
}
