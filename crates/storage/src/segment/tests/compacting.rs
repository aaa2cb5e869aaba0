//! Compaction keeps every key's last value, wherever the power fails.

use std::collections::BTreeMap;

use lockgate_wire::batch::decode;
use proptest::collection::vec;
use proptest::prelude::*;

use super::power_loss::FailingDisk;
use super::*;
use crate::segment::compaction::{Compaction, Keep};

/// A key, and whether the record has a value.
type Write = (u32, bool);

impl<D: Disk> Log<D> {
    fn write(&mut self, writes: &[Write]) {
        let mut builder = BatchBuilder::new(Codec::None);
        for (key, has_value) in writes {
            let (key, value) = (Some(key.to_string().into()), has_value.then(|| "value".into()));
            builder.push(&Record { key, value, ..Record::default() }).unwrap();
        }
        self.append(&[StoredBatch {
            batch: builder.build(None),
            count: writes.len() as u32,
            ..batch(self.next_entry(), 1, 0, 0)
        }]);
    }

    fn seal_active(&mut self) {
        self.segments.set_roll_limits(self.config.segment_bytes, Some(1 << 40));
        self.segments.close_if_old(WallMs(i64::MAX));
        self.seal_all();
    }

    /// Runs a pass up to its first error.
    fn compact(&mut self, tombstones_from: u64) -> Option<SegmentError> {
        let keep = Keep::LastPerKey { tombstones_from: Offset(tombstones_from), map_bytes: 0, is_aborted: None };
        let pass = Compaction::start(&self.segments, self.segments.end_offset(), keep, u64::MAX);
        loop {
            pass.next_step(&mut self.segments).unwrap().execute(&self.disk).unwrap();
            let stepped = pass.stepped(&mut self.segments);
            if stepped.error.is_some() || stepped.ended.is_some() {
                return stepped.error;
            }
        }
    }

    fn records(&self) -> Vec<(u64, Record)> {
        let batches = self.read_all().into_iter().filter(|stored| !stored.is_gap());
        let records = |stored: StoredBatch| {
            decode(stored.batch, 1 << 24)
                .unwrap()
                .records
                .into_iter()
                .map(move |(at, record)| (stored.base_offset.0 + at.0, record))
        };
        batches.flat_map(records).collect()
    }

    /// The offset of each live key's value.
    fn table(&self) -> BTreeMap<Option<Bytes>, u64> {
        let last: BTreeMap<_, _> =
            self.records().into_iter().map(|(at, one)| (one.key, one.value.map(|_| at))).collect();
        last.into_iter().filter_map(|(key, at)| Some((key, at?))).collect()
    }
}

proptest! {
    #[test]
    fn a_power_loss_during_a_pass_changes_no_key(
        batches in vec(vec((0..12_u32, any::<bool>()), 1..6), 1..30), fuse in 0..120_u32, chances in vec(any::<u64>(), 200),
    ) {
        let mut log = Log::open(FailingDisk::default(), config(700, 200));
        batches.iter().for_each(|writes| log.write(writes));
        log.seal_active();
        let (table, end) = (log.table(), log.segments.end());
        log.disk.fuse.set(Some(fuse));
        log.compact(u64::MAX);
        let mut chances = chances.into_iter().cycle();
        log.disk.restore(|| chances.next().unwrap());

        let mut log = Log::open(log.disk, log.config);
        prop_assert_eq!((&log.table(), log.segments.end()), (&table, end));
        prop_assert_eq!(log.compact(u64::MAX), None);
        prop_assert_eq!(&log.table(), &table);
        prop_assert!(log.records().len() <= table.len() + 1);
        prop_assert_eq!(log.records().last().unwrap().0 + 1, end.offset.0);
        let files = log.disk.list(DIRECTORY).unwrap();
        prop_assert_eq!(files.iter().filter(|one| one.name.starts_with('0')).count(), 2 * log.segments.count());
        log.write(&[(99, true)]);
        prop_assert_eq!(log.table().len(), table.len() + 1);
    }
}

#[test]
fn tombstones_stay_until_they_are_released_and_small_results_are_merged() {
    let mut log = Log::new(config(2_000, 200));
    (0..100).for_each(|at| log.write(&[(at % 2, at != 98)]));
    log.seal_active();
    for (tombstones_from, offsets) in [(98, &[98, 99][..]), (99, &[99])] {
        assert_eq!(log.compact(tombstones_from), None);
        log.reopen().unwrap();
        assert_eq!(log.records().iter().map(|(at, _)| *at).collect::<Vec<_>>(), offsets);
        assert_eq!(log.segments.compaction_progress().first_tombstone.is_some(), offsets.len() == 2);
    }
    assert_eq!(log.segments.count(), 1);
}

#[test]
fn more_keys_than_the_map_holds_take_several_passes() {
    let mut log = Log::new(config(1 << 20, 4_096));
    let writes: Vec<Write> = (0..140_000).map(|at| (at % 70_000, true)).collect();
    writes.chunks(999).for_each(|writes| log.write(writes));
    log.seal_active();
    for pass in 1..=3 {
        assert_eq!(log.compact(0), None);
        assert_eq!(log.segments.compaction_progress().clean == Offset(140_000), pass == 3);
    }
    assert!(log.records().iter().map(|(at, _)| *at).eq(70_000..140_000));
}

#[test]
fn a_damaged_segment_is_reported_and_left_alone() {
    let mut log = Log::new(config(2_000, 200));
    (0..100).for_each(|_| log.write(&[(1, true)]));
    log.seal_active();
    log.change("00000000000000000000.log", |bytes| bytes[500] ^= 1);
    let names = log.names();
    assert!(matches!(log.compact(0), Some(SegmentError::Damaged { .. })));
    assert_eq!(log.names(), names);
}
