//! Required moves, and partitions that cannot be placed.

use lockgate_catalog::change::Step;
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_catalog::planner::{MAX_UNPLACEABLE_LISTED, Plan, ineligibility};
use lockgate_wire::NodeId;

use super::harness::{Cluster, assert_even, nodes_of, start};

fn moves(cluster: &Cluster) -> Vec<(u32, u32, MoveReason)> {
    cluster.started.iter().map(|start| (start.from, start.to, start.reason())).collect()
}

#[track_caller]
fn assert_unplaceable(cluster: &mut Cluster, count: usize, reason: &str) {
    let plan = cluster.settle();
    assert_eq!((plan.unplaceable_count, plan.unplaceable.len()), (count, count.min(MAX_UNPLACEABLE_LISTED)));
    assert!(!plan.has_work && plan.unplaceable.iter().all(|(_, given)| given.contains(reason)), "{plan:?}");
}

#[test]
fn removing_the_founders_moves_each_of_their_replicas_once() {
    let mut cluster = Cluster::of(3);
    cluster.create("t", 60, 3).unwrap();
    cluster.join(4..=9);
    (1..=3).for_each(|node| cluster.set_intent(node, NodeIntent::Remove).unwrap());
    assert_eq!(cluster.settle(), Plan::default());
    assert_eq!(cluster.replicas()[..3], [0; 3]);
    assert_even(&cluster.replicas()[3..]);
    assert_even(&cluster.leaders()[3..]);
    assert!(cluster.started.len() <= 185, "{} moves for 180 replicas", cluster.started.len());
}

#[test]
fn a_node_without_the_broker_role_is_emptied() {
    let mut cluster = Cluster::of(2);
    cluster.create_on("t", &[&[1]]);
    cluster.restart(1, |node| node.profile.lacks_broker_role = true);
    cluster.settle();
    assert_eq!(moves(&cluster), [(1, 2, MoveReason::NodeRemoval)]);
}

#[test]
fn an_expired_node_is_replaced_without_pacing_on_its_side() {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3][..]; 10]);
    cluster.policy.balances = false;
    cluster.set_state(1, NodeState::Dead);
    assert_eq!(cluster.plan(), Plan { under_replicated: 10, ..Plan::default() });
    cluster.expire(1);
    assert_eq!(cluster.run_plan().changes.len(), 8);
    assert_eq!(cluster.settle(), Plan::default());
    assert_eq!(cluster.replicas(), [0, 10, 10, 5, 5]);
    assert!(moves(&cluster).iter().all(|(from, _, reason)| (*from, *reason) == (1, MoveReason::NodeFailure)));
}

#[test]
fn the_most_urgent_move_gets_the_only_slot() {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3], &[2, 3, 4]]);
    cluster.policy.max_moves_per_node = 1;
    cluster.set_intent(4, NodeIntent::Drain).unwrap();
    cluster.set_intent(1, NodeIntent::Remove).unwrap();
    cluster.expire(4);
    cluster.run_plan();
    assert_eq!(moves(&cluster), [(4, 5, MoveReason::NodeFailure)]);
}

#[test]
fn the_replica_count_follows_the_replication_factor() {
    let mut cluster = Cluster::of(5);
    cluster.create("t", 20, 1).unwrap();
    for (factor, each) in [(3, 12), (5, 20), (2, 8)] {
        cluster.set_replication(factor).unwrap();
        assert_eq!(cluster.settle(), Plan::default());
        assert_eq!((cluster.replicas(), cluster.leaders()), (vec![each; 5], vec![4; 5]));
    }
}

#[test]
fn a_surplus_replica_is_taken_from_a_node_that_is_down_or_a_crowded_zone() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3, 4]]);
    [1, 2].into_iter().for_each(|id| cluster.restart(id, |node| node.zone = "a".into()));
    cluster.set_state(3, NodeState::Dead);
    cluster.set_replication(2).unwrap();
    cluster.settle();
    assert_eq!(moves(&cluster), [(3, 0, MoveReason::ReplicationFactor), (2, 0, MoveReason::ReplicationFactor)]);
}

#[test]
fn a_running_replica_stays_while_the_majority_needs_it() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.set_intent(2, NodeIntent::Remove).unwrap();
    cluster.set_state(3, NodeState::Dead);
    cluster.set_replication(2).unwrap();
    cluster.settle();
    assert_eq!(nodes_of(&cluster.first()), [1, 2]);
}

#[test]
fn a_lowered_cap_is_enforced_as_far_as_other_nodes_have_capacity() {
    let mut cluster = Cluster::of(2);
    cluster.create("t", 20, 1).unwrap();
    cluster.restart(1, |node| node.profile.max_replicas = 4);
    cluster.restart(2, |node| node.profile.max_replicas = 14);
    assert_unplaceable(&mut cluster, 2, "has reached node.max_replicas");
    assert_eq!((cluster.replicas(), moves(&cluster)), (vec![6, 14], vec![(1, 2, MoveReason::Capacity); 4]));
    let reasons = ineligibility(&cluster.view(), &cluster.observations, NodeId(2), 14);
    assert_eq!(reasons, ["it holds 14 replicas, and node.max_replicas is 14"]);
}

#[test]
fn replicas_are_spread_over_zones_even_without_balancing() {
    let mut cluster = Cluster::of(5);
    (1..).zip(["a", "a", "a", "b", "c"]).for_each(|(id, zone)| cluster.restart(id, |node| node.zone = zone.into()));
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.policy.balances = false;
    assert_eq!(cluster.settle(), Plan::default());
    assert_eq!(moves(&cluster), [(1, 4, MoveReason::Zones), (2, 5, MoveReason::Zones)]);
}

#[test]
fn a_partition_without_a_target_says_so() {
    let mut cluster = Cluster::of(3);
    cluster.create("t", 120, 3).unwrap();
    cluster.expire(3);
    assert_unplaceable(&mut cluster, 120, "its replica on node 3 has to move, but no other node is eligible");
}

#[test]
fn a_partition_without_a_majority_moves_only_after_a_recovery() {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3]]);
    [2, 3].into_iter().for_each(|node| cluster.expire(node));
    assert_unplaceable(&mut cluster, 1, "lockgate cluster recover");
    cluster.step(Step::Recover(1)).unwrap();
    assert_eq!(cluster.settle(), Plan::default());
    assert_eq!(nodes_of(&cluster.first()), [1, 4, 5]);
}

#[test]
fn a_copy_is_cancelled_when_its_target_goes_even_during_a_pause() {
    let failures: [fn(&mut Cluster); 3] = [
        |cluster| cluster.set_state(2, NodeState::Dead),
        |cluster| cluster.set_state(2, NodeState::Left),
        |cluster| cluster.set_intent(2, NodeIntent::Remove).unwrap(),
    ];
    for fail in failures {
        let mut cluster = Cluster::of(2);
        cluster.create_on("t", &[&[1]]);
        cluster.step(start(1, 2)).unwrap();
        cluster.policy.is_paused = true;
        fail(&mut cluster);
        assert_eq!(cluster.run_plan().changes[0].step, Some(Step::Cancel(())));
        cluster.settle();
        assert_eq!(nodes_of(&cluster.first()), [1]);
    }
}

#[test]
fn only_the_replica_that_is_being_rebuilt_may_move_meanwhile() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster.lose_replica(3).unwrap();
    cluster.set_intent(2, NodeIntent::Remove).unwrap();
    assert_eq!(cluster.plan(), Plan { has_work: true, ..Plan::default() });
    cluster.set_state(3, NodeState::Dead);
    assert_unplaceable(&mut cluster, 1, "its replica on node 3 must be rebuilt first");
    cluster.expire(3);
    cluster.run_plan();
    assert_eq!((moves(&cluster), cluster.first().joining), (vec![(3, 4, MoveReason::NodeFailure)], None));
}
