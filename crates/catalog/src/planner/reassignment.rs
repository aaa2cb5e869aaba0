//! Moves partitions to the nodes that the operator has assigned, one replica at a time.

use lockgate_wire::NodeId;

use super::constraints::Fit;
use super::draft::{Availability, Draft};
use crate::movement::MoveReason;

/// A move between the nodes at these positions.
struct Step {
    from: Option<usize>,
    to: Option<usize>,
}

/// Returns whether pacing holds back a move.
pub(super) fn plan(draft: &mut Draft) -> bool {
    let mut is_waiting = false;
    for partition in 0..draft.partitions.len() {
        let assignment = draft.partitions[partition].assignment;
        let Some(reassignment) = assignment.reassignment() else { continue };
        // It is pinned, so while it waits, the later passes change only its leader, for `prefer_leader`.
        let availability = draft.partitions[partition].availability;
        if availability == Availability::Busy || assignment.movement.is_some() || awaits_repair(draft, partition) {
            continue;
        }
        match next_step(draft, partition, &reassignment.target) {
            Ok(Step { from, to }) if draft.can_send(from) && to.is_none_or(|to| draft.can_receive(to)) => {
                draft.start(partition, from, to, MoveReason::Operator);
            }
            Ok(_) => (draft.plan.has_work, is_waiting) = (true, true),
            Err(obstacle) => draft.report_unplaceable(partition, |_| {
                format!(
                    "its reassignment waits, because {obstacle}; fix that, or run `lockgate cluster assign --cancel`"
                )
            }),
        }
    }
    is_waiting
}

/// Required moves come first, and report their own obstacles.
fn awaits_repair(draft: &Draft, partition: usize) -> bool {
    let members = draft.members(partition);
    members.len() < draft.partitions[partition].replication_factor
        || members.iter().any(|node| draft.eviction(partition, *node).is_some())
}

/// Replicas are added before any is dropped, so the partition never has fewer than at either end.
fn next_step(draft: &Draft, partition: usize, target: &[u32]) -> Result<Step, String> {
    let (state, members) = (&draft.partitions[partition], draft.members(partition));
    if !state.has_majority() {
        return Err("most of its replicas are unavailable".into());
    }
    if state.assignment.joining.is_some() {
        return Err("one of its replicas is being rebuilt".into());
    }
    let is_intact = |node: usize| draft.nodes[node].is_running && !draft.is_damaged(state.assignment, node);
    let unwanted = members.iter().copied().filter(|node| !target.contains(&draft.nodes[*node].id.0));
    // The leader goes last, so that it changes only once.
    let from = unwanted.min_by_key(|node| (is_intact(*node), *node == state.leader));
    let missing = target.iter().copied().map(NodeId).filter(|node| state.assignment.replica_on(*node).is_none());
    // This is the first node that can take the replica, or else the first obstacle.
    if let Some(to) = missing.map(|node| receiver(draft, partition, node)).min_by_key(Result::is_err) {
        return Ok(Step { from: from.filter(|_| members.len() >= target.len()), to: Some(to?) });
    }
    match members.iter().find(|node| target.contains(&draft.nodes[**node].id.0) && !is_intact(**node)) {
        Some(node) if from.is_some_and(is_intact) => {
            Err(format!("the replica on node {}, which is to stay, is down or damaged", draft.nodes[*node].id))
        }
        _ => Ok(Step { from: Some(from.ok_or("it has no replica to move")?), to: None }),
    }
}

/// The position of a node that can take a replica of the partition.
fn receiver(draft: &Draft, partition: usize, node: NodeId) -> Result<usize, String> {
    let at = draft.nodes.position(node);
    let obstacle = match draft.nodes.get(at).filter(|known| known.id == node) {
        None => "was removed",
        Some(known) if !known.is_serving => "takes no replicas now (see `lockgate node list`)",
        Some(known) if !known.is_eligible() => "has as many replicas as `node.max_replicas` or its memory allows",
        Some(_) if draft.fit(partition, at) == Fit::Excluded => "does not match the topic's `require`",
        Some(known) if !known.space.fits(draft.partitions[partition].size_bytes) => "lacks the disk space",
        Some(_) => return Ok(at),
    };
    Err(format!("node {node} {obstacle}"))
}
