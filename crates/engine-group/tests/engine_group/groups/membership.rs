//! Joining, leaving, timeouts, static members and coordinator failover.

use lockgate_engine_testkit::fixtures::EVERYTHING;

use super::*;

fn pair(layout: Layout) -> (Group, [Member; 2]) {
    let mut g = Group::new(layout, 4);
    let mut members = [g.join("a"), g.join("b")];
    g.stabilize(&mut members);
    (g, members)
}

fn assert_about(waited: u64, expected_ms: u64) {
    assert!((expected_ms - 200..expected_ms + 1_200).contains(&waited), "{waited} ms, expected {expected_ms}");
}

#[test]
fn a_silent_member_loses_its_partitions_after_the_session_timeout_and_may_join_again() {
    for layout in Layout::ALL {
        let (mut g, [mut alive, mut silent]) = pair(layout);
        assert_about(g.await_partitions(&mut alive, 4), SESSION_TIMEOUT_MS);
        assert_eq!(g.heartbeat(&mut silent).unwrap_err().kind, ErrorKind::MemberUnknown);
        assert_eq!(g.commit(&silent, &[(silent.partitions()[0], 1)]), Err(ErrorKind::MemberUnknown));
        let mut members = [alive, g.join("b")];
        g.stabilize(&mut members);
        assert_eq!(members[1].partitions().len(), 2);
    }
}

#[test]
fn a_member_that_does_not_release_is_removed_after_the_release_timeout() {
    let mut g = Group::new(Layout::Standalone, 2);
    let mut stuck = g.join("stuck");
    let mut waiting = g.join("waiting");
    let start = g.brokers.now_ms();
    let error = loop {
        g.heartbeat(&mut waiting).unwrap();
        match g.heartbeat(&mut stuck) {
            Ok(()) => assert_eq!(waiting.partitions(), [0; 0]),
            Err(error) => break error,
        }
        assert!(g.brokers.now_ms() - start < 2 * RELEASE_TIMEOUT_MS);
        g.brokers.advance(100);
    };
    assert_eq!(error.kind, ErrorKind::MemberUnknown);
    assert_about(g.brokers.now_ms() - start, RELEASE_TIMEOUT_MS);
    g.await_partitions(&mut waiting, 2);
    assert_eq!(g.commit(&stuck, &[(0, 1)]), Err(ErrorKind::MemberUnknown));
    let rejoining = g.member("stuck");
    g.stabilize(&mut [waiting, rejoining]);
}

#[test]
fn a_repeated_join_or_leave_changes_nothing() {
    let (mut g, [a, b]) = pair(Layout::Standalone);
    let before = g.describe();
    let mut again = Member { epoch: 0, owned: Vec::new(), ..a.clone() };
    g.heartbeat(&mut again).unwrap();
    assert_eq!((again.epoch, again.assigned, g.describe()), (a.epoch, a.assigned, before));
    g.leave(&b);
    let after = g.describe();
    g.leave(&b);
    assert_eq!((after.members.len(), g.describe()), (1, after));
}

#[test]
fn a_restarted_static_member_inherits_its_partitions_and_fences_its_predecessor() {
    for layout in Layout::ALL {
        let (mut g, [mut other, mut old]) = pair(layout);
        let partition = old.partitions()[0];
        let epoch = other.epoch;
        g.commit(&old, &[(partition, 5)]).unwrap();
        let new = g.join("b");
        assert_eq!((new.partitions(), new.committed()[0]), (old.partitions(), Some(5)));
        assert_eq!(g.heartbeat(&mut old).unwrap_err().kind, ErrorKind::MemberFenced);
        assert_eq!(g.commit(&old, &[(partition, 6)]), Err(ErrorKind::MemberFenced));
        // The predecessor cannot remove its successor either.
        let _ = g.call::<_, proto::LeaveGroupOk>(&g.leave_request(&old));
        g.heartbeat(&mut other).unwrap();
        assert_eq!((other.epoch, g.commit(&new, &[(partition, 7)])), (epoch, Ok(())));
    }
}

#[test]
fn members_and_offsets_survive_a_failover_with_a_fresh_session_timeout() {
    for layout in Layout::ALL {
        let (mut g, [mut alive, silent]) = pair(layout);
        g.commit(&silent, &[(silent.partitions()[0], 9)]).unwrap();
        let mut before = g.describe();
        let epoch = alive.epoch;
        // Hosts are not replicated, so the next coordinator lacks the silent member's.
        assert_ne!(std::mem::take(&mut before.members[1].host), "");
        g.brokers.advance(SESSION_TIMEOUT_MS - 2_000);
        g.fail_over();
        g.heartbeat(&mut alive).unwrap();
        assert_eq!((g.describe(), alive.epoch), (before, epoch));
        let waited = g.await_partitions(&mut alive, 4);
        assert!((SESSION_TIMEOUT_MS - 2_000..SESSION_TIMEOUT_MS + 1_000).contains(&waited), "{waited}");
        assert_eq!(alive.committed()[silent.partitions()[0] as usize], Some(9));
    }
}

#[test]
fn a_revocation_survives_a_failover_and_a_graceful_restart() {
    type Interrupt = fn(&mut Group);
    let interruptions: [(Layout, Interrupt); 2] =
        [(Layout::Direct, Group::fail_over), (Layout::Standalone, |g| g.brokers.restart_gracefully())];
    for (layout, interrupt) in interruptions {
        let mut g = Group::new(layout, 2);
        let mut members = [g.join("old"), g.join("new")];
        interrupt(&mut g);
        g.heartbeat(&mut members[1]).unwrap();
        assert_eq!(members[1].partitions(), [0; 0]);
        g.stabilize(&mut members);
        assert_eq!(members[1].partitions().len(), 1);
    }
}

#[test]
fn an_invalid_heartbeat_creates_no_group() {
    let mut g = Group::new(Layout::Standalone, 1);
    let foreign = g.brokers.create("other/orders", TopicKind::Stream, 1, &[]);
    let member = g.member("a");
    let valid = g.heartbeat_request(&member);
    for request in [
        proto::GroupHeartbeat { instance: 0, ..valid.clone() },
        proto::GroupHeartbeat { member: String::new(), ..valid.clone() },
        proto::GroupHeartbeat { member: "m".repeat(10_000), ..valid.clone() },
        proto::GroupHeartbeat { group: "no spaces".into(), ..valid.clone() },
        proto::GroupHeartbeat { session_timeout_ms: 999, ..valid.clone() },
        proto::GroupHeartbeat { release_timeout_ms: u32::MAX, ..valid.clone() },
        proto::GroupHeartbeat { topics: (1..=65).collect(), ..valid.clone() },
        proto::GroupHeartbeat { topics: vec![foreign], ..valid.clone() },
        proto::GroupHeartbeat { topics: vec![999], ..valid.clone() },
        proto::GroupHeartbeat { partition: valid.partition ^ 1, ..valid.clone() },
        proto::GroupHeartbeat { topic_id: g.topic, partition: 0, ..valid.clone() },
        proto::GroupHeartbeat { epoch: 5, ..valid.clone() },
    ] {
        let error = g.call::<_, proto::GroupHeartbeatOk>(&request).expect_err(&format!("{request:?}"));
        assert!((400..500).contains(&error.kind.code()), "{request:?}: {error}");
    }
    let error = g.call::<_, proto::DescribeGroupOk>(&g.describe_request()).unwrap_err();
    assert_eq!(error.kind, ErrorKind::GroupNotFound);
}

#[test]
fn the_system_topic_is_hidden_and_cannot_be_changed() {
    let mut g = Group::new(Layout::Standalone, 1);
    let _: proto::OpenGroupsOk = g.brokers.manage(&proto::OpenGroups {}).unwrap();
    let listed: proto::ListTopicsOk = g.brokers.manage(&proto::ListTopics::default()).unwrap();
    assert_eq!(listed.topics.iter().map(|topic| topic.topic_id).collect::<Vec<_>>(), [g.topic]);
    let name = GROUPS_TOPIC.to_owned();
    let (topic_id, partition) = g.coordinator;
    let errors = [
        g.brokers.manage::<_, proto::DeleteTopicOk>(&proto::DeleteTopic { name: name.clone() }).unwrap_err(),
        g.brokers
            .manage::<_, proto::AddPartitionsOk>(&proto::AddPartitions { name, partitions: 9, ..Default::default() })
            .unwrap_err(),
        g.brokers.call_with((GROUPS_TOPIC, partition), &publish(topic_id, partition), batch(&["a"])).unwrap_err(),
    ];
    assert!(errors.iter().all(|error| (400..500).contains(&error.kind.code())), "{errors:?}");
}

#[test]
fn a_group_is_closed_to_principals_without_access_to_its_topics() {
    for layout in [Layout::Standalone, Layout::Gateway] {
        let mut g = Group::new(layout, 2);
        let refunds = g.brokers.create("refunds", TopicKind::Stream, 1, &[]);
        g.brokers.create_key("root", EVERYTHING);
        let [reader, outsider] = ["orders", "refunds"].map(|topic| {
            let key = g.brokers.create_key(topic, &[&format!("subscribe:topic:{topic}")]);
            g.brokers.connect_as((GROUPS_TOPIC, g.coordinator.1), &key)
        });
        let mut member = g.member("a");
        let join = g.heartbeat_request(&member);
        let describe = g.describe_request();
        let joined: proto::GroupHeartbeatOk = g.brokers.ask(&reader, &join).unwrap();
        member.epoch = joined.epoch;
        let commit = g.commit_request(&member, &[(0, 1)]);
        let before = g.describe();
        let takeover = proto::GroupHeartbeat { instance: 99, topics: vec![refunds], ..join.clone() };
        let errors = [
            g.brokers.request(&outsider, &join, Bytes::new()),
            g.brokers.request(&outsider, &commit, Bytes::new()),
            g.brokers.request(&outsider, &describe, Bytes::new()),
            g.brokers.request(&outsider, &takeover, Bytes::new()),
        ];
        assert_eq!(errors.map(|result| result.err().map(|error| error.kind)), [Some(ErrorKind::Forbidden); 4]);
        let list = proto::ListGroups { topic_id: g.coordinator.0, partition: g.coordinator.1, ..Default::default() };
        let visible = [&reader, &outsider]
            .map(|client| g.brokers.ask::<_, proto::ListGroupsOk>(client, &list).unwrap().groups.len());
        assert_eq!((visible, g.describe()), ([1, 0], before));
    }
}

#[test]
fn a_member_behind_a_dead_gateway_outlives_its_session_timeout() {
    let (mut g, [mut alive, stranded]) = pair(Layout::Direct);
    let gateway = (g.brokers.leader((lockgate_wire::group::GROUPS_TOPIC, g.coordinator.1)) + 1) % 3;
    let node = g.brokers.cluster.node(gateway);
    let connection = node.connect_raw(0);
    let _: proto::HelloOk =
        node.ask(connection, &proto::Hello { features: lockgate_wire::op::ALWAYS_FORWARD, ..Default::default() });
    let heartbeat = g.heartbeat_request(&stranded);
    let _: proto::GroupHeartbeatOk =
        g.brokers.cluster.ask(gateway, connection, &heartbeat, Default::default()).unwrap();
    g.brokers.kill(gateway);
    assert_about(g.await_partitions(&mut alive, 4), 20_000);
}
