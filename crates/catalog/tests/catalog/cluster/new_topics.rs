//! Placing new topics and added partitions once membership is enabled.

use std::collections::BTreeSet;

use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_catalog::planner::Plan;
use lockgate_catalog::{Command, placement, plan};
use lockgate_wire::{ErrorKind, NodeId};
use proptest::prelude::*;

use super::harness::{Cluster, TIME, assert_even, nodes_of};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// With unequal weights this does not hold: a heavier node can take only one replica of each of the last partitions.
    #[test]
    fn new_topics_cause_no_moves_among_nodes_of_equal_weight(
        nodes in 6..12_u32,
        topics in prop::collection::vec((1..40_u32, 1..=3_u32), 1..12),
    ) {
        let mut cluster = Cluster::of(nodes);
        for (number, (partitions, factor)) in topics.into_iter().enumerate() {
            cluster.create(&format!("t{number}"), partitions, factor).unwrap();
            prop_assert!(!cluster.plan().has_work, "{:?}", cluster.replicas());
        }
    }
}

#[test]
fn a_topic_is_spread_over_zones_and_nodes_as_it_grows() {
    let mut cluster = Cluster::of(6);
    (1..=6).for_each(|id| cluster.restart(id, |node| node.zone = format!("zone{}", id % 3)));
    cluster.create("t", 5, 3).unwrap();
    cluster.apply(&plan::add_partitions(&cluster.view(), "t", 24, TIME).unwrap()).unwrap();
    assert_eq!((cluster.replicas(), cluster.plan().has_work), (vec![12; 6], false));
    assert_even(&cluster.leaders());
    for assignment in cluster.view().assignments() {
        assert_eq!(nodes_of(assignment).iter().map(|node| node % 3).collect::<BTreeSet<_>>().len(), 3);
    }
}

#[test]
fn small_differences_in_load_do_not_concentrate_a_topic() {
    let mut cluster = Cluster::of(4);
    cluster.create("big", 800, 1).unwrap();
    cluster.create_on("skew", &[&[1][..], &[2], &[3]].repeat(4));
    cluster.create("t", 4, 1).unwrap();
    assert_eq!((cluster.replicas(), cluster.plan()), (vec![205, 205, 205, 201], Plan::default()));
}

#[test]
fn nodes_that_are_down_or_drained_are_a_last_resort_and_do_not_lead() {
    let mut cluster = Cluster::of(4);
    cluster.set_state(1, NodeState::Dead);
    cluster.set_intent(2, NodeIntent::Drain).unwrap();
    for (factor, replicas) in [(2, [0, 0, 6, 6]), (3, [0, 6, 6, 6]), (4, [6; 4])] {
        cluster.create("t", 6, factor).unwrap();
        assert_eq!((cluster.replicas(), cluster.leaders()), (replicas.to_vec(), vec![0, 0, 3, 3]));
        cluster.apply(&Command::DeleteTopic { name: "t".into(), time: TIME }).unwrap();
    }
    let mut view = cluster.view();
    view.away.insert(NodeId(3));
    assert_eq!(placement::place(&view, "t", 2, 1), Ok(vec![vec![NodeId(4)]; 2]));
}

#[test]
fn only_brokers_that_stay_count_for_the_replication_factor() {
    let mut cluster = Cluster::of(4);
    cluster.set_intent(1, NodeIntent::Remove).unwrap();
    cluster.restart(2, |node| node.profile.lacks_broker_role = true);
    assert!(cluster.create("t", 4, 3).unwrap_err().message.contains("the cluster has 2 brokers"));
    cluster.create("t", 4, 0).unwrap();
    assert_eq!(cluster.replicas(), [0, 0, 4, 4]);
}

#[test]
fn caps_are_filled_exactly_and_never_exceeded() {
    let mut cluster = Cluster::of(4);
    (1..=3).for_each(|id| cluster.restart(id, |node| node.profile.max_replicas = 10));
    let error = cluster.create("t", 16, 3).unwrap_err();
    assert_eq!(error.kind, ErrorKind::LimitReached);
    assert!(error.message.contains("need 48 replicas, but node.max_replicas leaves capacity for 46"), "{error}");
    cluster.create("t", 15, 3).unwrap();
    assert_eq!(cluster.replicas(), [10, 10, 10, 15]);
}
