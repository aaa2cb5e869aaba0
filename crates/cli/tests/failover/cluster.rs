//! Three real brokers that are one cluster, each with a directory and an address of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rustix::process::Signal;

use super::links::{Condition, Link};
use crate::support::bootstrap::ready;
use crate::support::{Broker, Scratch, Starting, begin, shown, wait_until};

pub(crate) const NODES: usize = 3;
const PEER_PORT: u16 = 7401;
/// Lines of each log that a failed test shows.
const SHOWN_LINES: usize = 150;

/// See the module. Nodes are counted from 0 here.
pub(crate) struct Cluster<'a> {
    nodes: &'a [Scratch; NODES],
    /// Those that are not there any more, too.
    brokers: Vec<Broker>,
    starting: Vec<(usize, Starting)>,
    links: BTreeMap<(usize, usize), Link>,
}

/// Where nodes can be started. They outlive the cluster, and so does what a test mounts there.
pub(crate) fn nodes() -> [Scratch; NODES] {
    std::array::from_fn(|_| Scratch::new())
}

impl<'a> Cluster<'a> {
    /// Starts all nodes, and makes topic `t` with four partitions.
    pub(crate) async fn start(nodes: &'a [Scratch; NODES]) -> Self {
        let secret = nodes[0].command(&["cluster", "secret"]).output().unwrap();
        assert!(secret.status.success(), "{}", shown(&secret));
        std::fs::write(nodes[0].file("secret"), secret.stdout).unwrap();
        let peer = |node: usize| SocketAddr::new(nodes[node].host.parse().unwrap(), PEER_PORT);
        let mut links = BTreeMap::new();
        for (from, to) in pairs() {
            links.insert((from, to), Link::new(&nodes[from].host, peer(to)).await);
        }
        let secret = nodes[0].file("secret").display().to_string();
        let starting = nodes.iter().enumerate().map(|(number, scratch)| {
            // A node registers its own entry, which the others try too. It must not lead around the links.
            let closed = SocketAddr::new(peer(number).ip(), PEER_PORT + 1);
            let reached = |to: usize| links.get(&(number, to)).map_or(closed, |link| link.address).to_string();
            let list = (0..NODES).map(reached).collect::<Vec<_>>().join(",");
            let settings = [
                ("LOCKGATE_NODE_ID", (number + 1).to_string()),
                ("LOCKGATE_CLUSTER_NODES", list),
                ("LOCKGATE_CLUSTER_SECRET_FILE", secret.clone()),
                ("LOCKGATE_PEER_LISTEN", peer(number).to_string()),
                ("LOCKGATE_SHARDS_COUNT", "2".into()),
            ];
            begin(scratch, &settings.each_ref().map(|(name, value)| (*name, value.as_str())))
        });
        let starting: Vec<Starting> = starting.collect();
        let brokers = starting.into_iter().map(ready).collect();
        let cluster = Self { nodes, brokers, starting: Vec::new(), links };
        cluster.nodes[0].run(&cluster.brokers[0], &["topic", "create", "t", "--partitions", "4", "--replicas", "3"]);
        cluster
    }

    pub(crate) fn broker(&self, node: usize) -> &Broker {
        &self.brokers[node]
    }

    /// Whether a node has all that was committed of topic `t`.
    pub(crate) fn is_in_sync(&self, node: usize) -> bool {
        let told = self.nodes[node].run(&self.brokers[node], &["topic", "describe", "t", "--json"]);
        let told: serde_json::Value = serde_json::from_str(&told).unwrap();
        let number = serde_json::json!(node + 1);
        let partitions = told["partitions"].as_array().unwrap();
        partitions.iter().all(|partition| partition["in_sync"].as_array().unwrap().contains(&number))
    }

    /// Where clients connect.
    pub(crate) fn clients(&self) -> Vec<&str> {
        self.brokers.iter().map(|broker| broker.client.as_str()).collect()
    }

    pub(crate) fn signal(&self, node: usize, signal: Signal) {
        self.brokers[node].signal(signal);
    }

    /// Ends a node with -9.
    pub(crate) fn kill(&mut self, node: usize) {
        self.brokers[node].kill();
    }

    /// Waits until a node that was asked to stop has stopped in order.
    pub(crate) fn wait_for_end(&mut self, node: usize) {
        let broker = &mut self.brokers[node];
        wait_until("the broker ends", || broker.ended().is_some());
        let status = broker.ended().unwrap();
        assert!(status.success(), "node {} did not stop in order: {status}", node + 1);
    }

    /// Starts a node that has ended. It may need others to become ready.
    pub(crate) fn begin_again(&mut self, node: usize) {
        self.starting.push((node, self.brokers[node].begin_again(&self.nodes[node])));
    }

    /// Waits until all nodes that were started are ready.
    pub(crate) fn wait_until_ready(&mut self) {
        for (node, starting) in std::mem::take(&mut self.starting) {
            self.brokers[node] = ready(starting);
        }
    }

    /// How it is from one node to another.
    pub(crate) fn link(&self, way: (usize, usize), condition: Condition) {
        self.links[&way].set(condition);
    }

    pub(crate) fn heal(&self) {
        self.links.values().for_each(|link| link.set(Condition::Open));
    }
}

/// Whoever looks into a failed test needs to know what the brokers said.
impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (number, broker) in (1..).zip(&self.brokers) {
                let log = broker.log();
                let lines: Vec<&str> = log.lines().collect();
                let last = lines.len().saturating_sub(SHOWN_LINES);
                println!("── the last lines of node {number}:\n{}", lines[last..].join("\n"));
            }
        }
    }
}

/// From each node to each other one.
pub(crate) fn pairs() -> impl Iterator<Item = (usize, usize)> {
    (0..NODES).flat_map(|from| (0..NODES).filter(move |to| *to != from).map(move |to| (from, to)))
}
