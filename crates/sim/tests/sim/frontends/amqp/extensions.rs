//! RabbitMQ's extensions: policies, delays, priorities and timeouts.

use lockgate_wire::proto::{AmqpPolicy, ChangeAmqp, ChangeAmqpOk};

use super::*;

fn integer(name: &str, value: i64) -> Table {
    TableBuilder::default().integer(name, value).build()
}

#[test]
fn a_policy_applies_to_a_message_that_is_already_delivered() {
    for mut fixture in layouts() {
        let fixture = &mut fixture;
        let mut peer = Peer::with_queue(fixture, Table::default());
        peer.call(fixture, QueueDeclare { queue: "dead".into(), ..Default::default() });
        peer.call(fixture, BasicConsume { consumer_tag: "d".into(), ..consume("dead") });
        peer.enqueue(fixture, &["a"]);
        peer.consume(fixture, 0);
        assert_eq!(peer.deliveries(fixture), "a");
        let keys = [("dead-letter-exchange", ""), ("dead-letter-routing-key", "dead")];
        let definition = keys.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let policy = AmqpPolicy { name: "p".into(), pattern: "^q$".into(), definition, ..Default::default() };
        let _: ChangeAmqpOk =
            fixture.brokers.manage(&ChangeAmqp { set_policy: Some(policy.into()), ..Default::default() }).unwrap();
        peer.send(fixture, BasicReject { delivery_tag: 1, requeue: false });
        assert_eq!(peer.deliveries(fixture), "a");
    }
}

#[test]
fn an_exchanges_delay_survives_a_failover_and_precedes_the_time_to_live() {
    let fixture = &mut Fixture::new(Layout::Gateway);
    let mut peer = Peer::with_queue(fixture, integer("x-message-ttl", 10_000));
    let arguments = TableBuilder::default().text("x-delayed-type", "fanout").build();
    peer.call(
        fixture,
        ExchangeDeclare { exchange: "x".into(), kind: "x-delayed-message".into(), arguments, ..Default::default() },
    );
    peer.call(fixture, QueueBind { queue: "q".into(), exchange: "x".into(), ..Default::default() });
    peer.consume(fixture, 0);
    let (mut out, properties) =
        (BytesMut::new(), Properties { headers: Some(integer("x-delay", 30_000)), ..Default::default() });
    put_publish(&mut out, 1, BasicPublish { exchange: "x".into(), ..Default::default() }, &properties, b"later");
    fixture.write(peer.client, &out);
    let due_ms = fixture.brokers.now_ms() + 30_000;
    peer.publish(fixture, "q".into(), &properties, &["now"]);
    assert_eq!(peer.deliveries(fixture), "now");
    peer.send(fixture, BasicAck { delivery_tag: 1, multiple: false });
    fixture.advance(1_000);
    fixture.fail_over(("q", 0));
    assert_eq!(peer.receive(fixture).body, "later");
    assert!((due_ms..due_ms + 2_000).contains(&fixture.brokers.now_ms()));
}

#[test]
fn a_lower_consumer_gets_only_what_a_higher_one_cannot_take() {
    for mut fixture in layouts() {
        let fixture = &mut fixture;
        let (mut low, mut high) = (Peer::with_queue(fixture, Table::default()), Peer::open(fixture, 0));
        low.call(fixture, BasicConsume { arguments: integer("x-priority", -1), ..consume("q") });
        high.consume(fixture, 2);
        low.enqueue(fixture, &["a", "b", "c"]);
        assert_eq!([high.deliveries(fixture), low.deliveries(fixture)], ["a b", "c"]);
        high.send(fixture, BasicAck { delivery_tag: 2, multiple: true });
        fixture.advance(100);
        low.enqueue(fixture, &["d"]);
        low.enqueue(fixture, &["e"]);
        assert_eq!(high.deliveries(fixture), "d e");
    }
}

#[test]
fn only_a_missing_acknowledgement_times_out() {
    let (fixture, peer) = &mut standalone(integer("x-consumer-timeout", 3_000));
    peer.consume(fixture, 0);
    peer.enqueue(fixture, &["a"]);
    assert_eq!(peer.deliveries(fixture), "a");
    peer.send(fixture, BasicAck { delivery_tag: 1, multiple: false });
    fixture.advance(10_000);
    peer.enqueue(fixture, &["b"]);
    assert_eq!(peer.deliveries(fixture), "b");
    assert!(matches!(peer.receive(fixture).method, Method::ChannelClose(ChannelClose { code: 406, .. })));
    let mut other = Peer::open(fixture, 0);
    other.consume(fixture, 0);
    assert_eq!(other.deliveries(fixture), "b*");
}

#[test]
fn a_quorum_queue_has_two_priorities_and_a_delivery_limit() {
    let (fixture, peer) = &mut standalone(TableBuilder::default().text("x-queue-type", "quorum").build());
    for priority in [0, 4, 5, 9] {
        let properties = Properties { priority: Some(priority), ..Default::default() };
        peer.publish(fixture, "q".into(), &properties, &[&priority.to_string()]);
    }
    peer.consume(fixture, 0);
    assert_eq!(peer.deliveries(fixture), "5 9 0 4");
    for delivery_tag in 4..=24 {
        peer.send(fixture, BasicReject { delivery_tag, requeue: true });
        assert_eq!(peer.deliveries(fixture), if delivery_tag < 24 { "4*" } else { "" });
    }
}

#[test]
fn a_delayed_retry_grows_with_failures_and_counts_no_nack() {
    for (kind, expected_seconds) in [("all", [2, 2, 4, 5]), ("failed", [0, 2, 4, 5]), ("returned", [2, 0, 0, 0])] {
        for mut fixture in layouts() {
            let (fixture, mut arguments) = (&mut fixture, TableBuilder::default());
            arguments.text("x-queue-type", "quorum").integer("x-delivery-limit", 3).text("x-delayed-retry-type", kind);
            arguments.integer("x-delayed-retry-min", 2_000).integer("x-delayed-retry-max", 5_000);
            let mut peer = Peer::with_queue(fixture, arguments.build());
            peer.enqueue(fixture, &["a"]);
            peer.consume(fixture, 0);
            assert_eq!(peer.deliveries(fixture), "a");
            let seconds = [1, 2, 3, 4].map(|delivery_tag| {
                let start_ms = fixture.brokers.now_ms();
                if delivery_tag == 1 {
                    peer.send(fixture, BasicNack { delivery_tag, multiple: false, requeue: true });
                } else {
                    peer.send(fixture, BasicReject { delivery_tag, requeue: true });
                }
                assert_eq!(peer.receive(fixture).body, "a");
                (fixture.brokers.now_ms() - start_ms + 100) / 1_000
            });
            assert_eq!(seconds, expected_seconds, "{kind}");
            peer.send(fixture, BasicReject { delivery_tag: 5, requeue: true });
            fixture.advance(10_000);
            assert_eq!(peer.deliveries(fixture), "");
        }
    }
}

#[test]
fn the_client_may_close_its_socket_first() {
    let (fixture, peer) = &mut standalone(Table::default());
    assert_eq!(peer.call(fixture, ConnectionClose::default()).id(), ConnectionCloseOk::ID);
    for is_closed in [false, true] {
        fixture.advance(2_000);
        assert_eq!(fixture.is_closed(peer.client), is_closed);
    }
}

#[test]
fn a_queue_that_is_being_deleted_conflicts_with_no_declaration() {
    let (fixture, peer) = &mut standalone(Table::default());
    let declare = QueueDeclare { queue: "temporary".into(), ..Default::default() };
    peer.call(fixture, QueueDeclare { auto_delete: true, ..declare.clone() });
    peer.call(fixture, consume("temporary"));
    fixture.brokers.cluster.node(0).hold_journal = true;
    peer.send(fixture, BasicCancel { consumer_tag: "c".into(), no_wait: true });
    peer.send(fixture, declare);
    fixture.advance(100);
    fixture.brokers.cluster.node(0).release();
    assert_eq!(peer.receive(fixture).method.id(), QueueDeclareOk::ID);
}
