//! A reader with a filter skips only batches that contain no matching record.

use std::collections::BTreeMap;
use std::ops::Range;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation, PlacedBatch, ReaderNo};

/// The offset range that one delivery covered.
struct Passed {
    reader: ReaderNo,
    offsets: Range<u64>,
    /// Batches with at least this many records match.
    min_records: u32,
    batches: Vec<PlacedBatch>,
}

/// A partition's known batches, and the ranges that filtered readers covered.
#[derive(Default)]
struct Known {
    places: BTreeMap<u64, PlacedBatch>,
    passed: Vec<Passed>,
}

#[derive(Default)]
pub(super) struct FiltersOmitNoMatch {
    /// By era.
    partitions: BTreeMap<(PartitionId, u32), Known>,
}

impl Invariant for FiltersOmitNoMatch {
    fn name(&self) -> &'static str {
        "filters_omit_no_match"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let (Some(partition), claims) = event.claims() else { return Ok(()) };
        let Known { places, passed } =
            self.partitions.entry((partition, facts.era(partition, event.incarnation))).or_default();
        places.extend(claims.iter().map(|placed| (placed.offset, *placed)));
        if let Observation::ReadFiltered { reader, from, next, min_records, batches, .. } = &event.observation {
            let mut at = *from;
            for placed in batches {
                let is_first = at == *from;
                if placed.end() <= at || (placed.offset < at && !is_first) || placed.end() > *next {
                    return Err(format!(
                        "reader {reader} of partition {partition} got {placed:?} between {at} and {next}"
                    ));
                }
                at = placed.end();
            }
            if *next < at {
                return Err(format!("reader {reader} of partition {partition} went back from {from} to {next}"));
            }
            let (offsets, batches) = (*from..*next, batches.clone());
            passed.push(Passed { reader: *reader, offsets, min_records: *min_records, batches });
        }
        Ok(())
    }

    fn finish(&mut self, _facts: &Facts) -> Verdict {
        for ((partition, _), Known { places, passed }) in &self.partitions {
            for Passed { reader, offsets, min_records, batches } in passed {
                let there = places.range(offsets.clone()).map(|(_, placed)| placed);
                let mut fitting = there.filter(|placed| placed.end() <= offsets.end && placed.records >= *min_records);
                if let Some(missing) = fitting.find(|placed| !batches.contains(placed)) {
                    return Err(format!(
                        "reader {reader} read {offsets:?} of partition {partition} without {missing:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::FiltersOmitNoMatch as This;

    #[test]
    fn batches_without_a_match_are_optional() {
        let there = [acked(0, 0, 3, 1), acked(0, 3, 1, 2), acked(0, 4, 5, 3)];
        let run = |events: &[crate::history::Event]| there.iter().chain(events).cloned().collect::<Vec<_>>();
        good::<This>(run(&[read_filtered(3, 0..9, &[(0, 3, 1), (4, 5, 3)])]));
        good::<This>(run(&[read_filtered(3, 0..3, &[(0, 3, 1)]), read_filtered(3, 3..9, &[(3, 1, 2), (4, 5, 3)])]));
        good::<This>(run(&[read_filtered(3, 1..4, &[(0, 3, 1)]), read_filtered(9, 0..9, &[])]));
    }

    #[test]
    fn a_skipped_match_is_found_even_if_acknowledged_later() {
        bad::<This>([acked(0, 0, 3, 1), read_filtered(3, 0..9, &[])]);
        bad::<This>([read_filtered(3, 0..9, &[(4, 5, 3)]), acked(0, 0, 3, 1)]);
    }

    #[test]
    fn duplicate_and_out_of_range_batches_are_found() {
        bad::<This>([read_filtered(1, 0..9, &[(0, 3, 1), (0, 3, 1)])]);
        bad::<This>([read_filtered(1, 4..9, &[(0, 3, 1)])]);
        bad::<This>([read_filtered(1, 0..4, &[(3, 3, 1)])]);
    }
}
