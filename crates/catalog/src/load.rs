//! Replica and leader counts per node. The view updates them with every topic, so reading them needs no scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::NodeId;

use crate::{Assignment, TopicView};

/// What is assigned to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Its replicas now, including those that are being added or removed.
    pub held: usize,
    /// Its replicas once the moves in flight have completed.
    pub replicas: usize,
    /// The partitions that will prefer it as their leader then.
    pub leaders: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Loads {
    /// Nodes without replicas have no entry.
    by_node: BTreeMap<NodeId, Load>,
    /// Partitions that have a move or a reassignment in flight, or a replica count other than their replication factor.
    pub(crate) unsettled: usize,
}

impl Loads {
    pub(crate) fn of(&self, node: NodeId) -> Load {
        self.by_node.get(&node).copied().unwrap_or_default()
    }

    /// Accounts for a topic that was created, changed or deleted.
    pub(crate) fn update(loads: &mut Arc<Self>, before: Option<&TopicView>, after: Option<&TopicView>) {
        for (topic, other, sign) in [(after, before, 1), (before, after, -1)] {
            let Some(topic) = topic else { continue };
            let other = other.filter(|other| other.replication_factor == topic.replication_factor);
            let others = other.map_or(&[][..], |other| &other.partitions);
            for (number, assignment) in topic.partitions.iter().enumerate() {
                if !others.get(number).is_some_and(|other| Arc::ptr_eq(other, assignment)) {
                    Arc::make_mut(loads).count(assignment, topic.replication_factor, sign);
                }
            }
        }
    }

    fn count(&mut self, assignment: &Assignment, replication_factor: u32, sign: isize) {
        let add = |count: &mut usize, applies: bool| *count = count.strict_add_signed(sign * isize::from(applies));
        let is_settled = assignment.movement.is_none()
            && assignment.reassignment().is_none()
            && assignment.replicas.len() == assignment.replication_factor(replication_factor) as usize;
        add(&mut self.unsettled, !is_settled);
        let leader = final_leader(assignment);
        for placed in &assignment.replicas {
            let load = self.by_node.entry(placed.node).or_default();
            add(&mut load.held, true);
            add(&mut load.replicas, assignment.target().any(|kept| kept == *placed));
            add(&mut load.leaders, placed.node == leader);
            if load.held == 0 {
                self.by_node.remove(&placed.node);
            }
        }
    }
}

/// The preferred leader once the move in flight has completed.
pub(crate) fn final_leader(assignment: &Assignment) -> NodeId {
    let preferred = assignment.preferred_leader;
    match assignment.movement {
        Some(movement) if assignment.target().all(|placed| placed.node != preferred) => {
            let successor = assignment.target().min_by_key(|placed| placed.node.0 != movement.to);
            successor.map_or(preferred, |placed| placed.node)
        }
        _ => preferred,
    }
}
