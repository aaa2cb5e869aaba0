//! What `broker.visibility`, listener scopes and `broker.force_gateway` do to the addresses that clients are given.

use std::fs;

use lockgate_wire::proto;
use serde_json::Value;

use super::topic_led_by;
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::raw::Raw;
use crate::support::{Broker, LOCKGATE, Scratch, begin, wait_until};

const INTERNAL_PORT: u16 = 7402;
const FORWARDED_REQUESTS: &str = "lockgate_forward_requests_total";

/// Three brokers on loopback, each with an internal listener. Node 1 is public and does not lead the topic.
struct Cluster {
    brokers: Vec<Broker>,
    nodes: [Scratch; 3],
    topic: String,
}

impl Cluster {
    fn start(visibility_of_others: &str) -> Self {
        let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
        let brokers = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |node| {
            let settings = vec![
                ("LOCKGATE_BROKER_VISIBILITY", if node == 1 { "public" } else { visibility_of_others }.into()),
                ("LOCKGATE_LISTENER_INSIDE_BIND", format!("{}:{INTERNAL_PORT}", nodes[node - 1].host)),
                ("LOCKGATE_LISTENER_INSIDE_SCOPE", "internal".into()),
            ];
            NodeOptions { settings, ..NodeOptions::default() }
        });
        let topic = topic_led_by(|arguments| nodes[0].run(&brokers[0], arguments), "3", |leader| leader != 1);
        Self { brokers, nodes, topic }
    }

    fn internal_address(&self, node: usize) -> String {
        format!("{}:{INTERNAL_PORT}", self.nodes[node - 1].host)
    }

    fn run(&self, arguments: &[&str]) -> String {
        self.nodes[0].run(&self.brokers[0], arguments)
    }

    /// The topic's leader and its endpoints, as given to a client connected to `address`.
    fn route(&self, address: &str) -> (usize, Vec<String>) {
        let mut route = (0, Vec::new());
        wait_until("the topology names a leader", || {
            let request = proto::Topology { topics: vec![self.topic.clone()] };
            let topology: proto::TopologyOk = Raw::hello(address).ask(&request).unwrap();
            if let Some(partition) = topology.topics[0].partitions.first() {
                route = (partition.leader_node as usize, partition.endpoints.clone());
            }
            route.0 != 0
        });
        route
    }

    /// Publishes `value` through `address` and reads it back the same way.
    fn round_trip(&self, address: &str, value: &str) {
        fs::write(self.nodes[0].file("input"), format!("{value}\n")).unwrap();
        self.run(&["produce", &self.topic, "--file", "input", "--server", address]);
        assert_eq!(self.run(&["consume", &self.topic, "--server", address]).lines().last(), Some(value));
    }

    fn wait_until_forwarded(&self) {
        wait_until("node 1 has forwarded requests", || self.brokers[0].metric_sum(FORWARDED_REQUESTS) > 0.0);
    }
}

#[test]
fn a_standalone_private_node_refuses_to_start() {
    let scratch = Scratch::new();
    let outcome = begin(&scratch, &[("LOCKGATE_BROKER_VISIBILITY", "private")]).outcome();
    let Err((status, log)) = outcome else { panic!("the broker started") };
    assert!(!status.success() && log.contains("broker.visibility") && log.contains("private"), "{status}: {log}");
}

#[test]
fn an_internal_listener_gives_the_direct_address_of_a_private_broker_and_a_client_listener_does_not() {
    let cluster = Cluster::start("private");
    let nodes: Value = serde_json::from_str(&cluster.run(&["node", "list", "--json"])).unwrap();
    let visibilities: Vec<&Value> = nodes.as_array().unwrap().iter().map(|node| &node["visibility"]).collect();
    assert_eq!(visibilities, ["public", "private", "private"]);

    let (owner, endpoints) = cluster.route(&cluster.internal_address(1));
    assert_eq!(endpoints, [cluster.internal_address(owner)]);
    cluster.round_trip(&cluster.internal_address(1), "internal, seeded with the public broker");
    cluster.round_trip(&cluster.internal_address(owner), "internal, seeded with the owner");
    for broker in &cluster.brokers {
        assert_eq!(broker.metric_sum(FORWARDED_REQUESTS), 0.0, "internal clients connect to the owner");
    }

    // The private broker that does not lead must name the gateway, because private brokers never forward.
    let (gateway, private_follower) = (&cluster.brokers[0].client, &cluster.brokers[if owner == 2 { 2 } else { 1 }]);
    assert_eq!(cluster.route(&private_follower.client), (owner, vec![gateway.clone()]));
    let (leader, endpoints) = cluster.route(gateway);
    assert!(leader == owner && endpoints.iter().all(|endpoint| endpoint == gateway), "{leader}: {endpoints:?}");
    cluster.round_trip(gateway, "through the gateway");
    cluster.round_trip(&private_follower.client, "redirected to the gateway");
    cluster.wait_until_forwarded();
    assert_eq!(private_follower.metric_sum(FORWARDED_REQUESTS), 0.0);
    for metric in [
        "lockgate_forward_bytes_total",
        "lockgate_forward_confirm_seconds_count",
        "lockgate_forward_operations_total",
        "lockgate_forward_session_events_total",
        "lockgate_public_brokers",
    ] {
        wait_until(metric, || cluster.brokers[0].metric_sum(metric) > 0.0);
    }
}

#[test]
fn force_gateway_makes_a_public_broker_forward_instead_of_redirecting() {
    let cluster = Cluster::start("public");
    let entry = &cluster.brokers[0];
    let (owner, endpoints) = cluster.route(&entry.client);
    assert_eq!(endpoints, [cluster.brokers[owner - 1].client.clone()]);
    let topology: proto::TopologyOk =
        Raw::hello(&entry.client).ask(&proto::Topology { topics: vec![cluster.topic.clone()] }).unwrap();
    let request = proto::ListOffsets { topic_id: topology.topics[0].topic_id, ..proto::ListOffsets::default() };
    let list_offsets = || Raw::hello(&entry.client).ask::<_, proto::ListOffsetsOk>(&request);
    assert_eq!(list_offsets().unwrap_err().kind, lockgate_wire::ErrorKind::NotLeader);

    cluster.run(&["settings", "set", "broker.force_gateway=on"]);
    wait_until("the broker forwards the request", || list_offsets().is_ok());
    cluster.wait_until_forwarded();
    cluster.round_trip(&entry.client, "with force_gateway");

    cluster.run(&["settings", "set", "broker.force_gateway="]);
    wait_until("the broker redirects again", || {
        list_offsets().is_err_and(|error| error.kind == lockgate_wire::ErrorKind::NotLeader)
    });
}
