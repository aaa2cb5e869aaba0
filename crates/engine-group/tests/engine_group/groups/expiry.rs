//! The expiry of empty groups.

use std::sync::Arc;

use lockgate_engine::{ClusterView, Input, catalog_view};
use lockgate_engine_testkit::pairs;
use lockgate_wire::proto::classic_group::Step;

use super::*;

impl Group {
    /// A group with an offset and no member.
    fn abandoned(layout: Layout, expire_after: &str) -> Self {
        let mut g = Self::new(layout, 1);
        g.expire_after(expire_after);
        g.commit(&Member::default(), &[(0, 1)]).unwrap();
        g
    }

    fn expire_after(&mut self, value: &str) {
        let set = pairs(&[("groups.expire_after", value)]);
        let _: proto::ChangeSettingsOk = self.brokers.manage(&proto::ChangeSettings { set, if_version: None }).unwrap();
    }

    fn exists_after(&mut self, ms: u64) -> bool {
        self.brokers.advance(ms);
        let described = self.call::<_, proto::DescribeGroupOk>(&self.describe_request());
        described.inspect_err(|error| assert_eq!(error.kind, ErrorKind::GroupNotFound)).is_ok()
    }

    fn logged_expiries(&self) -> usize {
        let logs = self.brokers.cluster.nodes.iter().flatten().flat_map(|node| &node.logs);
        logs.filter(|line| line.contains("consumer group default/default/") && line.contains(" expired ")).count()
    }
}

#[test]
fn an_empty_group_expires_only_while_the_setting_is_on() {
    for layout in Layout::ALL {
        let mut g = Group::abandoned(layout, "5s");
        g.expire_after("");
        assert!(g.exists_after(10_000));
        g.expire_after("5s");
        g.brokers.advance(4_000);
        assert_eq!(g.logged_expiries(), 0);
        assert!(!g.exists_after(20_000));
        assert_eq!(g.logged_expiries(), 1);
        g.fail_over();
        assert!(!g.exists_after(0));
    }
}

#[test]
fn a_commit_or_a_member_restarts_the_expiry_time() {
    let mut g = Group::abandoned(Layout::Standalone, "5s");
    assert!(g.exists_after(4_900));
    g.commit(&Member::default(), &[(0, 1)]).unwrap();
    assert!(g.exists_after(4_900));
    let member = g.join("a");
    g.brokers.advance(8_000);
    g.leave(&member);
    assert!(g.exists_after(4_900));
    assert!(!g.exists_after(1_500));
}

#[test]
fn a_kafka_member_that_is_still_joining_restarts_the_expiry_time() {
    let mut g = Group::abandoned(Layout::Standalone, "5s");
    let (topic_id, partition) = g.coordinator;
    let request = |step| proto::ClassicGroup {
        topic_id,
        partition,
        group: GROUP.into(),
        member: "a".into(),
        step: Some(step),
        ..Default::default()
    };
    let profile = proto::ClassicMember {
        protocol_type: "consumer".into(),
        protocols: vec!["range".into()],
        metadata: vec![Bytes::new()],
        ..Default::default()
    };
    let join = proto::ClassicJoin {
        attempt: 1,
        is_new: true,
        profile: Some(profile),
        topics: vec![g.topic],
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
    };
    g.brokers.advance(4_000);
    let _: proto::ClassicGroupOk = g.call(&request(Step::Join(join))).unwrap();
    g.brokers.advance(8_000);
    let _: proto::ClassicGroupOk = g.call(&request(Step::Leave(true))).unwrap();
    assert!(g.exists_after(4_900));
    assert!(!g.exists_after(1_500));
}

#[test]
fn a_commit_in_flight_prevents_the_expiry() {
    let mut g = Group::abandoned(Layout::Standalone, "1s");
    g.brokers.advance(900);
    let client = g.brokers.connect_to(0);
    let request = g.commit_request(&Member::default(), &[(0, 2)]);
    g.brokers.cluster.node(0).hold_journal = true;
    let id = g.brokers.send(&client, &request, Bytes::new());
    g.brokers.advance(500);
    g.brokers.cluster.node(0).release();
    g.brokers.wait(&client, id).unwrap();
    assert!(g.exists_after(900));
}

#[test]
fn a_new_coordinator_waits_for_the_whole_expiry_time() {
    for layout in Layout::ALL {
        let mut g = Group::abandoned(layout, "10s");
        g.brokers.advance(9_000);
        g.fail_over();
        assert!(g.exists_after(7_000));
        assert!(!g.exists_after(6_000));
    }
}

/// Whether a group exists after the broker has been down for eight days, and then up for 50 and for 65 minutes.
fn exists_after_eight_days(is_kafka: bool, setting: &str, prepare: impl FnOnce(&mut Group)) -> [bool; 2] {
    let mut g = Group::new(Layout::Standalone, 1);
    let set = pairs(&[("groups.expire_kafka", setting)]);
    let _: proto::ChangeSettingsOk = g.brokers.manage(&proto::ChangeSettings { set, if_version: None }).unwrap();
    let request = proto::CommitOffsets { is_kafka, ..g.commit_request(&Member::default(), &[(0, 1)]) };
    let _: proto::CommitOffsetsOk = g.call(&request).unwrap();
    prepare(&mut g);
    g.brokers.restart_gracefully();
    g.brokers.kill(0);
    g.brokers.cluster.now.wall.0 += 8 * 24 * 3_600_000;
    g.brokers.start(0);
    [50, 15].map(|minutes| g.exists_after(minutes * 60_000))
}

#[test]
fn by_default_only_a_kafka_group_expires_and_its_age_outlasts_a_restart() {
    assert_eq!(exists_after_eight_days(true, "auto", |_| {}), [true, false]);
    assert_eq!(exists_after_eight_days(true, "off", |_| {}), [true, true]);
    assert_eq!(exists_after_eight_days(false, "auto", |_| {}), [true, true]);
    assert_eq!(exists_after_eight_days(true, "auto", |g| g.expire_after("0ms")), [true, true]);
    let use_natively = |g: &mut Group| {
        let member = g.join("a");
        g.leave(&member);
    };
    assert_eq!(exists_after_eight_days(true, "auto", use_natively), [true, true]);
}

#[test]
fn more_groups_expire_than_one_round_checks() {
    let mut g = Group::abandoned(Layout::Standalone, "5s");
    let request = g.commit_request(&Member::default(), &[(0, 1)]);
    let names = (0..).map(|number| format!("{GROUP}-{number}"));
    for group in names.filter(|name| coordinator_of(&TopicName::parse(name).unwrap()) == request.partition).take(600) {
        let _: proto::CommitOffsetsOk = g.call(&proto::CommitOffsets { group, ..request.clone() }).unwrap();
    }
    g.brokers.advance(7_000);
    assert_eq!(g.logged_expiries(), 601);
}

#[test]
fn nothing_expires_while_the_view_may_be_stale() {
    let mut g = Group::abandoned(Layout::Standalone, "5s");
    g.brokers.restart_gracefully();
    let node = g.brokers.cluster.node(0);
    let stored = catalog_view(&node.disk, &node.config).unwrap();
    let current = Arc::new({
        let mut changed = stored;
        changed.version += 100;
        changed
    });
    let stale = Arc::new({
        let mut changed = ClusterView::clone(&current);
        changed.presumed = Some(current.clone());
        changed
    });
    for (view, expiries) in [(stale, 0), (current, 1)] {
        (0..2).for_each(|shard| g.brokers.cluster.node(0).input(shard, Input::View(view.clone())));
        g.brokers.advance(20_000);
        assert_eq!(g.logged_expiries(), expiries);
    }
}
