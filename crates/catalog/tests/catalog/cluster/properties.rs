//! Random histories of failures and operator actions. The harness checks every plan on the way.

use std::collections::BTreeSet;

use lockgate_catalog::Command;
use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_wire::NodeId;
use proptest::prelude::*;

use super::harness::{Cluster, TIME, assert_even, in_zone, nodes_of};

const ZONES: [&str; 4] = ["", "a", "b", "c"];

#[derive(Clone, Debug)]
enum Event {
    Join { zone: usize },
    Configure { zone: usize, weight: u32, max_replicas: u32 },
    Fail,
    Expire,
    Restart,
    Intend(NodeIntent),
    Create { partitions: u32, factor: u32 },
    Delete,
    Replicate(u32),
    Work { rounds: usize },
}

fn event() -> impl Strategy<Value = Event> {
    let intents = prop::sample::select(&[NodeIntent::Serve, NodeIntent::Drain, NodeIntent::Remove][..]);
    let configuration = (0..ZONES.len(), 1..400_u32, prop_oneof![Just(0), 1..30_u32]);
    prop_oneof![
        2 => (0..ZONES.len()).prop_map(|zone| Event::Join { zone }),
        2 => configuration.prop_map(|(zone, weight, max_replicas)| Event::Configure { zone, weight, max_replicas }),
        1 => Just(Event::Fail),
        1 => Just(Event::Expire),
        1 => Just(Event::Restart),
        2 => intents.prop_map(Event::Intend),
        3 => (1..24_u32, 1..=4_u32).prop_map(|(partitions, factor)| Event::Create { partitions, factor }),
        1 => Just(Event::Delete),
        1 => (1..=5_u32).prop_map(Event::Replicate),
        4 => (1..6_usize).prop_map(|rounds| Event::Work { rounds }),
    ]
}

/// Requests may be refused, for example for lack of nodes.
fn play(history: Vec<(Event, u32)>) -> Cluster {
    let mut cluster = Cluster::of(3);
    for (number, (event, pick)) in history.into_iter().enumerate() {
        let count = cluster.view().nodes.len() as u32;
        let id = pick % count + 1;
        match event {
            Event::Join { zone } => _ = cluster.register(count + 1, &in_zone(count + 1, ZONES[zone])),
            Event::Configure { zone, weight, max_replicas } => cluster.restart(id, |node| {
                (node.zone, node.profile.weight, node.profile.max_replicas) =
                    (ZONES[zone].into(), weight, max_replicas);
            }),
            Event::Fail => cluster.set_state(id, NodeState::Dead),
            Event::Expire => cluster.expire(id),
            Event::Restart => cluster.restart(id, |_| ()),
            Event::Intend(intent) => _ = cluster.set_intent(id, intent),
            Event::Create { partitions, factor } => _ = cluster.create(&format!("t{number}"), partitions, factor),
            Event::Delete => {
                let name = cluster.view().topics().next().map_or("none".into(), |topic| topic.name.clone());
                _ = cluster.apply(&Command::DeleteTopic { name, time: TIME });
            }
            Event::Replicate(factor) => _ = cluster.set_replication(factor),
            Event::Work { rounds } => (0..rounds).for_each(|_| {
                cluster.run_plan();
                cluster.advance(|| true);
            }),
        }
        cluster.check_snapshot();
    }
    cluster
}

fn histories() -> impl Strategy<Value = Vec<(Event, u32)>> {
    prop::collection::vec((event(), any::<u32>()), 1..40)
}

#[test]
fn a_node_that_a_stalled_move_keeps_full_is_no_target() {
    let join = |zone| (Event::Join { zone }, 0);
    let configure = |zone, weight, max_replicas, pick| (Event::Configure { zone, weight, max_replicas }, pick);
    let work = || (Event::Work { rounds: 1 }, 0);
    let mut cluster = play(vec![
        join(0),
        (Event::Create { partitions: 9, factor: 2 }, 0),
        configure(0, 129, 0, 479210779),
        join(0),
        join(0),
        work(),
        (Event::Intend(NodeIntent::Drain), 3019254572),
        (Event::Fail, 634955439),
        join(3),
        (Event::Fail, 2175911665),
        (Event::Create { partitions: 21, factor: 3 }, 0),
        configure(0, 1, 0, 3715357472),
        (Event::Replicate(3), 0),
        configure(0, 65, 15, 1913039381),
        work(),
        configure(0, 1, 0, 2797356),
        configure(3, 1, 0, 984652905),
    ]);
    let plan = cluster.settle();
    assert!(!plan.has_work && plan.moves_in_flight > 0, "{plan:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn every_history_settles_and_reports_what_it_cannot_repair(history in histories()) {
        let mut cluster = play(history);
        let plan = cluster.settle();
        prop_assert!(!plan.has_work);
        let view = cluster.view();
        let is_evicted = |node: NodeId| view.nodes[&node].is_being_removed() || cluster.observations.expired.contains(&node);
        let mut broken = 0;
        for topic in view.topics() {
            let is_whole = |nodes: Vec<u32>| {
                nodes.len() == topic.replication_factor as usize && !nodes.into_iter().map(NodeId).any(is_evicted)
            };
            broken += topic.partitions.iter().filter(|partition| !is_whole(nodes_of(partition))).count();
        }
        prop_assert!(broken <= plan.unplaceable_count, "{broken} partitions need a move: {plan:?}");
    }

    #[test]
    fn a_rolling_restart_of_a_settled_cluster_writes_nothing(history in histories()) {
        let mut cluster = play(history);
        cluster.settle();
        for (id, _) in cluster.view().nodes.iter().filter(|(_, node)| node.is_running()) {
            for state in [NodeState::Draining, NodeState::Left] {
                cluster.set_state(id.0, state);
                // A move that is stalled for lack of a majority is cancelled when its target stops.
                let plan = cluster.plan();
                prop_assert!(plan.changes.is_empty() || plan.moves_in_flight > 0, "{plan:?}");
            }
            cluster.restart(id.0, |_| ());
        }
    }

    #[test]
    fn a_healed_cluster_becomes_even_and_spread_over_zones(history in histories(), has_zones: bool) {
        let mut cluster = play(history);
        let count = (cluster.view().nodes.len() as u32).max(6).next_multiple_of(3);
        cluster.join(cluster.view().nodes.len() as u32 + 1..=count);
        for id in 1..=count {
            let zone = if has_zones { ZONES[1 + id as usize % 3] } else { "" };
            cluster.restart(id, |node| (node.zone, node.profile.weight, node.profile.max_replicas) = (zone.into(), 0, 0));
            cluster.set_intent(id, NodeIntent::Serve).unwrap();
        }
        let plan = cluster.settle();
        prop_assert_eq!((plan.has_work, plan.unplaceable_count, plan.under_replicated), (false, 0, 0));
        // Evening out two zones may take an exchange of replicas, which the planner does not look for.
        let step = if has_zones { 3 } else { 1 };
        for first in 0..step {
            assert_even(&cluster.replicas().into_iter().skip(first).step_by(step).collect::<Vec<_>>());
        }
        for nodes in cluster.view().assignments().map(|assignment| nodes_of(assignment)).filter(|_| has_zones) {
            prop_assert_eq!(nodes.iter().map(|node| node % 3).collect::<BTreeSet<_>>().len(), nodes.len().min(3));
        }
    }
}
