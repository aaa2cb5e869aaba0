//! Declarations, deletions and routing. Every step also checks the stored forms of its command and of the catalog.

mod exchange_types;
mod keys;
mod permissions;
mod policies;

use lockgate_wire::amqp::{Arguments, reply_code};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{self, AmqpBinding, AmqpConnection, AmqpExchange, AmqpQueue, AmqpValue, ChangeAmqp};
use lockgate_wire::{Error, LogIndex, NodeId, TopicName, Uid, WallMs};
use proptest::prelude::*;

use super::*;
use crate::access::tenant::TenancyChange;
use crate::plan::{self, NewTopic};
use crate::{Catalog, Command, TopicKind, TopicLimits, backup};

const NAMESPACE: &str = "default/default";
const TIME: WallMs = WallMs(5);
const OWN: AmqpConnection = AmqpConnection { node_id: 1, incarnation: 1, shard: 0, connection_id: 7 };
const OTHER: AmqpConnection = AmqpConnection { connection_id: 8, ..OWN };

struct Broker(Catalog);

impl Broker {
    fn new(cluster: u8) -> Self {
        let (mut broker, cluster_id) = (Self(Catalog::default()), Uid([cluster; 16]));
        broker.apply(Command::InitCluster { cluster_id, node: NodeId(1), defaults_version: 0, time: TIME }).unwrap();
        broker
    }

    fn apply(&mut self, command: Command) -> Result<(), Error> {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        let result = self.0.apply(LogIndex(self.0.applied().0 + 1), &command);
        assert_eq!(Catalog::restore(&self.0.snapshot()).as_ref(), Ok(&self.0));
        result.map(drop)
    }

    fn send(&mut self, connection: AmqpConnection, request: impl Into<ChangeAmqp>) -> Result<(), Error> {
        let mut change = AmqpChange { connection: Some(connection), ..AmqpChange::new(request.into())? };
        let view = self.0.view();
        let creation = match change.effect(&view)? {
            Effect::Unchanged { .. } => return Ok(()),
            Effect::CreateQueue(queue) => {
                let declaration = QueueDeclaration::new(queue.clone(), None);
                plan::create_queue(&view, &TopicLimits::WIDEST, &declaration, queue_settings(queue)?, TIME)?
                    .encode()
                    .into()
            }
            _ => Vec::new(),
        };
        change.creation = creation;
        change.spares_messages = true;
        self.apply(Command::ChangeAmqp { change: Box::new(change), time: TIME })
    }

    fn all(&mut self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.send(OWN, change).unwrap());
    }

    fn code(&mut self, connection: AmqpConnection, request: impl Into<ChangeAmqp>) -> Option<u16> {
        reply_code(&self.send(connection, request).unwrap_err())
    }

    fn route(&self, exchange: &str, routing_keys: &[&str], headers: Arguments) -> Vec<String> {
        let view = self.0.view();
        let queues =
            route(&view, Envelope { namespace: NAMESPACE, exchange, routing_keys, properties: &[] }, || headers)
                .unwrap()
                .queues;
        queues.iter().map(|topic| topic.amqp_name().to_owned()).collect()
    }

    fn routes(&self, exchange: &str, routing_key: &str) -> Vec<String> {
        self.route(exchange, &[routing_key], Arguments::new())
    }
}

fn table<const N: usize>(entries: [(&str, AmqpValue); N]) -> Arguments {
    entries.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn queue(name: &str) -> AmqpQueue {
    AmqpQueue { name: name.into(), durable: true, ..AmqpQueue::default() }
}

fn exchange(name: &str, kind: &str) -> AmqpExchange {
    AmqpExchange { name: name.into(), kind: kind.into(), durable: true, ..AmqpExchange::default() }
}

fn binding(source: &str, destination: &str, routing_key: &str) -> AmqpBinding {
    let (source, destination, routing_key) = (source.into(), destination.into(), routing_key.into());
    AmqpBinding { source, destination, routing_key, ..AmqpBinding::default() }
}

fn declare(name: &str) -> Change {
    Change::DeclareQueue(queue(name))
}

fn bind(source: &str, destination: &str, routing_key: &str) -> Change {
    Change::Bind(binding(source, destination, routing_key))
}

fn chain(source: &str, destination: &str) -> Change {
    Change::Bind(AmqpBinding { to_exchange: true, ..binding(source, destination, "") })
}

fn exclusive(name: &str) -> Change {
    Change::DeclareQueue(AmqpQueue { exclusive: true, ..queue(name) })
}

#[test]
fn derives_distinct_valid_topic_names() {
    assert_eq!(topic_name(NAMESPACE, "orders.eu"), "default/default/orders.eu");
    let names =
        ["celery@host.pidbox", "celery host.pidbox", "a/b", "..", "__groups", &"é".repeat(127), &"x".repeat(255)];
    let topics: std::collections::BTreeSet<_> = names.iter().map(|name| topic_name(NAMESPACE, name)).collect();
    assert_eq!(topics.len(), names.len());
    assert!(topics.iter().all(|topic| TopicName::parse(topic).is_ok_and(|topic| !topic.is_system())));

    // The derived name is stored, so it must never change.
    let derived = topic_name(NAMESPACE, "a@b");
    assert_eq!(derived, "default/default/a_b-7508d8b5018ea640b852");
    let (mut broker, literal) = (Broker::new(1), derived.rsplit('/').next().unwrap());
    broker.all([declare("a@b")]);
    assert_eq!(broker.code(OWN, declare(literal)), Some(406));
    assert!(broker.routes("", literal).is_empty());
    assert_eq!(broker.routes("", "a@b"), ["a@b"]);
}

#[test]
fn refuses_with_rabbitmq_reply_codes() {
    let mut broker = Broker::new(1);
    broker.all([declare("q"), exclusive("own"), Change::DeclareExchange(exchange("x", "direct")), bind("x", "q", "k")]);
    let version = broker.0.applied();
    let with = |name: &str, argument: &str, value: AmqpValue| {
        ChangeAmqp::from(Change::DeclareQueue(AmqpQueue { arguments: table([(argument, value)]), ..queue(name) }))
    };
    let cases: Vec<(u16, ChangeAmqp)> = vec![
        (403, declare("amq.mine").into()),
        (403, Change::DeclareExchange(exchange("amq.mine", "direct")).into()),
        (403, Change::DeleteExchange(exchange("amq.direct", "")).into()),
        (403, bind("", "q", "q").into()),
        (404, bind("missing", "q", "").into()),
        (404, bind("x", "missing", "").into()),
        (404, ChangeAmqp { passive: true, ..declare("missing").into() }),
        (405, exclusive("own").into()),
        (405, exclusive("q").into()),
        (405, bind("x", "own", "").into()),
        (405, Change::DeleteQueue(queue("own")).into()),
        (406, Change::DeclareQueue(AmqpQueue { durable: false, ..queue("q") }).into()),
        (406, Change::DeclareExchange(exchange("x", "topic")).into()),
        (406, Change::DeclareExchange(exchange("y", "x-delayed-message")).into()),
        (406, ChangeAmqp { if_unused: true, ..Change::DeleteExchange(exchange("x", "")).into() }),
        (406, with("q", "x-message-ttl", 5_i64.into())),
        (406, with("new", "x-message-ttl", "5".into())),
        (406, with("new", "x-queue-type", "stream".into())),
        (406, with("new", "x-dead-letter-routing-key", "k".into())),
        (406, with("new", "note", "x".repeat(20_000).as_str().into())),
        (406, declare(&"x".repeat(256)).into()),
    ];
    for (code, request) in cases {
        assert_eq!(broker.code(OTHER, request.clone()), Some(code), "{request:?}");
    }
    broker.all([declare("q"), exclusive("own"), bind("x", "q", "k"), Change::DeleteQueue(queue("missing"))]);
    broker.all([Change::DeclareExchange(exchange("amq.topic", "topic")), Change::Unbind(binding("x", "missing", ""))]);
    assert_eq!(broker.0.applied(), version, "nothing was written");
}

#[test]
fn maps_arguments_to_settings() {
    let arguments = table([
        ("x-message-ttl", 0_i64.into()),
        ("x-max-priority", 9_i64.into()),
        ("x-delivery-limit", 2_i64.into()),
        ("x-dead-letter-exchange", "".into()),
        ("x-queue-mode", "lazy".into()),
        ("x-lockgate-max-messages", 70_i64.into()),
    ]);
    let mut broker = Broker::new(1);
    broker.all([Change::DeclareQueue(AmqpQueue { arguments, auto_delete: true, ..queue("q") })]);
    let view = broker.0.view();
    let config = &find_queue(&view, NAMESPACE, "q").unwrap().config;
    assert_eq!((config.message_ttl_ms, config.max_priority, config.max_attempts), (Some(0), 9, 3));
    assert_eq!((config.dead_letter_exchange.as_deref(), config.max_messages), (Some(""), Some(70)));
    assert!(config.auto_delete && config.count_requeues);
}

#[test]
fn a_native_queue_is_equivalent_if_it_has_the_requested_settings() {
    let mut broker = Broker::new(1);
    let settings = [("message_ttl_ms".to_owned(), "5s".to_owned())].into();
    let topic = NewTopic { name: "q".into(), kind: TopicKind::Queue, partitions: 2, replication_factor: 1, settings };
    broker.apply(plan::create_topic(&broker.0.view(), &TopicLimits::WIDEST, topic, TIME).unwrap()).unwrap();
    let with_ttl =
        |ms: i64| Change::DeclareQueue(AmqpQueue { arguments: table([("x-message-ttl", ms.into())]), ..queue("q") });
    broker.all([declare("q"), with_ttl(5_000), bind("amq.direct", "q", "k")]);
    assert_eq!(broker.code(OWN, with_ttl(6_000)), Some(406));
    assert_eq!(broker.routes("amq.direct", "k"), ["q"]);
}

#[test]
fn routes_to_each_queue_once_through_cycles_and_alternates() {
    let mut broker = Broker::new(1);
    let arguments = table([("alternate-exchange", "amq.fanout".into())]);
    broker.all([declare("a"), declare("b"), declare("rest")]);
    broker.all([Change::DeclareExchange(AmqpExchange { arguments, ..exchange("x", "direct") })]);
    broker.all(["one", "two"].map(|name| Change::DeclareExchange(exchange(name, "fanout"))));
    broker.all([bind("x", "a", "k"), bind("x", "a", "l"), bind("x", "b", "l"), bind("amq.fanout", "rest", "")]);
    broker.all([
        chain("one", "two"),
        chain("two", "one"),
        bind("one", "b", ""),
        bind("two", "b", ""),
        bind("two", "a", ""),
    ]);
    assert_eq!(broker.routes("x", "k"), ["a"]);
    assert_eq!(broker.routes("x", "k.more"), ["rest"]);
    assert_eq!(broker.route("x", &["k", "l"], Arguments::new()), ["a", "b"]);
    assert_eq!(broker.route("", &["b", "missing", "a", "b"], Arguments::new()), ["a", "b"]);
    assert_eq!(broker.routes("one", "any"), ["a", "b"]);
}

#[test]
fn matches_headers() {
    let mut broker = Broker::new(1);
    for mode in ["all", "any", "all-with-x"] {
        let arguments = table([
            ("x-match", mode.into()),
            ("size", 1_i64.into()),
            ("tag", AmqpValue::default()),
            ("x-id", true.into()),
        ]);
        broker.all([declare(mode), Change::Bind(AmqpBinding { arguments, ..binding("amq.headers", mode, "") })]);
    }
    let route = |headers| broker.route("amq.headers", &[""], headers);
    assert!(route(table([("size", "1".into()), ("x-id", true.into())])).is_empty());
    assert_eq!(route(table([("tag", "anything".into())])), ["any"]);
    assert_eq!(route(table([("tag", false.into()), ("size", 1_i64.into())])), ["all", "any"]);
    assert_eq!(route(table([("tag", false.into()), ("size", 1_i64.into()), ("x-id", true.into())])).len(), 3);
}

fn backtracks_to_match(pattern: &[&str], key: &[&str]) -> bool {
    match (pattern, key) {
        ([], _) => key.is_empty(),
        (["#", rest @ ..], _) => (0..=key.len()).any(|skipped| backtracks_to_match(rest, &key[skipped..])),
        ([wanted, rest @ ..], [word, others @ ..]) => {
            (*wanted == "*" || wanted == word) && backtracks_to_match(rest, others)
        }
        _ => false,
    }
}

fn dotted() -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(vec!["a", "ab", "", "*", "#", "a#"]), 0..5)
        .prop_map(|words| words.join("."))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn topic_patterns_agree_with_backtracking(
        patterns in prop::collection::vec(dotted(), 1..8),
        keys in prop::collection::vec(dotted(), 1..30),
    ) {
        let mut broker = Broker::new(1);
        for (number, pattern) in patterns.iter().enumerate() {
            broker.all([declare(&number.to_string()), bind("amq.topic", &number.to_string(), pattern)]);
        }
        for key in &keys {
            let words: Vec<_> = definitions::words(key).collect();
            let is_match = |number: &usize| backtracks_to_match(&definitions::words(&patterns[*number]).collect::<Vec<_>>(), &words);
            let expected: Vec<_> = (0..patterns.len()).filter(is_match).map(|number| number.to_string()).collect();
            prop_assert_eq!(broker.routes("amq.topic", key), expected);
        }
    }
}

#[test]
fn many_wildcards_need_no_backtracking() {
    let mut broker = Broker::new(1);
    broker.all([declare("q"), bind("amq.topic", "q", &("#.a.".repeat(60) + "b"))]);
    assert!(broker.routes("amq.topic", &("a.".repeat(126) + "c")).is_empty());
    assert_eq!(broker.routes("amq.topic", &("a.".repeat(126) + "b")), ["q"]);
}

#[test]
fn deleting_a_topic_removes_its_bindings_and_auto_delete_exchanges() {
    let mut broker = Broker::new(1);
    let temporary =
        |name: &str| Change::DeclareExchange(AmqpExchange { auto_delete: true, ..exchange(name, "fanout") });
    broker.all([declare("q"), temporary("outer"), temporary("inner"), chain("outer", "inner"), bind("inner", "q", "")]);
    let first = AmqpChange::deletion(find_queue(&broker.0.view(), NAMESPACE, "q").unwrap());
    broker.apply(Command::DeleteTopic { name: "q".into(), time: TIME }).unwrap();
    let left = broker.0.view().amqp;
    assert_eq!((left.exchange_count(), left.binding_count(), left.bytes()), (0, 0, 0));

    broker.all([declare("q")]);
    broker.apply(Command::ChangeAmqp { change: Box::new(first), time: TIME }).unwrap();
    assert_eq!(broker.routes("", "q"), ["q"], "a late deletion spares the next queue of that name");
}

#[test]
fn deleting_a_namespace_removes_only_its_exchanges() {
    let mut broker = Broker::new(1);
    let tenancy = |change| Command::ChangeTenancy { change, time: TIME };
    let namespace =
        |delete| TenancyChange::Namespace(proto::ChangeNamespace { tenant: "acme".into(), name: "a".into(), delete });
    let tenant = proto::ChangeTenant { name: "acme".into(), create: true, ..Default::default() };
    broker.apply(tenancy(TenancyChange::Tenant(tenant))).unwrap();
    broker.apply(tenancy(namespace(false))).unwrap();
    for namespace in ["acme/a", "acme/ab"] {
        let to_exchange =
            AmqpBinding { namespace: namespace.into(), to_exchange: true, ..binding("amq.topic", "x", "#") };
        let declared = AmqpExchange { namespace: namespace.into(), ..exchange("x", "direct") };
        broker.all([Change::DeclareExchange(declared), Change::Bind(to_exchange)]);
    }
    broker.apply(tenancy(namespace(true))).unwrap();
    let view = broker.0.view();
    assert_eq!((view.amqp.exchange_count(), view.amqp.binding_count()), (1, 1));
    assert_eq!(check_publish(&view, "acme/ab", "x"), Ok(()));
}

#[test]
fn exclusive_queues_end_with_their_connection_or_incarnation() {
    let mut broker = Broker::new(1);
    let register = |incarnation| Command::RegisterNode {
        node: NodeId(1),
        disk: Uid([1; 16]),
        incarnation,
        start: 0,
        listeners: Default::default(),
        zone: String::new(),
        is_private: false,
        time: TIME,
    };
    let names = |broker: &Broker| broker.route("", &["a", "b", "c"], Arguments::new());
    broker.all([exclusive("a"), exclusive("b")]);
    broker.send(OTHER, exclusive("c")).unwrap();
    broker.apply(register(1)).unwrap();
    assert_eq!(names(&broker), ["a", "b", "c"], "they were declared before their incarnation registered");
    broker.all([Change::ReleaseConnection(true)]);
    assert_eq!(names(&broker), ["c"]);
    broker.apply(register(2)).unwrap();
    assert_eq!((names(&broker).len(), broker.0.view().amqp.bytes()), (0, 0));
}

#[test]
fn temporary_queues_leave_nothing_behind() {
    let mut broker = Broker::new(1);
    broker.all([declare("lasting")]);
    let before = broker.0.snapshot().len();
    for number in 0..1_000 {
        let name = format!("reply@{number}");
        broker.all([exclusive(&name), bind("amq.direct", &name, &name), Change::ReleaseConnection(true)]);
    }
    // Counters and one range each of deleted topics and groups.
    assert!(broker.0.snapshot().len() < before + 48, "{} after {before}", broker.0.snapshot().len());
}

#[test]
fn an_export_restores_all_but_exclusive_queues() {
    let (mut source, mut target) = (Broker::new(1), Broker::new(2));
    source.all([exclusive("own"), declare("a@b"), Change::DeclareExchange(exchange("x", "topic"))]);
    source.all([bind("x", "own", "#"), bind("x", "a@b", "a.*")]);
    for command in backup::plan(&target.0, &source.0, &TopicLimits::WIDEST, TIME).unwrap() {
        target.apply(command).unwrap();
    }
    assert_eq!(target.routes("x", "a.b"), ["a@b"]);
    assert_eq!(target.0.view().topics().len(), 1);
}

#[test]
fn lists_visible_bindings_in_pages() {
    let mut broker = Broker::new(1);
    broker.all([declare("q"), declare("hidden"), bind("amq.direct", "hidden", "b")]);
    broker.all(["a", "b", "c"].map(|key| bind("amq.direct", "q", key)));
    let listing = proto::AmqpListing::Bindings as i32;
    let mut request = proto::ListAmqp { listing, namespace: NAMESPACE.into(), limit: 2, ..Default::default() };
    for (keys, is_last) in [(&["a", "b"][..], false), (&["c"][..], true)] {
        let page = list(&broker.0.view(), &request, |_, listed| !matches!(listed, Listed::Queue("hidden")));
        assert_eq!(page.bindings.iter().map(|one| one.routing_key.as_str()).collect::<Vec<_>>(), keys);
        assert_eq!(page.next.is_empty(), is_last);
        request.after = page.next;
    }
}
