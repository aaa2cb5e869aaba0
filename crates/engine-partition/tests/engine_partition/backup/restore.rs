//! Restores of streams and caches, and their interruption.

use lockgate_backup::format::{PointName, Root};
use lockgate_engine_testkit::{batch, numbered_batch};
use lockgate_wire::ProducerId;
use lockgate_wire::batch::Producer;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheStatus};
use prost::Message;

use super::*;

#[test]
fn a_cluster_of_another_size_gets_offsets_timestamps_and_cursors() {
    for (from, to, replicas) in [(Layout::Standalone, Layout::Direct, 3), (Layout::Direct, Layout::Standalone, 1)] {
        let mut brokers = with_orders(from, &[], 30);
        brokers.advance(5_000);
        brokers.fill(ORDERS, 30..70);
        brokers.purge_before(ORDERS, 7);
        let topic_id = brokers.topology("orders").topic_id;
        let commit = proto::CommitCursor {
            topic_id,
            partition: 0,
            name: "reader".into(),
            offset: 12,
            force: false,
            after_epoch: 0,
        };
        let _: proto::CommitCursorOk = brokers.call(ORDERS, &commit).unwrap();
        let expected = brokers.fetch_all(ORDERS);
        assert_eq!(offsets(&expected), Vec::from_iter(7..70));
        let point = brokers.back_up();
        brokers.fill(ORDERS, 70..75);

        let mut brokers = brokers.successor(to);
        let status = brokers.restore_point("");
        assert_eq!((&status.point, status.restored_bytes), (&point, status.bytes));
        assert!(status.notes.concat().contains("replicas changed"), "{status:?}");
        assert_eq!(brokers.first_partition("orders").replica_nodes.len(), replicas);
        let get = proto::GetCursor { topic_id: brokers.topology("orders").topic_id, partition: 0, name: commit.name };
        for _ in 0..2 {
            assert_eq!(brokers.bounds(ORDERS), 7..70);
            assert!(brokers.fetch_all(ORDERS) == expected);
            assert_eq!(brokers.call::<_, proto::GetCursorOk>(ORDERS, &get).unwrap().offset, Some(12));
            brokers.crash_all(0);
        }
        brokers.assert_idle();
    }
}

#[test]
fn a_log_may_start_above_32_bits() {
    const START: u64 = (3 << 32) + 5;
    let mut brokers = with_orders(Layout::Standalone, &[], 0);
    let point = brokers.back_up();
    // No test can publish that many records, so the point of an empty log is edited.
    let key = brokers.cluster.store.keys().into_iter().find(|key| PointName::parse(key).is_some()).unwrap();
    let mut root = Root::read(brokers.cluster.store.state().memory.get(&key).unwrap()).unwrap();
    root.parts.iter_mut().for_each(|part| (part.start, part.end) = (START, START));
    brokers.cluster.store.state().memory.objects.get_mut(&key).unwrap().0 = root.encode_to_vec().into();

    let mut brokers = brokers.successor(Layout::Direct);
    brokers.restore_point(&point);
    assert_eq!(brokers.bounds(ORDERS), START..START);
    brokers.fill(ORDERS, 0..3);
    let expected = brokers.fetch_all(ORDERS);
    assert_eq!(offsets(&expected), Vec::from_iter(START..START + 3));
    let mut brokers = brokers.restored_into(Layout::Standalone);
    brokers.restart_gracefully();
    assert_eq!(brokers.bounds(ORDERS), START..START + 3);
    assert!(brokers.fetch_all(ORDERS) == expected);
}

#[test]
fn a_key_that_compaction_has_deleted_stays_deleted() {
    let keyed = |key: &'static str, value: Option<&'static str>| Record {
        key: Some(key.into()),
        value: value.map(Bytes::from),
        timestamp_ms: TIMESTAMP_MS,
        ..Record::default()
    };
    let compact =
        [("cleanup", "compact"), ("segment_ms", "1s"), ("delete_retention_ms", "1s"), ("min_dirty_ratio", "0")];
    let mut brokers = with_orders(Layout::Standalone, &compact, 0);
    brokers.put_records(ORDERS, [keyed("a", Some("1")), keyed("b", Some("1"))]);
    brokers.back_up();
    brokers.put_records(ORDERS, [keyed("a", None), keyed("b", Some("2"))]);
    // Long enough to drop the tombstone, which the store does not have yet.
    brokers.advance(60_000);

    let mut brokers = brokers.restored_into(Layout::Direct);
    let last = |brokers: &mut Brokers, key: &[u8]| {
        let mut records = brokers.fetch_all(ORDERS).into_iter().map(|(.., record)| record);
        records.rfind(|record| record.key.as_deref() == Some(key)).and_then(|record| record.value)
    };
    assert_eq!((last(&mut brokers, b"a"), last(&mut brokers, b"b")), (None, Some(Bytes::from("2"))));
    brokers.back_up();
    brokers.eventually(|brokers| offsets(&brokers.fetch_all(ORDERS)) == [3]);
}

#[test]
fn a_cache_keeps_its_versions_and_a_value_larger_than_a_chunk() {
    let run = |brokers: &mut Brokers, action: CacheAction, key: &'static str, value: Bytes| {
        let op = CacheOp { value, return_value: action == CacheAction::Get, ..CacheOp::new(action, key.into()) };
        let request =
            proto::Cache { topic_id: brokers.topology("cache").topic_id, ops: vec![op], ..Default::default() };
        brokers.call::<_, proto::CacheOk>(("cache", 0), &request).unwrap().results.remove(0)
    };
    let mut brokers = with_store(Layout::Standalone);
    brokers.create("cache", TopicKind::Cache, 1, &[]);
    let large: Bytes = (0..900_000_u32).map(|at| (at % 251) as u8).collect();
    let entries = [("large", large), ("small", Bytes::from("value"))];
    let versions = entries.clone().map(|(key, value)| run(&mut brokers, CacheAction::Put, key, value).version);
    run(&mut brokers, CacheAction::Put, "deleted", Bytes::from("value"));
    run(&mut brokers, CacheAction::Delete, "deleted", Bytes::new());

    let mut brokers = brokers.restored_into(Layout::Direct);
    brokers.fail_over(("cache", 0));
    for ((key, value), version) in entries.into_iter().zip(versions) {
        let found = run(&mut brokers, CacheAction::Get, key, Bytes::new());
        assert!(found.value == value && found.version == version, "{key}");
    }
    assert_eq!(run(&mut brokers, CacheAction::Get, "deleted", Bytes::new()).status(), CacheStatus::NotFound);
    assert!(run(&mut brokers, CacheAction::Put, "small", Bytes::from("next")).version > versions[1]);
}

#[test]
fn an_expanded_topic_keeps_its_fences_and_takes_publishes() {
    let mut brokers = with_orders(Layout::Direct, &[], 5);
    let expand = proto::AddPartitions { name: "orders".into(), partitions: 2, ..Default::default() };
    let _: proto::AddPartitionsOk = brokers.manage(&expand).unwrap();
    brokers.eventually(|brokers| brokers.topology("orders").growths.iter().any(|growth| growth.fences == [5]));
    brokers.fill(ORDERS, 5..8);
    brokers.fill(("orders", 1), 0..2);
    let before = brokers.topology("orders");

    let mut brokers = brokers.restored_into(Layout::Standalone);
    let after = brokers.topology("orders");
    assert_eq!((after.partitioning_version, after.growths), (before.partitioning_version, before.growths));
    for (partition, end) in [(0, 8), (1, 2)] {
        brokers.fill(("orders", partition), end..end + 1);
        assert_eq!(offsets(&brokers.fetch_all(("orders", partition))), Vec::from_iter(0..=end));
    }
}

#[test]
fn a_new_producer_is_not_taken_for_one_of_the_source() {
    // Both clusters issue the same producer ids.
    let publish_twice = |brokers: &mut Brokers| {
        let id = brokers.manage::<_, proto::InitProducerOk>(&proto::InitProducer {}).unwrap().producer_id;
        let batch = numbered_batch(&["a"], Some(Producer { id: ProducerId(id), epoch: 0, base_sequence: 0 }));
        let request = publish(brokers.topology("orders").topic_id, 0);
        [(); 2].map(|()| {
            let ok: proto::PublishOk = brokers.call_with(ORDERS, &request, batch.clone()).unwrap().message().unwrap();
            (ok.base_offset, ok.duplicate)
        })
    };
    for has_restarted in [false, true] {
        let mut brokers = with_orders(Layout::Standalone, &[], 0);
        assert_eq!(publish_twice(&mut brokers), [(0, false), (0, true)]);
        let mut brokers = brokers.restored_into(Layout::Standalone);
        if has_restarted {
            brokers.crash_all(0);
        }
        assert_eq!(publish_twice(&mut brokers), [(1, false), (1, true)]);
    }
}

#[test]
fn one_topic_is_restored_under_a_new_name_or_after_its_deletion() {
    let mut brokers = with_orders(Layout::Gateway, &[], 10);
    let expected = brokers.fetch_all(ORDERS);
    brokers.back_up();
    brokers.fill(ORDERS, 10..12);
    assert_eq!(brokers.restore_topic("orders", "").unwrap_err().kind, ErrorKind::TopicExists);
    assert_eq!(brokers.run_job(&job(BackupAction::Restore)).unwrap_err().kind, ErrorKind::InvalidRequest);

    brokers.restore_topic("orders", "copy").unwrap();
    assert!(brokers.fetch_all(("copy", 0)) == expected);
    assert_eq!(brokers.bounds(ORDERS), 0..12);

    let _: proto::DeleteTopicOk = brokers.manage(&proto::DeleteTopic { name: "orders".into() }).unwrap();
    let point = brokers.back_up();
    brokers.assert_intact(&point);
    brokers.restore_topic("orders", "").unwrap();
    assert!(brokers.fetch_all(ORDERS) == expected);
}

#[test]
fn a_restore_from_another_url_only_reads_it() {
    let mut source = with_orders(Layout::Standalone, &[], 10);
    let expected = source.fetch_all(ORDERS);
    source.back_up();
    let keys = source.cluster.store.keys();
    let mut brokers = Brokers::new(Layout::Direct);
    brokers.cluster.store.state().source = Some(source.cluster.store.clone());
    brokers.run_job(&proto::Backup { from: "file:///source".into(), ..job(BackupAction::Restore) }).unwrap();
    brokers.await_restore();
    assert!(brokers.fetch_all(ORDERS) == expected);
    assert_eq!(source.cluster.store.keys(), keys);
    assert_eq!(brokers.cluster.store.state().requests, 0);
}

/// A restore that waits for the object in the middle of its log, and the records that it should end with.
fn stalled_restore(layout: Layout) -> (Brokers, Vec<Stored>) {
    let mut source = with_orders(Layout::Standalone, &[], 40);
    let expected = source.fetch_all(ORDERS);
    source.back_up();
    let mut brokers = source.successor(layout);
    brokers.cluster.store.state().frozen_keys = Some("-20-21-");
    brokers.run_job(&job(BackupAction::Restore)).unwrap();
    brokers.eventually(|brokers| brokers.backup_status().restore.unwrap().restored_bytes > 10 * VALUE_BYTES as u64);
    brokers.advance(1_000);
    assert!(!brokers.backup_status().restore.unwrap().is_done);
    (brokers, expected)
}

#[test]
fn a_restore_continues_after_a_restart_or_a_leader_change() {
    type Interrupt = fn(&mut Brokers);
    let interruptions: [(Layout, Interrupt); 5] = [
        (Layout::Standalone, |brokers| brokers.crash_all(0)),
        (Layout::Standalone, |brokers| brokers.restart_gracefully()),
        (Layout::Direct, |brokers| brokers.crash_all(0)),
        (Layout::Direct, |brokers| {
            let leader = brokers.first_partition("orders").leader_node;
            brokers.kill(leader as usize - 1);
        }),
        (Layout::Direct, |brokers| {
            let client = brokers.connect_to(0);
            let leader = brokers.cluster.catalogs_leader(0, client.connection);
            brokers.kill(leader);
        }),
    ];
    for (layout, interrupt) in interruptions {
        let (mut brokers, expected) = stalled_restore(layout);
        interrupt(&mut brokers);
        brokers.advance(5_000);
        brokers.cluster.store.state().frozen_keys = None;
        brokers.await_restore();
        assert!(brokers.fetch_all(ORDERS) == expected);
    }
}

#[test]
fn clients_are_told_to_retry_during_a_restore() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let (mut brokers, expected) = stalled_restore(layout);
        let described: proto::DescribeTopicOk =
            brokers.manage(&proto::DescribeTopic { name: "orders".into() }).unwrap();
        assert!(described.partitions[0].error.as_ref().is_some_and(|error| error.message.contains("being restored")));
        let topic_id = described.topic_id;
        let client = brokers.connect_to(0);
        let results = [
            brokers.request(&client, &proto::Topology { topics: vec!["orders".into()] }, Bytes::new()),
            brokers.request(&client, &publish(topic_id, 0), batch(&["early"])),
            brokers.request(&client, &proto::Fetch { topic_id, ..Default::default() }, Bytes::new()),
        ];
        assert_eq!(results.map(|result| result.map(drop).unwrap_err().kind), [ErrorKind::Recovering; 3]);
        brokers.cluster.store.state().frozen_keys = None;
        brokers.await_restore();
        assert!(brokers.fetch_all(ORDERS) == expected);
    }
}

#[test]
fn cancelling_deletes_the_unfinished_topic_and_allows_another_restore() {
    let (mut brokers, expected) = stalled_restore(Layout::Direct);
    brokers.run_job(&job(BackupAction::Cancel)).unwrap();
    let status = brokers.backup_status();
    assert!(status.held == 0 && status.restore.as_ref().is_some_and(|one| one.is_done && one.has_failed), "{status:?}");
    assert!(brokers.topology("orders").error.is_some());
    brokers.cluster.store.state().frozen_keys = None;
    brokers.restore_point("");
    assert!(brokers.fetch_all(ORDERS) == expected);
    brokers.assert_idle();
}
