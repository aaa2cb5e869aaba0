//! Starting, cancelling and completing reassignments, and returning partitions to balancing.

use std::sync::Arc;

use lockgate_wire::proto::{AssignAction, ReplicaNodes};
use lockgate_wire::{Error, ErrorKind, Generation, NodeId, TopicId};

use super::membership::invalid;
use super::movement::cancel;
use crate::load::final_leader;
use crate::manual::{AssignmentChange, ManualPlacement, Reassignment, check_list};
use crate::movement::MoveReason;
use crate::{Assignment, Catalog, TopicView};

impl Catalog {
    pub(super) fn change_assignments(&mut self, change: &AssignmentChange) -> Result<(), Error> {
        let missing = || Error::new(ErrorKind::TopicNotFound, format!("topic {} was deleted", change.topic));
        let mut topic = TopicView::clone(self.view.topic(TopicId(change.topic)).ok_or_else(missing)?);
        for ReplicaNodes { partition, nodes } in &change.partitions {
            let slot = topic.partitions.get_mut(*partition as usize);
            let slot = slot.ok_or_else(|| invalid(format!("there is no partition {partition}")))?;
            let mut next = Assignment::clone(slot);
            match AssignAction::try_from(change.action) {
                Ok(AssignAction::Set) => {
                    check_list(nodes).map_err(invalid)?;
                    reassign(&mut next, nodes, topic.replication_factor);
                }
                Ok(AssignAction::Cancel) => turn_back(&mut next),
                Ok(AssignAction::Release) => release(&mut next),
                _ => return Err(invalid(format!("unknown assignment action {}", change.action))),
            }
            cancel_unwanted_move(&mut next);
            complete(&mut next);
            next.generation = Generation(next.generation.0 + 1);
            *slot = Arc::new(next);
        }
        topic.version = self.applied.0;
        adopt_replication_factor(&mut topic);
        self.view.put_topic(topic);
        Ok(())
    }
}

/// A reassignment that replaces another keeps the placement from before the first.
fn reassign(next: &mut Assignment, target: &[u32], replication_factor: u32) {
    let earlier = next.reassignment().cloned().unwrap_or_else(|| {
        let (leader, mut before) = (final_leader(next), Vec::from_iter(next.target().map(|placed| placed.node.0)));
        before.sort_by_key(|node| *node != leader.0);
        let replicas_before = next.replication_factor(replication_factor);
        Reassignment { before, replicas_before, was_automatic: next.manual.is_none(), ..Default::default() }
    });
    let replicas = earlier.replicas_before.min(target.len() as u32);
    let reassignment = Reassignment { target: target.to_vec(), is_cancelled: false, ..earlier };
    next.manual = Some(Box::new(ManualPlacement { replicas, reassignment: Some(reassignment) }));
}

/// The replicas stay where they are if they were too few before, and on a second cancellation, because an earlier node
/// may be gone.
fn turn_back(next: &mut Assignment) {
    let Some(manual) = &mut next.manual else { return };
    let Some(reassignment) = &mut manual.reassignment else { return };
    manual.replicas = reassignment.replicas_before;
    let was_cancelled = std::mem::replace(&mut reassignment.is_cancelled, true);
    if !was_cancelled && reassignment.before.len() >= manual.replicas as usize {
        reassignment.target.clone_from(&reassignment.before);
    } else if reassignment.was_automatic {
        release(next);
    } else {
        manual.reassignment = None;
    }
}

pub(super) fn release(next: &mut Assignment) {
    next.manual = None;
    // A move in flight keeps the pin that its start has set.
    if next.movement.is_none_or(|movement| movement.reason() != MoveReason::Operator) {
        next.pinned_until = None;
    }
}

fn cancel_unwanted_move(next: &mut Assignment) {
    let movement = next.movement.filter(|movement| movement.reason() == MoveReason::Operator);
    if next.reassignment().zip(movement).is_some_and(|(wanted, movement)| !wanted.target.contains(&movement.to)) {
        cancel(next);
    }
}

/// Ends a reassignment whose replicas are in place. They take its order, which Kafka's tools compare.
pub(super) fn complete(next: &mut Assignment) {
    let is_done = |one: &&Reassignment| next.movement.is_none() && next.ends_on(&one.target);
    let Some(done) = next.reassignment().filter(is_done).cloned() else { return };
    let Reassignment { target, replicas_before, was_automatic, is_cancelled, .. } = done;
    let replicas = if is_cancelled { replicas_before } else { target.len() as u32 };
    next.replicas.sort_by_key(|placed| target.iter().position(|node| *node == placed.node.0));
    next.preferred_leader = NodeId(target[0]);
    next.manual = Some(Box::new(ManualPlacement { replicas, reassignment: None }));
    if was_automatic && is_cancelled {
        release(next);
    }
}

/// Kafka's tools change a replication factor by reassigning every partition.
pub(super) fn adopt_replication_factor(topic: &mut TopicView) {
    let settled =
        |one: &Arc<Assignment>| one.manual.as_ref().filter(|it| it.reassignment.is_none()).map(|it| it.replicas);
    let mut counts = topic.partitions.iter().map(settled);
    if let Some(Some(first)) = counts.next()
        && counts.all(|count| count == Some(first))
    {
        topic.replication_factor = first;
    }
}
