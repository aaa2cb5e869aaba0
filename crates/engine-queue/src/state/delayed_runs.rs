//! The offset ranges that a new leader may index later, because nothing in them was published without a delay.

use std::collections::BTreeMap;
use std::ops::Range;

/// Every unsettled message in these ranges was published with a delay. That stays true as messages are settled.
#[derive(Clone, Default)]
pub(crate) struct DelayedRuns {
    /// The ends by their starts. They neither overlap nor touch.
    pub(super) ends: BTreeMap<u64, u64>,
}

impl DelayedRuns {
    pub(super) fn insert(&mut self, mut run: Range<u64>) {
        while let Some((&start, &end)) = self.ends.range(..=run.end).next_back().filter(|(_, end)| **end >= run.start) {
            self.ends.remove(&start);
            run = run.start.min(start)..run.end.max(end);
        }
        self.ends.insert(run.start, run.end);
    }

    /// The runs that end after an offset, in order.
    pub(crate) fn from(&self, offset: u64) -> impl Iterator<Item = Range<u64>> {
        let first = self.ends.range(..=offset).next_back().filter(|(_, end)| **end > offset);
        self.ends.range(first.map_or(offset, |(start, _)| *start)..).map(|(start, end)| *start..*end)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_touch_are_merged() {
        let mut runs = DelayedRuns::default();
        [10..20, 30..40, 50..60, 20..35].into_iter().for_each(|run| runs.insert(run));
        assert_eq!(Vec::from_iter(runs.from(39)), [10..40, 50..60]);
        assert_eq!(runs.from(40).next(), Some(50..60));
    }
}
