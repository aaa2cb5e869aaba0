//! Ranges of a sorted set by element, as in `ZRANGEBYLEX`.
//!
//! They are well defined if the order by score is also the order by element, as it is when all scores are equal. In any
//! other set a range may omit elements, but it never lists or removes one outside its bounds.

use std::ops::{Bound, Range, RangeBounds};

use lockgate_wire::elements::Unpack;
use lockgate_wire::proto::{ElementAction, ElementOp, RangeKind};

use super::Collection;

/// Whether the operation compares elements regardless of their scores. Removals in earlier log entries did not.
pub(super) fn applies_to(op: &ElementOp) -> bool {
    op.range() == RangeKind::Element && (op.ignores_scores || op.action() != ElementAction::RemoveRange)
}

/// The rank of the first element that is after `at`, or else is not before it.
pub(super) fn seek(from: &Collection, at: &[u8], is_after: bool) -> usize {
    let (mut low, mut high) = (0, from.len());
    while low < high {
        let middle = low.midpoint(high);
        let (element, _) = from.pairs(middle..middle + 1).next().expect("the rank is below the length");
        if element < at || (is_after && element == at) { low = middle + 1 } else { high = middle }
    }
    low
}

/// Ends the selected ranks at the first element outside the operation's bounds.
pub(super) fn confine(from: &Collection, op: &ElementOp, mut bounds: Unpack<'_>, ranks: Range<usize>) -> Range<usize> {
    if !applies_to(op) {
        return ranks;
    }
    let mut next = || match bounds.next() {
        Some([b'[', at @ ..]) => Bound::Included(at),
        Some([b'(', at @ ..]) => Bound::Excluded(at),
        _ => Bound::Unbounded,
    };
    let bounds: (Bound<&[u8]>, Bound<&[u8]>) = (next(), next());
    let is_within = |element: &[u8]| RangeBounds::<[u8]>::contains(&bounds, element);
    let count = from.pairs_from(ranks.clone(), op.reverse).take_while(|(element, _)| is_within(element)).count();
    if op.reverse { ranks.end - count..ranks.end } else { ranks.start..ranks.start + count }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::elements::{encode_score, pack};
    use lockgate_wire::proto::ValueType;
    use proptest::prelude::*;

    use super::super::write::write;
    use super::*;

    /// Removes `[low, high]` from a set in which element N has the Nth score, and returns the remaining elements.
    fn remove(scores: &[u8], low: u8, high: u8, ignores_scores: bool) -> Vec<u8> {
        let op = |action| ElementOp::new(action, ValueType::SortedSet);
        let mut set = Collection::new(ValueType::SortedSet);
        for (element, score) in (0_u8..).zip(scores) {
            let entry = pack([&[element][..], &encode_score(f64::from(*score))[..]]);
            assert!(write(&mut set, &op(ElementAction::Add), Unpack(&entry)).is_ok());
        }
        let removal = ElementOp { range: RangeKind::Element as i32, ignores_scores, ..op(ElementAction::RemoveRange) };
        assert!(write(&mut set, &removal, Unpack(&pack([[b'[', low], [b'[', high]]))).is_ok());
        set.pairs(0..set.len()).map(|(element, _)| element[0]).collect()
    }

    #[test]
    fn an_earlier_log_entry_keeps_its_effect() {
        assert_eq!(remove(&[1, 2, 3, 4], 0, 2, false), [1, 2, 3]);
        assert_eq!(remove(&[1, 2, 3, 4], 0, 2, true), [3]);
    }

    proptest! {
        #[test]
        fn removes_nothing_outside_the_bounds(
            mut scores in proptest::collection::vec(0..9_u8, 0..200),
            low in 0..200_u8,
            high in 0..200_u8,
        ) {
            let outside = Vec::from_iter((0..scores.len() as u8).filter(|element| !(low..=high).contains(element)));
            let remaining = remove(&scores, low, high, true);
            prop_assert!(outside.iter().all(|element| remaining.contains(element)));
            scores.sort_unstable();
            prop_assert_eq!(remove(&scores, low, high, true), outside);
        }
    }
}
