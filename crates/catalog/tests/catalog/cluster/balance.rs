//! Balancing replicas and preferred leaders.

use lockgate_catalog::change::Step;
use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_catalog::planner::{Plan, ineligibility};
use lockgate_wire::NodeId;

use super::harness::{Cluster, assert_even, in_zone, nodes_of};

#[test]
fn a_join_evens_out_the_cluster_with_few_moves() {
    for (before, after, factor) in [(1, 3, 1), (3, 4, 3), (3, 9, 3), (3, 9, 1), (5, 6, 2), (9, 10, 3), (40, 41, 3)] {
        for (topics, partitions) in [(1, 4), (1, 12), (7, 3), (50, 1), (4, 100)] {
            let mut cluster = Cluster::of(before);
            (0..topics).for_each(|topic| cluster.create(&format!("t{topic}"), partitions, factor).unwrap());
            cluster.settle();
            assert_eq!(cluster.started, [], "new topics were moved");
            cluster.join(before + 1..=after);
            assert_eq!(cluster.settle(), Plan::default());
            assert_even(&cluster.replicas());
            assert_even(&cluster.leaders());
            let necessary: usize = cluster.replicas()[before as usize..].iter().sum();
            let moved = cluster.started.len();
            assert!(
                moved * 5 <= necessary * 6,
                "{before} -> {after}, {topics} x {partitions}: {moved} for {necessary}"
            );
        }
    }
}

#[test]
fn a_join_spreads_every_topic() {
    let mut cluster = Cluster::of(3);
    (0..6).for_each(|topic| cluster.create(&format!("t{topic}"), 12, 3).unwrap());
    cluster.join(4..=6);
    cluster.settle();
    for topic in cluster.view().topics() {
        for node in (1..=6).map(NodeId) {
            let held = topic.partitions.iter().filter(|partition| partition.replica_on(node).is_some()).count();
            let led = topic.partitions.iter().filter(|partition| partition.preferred_leader == node).count();
            assert!((5..=7).contains(&held) && led <= 4, "{}: node {node} holds {held}, leads {led}", topic.name);
        }
    }
}

#[test]
fn replicas_and_leaders_follow_weights() {
    let mut cluster = Cluster::of(4);
    cluster.create("t", 200, 2).unwrap();
    cluster.restart(4, |node| node.profile.weight = 200);
    cluster.settle();
    for counts in [cluster.replicas(), cluster.leaders()] {
        assert_even(&[counts[0], counts[1], counts[2], counts[3] / 2]);
    }
}

#[test]
fn balancing_stops_at_a_cap_and_never_crowds_a_zone() {
    let mut cluster = Cluster::of(0);
    (1..).zip(["a", "b", "c"]).for_each(|(id, zone)| cluster.register(id, &in_zone(id, zone)).unwrap());
    cluster.create("t", 24, 3).unwrap();
    (4..=5).for_each(|id| cluster.register(id, &in_zone(id, "a")).unwrap());
    cluster.restart(5, |node| node.profile.max_replicas = 2);
    assert_eq!(cluster.settle(), Plan::default());
    assert_eq!((cluster.replicas(), cluster.started.len()), (vec![11, 24, 24, 11, 2], 13));
}

#[test]
fn preferences_are_passed_along_a_chain_of_nodes() {
    let mut cluster = Cluster::of(4);
    cluster.create_on("t", &[&[1, 2], &[1, 2], &[2, 3], &[3, 4]]);
    cluster.policy.is_paused = true;
    assert_eq!(cluster.run_plan().changes.len(), 3);
    assert_eq!(cluster.leaders(), [1, 1, 1, 1]);
}

#[test]
fn moves_are_paced_per_node() {
    let mut cluster = Cluster::of(3);
    cluster.create("t", 60, 3).unwrap();
    cluster.join([4]);
    cluster.run_plan();
    assert_eq!(cluster.started.len(), 4);
    let plan = cluster.run_plan();
    assert_eq!((cluster.started.len(), plan.moves_in_flight, plan.has_work), (4, 4, true));
}

#[test]
fn a_plan_fits_into_one_command() {
    let mut cluster = Cluster::of(1);
    (0..3).for_each(|topic| cluster.create(&format!("t{topic}"), 1_000, 1).unwrap());
    cluster.join(2..=3);
    cluster.policy.max_moves_per_node = usize::MAX;
    assert_eq!(cluster.run_plan().changes.len(), 1_024);
}

#[test]
fn a_pause_holds_moves_back_but_not_preferences() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1, 2][..]; 6]);
    cluster.policy.is_paused = true;
    let plan = cluster.plan();
    assert!(plan.has_work);
    assert_eq!(plan.changes.iter().map(|change| change.step).collect::<Vec<_>>(), [Some(Step::Prefer(2)); 3]);
    cluster.policy.balances = false;
    assert_eq!(cluster.plan(), Plan::default());
}

#[test]
fn a_node_without_memory_for_more_replicas_gives_some_away_and_takes_none() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1][..]; 24]);
    cluster.observations.capacities.extend([(NodeId(1), 20), (NodeId(2), 2)]);
    cluster.settle();
    assert_eq!(cluster.replicas(), [11, 2, 11]);
    let reasons = ineligibility(&cluster.view(), &cluster.observations, NodeId(2), 2);
    assert_eq!(reasons, ["its memory allows only 2 replicas"]);
}

#[test]
fn a_node_that_is_out_for_a_while_keeps_its_replicas_and_gets_none() {
    type Outage = fn(&mut Cluster);
    let outages: [(Outage, &str); 5] = [
        (|cluster| cluster.set_state(2, NodeState::Dead), "it sends no heartbeats"),
        (|cluster| cluster.set_state(2, NodeState::Left), "it has shut down"),
        (|cluster| cluster.set_state(2, NodeState::Draining), "it is shutting down"),
        (|cluster| cluster.set_intent(2, NodeIntent::Drain).unwrap(), "it is drained"),
        (|cluster| _ = cluster.observations.impaired.insert(NodeId(2), "its disk is full".into()), "its disk is full"),
    ];
    for (begin, reason) in outages {
        for placement in [[2, 1, 3], [1, 3, 4]] {
            let mut cluster = Cluster::of(4);
            cluster.create_on("t", &[&placement[..]; 12]);
            begin(&mut cluster);
            assert_eq!(ineligibility(&cluster.view(), &cluster.observations, NodeId(2), 0), [reason]);
            let before = (cluster.replicas()[1], cluster.leaders()[1]);
            cluster.settle();
            assert_eq!((cluster.replicas()[1], cluster.leaders()[1]), before, "{reason}");
            assert_eq!(nodes_of(&cluster.first()).len(), 3);
        }
    }
}
