//! The quotas of users and API keys, in simulated time.

use bytes::Bytes;
use lockgate_engine_testkit::fixtures::EVERYTHING;
use lockgate_engine_testkit::{Brokers, Client, Layout, batch, publish, subscribe};
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{PrincipalKind, TopicKind};
use lockgate_wire::{Error, ErrorKind, proto};

const TOPIC: &str = "orders";
const FIRST: (&str, u32) = (TOPIC, 0);
const RATE: u64 = 100_000;

/// A topic with two partitions, and the keys `greedy` and `modest`.
fn with_keys(layout: Layout) -> (Brokers, u64, [String; 2]) {
    let mut brokers = Brokers::new(layout);
    let topic = brokers.create(TOPIC, TopicKind::Stream, 2, &[]);
    brokers.create_key("root", EVERYTHING);
    let keys = ["greedy", "modest"].map(|name| brokers.create_key(name, &["publish:topic:*", "subscribe:topic:*"]));
    (brokers, topic, keys)
}

fn key(name: &str) -> Option<proto::PrincipalName> {
    Some(proto::PrincipalName { kind: PrincipalKind::ApiKey.into(), name: name.into() })
}

fn change(name: &str, quota: &str, limit: Option<u64>) -> proto::ChangeQuota {
    let set = limit.into_iter().map(|limit| (quota.to_owned(), limit)).collect();
    proto::ChangeQuota { principal: key(name), set, remove: vec![quota.into()], ..Default::default() }
}

fn apply(brokers: &mut Brokers, change: &proto::ChangeQuota) -> Result<(), Error> {
    let proto::ChangeQuotaOk {} = brokers.manage(change)?;
    brokers.advance(1_000);
    Ok(())
}

fn status(brokers: &mut Brokers, name: &str, quota: &str) -> proto::QuotaStatus {
    let request = proto::DescribeQuota { principal: key(name), ..Default::default() };
    let described: proto::DescribeQuotaOk = brokers.manage(&request).unwrap();
    described.quotas.into_iter().find(|one| one.name == quota).unwrap()
}

/// A tenth of a second's rate.
fn block() -> Bytes {
    batch(&[&"x".repeat(9_900)])
}

/// A connection that has sent 150 blocks to a partition.
fn flood(brokers: &mut Brokers, topic: u64, partition: u32, key: &str) -> Client {
    let client = brokers.connect_as((TOPIC, partition), key);
    (0..150).for_each(|_| _ = brokers.send(&client, &publish(topic, partition), block()));
    client
}

fn acknowledged(brokers: &mut Brokers, client: &Client) -> Vec<u64> {
    let responses = std::iter::from_fn(|| brokers.cluster.node(client.node).oldest_answer(client.connection));
    responses.map(|frame| frame.unwrap().message::<proto::PublishOk>().unwrap().base_offset).collect()
}

/// The blocks that each client gets through in ten seconds, after the initial burst.
fn throughput(brokers: &mut Brokers, clients: &[Client; 2]) -> [usize; 2] {
    let mut count = |ms| {
        brokers.advance(ms);
        clients.each_ref().map(|client| acknowledged(brokers, client).len())
    };
    count(2_000);
    count(10_000)
}

#[test]
fn a_throttled_key_keeps_its_order_and_delays_no_other_key() {
    for layout in Layout::ALL {
        let (mut brokers, topic, [greedy, modest]) = with_keys(layout);
        apply(&mut brokers, &change("greedy", "publish_rate", Some(RATE))).unwrap();
        let clients = [flood(&mut brokers, topic, 0, &greedy), flood(&mut brokers, topic, 1, &modest)];
        brokers.advance(5_000);
        let mut offsets = acknowledged(&mut brokers, &clients[0]);
        assert!((50..70).contains(&offsets.len()), "{}", offsets.len());
        assert_eq!(acknowledged(&mut brokers, &clients[1]).len(), 150);
        apply(&mut brokers, &change("greedy", "publish_rate", None)).unwrap();
        offsets.extend(acknowledged(&mut brokers, &clients[0]));
        assert_eq!(offsets, Vec::from_iter(0..150));
        brokers.assert_idle();
    }
}

#[test]
fn the_connections_of_a_key_share_its_rate() {
    for layout in Layout::ALL {
        let (mut brokers, topic, [greedy, _]) = with_keys(layout);
        apply(&mut brokers, &change("greedy", "publish_rate", Some(RATE))).unwrap();
        let clients = [0, 1].map(|partition| flood(&mut brokers, topic, partition, &greedy));
        let counts = throughput(&mut brokers, &clients);
        assert!((95..=105).contains(&(counts[0] + counts[1])) && counts.iter().all(|one| *one > 40), "{counts:?}");
        assert!(status(&mut brokers, "greedy", "publish_rate").used.unwrap() > RATE / 2);
    }
}

#[test]
fn a_default_applies_to_each_key_that_has_no_limit_of_its_own() {
    let (mut brokers, topic, [greedy, modest]) = with_keys(Layout::Direct);
    apply(&mut brokers, &change("", "publish_rate", Some(RATE))).unwrap();
    apply(&mut brokers, &change("modest", "publish_rate", Some(RATE / 2))).unwrap();
    let clients = [flood(&mut brokers, topic, 0, &greedy), flood(&mut brokers, topic, 1, &modest)];
    let counts = throughput(&mut brokers, &clients);
    assert!((95..=105).contains(&counts[0]) && (47..=53).contains(&counts[1]), "{counts:?}");
    assert_eq!(["greedy", "modest"].map(|name| status(&mut brokers, name, "publish_rate").is_default), [true, false]);
}

#[test]
fn a_key_and_its_topics_tenant_both_limit_a_request() {
    let (mut brokers, topic, [greedy, modest]) = with_keys(Layout::Standalone);
    let tenant = proto::ChangeTenant { name: "default".into(), create: true, ..Default::default() };
    let proto::ChangeTenantOk {} = brokers.manage(&tenant).unwrap();
    let of_tenant =
        proto::ChangeQuota { tenant: "default".into(), principal: None, ..change("", "publish_rate", Some(RATE)) };
    apply(&mut brokers, &of_tenant).unwrap();
    apply(&mut brokers, &change("greedy", "publish_rate", Some(10 * RATE))).unwrap();
    apply(&mut brokers, &change("modest", "publish_rate", Some(RATE / 5))).unwrap();
    let clients = [flood(&mut brokers, topic, 0, &greedy), flood(&mut brokers, topic, 1, &modest)];
    let counts = throughput(&mut brokers, &clients);
    assert!((92..=108).contains(&(counts[0] + counts[1])) && (15..=23).contains(&counts[1]), "{counts:?}");
}

#[test]
fn a_read_rate_paces_only_that_keys_subscriptions() {
    for layout in Layout::ALL {
        let (mut brokers, topic, keys) = with_keys(layout);
        flood(&mut brokers, topic, 0, &keys[1]);
        apply(&mut brokers, &change("greedy", "read_rate", Some(RATE / 2))).unwrap();
        let readers = keys.map(|key| {
            let client = brokers.connect_as(FIRST, &key);
            brokers.request(&client, &subscribe(1, (topic, 0), At::Offset(0), 1 << 30), Bytes::new()).unwrap();
            client
        });
        let mut delivered = |ms| {
            brokers.advance(ms);
            readers.each_ref().map(|one| brokers.cluster.node(one.node).delivered(one.connection).len())
        };
        let [early, unlimited] = delivered(3_000);
        assert!(early < 150 && unlimited == 150, "{early}, {unlimited}");
        assert_eq!(early + delivered(40_000)[0], 150);
    }
}

#[test]
fn a_search_scans_only_a_part_of_its_keys_read_rate() {
    let (mut brokers, topic_id, [greedy, modest]) = with_keys(Layout::Standalone);
    flood(&mut brokers, topic_id, 0, &modest);
    apply(&mut brokers, &change("greedy", "read_rate", Some(RATE))).unwrap();
    let client = brokers.connect_as(FIRST, &greedy);
    let query = Some(proto::SearchQuery { contains: "absent".into(), ..Default::default() });
    let found: proto::SearchOk =
        brokers.ask(&client, &proto::Search { topic_id, query, ..Default::default() }).unwrap();
    assert!((1..RATE / 2).contains(&found.scanned_bytes), "{}", found.scanned_bytes);
}

#[test]
fn a_connection_limit_holds_across_brokers_and_spares_other_keys() {
    let (mut brokers, _, [greedy, modest]) = with_keys(Layout::Direct);
    apply(&mut brokers, &change("greedy", "connections", Some(1))).unwrap();
    let log_in = |brokers: &mut Brokers, node, key: &str| {
        let client = brokers.connect_anonymously(node);
        let auth = proto::Auth { credential: Some(proto::auth::Credential::ApiKey(key.into())) };
        let outcome = brokers.ask::<_, proto::AuthOk>(&client, &auth).map(|_| client);
        brokers.advance(100);
        outcome
    };
    let first = log_in(&mut brokers, 0, &greedy).unwrap();
    let error = log_in(&mut brokers, 1, &greedy).err().unwrap();
    assert!(error.message.contains("`lockgate key quota greedy connections=…`"), "{error}");
    log_in(&mut brokers, 1, &modest).unwrap();
    brokers.disconnect(&first);
    brokers.advance(100);
    log_in(&mut brokers, 1, &greedy).unwrap();
}

#[test]
fn quotas_survive_a_restart_and_end_with_their_key() {
    let (mut brokers, _, [greedy, _]) = with_keys(Layout::Standalone);
    let limit = change("greedy", "read_rate", Some(RATE));
    let client = brokers.connect_as(FIRST, &greedy);
    assert_eq!(brokers.ask::<_, proto::ChangeQuotaOk>(&client, &limit).unwrap_err().kind, ErrorKind::Forbidden);
    let mut kind = |change| apply(&mut brokers, &change).unwrap_err().kind;
    assert_eq!(kind(change("absent", "read_rate", Some(RATE))), ErrorKind::PrincipalNotFound);
    assert_eq!(kind(change("greedy", "partitions", Some(1))), ErrorKind::InvalidSetting);
    apply(&mut brokers, &limit).unwrap();
    brokers.restart_gracefully();
    assert_eq!(status(&mut brokers, "greedy", "read_rate").limit, Some(RATE));
    let delete = proto::DeletePrincipal { kind: PrincipalKind::ApiKey.into(), name: "greedy".into() };
    let proto::DeletePrincipalOk {} = brokers.manage(&delete).unwrap();
    brokers.create_key("greedy", &[]);
    assert_eq!(status(&mut brokers, "greedy", "read_rate").limit, None);
}

#[test]
fn usage_is_unknown_while_a_running_node_is_unreachable() {
    let (mut brokers, _, [greedy, _]) = with_keys(Layout::Direct);
    apply(&mut brokers, &change("greedy", "connections", Some(5))).unwrap();
    brokers.connect_as(FIRST, &greedy);
    let used = |brokers: &mut Brokers, node| {
        let client = brokers.connect_to(node);
        let request = proto::DescribeQuota { principal: key("greedy"), ..Default::default() };
        let described: proto::DescribeQuotaOk = brokers.ask(&client, &request).unwrap();
        described.quotas.into_iter().find(|one| one.name == "connections").unwrap().used
    };
    brokers.cluster.cut(0, 1);
    brokers.advance(15_000);
    assert_eq!([0, 1, 2].map(|node| used(&mut brokers, node)), [None, None, Some(1)]);
    brokers.cluster.heal();
    brokers.advance(15_000);
    assert_eq!([0, 1, 2].map(|node| used(&mut brokers, node)), [Some(1); 3]);
}
