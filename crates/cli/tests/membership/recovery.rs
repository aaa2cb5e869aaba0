//! `cluster recover` after a majority of the disks was lost.

use std::fs;
use std::io::Write as _;

use serde_json::json;

use crate::support::members::{Members, node};
use crate::support::{bound_arg, shown, terminal};

/// Waits until every replica of `t` has all of its records.
fn wait_until_in_sync(members: &Members) {
    crate::support::wait_until("all replicas are in sync", || {
        let described = members.json("topic describe t");
        described["partitions"].as_array().unwrap().iter().all(|one| one["in_sync"].as_array().unwrap().len() == 3)
    });
}

#[test]
fn a_cluster_that_lost_two_of_three_disks_continues_from_the_third() {
    let mut members = Members::of(3);
    members.run("topic create t --partitions 2 --replicas 3");
    members.produce("t --partition 0", "before\n");
    wait_until_in_sync(&members);
    assert!(members.run("cluster recover").contains("nothing to recover"));
    members.kill(1);
    members.kill(2);
    fs::remove_dir_all(members.nodes[&2].scratch.file("data")).unwrap();
    // The survivor must accept clients even if it starts without a majority.
    members.kill(3);
    members.restart(3);
    members.until("the catalog has no leader", |status| {
        status["health"] == "unavailable" && status["catalog_leader"].is_null()
    });

    let plan = members.json("cluster recover --dry-run");
    assert_eq!((&plan["catalog"]["node"], &plan["catalog"]["fenced_nodes"]), (&json!(3), &json!([1, 2])), "{plan}");
    members.fails("cluster recover", 2, "will be lost");
    assert!(members.json("cluster status")["catalog_leader"].is_null());
    let report = members.run("cluster recover --yes");
    for line in ["recovered the catalog on node 3", "recovered 2 partitions", "down (1,2)", "node replace"] {
        assert!(report.contains(line), "{report}");
    }
    members.produce("t --partition 0", "after\n");
    assert_eq!(members.run("consume t"), "before\nafter\n");
    assert!(members.json("topic describe t")["partitions"][0]["last_possible_loss"].is_object());

    // Node 2 gets a new disk, and node 4 takes the place of node 1.
    members.run("node replace 2");
    let flags = members.join_flags(2, &crate::support::members::peer_address(&members.nodes[&2].scratch));
    members.restart_with(2, &flags, &[]);
    members.join([4], &[]);
    members.run(&format!("node remove 1 --wait --timeout {}", bound_arg(60)));
    let status = members.settle();
    assert!(
        [2, 3, 4].iter().all(|id| node(&status, *id)["voter"] == true && node(&status, *id)["holds"] == 2),
        "{status}"
    );
    members.kill(3);
    assert_eq!(members.run("consume t"), "before\nafter\n");
}

#[test]
fn one_partition_is_recovered_after_confirmation_and_its_fenced_replicas_rejoin_empty() {
    let mut members = Members::found(&[("LOCKGATE_NODE_ROLES", "controller")]);
    members.join(2..=4, &[("LOCKGATE_NODE_ROLES", "broker")]);
    members.settle();
    members.run("topic create t --partitions 2 --replicas 3");
    members.produce("t --partition 1", "before\n");
    wait_until_in_sync(&members);
    members.kill(3);
    members.kill(4);
    members.until("both are stalled", |status| status["stalled_partitions"].as_array().unwrap().len() == 2);
    assert!(members.run("cluster status").contains("lockgate cluster recover"));

    for (answer, code, stalled) in [("no\n", 2, 2), ("yes\n", 0, 1)] {
        let (mut typist, input) = terminal();
        typist.write_all(answer.as_bytes()).unwrap();
        let mut command = members.command(&["cluster", "recover", "--topic", "t", "--partition", "1"]);
        let output = command.stdin(input).output().unwrap();
        assert!(output.status.code() == Some(code) && shown(&output).contains("may be lost"), "{}", shown(&output));
        members.until("the rest stays stalled", |status| {
            status["stalled_partitions"].as_array().unwrap().len() == stalled
        });
    }
    members.produce("t --partition 1", "after\n");
    members.restart(3);
    members.restart(4);
    members.settle();
    wait_until_in_sync(&members);
    members.kill(2);
    assert_eq!(members.run("consume t"), "before\nafter\n");
}

#[test]
fn a_lost_partition_is_given_up_so_that_its_node_can_be_removed() {
    let mut members = Members::of(3);
    members.run("topic create t --partitions 3 --replicas 1");
    (0..3).for_each(|partition| members.produce(&format!("t --partition {partition}"), &format!("{partition}\n")));
    let lost = members.replicas("t").iter().position(|nodes| nodes == &[3]).unwrap();
    members.kill(3);
    members.until("it is stalled", |status| status["stalled_partitions"].as_array().unwrap().len() == 1);
    members.fails("cluster recover --yes", 1, "--give-up");
    members.fails("cluster recover --give-up --topic t", 2, "will be lost");
    assert!(
        members.run(&format!("cluster recover --give-up --topic t --partition {lost} --yes")).contains("gave up 1")
    );
    members.run(&format!("node remove 3 --wait --timeout {}", bound_arg(60)));
    members.produce(&format!("t --partition {lost}"), "new\n");
    for partition in 0..3 {
        let expected = if partition == lost { "new\n".to_owned() } else { format!("{partition}\n") };
        assert_eq!(members.run(&format!("consume t --partition {partition}")), expected);
    }
}
