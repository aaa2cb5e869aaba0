//! A standalone broker becomes a cluster, which then outlives its first nodes.

use std::fs;

use lockgate_client::{Client, ClientConfig};

use crate::support::bootstrap;
use crate::support::members::{Member, Members, node, peer_address};
use crate::support::workload::Workload;
use crate::support::{LOCKGATE, Scratch, shown};

/// A standalone broker, as node 1 of a cluster that does not exist yet.
fn standalone() -> Members {
    let scratch = Scratch::new();
    let mut members = Members::new(bootstrap::secret(&scratch, LOCKGATE));
    let broker = scratch.broker_with(&[("LOCKGATE_SHARDS_COUNT", "1")]);
    fs::copy(scratch.file("data/admin-key"), members.clients.file("admin-key")).unwrap();
    members.nodes.insert(1, Member { broker, scratch });
    members
}

fn convert(members: &mut Members) {
    members.stop(1);
    let flags = format!("--peer-advertise {}", peer_address(&members.nodes[&1].scratch));
    members.restart_with(1, &flags, &[]);
}

#[test]
fn a_standalone_broker_grows_to_nine_nodes_and_loses_its_first_three_under_load() {
    let mut members = standalone();
    members.run("topic create t --partitions 6");
    members.run("topic create events");
    members.run("queue create jobs");
    members.produce("events", "a\nb\nc\n");
    members.produce("jobs", "1\n2\n3\n");
    assert_eq!(members.run("consume events --group billing --max 2"), "a\nb\n");
    assert_eq!(members.run("queue take jobs --max 1"), "1\n");
    // These clients know only the address of node 1.
    let mut workload = Workload::start(&members.clients, "t", &|arguments| members.command(arguments));
    workload.wait_for_progress("standalone");

    convert(&mut members);
    workload.wait_for_progress("one node");
    members.join(2..=3, &[]);
    for topic in ["t", "events", "jobs"] {
        members.run(&format!("topic alter {topic} --replicas 3"));
    }
    members.settle();
    assert!(members.replicas("t").iter().all(|nodes| nodes.len() == 3));
    workload.wait_for_progress("three nodes");

    members.join(4..=9, &[]);
    let status = members.settle();
    assert!((1..=9).all(|id| node(&status, id)["holds"] != 0), "{status}");
    assert_eq!((1..=9).filter(|id| node(&status, *id)["voter"] == true).count(), 5, "{status}");
    workload.wait_for_progress("nine nodes");

    for id in 1..=3 {
        members.remove(id);
        workload.wait_for_progress(&format!("node {id} was removed"));
    }
    let status = members.settle();
    assert_eq!((status["nodes"].as_array().unwrap().len(), &status["health"]), (6, &"healthy".into()), "{status}");
    assert_eq!(workload.finish(&|arguments| members.command(arguments)).len(), 6);
    assert_eq!(members.run("consume events --group billing"), "c\n");
    assert_eq!(members.run("queue take jobs --max 2"), "2\n3\n");
    members.wait_for_metric("lockgate_catalog_voters");
    members.wait_for_metric(r#"lockgate_nodes{region="",state="live"}"#);
    members.wait_for_metric(r#"lockgate_view_resyncs_total{reason="initial"}"#);
}

#[test]
fn a_converted_node_and_a_follower_keep_their_data_through_offline_tools_and_resharding() {
    let mut members = standalone();
    fs::write(members.clients.file("password"), "correct horse").unwrap();
    members.run("user create ann --new-password-file password --grant subscribe:topic:t");
    members.run("topic create t");
    members.produce("t", "before\n");
    members.fails("node drain 1", 1, "standalone");
    assert_eq!(members.json("cluster status")["health"], "healthy");
    convert(&mut members);
    members.join([2], &[("LOCKGATE_NODE_ROLES", "broker")]);
    assert!(!members.nodes[&2].scratch.file("data/admin-key").exists(), "its key would be invalid");
    members.run("topic alter t --replicas 2");
    members.settle();
    members.produce("t", "after\n");

    for id in [2, 1] {
        members.stop(id);
        for tool in ["verify", "repair"] {
            let mut command = members.nodes[&id].scratch.command(&["storage", tool, "--data-dir", "data"]);
            let command = command.env("LOCKGATE_NODE_ID", id.to_string()).env("LOCKGATE_SHARDS_COUNT", "1");
            let output = command.output().unwrap();
            assert!(output.status.success(), "{tool} on node {id}: {}", shown(&output));
        }
        let own = peer_address(&members.nodes[&id].scratch);
        let flags = match id {
            1 => format!("--peer-listen {own}"),
            _ => format!("{} --roles broker", members.join_flags(id, &own)),
        };
        members.restart_with(id, &flags, &[("LOCKGATE_SHARDS_COUNT", "3")]);
        assert!(members.broker(id).log().contains("resharded to 3 shards"));
    }
    let as_ann = format!("consume t --user ann --password-file password --server {}", members.broker(2).client);
    assert_eq!(members.run(&as_ann), "before\nafter\n");
}

#[test]
fn an_idle_client_outlives_the_only_broker_that_it_was_given() {
    let mut members = Members::found(&[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client =
        runtime.block_on(Client::connect(ClientConfig::with_seeds([&members.broker(1).client]).unwrap())).unwrap();
    runtime.block_on(client.refresh_topology()).unwrap();
    members.join([2], &[]);
    members.remove(1);
    let nodes = runtime.block_on(client.admin().nodes()).unwrap();
    assert_eq!((nodes.answered_by, nodes.nodes.len()), (2, 1));
}
