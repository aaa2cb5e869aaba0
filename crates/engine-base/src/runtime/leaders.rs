//! This shard's cache of partition leaders.
//!
//! Leadership changes too often to be stored in the catalog. New leaders announce themselves to all nodes, and the
//! highest term wins. Entries are hints: a stale one costs a client a retry, never data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use lockgate_catalog::view::CATALOG;
use lockgate_wire::{NodeId, PartitionId, Term, TopicId};

/// The latest known leader of each partition.
#[derive(Default)]
pub struct Leaders {
    /// `None`: the leader of this term has stepped down.
    known: BTreeMap<PartitionId, (Term, Option<NodeId>)>,
    /// Unreachable nodes. Their partitions are reported as leaderless, so that no client is sent there.
    lost: BTreeSet<NodeId>,
    /// The partitions whose entries have changed in this round.
    changed: BTreeSet<PartitionId>,
}

impl Leaders {
    /// Records a leader. Returns true if the cache changed.
    pub fn heard(&mut self, partition: PartitionId, term: Term, node: NodeId) -> bool {
        let is_known = |(known, leader): &(Term, Option<NodeId>)| (*known, leader.is_some()) >= (term, true);
        let is_news = !self.known.get(&partition).is_some_and(is_known);
        if is_news {
            self.known.insert(partition, (term, Some(node)));
            self.changed.insert(partition);
        }
        is_news
    }

    /// Records that the leader of this term has stepped down.
    pub fn stepped_down(&mut self, partition: PartitionId, term: Term) {
        if let Some((known, leader)) = self.known.get_mut(&partition)
            && *known <= term
        {
            (*known, *leader) = (term, None);
            self.changed.insert(partition);
        }
    }

    /// Records that a node leads in no term up to this one. Returns true if the cache changed.
    pub fn resigned(&mut self, partition: PartitionId, term: Term, node: NodeId) -> bool {
        let own = self.known.get(&partition).copied().filter(|(known, leader)| *known <= term && *leader == Some(node));
        own.inspect(|(known, _)| self.stepped_down(partition, *known)).is_some()
    }

    /// Whether the partition has had a leader since this process started.
    pub fn has_had_leader(&self, partition: PartitionId) -> bool {
        self.known.contains_key(&partition)
    }

    /// Marks a node as unreachable.
    pub fn lost(&mut self, node: NodeId) {
        if self.lost.insert(node) {
            self.reachability_changed(node);
        }
    }

    fn reachability_changed(&mut self, node: NodeId) {
        let led = self.known.iter().filter(|(_, (_, leader))| *leader == Some(node));
        self.changed.extend(led.map(|(partition, _)| *partition));
    }

    /// The entries that have changed since the last call.
    pub fn take_changes(&mut self) -> impl Iterator<Item = (PartitionId, Term, Option<NodeId>)> {
        std::mem::take(&mut self.changed).into_iter().filter_map(|id| Some((id, self.known.get(&id)?.0, self.of(id))))
    }

    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Marks a node as unreachable if it is known to lead something.
    pub fn lost_if_leading(&mut self, node: NodeId) {
        if !self.lost.contains(&node) && self.known.values().any(|(_, leader)| *leader == Some(node)) {
            self.lost(node);
        }
    }

    /// Marks a node as reachable again. Returns the topics in which it is known to lead a partition.
    pub fn found(&mut self, node: NodeId) -> impl Iterator<Item = TopicId> {
        let was_lost = self.lost.remove(&node);
        if was_lost {
            self.reachability_changed(node);
        }
        let led = self.known.iter().filter(move |(_, (_, leader))| was_lost && *leader == Some(node));
        led.map(|(partition, _)| partition.topic).filter(|topic| *topic != CATALOG.topic)
    }

    pub fn of(&self, partition: PartitionId) -> Option<NodeId> {
        self.known.get(&partition)?.1.filter(|node| !self.lost.contains(node))
    }

    /// The latest term in which the partition is known to have had a leader.
    pub fn term_of(&self, partition: PartitionId) -> Term {
        self.known.get(&partition).map_or(Term(0), |(term, _)| *term)
    }

    /// The partition's last leader, even if that node is unreachable.
    pub fn last_of(&self, partition: PartitionId) -> Option<NodeId> {
        self.known.get(&partition)?.1
    }

    /// The topics' partitions that a node is known to lead.
    pub fn led_by(&self, node: NodeId) -> impl Iterator<Item = (PartitionId, Term)> {
        let led = self.known.iter().filter(move |(id, (_, leader))| **id != CATALOG && *leader == Some(node));
        led.map(|(id, (term, _))| (*id, *term))
    }

    /// Forgets deleted partitions.
    pub fn forget(&mut self, deleted: RangeInclusive<PartitionId>) {
        self.known.extract_if(deleted, |partition, _| *partition != CATALOG).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_of_the_highest_term_counts_until_it_steps_down() {
        let mut leaders = Leaders::default();
        let [one, two] = [1, 2].map(NodeId);
        assert!(leaders.heard(CATALOG, Term(3), one));
        assert!(!leaders.heard(CATALOG, Term(2), two), "old news");
        assert_eq!(leaders.of(CATALOG), Some(one));
        leaders.stepped_down(CATALOG, Term(2));
        assert_eq!(leaders.of(CATALOG), Some(one), "of an older term");
        leaders.stepped_down(CATALOG, Term(3));
        assert_eq!(leaders.of(CATALOG), None);
        assert!(leaders.heard(CATALOG, Term(4), two));
        leaders.lost(one);
        assert_eq!(leaders.of(CATALOG), Some(two));
        leaders.lost(two);
        assert_eq!((leaders.of(CATALOG), leaders.heard(CATALOG, Term(3), one)), (None, false));
        assert_eq!(leaders.found(two).count(), 0, "no topic's");
        assert_eq!(leaders.of(CATALOG), Some(two), "it can be reached again, and still leads");
    }
}
