//! On a device whose bandwidth is the limit, a small publish does not wait behind the backlog of bulk ones.

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_engine_testkit::{FaultyDisk, Node, batch, config, publish};
use lockgate_storage::disk::DiskError;
use lockgate_wire::{ConnectionId, proto};

const PARTITIONS: u32 = 100;
/// About 4 MB.
const BULK_IN_FLIGHT: usize = 250;

const BYTES_PER_MS: usize = 125_000;

/// A throttled volume: a request takes at least 1 ms, and waits for an allowance that accrues meanwhile.
fn device_ms(allowance: &mut usize, bytes: usize) -> u64 {
    let ms = bytes.saturating_sub(*allowance).div_ceil(BYTES_PER_MS).max(1);
    *allowance = (*allowance + ms * BYTES_PER_MS - bytes).min(10 * BYTES_PER_MS);
    ms as u64
}

/// Returns the longest wait of a small publish, and the bulk publishes, in the last of three seconds.
fn measure(is_paced: bool) -> (u64, usize) {
    let mut config = config(1);
    config.journal.is_paced = is_paced;
    let mut node = Node::start(FaultyDisk::default(), config);
    let [bulk, small] = [(); 2].map(|()| node.connect(0));
    let topic = node.create_topic(bulk, "bulk", PARTITIONS, &[("retention_bytes", "1MiB"), ("segment_bytes", "1MiB")]);
    let lone = node.create_topic(small, "lone", 1, &[]);
    let payload = batch(&[&"x".repeat(16_000)]);
    let start = node.now.mono;
    let mut in_flight = VecDeque::new();
    let mut sent = 0;
    let mut waiting = None;
    let mut longest_ms = 0;
    let mut acknowledged = 0;
    let mut purges = Vec::new();
    let mut allowance = 0;
    node.hold_journal = true;
    while node.now.mono.ms_since(start) < 3_000 {
        while in_flight.len() < BULK_IN_FLIGHT {
            sent += 1;
            in_flight.push_back(node.send(bulk, &publish(topic, sent % PARTITIONS), payload.clone()));
        }
        node.run();
        let (id, since) =
            *waiting.get_or_insert_with(|| (node.send(small, &publish(lone, 0), batch(&["a"])), node.now.mono));
        // A purge takes the partition's waiting publishes with it, beyond the credit. It must not fail for that.
        if node.now.mono.ms_since(start) < 1_500 {
            let purge = proto::Purge { topic_id: topic, partition: sent % PARTITIONS, before: Some(0) };
            purges.push(node.send(small, &purge, Bytes::new()));
        }
        node.finish_journal_write(|bytes| device_ms(&mut allowance, bytes));
        purges.retain(|id| node.answer(small, *id).map(Result::unwrap).is_none());
        in_flight.retain(|id| node.answer(bulk, *id).map(Result::unwrap).is_none());
        let has_response = node.answer(small, id).map(Result::unwrap).is_some();
        waiting.take_if(|_| has_response);
        if node.now.mono.ms_since(start) >= 2_000 {
            longest_ms = longest_ms.max(node.now.mono.ms_since(since));
            acknowledged += BULK_IN_FLIGHT - in_flight.len();
        }
    }
    (longest_ms, acknowledged)
}

#[test]
fn a_small_publish_waits_for_one_short_write() {
    let [(unpaced_ms, unpaced), (paced_ms, paced)] = [false, true].map(measure);
    assert!(unpaced_ms >= 25 && paced_ms <= 10, "{unpaced_ms} ms and {paced_ms} ms");
    assert!(10 * paced >= 9 * unpaced, "{paced} publishes against {unpaced}");
}

/// Publishes this many bytes to each of two partitions, in two rounds, once the volume counts as the limit.
fn publish_twice_on_a_busy_volume(bytes: usize) -> (Node, ConnectionId, [u64; 2]) {
    let mut config = config(1);
    config.journal.is_paced = true;
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    let topic = node.create_topic(client, "bulk", 2, &[]);
    let payload = batch(&[&"x".repeat(bytes)]);
    node.hold_journal = true;
    for _ in 0..12 {
        node.send_and_run(client, &publish(topic, 0), payload.clone());
        node.finish_journal_write(|_| 100);
    }
    let ids = [0, 1].map(|partition| node.send_and_run(client, &publish(topic, partition), payload.clone()));
    (node, client, ids)
}

#[test]
fn only_a_large_write_takes_a_sync_beside_another() {
    assert_eq!([70_000, 270_000].map(|bytes| publish_twice_on_a_busy_volume(bytes).0.held()), [1, 2]);
}

#[test]
fn a_write_that_ends_early_is_acknowledged_only_if_the_earlier_one_succeeds() {
    for fails in [false, true] {
        let (mut node, client, ids) = publish_twice_on_a_busy_volume(270_000);
        assert_eq!(node.held(), 2);
        node.finish_held_write(1, |_| 1);
        assert!(ids.iter().all(|id| node.answer(client, *id).is_none()));
        if fails {
            node.disk.fail_once("write", "journal/", DiskError::EROFS);
        }
        node.release();
        assert_eq!(ids.map(|id| node.answer(client, id).unwrap().is_err()), [fails; 2]);
    }
}

#[test]
fn a_small_publish_overtakes_a_bulk_write_and_survives_a_crash() {
    for fails in [false, true] {
        let mut config = config(1);
        config.journal.is_paced = true;
        let mut node = Node::start(FaultyDisk::default(), config);
        let client = node.connect(0);
        let topic = node.create_topic(client, "mixed", 2, &[]);
        if fails {
            node.disk.fail("sync", "express", DiskError::EROFS);
        }
        node.hold_journal = true;
        node.send_and_run(client, &publish(topic, 0), batch(&[&"x".repeat(70_000)]));
        let ids = [0, 1, 1].map(|partition| node.send_and_run(client, &publish(topic, partition), batch(&["a"])));
        assert_eq!(ids.map(|id| node.answer(client, id).map(Result::unwrap).is_some()), [false, !fails, !fails]);
        if fails {
            node.release();
        }
        let mut node = node.crash().crash();
        let client = node.connect(0);
        let counts = [0, 1].map(|partition| node.read_all(client, topic, partition, 0).len());
        assert_eq!(counts, [if fails { 2 } else { 0 }, 2]);
    }
}

#[test]
fn bulk_publishes_wait_for_a_slow_checkpoint_instead_of_filling_the_journal() {
    let mut config = config(1);
    config.journal.max_bytes = 4 * config.journal.file_bytes;
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    let topic = node.create_topic(client, "mixed", 2, &[]);
    node.hold_upkeep = true;
    let ids = [(); 20].map(|()| {
        node.advance(25);
        node.send_and_run(client, &publish(topic, 0), batch(&[&"x".repeat(450_000)]))
    });
    node.publish(client, topic, 1, batch(&["small"])).unwrap();
    node.release();
    node.advance(3_000);
    ids.into_iter().for_each(|id| drop(node.answer(client, id).unwrap().unwrap()));
}
