//! Clients that can reach only HAProxy keep publishing and consuming through broker and network faults.
//!
//! With `LOCKGATE_RELEASED_BINARY` set, the clients are that binary (`.ci/soak old-client`).

use std::collections::BTreeSet;

use rustix::process::Signal;

use super::capture::Capture;
use super::deployment::Deployment;
use super::network::{BROKERS, INTERNAL_PREFIX, Network, PUBLIC_ADDRESS};
use super::topic_led_by;
use crate::support::workload::Workload;
use crate::support::{may_mount, wait_until};

/// The only public node in the layout with private brokers.
const GATEWAY: usize = 1;
/// Either survivor can win an election, so a test repeats the failover until it has seen the outcomes it needs.
const MAX_FAILOVERS: usize = 40;

/// A deployment under load.
struct Scenario<'a> {
    network: &'a Network,
    capture: Capture,
    workload: Workload,
    deployment: Deployment<'a>,
    topic: String,
    /// Requests forwarded by processes that have been stopped since.
    forwarded_before: f64,
}

impl<'a> Scenario<'a> {
    fn start(network: &'a Network, public: &[usize], follower_reads: &str) -> Self {
        let capture = Capture::start(network);
        let deployment = Deployment::start(network, public);
        deployment.run_as_admin(&["settings", "set", &format!("routing.follower_reads={follower_reads}")]);
        let topic = topic_led_by(|arguments| deployment.run_as_admin(arguments), "3", |leader| leader != GATEWAY);
        let mut workload = Workload::start(&deployment.clients, &topic, &|arguments| deployment.client(arguments));
        workload.wait_for_progress("no faults");
        Self { network, capture, workload, deployment, topic, forwarded_before: 0.0 }
    }

    fn owner(&self) -> usize {
        self.deployment.settled_leader(&self.topic)
    }

    fn stop(&mut self, node: usize, signal: Signal) {
        self.forwarded_before += self.deployment.metric(node, "lockgate_forward_requests_total");
        self.deployment.stop(node, signal);
    }

    /// Kills the owner, checks that clients continue without it, restarts it and returns its successor.
    fn kill_owner(&mut self, owner: usize) -> usize {
        self.stop(owner, Signal::KILL);
        let successor = self.deployment.successor(&self.topic, owner);
        self.workload.wait_for_progress(&format!("owner {owner} killed, node {successor} leads"));
        self.deployment.start_again(owner);
        successor
    }

    fn restart(&mut self, node: usize, signal: Signal) {
        self.stop(node, signal);
        self.deployment.start_again(node);
        self.workload.wait_for_progress(&format!("node {node} restarted after {signal:?}"));
    }

    /// Drops the packets from one broker to another until the receiver notices, then restores the link.
    fn cut_one_way(&mut self, from: usize, to: usize) {
        self.network.cut(from, to);
        wait_until("the broker detects the cut", || {
            self.deployment.metric(to, "lockgate_peers_reached") < (BROKERS - 1) as f64
        });
        self.network.heal(to);
        self.workload.wait_for_progress(&format!("link from node {from} to node {to} cut and restored"));
    }

    /// Restarts the gateway if it leads, which transfers leadership to a private broker. Returns the owner.
    fn private_owner(&mut self) -> usize {
        for _ in 0..MAX_FAILOVERS {
            match self.owner() {
                GATEWAY => self.restart(GATEWAY, Signal::TERM),
                owner => return owner,
            }
        }
        panic!("leadership never left the gateway");
    }

    /// Grows the topic to three partitions, then verifies everything that clients received.
    fn grow_and_verify(mut self) {
        self.deployment.run_as_admin(&["topic", "alter", &self.topic, "--partitions", "3"]);
        self.workload.wait_for_progress("topic grown to three partitions");
        let partitions = self.workload.finish(&|arguments| self.deployment.client(arguments));
        assert_eq!(partitions, BTreeSet::from([0, 1, 2]), "partitions that received records");
        let forwarded = (1..=BROKERS).map(|node| self.deployment.metric(node, "lockgate_forward_requests_total"));
        assert!(self.forwarded_before + forwarded.sum::<f64>() > 0.0, "no request was forwarded");

        let packets = self.capture.finish();
        assert!(packets.find(PUBLIC_ADDRESS).is_some(), "the capture contains no topology");
        assert_eq!(packets.find(INTERNAL_PREFIX), None, "a client was shown an internal address");
    }
}

#[test]
fn clients_of_one_public_broker_survive_faults_and_never_learn_a_private_address() {
    // The gateway serves the consumer from its own replica, and forwards only the producer.
    survive_behind_one_public_broker("on", 1.0);
}

#[test]
fn clients_of_one_public_broker_survive_faults_with_forwarded_reads() {
    survive_behind_one_public_broker("off", 2.0);
}

fn survive_behind_one_public_broker(follower_reads: &str, forwarded_sessions: f64) {
    if !may_mount("private brokers behind HAProxy in network namespaces") {
        return;
    }
    let network = Network::create();
    let mut scenario = Scenario::start(&network, &[GATEWAY], follower_reads);
    let owner = scenario.private_owner();
    wait_until("the gateway and the owner count the forwarded sessions", || {
        scenario.deployment.metric(GATEWAY, "lockgate_forward_sessions") >= forwarded_sessions
            && scenario.deployment.metric(owner, "lockgate_forwarded_sessions") >= forwarded_sessions
    });

    for to_public in [false, true] {
        let has_moved = (0..MAX_FAILOVERS).any(|_| {
            let owner = scenario.private_owner();
            (scenario.kill_owner(owner) == GATEWAY) == to_public
        });
        assert!(has_moved, "leadership never moved to a {} broker", if to_public { "public" } else { "private" });
    }

    for signal in [Signal::TERM, Signal::KILL] {
        scenario.private_owner();
        scenario.restart(GATEWAY, signal);
    }
    let owner = scenario.private_owner();
    scenario.cut_one_way(owner, GATEWAY);
    let owner = scenario.private_owner();
    scenario.cut_one_way(GATEWAY, owner);
    scenario.private_owner();
    scenario.grow_and_verify();
}

#[test]
fn clients_of_three_public_brokers_behind_one_address_survive_faults_and_never_learn_another_address() {
    if !may_mount("public brokers behind HAProxy in network namespaces") {
        return;
    }
    let network = Network::create();
    let mut scenario = Scenario::start(&network, &[1, 2, 3], "on");
    for _ in 0..2 {
        let owner = scenario.owner();
        scenario.kill_owner(owner);
    }

    // HAProxy decides which broker is a client's gateway, so each fault hits both brokers that do not lead.
    let followers = |owner: usize| (1..=BROKERS).filter(move |node| *node != owner);
    for (node, signal) in followers(scenario.owner()).zip([Signal::TERM, Signal::KILL]) {
        scenario.owner();
        scenario.restart(node, signal);
    }
    let owner = scenario.owner();
    for node in followers(owner) {
        scenario.cut_one_way(owner, node);
        scenario.owner();
    }
    scenario.grow_and_verify();
}
