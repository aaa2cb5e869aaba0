//! A partition, or the catalog, has at most one leader per term.

use std::collections::BTreeMap;

use lockgate_wire::{NodeId, PartitionId, Term};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

#[derive(Default)]
pub(super) struct OneLeaderPerTerm {
    leaders: BTreeMap<(PartitionId, Term), NodeId>,
}

impl Invariant for OneLeaderPerTerm {
    fn name(&self) -> &'static str {
        "one_leader_per_term"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Leads { partition, term, node } = event.observation else { return Ok(()) };
        let first = *self.leaders.entry((partition, term)).or_insert(node);
        if first != node {
            return Err(format!("partition {partition} is led by node {first} and by node {node} in term {term}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{NodeId, PartitionId, Term};

    use super::super::testing::*;
    use crate::history::{Event, Observation};

    fn leads(partition: u32, term: u64, node: u32) -> Event {
        let partition = PartitionId { topic: TOPIC, partition };
        plain(Observation::Leads { partition, term: Term(term), node: NodeId(node) })
    }

    #[test]
    fn repeated_claims_and_later_terms_pass() {
        good::<super::OneLeaderPerTerm>([leads(0, 2, 1), leads(0, 2, 1), leads(1, 2, 3), leads(0, 3, 2)]);
    }

    #[test]
    fn a_second_leader_of_a_term_is_found() {
        bad::<super::OneLeaderPerTerm>([leads(0, 2, 1), leads(0, 3, 2), leads(0, 2, 3)]);
    }
}
