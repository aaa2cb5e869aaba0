//! Brokers without controllers, and brokers in other regions.

use crate::support::members::{Members, node};
use crate::support::wait_until;
use crate::support::workload::Workload;

#[test]
fn with_all_controllers_down_brokers_publish_deliver_fail_over_and_restart() {
    let mut members = Members::found(&[("LOCKGATE_NODE_ROLES", "controller")]);
    members.join(2..=4, &[("LOCKGATE_NODE_ROLES", "broker")]);
    members.settle();
    members.run("topic create t --partitions 6 --replicas 3");
    members.run("topic create other --replicas 3");
    let status = members.settle();
    assert!(node(&status, 1)["holds"] == 0 && (2..=4).all(|id| node(&status, id)["voter"] == false), "{status}");
    assert_ne!(node(&status, 2)["leads"], 0, "{status}");
    let mut workload = Workload::start(&members.clients, "t", &|arguments| members.command(arguments));
    workload.wait_for_progress("with a controller");

    members.kill(1);
    workload.wait_for_progress("without a controller");
    members.kill(2);
    workload.wait_for_progress("after a failover");
    members.restart(2);
    members.kill(3);
    workload.wait_for_progress("with the restarted broker in every majority");
    members.produce("other", "from a new idempotent producer\n");
    assert_eq!(workload.finish(&|arguments| members.command(arguments)).len(), 6);
    members.until("the status shows the outage", |status| status["catalog_leader"].is_null());
    members.wait_for_metric(r#"lockgate_node_heartbeats_failed_total{reason="unavailable"}"#);
    members.wait_for_metric("lockgate_view_age_seconds");

    members.restart(1);
    members.run("topic create later --replicas 2");
}

#[test]
fn a_broker_routes_its_clients_only_to_allowed_regions() {
    let mut members = Members::found(&[
        ("LOCKGATE_NODE_ROLES", "controller"),
        ("LOCKGATE_NODE_REGION", "eu"),
        ("LOCKGATE_ROUTING_ALLOWED_REGIONS", "us"),
    ]);
    members.join([2], &[("LOCKGATE_NODE_REGION", "us")]);
    members.run("settings set placement.balance=off");
    members.run("topic create allowed --replicas 1");
    members.join([3], &[("LOCKGATE_NODE_REGION", "ap")]);
    members.run("node drain 2");
    members.run("topic create forbidden --replicas 1");
    wait_until("its new node describes the topic", || !members.replicas("forbidden")[0].is_empty());
    assert_eq!([members.replicas("allowed"), members.replicas("forbidden")], [[[2]], [[3]]]);

    let through = |id| format!("--server {}", members.broker(id).client);
    members.produce(&format!("allowed {}", through(1)), "one\n");
    members.produce(&format!("forbidden {}", through(2)), "one\n");
    members.fails(&format!("produce forbidden --file input {}", through(1)), 1, "routing.allowed_regions");
}
