//! Large replicated batches are written once, and count only when they are committed.

use lockgate_engine::{Scope, repair, shard_of};
use lockgate_storage::disk::Disk;
use lockgate_storage::segment::inspect;
use lockgate_wire::{PartitionId, ShardId, proto};

use crate::bounded_replicas::{fill_replicated, replicated_with};
use crate::room::large;
use crate::support::{Cluster, Rig, batch, member, publish};

const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const COMMITTED: usize = 5;
const UNCOMMITTED: usize = 3;

/// Three nodes that stage every `large` batch, with a few of them committed. Returns the leader too.
fn staging() -> (Rig, usize) {
    let mut rig = replicated_with(1, |config| config.journal.external_min_bytes = 10_000);
    rig.cluster.advance(2_000);
    fill_replicated(&mut rig, 0, 0, COMMITTED);
    rig.cluster.advance(2_000);
    let leader = rig.leader(0, 0);
    (rig, leader)
}

/// The leader stages batches that no other node gets. Returns the others.
fn isolate_with_uncommitted(rig: &mut Rig, leader: usize) -> [usize; 2] {
    let others = [1, 2].map(|step| (leader + step) % 3);
    others.into_iter().for_each(|other| rig.cluster.kill(other));
    for number in 0..UNCOMMITTED {
        rig.cluster.node(leader).send_and_run(rig.connections[leader], &publish(rig.topic, 0), large(900 + number));
    }
    assert_eq!(frames(rig, leader).len(), COMMITTED + UNCOMMITTED);
    others
}

/// The index and term of every frame in a node's files.
fn frames(rig: &mut Rig, node: usize) -> Vec<(u64, u64)> {
    let (directory, disk) = (format!("partitions/{}-0", rig.topic), &rig.cluster.node(node).disk);
    let logs = disk.list(&directory).unwrap();
    let mut found = Vec::new();
    for log in logs.iter().filter(|file| inspect::log_base(&file.name).is_some()) {
        let path = format!("{directory}/{}", log.name);
        inspect::frames(disk, &path, &mut |frame| found.push((frame.index.0, frame.term.0))).unwrap();
    }
    found
}

fn restart_together(rig: &mut Rig, nodes: &[usize]) {
    nodes.iter().for_each(|node| rig.cluster.restart(*node));
    rig.cluster.until_ready();
    nodes.iter().for_each(|node| rig.connections[*node] = rig.cluster.node(*node).connect(0));
}

fn assert_same_files(rig: &mut Rig, batches: usize) {
    rig.wait_for_sync(0);
    rig.cluster.advance(3_000);
    let [first, second, third] = [0, 1, 2].map(|node| frames(rig, node));
    assert_eq!(first.len(), batches);
    assert_eq!((&first, &first), (&second, &third));
}

#[test]
fn journals_hold_only_references_and_a_crash_of_all_nodes_loses_nothing() {
    let (mut rig, leader) = staging();
    let journal_bytes = |rig: &mut Rig| [0, 1, 2].map(|node| rig.cluster.node(node).metrics(0).journal.bytes);
    let before = journal_bytes(&mut rig);
    fill_replicated(&mut rig, leader, 0, 20);
    for (before, after) in before.into_iter().zip(journal_bytes(&mut rig)) {
        assert!(after - before < 10 * large(0).len() as u64, "{} journal bytes", after - before);
    }
    let published = rig.read(leader, 0);
    assert_eq!(published.len(), COMMITTED + 20);
    (0..3).for_each(|node| rig.cluster.kill(node));
    restart_together(&mut rig, &[0, 1, 2]);
    assert_eq!(rig.read(0, 0), published);
    assert_same_files(&mut rig, published.len());
}

#[test]
fn a_restarted_leader_replicates_what_it_had_staged() {
    let (mut rig, leader) = staging();
    let [other, _] = isolate_with_uncommitted(&mut rig, leader);
    rig.cluster.kill(leader);
    restart_together(&mut rig, &[leader, other]);
    let read = rig.read(leader, 0);
    assert_eq!(read.len(), COMMITTED + UNCOMMITTED);
    assert!(read[COMMITTED].starts_with("900."));
}

#[test]
fn replaced_entries_leave_the_files() {
    // With 250, the old leader is too far behind for the new one's log, and needs a snapshot transfer.
    for replacements in [0, 1, 10, 250] {
        let (mut rig, leader) = staging();
        let others = isolate_with_uncommitted(&mut rig, leader);
        rig.cluster.kill(leader);
        restart_together(&mut rig, &others);
        rig.cluster.advance(3_000);
        fill_replicated(&mut rig, others[0], 0, replacements);
        let expected = rig.read(others[0], 0);
        rig.restart(leader);
        assert_same_files(&mut rig, COMMITTED + replacements);
        rig.cluster.kill(leader);
        rig.restart(leader);
        assert_same_files(&mut rig, COMMITTED + replacements);
        assert_eq!(rig.read(leader, 0), expected);
    }
}

#[test]
fn a_staging_write_without_space_falls_back_to_the_journal() {
    let (mut rig, leader) = staging();
    (0..3).for_each(|node| rig.cluster.node(node).disk.fail_once("write", ".log", ENOSPC));
    fill_replicated(&mut rig, leader, 0, 4);
    assert_same_files(&mut rig, COMMITTED + 4);
    assert_eq!(rig.read(leader, 0).len(), COMMITTED + 4);
}

#[test]
fn frames_that_could_not_be_discarded_go_at_the_next_start() {
    let (mut rig, leader) = staging();
    let others = isolate_with_uncommitted(&mut rig, leader);
    rig.cluster.kill(leader);
    restart_together(&mut rig, &others);
    rig.cluster.advance(3_000);
    fill_replicated(&mut rig, others[0], 0, 10);
    let expected = rig.read(others[0], 0);
    rig.cluster.down(leader).0.fail("truncate", ".log", EIO);
    rig.restart(leader);
    rig.wait_for_sync(others[0]);
    rig.cluster.advance(3_000);
    assert_eq!(frames(&mut rig, leader).len(), COMMITTED + UNCOMMITTED);
    assert_eq!(rig.read(leader, 0), expected);

    rig.cluster.stop(leader);
    rig.cluster.down(leader).0.heal();
    rig.restart(leader);
    assert_same_files(&mut rig, expected.len());
}

#[test]
fn nothing_is_staged_while_the_marker_of_a_transfer_remains() {
    let (mut rig, leader) = staging();
    let [follower, third] = [1, 2].map(|step| (leader + step) % 3);
    rig.cluster.kill(follower);
    fill_replicated(&mut rig, leader, 0, 250);
    rig.cluster.advance(2_000);
    rig.cluster.restart(follower);
    rig.cluster.node(follower).hold_removal_of = Some("/copying");
    rig.cluster.until(|cluster| cluster.node(follower).held() > 0);
    rig.cluster.advance(1_000);
    let committed = frames(&mut rig, follower);

    rig.cluster.kill(third);
    rig.cluster.hold_links(follower);
    rig.cluster.node(leader).send(rig.connections[leader], &publish(rig.topic, 0), large(900));
    rig.cluster.run();
    assert_eq!(frames(&mut rig, leader).len(), committed.len() + 1);
    assert_eq!(frames(&mut rig, follower), committed, "a restart would take the frame for committed");
}

#[test]
fn the_stage_never_outgrows_what_the_journal_could_take_back() {
    let (mut rig, leader) = staging();
    isolate_with_uncommitted(&mut rig, leader);
    let fitting = rig.cluster.node(leader).config.journal.file_bytes as usize / 2 / large(0).len();
    for number in 0..fitting {
        rig.cluster.node(leader).send_and_run(rig.connections[leader], &publish(rig.topic, 0), large(number));
    }
    assert!((COMMITTED + UNCOMMITTED + 1..=COMMITTED + fitting).contains(&frames(&mut rig, leader).len()));
}

#[test]
fn a_repair_does_not_bring_back_entries_that_staged_frames_have_replaced() {
    let configs = (0..3).map(|number| {
        let mut config = member(number, 3, 2);
        config.journal.external_min_bytes = 10_000;
        config
    });
    let mut cluster = Cluster::of(configs.collect());
    cluster.until_ready();
    let mut rig = Rig::new(cluster, 8);
    rig.cluster.advance(2_000);
    let id = |partition| PartitionId { topic: rig.topic.into(), partition };
    let here: Vec<PartitionId> = (0..8).map(id).filter(|id| shard_of(*id, 2) == ShardId(1)).collect();
    let partition = here[0].partition;
    rig.publish(0, partition, "first");
    let leader = rig.leader(0, partition);
    let others = [1, 2].map(|step| (leader + step) % 3);
    others.into_iter().for_each(|other| rig.cluster.kill(other));
    for _ in 0..3 {
        let request = publish(rig.topic, partition);
        rig.cluster.node(leader).send_and_run(rig.connections[leader], &request, batch(&["uncommitted"]));
    }
    others.into_iter().for_each(|other| rig.cluster.cut(leader, other));
    others.into_iter().for_each(|other| rig.cluster.restart(other));
    rig.cluster.advance(5_000);
    others.into_iter().for_each(|other| rig.connections[other] = rig.cluster.node(other).connect(0));
    fill_replicated(&mut rig, others[0], partition, 2);
    let drain = proto::ChangeNode { node_id: leader as u32 + 1, intent: proto::NodeIntent::Drain as i32 };
    let _: proto::ChangeNodeOk =
        rig.cluster.ask(others[0], rig.connections[others[0]], &drain, bytes::Bytes::new()).unwrap();

    // The journal loses every write since the old leader has rejoined, and a later one proves that.
    let before = rig.cluster.node(leader).disk.copy();
    rig.cluster.node(leader).hold_upkeep = true;
    rig.cluster.heal();
    rig.wait_for_sync(others[0]);
    rig.cluster.advance(1_000);
    let after = rig.cluster.node(leader).disk.copy();
    rig.publish(others[0], here[1].partition, "later");
    rig.cluster.kill(leader);
    let (disk, config) = rig.cluster.down(leader);
    for path in before.files("shards/1/") {
        let [old, new, mut last] = [&before, &after, &*disk].map(|disk| disk.memory.file(&path).unwrap());
        (0..old.len()).filter(|at| old[*at] != new[*at]).for_each(|at| last[at] = old[at]);
        disk.memory.set_file(&path, last);
    }

    let repaired = repair(disk, config, ShardId(1), Scope::Only(here[0])).unwrap().partitions.remove(0);
    let kept = repaired.outcome.unwrap();
    assert_eq!(kept.cut.map(|cut| (cut.first.0, cut.last.0)), Some((1, 2)), "{kept:?}");
}
