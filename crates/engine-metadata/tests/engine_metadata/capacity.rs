//! No node gets more replicas than it has memory for.

use bytes::Bytes;
use lockgate_catalog::features::{LEVEL_1, SUPPORTED};
use lockgate_engine::MemoryBudget;
use lockgate_engine_testkit::fixtures::{job, settings, with_store};
use lockgate_engine_testkit::{Brokers, Cluster, FaultyDisk, Layout, Node, config, pairs};
use lockgate_wire::proto::BackupAction;
use lockgate_wire::{ErrorKind, Uid, proto};

/// It allows 655 replicas.
const SMALL_MEMORY_BYTES: u64 = 64 << 20;

fn create(name: &str, partitions: u32) -> proto::CreateTopic {
    proto::CreateTopic { name: name.into(), partitions, ..Default::default() }
}

#[test]
fn topics_that_do_not_fit_together_are_refused_even_while_the_first_is_in_flight() {
    let mut config = config(1);
    config.limits.cache_memory = MemoryBudget::new(0, SMALL_MEMORY_BYTES);
    let mut node = Node::start(FaultyDisk::default(), config);
    let client = node.connect(0);
    let ids = ["first", "second"].map(|name| node.send(client, &create(name, 400), Bytes::new()));
    node.run();
    node.answer(client, ids[0]).unwrap().unwrap();
    let error = node.answer(client, ids[1]).unwrap().unwrap_err();
    assert_eq!(error.kind, ErrorKind::LimitReached);
    assert!(error.message.contains("holds 400 replicas and cannot take 400 more: its memory allows 655"), "{error}");

    let again = node.try_ask::<_, proto::CreateTopicOk>(client, &create("first", 400)).unwrap_err();
    assert_eq!(again.kind, ErrorKind::TopicExists);
    let _: proto::DeleteTopicOk = node.ask(client, &proto::DeleteTopic { name: "first".into() });
    let _: proto::CreateTopicOk = node.ask(client, &create("second", 400));

    let set = pairs(&[("limits.replicas_by_memory", "off")]);
    let _: proto::ChangeSettingsOk = node.ask(client, &proto::ChangeSettings { set, if_version: None });
    let _: proto::CreateTopicOk = node.ask(client, &create("third", 400));
}

#[test]
fn the_controller_knows_the_memory_of_every_node() {
    for small in 1..=3 {
        let mut brokers = Brokers::with(Layout::Direct, |config| {
            if config.node.0 == small {
                config.limits.cache_memory = MemoryBudget::new(0, SMALL_MEMORY_BYTES);
            }
        });
        brokers.advance(5_000);
        let error = brokers.manage::<_, proto::CreateTopicOk>(&create("wide", 700)).unwrap_err();
        assert!(error.message.starts_with(&format!("node {small} holds 0 replicas")), "{error}");
    }
}

#[test]
fn heartbeats_omit_the_capacity_until_it_is_finalized() {
    let mut refusals = 0;
    for small in 1..=3 {
        let mut brokers = Brokers::with(Layout::Direct, |config| {
            config.peers.as_mut().unwrap().features.known = SUPPORTED & (LEVEL_1 - 1);
            config.limits.replicas_by_memory = Some(true);
            if config.node.0 == small {
                config.limits.cache_memory = MemoryBudget::new(0, SMALL_MEMORY_BYTES);
            }
        });
        brokers.advance(5_000);
        refusals += u32::from(brokers.manage::<_, proto::CreateTopicOk>(&create("wide", 700)).is_err());
    }
    // The controller knows only its own.
    assert!(refusals < 3);
}

/// A new cluster that has the store of one with these topics. Its first node has little memory.
fn small_successor(layout: Layout, topics: &[proto::CreateTopic]) -> Brokers {
    let mut source = with_store(layout);
    for topic in topics {
        let _: proto::CreateTopicOk = source.manage(topic).unwrap();
    }
    source.back_up();
    let configs = Brokers::configs(layout, |config| {
        config.cluster = Uid([config.cluster.0[0] + 1; 16]);
        config.limits.backup = settings();
        if config.node.0 == 1 {
            config.limits.cache_memory = MemoryBudget::new(0, SMALL_MEMORY_BYTES);
        }
    });
    let mut cluster = Cluster::starting_at(configs, source.cluster.now);
    cluster.store = source.cluster.store.clone();
    let mut successor = Brokers::on(layout, cluster);
    successor.advance(5_000);
    successor
}

#[test]
fn a_restore_that_does_not_fit_is_refused_before_it_starts() {
    let mut brokers = small_successor(Layout::Standalone, &[create("first", 400), create("second", 400)]);
    let error = brokers.run_job(&job(BackupAction::Restore)).unwrap_err();
    assert_eq!(error.kind, ErrorKind::LimitReached);
    assert!(error.message.contains("needs 800 replicas, but the brokers' memory allows 655"), "{error}");
    assert_eq!(brokers.backup_status().restore, None);

    brokers.restore_topic("first", "").unwrap();
    let error = brokers.restore_topic("second", "").unwrap_err();
    assert!(error.message.contains("holds 400 replicas and cannot take 400 more: its memory allows 655"), "{error}");
}

#[test]
fn a_restore_places_a_topic_on_the_nodes_that_have_memory() {
    // An even spread would overfill the small node.
    let wide = proto::CreateTopic { replication_factor: 2, ..create("wide", 1_000) };
    let mut brokers = small_successor(Layout::Direct, &[wide, create("narrow", 1)]);
    brokers.run_job(&job(BackupAction::Restore)).unwrap();
    brokers.eventually(|brokers| brokers.backup_status().restore.unwrap().is_done);
    let restore = brokers.backup_status().restore.unwrap();
    assert!(!restore.has_failed, "{restore:?}");
    assert!(brokers.first_partition("wide").error.is_none());
    assert!(brokers.first_partition("narrow").error.is_none());
}
