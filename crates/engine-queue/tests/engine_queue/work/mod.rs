//! Work groups: leases, settlement, schedules, ordering and limits. This file has the fixture.

mod administration;
mod backup;
mod capacity;
mod compaction;
mod consumers;
mod counts;
mod dead_letters;
mod dedup;
mod delayed_runs;
mod drops;
mod exchanges;
mod handover;
mod joining;
mod large_messages;
mod lease_loss;
mod leases;
mod ordering;
mod outages;
mod policy_changes;
mod priorities;
mod quota;
mod ready_limits;
mod redrive;
mod resources;
mod retries;
mod schedules;
mod seals;
mod sessions;
mod share_access;
mod storage;
mod validation;

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_engine_testkit::{Brokers, Client, Layout, pairs, publish};
use lockgate_wire::batch::{self, BatchBuilder, Codec, Record, RecordHeader};
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, SettleAction, TopicKind};
use lockgate_wire::{Error, Frame};

const TIMESTAMP_MS: i64 = 1_600_000_000_000;
const GRACE_MS: u64 = 5_000;
const SILENCE_GRACE_MS: u64 = 20_000;
const SUBSCRIPTION: u64 = 7;
const NONE: [&str; 0] = [];

fn record(value: &str) -> Record {
    Record { key: None, value: Some(value.to_owned().into()), headers: Vec::new(), timestamp_ms: TIMESTAMP_MS }
}

/// A record whose key is the first character of its value.
fn keyed(value: &str) -> Record {
    Record { key: Some(value[..1].to_owned().into()), ..record(value) }
}

fn with_header(mut record: Record, name: &str, value: impl ToString) -> Record {
    record.headers.push(RecordHeader { name: name.to_owned().into(), value: Some(value.to_string().into()) });
    record
}

fn encode(codec: Codec, records: &[Record]) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    records.iter().for_each(|record| builder.push(record).unwrap());
    builder.build(None)
}

fn decode(payload: Bytes) -> Vec<Record> {
    let batches = batch::split(payload).map(|bytes| batch::decode(bytes.unwrap(), 1 << 26).unwrap());
    batches.flat_map(|batch| batch.records).map(|(_, record)| record).collect()
}

fn text(bytes: &Option<Bytes>) -> &str {
    std::str::from_utf8(bytes.as_deref().unwrap_or_default()).unwrap()
}

fn headers(record: &Record) -> BTreeMap<String, String> {
    let pair = |header: &RecordHeader| (text(&Some(header.name.clone())).to_owned(), text(&header.value).to_owned());
    record.headers.iter().map(pair).collect()
}

#[derive(Clone, Debug)]
struct Message {
    tag: u64,
    offset: u64,
    attempt: u32,
    redelivered: bool,
    record: Record,
}

fn messages(leases: &proto::Leases, payload: Bytes) -> Vec<Message> {
    let records = decode(payload);
    assert_eq!([leases.offsets.len(), leases.attempts.len(), leases.redelivered.len()], [records.len(); 3]);
    let message = |(at, record)| Message {
        tag: leases.first_tag + at as u64,
        offset: leases.offsets[at],
        attempt: leases.attempts[at],
        redelivered: leases.redelivered[at],
        record,
    };
    records.into_iter().enumerate().map(message).collect()
}

fn values(messages: &[Message]) -> Vec<&str> {
    messages.iter().map(|message| text(&message.record.value)).collect()
}

fn tags(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(|message| message.tag).collect()
}

/// The attempt number and the redelivered flag of each message.
fn attempts(messages: &[Message]) -> Vec<(u32, bool)> {
    messages.iter().map(|message| (message.attempt, message.redelivered)).collect()
}

#[derive(Clone)]
struct Worker {
    client: Client,
    partition: u32,
    work: proto::WorkSubscription,
    /// The tag after the last one received.
    next_tag: u64,
}

/// The topic `jobs`. Methods use the partition and the group that are selected in the fields.
struct Queue {
    brokers: Brokers,
    topic: u64,
    partition: u32,
    group: &'static str,
    version: u32,
    members: u64,
}

impl Queue {
    fn new(layout: Layout, settings: &[(&str, &str)]) -> Self {
        Self::on(Brokers::new(layout), TopicKind::Queue, settings)
    }

    fn standalone(settings: &[(&str, &str)]) -> Self {
        Self::new(Layout::Standalone, settings)
    }

    fn on(mut brokers: Brokers, kind: TopicKind, settings: &[(&str, &str)]) -> Self {
        let topic = brokers.create("jobs", kind, 1, settings);
        Self { brokers, topic, partition: 0, group: "", version: 1, members: 0 }
    }

    fn advance(&mut self, ms: u64) {
        self.brokers.advance(ms);
    }

    fn call<B: Body, A: Body>(&mut self, body: &B) -> Result<A, Error> {
        self.brokers.call(("jobs", self.partition), body)
    }

    fn publish_batch(&mut self, batch: Bytes) -> Result<u64, Error> {
        let request = proto::Publish { partitioning_version: self.version, ..publish(self.topic, self.partition) };
        let response = self.brokers.call_with(("jobs", self.partition), &request, batch)?;
        Ok(response.message::<proto::PublishOk>().unwrap().base_offset)
    }

    fn publish_records(&mut self, records: &[Record]) -> Result<u64, Error> {
        self.publish_batch(encode(Codec::None, records))
    }

    fn publish(&mut self, values: &[&str]) {
        self.publish_records(&values.iter().map(|value| record(value)).collect::<Vec<_>>()).unwrap();
    }

    fn publish_keyed(&mut self, values: &[&str]) {
        self.publish_records(&values.iter().map(|value| keyed(value)).collect::<Vec<_>>()).unwrap();
    }

    /// Publishes the numbers below `count`, padded to `bytes`, in batches of about 100 kB.
    fn publish_numbers(&mut self, count: usize, bytes: usize) {
        let records: Vec<Record> = (0..count).map(|number| record(&format!("{number:0bytes$}"))).collect();
        for batch in records.chunks(100_000 / (bytes + 10)) {
            self.publish_records(batch).unwrap();
        }
    }

    fn alter(&mut self, settings: &[(&str, &str)]) -> Result<proto::AlterTopicOk, Error> {
        self.brokers.manage(&proto::AlterTopic { name: "jobs".into(), set: pairs(settings), if_version: None })
    }

    fn change_request(&self) -> proto::ChangeWorkGroup {
        let group = if self.group.is_empty() { "default" } else { self.group };
        proto::ChangeWorkGroup { topic: "jobs".into(), group: group.into(), ..Default::default() }
    }

    fn change_group(&mut self, change: impl FnOnce(&mut proto::ChangeWorkGroup)) -> Result<(), Error> {
        let mut request = self.change_request();
        change(&mut request);
        self.brokers.manage::<_, proto::ChangeWorkGroupOk>(&request).map(drop)
    }

    /// Creates a group and selects it.
    fn create_group(&mut self, name: &'static str, settings: &[(&str, &str)]) {
        self.group = name;
        self.change_group(|change| (change.create, change.set) = (true, pairs(settings))).unwrap();
    }

    fn groups(&mut self) -> Vec<proto::WorkGroup> {
        let request = proto::ListWorkGroups { topic: "jobs".into() };
        self.brokers.manage::<_, proto::ListWorkGroupsOk>(&request).unwrap().groups
    }

    /// A new member with a session of its own, not subscribed yet.
    fn member(&mut self, prefetch: u32) -> Worker {
        self.members += 1;
        let group = self.group.into();
        let member = self.members << 32;
        let work = proto::WorkSubscription { group, member, prefetch, ..Default::default() };
        Worker { client: self.brokers.connect(("jobs", self.partition)), partition: self.partition, work, next_tag: 0 }
    }

    fn subscribe_request(&self, worker: &Worker, next_tag: Option<u64>) -> proto::Subscribe {
        proto::Subscribe {
            subscription_id: SUBSCRIPTION,
            topic_id: self.topic,
            partition: worker.partition,
            start: next_tag.map(|tag| proto::StartPosition { at: Some(proto::start_position::At::Offset(tag)) }),
            partitioning_version: self.version,
            work: Some(worker.work.clone()),
            ..Default::default()
        }
    }

    fn subscribe(&mut self, worker: &mut Worker, next_tag: Option<u64>) -> Result<(), Error> {
        let request = self.subscribe_request(worker, next_tag);
        worker.next_tag = self.brokers.ask::<_, proto::SubscribeOk>(&worker.client, &request)?.next_offset;
        Ok(())
    }

    fn worker(&mut self, prefetch: u32) -> Worker {
        // Waits until the leader serves.
        self.describe();
        let mut worker = self.member(prefetch);
        self.subscribe(&mut worker, None).unwrap();
        worker
    }

    /// The messages that the worker gets within 10 ms.
    fn receive(&mut self, worker: &mut Worker) -> Vec<Message> {
        self.advance(10);
        let node = self.brokers.cluster.node(worker.client.node);
        let mut received = Vec::new();
        while let Some(frame) = node.push_of::<proto::Deliver>(worker.client.connection) {
            let deliver: proto::Deliver = frame.message().unwrap();
            let leases = deliver.leases.unwrap();
            assert!(leases.first_tag >= worker.next_tag, "tags rise: {leases:?} after {}", worker.next_tag);
            received.extend(messages(&leases, frame.payload));
            assert_eq!(deliver.next_offset, leases.first_tag + leases.offsets.len() as u64);
            worker.next_tag = deliver.next_offset;
        }
        received
    }

    /// Waits for the next messages, and returns them with the milliseconds that passed.
    fn await_delivery(&mut self, worker: &mut Worker) -> (Vec<Message>, u64) {
        let start = self.brokers.now_ms();
        loop {
            let received = self.receive(worker);
            let waited = self.brokers.now_ms() - start;
            if !received.is_empty() {
                return (received, waited);
            }
            assert!(waited < 120_000, "nothing is delivered: {:?}", self.describe());
        }
    }

    /// Acknowledges deliveries until none follows, and returns them.
    fn drain(&mut self, worker: &mut Worker) -> Vec<Message> {
        let mut all = Vec::new();
        loop {
            let received = self.receive(worker);
            if received.is_empty() {
                return all;
            }
            self.ack(worker, &received);
            all.extend(received);
        }
    }

    fn closed(&mut self, worker: &Worker) -> (proto::CloseReason, Error) {
        let mut ended = None;
        self.brokers.cluster.until(|cluster| {
            ended = cluster.node(worker.client.node).ended(worker.client.connection);
            ended.is_some()
        });
        ended.map(|(_, reason, error)| (reason, error)).unwrap()
    }

    fn settle_request(&self, worker: &Worker, action: SettleAction, tags: Vec<u64>) -> proto::Settle {
        let group = worker.work.group.clone();
        let member = worker.work.member;
        let partition = worker.partition;
        proto::Settle {
            topic_id: self.topic,
            partition,
            group,
            member,
            action: action as i32,
            tags,
            delay_ms: None,
            ..Default::default()
        }
    }

    /// Settles on the worker's session, and returns the stale tags.
    fn try_settle(&mut self, worker: &Worker, action: SettleAction, messages: &[Message]) -> Vec<u64> {
        let request = self.settle_request(worker, action, tags(messages));
        self.brokers.ask::<_, proto::SettleOk>(&worker.client, &request).unwrap().stale_tags
    }

    #[track_caller]
    fn settle(&mut self, worker: &Worker, action: SettleAction, messages: &[Message]) {
        assert_eq!(self.try_settle(worker, action, messages), [0; 0], "stale tags");
    }

    #[track_caller]
    fn ack(&mut self, worker: &Worker, messages: &[Message]) {
        self.settle(worker, SettleAction::Ack, messages);
    }

    fn retry_after(&mut self, worker: &Worker, messages: &[Message], delay_ms: u64) {
        let request = self.settle_request(worker, SettleAction::Retry, tags(messages));
        let request = proto::Settle { delay_ms: Some(delay_ms), ..request };
        assert_eq!(self.brokers.ask::<_, proto::SettleOk>(&worker.client, &request).unwrap().stale_tags, [0; 0]);
    }

    fn extend_request(&self, worker: &Worker, tags: Vec<u64>, lease_ms: u32) -> proto::Extend {
        let group = worker.work.group.clone();
        let member = worker.work.member;
        proto::Extend { topic_id: self.topic, partition: worker.partition, group, member, tags, lease_ms, state: None }
    }

    /// Returns the stale tags.
    fn extend(&mut self, worker: &Worker, messages: &[Message], lease_ms: u32) -> Vec<u64> {
        let request = self.extend_request(worker, tags(messages), lease_ms);
        self.brokers.ask::<_, proto::ExtendOk>(&worker.client, &request).unwrap().stale_tags
    }

    fn lease_request(&self, worker: &Worker, max_messages: u32, max_wait_ms: u32) -> proto::Lease {
        let group = worker.work.group.clone();
        let member = worker.work.member;
        let partition = worker.partition;
        proto::Lease {
            topic_id: self.topic,
            partition,
            group,
            member,
            max_messages,
            max_bytes: 0,
            max_wait_ms,
            ..Default::default()
        }
    }

    fn lease(&mut self, worker: &Worker, max_messages: u32) -> Vec<Message> {
        let request = self.lease_request(worker, max_messages, 0);
        leased(self.brokers.request(&worker.client, &request, Bytes::new()).unwrap())
    }

    fn describe_request(&self) -> proto::DescribeWork {
        proto::DescribeWork {
            topic_id: self.topic,
            partition: self.partition,
            group: self.group.into(),
            ..Default::default()
        }
    }

    fn describe(&mut self) -> proto::DescribeWorkOk {
        self.call(&self.describe_request()).unwrap()
    }

    /// The counts of ready, delayed, leased, blocked and dead messages.
    fn counts(&mut self) -> [u64; 5] {
        let work = self.describe();
        [work.ready, work.delayed, work.leased, work.blocked, work.dead]
    }

    /// Waits until the group's description satisfies a condition.
    fn until(&mut self, holds: impl Fn(&proto::DescribeWorkOk) -> bool) -> proto::DescribeWorkOk {
        for _ in 0..1_200 {
            let work = self.describe();
            if holds(&work) {
                return work;
            }
            self.advance(50);
        }
        panic!("the condition did not hold within a minute: {:?}", self.describe());
    }

    fn list_request(&self, from: u64, limit: u32) -> proto::ListMessages {
        proto::ListMessages { topic_id: self.topic, partition: self.partition, group: self.group.into(), from, limit }
    }

    fn discard_request(&self, offsets: &[u64], all: bool) -> proto::Discard {
        let group = self.group.into();
        let offsets = offsets.to_vec();
        proto::Discard { topic_id: self.topic, partition: self.partition, group, offsets, all, ready: false }
    }

    fn discard(&mut self, offsets: &[u64], all: bool) -> u64 {
        self.call::<_, proto::DiscardOk>(&self.discard_request(offsets, all)).unwrap().discarded
    }

    /// The earliest retained offset.
    fn earliest(&mut self) -> u64 {
        let request = proto::ListOffsets {
            topic_id: self.topic,
            partition: self.partition,
            timestamp_ms: None,
            ..Default::default()
        };
        self.call::<_, proto::ListOffsetsOk>(&request).unwrap().earliest_offset
    }

    fn fail_over(&mut self) {
        self.brokers.fail_over(("jobs", self.partition));
    }

    /// Every message is settled, this many by an acknowledgement, and nothing is in flight.
    #[track_caller]
    fn assert_drained(&mut self, acked: u64) {
        let work = self.describe();
        assert_eq!((self.counts(), work.acked, work.first_unsettled), ([0; 5], acked, work.high_watermark), "{work:?}");
        self.brokers.assert_idle();
    }
}

/// The messages of a LeaseOk.
fn leased(frame: Frame) -> Vec<Message> {
    messages(&frame.message::<proto::LeaseOk>().unwrap().leases.unwrap_or_default(), frame.payload)
}
