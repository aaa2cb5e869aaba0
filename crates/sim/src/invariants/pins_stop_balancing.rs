//! The operator's move pins its partition, and no move for the sake of balance starts until the pin expires.

use lockgate_catalog::Assignment;
use lockgate_catalog::movement::MoveReason;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "pins_stop_balancing";

/// Checks an assignment of any view.
pub fn check(assignment: &Assignment) -> Verdict {
    let Some(movement) = assignment.movement else { return Ok(()) };
    match (movement.reason(), assignment.pinned_until.is_some_and(|until| movement.started_ms < until.0)) {
        (MoveReason::Operator, false) => Err(format!("the operator's move has not pinned {assignment:?}")),
        (MoveReason::Balance | MoveReason::Size, true) => Err(format!("balancing moves the pinned {assignment:?}")),
        _ => Ok(()),
    }
}
