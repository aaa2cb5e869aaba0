//! Kafka requests: whatever the bytes are, a connection responds or closes, and each response has its own length.
//!
//! The input is a sequence of requests. The engine is a stand-in that lets every native request succeed with defaults.

use std::sync::Arc;

use bytes::BytesMut;
use lockgate_kafka::{Connection, Environment, Settings, Switch, ToEngine, framing};
use lockgate_wire::typed::{Request, Response};
use lockgate_wire::{MonoTime, proto};

use crate::stand_in::empty_response;

const MAX_REQUEST_BYTES: u32 = 1 << 20;
/// Polls after which a request must have ended. Time advances by a second with each that has no native request.
const MAX_POLLS: usize = 1_000_000;

pub(crate) fn run(bytes: &[u8]) {
    let environment = Environment {
        settings: Settings { auto_create_topics: Switch::On, ..Settings::default() },
        local_address: "localhost:7400".parse().unwrap(),
        client_host: "127.0.0.1".into(),
        seed: [1; 32],
        decoy_seed: [2; 32],
        view: Box::new(Arc::default),
        memory: Arc::default(),
    };
    let mut now = MonoTime::default();
    let (mut connection, mut buffer) = (Connection::new(environment, now), BytesMut::from(bytes));
    while let (None, Ok(Some(request))) = (connection.end(), framing::next_request(&mut buffer, MAX_REQUEST_BYTES)) {
        connection.received(request, now);
        assert!((0..MAX_POLLS).any(|_| !advance(&mut connection, &mut now)), "a request does not end");
    }
}

/// Returns whether the request needs another poll.
fn advance(connection: &mut Connection, now: &mut MonoTime) -> bool {
    connection.poll(*now);
    let has_requests = connection.has_requests();
    while let Some((id, ToEngine::Request(request))) = connection.next_request() {
        connection.responded(id, Ok(succeed(&request)));
    }
    while let Some(response) = connection.next_response() {
        assert_eq!(response.head[..4], (response.size() as u32 - 4).to_be_bytes());
        connection.written(response.size(), *now);
    }
    // An idle connection's deadline is minutes away.
    let is_waiting = connection.deadline().is_some_and(|at| at < now.plus_ms(120_000));
    if !has_requests {
        *now = now.plus_ms(1_000);
    }
    connection.end().is_none() && (has_requests || is_waiting)
}

fn succeed(request: &Request) -> Response {
    let Request::Topology(_) = request else { return empty_response(request) };
    let partitions = vec![proto::PartitionTopology::default(); 2];
    let topic = proto::TopicTopology { topic_id: 1, partitions, ..Default::default() };
    proto::TopologyOk { topics: vec![topic], ..Default::default() }.into()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let request = |key: u8, version: u8, body: &[u8]| {
        let request = [&[0, key, 0, version, 0, 0, 0, 7, 0, 1, b'c'][..], body].concat();
        [&(request.len() as u32).to_be_bytes()[..], &request].concat()
    };
    // Zeros are empty fields of the fixed-size encoding, and ones of the flexible one. The others make arrays.
    let bodies =
        [[0; 64].to_vec(), [0, 0, 0, 1, 0, 1, b't'].repeat(12), [&[0][..], &[2, 2, b't', 1, 0].repeat(16)].concat()];
    let mut seeds = Vec::new();
    for &(key, min, max) in &lockgate_kafka::versions() {
        seeds.extend(
            (min..=max).flat_map(|version| bodies.iter().map(move |body| request(key as u8, version as u8, body))),
        );
    }
    let produce = [255, 255, 255, 255, 0, 0, 0, 9, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0];
    let produce = |batch: Vec<u8>| request(0, 3, &[&produce[..], &(batch.len() as u32).to_be_bytes(), &batch].concat());
    let handshake = request(17, 1, b"\0\x0dSCRAM-SHA-256");
    let scram =
        [handshake, request(36, 0, b"\0\0\0\x0cn,,n=ann,r=x"), request(36, 0, b"\0\0\0\x11c=biws,r=x,p=AAAA")].concat();
    // These reach much code, so they are mutated as often as all the others.
    let count = seeds.len();
    seeds.extend(crate::batches::seeds().into_iter().map(produce).chain([scram]).cycle().take(count));
    seeds
}
