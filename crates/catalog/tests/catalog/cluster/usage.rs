//! Placement by size, disk space and traffic.

use std::sync::Arc;

use lockgate_catalog::change::Step;
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::node::NodeState;
use lockgate_catalog::placement;
use lockgate_catalog::usage::{Disk, PartitionUsage, Usage};
use lockgate_wire::NodeId;
use lockgate_wire::proto::{AssignAction, NodeIntent};
use proptest::collection::vec;
use proptest::prelude::*;

use super::assignments::change;
use super::harness::{Cluster, nodes_of};

const GIB: u64 = 1 << 30;

impl Cluster {
    fn usage(&mut self) -> &mut Usage {
        Arc::make_mut(&mut self.observations.usage)
    }

    /// Repeats these sizes in GiB and rates in MiB/s over the partitions.
    fn measure(&mut self, sizes: &[u64], rates: &[u64]) {
        (self.observations.evens_sizes, self.observations.evens_traffic) = (true, true);
        for (at, placed) in self.view().assignments().enumerate() {
            let (size_bytes, bytes_per_second) = (sizes[at % sizes.len()] * GIB, rates[at % rates.len()] << 20);
            self.usage().partitions.insert(placed.partition, PartitionUsage { size_bytes, bytes_per_second });
        }
    }

    fn set_disks(&mut self, capacities: &[u64]) {
        let disk = |gib: &u64| Disk { capacity_bytes: gib * GIB, free_bytes: gib * GIB, replica_bytes: 0 };
        self.usage().disks = (1..).map(NodeId).zip(capacities.iter().map(disk)).collect();
    }

    fn stored(&self) -> Vec<u64> {
        let view = self.view();
        let on = |node: NodeId| view.assignments().filter(move |placed| placed.replica_on(node).is_some());
        view.nodes
            .keys()
            .map(|node| on(*node).map(|one| self.observations.usage.of(one.partition).size_bytes / GIB).sum())
            .collect()
    }
}

#[test]
fn added_nodes_get_their_share_of_the_bytes_and_small_changes_move_nothing() {
    for (partitions, large, factor) in
        [(12, 1, 3), (12, 2, 3), (24, 3, 3), (12, 6, 3), (36, 4, 1), (30, 4, 2), (200, 17, 3)]
    {
        let mut cluster = Cluster::of(3);
        cluster.create("t", partitions, factor).unwrap();
        let sizes: Vec<u64> = (0..partitions).map(|at| if at < large { 1_000 } else { 100 }).collect();
        cluster.measure(&sizes, &[0]);
        cluster.join(4..=6);
        assert!(!cluster.settle().has_work);
        let (stored, moves) = (cluster.stored(), cluster.started.len() as u32);
        let mean = stored.iter().sum::<u64>() / 6;
        assert!(
            stored.iter().all(|bytes| bytes.abs_diff(mean) * 100 <= mean * 15),
            "{partitions}, {large}: {stored:?}"
        );
        assert!(moves <= partitions * factor, "{partitions}, {large}: {moves} moves");
        let grown: Vec<u64> = (0..).zip(sizes).map(|(at, size)| size + size * (at % 2) / 100).collect();
        cluster.measure(&grown, &[0]);
        cluster.observations.evens_sizes = false;
        assert!(!cluster.plan().has_work, "{partitions}, {large}: {stored:?}");
    }
}

#[test]
fn replicas_are_exchanged_if_no_single_move_helps_but_only_once_the_imbalance_has_lasted() {
    let mut cluster = Cluster::of(2);
    cluster.create_on("t", &[&[1], &[2], &[1], &[2]]);
    cluster.measure(&[10, 6], &[0]);
    cluster.observations.evens_sizes = false;
    assert!(cluster.plan().has_uneven_sizes && cluster.plan().changes.is_empty());
    (cluster.observations.evens_sizes, cluster.usage().is_partial) = (true, true);
    assert!(cluster.plan().has_work && cluster.plan().changes.is_empty());
    cluster.usage().is_partial = false;
    cluster.settle();
    assert_eq!((cluster.stored(), cluster.started.len()), (vec![16, 16], 2));
}

#[test]
fn a_filling_or_full_disk_sheds_replicas_and_gets_no_new_ones() {
    for is_full in [false, true] {
        let mut cluster = Cluster::of(3);
        cluster.create("t", 27, 1).unwrap();
        cluster.measure(&[10], &[0]);
        cluster.set_disks(&[if is_full { 90 } else { 105 }, 400, 400]);
        cluster.observations.impaired.extend(is_full.then(|| (NodeId(1), "its disk is full".into())));
        cluster.settle();
        assert_eq!(cluster.stored()[0], if is_full { 70 } else { 80 });
        assert!(cluster.started.iter().all(|start| start.reason() == MoveReason::DiskSpace));
        let mut view = cluster.view();
        view.filling.insert(NodeId(1));
        assert!(!placement::place(&view, "new", 6, 2).unwrap().concat().contains(&NodeId(1)));
    }
}

#[test]
fn a_filling_disk_keeps_a_replica_that_a_waiting_reassignment_would_bring_back() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1]]);
    cluster.measure(&[90], &[0]);
    cluster.set_disks(&[105, 400, 400]);
    cluster.set_state(3, NodeState::Dead);
    change(&mut cluster, AssignAction::Set, 0, &[1, 3]);
    assert_eq!(cluster.plan().changes, []);
    change(&mut cluster, AssignAction::Cancel, 0, &[]);
    cluster.settle();
    assert_eq!(nodes_of(&cluster.first()), [2]);
}

#[test]
fn a_move_that_would_fill_its_target_does_not_start_or_is_cancelled() {
    let mut cluster = Cluster::of(2);
    cluster.create_on("t", &[&[1]]);
    cluster.measure(&[50], &[0]);
    cluster.set_disks(&[200, 50]);
    cluster.set_replication(2).unwrap();
    assert!(cluster.settle().unplaceable[0].1.contains("disk space"));
    cluster.set_disks(&[200, 55]);
    assert_eq!(cluster.run_plan().changes.len(), 1);
    cluster.measure(&[56], &[0]);
    assert_eq!(cluster.plan().changes[0].step, Some(Step::Cancel(())));
}

#[test]
fn a_lower_replication_factor_drops_the_damaged_replica() {
    for damaged in [1, 2] {
        let mut cluster = Cluster::of(2);
        cluster.create_on("t", &[&[1, 2]]);
        let partition = cluster.first().partition;
        cluster.usage().damaged.insert((partition, NodeId(damaged)));
        cluster.set_replication(1).unwrap();
        cluster.settle();
        assert_eq!(nodes_of(&cluster.first()), [3 - damaged]);
    }
}

#[test]
fn the_only_intact_replica_is_not_dropped_from_a_drained_node() {
    let mut cluster = Cluster::of(3);
    cluster.create_on("t", &[&[1, 2]]);
    let partition = cluster.first().partition;
    cluster.usage().damaged.insert((partition, NodeId(1)));
    let damaged = cluster.first().replicas[0];
    cluster.set_replication(1).unwrap();
    cluster.set_intent(2, NodeIntent::Drain).unwrap();
    cluster.settle();
    assert!(!cluster.first().replicas.contains(&damaged));
}

#[test]
fn hot_leaders_are_spread_and_go_to_public_nodes_among_equals() {
    let mut cluster = Cluster::of(2);
    cluster.create_on("t", &[&[1, 2], &[1, 2], &[2, 1], &[2, 1]]);
    cluster.measure(&[0], &[5, 5, 0, 0]);
    cluster.settle();
    let leaders: Vec<_> = cluster.view().assignments().map(|placed| placed.preferred_leader).collect();
    assert!(leaders[0] != leaders[1] && leaders[2] != leaders[3], "{leaders:?}");
    cluster.restart(leaders[0].0, |node| node.is_private = true);
    assert_eq!(cluster.plan().changes, []);
    cluster.measure(&[0], &[5, 0, 0, 0]);
    cluster.settle();
    assert_eq!((cluster.first().preferred_leader, cluster.leaders()), (leaders[1], vec![2, 2]));
}

proptest! {
    #[test]
    fn any_sizes_disks_zones_and_constraints_settle_without_filling_a_disk(
        nodes in vec((0..3_usize, 0..2_usize, 50..200_u32, 50..900_u64), 4..9),
        topics in vec((1..12_u32, 1..=3_u32, 0..3_usize, 0..3_usize), 1..5),
        sizes in vec(prop_oneof![0..4_u64, 10..80_u64], 1..9),
        rates in vec(0..4_u64, 1..5),
    ) {
        let mut cluster = Cluster::of(3);
        for (number, (partitions, factor, ..)) in topics.iter().enumerate() {
            cluster.create(&format!("t{number}"), *partitions, *factor).unwrap();
        }
        cluster.join(4..=nodes.len() as u32);
        for (id, &(zone, region, weight, _)) in (1..).zip(&nodes) {
            cluster.restart(id, |node| {
                (node.zone, node.profile.region) = (["", "a", "b"][zone].into(), ["eu", "us"][region].into());
                (node.profile.weight, node.is_private) = (weight, id % 2 == 0);
            });
        }
        for (number, &(_, _, require, prefer)) in topics.iter().enumerate() {
            for (setting, value) in [("require", require), ("prefer_leader", prefer)] {
                _ = cluster.alter(&format!("t{number}"), setting, ["", "region=eu", "region=us"][value]);
            }
        }
        cluster.measure(&sizes, &rates);
        cluster.set_disks(&nodes.iter().map(|node| node.3).collect::<Vec<_>>());
        let before = cluster.stored();
        prop_assert!(!cluster.settle().has_work);
        for ((after, before), node) in cluster.stored().into_iter().zip(before).zip(&nodes) {
            prop_assert!(after <= before.max(node.3));
        }
    }
}
