//! A restart reads what is recent.

use lockgate_engine::JournalSettings;
use lockgate_engine_testkit::fixtures::large;
use lockgate_engine_testkit::{FaultyDisk, Node, config};
use lockgate_storage::disk::DiskError;
use lockgate_wire::ConnectionId;

const FILE_BYTES: u64 = 1 << 20;

/// A topic with one partition, on a node whose journals would not be reclaimed for their limit.
fn started(shards: u16, allocates_on_demand: bool) -> (Node, ConnectionId, u64) {
    let mut config = config(shards);
    config.journal = JournalSettings {
        file_bytes: FILE_BYTES,
        max_write_bytes: 128 << 10,
        max_bytes: 32 * FILE_BYTES,
        allocates_on_demand,
        ..Default::default()
    };
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    let topic = node.create_topic(client, "orders", 1, &[("max_batch_bytes", "64KiB")]);
    (node, client, topic)
}

/// Publishes 20 KB at a time, at 2 MB/s.
fn publish(node: &mut Node, client: ConnectionId, topic: u64, count: usize) {
    for number in 0..count {
        node.publish(client, topic, 0, large(number)).unwrap();
        node.advance(10);
    }
}

/// Crashes the node and checks its records. Returns the bytes that the restart has replayed.
fn replayed_bytes(node: Node, topic: u64, count: usize) -> u64 {
    let mut node = node.crash();
    let client = node.connect(0);
    assert_eq!(node.read_all(client, topic, 0, 0).len(), count);
    (0..node.shards.len() as u16).map(|shard| node.recovery_report(shard).journal_bytes).sum()
}

fn journal_file_sizes(node: &Node) -> Vec<u64> {
    let journal = node.disk.files(".journal").into_iter().filter(|path| path.contains("/journal/"));
    journal.map(|path| node.disk.memory.file(&path).unwrap().len() as u64).collect()
}

#[test]
fn a_quiet_broker_leaves_nothing_to_replay_or_to_scan() {
    for allocates_on_demand in [true, false] {
        let (mut node, client, topic) = started(1, allocates_on_demand);
        publish(&mut node, client, topic, 300);
        node.advance(25_000);
        node.shards[0].check_invariants();
        assert_eq!(journal_file_sizes(&node), [if allocates_on_demand { 132 << 10 } else { FILE_BYTES }]);
        assert_eq!((node.disk.files(".log").len(), node.disk.files(".index").len()), (1, 1));
        let files = node.metrics(0).journals.synced.files;
        node.advance(120_000);
        assert_eq!(node.metrics(0).journals.synced.files, files, "an idle journal stays in its file");
        publish(&mut node, client, topic, 1);
        assert!(replayed_bytes(node, topic, 301) < 30_000);
    }
}

#[test]
fn the_shards_share_the_bound_on_the_replay() {
    let (mut node, client, topic) = started(8, true);
    publish(&mut node, client, topic, 700);
    let bytes = replayed_bytes(node, topic, 700);
    assert!(bytes < 6 * FILE_BYTES, "{bytes}");
}

#[test]
fn a_load_that_ends_with_an_early_reclamation_leaves_no_large_file() {
    let (mut node, client, topic) = started(8, true);
    let large_files = |node: &Node| journal_file_sizes(node).iter().filter(|bytes| **bytes >= FILE_BYTES).count();
    let mut most = 0;
    let has_reclaimed = (0..700).any(|_| {
        publish(&mut node, client, topic, 1);
        let files = large_files(&node);
        most = most.max(files);
        files < most
    });
    assert!(has_reclaimed);
    node.advance(25_000);
    assert_eq!(large_files(&node), 0);
}

#[test]
fn a_quiet_journal_keeps_its_file_if_the_disk_has_no_space_for_another() {
    let (mut node, client, topic) = started(1, true);
    publish(&mut node, client, topic, 300);
    ["grow", "zero"].into_iter().for_each(|stage| node.disk.fail(stage, "/free-", DiskError::ENOSPC));
    node.advance(25_000);
    node.shards[0].check_invariants();
    publish(&mut node, client, topic, 1);
    node.disk.heal();
    assert!(replayed_bytes(node, topic, 301) < 2 * FILE_BYTES);
}
