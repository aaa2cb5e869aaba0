//! `x-consistent-hash` and `x-delayed-message`.

use super::*;

#[test]
fn a_hash_follows_the_weights_and_moves_keys_only_to_a_new_queue() {
    let mut broker = Broker::new(1);
    broker.all(["a", "b", "c"].map(declare));
    broker.all([Change::DeclareExchange(exchange("x", "x-consistent-hash")), bind("x", "a", "1"), bind("x", "b", "3")]);
    assert_eq!(broker.code(OWN, bind("x", "c", "heavy")), Some(406));
    let spread = |broker: &Broker| Vec::from_iter((0..2_000).flat_map(|key| broker.routes("x", &key.to_string())));
    let percent = |queues: &[String], name: &str| queues.iter().filter(|one| *one == name).count() / 20;
    let before = spread(&broker);
    broker.all([bind("x", "c", "4")]);
    let after = spread(&broker);
    assert_eq!((before.len(), after.len()), (2_000, 2_000));
    assert!(percent(&before, "a").abs_diff(25) < 5 && percent(&after, "c").abs_diff(50) < 5);
    assert!(before.iter().zip(&after).all(|(before, after)| before == after || after == "c"));
}

#[test]
fn a_hash_of_a_header_ignores_the_routing_key() {
    let (mut broker, arguments) = (Broker::new(1), table([("hash-header", "user".into())]));
    let hashed = Change::DeclareExchange(AmqpExchange { arguments, ..exchange("x", "x-consistent-hash") });
    broker.all([hashed, declare("a"), declare("b"), bind("x", "a", "1"), bind("x", "b", "1")]);
    let queue = |key: i64, user: i64| broker.route("x", &[&key.to_string()], table([("user", user.into())]));
    assert!((0..20).all(|key| queue(key, 0) == queue(0, 0)));
    assert!((0..20).any(|user| queue(0, user) != queue(0, 0)));
}

#[test]
fn only_queues_behind_a_delayed_exchange_are_delayed() {
    let (mut broker, untyped) = (Broker::new(1), exchange("later", "x-delayed-message"));
    assert_eq!(broker.code(OWN, Change::DeclareExchange(untyped.clone())), Some(406));
    let typed = AmqpExchange { arguments: table([("x-delayed-type", "topic".into())]), ..untyped };
    broker.all([Change::DeclareExchange(typed), declare("now"), declare("then"), chain("amq.fanout", "later")]);
    broker.all([bind("amq.fanout", "now", ""), bind("later", "then", "a.*")]);
    let view = broker.0.view();
    let envelope = Envelope { namespace: NAMESPACE, exchange: "amq.fanout", routing_keys: &["a.b"], properties: &[] };
    let Route { queues, delayed } = route(&view, envelope, Arguments::new).unwrap();
    assert_eq!((queues.len(), delayed), (2, vec![find_queue(&view, NAMESPACE, "then").unwrap().id]));
}
