//! AMQP policies that change while a queue holds messages, and the dead letters that a queue keeps.

use lockgate_wire::proto::AmqpValue;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::queue::{header, is_overflow};

use super::*;

fn change(brokers: &mut Brokers, request: impl Into<proto::ChangeAmqp>) -> u64 {
    brokers.manage::<proto::ChangeAmqp, proto::ChangeAmqpOk>(&request.into()).unwrap().topic_id
}

fn table(entries: &[(&str, AmqpValue)]) -> BTreeMap<String, AmqpValue> {
    entries.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect()
}

fn declared(layout: Layout) -> Queue {
    let (mut brokers, arguments) = (Brokers::new(layout), table(&[("x-queue-type", "quorum".into())]));
    let queue = proto::AmqpQueue { name: "jobs".into(), durable: true, arguments, ..Default::default() };
    let topic = change(&mut brokers, Change::DeclareQueue(queue));
    Queue { brokers, topic, partition: 0, group: "", version: 1, members: 0 }
}

fn set_policy(q: &mut Queue, keys: &[(&str, AmqpValue)]) {
    let policy = proto::AmqpPolicy { name: "p".into(), definition: table(keys), ..Default::default() };
    change(&mut q.brokers, proto::ChangeAmqp { set_policy: Some(policy.into()), ..Default::default() });
}

/// Creates a queue, and binds it to `amq.direct` with its name.
fn bind(q: &mut Queue, name: &str, settings: &[(&str, &str)]) -> u64 {
    let topic = q.brokers.create(name, TopicKind::Queue, 1, settings);
    let (source, destination, routing_key) = ("amq.direct".into(), name.into(), name.into());
    change(&mut q.brokers, Change::Bind(proto::AmqpBinding { source, destination, routing_key, ..Default::default() }));
    topic
}

fn stored(q: &mut Queue, name: &str, topic_id: u64) -> Vec<String> {
    let fetch = proto::Fetch { topic_id, ..Default::default() };
    let records = decode(q.brokers.call_with((name, 0), &fetch, Bytes::new()).unwrap().payload);
    records.iter().map(|record| text(&record.value).to_owned()).collect()
}

fn routed(value: &str, key: &str) -> Record {
    with_header(record(value), header::ROUTING_KEY, key)
}

#[test]
fn a_message_keeps_the_time_to_live_under_which_it_was_published() {
    for layout in Layout::ALL {
        let mut q = declared(layout);
        q.publish(&["before any policy"]);
        for (ttl_ms, value) in [(3_600_000_i64, "an hour"), (1_000, "a second"), (3_600_000, "an hour again")] {
            set_policy(&mut q, &[("message-ttl", ttl_ms.into())]);
            q.publish(&[value]);
            q.advance(2_000);
        }
        set_policy(&mut q, &[("message-ttl", 1.into())]);
        q.advance(2_000);
        q.brokers.restart_gracefully();
        q.create_group("later", &[]);
        for group in ["", "later"] {
            q.group = group;
            let mut worker = q.worker(10);
            q.advance(2_000);
            assert_eq!(values(&q.drain(&mut worker)), ["before any policy", "an hour", "an hour again"]);
        }
    }
}

#[test]
fn a_queue_that_dead_letters_at_least_once_keeps_letters_without_a_route() {
    for layout in Layout::ALL {
        let mut q = declared(layout);
        let keys = [
            ("dead-letter-exchange", "amq.direct".into()),
            ("dead-letter-strategy", "at-least-once".into()),
            ("overflow", "reject-publish".into()),
            ("max-length", 2.into()),
            ("message-ttl", 0.into()),
        ];
        set_policy(&mut q, &keys);
        bind(&mut q, "early", &[]);
        for (value, key, counts) in [("a", "late", (1, 0)), ("b", "early", (1, 1)), ("c", "late", (2, 1))] {
            q.publish_records(&[routed(value, key)]).unwrap();
            q.until(|work| (work.dead, work.dead_lettered) == counts);
        }
        assert!(is_overflow(&q.publish_records(&[record("x")]).unwrap_err()));
        q.fail_over();
        q.until(|work| work.dead_letter_error.contains("no queue"));
        let late = bind(&mut q, "late", &[]);
        assert_eq!(q.until(|work| work.dead_lettered == 3).dropped, 0);
        assert_eq!(stored(&mut q, "late", late), ["a", "c"]);
    }
}

#[test]
fn a_full_target_delays_only_its_own_letters() {
    for layout in Layout::ALL {
        let mut q = Queue::new(layout, &[("dead_letter_exchange", "amq.direct"), ("message_ttl_ms", "0")]);
        bind(&mut q, "full", &[("max_ready_messages", "1"), ("ready_overflow", "reject")]);
        let free = bind(&mut q, "free", &[]);
        q.publish_records(&vec![routed("stuck", "full"); 1_500]).unwrap();
        q.publish_records(&[routed("passes", "free")]).unwrap();
        let work = q.until(|work| work.dead_lettered == 2 && work.dead_letter_error.contains("is full"));
        assert_eq!((work.dead, work.dropped), (1_499, 0));
        assert_eq!(stored(&mut q, "free", free), ["passes"]);
    }
}

#[test]
fn waiting_letters_follow_a_new_destination() {
    let mut q = Queue::standalone(&[("dead_letter_exchange", "amq.direct"), ("message_ttl_ms", "0")]);
    bind(&mut q, "full", &[("max_ready_messages", "0"), ("ready_overflow", "reject")]);
    let free = bind(&mut q, "free", &[]);
    q.publish_records(&[routed("a", "full")]).unwrap();
    q.until(|work| work.dead_letter_error.contains("is full"));
    q.alter(&[("dead_letter_routing_key", "free")]).unwrap();
    q.until(|work| work.dead_lettered == 1);
    assert_eq!(stored(&mut q, "free", free), ["a"]);
}

#[test]
fn letters_arrive_in_the_order_of_their_rejection() {
    for settings in [("dead_letter_exchange", "amq.direct"), ("dead_letter", "dead")] {
        let mut q = Queue::standalone(&[settings]);
        let (dead, puller) = (bind(&mut q, "dead", &[]), q.member(0));
        q.publish_records(&[routed("a", "dead"), routed("b", "dead")]).unwrap();
        let mut held = q.lease(&puller, 2);
        q.settle(&puller, SettleAction::Requeue, &[held.remove(0)]);
        held.extend(q.lease(&puller, 1));
        q.settle(&puller, SettleAction::Fail, &held);
        q.until(|work| work.dead_lettered == 2);
        assert_eq!(stored(&mut q, "dead", dead), ["b", "a"]);
    }
}
