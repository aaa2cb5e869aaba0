//! Three brokers behind HAProxy, and client commands that run outside the brokers' network.

use std::fs::{self, File};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::Value;

use super::network::{BROKERS, Host, Network, PUBLIC_ADDRESS, broker_ip};
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::{Broker, LOCKGATE, Running, Scratch, released_binary, shown, wait_until};

/// Lines of each log that a failed test prints.
const LOG_LINES: usize = 80;
/// The API key of the workload, which may only publish and subscribe.
const APPLICATION_KEY: &str = "application-key";

/// Nodes are identified by their node id, from 1.
pub(super) struct Deployment<'a> {
    network: &'a Network,
    brokers: Vec<Broker>,
    _haproxy: Running,
    nodes: Vec<Scratch>,
    /// The working directory of client commands and of HAProxy.
    pub(super) clients: Scratch,
}

impl<'a> Deployment<'a> {
    /// The `public` nodes advertise HAProxy's address and are its backends; the other nodes are private.
    pub(super) fn start(network: &'a Network, public: &[usize]) -> Self {
        let on_own_host = |node| {
            let mut scratch = Scratch::new();
            scratch.host = broker_ip(node);
            scratch
        };
        let nodes: Vec<Scratch> = (1..=BROKERS).map(on_own_host).collect();
        let brokers = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |node| {
            let setting = if public.contains(&node) {
                ("LOCKGATE_BROKER_ADVERTISE", PUBLIC_ADDRESS.into())
            } else {
                ("LOCKGATE_BROKER_VISIBILITY", "private".into())
            };
            NodeOptions { launcher: network.launcher(Host::Broker(node), LOCKGATE), settings: vec![setting] }
        });
        let clients = Scratch::new();
        let haproxy = start_haproxy(network, &clients, public.iter().map(|node| &brokers[node - 1]));
        let deployment = Self { network, brokers, _haproxy: haproxy, nodes, clients };

        for broker in &deployment.brokers {
            let connection = network.on(Host::Client, || TcpStream::connect(&broker.client));
            assert!(connection.is_err(), "the client can reach {} directly", broker.client);
        }
        let grants = ["--grant", "publish:topic:*", "--grant", "subscribe:topic:*"];
        let key = deployment.run_as_admin(&[&["key", "create", "application", "--quiet"], &grants[..]].concat());
        fs::write(deployment.clients.file(APPLICATION_KEY), key).unwrap();
        deployment
    }

    /// A client command with the application's key. It runs `LOCKGATE_RELEASED_BINARY` if that is set.
    pub(super) fn client(&self, arguments: &[&str]) -> Command {
        let mut command = self.network.command(Host::Client, released_binary().as_deref().unwrap_or(LOCKGATE));
        command.args(arguments).current_dir(self.clients.path()).stdin(Stdio::null());
        command.env("LOCKGATE_SERVER", PUBLIC_ADDRESS).env("LOCKGATE_API_KEY_FILE", APPLICATION_KEY);
        command
    }

    /// Runs a client command with the administrator's key and returns its output.
    pub(super) fn run_as_admin(&self, arguments: &[&str]) -> String {
        let key = self.nodes[0].file("data/admin-key");
        let output = self.client(arguments).env("LOCKGATE_API_KEY_FILE", key).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", shown(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Waits until the description of the topic's first partition satisfies `holds`, and returns its leader.
    fn wait_for_partition(&self, topic: &str, what: &str, holds: impl Fn(&Value) -> bool) -> usize {
        let mut leader = None;
        wait_until(what, || {
            // The command fails while HAProxy still routes to a broker that has just stopped.
            let output = self.client(&["topic", "describe", topic, "--json"]).output().unwrap();
            let description: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let partition = &description["partitions"][0];
            leader = partition["leader"].as_u64().filter(|_| holds(partition));
            leader.is_some()
        });
        leader.unwrap() as usize
    }

    /// Waits until all replicas are in sync and returns the leader.
    pub(super) fn settled_leader(&self, topic: &str) -> usize {
        let is_connected = |node| self.metric(node, "lockgate_peers_reached") == (BROKERS - 1) as f64;
        wait_until("all brokers are connected", || (1..=BROKERS).all(is_connected));
        self.wait_for_partition(topic, "all replicas are in sync", |partition| {
            partition["in_sync"].as_array().is_some_and(|nodes| nodes.len() == BROKERS)
        })
    }

    /// Waits until a node other than `previous` leads and returns it.
    pub(super) fn successor(&self, topic: &str, previous: usize) -> usize {
        self.wait_for_partition(topic, "another node leads", |partition| partition["leader"] != previous)
    }

    /// The sum of a metric over all its labels.
    pub(super) fn metric(&self, node: usize, name: &str) -> f64 {
        self.network.on(Host::Broker(node), || self.brokers[node - 1].metric_sum(name))
    }

    /// Sends `signal` and waits until the broker has exited.
    pub(super) fn stop(&mut self, node: usize, signal: Signal) {
        let broker = &mut self.brokers[node - 1];
        broker.signal(signal);
        wait_until("the broker exits", || broker.ended().is_some());
        assert!(signal == Signal::KILL || broker.ended().unwrap().success(), "node {node} did not shut down cleanly");
    }

    pub(super) fn start_again(&mut self, node: usize) {
        self.brokers[node - 1] = self.brokers[node - 1].start_again(&self.nodes[node - 1]);
    }
}

impl Drop for Deployment<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let broker_logs = self.nodes.iter().map(|node| (node.host.as_str(), node.file("broker.log")));
        let other_logs = ["haproxy.log", "clients.log"].map(|name| (name, self.clients.file(name)));
        for (name, path) in broker_logs.chain(other_logs) {
            let log = fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!("--- {name}\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
}

fn start_haproxy<'a>(network: &Network, directory: &Scratch, backends: impl Iterator<Item = &'a Broker>) -> Running {
    let mut config = format!(
        "global
            maxconn 200
            nbthread 1
        defaults
            mode tcp
            retries 3
            option redispatch 1
            timeout connect 2s
            timeout client 5m
            timeout server 5m
        listen lockgate
            bind {PUBLIC_ADDRESS}
            balance roundrobin\n"
    );
    for (index, broker) in backends.enumerate() {
        config += &format!("    server broker{index} {} check inter 250ms rise 1 fall 1\n", broker.client);
    }
    let (config_path, log_path) = (directory.file("haproxy.cfg"), directory.file("haproxy.log"));
    fs::write(&config_path, config).unwrap();
    let mut command = network.command(Host::Proxy, "haproxy");
    command.args(["-db", "-f"]).arg(config_path).stdin(Stdio::null()).stderr(File::create(&log_path).unwrap());
    let mut haproxy = Running(command.spawn().unwrap());
    wait_until("HAProxy accepts connections", || {
        assert!(haproxy.0.try_wait().unwrap().is_none(), "HAProxy exited: {}", fs::read_to_string(&log_path).unwrap());
        network.on(Host::Client, || TcpStream::connect(PUBLIC_ADDRESS)).is_ok()
    });
    haproxy
}
