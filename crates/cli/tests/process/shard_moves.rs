//! Replicas and connections that change their shard in a running broker.

use std::fs;

use lockgate_wire::proto;
use serde_json::Value;

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, wait_until};

const SHARDS: (&str, &str) = ("LOCKGATE_SHARDS_COUNT", "5");
const MANUAL: (&str, &str) = ("LOCKGATE_SHARDS_BALANCING", "manual");

fn is_balanced(scratch: &Scratch, broker: &Broker) -> bool {
    let report: Value = serde_json::from_str(&scratch.run(broker, &["node", "shards", "--json"])).unwrap();
    report["planned_moves"] == 0 && report["shards"].as_array().unwrap().iter().all(|shard| shard["leaders"] == 2)
}

fn with_records(scratch: &Scratch, settings: &[(&str, &str)]) -> Broker {
    let broker = scratch.broker_with(settings);
    fs::write(scratch.file("input"), "record\n".repeat(20_000)).unwrap();
    scratch.run(&broker, &["topic", "create", "orders", "--partitions", "10"]);
    scratch.run(&broker, &["produce", "orders", "--file", "input"]);
    broker
}

#[test]
fn a_new_topic_is_spread_and_survives_a_kill_and_another_shard_count() {
    let scratch = Scratch::new();
    let mut broker = with_records(&scratch, &[SHARDS]);
    wait_until("replicas have moved", || broker.metric_sum("lockgate_shard_replica_moves_total") > 0.0);
    wait_until("the shards are balanced", || is_balanced(&scratch, &broker));
    for shards in ["5", "3"] {
        broker.kill();
        broker = scratch.broker_with(&[(SHARDS.0, shards)]);
        assert_eq!(scratch.run(&broker, &["consume", "orders"]).lines().count(), 20_000);
    }
}

#[test]
fn existing_partitions_move_when_an_operator_asks() {
    let scratch = Scratch::new();
    let broker = with_records(&scratch, &[SHARDS, MANUAL]);
    assert!(!is_balanced(&scratch, &broker));
    assert!(scratch.run(&broker, &["node", "rebalance"]).starts_with("moving"));
    wait_until("the shards are balanced", || is_balanced(&scratch, &broker));
    assert!(scratch.run(&broker, &["node", "rebalance", "1"]).contains("are balanced"));
    assert_eq!(scratch.run(&broker, &["node", "shards"]).lines().count(), 6);
}

#[test]
fn connections_follow_their_requests() {
    let scratch = Scratch::new();
    let broker = with_records(&scratch, &[SHARDS, MANUAL, ("LOCKGATE_IO_DRIVER", "epoll")]);
    let mut clients: Vec<_> = (0..10).map(|_| Raw::hello(&broker.client)).collect();
    wait_until("all are on one shard", || {
        for client in &mut clients {
            let _: proto::FetchOk =
                client.ask(&proto::Fetch { topic_id: 1, max_bytes: 1, ..Default::default() }).unwrap();
        }
        let report: proto::InspectNodeOk = clients[0].ask(&proto::InspectNode::default()).unwrap();
        report.shards.iter().any(|shard| shard.connections >= 10)
            && broker.metric_sum("lockgate_shard_connection_moves_total") > 0.0
    });
}
