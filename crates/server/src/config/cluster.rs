//! The cluster that a node is part of: what is said of it, and whether that makes sense.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use lockgate_wire::{HostPort, NodeId};

use super::relations::error;
use super::{ConfigError, Values};
use crate::tls::TlsFiles;

const NODES: &str = "cluster.nodes";
const SECRET_FILE: &str = "cluster.secret_file";
const PEER_LISTEN: &str = "peer.listen";
const VISIBILITY: &str = "broker.visibility";
const PEER_ADVERTISE: &str = "broker.peer_advertise";
const NODE_ID: &str = "node.id";
/// The certificate by which nodes know each other, its key, and who has signed it.
const TLS: [&str; 3] = ["peer.tls.cert_file", "peer.tls.key_file", "peer.tls.ca_file"];

/// How a node finds the others, and how they know that it is one of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Where it listens for them.
    pub peer_listen: SocketAddr,
    /// The nodes with which the cluster begins, this one among them: where each can be reached by the others.
    pub nodes: BTreeMap<NodeId, HostPort>,
    /// The file with the cluster's secret.
    pub secret_file: PathBuf,
    /// The certificate that it shows them, and the authorities of theirs; `None`: they speak without TLS.
    pub tls: Option<TlsFiles>,
    /// What fails with this node; empty: nothing.
    pub zone: String,
    /// Whether clients reach this node only through a public broker.
    pub is_private: bool,
}

impl ClusterConfig {
    /// What the settings say; `None`: the node stands alone, or it is not said enough, which is an error.
    pub(super) fn of(values: &Values, errors: &mut Vec<ConfigError>) -> Option<Self> {
        check_tls(values, errors);
        let (nodes, secret_file) = (nodes(values), values.file(SECRET_FILE));
        check_visibility(values, &nodes, errors);
        check_peer_advertise(values, &nodes, errors);
        let missing = match (nodes.is_empty(), secret_file) {
            (true, None) => return None,
            (false, Some(secret_file)) => {
                let peer_listen = values.address(PEER_LISTEN);
                let cluster = Self {
                    peer_listen,
                    nodes,
                    secret_file: secret_file.clone(),
                    tls: values.tls(TLS),
                    zone: values.name("node.zone"),
                    is_private: is_private(values),
                };
                cluster.check(values, errors);
                return Some(cluster);
            }
            (false, None) => error(
                values,
                &[NODES],
                "nodes authenticate each other with the cluster secret; create it once with `lockgate cluster secret \
                 > FILE`, copy the file to every node and set cluster.secret_file"
                    .into(),
            ),
            (true, Some(_)) => error(
                values,
                &[SECRET_FILE],
                "a cluster secret requires cluster.nodes; list the addresses of all nodes, including this one, \
                 identically on every node"
                    .into(),
            ),
        };
        errors.push(missing);
        None
    }

    fn check(&self, values: &Values, errors: &mut Vec<ConfigError>) {
        let node = NodeId(values.number(NODE_ID) as u32);
        let mut wrong = |names: &[&'static str], problem: String| errors.push(error(values, names, problem));
        for (one, address) in &self.nodes {
            if let Some((other, _)) = self.nodes.range(NodeId(one.0 + 1)..).find(|(_, other)| *other == address) {
                wrong(
                    &[NODES],
                    format!(
                        "{address} is listed for both node {one} and node {other}; each node needs its own address"
                    ),
                );
            }
        }
        let Some(own) = self.nodes.get(&node) else {
            let count = self.nodes.len();
            let problem = format!(
                "this is node {node}, but the list has only {count}; set node.id to the position of this node's \
                 address in the list, counting from 1"
            );
            return wrong(&[NODE_ID, NODES], problem);
        };
        let listen = self.peer_listen;
        let listed = HostPort { host: listen.ip().to_string(), port: listen.port() };
        if listen.port() == 0 {
            let problem = format!(
                "port 0 selects a random port, but the other nodes connect to this node at {own}, as listed in \
                 cluster.nodes"
            );
            wrong(&[PEER_LISTEN], problem);
        } else if let Some((other, _)) =
            self.nodes.iter().find(|(other, address)| **other != node && **address == listed)
        {
            let problem = format!(
                "{listen} is the address of node {other} in cluster.nodes, but this is node {node}; set node.id = \
                 {other}, or listen on the address of node {node}: {own}"
            );
            wrong(&[PEER_LISTEN, NODE_ID], problem);
        }
        for name in ["listen", "admin.listen"] {
            if values.address(name) == listen && listen.port() != 0 {
                wrong(
                    &[PEER_LISTEN, name],
                    format!("{listen} is already used by {name}; peer connections need a separate address"),
                );
            }
        }
    }

    /// Whether the others, who look for this node where the list says, may miss where it listens. Something that forwards their
    /// connections may stand between, so this is no error.
    pub(crate) fn may_be_missed(&self, node: NodeId) -> bool {
        let Some(own) = self.nodes.get(&node) else { return false };
        own.port != self.peer_listen.port() || self.peer_listen.ip().is_loopback() && !is_loopback(&own.host)
    }
}

/// A node without one of the three could not show who it is, or not know who others are.
fn check_tls(values: &Values, errors: &mut Vec<ConfigError>) {
    let (given, missing): (Vec<&'static str>, Vec<_>) = TLS.into_iter().partition(|name| values.file(name).is_some());
    if let Some(file) = given.first().and_then(|name| values.file(name)).filter(|_| !missing.is_empty()) {
        let (file, missing) = (file.display(), missing.join(" and "));
        errors.push(error(values, &given, format!("{file} enables TLS between nodes; set {missing} too")));
    }
}

fn is_private(values: &Values) -> bool {
    values.word(VISIBILITY) == "private"
}

fn check_visibility(values: &Values, nodes: &BTreeMap<NodeId, HostPort>, errors: &mut Vec<ConfigError>) {
    if is_private(values) && nodes.len() < 2 {
        let problem = "a private broker needs a public one in the same cluster, and this node is standalone; list the \
                       cluster's nodes in cluster.nodes, or set broker.visibility = public";
        errors.push(error(values, &[VISIBILITY], problem.into()));
    }
}

/// Other nodes dial the addresses in `cluster.nodes`, so a different advertised address would be ignored.
fn check_peer_advertise(values: &Values, nodes: &BTreeMap<NodeId, HostPort>, errors: &mut Vec<ConfigError>) {
    let Some(address) = values.list(PEER_ADVERTISE).first().and_then(|text| HostPort::parse(text).ok()) else { return };
    let node = NodeId(values.number(NODE_ID) as u32);
    let problem = if address.host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        format!("{address} is a wildcard address, which other nodes cannot dial; use an address of this machine")
    } else if is_loopback(&address.host) && nodes.values().any(|other| !is_loopback(&other.host)) {
        format!(
            "{address} is a loopback address, and cluster.nodes lists other machines; use an address that they can reach"
        )
    } else {
        match nodes.get(&node) {
            None if nodes.is_empty() => format!("{address} is for the other nodes of a cluster; set cluster.nodes too"),
            Some(listed) if *listed != address => {
                format!(
                    "{address} differs from {listed}, the entry of node {node} in cluster.nodes; correct one of them, or node.id"
                )
            }
            _ => return,
        }
    };
    errors.push(error(values, &[PEER_ADVERTISE], problem));
}

/// The addresses by the numbers of their nodes.
fn nodes(values: &Values) -> BTreeMap<NodeId, HostPort> {
    let addresses = values.list(NODES).into_iter();
    let addresses = addresses.map(|text| HostPort::parse(&text).expect("a list of host:port has nothing else"));
    (1..).map(NodeId).zip(addresses).collect()
}

/// Whether a host is surely this machine and no other.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
