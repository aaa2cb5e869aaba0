//! A rate slows Kafka and Redis clients, and answers them within their default timeouts.

use kafka_protocol::messages::metadata_response::MetadataResponseTopic as Topic;
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use lockgate_engine_testkit::{Layout, batch_at};
use lockgate_sim::frontends::{Protocol, REDIS_TOPIC, kafka};
use lockgate_wire::proto;

use super::kafka_records::fetch;
use super::{Fixture, redis};

const RATE: usize = 2_000;

fn limited(layout: Layout, rate: &str) -> Fixture {
    let mut fixture = Fixture::new(layout);
    let tenant = proto::ChangeTenant { name: "default".into(), create: true, ..Default::default() };
    let _: proto::ChangeTenantOk = fixture.brokers.manage(&tenant).unwrap();
    let change = proto::ChangeQuota {
        tenant: "default".into(),
        set: [(rate.into(), RATE as u64)].into(),
        remove: vec![],
        ..Default::default()
    };
    let _: proto::ChangeQuotaOk = fixture.brokers.manage(&change).unwrap();
    fixture
}

/// A request to two partitions that is worth this many seconds of the rate.
fn bulk(topic: &Topic, seconds: usize) -> ProduceRequest {
    let half = batch_at(&[&"x".repeat(seconds * RATE / 2)], None, 0);
    kafka::produce(topic, [(0, half.clone()), (1, half)]).with_timeout_ms(30_000)
}

/// The whole seconds that an action takes.
fn seconds<T>(fixture: &mut Fixture, act: impl FnOnce(&mut Fixture) -> T) -> u64 {
    let start = fixture.brokers.now_ms();
    act(fixture);
    (fixture.brokers.now_ms() - start) / 1_000
}

#[test]
fn a_produce_request_is_answered_first_and_delays_the_next() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut fixture = limited(layout, "publish_rate");
        let (client, topic) = fixture.kafka_topic(2, &[]);
        let produce = |fixture: &mut Fixture| fixture.call(client, &bulk(&topic, 6)).throttle_time_ms;
        assert_eq!(seconds(&mut fixture, |fixture| assert_eq!(produce(fixture) / 1_000, 5)), 0);
        assert_eq!(seconds(&mut fixture, produce), 5);
    }
}

#[test]
fn pipelined_produce_requests_pass_on_credit_before_they_time_out() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    let sent = [(); 6].map(|()| fixture.send(client, &bulk(&topic, 15)));
    let longest_pause =
        |fixture: &mut Fixture| sent.map(|one| fixture.response(one).throttle_time_ms).into_iter().max();
    assert_eq!(seconds(&mut fixture, |fixture| assert!(longest_pause(fixture) > Some(60_000))), 25);
}

/// The seconds in which a producer that honours throttle times sends a backlog that is worth this many.
fn flush_seconds(layout: Layout, software: &'static str, backlog_seconds: usize) -> u64 {
    let mut fixture = limited(layout, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    let versions = ApiVersionsRequest::default().with_client_software_name(software.into());
    fixture.call(client, &versions.with_client_software_version("4.0.0".into()));
    seconds(&mut fixture, |fixture| {
        (0..backlog_seconds / 10).fold(0, |pause_ms, _| {
            fixture.advance(pause_ms);
            fixture.call(client, &bulk(&topic, 10)).throttle_time_ms as u64
        })
    })
}

#[test]
fn a_java_producers_buffer_passes_on_credit_before_it_expires() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let seconds = flush_seconds(layout, "apache-kafka-java", 340);
        assert!((88..110).contains(&seconds), "{seconds}");
    }
}

#[test]
fn other_producers_and_longer_floods_get_no_more_credit() {
    assert!(flush_seconds(Layout::Standalone, "kafkajs", 340) >= 325);
    assert!(flush_seconds(Layout::Standalone, "apache-kafka-java", 500) >= 250);
}

#[test]
fn a_java_producers_credit_pauses_a_light_producer_only_briefly() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (java, topic) = fixture.kafka_topic(2, &[]);
    let versions = ApiVersionsRequest::default().with_client_software_version("4.0.0".into());
    fixture.call(java, &versions.clone().with_client_software_name("apache-kafka-java".into()));
    let mut pause_ms = 0;
    for _ in 0..34 {
        fixture.advance(pause_ms);
        pause_ms = fixture.call(java, &bulk(&topic, 10)).throttle_time_ms as u64;
    }
    let light = fixture.connect_for(Protocol::Kafka, ("t", 0));
    fixture.call(light, &versions.with_client_software_name("kafkajs".into()));
    assert_eq!(fixture.call(light, &bulk(&topic, 1)).throttle_time_ms, 25_000);
}

#[test]
fn a_producer_pauses_for_all_of_its_own_debt() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    assert!(fixture.call(client, &bulk(&topic, 100)).throttle_time_ms > 98_000);
}

#[test]
fn a_tenant_in_debt_is_shown_at_its_rate() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    fixture.call(client, &bulk(&topic, 60));
    fixture.advance(10_000);
    let usage: proto::DescribeQuotaOk =
        fixture.brokers.manage(&proto::DescribeQuota { tenant: "default".into(), ..Default::default() }).unwrap();
    assert!(usage.quotas[0].used.is_some_and(|used| used.abs_diff(RATE as u64) < 300), "{usage:?}");
}

#[test]
fn without_credit_a_produce_request_ends_unapplied() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    fixture.call(client, &bulk(&topic, 335));
    fixture.send(client, &bulk(&topic, 1));
    fixture.advance(29_000);
    assert!(fixture.is_closed(client));
    fixture.advance(10_000);
    let reader = fixture.connect(Protocol::Kafka, 0);
    assert_eq!(fetch(&mut fixture, reader, &topic, 0).unwrap().len(), 1);
}

#[test]
fn a_throttled_fetch_is_empty_and_never_fails() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut fixture = limited(layout, "read_rate");
        let (client, topic) = fixture.kafka_topic(2, &[]);
        (0..2).for_each(|_| drop(fixture.call(client, &bulk(&topic, 16))));
        assert_eq!(fetch(&mut fixture, client, &topic, 0).unwrap().len(), 1);
        let read = |fixture: &mut Fixture| (0..100).find(|_| !fetch(fixture, client, &topic, 1).unwrap().is_empty());
        assert_eq!(seconds(&mut fixture, read), 7);
    }
}

#[test]
fn a_throttled_fetch_reports_the_high_watermark() {
    let mut fixture = limited(Layout::Standalone, "read_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    fixture.call(client, &bulk(&topic, 16));
    fetch(&mut fixture, client, &topic, 0).unwrap();
    let response = fixture.call(client, &kafka::fetch(&topic, [(1, 0)]));
    let partition = &response.responses[0].partitions[0];
    assert_eq!((kafka::records(partition).len(), partition.high_watermark), (0, 1));
}

#[test]
fn a_tenant_pays_only_for_its_part_of_a_produce_request() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    fixture.brokers.create("acme/shop/t", proto::TopicKind::Stream, 2, &[]);
    let (client, topic) = fixture.kafka_topic(2, &[]);
    let foreign = fixture.call(client, &kafka::metadata("acme/shop/t")).topics.remove(0);
    let mut request = bulk(&topic, 6);
    request.topic_data.extend(bulk(&foreign, 60).topic_data);
    let response = fixture.call(client, &request);
    assert_eq!((response.responses[1].partition_responses[0].error_code, response.throttle_time_ms / 1_000), (0, 5));
}

#[test]
fn a_disconnect_refunds_batches_that_were_never_submitted() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, topic) = fixture.kafka_topic(2, &[]);
    let malformed = kafka::produce(&topic, [(0, vec![0; 20 * RATE].into())]);
    assert!(fixture.call(client, &malformed).throttle_time_ms > 10_000);
    let socket = fixture.sockets[client.0].take().unwrap();
    fixture.brokers.cluster.node(socket.node).disconnect(socket.id);
    let next = fixture.connect(Protocol::Kafka, 0);
    assert_eq!(seconds(&mut fixture, |fixture| fixture.call(next, &bulk(&topic, 1))), 0);
}

#[test]
fn redis_commands_do_not_wait_for_a_producers_debt() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    fixture.brokers.create(REDIS_TOPIC, proto::TopicKind::Cache, 6, &[("multi_partition", "split")]);
    let ((producer, topic), client) = (fixture.kafka_topic(2, &[]), fixture.connect(Protocol::Redis, 0));
    fixture.call(producer, &bulk(&topic, 60));
    assert_eq!(seconds(&mut fixture, |fixture| redis::run(fixture, client, "INCR n")), 0);
    assert_eq!(seconds(&mut fixture, |fixture| redis::run(fixture, client, &format!("SET k {:01000}", 0))), 2);
    // Its partitions run one after the other.
    let sets: Vec<_> = (0..12).map(|key| format!("SET {key} {:01000}", 0)).collect();
    let transaction = format!("MULTI; {}; EXEC", sets.join("; "));
    assert_eq!(seconds(&mut fixture, |fixture| redis::run(fixture, client, &transaction)), 2);
}

#[test]
fn a_redis_pipeline_gets_steady_replies_at_the_rate() {
    let mut fixture = limited(Layout::Standalone, "publish_rate");
    let (client, set) = (redis::cache(&mut fixture, 1), format!("SET k {:0470}", 0));
    redis::run(&mut fixture, client, &[&*set; 8].join("; "));
    let count = redis::send(&mut fixture, client, &[&*set; 40].join("; "));
    let total = seconds(&mut fixture, |fixture| {
        (0..count).for_each(|_| assert!(seconds(fixture, |fixture| redis::replies(fixture, client, 1)) <= 1));
    });
    assert!((9..=11).contains(&total), "{total}");
}
