//! A replica votes for at most one candidate per term, even across crashes. It may repeat its vote.

use std::collections::BTreeMap;

use lockgate_wire::{GroupId, ReplicaId, Term};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

#[derive(Default)]
pub(super) struct OneVotePerTerm {
    candidates: BTreeMap<(GroupId, ReplicaId, Term), ReplicaId>,
}

impl Invariant for OneVotePerTerm {
    fn name(&self) -> &'static str {
        "one_vote_per_term"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Votes { group, voter, term, candidate } = event.observation else { return Ok(()) };
        let first = *self.candidates.entry((group, voter, term)).or_insert(candidate);
        if first != candidate {
            return Err(format!(
                "group {group}: replica {voter} votes for replica {first} and for replica {candidate} in term {term}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{GroupId, ReplicaId, Term};

    use super::super::testing::*;
    use crate::history::{Event, Observation};

    fn votes(group: u64, voter: u64, term: u64, candidate: u64) -> Event {
        let [voter, candidate] = [voter, candidate].map(ReplicaId);
        plain(Observation::Votes { group: GroupId(group), voter, term: Term(term), candidate })
    }

    #[test]
    fn a_vote_is_repeated_and_the_next_term_has_another_one() {
        good::<super::OneVotePerTerm>([votes(1, 1, 5, 2), votes(1, 1, 5, 2), votes(1, 3, 5, 3), votes(1, 1, 6, 3)]);
        good::<super::OneVotePerTerm>([votes(1, 1, 5, 2), votes(2, 1, 5, 3)]);
    }

    #[test]
    fn a_second_vote_in_a_term_is_found_also_if_the_first_was_for_itself() {
        bad::<super::OneVotePerTerm>([votes(1, 1, 5, 2), votes(1, 1, 6, 2), votes(1, 1, 5, 3)]);
        bad::<super::OneVotePerTerm>([votes(1, 1, 5, 1), votes(1, 1, 5, 2)]);
    }
}
