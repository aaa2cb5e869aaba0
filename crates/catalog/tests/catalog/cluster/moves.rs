//! The steps of a move, and how they interact with replaced replicas and recoveries.

use lockgate_catalog::Command;
use lockgate_catalog::change::{ClusterChange, PartitionChange, Step};
use lockgate_catalog::movement::MoveReason;
use lockgate_wire::{ErrorKind, NodeId, WallMs};
use proptest::prelude::*;

use super::harness::{Cluster, TIME, nodes_of, start};

const ADVANCE: Step = Step::Advance(());
const CANCEL: Step = Step::Cancel(());

/// Five nodes, and a partition on the first three.
fn cluster() -> Cluster {
    let mut cluster = Cluster::of(5);
    cluster.create_on("t", &[&[1, 2, 3]]);
    cluster
}

/// The nodes that the partition's group should have, and its preferred leader.
fn wanted(cluster: &Cluster) -> (Vec<u32>, u32) {
    cluster.check_snapshot();
    (cluster.first().wanted().map(|placed| placed.node.0).collect(), cluster.first().preferred_leader.0)
}

#[test]
fn a_move_adds_before_it_removes_and_passes_the_preference_on() {
    let mut cluster = cluster();
    cluster.step(start(1, 4)).unwrap();
    assert_eq!(wanted(&cluster), (vec![1, 2, 3, 4], 1));
    cluster.step(ADVANCE).unwrap();
    assert_eq!((wanted(&cluster), nodes_of(&cluster.first())), ((vec![2, 3, 4], 4), vec![1, 2, 3, 4]));
    assert!(cluster.step(CANCEL).is_err(), "a removal is never undone");
    cluster.step(ADVANCE).unwrap();
    assert_eq!((nodes_of(&cluster.first()), cluster.first().movement), (vec![2, 3, 4], None));
}

#[test]
fn a_cancelled_move_removes_its_new_replica() {
    let mut cluster = cluster();
    [start(1, 4), Step::Prefer(4), CANCEL].into_iter().for_each(|step| cluster.step(step).unwrap());
    assert_eq!(wanted(&cluster), (vec![1, 2, 3], 1));
    assert_eq!(cluster.first().movement.unwrap().reason(), MoveReason::Cancelled);
    cluster.step(ADVANCE).unwrap();
    assert_eq!(nodes_of(&cluster.first()), [1, 2, 3]);
}

#[test]
fn steps_that_do_not_apply_are_refused() {
    let mut cluster = cluster();
    for step in [start(0, 0), start(4, 5), start(1, 2), start(1, 9), ADVANCE, CANCEL, Step::Prefer(4), Step::Recover(4)]
    {
        assert_eq!(cluster.step(step).unwrap_err().kind, ErrorKind::VersionMismatch, "{step:?}");
    }
    let change = PartitionChange::new(&cluster.first(), start(1, 4));
    assert!(
        cluster.change(ClusterChange::of_partitions([change; 1_025])).unwrap_err().message.contains("at most 1024")
    );
    assert!(cluster.set_replication(0).is_err() && cluster.set_replication(8).is_err());
}

#[test]
fn a_repeated_report_advances_a_move_once() {
    let mut cluster = cluster();
    cluster.step(start(1, 4)).unwrap();
    let report = PartitionChange::new(&cluster.first(), ADVANCE);
    cluster.change(ClusterChange::of_partitions([report; 2])).unwrap();
    assert!(cluster.change(ClusterChange::of_partitions([report])).is_err());
    assert_eq!(nodes_of(&cluster.first()), [1, 2, 3, 4]);
}

#[test]
fn a_lost_replica_cancels_the_copy_and_outdates_its_report() {
    for lost in [1, 2, 4] {
        let mut cluster = cluster();
        cluster.step(start(1, 4)).unwrap();
        let report = PartitionChange::new(&cluster.first(), ADVANCE);
        cluster.lose_replica(lost).unwrap();
        assert!(cluster.change(ClusterChange::of_partitions([report])).is_err(), "node {lost}");
        assert_eq!(wanted(&cluster), (vec![1, 2, 3], 1));
        assert_eq!(cluster.first().joining, cluster.first().replica_on(NodeId(lost)).filter(|_| lost != 4));
    }
}

#[test]
fn a_recovery_fences_all_earlier_replicas_but_the_survivor() {
    let mut cluster = cluster();
    cluster.step(start(1, 4)).unwrap();
    let before = cluster.first();
    [Step::Recover(2), start(0, 1)].into_iter().for_each(|step| cluster.step(step).unwrap());
    let after = cluster.first();
    assert_eq!(wanted(&cluster), (vec![2, 1], 2));
    assert!(before.replicas.iter().all(|placed| after.is_fenced(placed.replica) == (placed.node.0 != 2)));
    assert!(after.replicas.iter().all(|placed| !after.is_fenced(placed.replica)));
}

#[test]
fn a_view_reports_only_the_topics_that_changed() {
    let mut cluster = Cluster::of(2);
    (0..1_200).for_each(|topic| cluster.create_on(&format!("t{topic}"), &[&[1]]));
    let before = cluster.view();
    cluster.step(start(1, 2)).unwrap();
    cluster.create_on("new", &[&[1]]);
    cluster.apply(&Command::DeleteTopic { name: "t700".into(), time: TIME }).unwrap();
    assert_eq!(cluster.view().changed_topics(&before).map(|topic| topic.id.0).collect::<Vec<_>>(), [1, 1_201]);
}

#[test]
fn the_stored_form_of_a_step_does_not_change() {
    let change = ClusterChange::of_partitions([PartitionChange::new(&cluster().first(), start(1, 4))]);
    let stored = b"\x08\x05\x62\x0e\x42\x0c\x0a\x0a\x08\x01\x18\x01\x22\x04\x08\x01\x10\x04";
    assert_eq!(&Command::ChangeCluster { change, time: WallMs(5) }.encode()[..], stored);
    let unknown_step = b"\x08\x05\x62\x0a\x42\x08\x0a\x06\x08\x01\x18\x01\x78\x01";
    assert_eq!(Command::decode(unknown_step), Err(lockgate_catalog::CatalogError::UnknownCommand));
}

proptest! {
    #[test]
    fn any_sequence_of_steps_and_losses_leaves_a_valid_assignment(
        actions in prop::collection::vec((0..9_u32, 0..=5_u32, 0..=5_u32), 1..40),
    ) {
        let mut cluster = cluster();
        for (action, a, b) in actions {
            let before = cluster.first();
            _ = match action {
                0 | 1 => cluster.step(start(a, b)),
                2 | 3 => cluster.step(ADVANCE),
                4 => cluster.step(CANCEL),
                5 => cluster.step(Step::Prefer(a)),
                6 if b == 0 => cluster.step(Step::Recover(a)),
                7 if before.replica_on(NodeId(a)).is_some() => cluster.lose_replica(a),
                _ => cluster.apply(&Command::ReplaceNode { node: NodeId(a), time: TIME }),
            };
            let (after, (nodes, leader)) = (cluster.first(), wanted(&cluster));
            prop_assert!(nodes.contains(&leader));
            prop_assert!(after.joining.is_none_or(|joining| after.wanted().any(|placed| placed.replica == joining)));
            prop_assert!(after == before || after.generation > before.generation, "{before:?} became {after:?}");
        }
    }
}
