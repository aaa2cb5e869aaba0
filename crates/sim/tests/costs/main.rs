//! Pins what the engine and the frontends spend on one operation: allocations, syncs, journal bytes and mesh frames.
//! Unlike times, these counts are the same on every machine. The server's sockets and threads are not included.
//!
//! A count that falls fails too, so that `costs.txt` stays tight. `UPDATE_COSTS=1` rewrites that file.

#![allow(clippy::unwrap_used)]

mod rig;

use std::fmt::Write;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{MetadataRequest, ProduceRequest};
use lockgate_amqp::codec::client::{Receiver, handshake, put_publish};
use lockgate_amqp::codec::{BasicPublish, ConfirmSelect, Method, Properties, QueueDeclare, put_method};
use lockgate_sim::frontends::resp::{self, Reply};
use lockgate_sim::frontends::{Protocol, REDIS_TOPIC, kafka};
use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::proto::TopicKind;

use self::rig::{Client, Io, Rig};

const PINNED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/costs/costs.txt");
const WARM_UP_REQUESTS: usize = 64;
const REQUESTS: usize = 256;
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// The growth of a table adds fractions of an allocation, which may differ between compilers. A whole one fails.
const TOLERANCE: f64 = 0.45;

/// A connected client, and what it sends again and again.
struct Load {
    client: Client,
    request: Bytes,
    /// Checks the response to one request.
    check: Box<dyn FnMut(&mut BytesMut)>,
}

/// Returns the shard for the connection, given that of the partition.
type Placement = fn(usize) -> usize;

fn redis(rig: &mut Rig, place: Placement, command: &[&str], pipeline: usize) -> Load {
    rig.create_topic(REDIS_TOPIC, TopicKind::Cache);
    let check = move |received: &mut BytesMut| {
        (0..pipeline).for_each(|_| assert!(matches!(resp::decode(received), Some(Reply::Text(text)) if text == "OK")));
    };
    let client = rig.connect(Protocol::Redis, place(rig.shard_of(REDIS_TOPIC)));
    Load { client, request: resp::encode(command).repeat(pipeline).into(), check: Box::new(check) }
}

fn set(rig: &mut Rig, place: Placement) -> Load {
    redis(rig, place, &["SET", "key", VALUE], 1)
}

fn set_pipeline(rig: &mut Rig, place: Placement) -> Load {
    redis(rig, place, &["SET", "key", VALUE], 16)
}

fn script(rig: &mut Rig, place: Placement) -> Load {
    let source = "redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[2], ARGV[1])";
    redis(rig, place, &["EVAL", source, "2", "count", "key", VALUE], 1)
}

fn amqp_publish(rig: &mut Rig, place: Placement) -> Load {
    let open = |rig: &mut Rig, shard, method: Method| {
        let (client, mut bytes) = (rig.connect(Protocol::Amqp, shard), BytesMut::new());
        rig.send(client, &handshake("costs", 0));
        put_method(&mut bytes, 1, method);
        rig.send(client, &bytes);
        rig.received.clear();
        client
    };
    open(rig, 0, QueueDeclare { queue: "q".into(), durable: true, ..Default::default() }.into());
    let client = open(rig, place(rig.shard_of("q")), ConfirmSelect::default().into());
    let (mut request, mut receiver) = (BytesMut::new(), Receiver::default());
    let publish = BasicPublish { routing_key: "q".into(), mandatory: true, ..Default::default() };
    put_publish(&mut request, 1, publish, &Properties::default(), VALUE.as_bytes());
    let check = move |received: &mut BytesMut| {
        assert!(matches!(receiver.receive(received).unwrap().unwrap().method, Method::BasicAck(_)));
    };
    Load { client, request: request.freeze(), check: Box::new(check) }
}

fn kafka_batch(rig: &mut Rig, place: Placement) -> Load {
    rig.create_topic("t", TopicKind::Stream);
    let client = rig.connect(Protocol::Kafka, place(rig.shard_of("t")));
    let version = *kafka::versions::<MetadataRequest>().end();
    rig.send(client, &kafka::encode(&kafka::metadata("t"), version, 1));
    let topic = kafka::decode::<MetadataRequest>(&mut rig.received, version, 1).unwrap().topics.remove(0);
    let mut batch = BatchBuilder::new(Codec::None);
    let record = Record { value: Some(VALUE.into()), timestamp_ms: 1_700_000_000_000, ..Record::default() };
    (0..16).for_each(|_| batch.push(&record).unwrap());
    let version = *kafka::versions::<ProduceRequest>().end();
    let check = move |received: &mut BytesMut| {
        let response = kafka::decode::<ProduceRequest>(received, version, 2).unwrap();
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    };
    let request = kafka::encode(&kafka::produce(&topic, [(0, batch.build(None))]), version, 2);
    Load { client, request, check: Box::new(check) }
}

/// The allocations, syncs, journal bytes and mesh frames of one request.
fn measure(rig: &mut Rig, Load { client, request, mut check }: Load) -> [f64; 4] {
    let mut run = |rig: &mut Rig| {
        let allocations = allocation_counter::measure(|| rig.send(client, &request)).count_total;
        check(&mut rig.received);
        allocations
    };
    (0..WARM_UP_REQUESTS).for_each(|_| _ = run(rig));
    rig.io = Io::default();
    let allocations = (0..REQUESTS).map(|_| run(rig)).sum();
    [allocations, rig.io.syncs, rig.io.journal_bytes, rig.io.mesh_frames].map(|total| total as f64 / REQUESTS as f64)
}

fn table() -> String {
    let loads = [
        ("set", set as fn(&mut Rig, Placement) -> Load),
        ("16-sets", set_pipeline),
        ("script", script),
        ("amqp-publish", amqp_publish),
        ("kafka-batch", kafka_batch),
    ];
    let placements: [(_, Placement); 2] = [("same", |shard| shard), ("other", |shard| 1 - shard)];
    let mut table = "request        shard  allocations  syncs  journal-bytes  mesh-frames\n".to_owned();
    for (name, load) in loads {
        for (shard, place) in placements {
            let mut rig = Rig::start();
            let load = load(&mut rig, place);
            let [allocations, syncs, bytes, frames] = measure(&mut rig, load);
            writeln!(table, "{name:<14} {shard:<6} {allocations:>11.1} {syncs:>6.1} {bytes:>14.0} {frames:>12.1}")
                .unwrap();
        }
    }
    table
}

#[test]
fn requests_cost_what_is_pinned() {
    let measured = table();
    if std::env::var_os("UPDATE_COSTS").is_some() {
        std::fs::write(PINNED, &measured).unwrap();
    }
    let pinned = std::fs::read_to_string(PINNED).unwrap();
    let agree = |(one, other): (&str, &str)| match (one.parse::<f64>(), other.parse::<f64>()) {
        (Ok(one), Ok(other)) => (one - other).abs() <= TOLERANCE,
        _ => one == other,
    };
    assert!(
        measured.lines().count() == pinned.lines().count()
            && measured.split_whitespace().zip(pinned.split_whitespace()).all(agree),
        "the costs have changed; if that is intended, run with UPDATE_COSTS=1\npinned:\n{pinned}measured:\n{measured}"
    );
}

#[test]
fn concurrent_sets_share_a_sync_and_allocate_six_times_at_most() {
    const CLIENTS: usize = 50;
    let mut rig = Rig::start();
    let Load { request, mut check, .. } = set(&mut rig, |shard| shard);
    let shard = rig.shard_of(REDIS_TOPIC);
    let clients = Vec::from_iter((0..CLIENTS).map(|_| rig.connect(Protocol::Redis, shard)));
    let mut allocations = 0;
    for _ in 0..WARM_UP_REQUESTS {
        rig.io = Io::default();
        // Unlike the pinned counts, this includes the buffer that the server reads into.
        allocations = allocation_counter::measure(|| rig.send_together(&clients, &request)).count_total;
        (0..CLIENTS).for_each(|_| check(&mut rig.received));
    }
    assert_eq!(rig.io.syncs, 1);
    assert!(allocations <= 6 * CLIENTS as u64, "{allocations}");
}
