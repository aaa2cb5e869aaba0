//! `require`, `prefer_leader`, and the operator's moves.

use lockgate_catalog::change::{StartMove, Step};
use lockgate_catalog::limits::PIN_MS;
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::{Command, TopicKind, TopicLimits, planner};
use lockgate_wire::{Error, ErrorKind, NodeId, WallMs};

use super::harness::{Cluster, TIME, assert_even, nodes_of, start};

/// Six nodes, the first three in `eu`.
fn regions() -> Cluster {
    let mut cluster = Cluster::of(6);
    (1..=3).for_each(|id| cluster.restart(id, |node| node.profile.region = "eu".into()));
    cluster
}

fn creation(cluster: &Cluster, setting: &str, replication_factor: u32) -> Result<Command, Error> {
    let settings = [(setting.into(), "region=eu".into())].into();
    let topic = NewTopic { name: "t".into(), kind: TopicKind::Stream, partitions: 12, replication_factor, settings };
    plan::create_topic(&cluster.view(), &TopicLimits::WIDEST, topic, TIME)
}

#[test]
fn a_requirement_that_cannot_be_met_is_rejected_or_reported_and_never_broken() {
    let mut cluster = regions();
    assert!(creation(&cluster, "require", 4).unwrap_err().message.contains("matches 3"));
    cluster.apply(&creation(&cluster, "require", 3).unwrap()).unwrap();
    cluster.apply(&plan::add_partitions(&cluster.view(), "t", 14, TIME).unwrap()).unwrap();
    assert_eq!(cluster.alter("t", "require", "region=asia").unwrap_err().kind, ErrorKind::NotSupported);
    cluster.expire(3);
    let plan = cluster.settle();
    assert_eq!((cluster.replicas(), plan.unplaceable_count), (vec![14, 14, 14, 0, 0, 0], 14));
    assert!(plan.unplaceable[0].1.contains("require = region=eu"));
    cluster.restart(5, |node| node.profile.region = "eu".into());
    assert_eq!((cluster.settle().unplaceable_count, cluster.replicas()), (0, vec![14, 14, 0, 0, 14, 0]));
}

#[test]
fn commands_that_were_planned_before_a_change_do_not_break_a_requirement() {
    let mut cluster = regions();
    let stale = creation(&cluster, "require", 3).unwrap();
    cluster.restart(3, |node| node.profile.region.clear());
    assert!(cluster.apply(&stale).is_err());
    cluster.create_on("t", &[&[1]]);
    let stale = plan::add_partitions(&cluster.view(), "t", 6, TIME).unwrap();
    cluster.step(start(1, 4)).unwrap();
    cluster.alter("t", "require", "region=eu").unwrap();
    assert_eq!(cluster.plan().changes[0].step, Some(Step::Cancel(())));
    cluster.settle();
    assert!(
        cluster.apply(&stale).is_err() && cluster.step(start(1, 4)).is_err() && cluster.step(Step::GiveUp(4)).is_err()
    );
}

#[test]
fn new_constraints_move_replicas_and_leaders_even_without_balancing() {
    let mut cluster = regions();
    cluster.policy.balances = false;
    cluster.create_on("t", &[&[4, 5], &[6, 1], &[2, 3]]);
    cluster.alter("t", "prefer_leader", "region=eu").unwrap();
    cluster.settle();
    assert_eq!((&cluster.leaders()[3..], cluster.started.len()), (&[0; 3][..], 1));
    cluster.alter("t", "require", "region=eu").unwrap();
    cluster.alter("t", "prefer_leader", "gpu=yes").unwrap();
    assert!(cluster.settle().unplaceable[0].1.contains("prefer_leader = gpu=yes"));
    assert_eq!(cluster.replicas()[3..], [0; 3]);
}

#[test]
fn balancing_keeps_leaders_on_the_preferred_nodes() {
    let mut cluster = regions();
    cluster.apply(&creation(&cluster, "prefer_leader", 3).unwrap()).unwrap();
    assert_eq!(cluster.leaders()[3..], [0; 3]);
    cluster.join(7..=8);
    cluster.settle();
    assert_eq!(cluster.leaders()[3..], [0; 5]);
    assert_even(&cluster.replicas());
}

#[test]
fn an_operators_move_is_checked_and_stays_until_its_pin_expires() {
    let mut cluster = regions();
    cluster.create_on("t", &[&[1, 2]]);
    cluster.alter("t", "require", "region=eu").unwrap();
    cluster.restart(3, |node| node.profile.weight = 1);
    let check = |cluster: &Cluster, from, to| {
        let (view, partition) = (cluster.view(), cluster.first().partition);
        planner::check_move(&view, &cluster.policy, &cluster.observations, partition, NodeId(from), NodeId(to))
    };
    for (from, to, reason) in [(3, 4, "nodes 1, 2"), (1, 2, "nodes 1, 2"), (1, 9, "not a member"), (1, 4, "require")] {
        assert!(check(&cluster, from, to).unwrap_err().contains(reason), "{reason}");
    }
    check(&cluster, 1, 3).unwrap();
    cluster.step(Step::Start(StartMove { from: 1, to: 3, reason: MoveReason::Operator.into() })).unwrap();
    assert!(check(&cluster, 2, 4).unwrap_err().contains("being moved"));
    cluster.settle();
    assert_eq!(nodes_of(&cluster.first()), [2, 3]);
    cluster.observations.time = WallMs(TIME.0 + PIN_MS);
    cluster.settle();
    assert_eq!(nodes_of(&cluster.first()), [2, 1]);
}
