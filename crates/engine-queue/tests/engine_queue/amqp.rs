//! AMQP's definitions across brokers, exclusive queues, and direct replies.

use bytes::Bytes;
use lockgate_engine::amqp::{Envelope, route};
use lockgate_engine::{ClusterView, Input, Output};
use lockgate_engine_testkit::fixtures::with_store;
use lockgate_engine_testkit::{Brokers, Client, Cluster, Layout, member};
use lockgate_wire::amqp::{Arguments, ReplyAddress, reply_code};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::typed::Push;
use lockgate_wire::{Error, ErrorKind, proto};

fn queue(name: &str) -> Change {
    Change::DeclareQueue(proto::AmqpQueue { name: name.into(), durable: true, ..Default::default() })
}

fn exclusive(name: &str) -> Change {
    Change::DeclareQueue(proto::AmqpQueue { name: name.into(), exclusive: true, ..Default::default() })
}

fn exchange(name: &str) -> Change {
    Change::DeclareExchange(proto::AmqpExchange { name: name.into(), kind: "direct".into(), ..Default::default() })
}

fn binding(queue: &str, key: &str) -> proto::AmqpBinding {
    proto::AmqpBinding {
        source: "events".into(),
        destination: queue.into(),
        routing_key: key.into(),
        ..Default::default()
    }
}

fn bind(queue: &str, key: &str) -> Change {
    Change::Bind(binding(queue, key))
}

fn change(brokers: &mut Brokers, client: &Client, change: Change) -> Result<proto::ChangeAmqpOk, Error> {
    brokers.ask(client, &proto::ChangeAmqp::from(change))
}

fn declare(brokers: &mut Brokers, client: &Client, changes: impl IntoIterator<Item = Change>) {
    for one in changes {
        change(brokers, client, one).unwrap();
    }
}

/// The queues that the exchange `events` has for a key.
fn routed(view: &ClusterView, key: &str) -> Vec<String> {
    let envelope = Envelope { namespace: "default/default", exchange: "events", routing_keys: &[key], properties: &[] };
    route(view, envelope, Arguments::new).unwrap().queues.iter().map(|topic| topic.amqp_name().to_owned()).collect()
}

fn assert_routed_everywhere(brokers: &Brokers, key: &str, queues: &[&str]) {
    for shard in brokers.cluster.nodes.iter().flatten().flat_map(|node| &node.shards) {
        assert_eq!(routed(shard.view(), key), queues);
        assert!(shard.routing_lease_end() > brokers.cluster.now.mono);
    }
}

fn has_topic(cluster: &mut Cluster, node: usize, name: &str) -> bool {
    cluster.node(node).view.topic_by_name(&format!("default/default/{name}")).is_some()
}

/// A client of the catalog's leader, and another node.
fn leader_and_follower(brokers: &mut Brokers) -> (Client, usize) {
    let first = brokers.connect_to(0);
    let leader = brokers.cluster.catalogs_leader(0, first.connection);
    (brokers.connect_to(leader), (leader + 1) % 3)
}

fn isolate(brokers: &mut Brokers, node: usize) {
    (0..3).filter(|other| *other != node).for_each(|other| brokers.cluster.cut(node, other));
}

#[test]
fn every_shard_honors_a_confirmed_binding() {
    for layout in [Layout::Standalone, Layout::Direct] {
        let mut brokers = Brokers::new(layout);
        for node in 0..brokers.cluster.nodes.len() {
            let client = brokers.connect_to(node);
            let name = format!("worker@{node}");
            declare(&mut brokers, &client, [exchange("events"), queue(&name), bind(&name, "key")]);
            assert_routed_everywhere(&brokers, "key", &[&name]);
            declare(&mut brokers, &client, [Change::Unbind(binding(&name, "key"))]);
            assert_routed_everywhere(&brokers, "key", &[]);
        }
        brokers.assert_idle();
    }
}

#[test]
fn a_redeclaration_needs_no_other_node() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (client, follower) = leader_and_follower(&mut brokers);
    let all = [exchange("events"), queue("jobs"), bind("jobs", "key")];
    declare(&mut brokers, &client, all.clone());
    brokers.advance(1_000);
    let client = brokers.connect_to(follower);
    brokers.cluster.hold_links(follower);
    for one in all {
        let id = brokers.send(&client, &proto::ChangeAmqp::from(one), Bytes::new());
        brokers.response(&client, id).expect("it responds at once").unwrap();
    }
}

#[test]
fn a_redeclaration_waits_for_an_unconfirmed_binding() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (first, follower) = leader_and_follower(&mut brokers);
    declare(&mut brokers, &first, [exchange("events"), queue("jobs")]);
    let second = brokers.connect_to(first.node);
    let request = proto::ChangeAmqp::from(bind("jobs", "key"));
    isolate(&mut brokers, follower);
    brokers.send(&first, &request, Bytes::new());
    brokers.cluster.until(|cluster| !routed(&cluster.node(first.node).view, "key").is_empty());
    let id = brokers.send(&second, &request, Bytes::new());
    assert!(brokers.response(&second, id).is_none());

    brokers.wait(&second, id).unwrap();
    let now = brokers.cluster.now.mono;
    assert!(brokers.cluster.node(follower).shards.iter().all(|shard| shard.routing_lease_end() <= now));
}

#[test]
fn a_dead_broker_delays_only_the_first_change() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (client, lost) = leader_and_follower(&mut brokers);
    declare(&mut brokers, &client, [exchange("events"), queue("jobs")]);
    brokers.kill(lost);
    brokers.cluster.until(|cluster| cluster.node(client.node).view.nodes.values().any(|known| !known.is_running()));
    declare(&mut brokers, &client, [bind("jobs", "first")]);
    let start_ms = brokers.now_ms();
    declare(&mut brokers, &client, [bind("jobs", "second")]);
    assert!(brokers.now_ms() - start_ms < 200);

    brokers.start(lost);
    brokers.cluster.until(|cluster| {
        let now = cluster.now.mono;
        cluster.node(lost).shards.iter().all(|shard| shard.routing_lease_end() > now)
    });
    assert_routed_everywhere(&brokers, "second", &["jobs"]);
}

fn drain(brokers: &mut Brokers, client: &Client, node: usize) {
    let drain = proto::ChangeNode { node_id: node as u32 + 1, intent: proto::NodeIntent::Drain as i32 };
    brokers.ask::<_, proto::ChangeNodeOk>(client, &drain).unwrap();
    brokers.advance(2_000);
}

#[test]
fn a_broker_that_has_shut_down_delays_no_change() {
    assert_shutdown_delays_no_change(false);
}

#[test]
fn a_drained_broker_that_has_shut_down_delays_no_change() {
    assert_shutdown_delays_no_change(true);
}

fn assert_shutdown_delays_no_change(is_drained: bool) {
    let mut brokers = Brokers::new(Layout::Direct);
    let (client, stopping) = leader_and_follower(&mut brokers);
    if is_drained {
        drain(&mut brokers, &client, stopping);
    }
    declare(&mut brokers, &client, [exchange("events"), queue("jobs")]);
    let worker = brokers.connect_to(stopping);
    declare(&mut brokers, &worker, [exclusive("replies")]);
    brokers.stop(stopping);
    // The second follows the node's change from draining to left.
    for key in ["key", "later"] {
        let start_ms = brokers.now_ms();
        declare(&mut brokers, &client, [bind("jobs", key)]);
        assert!(brokers.now_ms() - start_ms < 200, "{} ms", brokers.now_ms() - start_ms);
        brokers.advance(4_000);
    }

    brokers.start(stopping);
    brokers.cluster.until(|cluster| {
        let now = cluster.now.mono;
        cluster.node(stopping).shards.iter().all(|shard| shard.routing_lease_end() > now)
    });
    assert_routed_everywhere(&brokers, "key", &["jobs"]);
}

#[test]
fn a_declared_queue_does_not_wait_for_an_election_timeout() {
    let mut brokers = Brokers::new(Layout::Direct);
    let client = brokers.connect_to(1);
    let start_ms = brokers.now_ms();
    declare(&mut brokers, &client, [queue("jobs")]);
    brokers.leader(("jobs", 0));
    assert!(brokers.now_ms() - start_ms < 200, "{} ms", brokers.now_ms() - start_ms);
}

#[test]
fn an_exclusive_queue_ends_with_its_connection_or_process() {
    for layout in [Layout::Standalone, Layout::Direct] {
        let mut brokers = Brokers::new(layout);
        let owner = brokers.connect_to(0);
        let other = brokers.connect_to(0);
        declare(&mut brokers, &owner, [exclusive("first")]);
        declare(&mut brokers, &other, [exclusive("second")]);
        assert_eq!(reply_code(&change(&mut brokers, &other, exclusive("first")).unwrap_err()), Some(405));

        brokers.disconnect(&owner);
        brokers.cluster.until(|cluster| !has_topic(cluster, 0, "first"));
        assert!(has_topic(&mut brokers.cluster, 0, "second"));
        brokers.kill(0);
        brokers.start(0);
        brokers.cluster.until(|cluster| !has_topic(cluster, 0, "second"));
        brokers.assert_idle();
    }
}

#[test]
fn a_declaration_that_outlives_its_connection_is_undone() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (_, node) = leader_and_follower(&mut brokers);
    let owner = brokers.connect_to(node);
    brokers.cluster.hold_links(node);
    brokers.send(&owner, &proto::ChangeAmqp::from(exclusive("late")), Bytes::new());
    brokers.disconnect(&owner);
    brokers.cluster.release_links(node);
    brokers.cluster.until(|cluster| cluster.node(node).view.deleted_topics().count() == 1);
    assert!(!has_topic(&mut brokers.cluster, node, "late"));
}

#[test]
fn an_isolated_broker_loses_its_exclusive_queues_and_their_connections() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (client, lost) = leader_and_follower(&mut brokers);
    let owner = brokers.connect_to(lost);
    declare(&mut brokers, &owner, [exclusive("replies")]);
    isolate(&mut brokers, lost);
    brokers.cluster.until(|cluster| !has_topic(cluster, client.node, "replies"));
    brokers.cluster.heal();
    brokers.cluster.until(|cluster| !has_topic(cluster, lost, "replies"));
    assert!(brokers.cluster.node(lost).closed.contains(&owner.connection));
}

#[test]
fn grants_limit_changes_but_not_redeclarations() {
    let mut brokers = Brokers::new(Layout::Standalone);
    brokers.create_key("admin", &["manage:cluster:*", "manage:topic:*/*/*"]);
    let admin = brokers.connect_to(0);
    let all = [exchange("events"), queue("jobs"), bind("jobs", "key")];
    declare(&mut brokers, &admin, all.clone());
    let mut connect = |name: &str, grant: &str| {
        let key = brokers.create_key(name, &[grant]);
        brokers.connect_as(("jobs", 0), &key)
    };
    let producer = connect("producer", "publish:topic:*");
    let consumer = connect("consumer", "subscribe:topic:*");
    let stranger = connect("stranger", "subscribe:topic:amq.gen-own*");

    declare(&mut brokers, &producer, all);
    let private = |name: &str| proto::ChangeAmqp { is_server_named: true, ..exclusive(name).into() };
    brokers.ask::<_, proto::ChangeAmqpOk>(&consumer, &private("amq.gen-mine")).unwrap();
    brokers.ask::<_, proto::ChangeAmqpOk>(&stranger, &private("amq.gen-own")).unwrap();
    declare(&mut brokers, &consumer, [bind("amq.gen-mine", "key")]);
    let arguments = [("x-dead-letter-exchange".to_owned(), "events".into())].into();
    let injecting = proto::AmqpQueue { name: "amq.gen-x".into(), exclusive: true, arguments, ..Default::default() };
    let injecting = proto::ChangeAmqp { is_server_named: true, ..Change::DeclareQueue(injecting).into() };
    assert_eq!(brokers.ask::<_, proto::ChangeAmqpOk>(&consumer, &injecting).unwrap_err().kind, ErrorKind::Forbidden);
    let refused = [
        (&producer, queue("other")),
        (&producer, bind("jobs", "other")),
        (&consumer, exchange("other")),
        (&consumer, exclusive("chosen")),
        (&consumer, Change::DeleteQueue(proto::AmqpQueue { name: "jobs".into(), ..Default::default() })),
        (&stranger, queue("jobs")),
        (&stranger, bind("amq.gen-own", "key")),
    ];
    for (client, one) in refused {
        assert_eq!(change(&mut brokers, client, one.clone()).unwrap_err().kind, ErrorKind::Forbidden, "{one:?}");
    }
    let listed: proto::ListAmqpOk = brokers.ask(&stranger, &proto::ListAmqp::default()).unwrap();
    assert!(listed.exchanges.is_empty());
    declare(
        &mut brokers,
        &consumer,
        [Change::DeleteQueue(proto::AmqpQueue { name: "amq.gen-mine".into(), ..Default::default() })],
    );
    assert_routed_everywhere(&brokers, "key", &["jobs"]);
}

#[test]
fn an_alternate_exchange_needs_the_publish_grant() {
    let mut brokers = Brokers::new(Layout::Standalone);
    brokers.create_key("admin", &["manage:cluster:*", "manage:topic:*/*/*"]);
    let admin = brokers.connect_to(0);
    declare(&mut brokers, &admin, [exchange("events"), queue("jobs")]);
    let key = brokers.create_key("app", &["manage:topic:own*", "publish:topic:own*"]);
    let app = brokers.connect_as(("jobs", 0), &key);
    let mut with_alternate = |alternate: &str| {
        let arguments = [("alternate-exchange".to_owned(), alternate.into())].into();
        let own = proto::AmqpExchange { name: "own".into(), kind: "direct".into(), arguments, ..Default::default() };
        change(&mut brokers, &app, Change::DeclareExchange(own)).err().map(|error| error.kind)
    };
    assert_eq!(with_alternate(""), Some(ErrorKind::Forbidden));
    assert_eq!(with_alternate("events"), Some(ErrorKind::Forbidden));
    assert_eq!(with_alternate("own-unrouted"), None);
}

#[test]
fn a_publisher_cannot_bind_a_queue_that_it_may_only_read() {
    let mut brokers = Brokers::new(Layout::Standalone);
    brokers.create_key("admin", &["manage:cluster:*", "manage:topic:*/*/*"]);
    let admin = brokers.connect_to(0);
    declare(&mut brokers, &admin, [exchange("events"), queue("jobs")]);
    for (name, grant) in [("app", "publish:topic:events"), ("indirect", "publish:exchange:upstream")] {
        let key = brokers.create_key(name, &[grant, "subscribe:topic:*"]);
        let app = brokers.connect_as(("jobs", 0), &key);
        assert_eq!(change(&mut brokers, &app, bind("jobs", "key")).unwrap_err().kind, ErrorKind::Forbidden);
    }
}

#[test]
fn a_policy_needs_access_to_all_queues_and_an_operator_policy_a_manager() {
    let mut brokers = Brokers::new(Layout::Standalone);
    brokers.create_key("admin", &["manage:cluster:*", "manage:topic:*/*/*"]);
    let admin = brokers.connect_to(0);
    declare(&mut brokers, &admin, [queue("jobs")]);
    for (name, grant, expected) in [
        ("cluster", "manage:cluster:*", [false, true]),
        ("tenant", "manage:tenant:default", [true, true]),
        ("namespace", "manage:namespace:default/default", [true, false]),
        ("topics", "manage:topic:*", [false, false]),
    ] {
        let key = brokers.create_key(name, &[grant]);
        let client = brokers.connect_as(("jobs", 0), &key);
        let allowed = [false, true].map(|is_operator| {
            let definition = [("max-length".to_owned(), 1.into())].into();
            let policy = proto::AmqpPolicy { name: name.into(), is_operator, definition, ..Default::default() };
            let request = proto::ChangeAmqp { set_policy: Some(policy.into()), ..Default::default() };
            brokers.request(&client, &request, Bytes::new()).is_ok()
        });
        assert_eq!(allowed, expected, "{grant}");
    }
}

#[test]
fn a_direct_reply_reaches_its_connection_from_every_shard() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut brokers = Brokers::new(layout);
        let node = brokers.cluster.node(0);
        let connection = node.connect_raw(1);
        node.input(1, Input::TypedConnection { connection });
        let hello = proto::Hello { client_name: "amqp".into(), ..Default::default() };
        node.input(1, Input::Request { connection, request_id: 1, request: hello.into() });
        let address = ReplyAddress { connection: node.shards[1].connection_address(connection), token: [9; 16] };
        let reply = |brokers: &mut Brokers, from: usize| {
            let client = brokers.connect_to(from);
            let response = brokers.request(&client, &address.to_request(), Bytes::from_static(b"pong")).unwrap();
            response.message::<proto::AmqpReplyOk>().unwrap().is_delivered
        };
        // Successive connections are on alternating shards.
        for from in (0..brokers.cluster.nodes.len()).flat_map(|node| [node, node]) {
            assert!(reply(&mut brokers, from));
            let Some(Output::Push { push: Push::AmqpReply(body, payload), .. }) = brokers.cluster.node(0).typed.pop()
            else {
                panic!("the frontend got no reply from node {from}");
            };
            assert_eq!((body, &payload[..]), (address.to_request(), &b"pong"[..]));
        }
        brokers.cluster.node(0).disconnect(connection);
        assert!(!reply(&mut brokers, 0));
        brokers.assert_idle();
    }
}

#[test]
fn a_restore_brings_back_bindings_but_no_exclusive_queue() {
    let mut brokers = with_store(Layout::Standalone);
    let client = brokers.connect_to(0);
    declare(&mut brokers, &client, [exchange("events"), queue("jobs"), queue("a@b"), exclusive("own")]);
    declare(&mut brokers, &client, ["jobs", "a@b", "own"].map(|name| bind(name, "key")));
    let mut brokers = brokers.restored_into(Layout::Direct);
    brokers.advance(200);
    assert_routed_everywhere(&brokers, "key", &["jobs", "a@b"]);
    assert!(!has_topic(&mut brokers.cluster, 0, "own"));
}

#[test]
fn a_restored_topic_gets_its_bindings_unless_it_is_renamed() {
    let mut brokers = with_store(Layout::Standalone);
    let client = brokers.connect_to(0);
    declare(&mut brokers, &client, [exchange("events"), queue("jobs"), bind("jobs", "key")]);
    brokers.back_up();
    brokers.manage::<_, proto::DeleteTopicOk>(&proto::DeleteTopic { name: "jobs".into() }).unwrap();
    brokers.restore_topic("jobs", "copy").unwrap();
    assert_routed_everywhere(&brokers, "key", &[]);
    brokers.restore_topic("jobs", "").unwrap();
    assert_routed_everywhere(&brokers, "key", &["jobs"]);
}

/// Returns the owner of the exclusive queue `replies`, whose node holds no replica of it.
fn declare_on_a_drained_node(brokers: &mut Brokers, node: usize) -> Client {
    let drain = proto::ChangeNode { node_id: node as u32 + 1, intent: proto::NodeIntent::Drain as i32 };
    brokers.manage::<_, proto::ChangeNodeOk>(&drain).unwrap();
    brokers.advance(1_000);
    let owner = brokers.connect_to(node);
    declare(brokers, &owner, [exchange("events"), exclusive("replies"), bind("replies", "key")]);
    owner
}

fn hosts(brokers: &mut Brokers, owner: &Client) -> Vec<usize> {
    let queue = brokers.cluster.node(owner.node).view.topic_by_name("default/default/replies").unwrap();
    queue.partitions[0].replicas.iter().map(|placed| placed.node.0 as usize - 1).collect()
}

fn five_nodes() -> Brokers {
    Brokers::on(Layout::Direct, Cluster::of((0..5).map(|number| member(number, 5, 2)).collect()))
}

#[test]
fn an_exclusive_queue_on_other_nodes_survives_one_of_them_and_ends_with_two() {
    let mut brokers = five_nodes();
    let owner = declare_on_a_drained_node(&mut brokers, 4);
    let hosts = hosts(&mut brokers, &owner);
    assert!(hosts.len() == 3 && !hosts.contains(&4), "{hosts:?}");
    // The catalog keeps its majority if at most one of the first three nodes fails.
    let first = *hosts.iter().min().unwrap();
    let second = *hosts.iter().max().unwrap();
    brokers.kill(first);
    brokers.advance(20_000);
    assert_eq!(routed(&brokers.cluster.node(4).view, "key"), ["replies"]);
    assert!(!brokers.cluster.node(4).closed.contains(&owner.connection));

    brokers.kill(second);
    brokers.cluster.until(|cluster| !has_topic(cluster, 4, "replies"));
    assert!(routed(&brokers.cluster.node(4).view, "key").is_empty());
    assert!(brokers.cluster.node(4).closed.contains(&owner.connection));
}

#[test]
fn an_exclusive_queue_causes_no_health_warning() {
    let mut brokers = Brokers::new(Layout::Direct);
    let owner = brokers.connect_to(0);
    declare(&mut brokers, &owner, [exclusive("replies")]);
    brokers.advance(5_000);
    let cluster: proto::DescribeClusterOk = brokers.ask(&owner, &proto::DescribeCluster::default()).unwrap();
    assert!(!format!("{cluster:?}").contains("replies"), "{cluster:?}");
}

#[test]
fn an_exclusive_queue_is_gone_when_its_node_has_shut_down() {
    for (node, is_drained) in (0..3).flat_map(|node| [(node, false), (node, true)]) {
        let mut brokers = Brokers::new(Layout::Direct);
        let owner = brokers.connect_to(node);
        declare(&mut brokers, &owner, [exclusive("replies")]);
        if is_drained {
            drain(&mut brokers, &owner, node);
            assert!(has_topic(&mut brokers.cluster, node, "replies"), "node {node}");
        }
        brokers.stop(node);
        brokers.advance(500);
        assert!(!has_topic(&mut brokers.cluster, (node + 1) % 3, "replies"), "node {node}, drained: {is_drained}");
    }
}

#[test]
fn only_its_owner_changes_the_settings_of_an_exclusive_queue() {
    let mut brokers = Brokers::new(Layout::Standalone);
    let [owner, other] = [0, 0].map(|node| brokers.connect_to(node));
    declare(&mut brokers, &owner, [exclusive("mine")]);
    let set = [("message_ttl_ms".to_owned(), "1ms".to_owned())].into();
    let alter = proto::AlterTopic { name: "mine".into(), set, ..Default::default() };
    assert_eq!(brokers.ask::<_, proto::AlterTopicOk>(&other, &alter).unwrap_err().kind, ErrorKind::Forbidden);
    brokers.ask::<_, proto::AlterTopicOk>(&owner, &alter).unwrap();
}

#[test]
fn a_queue_deleted_as_a_topic_is_declared_nowhere() {
    let mut brokers = Brokers::new(Layout::Direct);
    let (operator, follower) = leader_and_follower(&mut brokers);
    brokers.create("jobs", proto::TopicKind::Queue, 1, &[]);
    brokers.advance(1_000);
    let client = brokers.connect_to(follower);
    brokers.cluster.slow_links = (vec![follower], 50);
    brokers.ask::<_, proto::DeleteTopicOk>(&operator, &proto::DeleteTopic { name: "jobs".into() }).unwrap();
    let passive = proto::ChangeAmqp { passive: true, ..queue("jobs").into() };
    assert_eq!(
        brokers.ask::<_, proto::ChangeAmqpOk>(&client, &passive).unwrap_err().kind,
        lockgate_wire::amqp::NOT_FOUND
    );
}
