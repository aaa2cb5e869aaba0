//! Partitions: moves, preferred leaders, the replication factor, and recovery from a minority.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, Generation, NodeId, Offset, ReplicaId, TopicId, WallMs};

use super::manual::{adopt_replication_factor, complete, release};
use super::membership::invalid;
use crate::change::{PartitionChange, ReplicationChange, StartMove, Step};
use crate::limits::{MAX_PARTITION_CHANGES, MAX_REPLICATION_FACTOR, PIN_MS};
use crate::movement::{Move, MoveReason, Recovery};
use crate::placement::{check_counts, exceeds_cap};
use crate::{Assignment, Catalog, NodeView, ReplicaPlacement, TopicView};

impl Catalog {
    pub(super) fn change_partitions(&mut self, changes: &[PartitionChange], time: WallMs) -> Result<(), Error> {
        if changes.len() > MAX_PARTITION_CHANGES {
            return Err(invalid(format!("{} partition changes; at most {MAX_PARTITION_CHANGES}", changes.len())));
        }
        // Each topic is copied once, however many of its partitions change.
        let mut topics: BTreeMap<TopicId, TopicView> = BTreeMap::new();
        let mut added: BTreeMap<NodeId, usize> = BTreeMap::new();
        for change in changes {
            let (id, version) = (change.partition(), self.applied.0);
            let Some((current, step)) = change.applies_to(&self.view).cloned().zip(change.step) else { continue };
            let is_repeated =
                |topic: &TopicView| topic.partitions[id.partition as usize].generation != current.generation;
            if topics.get(&id.topic).is_some_and(is_repeated) {
                continue;
            }
            // Other commands may have been committed since the move was planned.
            if let Step::Start(StartMove { to, .. }) | Step::GiveUp(to) = step
                && let Some((node, topic)) = self.view.nodes.get(&NodeId(to)).zip(self.view.topic(id.topic))
                && !node.may_hold(&topic.config)
            {
                continue;
            }
            if let Step::Start(StartMove { to: to @ 1.., .. }) = step {
                let (node, added) = (NodeId(to), added.entry(NodeId(to)).or_default());
                if self.view.nodes.get(&node).is_some_and(NodeView::is_drained)
                    || exceeds_cap(&self.view, node, *added + 1)
                {
                    continue;
                }
                *added += 1;
            }
            let Some((mut next, topic)) = self.take_step(&current, step, time).zip(self.view.topic(id.topic)) else {
                continue;
            };
            if let (Step::Recover(_), Some(recovery)) = (step, &mut next.recovery) {
                recovery.high_watermark = change.high_watermark;
            }
            next.generation = Generation(current.generation.0 + 1);
            let topic = topics.entry(id.topic).or_insert_with(|| TopicView { version, ..TopicView::clone(topic) });
            topic.partitions[id.partition as usize] = Arc::new(next);
            let end = match step {
                Step::GiveUp(_) => Offset(0),
                Step::LowerFences(end) => Offset(end),
                _ => continue,
            };
            // Readers of later partitions would wait for offsets that this one no longer has.
            let fences = topic.growths.iter_mut().filter_map(|growth| growth.fences.get_mut(id.partition as usize));
            fences.for_each(|fence| *fence = end.min(*fence));
        }
        if topics.is_empty() {
            let message = "the partition has changed meanwhile; check `lockgate cluster status` and retry";
            return Err(Error::new(ErrorKind::VersionMismatch, message));
        }
        for mut topic in topics.into_values() {
            adopt_replication_factor(&mut topic);
            self.view.put_topic(topic);
        }
        Ok(())
    }

    /// The assignment after a step; `None` if the step does not apply.
    fn take_step(&mut self, current: &Assignment, step: Step, time: WallMs) -> Option<Assignment> {
        let mut next = current.clone();
        match step {
            Step::Start(start) => self.start_move(&mut next, start, time)?,
            Step::Advance(()) => advance(&mut next)?,
            Step::LowerFences(_) => {}
            Step::Cancel(()) => current.adding().map(|_| cancel(&mut next))?,
            Step::Prefer(node) => {
                current.target().find(|placed| placed.node.0 == node)?;
                next.preferred_leader = NodeId(node);
            }
            Step::Recover(node) => {
                self.continue_alone(&mut next, NodeId(node), current.replica_on(NodeId(node))?, None)
            }
            Step::GiveUp(node) => {
                let (node, mut ids) = (NodeId(node), self.ids);
                self.view.nodes.get(&node)?;
                let replica = ids.replica().ok()?;
                self.ids = ids;
                self.continue_alone(&mut next, node, replica, Some(current.generation.0));
            }
        }
        complete(&mut next);
        self.forget_first_leader(&mut next);
        Some(next)
    }

    fn continue_alone(&self, next: &mut Assignment, node: NodeId, replica: ReplicaId, given_up_in: Option<u64>) {
        next.recovery =
            Some(Recovery { survivor: replica.0, fence: self.ids.replicas, given_up_in, high_watermark: None });
        (next.replicas, next.preferred_leader) = (vec![ReplicaPlacement { node, replica }], node);
        (next.movement, next.joining) = (None, None);
    }

    fn start_move(&mut self, next: &mut Assignment, start: StartMove, time: WallMs) -> Option<()> {
        let [from, to] = [start.from, start.to].map(|node| (node > 0).then_some(NodeId(node)));
        let removing = match from {
            Some(node) => Some(next.replica_on(node)?.0),
            None => None,
        };
        let after = next.replicas.len() + usize::from(to.is_some()) - usize::from(from.is_some());
        let is_free = |node: NodeId| self.view.nodes.contains_key(&node) && next.replica_on(node).is_none();
        let is_valid = from.or(to).is_some() && to.is_none_or(is_free);
        if !is_valid || next.movement.is_some() || !(1..=MAX_REPLICATION_FACTOR as usize).contains(&after) {
            return None;
        }
        let mut adding = None;
        if let Some(node) = to {
            let mut ids = self.ids;
            let replica = ids.replica().ok()?;
            (self.ids, adding) = (ids, Some(replica.0));
            next.replicas.push(ReplicaPlacement { node, replica });
        }
        if start.reason() == MoveReason::Operator {
            next.pinned_until = Some(WallMs(time.0.saturating_add(PIN_MS)));
        }
        // A replacement on a node that is given up would never catch up.
        next.joining.take_if(|joining| Some(joining.0) == removing);
        next.movement = Some(Move { adding, removing, reason: start.reason, started_ms: time.0, to: start.to });
        release_leadership(next);
        Some(())
    }

    pub(super) fn change_replication(&mut self, change: ReplicationChange) -> Result<(), Error> {
        let ReplicationChange { topic: id, replication_factor } = change;
        let missing = || Error::new(ErrorKind::TopicNotFound, format!("topic {id} was deleted"));
        let topic = self.view.topic(TopicId(id)).ok_or_else(missing)?;
        check_counts(1, replication_factor)?;
        let mut topic = TopicView { replication_factor, version: self.applied.0, ..TopicView::clone(topic) };
        let differs = |one: &Assignment| match one.reassignment() {
            Some(reassignment) => reassignment.target.len() != replication_factor as usize,
            None => one.replication_factor(replication_factor) != replication_factor,
        };
        for assignment in topic.partitions.iter_mut().filter(|one| differs(one)).map(Arc::make_mut) {
            release(assignment);
            assignment.generation = Generation(assignment.generation.0 + 1);
        }
        self.view.put_topic(topic);
        Ok(())
    }
}

fn advance(next: &mut Assignment) -> Option<()> {
    let mut movement = next.movement.take()?;
    if movement.adding.take().is_none() {
        next.replicas.retain(|placed| Some(placed.replica.0) != movement.removing);
        next.joining.take_if(|joining| Some(joining.0) == movement.removing);
    } else if movement.removing.is_some() {
        next.movement = Some(movement);
        release_leadership(next);
    }
    Some(())
}

/// Turns a move that is still copying into the removal of its new replica. Any other move is left alone.
pub(super) fn cancel(assignment: &mut Assignment) {
    if let Some(movement) = assignment.movement.as_mut().filter(|movement| movement.adding.is_some()) {
        (movement.removing, movement.to) = (movement.adding.take(), 0);
        movement.set_reason(MoveReason::Cancelled);
        release_leadership(assignment);
    }
}

/// A leaving replica stops being the preferred leader, in favour of the move's target if there is one.
fn release_leadership(assignment: &mut Assignment) {
    let leaving: Option<ReplicaId> = assignment.leaving();
    if leaving.is_some() && assignment.replica_on(assignment.preferred_leader) == leaving {
        let to = assignment.movement.map_or(0, |movement| movement.to);
        let successor = assignment.wanted().min_by_key(|placed| placed.node.0 != to);
        assignment.preferred_leader = successor.map_or(assignment.preferred_leader, |placed| placed.node);
    }
}
