//! The commands that register, drain, promote and remove nodes, and recover the catalog.

use lockgate_catalog::change::{ClusterChange, Founders, StateChange};
use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_catalog::{Command, NodeView};
use lockgate_wire::{Error, ErrorKind, NodeId, Uid, WallMs};

use super::harness::{Cluster, TIME, node};

#[track_caller]
fn assert_refused(result: Result<(), Error>, reason: &str) {
    let error = result.expect_err(reason);
    assert!(error.message.contains(reason), "{error}");
}

#[test]
fn founders_vote_and_later_nodes_follow() {
    let mut cluster = Cluster::without_membership();
    assert_refused(cluster.register(2, &node(2)), "\"membership\" is not enabled");
    cluster.change(ClusterChange::Enable(Founders { nodes: vec![1, 2] })).unwrap();
    cluster.change(ClusterChange::Enable(Founders { nodes: vec![3] })).unwrap();
    cluster.join(1..=3);
    assert_eq!(cluster.voters(), [1, 2]);
    cluster.check_snapshot();
}

#[test]
fn an_invalid_registration_is_refused_with_the_reason() {
    type Mistake = fn(&mut NodeView);
    let mistakes: [(Mistake, &str); 6] = [
        (|own| own.profile.peer_address = "nowhere".into(), "not a host and a port"),
        (|own| own.profile.peer_address = node(1).profile.peer_address, "belongs to node 1"),
        (|own| own.profile.weight = 10_001, "weight 10001 exceeds 10000"),
        (|own| own.profile.region = "r".repeat(254), "253 bytes"),
        (|own| own.disk = Uid([9; 16]), "lockgate node replace 2"),
        (|own| own.incarnation = 0, "stale incarnation 0"),
    ];
    let mut cluster = Cluster::of(2);
    for (mistake, reason) in mistakes {
        let mut own = node(2);
        mistake(&mut own);
        assert_refused(cluster.register(2, &own), reason);
    }
    assert_refused(cluster.register(65_536, &node(65_536)), "node ids go up to 65535");
}

#[test]
fn the_address_of_a_node_that_is_down_can_be_reused() {
    let mut cluster = Cluster::of(2);
    let successor = NodeView { profile: node(2).profile, ..node(3) };
    assert_eq!(cluster.register(3, &successor).unwrap_err().kind, ErrorKind::InvalidRequest);
    cluster.set_state(2, NodeState::Dead);
    cluster.register(3, &successor).unwrap();
    assert_eq!(cluster.register(2, &node(2)).unwrap_err().kind, ErrorKind::Overloaded);
}

#[test]
fn only_a_registration_revives_a_node_and_a_drain_outlasts_it() {
    let mut cluster = Cluster::of(2);
    let state = |cluster: &Cluster| cluster.known(2).membership.state();
    cluster.set_state(2, NodeState::Dead);
    cluster.set_state(2, NodeState::Live);
    cluster.set_intent(2, NodeIntent::Drain).unwrap();
    assert_eq!(state(&cluster), NodeState::Dead);
    cluster.restart(2, |_| ());
    let stale = StateChange { node: 2, incarnation: 1, state: NodeState::Dead.into(), is_stopping: false };
    cluster.change(ClusterChange::State(stale)).unwrap();
    assert_eq!(state(&cluster), NodeState::Draining);
    cluster.set_intent(2, NodeIntent::Serve).unwrap();
    assert_eq!(state(&cluster), NodeState::Live);
}

#[test]
fn a_shutdown_shows_through_a_drain_and_a_resume_until_the_next_start() {
    let mut cluster = Cluster::of(2);
    cluster.set_intent(2, NodeIntent::Drain).unwrap();
    assert!(!cluster.known(2).is_stopping());
    let later = WallMs(TIME.0 + 5_000);
    cluster.begin_shutdown(2, later);
    assert_eq!(cluster.known(2).membership.since_ms, later.0);
    cluster.check_snapshot();
    for intent in [NodeIntent::Serve, NodeIntent::Drain] {
        cluster.set_intent(2, intent).unwrap();
        assert!(cluster.known(2).is_stopping(), "{intent:?}");
    }
    cluster.restart(2, |_| ());
    assert!(cluster.known(2).is_running() && !cluster.known(2).is_stopping());
}

#[test]
fn voters_are_added_one_at_a_time_and_one_always_remains() {
    let mut cluster = Cluster::of(3);
    let before = cluster.view().catalog_replica(NodeId(2));
    cluster.change(ClusterChange::Promote(2)).unwrap();
    assert!(cluster.view().catalog_replica(NodeId(2)) > before);
    assert_refused(cluster.change(ClusterChange::Promote(3)), "another node is becoming one");
    assert_refused(cluster.change(ClusterChange::Demote(1)), "last voter");
    cluster.change(ClusterChange::Demote(2)).unwrap();
    cluster.promote(3);
    cluster.change(ClusterChange::Demote(1)).unwrap();
    assert_eq!(cluster.voters(), [3]);
    cluster.check_snapshot();
}

#[test]
fn the_last_node_with_the_controller_role_cannot_be_removed() {
    let mut cluster = Cluster::of(2);
    cluster.restart(2, |node| node.profile.lacks_controller_role = true);
    assert_refused(cluster.set_intent(1, NodeIntent::Remove), "no other node has the controller role");
    assert_refused(cluster.set_intent(3, NodeIntent::Drain), "node 3 is not a member");
}

#[test]
fn a_node_is_deleted_once_it_is_empty_and_returns_only_with_a_new_disk() {
    let mut cluster = Cluster::of(2);
    cluster.create_on("t", &[&[1]]);
    cluster.promote(2);
    cluster.set_intent(1, NodeIntent::Remove).unwrap();
    assert_refused(cluster.change(ClusterChange::Delete(1)), "it holds 1 replicas");
    cluster.settle();
    assert_refused(cluster.change(ClusterChange::Delete(1)), "votes on the catalog");
    cluster.change(ClusterChange::Demote(1)).unwrap();
    cluster.change(ClusterChange::Delete(1)).unwrap();
    cluster.check_snapshot();

    assert_refused(cluster.register(1, &node(1)), "was removed");
    // A node whose view predates membership registers with the older command.
    let NodeView { disk, incarnation, start, listeners, zone, is_private, .. } = node(1);
    let older =
        Command::RegisterNode { node: NodeId(1), disk, incarnation, start, listeners, zone, is_private, time: TIME };
    assert_refused(cluster.apply(&older), "was removed");
    cluster.register(1, &NodeView { disk: Uid([9; 16]), ..node(1) }).unwrap();
    assert_eq!(cluster.voters(), [2]);
}

#[test]
fn a_follower_is_replaced_without_touching_the_voters() {
    let mut cluster = Cluster::of(2);
    cluster.apply(&Command::ReplaceNode { node: NodeId(2), time: TIME }).unwrap();
    cluster.register(2, &NodeView { disk: Uid([9; 16]), ..node(2) }).unwrap();
    assert_eq!((cluster.voters(), cluster.known(2).is_joining), (vec![1], false));
}

#[test]
fn a_recovered_catalog_has_one_voter_and_reuses_no_id() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("kept", &[&[1]]);
    let mut lost = Cluster { catalog: cluster.catalog.clone(), ..Cluster::of(0) };
    lost.create_on("lost", &[&[1]]);
    let before = lost.view();
    let lost = &before.topic_by_name("default/default/lost").unwrap().partitions[0];

    cluster.change(ClusterChange::RecoverCatalog(3)).unwrap();
    cluster.create_on("new", &[&[1]]);
    let view = cluster.view();
    assert_eq!((cluster.voters(), view.epoch, view.topics().len()), (vec![3], 1, 2));
    assert!(view.nodes.keys().all(|node| view.catalog_replica(*node) > before.catalog_replica(*node)));
    let new = &view.topic_by_name("default/default/new").unwrap().partitions[0];
    assert!(new.partition > lost.partition && new.replicas[0].replica > lost.replicas[0].replica);
    assert!(view.is_deleted(lost.group) && !view.is_deleted(new.group));
    cluster.check_snapshot();
}
