//! Draining nodes, replacing dead ones, and controlling moves.

use crate::support::bound_arg;
use crate::support::members::{Members, node};

#[test]
fn a_drained_node_leads_nothing_across_a_restart_until_it_is_resumed() {
    let mut members = Members::of(3);
    members.run("topic create t --partitions 6 --replicas 3");
    assert_ne!(node(&members.settle(), 2)["leads"], 0);
    members.run(&format!("node drain 2 --wait --timeout {}", bound_arg(60)));
    members.stop(2);
    members.wait_for_metric(r#"lockgate_node_transitions_total{from="draining",to="left"}"#);
    members.restart(2);
    let status = members.until("it runs again", |status| node(status, 2)["state"] == "draining");
    let drained = node(&status, 2);
    assert!(drained["leads"] == 0 && drained["holds"] == 6 && drained["eligible"] == false, "{status}");
    assert!(members.run("node describe 2").contains("placement: ineligible: "));

    members.run("node resume 2");
    members.until("it is eligible", |status| node(status, 2)["eligible"] == true && node(status, 2)["state"] == "live");
    // A node that learns of a topic late loses its first elections, and regains the leaderships only after a minute.
    members.barrier();
    members.run("topic create later --partitions 6 --replicas 3");
    members.until("it leads again", |status| node(status, 2)["leads"] != 0);
    members.wait_for_metric("lockgate_node_heartbeat_age_seconds");
}

#[test]
fn the_replicas_of_a_dead_node_are_rebuilt_once_there_is_a_place_for_them() {
    let mut members = Members::of(3);
    members.run("topic create t --partitions 2 --replicas 3");
    members.produce("t --partition 0", "one\n");
    members.run("settings set placement.replace_after=1s");
    members.kill(3);
    let status = members.until("it cannot be replaced", |status| status["unplaceable"] == 2);
    assert!(status["health"] == "degraded" && node(&status, 3)["state"] == "dead", "{status}");
    let reason = status["unplaceable_partitions"][0]["reason"].as_str().unwrap();
    assert!(!reason.is_empty() && members.run("cluster status").contains(reason), "{status}");
    members.wait_for_metric("lockgate_partitions_unplaceable");
    members.wait_for_metric("lockgate_partitions_under_replicated");
    members.wait_for_metric(r#"lockgate_node_transitions_total{from="live",to="dead"}"#);

    let gone = members.nodes.remove(&3);
    members.join([4], &[]);
    members.until("it is replaced", |status| node(status, 3)["holds"] == 0);
    assert!(members.replicas("t").iter().all(|nodes| nodes.len() == 3 && nodes.contains(&4)));
    members.run(&format!("node remove 3 --wait --timeout {}", bound_arg(60)));
    assert_eq!(members.settle()["health"], "healthy");
    assert_eq!(members.run("consume t"), "one\n");
    drop(gone);
}

#[test]
fn a_removal_that_has_no_place_for_a_replica_times_out_with_the_reason() {
    let mut members = Members::found(&[]);
    members.run("topic create t --partitions 2");
    members.join([2], &[("LOCKGATE_NODE_MAX_REPLICAS", "1")]);
    members.run("node remove 1");
    let status =
        members.until("one replica is left", |status| node(status, 1)["holds"] == 1 && status["unplaceable"] == 1);
    let reason = status["unplaceable_partitions"][0]["reason"].as_str().unwrap();
    members.fails("node remove 1 --wait --timeout 1", 1, reason);
    members.run("node resume 1");
    assert_eq!(members.settle()["health"], "healthy");
}

#[test]
fn a_paced_move_can_be_listed_paused_cancelled_and_resumed() {
    let mut members = Members::of(2);
    members.run("topic create t --replicas 1");
    let lines = format!("{}\n", "x".repeat(9_999)).repeat(1_500);
    members.produce("t", &lines);
    let before = members.replicas("t");
    members.run("settings set placement.move_bytes_per_second=64KiB");
    members.run("topic alter t --replicas 2");
    members.wait_for_metric("lockgate_moves_in_flight");
    let listed = &members.json("cluster moves")["moves"][0];
    assert!(
        listed["phase"] == "copying" && listed["reason"] == "replication_factor" && listed["from"].is_null(),
        "{listed}"
    );

    members.fails("cluster moves cancel --topic other", 1, "does not exist");
    members.fails("cluster moves cancel --topic t --partition 1", 1, "no partition 1");
    assert_eq!(members.json("cluster moves")["paused"], false);
    members.run("cluster moves pause");
    assert!(members.run("cluster moves").starts_with("moves: 1 in flight, paused"));
    assert_eq!(members.json("cluster moves cancel --topic t --partition 0")["cancelled"], 1);
    members.until("the new replica is gone", |status| status["moves_in_flight"] == 0);
    assert_eq!(members.replicas("t"), before);

    members.run("settings set placement.move_bytes_per_second=");
    members.run("cluster moves resume");
    members.settle();
    assert_eq!(members.replicas("t")[0].len(), 2);
    assert!(members.run("consume t") == lines);
    members.wait_for_metric("lockgate_moved_bytes_total");
    for step in ["started", "completed", "cancelled"] {
        members.wait_for_metric(&format!("lockgate_moves_total{{step=\"{step}\"}}"));
    }
}
