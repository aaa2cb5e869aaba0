//! A journal that fails, and a disk that is full: what was not durable is not answered, what was is still read.

use lockgate_engine::Input;
use lockgate_engine::limits::JOURNAL_STALL_MS;
use lockgate_engine_testkit::{Cluster, FaultyDisk, Node, Rig, batch, config, member, publish, publish_at};
use lockgate_storage::disk::DiskError;
use lockgate_storage::reserve::ReserveStatus;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, Ack};
use lockgate_wire::{ConnectionId, ErrorKind};

const EIO: i32 = 5;

#[test]
fn after_a_failed_sync_what_was_under_way_is_unknown_what_is_new_refused_and_reads_go_on() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 2, &[]);
    for i in 0..5 {
        node.publish(c, topic, 0, batch(&[&i.to_string()])).unwrap();
    }
    let name = "c".to_string();
    let commit = proto::CommitCursor {
        topic_id: topic,
        partition: 0,
        name: name.clone(),
        offset: 3,
        force: false,
        after_epoch: 0,
    };
    let _: proto::CommitCursorOk = node.ask(c, &commit);
    node.subscribe(c, 1, (topic, 1), At::Latest(true), 1 << 20).unwrap();
    node.hold_journal = true;
    let in_flight: Vec<u64> = [Ack::Quorum, Ack::Leader]
        .into_iter()
        .map(|ack| node.send_and_run(c, &publish_at(topic, 0, ack), batch(&["lost"])))
        .collect();
    let behind = node.send_and_run(c, &publish(topic, 0), batch(&["waits"]));
    node.disk.fail("sync", "0/journal/", EIO);
    node.release();
    let error = node.answer(c, in_flight[0]).unwrap().unwrap_err();
    assert_eq!(
        (error.kind, error.kind.code(), error.advice()),
        (ErrorKind::OutcomeUnknown, 504, proto::Advice::Unknown)
    );
    let others = [in_flight[1], behind].map(|id| node.answer(c, id).unwrap().unwrap_err());
    assert!(others.iter().all(|error| matches!(error.kind.code(), 503 | 504)), "{others:?}");
    node.disk.heal();
    // A sync that succeeds now proves nothing.
    let error = node.publish(c, topic, 1, batch(&["new"])).unwrap_err();
    assert_eq!((error.kind, error.kind.code()), (ErrorKind::StorageFailed, 503));
    assert_eq!(node.try_ask::<_, proto::CommitCursorOk>(c, &commit).unwrap_err().kind, ErrorKind::StorageFailed);
    assert_eq!(node.read_all(c, topic, 0, 0).len(), 5);
    node.subscribe(c, 2, (topic, 0), At::Offset(2), 1 << 20).unwrap();
    assert_eq!(node.delivered(c).len(), 3);
    let cursor: proto::GetCursorOk = node.ask(c, &proto::GetCursor { topic_id: topic, partition: 0, name });
    assert_eq!(cursor.offset, Some(3));
    let error =
        node.try_ask::<_, proto::CreateTopicOk>(c, &proto::CreateTopic { name: "x".into(), ..Default::default() });
    assert_eq!(error.unwrap_err().kind.code(), 503);
    assert_eq!(node.metrics(0).journals.poisoned, 1);
    assert!(
        node.logs.iter().any(|line| line.contains("made to fail") && line.contains("restarted")),
        "{:?}",
        node.logs
    );
    node.advance(10_000);
    node.assert_idle();
    let mut node = node.restart();
    let c = node.connect(0);
    let read = node.read_all(c, topic, 0, 0);
    assert!(read.len() >= 5 && read[..5].iter().enumerate().all(|(i, (_, value))| *value == i.to_string()));
    node.publish(c, topic, 0, batch(&["again"])).unwrap();
}

#[test]
fn one_shards_failed_journal_leaves_the_other_shards_alone() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 8, &[]);
    node.disk.fail("sync", "shards/1/journal/", EIO);
    let mut served = 0;
    for partition in 0..8 {
        match node.publish(c, topic, partition, batch(&["a"])) {
            Ok(_) => served += 1,
            Err(error) => assert!(matches!(error.kind.code(), 503 | 504), "{error}"),
        }
    }
    assert!((1..8).contains(&served));
    assert_eq!((node.metrics(0).journals.poisoned, node.metrics(1).journals.poisoned), (0, 1));
    // Topics can still be made: the failed shard says that it has taken them, and serves none of its partitions.
    let more = node.create_topic(c, "more", 8, &[]);
    let answers: Vec<bool> = (0..8).map(|p| node.publish(c, more, p, batch(&["a"])).is_ok()).collect();
    assert!(answers.contains(&true) && answers.contains(&false));
    node.assert_idle();
}

/// A node with small journal files whose next one finds no room, and a topic.
fn with_full_disk() -> (Node, ConnectionId, u64) {
    let mut config = config(1);
    config.journal.file_bytes = 1 << 20;
    config.journal.max_write_bytes = 512 << 10;
    config.journal.external_min_bytes = 256 << 10;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[("max_batch_bytes", "300KiB")]);
    node.create_topic(c, "other", 1, &[("max_batch_bytes", "300KiB")]);
    node.disk.fail("grow", "journal/", DiskError::ENOSPC);
    (node, c, topic)
}

#[test]
fn without_room_for_the_next_journal_file_publishes_get_507_and_resume_by_themselves() {
    let (mut node, c, topic) = with_full_disk();
    // Otherwise a checkpoint would free a journal file.
    node.disk.fail("grow", "", DiskError::ENOSPC);
    let value = "x".repeat(250_000);
    let mut taken = 0;
    let refused = loop {
        match node.publish(c, topic, 0, batch(&[&value])) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 20);
    };
    assert_eq!(
        (refused.kind, refused.kind.code(), refused.advice()),
        (ErrorKind::StorageFull, 507, proto::Advice::Retry)
    );
    node.advance(5_000);
    assert_eq!(node.publish(c, topic, 0, batch(&["x"])).unwrap_err().kind, ErrorKind::StorageFull);
    assert_eq!(node.read_all(c, topic, 0, 0).len(), taken, "reads go on");
    // So do cursors and deletions, in what is left of the journal's file; a new topic does not.
    let commit = proto::CommitCursor {
        topic_id: topic,
        partition: 0,
        name: "billing".into(),
        offset: 1,
        force: false,
        after_epoch: 0,
    };
    let _: proto::CommitCursorOk = node.ask(c, &commit);
    // However many cursors there are, deletions are left some of it.
    let refused = (0..1_000).find_map(|_| node.try_ask::<_, proto::CommitCursorOk>(c, &commit).err());
    assert_eq!(refused.map(|error| error.kind), Some(ErrorKind::StorageFull));
    let settings = [("max_batch_bytes".to_owned(), "300KiB".to_owned())].into();
    let create = proto::CreateTopic { name: "more".into(), partitions: 1, settings, ..Default::default() };
    assert_eq!(node.try_ask::<_, proto::CreateTopicOk>(c, &create).unwrap_err().kind, ErrorKind::StorageFull);
    let _: proto::DeleteTopicOk = node.ask(c, &proto::DeleteTopic { name: "other".into() });
    node.disk.heal();
    node.advance(2_000);
    assert_eq!(node.publish(c, topic, 0, batch(&["x"])).unwrap().base_offset, taken as u64);
    assert_eq!(node.metrics(0).journals.poisoned, 0);
    node.assert_idle();
    let mut node = node.crash();
    let c = node.connect(0);
    assert_eq!(node.read_all(c, topic, 0, 0).len(), taken + 1);
}

#[test]
fn a_journal_file_from_the_reserve_is_not_reported_as_free_space() {
    let (mut node, c, topic) = with_full_disk();
    let has_logged = |node: &Node, words: &str| node.logs.iter().any(|line| line.contains(words));
    let value = "x".repeat(250_000);
    while !has_logged(&node, "cannot create the next journal file") {
        node.publish(c, topic, 0, batch(&[&value])).unwrap();
    }
    node.disk.heal();
    node.advance(2_000);
    for _ in 0..8 {
        node.publish(c, topic, 0, batch(&[&value])).unwrap();
    }
    // The second measurement with the reserve intact also finds the watermarks clear.
    for (is_short, has_space) in [(true, false), (false, false), (false, true)] {
        let reserve = ReserveStatus { held_bytes: 0, is_short };
        node.input(0, Input::DiskSpace { capacity_bytes: 1 << 30, free_bytes: 1 << 29, reserve });
        node.advance(10);
        assert_eq!(has_logged(&node, "next journal file is available again"), has_space, "{:#?}", node.logs);
    }
}

#[test]
fn a_deleted_topic_gives_its_room_back_though_the_journal_has_none_to_say_that_it_is_gone() {
    let mut config = config(1);
    (config.journal.file_bytes, config.journal.max_write_bytes) = (96 << 10, 72 << 10);
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let settings = [("max_batch_bytes", "1024")];
    let topic = node.create_topic(c, "orders", 1, &settings);
    // The records that say that its partitions are gone need half of a file.
    let many = node.create_topic(c, "many", 1_024, &settings);
    node.disk.fail("grow", "journal/", DiskError::ENOSPC);
    // Cursors are left the first half of the last one.
    let commit = proto::CommitCursor {
        topic_id: topic,
        partition: 0,
        name: "billing".into(),
        offset: 0,
        force: false,
        after_epoch: 0,
    };
    let refused = (0..1_000).find_map(|_| node.try_ask::<_, proto::CommitCursorOk>(c, &commit).err());
    assert_eq!(refused.map(|error| error.kind), Some(ErrorKind::StorageFull));
    let _: proto::DeleteTopicOk = node.ask(c, &proto::DeleteTopic { name: "many".into() });
    assert_eq!(node.disk.files(&format!("partitions/{many}-")), Vec::<String>::new());
    assert_eq!(node.metrics(0).disk.full, 1);
    node.disk.heal();
    node.advance(2_000);
    let mut node = node.crash();
    let c = node.connect(0);
    node.publish(c, topic, 0, batch(&["x"])).unwrap();
}

#[test]
fn a_full_disk_is_told_of_once_in_a_while_however_many_partitions_wait_for_room() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 20, &[]);
    // Now and then it has a little.
    for _ in 0..5 {
        node.disk.fail("grow", "partitions/", DiskError::ENOSPC);
        for partition in 0..20 {
            node.publish(c, topic, partition, batch(&["a"])).unwrap();
        }
        node.advance(3_000);
        let words = node.shards[0].impairments();
        assert!(words.iter().any(|words| words.contains("(20 partitions)")), "{words:?}");
        node.disk.heal();
        node.advance(1_000);
    }
    let count = |words: &str| node.logs.iter().filter(|line| line.contains(words)).count();
    assert_eq!(
        (count("retrying every"), count("previously failed file operation succeeded")),
        (1, 1),
        "{:#?}",
        node.logs
    );
}

#[test]
fn a_file_system_that_takes_no_writes_is_named_before_a_journal_meets_it() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 2, &[]);
    for partition in 0..2 {
        node.publish(c, topic, partition, batch(&["a"])).unwrap();
    }
    node.disk.fail("write", "partitions/", DiskError::EROFS);
    node.advance(3_000);
    let words = node.shards[0].impairments();
    let refused = "cannot write segments or checkpoints (2 partitions)";
    assert!(words.len() == 1 && words[0].contains(refused), "{words:?}");
    node.disk.heal();
    node.advance(1_000);
    assert_eq!(node.shards[0].impairments(), Vec::<String>::new());
}

#[test]
fn nothing_spins_while_a_journal_write_takes_long_and_the_disk_is_full() {
    let (mut node, c, topic) = with_full_disk();
    let value = "x".repeat(250_000);
    // The write that opens the last prepared file is under way when the next one cannot be made.
    let request = loop {
        node.hold_journal = true;
        let request = node.send_and_run(c, &lockgate_engine_testkit::publish(topic, 0), batch(&[&value]));
        if node.metrics(0).disk.full == 1 {
            break request;
        }
        node.release();
        assert!(node.answer(c, request).unwrap().is_ok());
    };
    node.advance(10_000);
    assert_eq!((node.answer(c, request).map(|answer| answer.is_ok()), node.held()), (None, 1));
    node.disk.heal();
    node.release();
    assert!(node.answer(c, request).unwrap().is_ok());
    node.advance(2_000);
    node.publish(c, topic, 0, batch(&[&value])).unwrap();
}

#[test]
fn records_that_wait_for_a_journal_file_are_answered_when_there_is_room() {
    let mut config = config(1);
    config.journal.file_bytes = 1 << 20;
    config.journal.max_write_bytes = 512 << 10;
    config.journal.external_min_bytes = 256 << 10;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[("max_batch_bytes", "300KiB")]);
    node.hold_background = true; // The next file is not made yet.
    let value = "x".repeat(250_000);
    let ids: Vec<u64> = (0..9).map(|_| node.send_and_run(c, &publish(topic, 0), batch(&[&value]))).collect();
    assert!(node.answer(c, ids[8]).is_none());
    node.advance(1_000); // Nothing spins while it waits.
    node.release();
    node.advance(100);
    let answered = ids[..8].iter().filter(|id| node.answer(c, **id).is_some_and(|answer| answer.is_ok())).count();
    assert_eq!(answered, 8);
    assert_eq!(node.read_all(c, topic, 0, 0).len(), 9);
    node.assert_idle();
}

#[test]
fn a_buffered_journal_whose_sync_fails_stops_its_shard() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[("fsync", "interval(100ms)")]);
    node.disk.fail("sync", "buffered/", EIO);
    node.publish(c, topic, 0, batch(&["a"])).ok();
    node.advance(500);
    let error = node.publish(c, topic, 0, batch(&["b"])).unwrap_err();
    assert_eq!(error.kind, ErrorKind::StorageFailed);
    assert_eq!(node.metrics(0).journals.poisoned, 1);
}

#[test]
fn a_disk_that_does_not_answer_is_told_of_until_it_does() {
    let mut node = Node::new(1);
    let c = node.connect(0);
    let topic = node.create_topic(c, "orders", 1, &[]);
    node.hold_journal = true;
    let waiting = node.send_and_run(c, &publish(topic, 0), batch(&["a"]));
    node.advance(4_000);
    assert_eq!((node.metrics(0).journals.stalled, node.shards[0].impairments()), (0, Vec::new()));
    node.advance(2_000);
    assert_eq!(node.metrics(0).journals.stalled, 1);
    let words = node.shards[0].impairments();
    assert!(words.iter().any(|words| words.contains("a journal write has been stalled")), "{words:?}");
    node.release();
    assert!(node.answer(c, waiting).expect("the disk answers again").is_ok());
    assert_eq!((node.metrics(0).journals.stalled, node.shards[0].impairments()), (0, Vec::new()));
}

#[test]
fn others_lead_what_a_node_led_whose_disk_does_not_answer_and_it_comes_back_by_itself() {
    const PARTITIONS: u32 = 12;
    let mut rig = Rig::new(Cluster::new(3, 1), PARTITIONS);
    let stuck = rig.cluster.catalogs_leader(0, rig.connections[0]);
    let by = (stuck + 1) % 3;
    let led: Vec<u32> = (0..PARTITIONS).filter(|partition| rig.leader(by, *partition) == stuck).collect();
    assert!(led.len() > 1, "it leads some of them: {led:?}");
    let connection = rig.connections[stuck];
    let topic = rig.topic;
    let node = rig.cluster.node(stuck);
    node.hold_journal = true;
    // The first one of each partition goes to the followers. The second one waits for the write that does not end.
    let mut send = |partition: u32, value| node.send_and_run(connection, &publish(topic, partition), batch(&[value]));
    let asked: Vec<u64> = led.iter().flat_map(|partition| [send(*partition, "a"), send(*partition, "waits")]).collect();
    rig.cluster.advance(JOURNAL_STALL_MS - 1_000);
    assert!(led.iter().all(|partition| rig.leader(by, *partition) == stuck), "its disk may be slow");

    rig.cluster.advance(3_000);
    for partition in &led {
        assert_ne!(rig.leader(by, *partition), stuck);
        rig.publish(by, *partition, "b");
    }
    assert_ne!(rig.cluster.catalogs_leader(by, rig.connections[by]), stuck);
    let node = rig.cluster.node(stuck);
    assert!(asked.iter().all(|id| node.answer(connection, *id).is_some_and(|answer| answer.is_err())));

    node.release();
    rig.wait_for_sync(by);
    for partition in led {
        assert_eq!(rig.read(by, partition), ["a", "b"], "partition {partition}");
    }
}

#[test]
fn others_lead_what_a_node_led_whose_disk_writes_over_what_is_there_and_makes_no_new_files() {
    let configs = (0..3).map(|number| {
        let mut config = member(number, 3, 1);
        // The batches have to fill the journal's files.
        config.journal.external_min_bytes = u64::MAX;
        config
    });
    let mut cluster = Cluster::of(configs.collect());
    cluster.until_ready();
    let mut rig = Rig::new(cluster, 1);
    let stuck = rig.leader(0, 0);
    let by = (stuck + 1) % 3;
    let connection = rig.connections[stuck];
    let topic = rig.topic;
    let value = "x".repeat(500_000);
    rig.cluster.node(stuck).hold_background = true;
    // More than there is room for in the files that are there.
    for _ in 0..20 {
        rig.cluster.node(stuck).send(connection, &publish(topic, 0), batch(&[&value]));
        rig.cluster.advance(10);
    }
    assert_eq!(rig.cluster.node(stuck).metrics(0).journals.stalled, 0, "its disk may be slow");
    rig.cluster.advance(JOURNAL_STALL_MS + 3_000);
    assert_eq!(rig.cluster.node(stuck).metrics(0).journals.stalled, 1);
    assert_ne!(rig.leader(by, 0), stuck);
    rig.publish(by, 0, "b");

    rig.cluster.node(stuck).release();
    rig.wait_for_sync(by);
    assert_eq!(rig.cluster.node(stuck).metrics(0).journals.stalled, 0);
}

#[test]
fn a_leader_waits_for_its_disk_where_nobody_else_could_lead() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let [away, other] = [1, 2].map(|step| (leader + step) % 3);
    rig.cluster.kill(away);
    rig.cluster.advance(2_000);
    let connection = rig.connections[leader];
    let topic = rig.topic;
    let node = rig.cluster.node(leader);
    node.hold_journal = true;
    let asked = node.send_and_run(connection, &publish(topic, 0), batch(&["a"]));
    rig.cluster.advance(3 * JOURNAL_STALL_MS);
    assert_eq!(rig.leader(other, 0), leader);
    rig.cluster.node(leader).release();
    rig.cluster.run();
    assert!(rig.cluster.node(leader).answer(connection, asked).expect("the disk answers again").is_ok());
}

#[test]
fn a_machine_that_stood_still_does_not_blame_its_disk() {
    let mut rig = Rig::new(Cluster::new(3, 1), 1);
    let leader = rig.leader(0, 0);
    let connection = rig.connections[leader];
    let topic = rig.topic;
    let node = rig.cluster.node(leader);
    node.hold_journal = true;
    node.send_and_run(connection, &publish(topic, 0), batch(&["a"]));
    let blames = |rig: &mut Rig| {
        let node = rig.cluster.node(leader);
        node.metrics(0).journals.stalled == 1 || node.logs.iter().any(|line| line.contains("journal write stalled"))
    };
    rig.cluster.now.mono = rig.cluster.now.mono.plus_ms(8 * JOURNAL_STALL_MS);
    rig.cluster.advance(JOURNAL_STALL_MS - 1_000);
    assert!(!blames(&mut rig));
    rig.cluster.advance(2_000);
    assert!(blames(&mut rig), "by now it does");
}
