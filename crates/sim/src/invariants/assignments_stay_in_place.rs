//! A reassignment ends on exactly its nodes. Neither balancing nor zones then move a replica or the preferred leader.

use lockgate_catalog::Assignment;
use lockgate_catalog::movement::MoveReason;
use lockgate_engine::ClusterView;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "assignments_stay_in_place";

/// Compares a view with the one before it.
pub fn check(before: &ClusterView, after: &ClusterView) -> Verdict {
    for topic in after.topics() {
        let assigned = topic.partitions.iter().filter(|new| new.manual.is_some());
        for (old, new) in assigned.filter_map(|new| Some((before.assignment(new.partition)?, new))) {
            // Between views that are further apart, the operator may have released it and assigned it again.
            if old.manual.is_some() && new.generation.0 == old.generation.0 + 1 {
                check_step(old, new, topic.config.has_constraints())?;
            }
        }
    }
    Ok(())
}

fn check_step(old: &Assignment, new: &Assignment, has_constraints: bool) -> Verdict {
    let started = new.movement.filter(|_| old.movement.is_none()).map(|movement| movement.reason());
    if matches!(started, Some(MoveReason::Balance | MoveReason::Size | MoveReason::Zones)) {
        return Err(format!("balancing moves the assigned {new:?}"));
    }
    let is_settled = |one: &Assignment| one.movement.is_none() && one.reassignment().is_none();
    let keeps_replicas = is_settled(old) && is_settled(new) && old.replicas == new.replicas;
    // A new assignment puts its preferred leader first.
    let is_chosen = [old.preferred_leader, new.replicas[0].node].contains(&new.preferred_leader);
    if keeps_replicas && !is_chosen && !has_constraints {
        return Err(format!("balancing changes the preferred leader of the assigned {new:?}"));
    }
    let has_advanced = old.movement.is_some() && is_settled(new);
    match old.reassignment().filter(|_| has_advanced) {
        Some(wanted) if !new.replicas.iter().map(|placed| &placed.node.0).eq(&wanted.target) => {
            Err(format!("the reassignment to {:?} ends as {new:?}", wanted.target))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::manual::{ManualPlacement, Reassignment};
    use lockgate_catalog::movement::Move;
    use lockgate_wire::NodeId;

    use super::super::testing_catalog::assignment;
    use super::*;

    #[test]
    fn a_balancing_move_a_new_leader_and_a_wrong_end_are_found() {
        let old = assignment(&[(1, 1), (2, 2)]);
        assert_eq!(check_step(&old, &old, false), Ok(()));
        let moving = Assignment { movement: Some(Move::default()), ..old.clone() };
        assert!(check_step(&old, &moving, false).is_err());
        assert!(check_step(&old, &Assignment { preferred_leader: NodeId(2), ..old.clone() }, false).is_err());
        let reassignment = Some(Reassignment { target: vec![2, 1], ..Default::default() });
        let manual = Some(Box::new(ManualPlacement { replicas: 2, reassignment }));
        assert!(check_step(&Assignment { manual, ..moving }, &old, false).is_err());
    }
}
