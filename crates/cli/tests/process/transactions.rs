//! Kafka transactions as operators and native readers see them.

use lockgate_wire::batch::{BatchBuilder, Codec, Producer, Record, transactional};
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::proto::change_transaction::Step;
use lockgate_wire::transactional_id::coordinator_of;
use lockgate_wire::{Error, ErrorKind, ProducerId, proto};
use serde_json::{Value, json};

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, shown, wait_until};

const ID: &str = "default/default/pay/1";
const HOUR_MS: u32 = 3_600_000;
const ORDERS: &str = "/v1/tenants/default/namespaces/default/topics/orders";

/// A broker with the stream `orders`, and a transactional producer.
struct World {
    raw: Raw,
    broker: Broker,
    scratch: Scratch,
    orders: u64,
    groups: u64,
    producer: Option<proto::TransactionalProducer>,
}

impl World {
    fn new() -> Self {
        let scratch = Scratch::new();
        let broker = scratch.broker_with(&[("LOCKGATE_METRICS_SAMPLE_INTERVAL", "100ms")]);
        let mut raw = Raw::hello(&broker.client);
        let create = proto::CreateTopic { name: "orders".into(), partitions: 1, ..Default::default() };
        let orders = raw.ask::<_, proto::CreateTopicOk>(&create).unwrap().topic_id;
        raw.ask::<_, proto::OpenGroupsOk>(&proto::OpenGroups {}).unwrap();
        let topology: proto::TopologyOk = raw.ask(&proto::Topology { topics: vec![GROUPS_TOPIC.into()] }).unwrap();
        Self { raw, broker, scratch, orders, groups: topology.topics[0].topic_id, producer: None }
    }

    fn step(&mut self, step: Step) -> Result<(), Error> {
        let (topic_id, partition, producer) = (self.groups, coordinator_of(ID), self.producer);
        let request = proto::ChangeTransaction { topic_id, partition, id: ID.into(), producer, step: Some(step) };
        self.producer = self.raw.ask::<_, proto::ChangeTransactionOk>(&request)?.producer;
        Ok(())
    }

    /// Starts a new producer, and a transaction with `orders`.
    fn begin(&mut self, timeout_ms: u32) -> Result<(), Error> {
        self.producer = None;
        self.step(Step::Init(timeout_ms))?;
        let topics = vec![proto::TopicPartitions { topic_id: self.orders, partitions: vec![0] }];
        self.step(Step::Add(proto::TransactionPartitions { topics }))
    }

    /// Opens a transaction with one record.
    fn open(&mut self, value: &'static str) {
        self.begin(HOUR_MS).unwrap();
        let proto::TransactionalProducer { id, epoch } = self.producer.unwrap();
        let mut builder = BatchBuilder::new(Codec::None);
        builder.push(&Record { key: None, value: Some(value.into()), headers: Vec::new(), timestamp_ms: 1 }).unwrap();
        let batch = builder.build(Some(Producer { id: ProducerId(id), epoch: epoch as i16, base_sequence: 0 }));
        let publish = proto::Publish { topic_id: self.orders, partitioning_version: 1, ..Default::default() };
        self.raw.ask_with::<_, proto::PublishOk>(&publish, &transactional(&batch)).unwrap();
    }

    fn end(&mut self, commits: bool) {
        self.step(Step::End(proto::TransactionEnd { commits, bumps_epoch: true })).unwrap();
        self.wait_until_finished();
    }

    fn wait_until_finished(&self) {
        wait_until("no transaction is unfinished", || self.json("transaction list")["transactions"] == json!([]));
    }

    fn run(&self, line: &str) -> String {
        self.scratch.run(&self.broker, &line.split(' ').collect::<Vec<_>>())
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    fn get(&self, path: &str) -> Value {
        let (status, body) = self.broker.get(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    fn expect_metric(&self, name: &str, value: f64) {
        wait_until(&format!("{name} is {value}"), || self.broker.metric_sum(name) == value);
    }

    /// Every way of reading to the end terminates, and returns exactly these values.
    fn assert_readable(&self, values: &[&str]) {
        for line in ["consume orders", "consume orders --contains value"] {
            assert_eq!(self.run(line).lines().collect::<Vec<_>>(), values, "{line}");
        }
        for route in ["records?from=earliest", "records?from=earliest&order=time", "records/search?contains=value"] {
            let response = self.get(&format!("{ORDERS}/{route}"));
            let found: Vec<&str> =
                response["items"].as_array().unwrap().iter().map(|one| one["value"].as_str().unwrap()).collect();
            assert_eq!(found, values, "{route}");
            assert!(!route.contains("search") || response["next"].is_null(), "{response}");
        }
    }
}

#[test]
fn a_new_broker_has_no_transactions() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    assert_eq!(scratch.run(&broker, &["transaction", "list"]), "found no unfinished transactions\n");
    let output = scratch.lockgate(&broker, &["transaction", "abort", "pay"]).output().unwrap();
    assert!(output.status.code() == Some(1) && shown(&output).contains("was not found"), "{}", shown(&output));
}

#[test]
fn an_operator_lists_and_aborts_a_transaction() {
    let mut world = World::new();
    world.open("value");
    let (list, partitions) =
        (world.json("transaction list"), json!([{ "topic": "default/default/orders", "partition": 0 }]));
    assert_eq!(list["unchecked"], json!([]));
    for listed in [&list["transactions"][0], &world.get("/v1/transactions")["items"][0]] {
        assert_eq!((&listed["id"], &listed["state"]), (&json!("pay/1"), &json!("open")));
        assert_eq!((&listed["timeout_ms"], &listed["partitions"]), (&json!(HOUR_MS), &partitions));
    }
    assert!(world.run("transaction list").contains("1 (orders:0)"));

    assert_eq!(world.json("transaction abort pay/1")["aborted"], true);
    world.wait_until_finished();
    assert_eq!(world.json("transaction list --all")["transactions"][0]["state"], "aborted");
    for (id, text, kind) in [("pay/1", "is not open", "version_mismatch"), ("other", "was not found", "key_not_found")]
    {
        let output = world.scratch.lockgate(&world.broker, &["transaction", "abort", id]).output().unwrap();
        let message = shown(&output);
        assert!(output.status.code() == Some(1) && message.contains(text) && message.contains(kind), "{message}");
    }
    let commit = world.step(Step::End(proto::TransactionEnd { commits: true, bumps_epoch: true }));
    assert_eq!(commit.unwrap_err().kind, ErrorKind::ProducerFenced);
    world.assert_readable(&[]);
}

#[test]
fn the_timeout_limit_is_a_runtime_setting() {
    let mut world = World::new();
    assert_eq!(world.step(Step::Init(HOUR_MS + 1)).unwrap_err().kind, ErrorKind::InvalidSetting);
    world.run("settings set limits.transaction_timeout=2h");
    wait_until("the longer timeout is accepted", || world.step(Step::Init(HOUR_MS + 1)).is_ok());
}

#[test]
fn metrics_follow_transactions() {
    let mut world = World::new();
    world.open("value");
    world.expect_metric("lockgate_transactional_ids", 1.0);
    world.expect_metric("lockgate_transactions_open", 1.0);
    world.expect_metric("lockgate_transactions_unfinished", 1.0);
    wait_until("its coordinator sees it age", || {
        world.broker.metric_sum("lockgate_transaction_unfinished_age_seconds") > 0.0
    });
    wait_until("it ages", || world.broker.metric_sum("lockgate_transaction_oldest_age_seconds") > 0.0);
    assert_eq!(world.broker.metric(r#"lockgate_transactions_overdue{topic="default/default/orders"}"#), 0.0);

    world.run("settings set metrics.max_series=0");
    world.expect_metric("lockgate_metrics_omitted_series", 1.0);
    world.expect_metric("lockgate_transactions_open", 0.0);
    world.end(true);
    world.expect_metric("lockgate_metrics_omitted_series", 0.0);
    world.expect_metric("lockgate_transactions_unfinished", 0.0);
    world.expect_metric("lockgate_transaction_commits_total", 1.0);

    // It may time out before its partition has confirmed it.
    drop(world.begin(1));
    world.expect_metric("lockgate_transaction_timeouts_total", 1.0);
    world.expect_metric("lockgate_transaction_aborts_total", 1.0);
}

#[test]
fn lag_is_zero_before_markers_and_aborted_records() {
    let mut world = World::new();
    for (value, commits) in [("value-1", true), ("value-2", false)] {
        world.open(value);
        world.end(commits);
    }
    world.assert_readable(&["value-1"]);
    for (offset, lag) in [(0, 1), (1, 0)] {
        world.run(&format!("group reset billing --topic orders --to offset:{offset}"));
        world.run(&format!("cursor set orders audit --to offset:{offset}"));
        assert_eq!(world.json("group describe billing")["partitions"][0]["lag"], lag);
        assert_eq!(world.json("cursor get orders audit")["partitions"][0]["lag"], lag);
        assert_eq!(world.get("/v1/tenants/default/namespaces/default/groups/billing")["lag"], lag);
    }
}

#[test]
fn readers_stop_at_an_open_transaction_and_skip_none_of_it() {
    let mut world = World::new();
    world.open("value-1");
    world.end(true);
    world.open("value-2");
    world.assert_readable(&["value-1"]);
    world.run("cursor set orders audit --to latest");
    world.end(true);
    assert_eq!(world.run("consume orders --from cursor:audit"), "value-2\n");
}
