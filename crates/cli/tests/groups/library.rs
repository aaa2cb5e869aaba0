//! The client library's group reader: several topics, manual commits, and the loss of the coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use lockgate_client::{Client, ClientConfig, GroupConfig, GroupItem, GroupReader, Offset, TopicPartition};
use rustix::process::Signal;

use super::{Fixture, all, array, shares};
use crate::support::bound;

async fn connect(fixture: &Fixture) -> Client {
    Client::connect(ClientConfig::with_seeds([&fixture.broker.client]).unwrap()).await.unwrap()
}

fn manual(topic: &str) -> GroupConfig {
    let mut config = GroupConfig::new([topic]);
    config.auto_commit = None;
    config
}

/// Skips items until `select` accepts one.
async fn next_matching<T>(reader: &mut GroupReader, select: impl Fn(GroupItem) -> Option<T>) -> T {
    let found = async {
        loop {
            if let Some(found) = select(reader.next().await.unwrap().unwrap()) {
                return found;
            }
        }
    };
    tokio::time::timeout(bound(60), found).await.expect("the expected item did not arrive")
}

async fn next_value(reader: &mut GroupReader) -> u64 {
    next_matching(reader, |item| topic_and_value(item).map(|(_, value)| value)).await
}

fn topic_and_value(item: GroupItem) -> Option<(String, u64)> {
    let GroupItem::Record { topic, record } = item else { return None };
    Some((topic.to_string(), str::from_utf8(&record.value?).unwrap().parse().unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_different_subscriptions_cover_every_topic() {
    let fixture = Fixture::new(2);
    fixture.run("topic create u --partitions 2");
    fixture.run("topic create v --partitions 2");
    let client = connect(&fixture).await;
    let (sender, mut received) = tokio::sync::mpsc::unbounded_channel();
    for topics in [&["t", "u", "v"][..], &["t", "u"], &["u"]] {
        let (mut reader, sender) =
            (client.group_reader("g", GroupConfig::new(topics.to_vec())).await.unwrap(), sender.clone());
        tokio::spawn(async move {
            while let Some(Ok(item)) = reader.next().await {
                topic_and_value(item).into_iter().for_each(|record| drop(sender.send(record)));
            }
        });
    }
    let group = fixture.wait_for_members(3);
    assert_eq!(shares(&group), [2, 2, 2], "{group}");
    for member in array(&group["members"]) {
        assert!(array(&member["assigned"]).iter().all(|at| array(&member["topics"]).contains(&at["topic"])), "{group}");
    }

    ["t", "u", "v"].into_iter().for_each(|topic| fixture.produce(topic, 0..100));
    fixture.wait_for_commits();
    let mut values: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    while let Ok((topic, value)) = received.try_recv() {
        values.entry(topic).or_default().push(value);
    }
    values.values_mut().for_each(|values| values.sort_unstable());
    assert_eq!(values, ["t", "u", "v"].map(|topic| (topic.to_owned(), all(0..100))).into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_at_revocation_reaches_the_next_owner() {
    let fixture = Fixture::new(2);
    fixture.produce("t --partition 0", 0..5);
    fixture.produce("t --partition 1", 0..5);
    let client = connect(&fixture).await;
    let mut first = client.group_reader("g", manual("t")).await.unwrap();
    for _ in 0..10 {
        next_value(&mut first).await;
    }
    let mut second = client.group_reader("g", manual("t")).await.unwrap();
    let revoked = next_matching(&mut first, |item| match item {
        GroupItem::Revoked(partitions) => Some(partitions),
        _ => None,
    });
    let [moved] = &revoked.await[..] else { panic!("exactly one partition must move") };
    let group = client.groups().describe("g").await.unwrap();
    assert!(group.partitions.iter().all(|at| at.owner.as_deref() == Some(first.member_id()) && at.lag == Some(5)));

    first.commit_offsets(&[(moved.clone(), Offset(3))]).await.unwrap();
    tokio::select! {
        value = next_value(&mut second) => assert_eq!(value, 3),
        value = next_value(&mut first) => panic!("the first member read {value} again"),
    }
    let error = first.commit_offsets(&[(moved.clone(), Offset(5))]).await.unwrap_err();
    assert_eq!(error.kind(), "partition_not_owned");
    first.commit().await.unwrap();
    first.close().await.unwrap();
    second.close().await.unwrap();
    assert_eq!(fixture.consume("t --group g"), all(3..5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn close_commits_the_last_record_and_abort_and_drop_do_not() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..10);
    let client = connect(&fixture).await;
    let mut config = GroupConfig::new(["t"]);
    config.session_timeout = Duration::from_secs(600);
    let read_two = async |first: u64| {
        let mut reader = client.group_reader("g", config.clone()).await.unwrap();
        assert_eq!([next_value(&mut reader).await, next_value(&mut reader).await], [first, first + 1]);
        reader
    };
    read_two(0).await.close().await.unwrap();
    read_two(2).await.abort().await.unwrap();
    drop(read_two(3).await);
    let reader = read_two(4).await;
    assert_eq!(reader.positions(), [(TopicPartition { topic: "t".into(), partition: 0 }, Offset(6))].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_without_automatic_commits_is_asked_to_commit_at_an_expansion() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..3);
    fixture.run("topic alter t --partitions 2");
    fixture.produce("t", 3..4);
    let mut reader = connect(&fixture).await.group_reader("g", manual("t")).await.unwrap();
    for expected in 0..3 {
        assert_eq!(next_value(&mut reader).await, expected);
    }
    assert_eq!(reader.next().await.unwrap().unwrap(), GroupItem::CommitNeeded);
    reader.commit().await.unwrap();
    assert_eq!(next_value(&mut reader).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_is_suspended_while_its_heartbeats_fail() {
    let fixture = Fixture::new(1);
    let mut config = GroupConfig::new(["t"]);
    config.session_timeout = Duration::from_secs(1);
    let mut reader = connect(&fixture).await.group_reader("g", config).await.unwrap();
    next_matching(&mut reader, |item| matches!(item, GroupItem::EndOfPartition(_)).then_some(())).await;
    fixture.broker.signal(Signal::STOP);
    next_matching(&mut reader, |item| (item == GroupItem::Suspended).then_some(())).await;
    fixture.broker.signal(Signal::CONT);
    next_matching(&mut reader, |item| (item == GroupItem::Resumed).then_some(())).await;
    fixture.produce("t", 7..8);
    assert_eq!(next_value(&mut reader).await, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_the_client_ends_its_group_readers() {
    let fixture = Fixture::new(1);
    let client = connect(&fixture).await;
    let mut reader = client.group_reader("g", GroupConfig::new(["t"])).await.unwrap();
    client.close();
    let error = loop {
        if let Err(error) = reader.next().await.unwrap() {
            break error;
        }
    };
    assert_eq!(error.kind(), "closed");
    assert!(reader.next().await.is_none());
}
