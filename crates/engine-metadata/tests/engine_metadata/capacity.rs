//! No node gets more replicas than it has memory for.

use bytes::Bytes;
use lockgate_engine::MemoryBudget;
use lockgate_engine_testkit::{Brokers, FaultyDisk, Layout, Node, config, pairs};
use lockgate_wire::{ErrorKind, proto};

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
