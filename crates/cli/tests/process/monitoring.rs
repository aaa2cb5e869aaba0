//! Lag and queue metrics, record searches, and closing a connection.

use std::fs;

use lockgate_wire::proto;
use rustix::process::Signal;

use crate::support::raw::Raw;
use crate::support::{Broker, Scratch, wait_until};

struct World {
    broker: Broker,
    scratch: Scratch,
}

impl World {
    fn new() -> Self {
        let scratch = Scratch::new();
        let settings = [("LOCKGATE_SHARDS_COUNT", "2"), ("LOCKGATE_METRICS_SAMPLE_INTERVAL", "100ms")];
        Self { broker: scratch.broker_with(&settings), scratch }
    }

    fn run(&self, command: &str) -> String {
        self.scratch.run(&self.broker, &command.split(' ').collect::<Vec<_>>())
    }

    fn produce(&self, arguments: &str, lines: impl Iterator<Item = String>) {
        fs::write(self.scratch.file("input"), lines.map(|line| line + "\n").collect::<String>()).unwrap();
        self.run(&format!("produce {arguments} --file input"));
    }

    /// Afterwards, the records are only on disk.
    fn restart(&mut self) {
        self.broker.signal(Signal::TERM);
        wait_until("the broker has stopped", || self.broker.ended().is_some());
        self.broker = self.broker.start_again(&self.scratch);
    }

    fn expect(&self, series: &str, holds: impl Fn(Option<f64>) -> bool) {
        wait_until(&format!("{series} has the expected value"), || {
            let (_, text) = self.broker.get("/metrics");
            holds(text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()))
        });
    }
}

#[test]
fn lag_is_exported_in_records_and_seconds_within_the_series_limit() {
    let mut world = World::new();
    let of = |name, group| format!(r#"{name}{{group="default/default/{group}",topic="default/default/orders"}}"#);
    world.run("topic create orders --partitions 3");
    world.produce("orders", (0..30).map(|number| number.to_string()));
    world.run("group reset slow --topic orders --to earliest");
    world.run("group reset fast --topic orders --to latest");
    for is_restarted in [false, true] {
        if is_restarted {
            world.restart();
        }
        world.expect(&of("lockgate_group_lag", "slow"), |lag| lag == Some(30.0));
        world.expect(&of("lockgate_group_lag_seconds", "slow"), |age| age > Some(0.0) && age < Some(3_600.0));
        world.expect(&of("lockgate_group_lag_seconds", "fast"), |age| age == Some(0.0));
    }
    world.run("settings set metrics.max_series=1");
    world.expect("lockgate_metrics_omitted_series", |omitted| omitted == Some(1.0));
    world.expect(&of("lockgate_group_lag", "fast"), |lag| lag.is_none());
    world.run("group delete slow");
    world.expect(&of("lockgate_group_lag", "fast"), |lag| lag == Some(0.0));
}

#[test]
fn a_queue_exports_its_depth_age_and_dead_letters() {
    let world = World::new();
    let of = |name| format!(r#"lockgate_queue_{name}{{group="default",topic="default/default/jobs"}}"#);
    world.run("queue create dead");
    world.run("queue create jobs --partitions 2 --set dead_letter=dead");
    for partition in 0..2 {
        world.produce(&format!("jobs --partition {partition}"), (0..5).map(|number| number.to_string()));
    }
    world.run("queue take jobs --max 3 --settle fail");
    for (name, value) in [("ready", 7.0), ("unsettled", 7.0), ("dead_letters_total", 3.0)] {
        world.expect(&of(name), |found| found == Some(value));
    }
    for name in ["oldest_age_seconds", "ready_age_seconds"] {
        world.expect(&of(name), |age| age > Some(0.0) && age < Some(3_600.0));
    }
    let report: proto::InspectNodeOk = Raw::hello(&world.broker.client).ask(&proto::InspectNode::default()).unwrap();
    world.expect("lockgate_work_deliveries_total", |leased| leased == Some(report.delivered_records as f64));
}

#[test]
fn a_search_finds_the_same_records_in_memory_and_in_segments() {
    const START_MS: u64 = 1_700_000_000_000;
    let mut world = World::new();
    world.run("topic create orders --set segment_bytes=1MiB");
    let line = |n: u64| format!(r#"{{"key":"k{}","timestamp":{},"value":"<{n}>{:200}"}}"#, n % 7_000, START_MS + n, "");
    world.produce("orders -f json", (0..15_000).map(line));
    world.produce("orders -f json --compression zstd", (15_000..30_000).map(line));
    for is_restarted in [false, true] {
        if is_restarted {
            world.restart();
        }
        let found = |options: &str| -> Vec<u64> {
            let values = world.run(&format!("consume orders {options}"));
            values.lines().map(|value| value.trim_matches(['<', '>', ' ']).parse().unwrap()).collect()
        };
        assert_eq!(found("--key k5"), [5, 7_005, 14_005, 21_005, 28_005]);
        assert_eq!(found("--key k5 --from offset:6 --max 2"), [7_005, 14_005]);
        assert_eq!(found("--key k5 --contains <21"), [21_005]);
        assert_eq!(
            found(&format!("--from time:{} --until {}", START_MS + 14_999, START_MS + 15_001)),
            [14_999, 15_000]
        );
        assert!(found("--contains absent").is_empty());
        assert!(found("--contains <").into_iter().eq(0..30_000));
    }
    world.expect("lockgate_search_bytes_total", |bytes| bytes > Some(3e6));
}

#[test]
fn one_search_request_examines_a_bounded_part() {
    let world = World::new();
    world.run("topic create large");
    world.produce("large --compression zstd", (0..100).map(|_| "x".repeat(500_000)));
    let mut raw = Raw::hello(&world.broker.client);
    let topology: proto::TopologyOk = raw.ask(&proto::Topology { topics: vec!["large".into()] }).unwrap();
    let query = Some(proto::SearchQuery { contains: "y".into(), ..Default::default() });
    let request = proto::Search { topic_id: topology.topics[0].topic_id, query, ..Default::default() };
    let found: proto::SearchOk = raw.ask(&request).unwrap();
    assert!((1..100).contains(&found.next_offset), "{found:?}");
}

#[test]
fn an_operator_closes_exactly_the_named_connection() {
    let world = World::new();
    let mut clients = ["operator", "target"].map(|name| {
        let mut raw = Raw::connect(&world.broker.client);
        let hello = proto::Hello { client_id: name.into(), heartbeat_ms: 300_000, ..Default::default() };
        raw.ask::<_, proto::HelloOk>(&hello).unwrap();
        raw
    });
    let node: proto::InspectNodeOk =
        clients[0].ask(&proto::InspectNode { node_id: 0, max_connections: 10, ..Default::default() }).unwrap();
    let target = node.connections.iter().find(|one| one.client_id == "target").unwrap();
    assert!(target.protocol == "native" && target.requests == 1 && target.sent_bytes > 0, "{target:?}");
    let existed = [node.incarnation + 1, node.incarnation, node.incarnation].map(|incarnation| {
        let request = proto::CloseConnection { node_id: 0, incarnation, connection_id: target.connection_id };
        clients[0].ask::<_, proto::CloseConnectionOk>(&request).unwrap().existed
    });
    assert_eq!(existed, [false, true, false]);
    world.expect(r#"lockgate_connections_closed_total{reason="operator"}"#, |closed| closed == Some(1.0));
    wait_until("it is audited", || world.broker.log().contains("audit: close connection"));
}
