//! The forwarding metrics of a real gateway and owner.

use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::{Error, proto};
use rustix::process::Signal;

use super::topic_led_by;
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::raw::Raw;
use crate::support::{Broker, LOCKGATE, Scratch, wait_until};

/// A gateway and a topic whose only replica is on a private broker, so that leadership cannot move.
struct Cluster {
    brokers: Vec<Broker>,
    nodes: [Scratch; 3],
    topic_id: u64,
    owner: usize,
}

impl Cluster {
    fn start() -> Self {
        let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
        let brokers = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |node| {
            let visibility = if node == 1 { "public" } else { "private" };
            NodeOptions { settings: vec![("LOCKGATE_BROKER_VISIBILITY", visibility.into())], ..NodeOptions::default() }
        });
        let topic = topic_led_by(|arguments| nodes[0].run(&brokers[0], arguments), "1", |leader| leader != 1);
        let mut route = None;
        wait_until("the topology names the owner", || {
            let request = proto::Topology { topics: vec![topic.clone()] };
            let topology: proto::TopologyOk = Raw::hello(&brokers[0].client).ask(&request).unwrap();
            let topic = &topology.topics[0];
            route = Some((topic.topic_id, topic.partitions[0].leader_node as usize)).filter(|(_, owner)| *owner != 0);
            route.is_some()
        });
        let (topic_id, owner) = route.unwrap();
        Self { brokers, nodes, topic_id, owner }
    }

    fn gateway(&self) -> &Broker {
        &self.brokers[0]
    }

    fn owner(&self) -> &Broker {
        &self.brokers[self.owner - 1]
    }

    fn connect(&self) -> Raw {
        Raw::hello(&self.gateway().client)
    }

    fn publish(&self, client: &mut Raw) -> Result<proto::PublishOk, Error> {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(&Record { value: Some("value".into()), ..Record::default() }).unwrap();
        let request = proto::Publish { topic_id: self.topic_id, partitioning_version: 1, ..proto::Publish::default() };
        client.ask_with(&request, &batch.build(None))
    }

    fn fetch(&self, offset: u64) -> proto::Fetch {
        proto::Fetch { topic_id: self.topic_id, offset, ..proto::Fetch::default() }
    }

    fn wait_for(&self, series: &str, value: f64) {
        wait_until(&format!("{series} is {value}"), || self.gateway().metric(series) == value);
    }

    fn wait_until_positive(&self, series: &str) {
        wait_until(&format!("{series} is positive"), || self.gateway().metric(series) > 0.0);
    }
}

#[test]
fn a_gateway_counts_sessions_operations_and_bytes() {
    let cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.publish(&mut client).unwrap();
    let _: proto::FetchOk = client.ask(&cluster.fetch(0)).unwrap();
    assert_eq!(client.ask::<_, proto::FetchOk>(&cluster.fetch(1000)).unwrap_err().kind.code(), 410);
    let (topic_id, at) = (cluster.topic_id, Some(proto::start_position::At::Latest(true)));
    let _: proto::ListOffsetsOk = client.ask(&proto::ListOffsets { topic_id, ..Default::default() }).unwrap();
    let start = Some(proto::StartPosition { at });
    let subscribe = proto::Subscribe { subscription_id: 1, topic_id, start, ..proto::Subscribe::default() };
    let _: proto::SubscribeOk = client.ask(&subscribe).unwrap();

    for (series, value) in [
        ("lockgate_forward_sessions", 1.0),
        (r#"lockgate_forward_session_events_total{event="opened"}"#, 1.0),
        (r#"lockgate_forward_operations_total{op="publish"}"#, 1.0),
        (r#"lockgate_forward_operations_total{op="fetch"}"#, 2.0),
        (r#"lockgate_forward_operations_total{op="subscribe"}"#, 1.0),
        (r#"lockgate_forward_operations_total{op="other"}"#, 1.0),
        (r#"lockgate_forward_requests_total{outcome="ok"}"#, 4.0),
        (r#"lockgate_forward_requests_total{outcome="rejected"}"#, 1.0),
        ("lockgate_forward_confirm_seconds_count", 1.0),
        ("lockgate_forward_in_flight_bytes", 0.0),
    ] {
        cluster.wait_for(series, value);
    }
    cluster.wait_until_positive(r#"lockgate_forward_bytes_total{direction="sent"}"#);
    cluster.wait_until_positive(r#"lockgate_forward_bytes_total{direction="received"}"#);
    for name in ["sessions", "sent_bytes_total", "received_bytes_total"] {
        wait_until(name, || cluster.gateway().metric_sum(&format!("lockgate_forward_owner_{name}")) > 0.0);
    }
    wait_until("the owner logs the session", || cluster.owner().log().contains("forwarded session of"));
    wait_until("the owner counts the session", || cluster.owner().metric("lockgate_forwarded_sessions") == 1.0);
    assert_eq!(cluster.gateway().metric_sum("lockgate_publish_records_total"), 0.0, "the publish is the owner's");

    client.request(&proto::Fetch { max_wait_ms: 20_000, ..cluster.fetch(1) }, &[]);
    cluster.wait_until_positive("lockgate_forward_in_flight_bytes");
}

#[test]
fn a_session_limit_rejects_with_503_naming_the_setting_and_is_counted() {
    let cluster = Cluster::start();
    let mut first = cluster.connect();
    for (setting, series) in [
        (
            "routing.max_upstream_sessions_per_owner",
            r#"lockgate_forward_rejections_total{limit="max_upstream_sessions_per_owner"}"#,
        ),
        ("routing.max_upstream_sessions", r#"lockgate_forward_rejections_total{limit="max_upstream_sessions"}"#),
    ] {
        cluster.publish(&mut first).unwrap();
        cluster.nodes[0].run(cluster.gateway(), &["settings", "set", &format!("{setting}=1")]);
        wait_until("a second session is rejected", || {
            let outcome = cluster.publish(&mut cluster.connect());
            outcome.is_err_and(|error| error.kind.code() == 503 && error.message.contains(setting))
        });
        cluster.wait_until_positive(series);
        cluster.nodes[0].run(cluster.gateway(), &["settings", "set", &format!("{setting}=")]);
    }
}

#[test]
fn a_publish_sent_to_a_frozen_owner_is_unknown_and_one_that_cannot_be_sent_is_unavailable() {
    let mut cluster = Cluster::start();
    let mut client = cluster.connect();
    cluster.publish(&mut client).unwrap();

    cluster.owner().signal(Signal::STOP);
    let error = cluster.publish(&mut client).unwrap_err();
    assert_eq!(error.kind.code(), 504, "{error}");
    cluster.wait_for(r#"lockgate_forward_requests_total{outcome="unknown"}"#, 1.0);

    cluster.brokers[cluster.owner - 1].kill();
    let error = cluster.publish(&mut cluster.connect()).unwrap_err();
    assert_eq!(error.kind.code(), 503, "{error}");
    cluster.wait_until_positive(r#"lockgate_forward_requests_total{outcome="unavailable"}"#);
    cluster.wait_until_positive(r#"lockgate_forward_session_events_total{event="lost"}"#);
}
