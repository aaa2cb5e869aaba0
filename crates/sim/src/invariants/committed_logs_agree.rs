//! All replicas of a group agree on the committed entries. An entry is identified by its index and term, and terms
//! never decrease within a log, so the last committed entries of all replicas, sampled at any time, must fit one log.
//! Each replica also satisfies applied <= committed <= last.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use lockgate_wire::{GroupId, LogIndex, Term};

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "committed_logs_agree";

/// The first and last committed index seen, by group and term. The number of terms stays small even in long runs.
#[derive(Default)]
pub struct Committed(BTreeMap<GroupId, BTreeMap<Term, [LogIndex; 2]>>);

impl Committed {
    /// Checks a replica's current applied, committed and last index. `term` is that of the committed entry, if known.
    pub fn check(&mut self, group: GroupId, [applied, committed, last]: [LogIndex; 3], term: Option<Term>) -> Verdict {
        if applied > committed || committed > last {
            return Err(format!("group {group}: {applied} is applied, {committed} committed, {last} the last entry"));
        }
        let Some(term) = term else { return Ok(()) };
        let terms = self.0.entry(group).or_default();
        let before = terms.range(..term).next_back().map(|(known, [_, last])| (*last, *known));
        let after = terms.range((Excluded(term), Unbounded)).next().map(|(known, [first, _])| (*first, *known));
        let clash = before.filter(|(index, _)| *index >= committed).or(after.filter(|(index, _)| *index <= committed));
        if let Some((index, known)) = clash {
            return Err(format!(
                "group {group}: entry {committed} is committed in term {term}, and entry {index} was in term {known}"
            ));
        }
        let [first, last] = terms.entry(term).or_insert([committed; 2]);
        (*first, *last) = (committed.min(*first), committed.max(*last));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks samples of one group in order, each the index and term of a replica's last committed entry.
    fn sample(committed: &[(u64, u64)]) -> Verdict {
        let mut seen = Committed::default();
        let sample = |(index, term)| seen.check(GroupId(1), [LogIndex(index); 3], Some(Term(term)));
        committed.iter().copied().try_for_each(sample)
    }

    #[test]
    fn replicas_may_lag_in_index_and_term() {
        assert_eq!(sample(&[(5, 2), (9, 4), (5, 2), (7, 2), (8, 4), (9, 4)]), Ok(()));
    }

    #[test]
    fn conflicting_entries_and_decreasing_terms_are_found_in_either_order() {
        for committed in [[(5, 2), (5, 3)], [(5, 3), (5, 2)], [(5, 3), (9, 2)], [(9, 2), (5, 3)]] {
            assert!(sample(&committed).is_err(), "{committed:?}");
        }
    }

    #[test]
    fn memory_grows_only_with_the_number_of_terms() {
        let mut seen = Committed::default();
        (0..1_000).for_each(|index| seen.check(GroupId(1), [LogIndex(index); 3], Some(Term(index / 500))).unwrap());
        assert_eq!(seen.0[&GroupId(1)].len(), 2);
    }

    #[test]
    fn applied_beyond_committed_or_committed_beyond_last_is_found() {
        let sample = |indices: [u64; 3]| Committed::default().check(GroupId(1), indices.map(LogIndex), None);
        assert_eq!(sample([3, 4, 5]), Ok(()));
        assert!(sample([5, 4, 5]).is_err());
        assert!(sample([3, 6, 5]).is_err());
    }
}
