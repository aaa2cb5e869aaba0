//! Who leads which partition, as far as this shard has heard.
//!
//! Leadership is not the catalog's: it changes faster. New leaders say so to everybody, and the higher term counts. These are
//! hints: a wrong one costs a client one more try, and nobody's data.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::view::CATALOG;
use lockgate_wire::{NodeId, PartitionId, Term, TopicId};

/// See the module.
#[derive(Default)]
pub(crate) struct Leaders {
    /// `None`: it led in this term, and does no more.
    known: BTreeMap<PartitionId, (Term, Option<NodeId>)>,
    /// Nodes that cannot be spoken to. What they led has no leader that anybody could be sent to.
    lost: BTreeSet<NodeId>,
}

impl Leaders {
    /// Takes note of a leader. True if that is news.
    pub(crate) fn heard(&mut self, partition: PartitionId, term: Term, node: NodeId) -> bool {
        let is_known = |(known, leader): &(Term, Option<NodeId>)| (*known, leader.is_some()) >= (term, true);
        let is_news = !self.known.get(&partition).is_some_and(is_known);
        if is_news {
            self.known.insert(partition, (term, Some(node)));
        }
        is_news
    }

    /// Whoever led in this term does no more.
    pub(crate) fn stepped_down(&mut self, partition: PartitionId, term: Term) {
        if let Some((known, leader)) = self.known.get_mut(&partition)
            && *known <= term
        {
            (*known, *leader) = (term, None);
        }
    }

    /// A node cannot be spoken to.
    pub(crate) fn lost(&mut self, node: NodeId) {
        self.lost.insert(node);
    }

    /// It can again. Gives the topics of which it leads something, as far as was heard.
    pub(crate) fn found(&mut self, node: NodeId) -> impl Iterator<Item = TopicId> {
        let was_lost = self.lost.remove(&node);
        let led = self.known.iter().filter(move |(_, (_, leader))| was_lost && *leader == Some(node));
        led.map(|(partition, _)| partition.topic).filter(|topic| *topic != CATALOG.topic)
    }

    pub(crate) fn of(&self, partition: PartitionId) -> Option<NodeId> {
        self.known.get(&partition)?.1.filter(|node| !self.lost.contains(node))
    }

    /// Forgets partitions that are no more.
    pub(crate) fn keep(&mut self, is_kept: impl Fn(PartitionId) -> bool) {
        self.known.retain(|partition, _| *partition == CATALOG || is_kept(*partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_of_the_highest_term_counts_until_it_steps_down() {
        let (mut leaders, [one, two]) = (Leaders::default(), [1, 2].map(NodeId));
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
