//! Tenants' quotas and `min_ack`, in simulated time.

use bytes::Bytes;
use lockgate_engine_testkit::fixtures::EVERYTHING;
use lockgate_engine_testkit::{Brokers, Client, Layout, batch, numbered_batch, publish, publish_at, subscribe};
use lockgate_wire::batch::{BatchBuilder, Codec, Producer, Record};
use lockgate_wire::proto::start_position::At;
use lockgate_wire::proto::{Ack, TopicKind};
use lockgate_wire::{Error, ErrorKind, ProducerId, proto};

const TOPIC: &str = "acme/shop/orders";
const FIRST: (&str, u32) = (TOPIC, 0);
const RATE: u64 = 100_000;

fn with_tenant(layout: Layout) -> Brokers {
    let mut brokers = Brokers::new(layout);
    let tenant = proto::ChangeTenant { name: "acme".into(), create: true, ..Default::default() };
    let _: proto::ChangeTenantOk = brokers.manage(&tenant).unwrap();
    brokers
}

fn limit(brokers: &mut Brokers, name: &str, limit: Option<u64>) {
    let set = limit.into_iter().map(|limit| (name.to_owned(), limit)).collect();
    let change = proto::ChangeQuota { tenant: "acme".into(), set, remove: vec![name.into()], ..Default::default() };
    let _: proto::ChangeQuotaOk = brokers.manage(&change).unwrap();
    brokers.advance(1_000);
}

/// A tenth of a second's rate.
fn block() -> Bytes {
    batch(&[&"x".repeat(9_900)])
}

fn store(brokers: &mut Brokers, topic: u64, batch: Bytes) -> Result<(), Error> {
    brokers.call_with(FIRST, &publish(topic, 0), batch).map(drop)
}

fn acknowledged(brokers: &mut Brokers, client: &Client) -> Vec<u64> {
    let responses = std::iter::from_fn(|| brokers.cluster.node(client.node).oldest_answer(client.connection));
    responses.map(|frame| frame.unwrap().message::<proto::PublishOk>().unwrap().base_offset).collect()
}

#[test]
fn all_shards_share_a_publish_rate_fairly_and_keep_the_order() {
    for layout in Layout::ALL {
        let mut brokers = with_tenant(layout);
        let topic = brokers.create(TOPIC, TopicKind::Stream, 4, &[]);
        limit(&mut brokers, "publish_rate", Some(RATE));
        let clients: Vec<_> = (0..4).map(|partition| brokers.connect((TOPIC, partition))).collect();
        for (client, partition) in clients.iter().zip(0..) {
            for _ in 0..150 {
                brokers.send(client, &publish(topic, partition), block());
            }
        }
        let mut offsets = vec![Vec::new(); 4];
        let mut count = |brokers: &mut Brokers, ms| -> Vec<usize> {
            brokers.advance(ms);
            let new: Vec<_> = clients.iter().map(|client| acknowledged(brokers, client)).collect();
            offsets.iter_mut().zip(&new).for_each(|(all, new)| all.extend_from_slice(new));
            new.iter().map(Vec::len).collect()
        };
        count(&mut brokers, 2_000);
        let counts = count(&mut brokers, 10_000);
        assert!((95..=105).contains(&counts.iter().sum::<usize>()) && counts.iter().all(|one| *one > 12), "{counts:?}");
        limit(&mut brokers, "publish_rate", None);
        count(&mut brokers, 1_000);
        assert_eq!(offsets, vec![Vec::from_iter(0..150); 4]);
        brokers.assert_idle();
    }
}

#[test]
fn other_requests_overtake_throttled_ones_which_end_with_their_connection() {
    let mut brokers = with_tenant(Layout::Standalone);
    let [topic, other] = [TOPIC, "other"].map(|name| brokers.create(name, TopicKind::Stream, 1, &[]));
    limit(&mut brokers, "publish_rate", Some(1_000));
    let client = brokers.connect(FIRST);
    let [_, waiting] = [(); 2].map(|()| brokers.send(&client, &publish(topic, 0), block()));
    brokers.request(&client, &publish(other, 0), block()).unwrap();
    brokers.request(&client, &proto::Fetch { topic_id: topic, ..Default::default() }, Bytes::new()).unwrap();
    assert!(brokers.response(&client, waiting).is_none());
    brokers.disconnect(&client);
    brokers.advance(12_000);
    let offsets: proto::ListOffsetsOk =
        brokers.call(FIRST, &proto::ListOffsets { topic_id: topic, ..Default::default() }).unwrap();
    assert_eq!(offsets.high_watermark, 1);
    brokers.assert_idle();
}

#[test]
fn a_read_rate_paces_fetches_subscriptions_and_workers() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut brokers = with_tenant(layout);
        let topic_id = brokers.create(TOPIC, TopicKind::Queue, 1, &[("lease_ms", "1h")]);
        (0..1_000).for_each(|_| store(&mut brokers, topic_id, block()).unwrap());
        limit(&mut brokers, "read_rate", Some(5 * RATE));
        let start = brokers.now_ms();
        let mut offset = 0;
        while brokers.now_ms() < start + 5_000 && offset < 1_000 {
            let fetch = proto::Fetch { topic_id, offset, ..Default::default() };
            offset = brokers.call::<_, proto::FetchOk>(FIRST, &fetch).unwrap().next_offset;
        }
        assert!((250..350).contains(&offset), "{offset}");
        for work in [None, Some(proto::WorkSubscription { member: 1, prefetch: 1_000, ..Default::default() })] {
            let client = brokers.connect(FIRST);
            let request = proto::Subscribe { work, ..subscribe(1, (topic_id, 0), At::Offset(0), 1 << 30) };
            brokers.request(&client, &request, Bytes::new()).unwrap();
            brokers.advance(10_000);
            let early = brokers.cluster.node(client.node).delivered(client.connection).len();
            assert!((400..700).contains(&early), "{early} for {request:?}");
            brokers.advance(14_000);
            assert_eq!(early + brokers.cluster.node(client.node).delivered(client.connection).len(), 1_000);
        }
    }
}

#[test]
fn a_read_rate_paces_leases_under_rabbitmqs_read_permission() {
    let mut brokers = with_tenant(Layout::Standalone);
    let topic_id = brokers.create(TOPIC, TopicKind::Queue, 1, &[("lease_ms", "1h")]);
    (0..60).for_each(|_| store(&mut brokers, topic_id, block()).unwrap());
    limit(&mut brokers, "read_rate", Some(RATE));
    brokers.create_key("root", EVERYTHING);
    let key = brokers.create_key("reader", &["read:amqp:acme/shop/.*"]);
    let client = brokers.connect_as(FIRST, &key);
    let lease = proto::Lease { topic_id, member: 1, max_messages: 1, max_wait_ms: 1_000, ..Default::default() };
    let start = brokers.now_ms();
    for _ in 0..60 {
        assert!(brokers.ask::<_, proto::LeaseOk>(&client, &lease).unwrap().leases.is_some());
    }
    let elapsed_ms = brokers.now_ms() - start;
    assert!(elapsed_ms > 3_000, "{elapsed_ms}");
}

#[test]
fn a_full_tenant_can_read_and_delete_across_a_failover() {
    for layout in Layout::ALL {
        let mut brokers = with_tenant(layout);
        let topic_id = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
        let table = brokers.create("acme/shop/table", TopicKind::Stream, 1, &[("cleanup", "compact")]);
        limit(&mut brokers, "stored_bytes", Some(45_000));
        let id: proto::InitProducerOk = brokers.manage(&proto::InitProducer {}).unwrap();
        let resent =
            numbered_batch(&["v"], Some(Producer { id: ProducerId(id.producer_id), epoch: 0, base_sequence: 0 }));
        store(&mut brokers, topic_id, resent.clone()).unwrap();
        for _ in 0..5 {
            store(&mut brokers, topic_id, block()).unwrap();
            brokers.advance(1_000);
        }
        brokers.fail_over(FIRST);
        brokers.advance(2_000);
        let error = store(&mut brokers, topic_id, block()).unwrap_err();
        assert_eq!((error.kind, error.details.limit), (ErrorKind::QuotaExceeded, Some(45_000)));
        store(&mut brokers, topic_id, resent).expect("a stored batch is acknowledged again");
        for value in [None, Some(Bytes::from("v"))] {
            let mut builder = BatchBuilder::new(Codec::None);
            builder.push(&Record { key: Some("k".into()), value: value.clone(), ..Default::default() }).unwrap();
            let outcome = brokers.call_with(("acme/shop/table", 0), &publish(table, 0), builder.build(None));
            assert_eq!(outcome.is_ok(), value.is_none());
        }
        let fetched: proto::FetchOk = brokers.call(FIRST, &proto::Fetch { topic_id, ..Default::default() }).unwrap();
        assert_eq!(fetched.next_offset, 6);
        let _: proto::PurgeOk = brokers.call(FIRST, &proto::Purge { topic_id, ..Default::default() }).unwrap();
        brokers.advance(1_500);
        store(&mut brokers, topic_id, block()).unwrap();
    }
}

/// What a node reports as the tenant's stored bytes.
fn stored_bytes(brokers: &mut Brokers, node: usize) -> Option<u64> {
    let client = brokers.connect_to(node);
    let request = proto::DescribeQuota { tenant: "acme".into(), ..Default::default() };
    let described: proto::DescribeQuotaOk = brokers.ask(&client, &request).unwrap();
    described.quotas.into_iter().find(|quota| quota.name == "stored_bytes").unwrap().used
}

#[test]
fn a_cut_link_does_not_inflate_the_stored_bytes() {
    for (one, other, third) in [(0, 1, 2), (0, 2, 1), (1, 2, 0)] {
        let mut brokers = with_tenant(Layout::Direct);
        let topic = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
        limit(&mut brokers, "stored_bytes", Some(1 << 20));
        store(&mut brokers, topic, block()).unwrap();
        brokers.advance(3_000);
        let before = stored_bytes(&mut brokers, third).unwrap();
        brokers.cluster.cut(one, other);
        brokers.advance(15_000);
        let after = stored_bytes(&mut brokers, third).unwrap();
        assert!(after.abs_diff(before) < 10, "{before}, {after}");
    }
}

#[test]
fn the_stored_bytes_are_unknown_while_a_sole_replica_is_down() {
    let mut brokers = with_tenant(Layout::Direct);
    let create = proto::CreateTopic { name: TOPIC.into(), partitions: 3, replication_factor: 1, ..Default::default() };
    let _: proto::CreateTopicOk = brokers.manage(&create).unwrap();
    limit(&mut brokers, "stored_bytes", Some(1 << 20));
    assert_eq!(stored_bytes(&mut brokers, 0), Some(0));
    brokers.kill(2);
    brokers.advance(10_000);
    assert_eq!(stored_bytes(&mut brokers, 0), None);
}

#[test]
fn connections_are_counted_across_nodes_and_after_a_restart() {
    let mut brokers = with_tenant(Layout::Direct);
    limit(&mut brokers, "connections", Some(2));
    brokers.create_key("root", &["manage:cluster:*"]);
    let key = brokers.create_key("acme/app", &["manage:tenant:acme"]);
    brokers.restart_gracefully();
    brokers.advance(2_000);
    let auth = proto::Auth { credential: Some(proto::auth::Credential::ApiKey(key)) };
    let connect = |brokers: &mut Brokers, node: usize| {
        brokers.advance(100);
        let node = brokers.cluster.node(node);
        let connection = node.connect(1);
        node.try_ask(connection, &auth).map(|proto::AuthOk {}| connection).map_err(|error| error.kind)
    };
    let [first, _] = [0, 1].map(|node| connect(&mut brokers, node).unwrap());
    assert_eq!(connect(&mut brokers, 2), Err(ErrorKind::LimitReached));
    brokers.cluster.node(0).disconnect(first);
    connect(&mut brokers, 2).unwrap();
}

#[test]
fn min_ack_withholds_the_acknowledgement_until_a_quorum_has_the_batch() {
    for layout in Layout::CLUSTERS {
        for (min_ack, waits) in [("none", false), ("quorum", true)] {
            let mut brokers = Brokers::new(layout);
            let topic = brokers.create(TOPIC, TopicKind::Stream, 1, &[("min_ack", min_ack)]);
            store(&mut brokers, topic, block()).unwrap();
            let client = brokers.connect(FIRST);
            let leader = brokers.leader(FIRST);
            (0..3).for_each(|node| brokers.cluster.node(node).hold_journal = node != leader);
            let id = brokers.send(&client, &publish_at(topic, 0, Ack::Leader), block());
            brokers.advance(100);
            assert_eq!(brokers.response(&client, id).is_none(), waits);
            (0..3).for_each(|node| brokers.cluster.node(node).release());
            assert!(!waits || brokers.wait(&client, id).is_ok());
        }
    }
}

#[test]
fn concurrent_fetches_start_in_turn_and_leave_turns_for_http() {
    let mut brokers = with_tenant(Layout::Standalone);
    let topic_id = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
    (0..5).for_each(|_| store(&mut brokers, topic_id, block()).unwrap());
    limit(&mut brokers, "read_rate", Some(RATE));
    let client = brokers.connect(FIRST);
    let fetches =
        [(); 50].map(|()| brokers.send(&client, &proto::Fetch { topic_id, ..Default::default() }, Bytes::new()));
    brokers.advance(1_000);
    assert!((5..15).contains(&fetches.iter().filter_map(|id| brokers.response(&client, *id)).count()));
    let check = proto::CheckQuota { topic_id, is_read: true, ..Default::default() };
    assert_eq!([(); 2].map(|()| brokers.request(&client, &check, Bytes::new()).is_ok()), [true, false]);
    assert_eq!(brokers.wait(&client, fetches[49]).unwrap_err().kind, ErrorKind::Overloaded);
    brokers.assert_idle();
}

#[test]
fn waiting_writes_are_bounded_per_tenant() {
    let mut brokers = Brokers::with(Layout::Standalone, |node| node.limits.publish_bytes_per_shard = 100_000);
    let client = brokers.connect_to(0);
    for (name, waiting) in [("acme", 6), ("other", 3)] {
        let tenant = proto::ChangeTenant { name: name.into(), create: true, ..Default::default() };
        let _: proto::ChangeTenantOk = brokers.manage(&tenant).unwrap();
        let set = [("publish_rate".into(), 1_000)].into();
        let _: proto::ChangeQuotaOk = brokers
            .manage(&proto::ChangeQuota { tenant: name.into(), set, remove: vec![], ..Default::default() })
            .unwrap();
        let topic = brokers.create(&format!("{name}/shop/orders"), TopicKind::Stream, 1, &[]);
        let ids = [(); 10].map(|()| brokers.send(&client, &publish(topic, 0), block()));
        brokers.advance(100);
        assert_eq!(ids.iter().filter(|id| brokers.response(&client, **id).is_none()).count(), waiting);
    }
}

#[test]
fn a_publish_that_arrives_with_the_removal_of_the_last_quota_follows_the_throttled_ones() {
    for layout in Layout::ALL {
        let mut brokers = with_tenant(layout);
        let topic = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
        limit(&mut brokers, "publish_rate", Some(1_000));
        // One on each shard.
        let clients = [(); 2].map(|()| brokers.connect(FIRST));
        let send = |brokers: &mut Brokers| {
            clients
                .each_ref()
                .map(|one| brokers.cluster.node(one.node).send(one.connection, &publish(topic, 0), block()))
        };
        let [_, throttled] = [(); 2].map(|()| send(&mut brokers));
        let node = clients[0].node;
        let manager = brokers.connect_to(0);
        brokers.cluster.node(node).hold_views = true;
        let remove = vec!["publish_rate".into()];
        brokers.send(
            &manager,
            &proto::ChangeQuota { tenant: "acme".into(), remove, ..Default::default() },
            Bytes::new(),
        );
        brokers.advance(200);
        brokers.cluster.node(node).deliver_views();
        let later = send(&mut brokers);
        for (index, client) in clients.iter().enumerate() {
            let offsets = [throttled[index], later[index]]
                .map(|id| brokers.wait(client, id).unwrap().message::<proto::PublishOk>().unwrap().base_offset);
            assert!(offsets.is_sorted(), "{offsets:?}");
        }
    }
}

#[test]
fn small_requests_get_half_of_the_rate_during_a_debt() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut brokers = with_tenant(layout);
        let topic = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
        limit(&mut brokers, "publish_rate", Some(RATE / 5));
        let client = brokers.connect(FIRST);
        brokers.request(&client, &publish(topic, 0), batch(&[&"x".repeat(500_000)])).unwrap();
        for _ in 0..100 {
            brokers.send(&client, &publish(topic, 0), batch(&[&"x".repeat(920)]));
        }
        brokers.advance(4_000);
        let count = acknowledged(&mut brokers, &client).len();
        assert!((40..=55).contains(&count), "{count}");
    }
}

#[test]
fn a_search_pays_for_what_it_scans() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut brokers = with_tenant(layout);
        let topic_id = brokers.create(TOPIC, TopicKind::Stream, 1, &[]);
        (0..60).for_each(|_| store(&mut brokers, topic_id, block()).unwrap());
        limit(&mut brokers, "read_rate", Some(RATE));
        let query = Some(proto::SearchQuery { contains: "absent".into(), ..Default::default() });
        let mut search = proto::Search { topic_id, query, ..Default::default() };
        let client = brokers.connect(FIRST);
        let start = brokers.now_ms();
        while search.offset < 60 {
            search.offset = brokers.ask::<_, proto::SearchOk>(&client, &search).unwrap().next_offset;
        }
        let elapsed_ms = brokers.now_ms() - start;
        assert!((4_000..6_000).contains(&elapsed_ms), "{elapsed_ms}");
    }
}
