//! Partitions whose nodes the operator has chosen.

use lockgate_catalog::change::{ClusterChange, Step};
use lockgate_catalog::manual::{AssignmentChange, check_nodes, with_assignment};
use lockgate_catalog::node::NodeState;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::{TopicKind, TopicLimits};
use lockgate_wire::NodeId;
use lockgate_wire::proto::{AssignAction, ReplicaNodes};

use super::harness::{Cluster, TIME, nodes_of};

fn listed(partition: u32, nodes: &[u32]) -> ReplicaNodes {
    ReplicaNodes { partition, nodes: nodes.to_vec() }
}

pub(super) fn change(cluster: &mut Cluster, action: AssignAction, partition: u32, nodes: &[u32]) {
    let topic = cluster.first().partition.topic.0;
    let change = AssignmentChange { topic, action: action.into(), partitions: vec![listed(partition, nodes)] };
    cluster.change(ClusterChange::Assign(change)).expect("it applies");
    cluster.check_snapshot();
}

fn replication_factor(cluster: &Cluster) -> u32 {
    cluster.view().topics().next().expect("a topic exists").replication_factor
}

#[test]
fn a_reassignment_ends_on_its_nodes_in_order_without_losing_redundancy() {
    for target in [&[6, 4, 5][..], &[3, 1, 2], &[2, 6, 1, 5, 4], &[5]] {
        let mut cluster = Cluster::of(6);
        cluster.create_on("t", &[&[1, 2, 3]]);
        change(&mut cluster, AssignAction::Set, 0, target);
        for _ in 0..20 {
            assert_eq!(cluster.run_plan().under_replicated, 0);
            assert!(cluster.first().established() >= target.len().min(3));
            cluster.advance(|| true);
        }
        let done = cluster.first();
        assert_eq!(
            (&nodes_of(&done)[..], done.preferred_leader, done.reassignment()),
            (target, NodeId(target[0]), None)
        );
        assert_eq!(replication_factor(&cluster), target.len() as u32);
    }
}

#[test]
fn balancing_and_zones_leave_an_assignment_alone_until_it_is_released() {
    let mut cluster = Cluster::of(4);
    (1..=4).for_each(|id| cluster.restart(id, |node| node.zone = if id <= 2 { "a" } else { "b" }.into()));
    let assignment = Vec::from_iter((0..8).map(|partition| listed(partition, &[2, 1])));
    let (name, kind, settings) = ("t".into(), TopicKind::Stream, Default::default());
    let topic = NewTopic { name, kind, partitions: 8, replication_factor: 2, settings };
    let planned = plan::create_topic(&cluster.view(), &TopicLimits::WIDEST, topic, TIME).unwrap();
    cluster.apply(&with_assignment(&cluster.view(), planned, &assignment).unwrap()).unwrap();
    assert!(!cluster.settle().has_work);
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![8, 8, 0, 0], vec![0, 8, 0, 0]));
    (0..8).for_each(|partition| change(&mut cluster, AssignAction::Release, partition, &[]));
    cluster.settle();
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![4; 4], vec![2; 4]));
}

#[test]
fn a_cancellation_returns_to_the_earlier_nodes_from_every_step() {
    for steps in 0..5 {
        let mut cluster = Cluster::of(6);
        cluster.policy.balances = false;
        cluster.create_on("t", &[&[2, 1, 3]]);
        change(&mut cluster, AssignAction::Set, 0, &[4, 5, 6]);
        for _ in 0..steps {
            cluster.advance(|| true);
            cluster.run_plan();
        }
        change(&mut cluster, AssignAction::Cancel, 0, &[]);
        cluster.settle();
        let back = cluster.first();
        assert_eq!((nodes_of(&back), back.preferred_leader), (vec![2, 1, 3], NodeId(2)), "after {steps} steps");
        assert_eq!((&back.manual, back.pinned_until), (&None, None));
    }
}

#[test]
fn a_cancellation_restores_the_number_of_replicas() {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3]]);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2, 3]);
    cluster.step(Step::Recover(2)).unwrap();
    change(&mut cluster, AssignAction::Set, 0, &[2, 4, 5]);
    change(&mut cluster, AssignAction::Cancel, 0, &[]);
    assert_eq!(cluster.plan().under_replicated, 1);
    cluster.settle();
    assert_eq!((cluster.first().replicas.len(), replication_factor(&cluster)), (3, 3));
}

#[test]
fn a_reassignment_to_a_stopped_node_is_reported_and_continues_later() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.set_state(4, NodeState::Dead);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2, 4]);
    assert!(cluster.settle().unplaceable[0].1.contains("node 4 takes no replicas now"));
    cluster.restart(4, |_| {});
    assert_eq!((cluster.settle().unplaceable_count, nodes_of(&cluster.first())), (0, vec![1, 2, 4]));
}

#[test]
fn prefer_leader_applies_while_a_reassignment_waits() {
    let mut cluster = Cluster::of(5);
    cluster.restart(2, |node| node.profile.region = "eu".into());
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.set_state(4, NodeState::Dead);
    change(&mut cluster, AssignAction::Set, 0, &[2, 1, 4]);
    cluster.alter("t", "prefer_leader", "region=eu").unwrap();
    assert!(cluster.settle().unplaceable[0].1.contains("its reassignment waits"));
    assert_eq!((nodes_of(&cluster.first()), cluster.first().preferred_leader), (vec![1, 2, 3], NodeId(2)));
}

#[test]
fn a_reassignment_to_a_full_node_names_the_limit() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3], &[2, 3, 4]]);
    cluster.restart(4, |node| node.profile.max_replicas = 1);
    change(&mut cluster, AssignAction::Set, 1, &[2, 3, 4]);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2, 4]);
    assert!(cluster.settle().unplaceable[0].1.contains("node 4 has as many replicas as `node.max_replicas`"));
}

#[test]
fn a_reassignment_drops_no_intact_replica_while_one_that_stays_is_down() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.set_state(2, NodeState::Dead);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2]);
    assert!(cluster.settle().unplaceable[0].1.contains("node 2, which is to stay"));
    assert_eq!(nodes_of(&cluster.first()), [1, 2, 3]);
}

#[test]
fn a_failed_node_of_an_assignment_is_replaced() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1]]);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2, 3]);
    cluster.settle();
    cluster.expire(3);
    cluster.settle();
    assert_eq!(nodes_of(&cluster.first()), [1, 2, 4]);
}

#[test]
fn a_partition_keeps_its_own_replica_count_until_the_topic_gets_one() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1], &[2]]);
    change(&mut cluster, AssignAction::Set, 0, &[1, 2, 3]);
    cluster.settle();
    assert_eq!((cluster.replicas().iter().sum::<usize>(), replication_factor(&cluster)), (4, 1));
    cluster.set_replication(2).unwrap();
    cluster.settle();
    assert_eq!((cluster.first().replicas.len(), &cluster.first().manual), (2, &None));
}

#[test]
fn an_assignment_must_meet_the_topics_constraints() {
    let mut cluster = Cluster::of(4);
    (1..=3).for_each(|id| cluster.restart(id, |node| node.profile.region = "eu".into()));
    cluster.restart(1, |node| node.zone = "a".into());
    cluster.create_on("t", &[&[1, 2]]);
    cluster.alter("t", "require", "region=eu").unwrap();
    cluster.alter("t", "prefer_leader", "zone=a").unwrap();
    let view = cluster.view();
    let check = |nodes: &[u32]| {
        check_nodes(&view, &view.topics().next().unwrap().config, Some(&cluster.first()), &listed(0, nodes))
    };
    check(&[1, 3]).unwrap();
    for (nodes, cause) in [
        (&[1, 4][..], "require"),
        (&[3, 1], "prefer_leader"),
        (&[1, 9], "no broker"),
        (&[1, 1], "twice"),
        (&[], "0 replicas"),
    ] {
        assert!(check(nodes).unwrap_err().message.contains(cause), "{nodes:?}");
    }
}
