//! The partition leaders that this node knows, and their recent changes.
//!
//! Elections are not in the catalog, so nodes have no common order for them. A cursor names the table by a digest of its
//! contents instead, and any node whose table has had those contents can continue from it.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use lockgate_catalog::ClusterView;
use lockgate_wire::{NodeId, PartitionId, Term};

/// Changes that are kept. A client that is further behind gets every assignment.
const MAX_CHANGES: usize = 20_000;

/// The highest known term of a partition, and its leader unless that is gone.
pub(crate) type Leader = (Term, Option<NodeId>);

response! {
    #[derive(Debug)]
    Assignment {
        topic: String,
        /// The queue's name for AMQP clients, if it differs from the topic's.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp_name: Option<String>,
        partition: u32,
        /// Null if the responding node knows none, or cannot reach it.
        leader: Option<u32>,
        /// Grows with every election; 0 until the responding node has learnt of one.
        leader_epoch: u32,
        /// Ascending. During a move it has both the source and the target.
        replicas: Vec<u32>,
    }
}

impl Assignment {
    /// `None` if the view lacks the partition.
    pub(crate) fn of(view: &ClusterView, id: PartitionId, leader: Option<Leader>) -> Option<Self> {
        let (topic, placed) = (view.topic(id.topic)?, view.assignment(id)?);
        let mut replicas: Vec<u32> = placed.replicas.iter().map(|one| one.node.0).collect();
        replicas.sort_unstable();
        let is_standalone = view.nodes.len() == 1 && view.founders.is_empty();
        let (term, leader) = leader.unwrap_or((Term(0), is_standalone.then_some(placed.preferred_leader)));
        let leader = leader.map(|node| node.0).filter(|node| replicas.contains(node));
        let amqp_name = crate::names::amqp_name(view, &topic.name);
        Some(Self {
            topic: topic.name.clone(),
            amqp_name,
            partition: id.partition,
            leader,
            leader_epoch: term.0 as u32,
            replicas,
        })
    }

    /// Those of all partitions, by topic name and number.
    pub(crate) fn all(view: &ClusterView, leaders: &BTreeMap<PartitionId, Leader>) -> Vec<Self> {
        let ids = view.topics_after("").flat_map(|topic| &topic.partitions).map(|placed| placed.partition);
        ids.filter_map(|id| Self::of(view, id, leaders.get(&id).copied())).collect()
    }
}

#[derive(Default, Debug)]
pub(crate) struct Leaders {
    pub(crate) table: BTreeMap<PartitionId, Leader>,
    pub(crate) digest: u64,
    /// The digest before each change, oldest first.
    changes: VecDeque<(u64, PartitionId)>,
}

impl Leaders {
    /// Sets or removes an entry.
    pub(crate) fn set(&mut self, id: PartitionId, leader: Option<Leader>) {
        let before = match leader {
            Some(leader) => self.table.insert(id, leader),
            None => self.table.remove(&id),
        };
        if before != leader {
            if self.changes.len() == MAX_CHANGES {
                self.changes.pop_front();
            }
            self.changes.push_back((self.digest, id));
            self.digest = before.into_iter().chain(leader).fold(self.digest, |digest, entry| digest ^ hash(id, entry));
        }
    }

    /// The partitions that have changed since the table had this digest. `None`: that is not known.
    pub(crate) fn since(&self, digest: u64) -> Option<impl Iterator<Item = PartitionId>> {
        let earlier = || self.changes.iter().rposition(|(before, _)| *before == digest);
        let first = if digest == self.digest { self.changes.len() } else { earlier()? };
        Some(self.changes.range(first..).map(|(_, id)| *id))
    }
}

/// Another build may hash differently, which only makes its cursors unknown here.
fn hash(id: PartitionId, leader: Leader) -> u64 {
    let mut hasher = DefaultHasher::new();
    (id, leader).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_continues_on_a_node_that_saw_the_same_elections_in_another_order() {
        let id = |partition| PartitionId { partition, ..PartitionId::default() };
        let table = |order: &[u32]| {
            let mut leaders = Leaders::default();
            order.iter().for_each(|partition| leaders.set(id(*partition), Some((Term(1), Some(NodeId(1))))));
            leaders
        };
        let since = |order| table(&[2, 1, 3]).since(table(order).digest).map(Vec::from_iter);
        assert_eq!((since(&[1, 2]), since(&[1, 2, 3]), since(&[1])), (Some(vec![id(3)]), Some(vec![]), None));
    }
}
