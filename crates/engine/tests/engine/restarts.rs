//! Nodes that are restarted one after the other: who leads afterwards, and what a wrong clock of one of them does to the others.

use bytes::Bytes;
use lockgate_engine::limits::RETURN_LEAD_MS;
use lockgate_engine_testkit::fixtures::preferred;
use lockgate_engine_testkit::{Cluster, Rig, batch};
use lockgate_wire::proto;

use crate::cluster::make_unknown;

#[test]
fn a_lead_returns_to_its_node_when_that_has_been_back_for_a_while_and_not_before() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    rig.publish(0, 0, "first");
    let own = preferred(&mut rig);
    let other = (own + 1) % 3;
    rig.cluster.stop(own);
    rig.publish(other, 0, "second");
    rig.restart(own);
    rig.wait_for_sync(other);
    rig.cluster.advance(RETURN_LEAD_MS / 2);
    assert_ne!(rig.leader(other, 0), own, "it may go again");
    rig.cluster.advance(2 * RETURN_LEAD_MS);
    assert_eq!(rig.leader(other, 0), own);
    rig.publish(other, 0, "third");
    assert_eq!(rig.read(other, 0), ["first", "second", "third"]);
}

#[test]
fn a_leader_whose_clock_was_wrong_from_its_start_makes_nothing_old_on_other_nodes() {
    const MONTH_MS: i64 = 30 * 24 * 3_600_000;
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let set = [("segment_bytes".to_owned(), "1MiB".to_owned())].into();
    let alter = proto::AlterTopic { name: "orders".into(), set, ..Default::default() };
    let _: proto::AlterTopicOk = rig.cluster.ask(0, rig.connections[0], &alter, Bytes::new()).unwrap();
    // More than a segment has.
    (0..8).for_each(|number| rig.publish(0, 0, &format!("{number}{}", "v".repeat(200_000))));
    rig.cluster.advance(5_000);

    let own = preferred(&mut rig);
    rig.cluster.kill(own);
    rig.cluster.wrong_clock = Some((own, MONTH_MS));
    rig.restart(own);
    rig.wait_for_sync((own + 1) % 3);
    let before = rig.leader((own + 1) % 3, 0);
    let other = 3 - own - before;
    rig.cluster.kill(before);
    rig.publish(other, 0, "8");
    assert_eq!(rig.leader(other, 0), own, "of two that have the same it stands first");
    rig.restart(before);
    rig.wait_for_sync(other);
    rig.cluster.advance(5_000);

    rig.cluster.kill(own);
    let records = rig.read(other, 0);
    assert!(records.iter().map(|value| &value[..1]).eq((0..9).map(|number| number.to_string())), "{}", records.len());
}

#[test]
fn a_node_that_starts_with_its_clock_ahead_of_the_others_expires_nothing() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    alter(&mut rig, 0, "retention_ms", "10m");
    rig.publish(0, 0, "first");
    rig.cluster.advance(5_000);
    rig.cluster.kill(2);
    rig.cluster.wrong_clock = Some((2, 20 * 60_000));
    rig.restart(2);
    rig.cluster.advance(30_000);
    let expired = |rig: &mut Rig| rig.cluster.node(2).metrics(0).logs.segments_expired;
    assert_eq!(expired(&mut rig), 0);
    rig.cluster.advance(10 * 60_000);
    assert_eq!(expired(&mut rig), 1);
}

#[test]
fn retention_resumes_once_the_slow_clock_of_the_only_peer_is_corrected() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    alter(&mut rig, 0, "retention_ms", "10m");
    rig.publish(0, 0, "first");
    rig.cluster.advance(5_000);
    rig.cluster.kill(2);
    rig.cluster.wrong_clock = Some((2, -60 * 60_000));
    rig.restart(2);
    rig.cluster.advance(5_000);
    rig.cluster.kill(1);
    rig.cluster.wrong_clock = None;
    rig.cluster.advance(11 * 60_000);
    assert_eq!(rig.cluster.node(0).metrics(0).logs.segments_expired, 1);
}

/// Changes a setting of the topic by way of a node, which knows of it then.
fn alter(rig: &mut Rig, by: usize, name: &str, value: &str) {
    let set = [(name.to_owned(), value.to_owned())].into();
    let alter = proto::AlterTopic { name: "orders".into(), set, ..Default::default() };
    let _: proto::AlterTopicOk = rig.cluster.ask(by, rig.connections[by], &alter, Bytes::new()).unwrap();
}

/// How long the topic keeps its records from now on.
fn retain(rig: &mut Rig, retention: &str) {
    alter(rig, 0, "retention_ms", retention);
}

#[test]
fn a_start_removes_nothing_by_a_retention_that_was_made_longer_before_it() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    retain(&mut rig, "10s");
    // Its stop writes the catalog down, and its death does not.
    rig.cluster.stop(2);
    rig.restart(2);
    retain(&mut rig, "1d");
    rig.publish(0, 0, "first");
    rig.cluster.advance(30_000);
    rig.cluster.kill(2);
    [0, 1].into_iter().for_each(|other| rig.cluster.cut(2, other));
    rig.restart(2);
    rig.cluster.advance(5_000);
    assert_eq!(rig.cluster.node(2).disk.files(".log").len(), 1, "nobody has told it yet what holds");

    rig.cluster.heal();
    retain(&mut rig, "10s");
    rig.cluster.until(|cluster| cluster.node(2).disk.files(".log").is_empty());
}

#[test]
fn a_node_that_cannot_read_that_a_topic_keeps_its_records_for_longer_removes_none() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    retain(&mut rig, "10s");
    let leader = rig.cluster.catalogs_leader(0, rig.connections[0]);
    let [old, other] = [1, 2].map(|step| (leader + step) % 3);
    // Its stop writes the catalog down, and its death does not.
    rig.cluster.stop(old);
    rig.restart(old);
    rig.cluster.advance(2_000);
    rig.cluster.change_on_the_way(leader, Some(old), make_unknown);
    alter(&mut rig, leader, "retention_ms", "1d");
    rig.publish(leader, 0, "first");
    rig.cluster.advance(30_000);
    assert_eq!(rig.cluster.node(old).disk.files(".log").len(), 1, "others go by what it cannot read");

    // Nor does its next start, which nobody tells anything.
    rig.cluster.kill(old);
    [leader, other].into_iter().for_each(|node| rig.cluster.cut(old, node));
    rig.restart(old);
    rig.cluster.advance(5_000);
    assert_eq!(rig.cluster.node(old).disk.files(".log").len(), 1, "its log has a command that it cannot read");
}

#[test]
fn every_replica_removes_what_is_old_while_new_records_come() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    retain(&mut rig, "60s");
    for _ in 0..14 {
        rig.publish(0, 0, "another");
        rig.cluster.advance(10_000);
    }
    for node in 0..3 {
        let files = rig.cluster.node(node).disk.files(".log");
        assert!(!files.is_empty() && files.iter().all(|file| !file.ends_with(&format!("/{:020}.log", 0))), "{files:?}");
    }
}

#[test]
fn a_start_syncs_what_may_have_become_always_before_it_until_that_is_known() {
    let mut rig = Rig::with_replicas(Cluster::new(3, 2), 1, 1);
    let own = rig.leader(0, 0);
    let others = [1, 2].map(|step| (own + step) % 3);
    alter(&mut rig, own, "fsync", "interval(60s)");
    let mut expected = Vec::new();
    for becomes_always in [false, true] {
        // Its stop writes the catalog down, and its death does not.
        rig.cluster.stop(own);
        rig.restart(own);
        if becomes_always {
            alter(&mut rig, own, "fsync", "always");
        } else {
            rig.cluster.create_topic(own, rig.connections[own], "others", 1);
        }
        let newest = rig.cluster.node(own).metrics(0).view_version;
        rig.cluster.kill(own);
        others.into_iter().for_each(|other| rig.cluster.cut(own, other));
        rig.restart(own);
        assert!(rig.cluster.node(own).metrics(0).view_version < newest, "nobody has told it yet what holds");
        publish(&mut rig, own, &mut expected);
        rig.cluster.kill(own);
        rig.cluster.down(own).0.lose_unsynced();
        rig.restart(own);
        let connection = rig.connections[own];
        let topic = rig.topic;
        assert_eq!(rig.cluster.node(own).read_all(connection, topic, 0, 0), expected);

        rig.cluster.heal();
        rig.cluster.advance(5_000);
        publish(&mut rig, own, &mut expected);
        let buffered = [0, 1].map(|shard| rig.cluster.node(own).metrics(shard).journals.buffered.records);
        assert_eq!(buffered == [0, 0], becomes_always, "{buffered:?}");
    }
}

/// Publishes one more record to the node that has the topic's only partition.
fn publish(rig: &mut Rig, own: usize, expected: &mut Vec<(u64, String)>) {
    let connection = rig.connections[own];
    let topic = rig.topic;
    let offset = expected.len() as u64;
    let value = format!("record {offset}");
    let told = rig.cluster.node(own).publish(connection, topic, 0, batch(&[&value])).unwrap();
    assert_eq!(told.base_offset, offset);
    expected.push((offset, value));
}
