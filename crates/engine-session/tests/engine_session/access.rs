//! Who may do what: credentials, grants, and what becomes of living sessions when either changes.

use bytes::Bytes;
use lockgate_engine::access::ApiKey;
use lockgate_engine::limits::{SECRET_JOBS, WRONG_CREDENTIAL_MS};
use lockgate_engine_testkit::fixtures::{EVERYTHING, texts, with_key};
use lockgate_engine_testkit::{FaultyDisk, Node, batch, config, publish};
use lockgate_wire::op::Body;
use lockgate_wire::proto::auth::Credential;
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{self, CloseReason, PrincipalKind};
use lockgate_wire::{ConnectionId, Error, ErrorKind};

pub(crate) fn login(user: &str, password: &str) -> proto::Auth {
    proto::Auth { credential: Some(Credential::Login(proto::Login { user: user.into(), password: password.into() })) }
}

pub(crate) fn create_key(node: &mut Node, c: ConnectionId, name: &str, grants: &[&str]) -> String {
    let create = proto::CreateApiKey { name: name.into(), grants: texts(grants) };
    node.ask::<_, proto::CreateApiKeyOk>(c, &create).api_key
}

pub(crate) fn create_user(node: &mut Node, c: ConnectionId, name: &str, grants: &[&str]) {
    let create = proto::CreateUser { name: name.into(), password: "correct horse".into(), grants: texts(grants) };
    let _: proto::CreateUserOk = node.ask(c, &create);
}

fn change(node: &mut Node, c: ConnectionId, name: &str, grant: &[&str], revoke: &[&str]) -> Result<(), Error> {
    let kind = PrincipalKind::ApiKey as i32;
    let change = proto::ChangeGrants { kind, name: name.into(), grant: texts(grant), revoke: texts(revoke) };
    node.try_ask::<_, proto::ChangeGrantsOk>(c, &change).map(drop)
}

/// A connection of who has this key.
pub(crate) fn connect_as(node: &mut Node, shard: usize, key: &str) -> ConnectionId {
    let c = node.connect(shard);
    let _: proto::AuthOk = node.ask(c, &with_key(key));
    c
}

/// A node with an administrator, who is connected.
pub(crate) fn guarded(shards: u16) -> (Node, ConnectionId) {
    let mut node = Node::new(shards);
    let c = node.connect(0);
    let key = create_key(&mut node, c, "root", EVERYTHING);
    let admin = connect_as(&mut node, 0, &key);
    (node, admin)
}

fn refusal<A: Body + std::fmt::Debug>(result: Result<A, Error>) -> ErrorKind {
    result.unwrap_err().kind
}

#[test]
fn nobody_is_asked_until_somebody_makes_a_key_and_from_then_on_everybody_is() {
    let mut node = Node::new(2);
    let c = node.connect(0);
    let other = node.connect(1);
    let topic = node.create_topic(c, "orders", 1, &[]);
    let key = create_key(&mut node, c, "root", EVERYTHING);
    for c in [c, other] {
        let error = node.publish(c, topic, 0, batch(&["a"])).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Unauthenticated);
        assert!(error.message.contains("--api-key"), "{error}");
        let _: proto::PingOk = node.ask(c, &proto::Ping {});
    }
    let _: proto::AuthOk = node.ask(other, &with_key(&key));
    node.publish(other, topic, 0, batch(&["a"])).unwrap();
    let mut node = node.restart();
    let c = node.connect(0);
    assert_eq!(refusal(node.publish(c, topic, 0, batch(&["b"]))), ErrorKind::Unauthenticated, "also after a restart");
    let _: proto::AuthOk = node.ask(c, &with_key(&key));
    node.publish(c, topic, 0, batch(&["b"])).unwrap();
    node.disconnect(c);
    node.assert_idle();
}

#[test]
fn a_node_that_others_can_reach_asks_from_the_beginning_and_takes_the_key_of_its_directory() {
    let mut config = config(2);
    let key = ApiKey::new("admin", [9; 32]);
    config.access.admin_key = Some(key.clone());
    let mut node = Node::start(FaultyDisk::default(), config.clone());
    let c = node.connect(0);
    node.create_topic(c, "orders", 1, &[]);
    node.stop();
    config.access.is_exposed = true;
    let mut node = Node::start(node.disk, config);
    let c = node.connect(1);
    let list = proto::ListTopics::default();
    assert_eq!(refusal(node.try_ask::<_, proto::ListTopicsOk>(c, &list)), ErrorKind::Unauthenticated);
    let _: proto::AuthOk = node.ask(c, &with_key(key.reveal()));
    assert_eq!(node.ask::<_, proto::ListTopicsOk>(c, &list).topics.len(), 1);
}

#[test]
fn a_node_that_others_can_reach_and_that_knows_nobody_says_what_to_do() {
    let mut config = config(1);
    config.access.is_exposed = true;
    let node = Node::start(FaultyDisk::default(), config);
    assert!(node.logs.iter().any(|line| line.contains("no client can authenticate")), "{:?}", node.logs);
}

#[test]
fn who_may_view_the_cluster_sees_its_nodes_and_of_their_partitions_those_of_his_own_topics() {
    let (mut node, admin) = guarded(2);
    node.create_topic(admin, "secret", 2, &[]);
    let orders = node.create_topic(admin, "orders", 3, &[]);
    let nodes = proto::ListNodes {};
    let replicas = proto::ListReplicas { node_id: 1, limit: 2, ..Default::default() };
    let key = create_key(&mut node, admin, "shop", &["publish:topic:orders"]);
    let c = connect_as(&mut node, 1, &key);
    assert_eq!(refusal(node.try_ask::<_, proto::ListNodesOk>(c, &nodes)), ErrorKind::Forbidden);
    assert_eq!(refusal(node.try_ask::<_, proto::ListReplicasOk>(c, &replicas)), ErrorKind::Forbidden);
    let key = create_key(&mut node, admin, "watch", &["view:cluster:*", "subscribe:topic:orders"]);
    let c = connect_as(&mut node, 1, &key);
    let told: proto::ListNodesOk = node.ask(c, &nodes);
    assert_eq!((told.answered_by, told.nodes.len(), told.nodes[0].leads, told.nodes[0].holds), (1, 1, 5, 5));
    let first: proto::ListReplicasOk = node.ask(c, &replicas);
    let after = proto::ListReplicas { after_topic_id: orders, after_partition: 1, ..replicas };
    let second: proto::ListReplicasOk = node.ask(c, &after);
    assert_eq!((first.replicas.len(), first.more, second.replicas.len(), second.more), (2, true, 1, false));
    let all = first.replicas.iter().chain(&second.replicas);
    let seen: Vec<_> = all.map(|replica| (replica.topic_id, replica.partition, replica.leader_node)).collect();
    assert_eq!(seen, [(orders, 0, 1), (orders, 1, 1), (orders, 2, 1)]);
}

#[test]
fn who_may_not_learns_nothing_and_who_may_is_served() {
    let (mut node, admin) = guarded(2);
    let orders = node.create_topic(admin, "orders", 8, &[]);
    let secret = node.create_topic(admin, "secret", 1, &[]);
    let key = create_key(&mut node, admin, "shop", &["publish:topic:orders*"]);
    let c = connect_as(&mut node, 1, &key);
    for partition in 0..8 {
        node.publish(c, orders, partition, batch(&["a"])).unwrap();
    }
    let publishing = [secret, 999].map(|topic| node.publish(c, topic, 0, batch(&["a"])).unwrap_err());
    assert!(publishing.iter().all(|error| error.kind == ErrorKind::Forbidden), "{publishing:?}");
    assert_eq!(publishing[0].message.replace(&secret.to_string(), "999"), publishing[1].message, "there or not");
    assert!(!publishing[0].message.contains("secret"), "{}", publishing[0]);
    let fetch = proto::Fetch { topic_id: orders, ..Default::default() };
    assert_eq!(refusal(node.try_ask::<_, proto::FetchOk>(c, &fetch)), ErrorKind::Forbidden, "reading is another right");
    for name in ["secret", "none"] {
        let name = || name.to_owned();
        assert_eq!(
            refusal(node.try_ask::<_, proto::DescribeTopicOk>(c, &proto::DescribeTopic { name: name() })),
            ErrorKind::Forbidden
        );
        assert_eq!(
            refusal(node.try_ask::<_, proto::DeleteTopicOk>(c, &proto::DeleteTopic { name: name() })),
            ErrorKind::Forbidden
        );
        let topology: proto::TopologyOk = node.ask(c, &proto::Topology { topics: vec![name()] });
        assert_eq!(topology.topics[0].error.as_ref().unwrap().kind, "forbidden");
    }
    let seen: proto::ListTopicsOk = node.ask(c, &proto::ListTopics { after: String::new(), limit: 1 });
    assert_eq!((seen.topics.len(), seen.more, &*seen.topics[0].name), (1, false, "default/default/orders"));
    assert_eq!(refusal(node.publish(admin, 999, 0, batch(&["a"]))), ErrorKind::TopicNotFound, "who may all is told");
    let list = proto::ListPrincipals::default();
    assert_eq!(refusal(node.try_ask::<_, proto::ListPrincipalsOk>(c, &list)), ErrorKind::Forbidden);
    assert_eq!(
        refusal(change(&mut node, c, "shop", &["manage:cluster:*"], &[]).map(|()| proto::PingOk {})),
        ErrorKind::Forbidden
    );
    assert!(node.metrics(1).requests.access_forbidden >= 9);
}

#[test]
fn a_permission_that_is_taken_ends_what_it_allowed_on_every_shard() {
    let (mut node, admin) = guarded(2);
    let orders = node.create_topic(admin, "orders", 8, &[]);
    let other = node.create_topic(admin, "other", 1, &[]);
    let key = create_key(&mut node, admin, "reader", &["subscribe:topic:orders", "subscribe:topic:other"]);
    let c = connect_as(&mut node, 1, &key);
    for partition in 0..8 {
        node.subscribe(c, 10 + u64::from(partition), (orders, partition), At::Earliest(true), 1 << 20).unwrap();
    }
    node.subscribe(c, 30, (other, 0), At::Earliest(true), 1 << 20).unwrap();
    let fetch = proto::Fetch { topic_id: orders, max_wait_ms: 30_000, ..Default::default() };
    let waits = node.send_and_run(c, &fetch, Bytes::new());
    change(&mut node, admin, "reader", &[], &["subscribe:topic:orders"]).unwrap();
    let mut ended: Vec<u64> = std::iter::from_fn(|| node.ended(c))
        .map(|(id, reason, error)| {
            assert_eq!((reason, error.kind), (CloseReason::Unauthorized, ErrorKind::Forbidden));
            id
        })
        .collect();
    ended.sort_unstable();
    assert_eq!(ended, (10..18).collect::<Vec<u64>>());
    assert!(node.answer(c, waits).unwrap().unwrap().payload.is_empty(), "it waits no longer");
    for partition in 0..8 {
        node.publish(admin, orders, partition, batch(&["secret"])).unwrap();
    }
    node.publish(admin, other, 0, batch(&["told"])).unwrap();
    assert_eq!(node.delivered(c), [(30, 0, "told".to_owned())]);
    assert_eq!(refusal(node.subscribe(c, 40, (orders, 0), At::Latest(true), 1)), ErrorKind::Forbidden);
    change(&mut node, admin, "reader", &["subscribe:topic:orders"], &[]).unwrap();
    node.subscribe(c, 41, (orders, 0), At::Earliest(true), 1 << 20).unwrap();
    assert_eq!(node.delivered(c), [(41, 0, "secret".to_owned())]);
    node.disconnect(c);
    node.assert_idle();
}

#[test]
fn a_fetch_waits_no_longer_than_its_permission_lasts_though_nothing_else_happens_in_its_partition() {
    let (mut node, admin) = guarded(2);
    let orders = node.create_topic(admin, "orders", 8, &[]);
    let key = create_key(&mut node, admin, "reader", &["subscribe:topic:orders"]);
    let c = connect_as(&mut node, 1, &key);
    let fetch = |partition| proto::Fetch { topic_id: orders, partition, max_wait_ms: 30_000, ..Default::default() };
    let waiting: Vec<u64> = (0..8).map(|partition| node.send_and_run(c, &fetch(partition), Bytes::new())).collect();
    change(&mut node, admin, "reader", &[], &["subscribe:topic:orders"]).unwrap();
    for id in waiting {
        assert!(node.answer(c, id).expect("it waits no longer").unwrap().payload.is_empty());
    }
    node.assert_idle();
}

#[test]
fn a_change_of_grants_is_one_word_to_a_shard_however_many_connections_it_concerns() {
    let (mut node, admin) = guarded(2);
    let key = create_key(&mut node, admin, "reader", &["subscribe:topic:orders"]);
    for _ in 0..100 {
        connect_as(&mut node, 0, &key);
    }
    let before = node.metrics(0).mesh.frames;
    change(&mut node, admin, "reader", &["publish:topic:orders"], &[]).unwrap();
    let words = node.metrics(0).mesh.frames - before;
    assert!(words < 10, "{words} frames to the other shard");
}

#[test]
fn a_deleted_key_and_a_changed_password_end_what_was_open_with_them() {
    let (mut node, admin) = guarded(1);
    let topic = node.create_topic(admin, "orders", 1, &[]);
    let grants = &["subscribe:topic:*", "publish:topic:*"];
    let key = create_key(&mut node, admin, "shop", grants);
    create_user(&mut node, admin, "ann", grants);
    let by_key = connect_as(&mut node, 0, &key);
    let by_password = node.connect(0);
    let _: proto::AuthOk = node.ask(by_password, &login("ann", "correct horse"));
    for c in [by_key, by_password] {
        node.subscribe(c, 1, (topic, 0), At::Earliest(true), 1 << 20).unwrap();
        node.publish(c, topic, 0, batch(&["a"])).unwrap();
    }
    let delete = proto::DeletePrincipal { kind: PrincipalKind::ApiKey as i32, name: "shop".into() };
    let _: proto::DeletePrincipalOk = node.ask(admin, &delete);
    let set = proto::SetPassword { user: "ann".into(), password: "battery staple".into() };
    let _: proto::SetPasswordOk = node.ask(by_password, &set);
    for c in [by_key, by_password] {
        assert_eq!(node.ended(c).unwrap().1, CloseReason::Unauthorized);
        assert_eq!(refusal(node.publish(c, topic, 0, batch(&["b"]))), ErrorKind::Unauthenticated);
    }
    let _: proto::AuthOk = node.ask(by_password, &login("ann", "battery staple"));
    node.publish(by_password, topic, 0, batch(&["b"])).unwrap();
    node.advance(node.config.limits.hello_timeout_ms + 200);
    assert!(node.closed.contains(&by_key), "it does not say again who speaks");
    assert!(!node.closed.contains(&by_password));
}

#[test]
fn a_wrong_password_an_unknown_user_and_a_wrong_key_are_refused_alike_and_late() {
    let (mut node, admin) = guarded(1);
    create_user(&mut node, admin, "ann", &[]);
    let wrong_key = ApiKey::new("root", [1; 32]);
    let tries = [login("ann", "wrong"), login("eve", "wrong"), login("root", ""), with_key(wrong_key.reveal())];
    let mut refusals = Vec::new();
    for auth in tries {
        let c = node.connect(0);
        let id = node.send_and_run(c, &auth, Bytes::new());
        assert!(!node.may_read(c), "one guess at a time");
        node.advance(WRONG_CREDENTIAL_MS - 1);
        assert!(node.answer(c, id).is_none());
        node.advance(1);
        refusals.push(node.answer(c, id).unwrap().unwrap_err());
        assert!(node.may_read(c));
        let _: proto::AuthOk = node.ask(c, &login("ann", "correct horse"));
    }
    assert!(refusals.iter().all(|error| *error == refusals[0] && error.kind == ErrorKind::Unauthenticated));
    let c = node.connect(0);
    assert_eq!(refusal(node.try_ask::<_, proto::AuthOk>(c, &with_key("lg_root"))), ErrorKind::Unauthenticated);
    let metrics = node.metrics(0);
    assert_eq!((metrics.requests.access_invalid, metrics.requests.access_malformed), (4, 1));
}

#[test]
fn a_user_who_is_deleted_while_his_password_is_compared_is_not_let_in() {
    let (mut node, admin) = guarded(1);
    create_user(&mut node, admin, "ann", &[]);
    let c = node.connect(0);
    node.hold_secrets = true;
    let asked = node.send_and_run(c, &login("ann", "correct horse"), Bytes::new());
    let delete = proto::DeletePrincipal { kind: PrincipalKind::User as i32, name: "ann".into() };
    let _: proto::DeletePrincipalOk = node.ask(admin, &delete);
    node.release();
    node.advance(WRONG_CREDENTIAL_MS);
    assert_eq!(node.answer(c, asked).unwrap().unwrap_err().kind, ErrorKind::Unauthenticated);
}

#[test]
fn before_it_is_known_who_speaks_frames_are_small_and_time_is_short() {
    let (mut node, admin) = guarded(1);
    let topic = node.create_topic(admin, "orders", 1, &[]);
    let large = node.connect(0);
    let silent = node.connect(0);
    node.send_and_run(large, &publish(topic, 0), Bytes::from(vec![0; 70_000]));
    assert_eq!(node.connection_error(large).kind, ErrorKind::FrameTooLarge);
    node.advance(node.config.limits.hello_timeout_ms + 200);
    assert!(node.connection_error(silent).message.contains("no authentication within"));
    assert!(!node.closed.contains(&admin));
}

#[test]
fn whoever_goes_on_guessing_has_no_more_time_than_others() {
    let (mut node, _) = guarded(1);
    let c = node.connect(0);
    let wrong = with_key(ApiKey::new("root", [1; 32]).reveal());
    for _ in 0..20 {
        node.send(c, &wrong, Bytes::new());
    }
    node.advance(node.config.limits.hello_timeout_ms + 200);
    assert!(node.connection_error(c).message.contains("no authentication within"));
}

#[test]
fn little_is_kept_for_who_has_not_said_who_speaks_and_takes_no_answers() {
    let (mut node, _) = guarded(1);
    let c = node.connect(0);
    node.set_hold_written_of(c);
    for _ in 0..1_000 {
        node.send_and_run(c, &proto::ListTopics::default(), Bytes::new());
    }
    let most = u64::from(node.config.limits.max_frame_bytes_before_hello);
    let kept = node.metrics(0).session.outgoing_bytes;
    assert!((most..most + 1_000).contains(&kept), "{kept} bytes");
}

#[test]
fn passwords_that_are_worked_on_are_bounded() {
    let (mut node, admin) = guarded(1);
    create_user(&mut node, admin, "ann", &[]);
    let connections: Vec<_> = (0..=SECRET_JOBS).map(|_| node.connect(0)).collect();
    node.hold_secrets = true;
    let asked: Vec<_> =
        connections.iter().map(|c| (*c, node.send_and_run(*c, &login("ann", "correct horse"), Bytes::new()))).collect();
    let (last, others) = asked.split_last().unwrap();
    let error = node.answer(last.0, last.1).unwrap().unwrap_err();
    assert_eq!((error.kind, error.details.limit), (ErrorKind::Overloaded, Some(SECRET_JOBS as u64)));
    node.release();
    assert!(others.iter().all(|(c, id)| node.answer(*c, *id).unwrap().is_ok()));
}

#[test]
fn somebody_who_manages_the_cluster_is_always_left() {
    let (mut node, admin) = guarded(1);
    let delete = proto::DeletePrincipal { kind: PrincipalKind::ApiKey as i32, name: "root".into() };
    assert_eq!(refusal(node.try_ask::<_, proto::DeletePrincipalOk>(admin, &delete)), ErrorKind::LastManager);
    let error = change(&mut node, admin, "root", &[], &["manage:cluster:*"]).unwrap_err();
    assert!(error.message.contains("grant manage:cluster:* to another user or API key first"), "{error}");
}

#[test]
fn no_request_about_access_is_larger_than_the_catalogs_log_takes() {
    let mut config = config(1);
    config.journal.max_write_bytes = 128 << 10;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let kind = PrincipalKind::User as i32;
    let long = "x".repeat(1 << 19);
    let delete = proto::DeletePrincipal { kind, name: long.clone() };
    assert_eq!(refusal(node.try_ask::<_, proto::DeletePrincipalOk>(c, &delete)), ErrorKind::InvalidName);
    let set = proto::SetPassword { user: long.clone(), password: "correct horse".into() };
    assert_eq!(refusal(node.try_ask::<_, proto::SetPasswordOk>(c, &set)), ErrorKind::InvalidName);
    let grants = |count: usize| (0..count).map(|n| format!("publish:topic:{n:x>249}/{n:x>249}/{n:x>249}")).collect();
    let change = proto::ChangeGrants { kind, name: long, grant: grants(1), revoke: Vec::new() };
    assert_eq!(refusal(node.try_ask::<_, proto::ChangeGrantsOk>(c, &change)), ErrorKind::InvalidName);
    for (count, kind) in [(1_001, ErrorKind::LimitReached), (100, ErrorKind::InvalidRequest)] {
        let create = proto::CreateApiKey { name: "shop".into(), grants: grants(count) };
        assert_eq!(refusal(node.try_ask::<_, proto::CreateApiKeyOk>(c, &create)), kind, "{count}");
    }
    node.create_topic(c, "orders", 1, &[("max_batch_bytes", "32KiB")]);
}

#[test]
fn a_page_of_keys_with_many_grants_fits_a_frame() {
    let mut config = config(1);
    config.limits.max_frame_bytes = 256 << 10;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let admin = create_key(&mut node, c, "root", EVERYTHING);
    let admin = connect_as(&mut node, 0, &admin);
    let grants: Vec<String> = (0..60).map(|n| format!("publish:topic:{n:x>200}/{n:x>200}/{n:x>200}")).collect();
    for n in 0..9 {
        let create = proto::CreateApiKey { name: format!("key-{n}"), grants: grants.clone() };
        let _: proto::CreateApiKeyOk = node.ask(admin, &create);
    }
    let mut names: Vec<String> = Vec::new();
    loop {
        let after = names.last().cloned().unwrap_or_default();
        let list = proto::ListPrincipals { kind: PrincipalKind::ApiKey as i32, after, limit: 0 };
        let id = node.send_and_run(admin, &list, Bytes::new());
        let frame = node.answer(admin, id).unwrap().unwrap();
        assert!(frame.size() < 256 << 10, "{} bytes", frame.size());
        let page: proto::ListPrincipalsOk = frame.message().unwrap();
        names.extend(page.principals.into_iter().map(|key| key.name));
        if !page.more {
            break;
        }
    }
    assert_eq!(names.len(), 10);
}

#[test]
fn who_is_shut_out_while_a_secret_is_worked_on_makes_nothing_of_it() {
    let (mut node, admin) = guarded(2);
    let key = create_key(&mut node, admin, "deputy", &["manage:cluster:*"]);
    create_user(&mut node, admin, "ann", &[]);
    let deputy = connect_as(&mut node, 1, &key);
    let gone = connect_as(&mut node, 1, &key);
    let ann = node.connect(1);
    let _: proto::AuthOk = node.ask(ann, &login("ann", "correct horse"));
    node.hold_secrets = true;
    let create = |name: &str| proto::CreateApiKey { name: name.into(), grants: texts(EVERYTHING) };
    let asked = node.send_and_run(deputy, &create("back-door"), Bytes::new());
    node.send_and_run(gone, &create("side-door"), Bytes::new());
    let set = proto::SetPassword { user: "ann".into(), password: "a thief's".into() };
    let taken_over = node.send_and_run(ann, &set, Bytes::new());
    node.disconnect(gone);
    for (kind, name) in [(PrincipalKind::ApiKey, "deputy"), (PrincipalKind::User, "ann")] {
        let delete = proto::DeletePrincipal { kind: kind as i32, name: name.into() };
        let _: proto::DeletePrincipalOk = node.ask(admin, &delete);
    }
    node.release();
    create_user(&mut node, admin, "ann", &[]);
    for (c, id) in [(deputy, asked), (ann, taken_over)] {
        assert_eq!(node.answer(c, id).unwrap().unwrap_err().kind, ErrorKind::Unauthenticated);
    }
    let keys: proto::ListPrincipalsOk =
        node.ask(admin, &proto::ListPrincipals { kind: PrincipalKind::ApiKey as i32, ..Default::default() });
    assert_eq!(keys.principals.iter().map(|key| &*key.name).collect::<Vec<_>>(), ["root"]);
    node.assert_idle();
}

#[test]
fn whose_key_is_gone_is_told_so_whatever_he_sends() {
    let (mut node, admin) = guarded(1);
    let topic = node.create_topic(admin, "orders", 1, &[]);
    let key = create_key(&mut node, admin, "shop", &["publish:topic:*", "subscribe:topic:*"]);
    let c = connect_as(&mut node, 0, &key);
    node.subscribe(c, 1, (topic, 0), At::Earliest(true), 1 << 20).unwrap();
    let delete = proto::DeletePrincipal { kind: PrincipalKind::ApiKey as i32, name: "shop".into() };
    let _: proto::DeletePrincipalOk = node.ask(admin, &delete);
    let (_, reason, ended) = node.ended(c).unwrap();
    let refused = node.publish(c, topic, 0, batch(&[&"x".repeat(100_000)])).unwrap_err();
    assert_eq!((reason, &ended), (CloseReason::Unauthorized, &refused));
    assert_eq!(refused.kind, ErrorKind::Unauthenticated);
    assert!(refused.message.starts_with("this connection's principal, API key shop, was deleted"), "{refused}");
}

#[test]
fn what_is_revoked_is_taken_however_it_was_granted_or_the_grant_that_remains_is_named() {
    let (mut node, admin) = guarded(1);
    create_key(&mut node, admin, "shop", &["publish:topic:orders", "publish:topic:orders-eu", "subscribe:topic:*"]);
    let mut grants = |revoke: &str| {
        let result = change(&mut node, admin, "shop", &[], &[revoke]);
        let list = proto::ListPrincipals { kind: PrincipalKind::ApiKey as i32, after: "root".into(), limit: 1 };
        let listed: proto::ListPrincipalsOk = node.ask(admin, &list);
        (result, listed.principals[0].grants.clone())
    };
    let (error, kept) = grants("subscribe:topic:orders");
    let error = error.unwrap_err();
    assert!(error.message.contains("through subscribe:topic:default/default/*; revoke that"), "{error}");
    assert_eq!((error.kind, kept.len()), (ErrorKind::InvalidRequest, 3));
    let all_topics = texts(&["subscribe:topic:default/default/*"]);
    assert_eq!(grants("publish:topic:orders*"), (Ok(()), all_topics.clone()), "both lie within it");
    assert_eq!(grants("publish:topic:orders*"), (Ok(()), all_topics), "it is so already");
    assert_eq!(grants("subscribe:topic:*/*/*"), (Ok(()), Vec::new()));
}

#[test]
fn what_is_being_granted_does_not_outlive_a_revocation() {
    let (mut node, admin) = guarded(1);
    create_key(&mut node, admin, "shop", &[]);
    let kind = PrincipalKind::ApiKey as i32;
    let grant = texts(&["publish:topic:orders"]);
    let give = proto::ChangeGrants { kind, name: "shop".into(), grant, revoke: Vec::new() };
    let take = proto::ChangeGrants { grant: Vec::new(), revoke: texts(&["publish:topic:*"]), ..give.clone() };
    let given = node.send(admin, &give, Bytes::new());
    let taken = node.send_and_run(admin, &take, Bytes::new());
    assert!(node.answer(admin, given).unwrap().is_ok());
    assert_eq!(node.answer(admin, taken).unwrap().unwrap_err().kind, ErrorKind::Overloaded);
    let _: proto::ChangeGrantsOk = node.ask(admin, &take);
    let list = proto::ListPrincipals { kind, after: "root".into(), limit: 1 };
    let listed: proto::ListPrincipalsOk = node.ask(admin, &list);
    assert!(listed.principals[0].grants.is_empty());
}

#[test]
fn a_withdrawal_that_a_shard_has_not_heard_of_is_not_said_to_be_done() {
    let (mut node, admin) = guarded(2);
    create_key(&mut node, admin, "shop", &["publish:topic:*"]);
    node.hold_views = true;
    let kind = PrincipalKind::ApiKey as i32;
    let revoke = texts(&["publish:topic:*"]);
    let change = proto::ChangeGrants { kind, name: "shop".into(), grant: Vec::new(), revoke };
    let asked = node.send_and_run(admin, &change, Bytes::new());
    node.advance(4_000);
    assert!(node.answer(admin, asked).is_none());
    node.advance(2_000);
    assert_eq!(node.answer(admin, asked).unwrap().unwrap_err().kind, ErrorKind::OutcomeUnknown);
    node.release();
    let _: proto::ChangeGrantsOk = node.ask(admin, &change);
}

#[test]
fn the_end_of_a_subscription_that_waits_for_another_shard_outlives_a_change_of_grants() {
    let mut config = config(2);
    config.limits.mesh_requests = 1;
    let mut node = Node::start(FaultyDisk::default(), config);
    let c = node.connect(0);
    let admin = create_key(&mut node, c, "root", EVERYTHING);
    let admin = connect_as(&mut node, 0, &admin);
    let topic = node.create_topic(admin, "orders", 8, &[]);
    let key = create_key(&mut node, admin, "shop", &["subscribe:topic:*"]);
    // On one of the shards it is another one's partition.
    for shard in 0..2 {
        let c = connect_as(&mut node, shard, &key);
        node.subscribe(c, 1, (topic, 0), At::Latest(true), 1 << 20).unwrap();
        node.hold_mesh = true;
        let question = proto::ListOffsets { topic_id: topic, partition: 0, timestamp_ms: None, ..Default::default() };
        let other = connect_as(&mut node, shard, &key);
        node.send_and_run(other, &question, Bytes::new());
        let ended = node.send_and_run(c, &proto::Unsubscribe { subscription_id: 1 }, Bytes::new());
        let grant = texts(&[["publish:topic:*", "manage:topic:*"][shard]]);
        let change =
            proto::ChangeGrants { kind: PrincipalKind::ApiKey as i32, name: "shop".into(), grant, revoke: Vec::new() };
        node.send_and_run(admin, &change, Bytes::new());
        node.release();
        assert!(node.answer(c, ended).unwrap().is_ok());
        for partition in 1..8 {
            node.subscribe(c, u64::from(partition), (topic, partition), At::Latest(true), 1 << 20).unwrap();
        }
        node.publish(admin, topic, 0, batch(&["of the old subscription"])).unwrap();
        assert_eq!(node.delivered(c), []);
        node.disconnect(c);
    }
}

#[test]
fn who_may_not_read_a_topic_that_grew_is_not_told_of_it_by_listing_it() {
    let (mut node, admin) = guarded(1);
    let secret = node.create_topic(admin, "secret", 1, &[]);
    let _: proto::AddPartitionsOk =
        node.ask(admin, &proto::AddPartitions { name: "secret".into(), partitions: 2, ..Default::default() });
    let key = create_key(&mut node, admin, "shop", &["publish:topic:orders"]);
    let c = connect_as(&mut node, 0, &key);
    let listed = proto::ListedSubscription {
        subscription_id: 1,
        topic_id: secret,
        partitioning_version: 1,
        ..Default::default()
    };
    let asked = proto::Reconcile { subscriptions: vec![listed], ..Default::default() };
    let answer: proto::ReconcileOk = node.ask(c, &asked);
    assert_eq!(answer.subscriptions[0].reason(), CloseReason::Unauthorized);
    assert!(node.push_of::<proto::PartitionsAdded>(c).is_none());
}

#[test]
fn an_anonymous_client_cannot_race_the_first_key() {
    let mut node = Node::new(1);
    let owner = node.connect(0);
    let other = node.connect(0);
    let create = |name: &str| proto::CreateApiKey { name: name.into(), grants: texts(EVERYTHING) };
    node.hold_journal = true;
    let first = node.send_and_run(owner, &create("root"), Bytes::new());
    let second = node.send_and_run(other, &create("racer"), Bytes::new());
    node.release();
    assert!(node.answer(owner, first).unwrap().is_ok());
    assert_eq!(node.answer(other, second).unwrap().unwrap_err().kind, ErrorKind::Overloaded);
    assert_eq!(refusal(node.try_ask::<_, proto::CreateApiKeyOk>(other, &create("racer"))), ErrorKind::Unauthenticated);
}
