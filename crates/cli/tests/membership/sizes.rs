//! Placement by size, constraints and `cluster move`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::support::members::{Members, node};
use crate::support::traffic::{Extent, Traffic};
use crate::support::{bound, bound_arg};

/// Files may disappear meanwhile.
fn bytes_below(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_below(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[test]
fn three_added_nodes_even_out_partitions_of_tenfold_sizes_and_no_publish_fails() {
    // On a busy disk, batches would stay in shared journal files, outside the directories that are measured.
    let unshared = [("LOCKGATE_JOURNAL_SHARING", "never")];
    let mut members = Members::found(&unshared);
    members.join(2..=3, &unshared);
    members.settle();
    members.barrier();
    // With even counts, the nodes with the large partition would store two and a half times as much as the others.
    members.run("topic create t --partitions 12 --replicas 3");
    members.run("topic create data --partitions 12 --replicas 3");
    for partition in 0..12 {
        let lines = format!("{}\n", "x".repeat(99_999)).repeat(if partition == 0 { 500 } else { 50 });
        members.produce(&format!("data --partition {partition}"), &lines);
    }
    members.until("the sizes are known", |status| node(status, 1)["replica_bytes"].as_u64() > Some(105_000_000));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let extent = Extent { producers: 1, readers: 1, pause: Some(Duration::from_millis(20)), timeout: bound(60) };
    let traffic = runtime.block_on(Traffic::begin(&[&members.broker(1).client], extent));
    members.join(4..=6, &unshared);
    members.until("the disks are even", |status| {
        let used: Vec<u64> =
            members.nodes.values().map(|one| bytes_below(&one.scratch.file("data/partitions"))).collect();
        let mean = used.iter().sum::<u64>() / 6;
        status["settled"] == true && used.iter().all(|bytes| bytes.abs_diff(mean) * 100 <= mean * 15)
    });
    assert!(runtime.block_on(traffic.end()).total() > 0);
}

#[test]
fn a_replica_is_moved_on_request_within_its_topics_constraints() {
    let eu = [("LOCKGATE_NODE_REGION", "eu"), ("LOCKGATE_NODE_LABELS", "tier=hot")];
    let mut members = Members::found(&eu);
    members.run("topic create t --set require=region=eu,tier=hot");
    members.produce("t", "one\n");
    members.join([2], &eu);
    members.join([3], &[]);
    members.settle();
    members.barrier();
    members.fails("cluster move t 0 --from 1 --to 3", 1, "does not match require = region=eu,tier=hot");
    members.fails("cluster move t 1 --from 1 --to 2", 1, "no partition 1");
    members.fails("topic alter t --replicas 3", 1, "matches 2 of the cluster's brokers");
    let options = format!("--wait --timeout {} --server {}", bound_arg(60), members.broker(3).client);
    assert_eq!(members.json(&format!("cluster move t 0 --from 1 --to 2 {options}"))["complete"], true);
    assert_eq!((members.run("consume t"), members.replicas("t")), ("one\n".into(), vec![vec![2]]));
    members.run("topic alter t --replicas 2");
    members.fails("node remove 2", 1, "brokers that match require");
}
