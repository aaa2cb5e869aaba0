//! The cluster settings of a node, and their validation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use lockgate_engine::catalog_limits::MAX_NODE_ID;
use lockgate_engine::node::NodeProfile;
use lockgate_wire::{HostPort, NodeId};

use super::profile::{self, ROLES};
use super::relations::error;
use super::table::MAX_FOUNDERS;
use super::{ConfigError, Origin, Value, Values};
use crate::data_dir::BootstrapMode;
use crate::tls::TlsFiles;

const NODES: &str = "cluster.nodes";
const JOIN: &str = "cluster.join";
const SECRET_FILE: &str = "cluster.secret_file";
const PEER_LISTEN: &str = "peer.listen";
const VISIBILITY: &str = "broker.visibility";
const PEER_ADVERTISE: &str = "broker.peer_advertise";
const NODE_ID: &str = "node.id";
/// The settings for the peer certificate, its key, and its CA.
const TLS: [&str; 3] = ["peer.tls.cert_file", "peer.tls.key_file", "peer.tls.ca_file"];

/// How a node discovers its peers and authenticates to them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// The listen address for peer connections.
    pub peer_listen: SocketAddr,
    /// The address that peers dial.
    pub peer_address: HostPort,
    /// The founders, including this node, and their peer addresses. Empty on a node that joins a running cluster.
    pub nodes: BTreeMap<NodeId, HostPort>,
    /// Peer addresses of other members of a running cluster.
    pub seeds: Vec<HostPort>,
    /// How this node becomes a member.
    pub entry: BootstrapMode,
    /// The file with the cluster's secret.
    pub secret_file: PathBuf,
    /// The peer certificate and the CAs for verifying peers; `None` disables TLS between nodes.
    pub tls: Option<TlsFiles>,
    /// This node's failure domain; empty if it shares none.
    pub zone: String,
    /// Whether clients reach this node only through a public broker.
    pub is_private: bool,
    /// The profile that this node registers in the catalog.
    pub profile: NodeProfile,
    /// The other regions to which it routes clients; empty: all.
    pub allowed_regions: BTreeSet<String>,
}

/// Derives the settings that depend on others.
pub(super) fn derive(values: &mut Values) {
    let advertised = hosts(values, PEER_ADVERTISE).pop();
    // `--join` also names the founders: it does if the entry at this node's id can be this node.
    let listed = hosts(values, JOIN);
    let entry = listed.get(values.number(NODE_ID) as usize - 1).filter(|_| listed.len() <= MAX_FOUNDERS);
    let is_founder = entry.is_some_and(|entry| advertised.as_ref().is_none_or(|own| own == entry));
    if is_founder && matches!(values.origin(JOIN), Origin::Flag(_)) {
        values.transfer(JOIN, NODES);
    }
    if let Some(HostPort { host, port }) = advertised {
        let for_a_name = if is_loopback(&host) { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let ip = host.parse().unwrap_or(IpAddr::V4(for_a_name));
        values.change_default(PEER_LISTEN, Value::Address(SocketAddr::new(ip, port)));
    }
}

impl ClusterConfig {
    /// Builds the cluster configuration. `None` if the node is standalone, or if required settings are missing, which
    /// is added to `errors`.
    pub(super) fn of(values: &Values, errors: &mut Vec<ConfigError>) -> Option<Self> {
        check_tls(values, errors);
        let mut nodes: BTreeMap<NodeId, HostPort> = (1..).map(NodeId).zip(hosts(values, NODES)).collect();
        let mut seeds = hosts(values, JOIN);
        let is_standalone = nodes.len() < 2 && seeds.is_empty();
        if is_private(values) && is_standalone {
            let problem = "a private broker needs a public one in the same cluster, and this node is standalone; join \
                           a cluster with --join, or set broker.visibility = \"public\"";
            errors.push(error(values, &[VISIBILITY], problem.into()));
        }
        let Some(secret_file) = values.file(SECRET_FILE) else {
            errors.extend(missing_secret(values));
            return None;
        };
        let (node, peer_listen) = (NodeId(values.number(NODE_ID) as u32), values.address(PEER_LISTEN));
        let own = hosts(values, PEER_ADVERTISE).pop().or_else(|| nodes.get(&node).cloned());
        let peer_address = own.unwrap_or_else(|| host_port(peer_listen));
        let entry = match (seeds.is_empty(), nodes.len()) {
            (false, _) => BootstrapMode::Joiner,
            // With `--join`, the operator may have meant the address of another cluster's member.
            (true, 0 | 1) if !matches!(values.origin(NODES), Origin::Flag(_)) => BootstrapMode::SoleFounder,
            (true, _) => BootstrapMode::Founder,
        };
        if nodes.is_empty() && seeds.is_empty() {
            nodes.insert(NodeId(1), peer_address.clone());
        }
        // Members may share one list.
        let mut seen = BTreeSet::from([peer_address.clone()]);
        seeds.retain(|seed| seen.insert(seed.clone()));
        let cluster = Self {
            peer_listen,
            profile: profile::of(values, &peer_address),
            peer_address,
            nodes,
            seeds,
            entry,
            secret_file: secret_file.clone(),
            tls: values.tls(TLS),
            zone: values.name("node.zone"),
            is_private: is_private(values),
            allowed_regions: values.list("routing.allowed_regions").into_iter().collect(),
        };
        let problem = cluster.check_node(values, node).and_then(|()| cluster.check_address(values, node));
        errors.extend(problem.err());
        errors.extend(cluster.check_listen(values, node));
        Some(cluster)
    }

    fn check_node(&self, values: &Values, node: NodeId) -> Result<(), ConfigError> {
        let wrong = |names: &[&'static str], problem: String| Err(error(values, names, problem));
        for (one, address) in &self.nodes {
            if let Some((other, _)) = self.nodes.range(NodeId(one.0 + 1)..).find(|(_, other)| *other == address) {
                return wrong(
                    &[NODES],
                    format!(
                        "{address} is listed for both node {one} and node {other}; each node needs its own address"
                    ),
                );
            }
        }
        let (count, own) = (self.nodes.len(), &self.peer_address);
        if node.0 > MAX_NODE_ID {
            wrong(&[NODE_ID], format!("{node} is too high: the ids of a cluster's nodes go up to {MAX_NODE_ID}"))
        } else if self.entry == BootstrapMode::Joiner && self.seeds.is_empty() {
            wrong(&[JOIN], format!("{own} is this node's own peer address; list other members of the cluster"))
        } else if count > 0 && !self.nodes.contains_key(&node) {
            let problem = match values.list(NODES).is_empty() {
                true => format!(
                    "only node 1 creates a cluster, and this is node {node}; give it the peer address of any member \
                     with --join (cluster.join)"
                ),
                false => format!(
                    "this is node {node}, but the list has only {count}; set node.id to the position of this node's \
                     address in the list, counting from 1, or use cluster.join instead to join a running cluster"
                ),
            };
            wrong(&[NODE_ID, NODES], problem)
        } else if self.entry != BootstrapMode::Joiner && count == 1 && self.profile.lacks_controller_role {
            let problem = "a node that creates a cluster alone needs the controller role; add the role, or join a \
                           running cluster with --join (cluster.join)";
            wrong(&[ROLES], problem.into())
        } else {
            Ok(())
        }
    }

    fn check_address(&self, values: &Values, node: NodeId) -> Result<(), ConfigError> {
        let (own, listed) = (&self.peer_address, self.nodes.get(&node));
        // An entry of `cluster.nodes` is used as it is.
        if values.list(PEER_ADVERTISE).is_empty() && !values.list(NODES).is_empty() {
            return Ok(());
        }
        let mut others = self.nodes.values().chain(&self.seeds);
        let problem = if own.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            format!(
                "{own} is a wildcard address, which other nodes cannot dial; set {PEER_ADVERTISE} to an address of \
                 this machine"
            )
        } else if is_loopback(&own.host) && others.any(|other| !is_loopback(&other.host)) {
            format!(
                "{own} is a loopback address, and the cluster has nodes on other machines; set {PEER_ADVERTISE} to an \
                 address that they can reach"
            )
        } else if let Some(listed) = listed.filter(|listed| *listed != own) {
            format!(
                "{own} differs from {listed}, the entry of node {node} in cluster.nodes; correct one of them, or node.id"
            )
        } else {
            return Ok(());
        };
        Err(error(values, &[PEER_ADVERTISE, PEER_LISTEN], problem))
    }

    fn check_listen(&self, values: &Values, node: NodeId) -> Option<ConfigError> {
        let (listen, own) = (self.peer_listen, &self.peer_address);
        if listen.port() == 0 {
            let problem = match own.port {
                0 => "port 0 selects a random port, but the other nodes need a fixed one".into(),
                _ => format!("port 0 selects a random port, but the other nodes connect to this node at {own}"),
            };
            return Some(error(values, &[PEER_LISTEN], problem));
        }
        let is_other = |(other, address): &(&NodeId, &HostPort)| **other != node && **address == host_port(listen);
        if let Some((other, _)) = self.nodes.iter().find(is_other).filter(|_| self.nodes.contains_key(&node)) {
            let problem = format!(
                "{listen} is the address of node {other} in cluster.nodes, but this is node {node}; set node.id = \
                 {other}, or listen on the address of node {node}: {own}"
            );
            return Some(error(values, &[PEER_LISTEN, NODE_ID], problem));
        }
        let name = ["listen", "admin.listen"].into_iter().find(|name| values.address(name) == listen)?;
        let problem = format!("{listen} is already used by {name}; peer connections need a separate address");
        Some(error(values, &[PEER_LISTEN, PEER_ADVERTISE, name], problem))
    }

    /// Whether the advertised peer address may not reach the listen address. This is not an error, because connections
    /// may be forwarded.
    pub(crate) fn may_be_unreachable(&self) -> bool {
        let own = &self.peer_address;
        own.port != self.peer_listen.port() || self.peer_listen.ip().is_loopback() && !is_loopback(&own.host)
    }
}

/// The error for a setting that needs a cluster, on a node without a cluster secret.
fn missing_secret(values: &Values) -> Option<ConfigError> {
    let given = [NODES, JOIN, PEER_ADVERTISE].into_iter().find(|name| !values.list(name).is_empty())?;
    let problem = "nodes authenticate each other with the cluster secret; create it once with `lockgate cluster secret \
                   > FILE`, copy the file to every node and set cluster.secret_file";
    Some(error(values, &[given], problem.into()))
}

/// Requires all three TLS settings or none: a node needs them all to authenticate itself and its peers.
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

fn hosts(values: &Values, name: &'static str) -> Vec<HostPort> {
    let addresses = values.list(name).into_iter();
    addresses.map(|text| HostPort::parse(&text).expect("a list of host:port has nothing else")).collect()
}

fn host_port(address: SocketAddr) -> HostPort {
    HostPort { host: address.ip().to_string(), port: address.port() }
}

/// Whether a host certainly refers to this machine only.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
