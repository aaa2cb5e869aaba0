//! Which records a pass keeps.

use std::ops::Range;
use std::sync::Arc;

use lockgate_wire::Offset;
use lockgate_wire::batch::{BatchHeader, MAX_DECOMPRESSED_BYTES, RecordRef, Retained, dense_runs, find_record, retain};

use super::Progress;
use super::key_map::KeyMap;
use crate::disk::Disk;
use crate::segment::StoredBatch;

/// Whether the batch with this header, at this offset, belongs to an aborted transaction.
pub type IsAborted = Arc<dyn Fn(&BatchHeader, Offset) -> bool + Send + Sync>;

/// The records that are still needed.
pub enum Keep {
    /// The last record of each key, and those without a key.
    LastPerKey {
        /// Tombstones below this offset are removed too.
        tombstones_from: Offset,
        /// The key map's memory. A pass that fills it leaves the rest to the next.
        map_bytes: usize,
        /// Aborted batches and markers supersede nothing, and are removed. The pass must cover no open transaction.
        is_aborted: Option<IsAborted>,
    },
    /// The function says whether a range has a needed offset.
    Offsets(Box<dyn Fn(Range<u64>) -> bool + Send>),
}

pub(super) struct Rule {
    keep: Keep,
    map: KeyMap,
    dirty: Offset,
    /// This record stays in any case.
    last: u64,
    pub(super) progress: Progress,
    /// The size of the records examined since it was last taken.
    pub(super) decoded_bytes: u64,
}

/// A yield point reads the clock, which costs about as much as examining a record.
fn pace(disk: &dyn Disk, record: &RecordRef<'_>) {
    if record.index.is_multiple_of(32) {
        disk.yield_point();
    }
}

impl Rule {
    pub(super) fn new(keep: Keep, dirty: Range<Offset>) -> Self {
        let map = KeyMap::new(
            dirty.start.0..dirty.end.0,
            if let Keep::LastPerKey { map_bytes, .. } = keep { map_bytes } else { 0 },
        );
        let progress = Progress { clean: dirty.end, ..Progress::default() };
        Self { keep, map, dirty: dirty.start, last: dirty.end.0.saturating_sub(1), progress, decoded_bytes: 0 }
    }

    pub(super) fn free_map(&mut self) {
        self.map = KeyMap::new(0..0, 0);
    }

    /// Whether the keys of these offsets have to be mapped.
    pub(super) fn maps(&self, offsets: Range<Offset>) -> bool {
        matches!(self.keep, Keep::LastPerKey { .. }) && offsets.end > self.dirty && offsets.start < self.progress.clean
    }

    /// Whether it is a marker or aborted.
    fn is_void(&self, stored: &StoredBatch) -> bool {
        let Keep::LastPerKey { is_aborted: Some(is_aborted), .. } = &self.keep else { return false };
        BatchHeader::parse(&stored.batch)
            .is_ok_and(|header| header.is_marker() || is_aborted(&header, stored.base_offset))
    }

    /// Maps a batch's keys. The pass ends where the map is full.
    pub(super) fn map(&mut self, disk: &dyn Disk, stored: &StoredBatch) {
        // Readers cannot decode a batch with a malformed record, so it supersedes nothing.
        if !self.maps(stored.base_offset..stored.end_offset())
            || self.is_void(stored)
            || find_record(&stored.batch, &mut { MAX_DECOMPRESSED_BYTES }, |_| None::<()>).is_err()
        {
            return;
        }
        let mut left = MAX_DECOMPRESSED_BYTES;
        let full_at = find_record(&stored.batch, &mut left, |record| {
            pace(disk, record);
            let offset = stored.base_offset.plus(record.index.into());
            (offset >= self.dirty && !self.map.insert(record.key?, offset.0)).then_some(offset)
        });
        self.decoded_bytes += (MAX_DECOMPRESSED_BYTES - left) as u64;
        self.progress.clean = full_at.ok().flatten().unwrap_or(self.progress.clean);
    }

    pub(super) fn apply(&mut self, disk: &dyn Disk, stored: &StoredBatch) -> Retained {
        let offsets = stored.base_offset.0..stored.end_offset().0;
        if stored.is_gap()
            || self.is_void(stored)
            || matches!(&self.keep, Keep::Offsets(has) if !offsets.contains(&self.last) && !has(offsets.clone()))
        {
            return Retained::None;
        }
        let retained = retain(&stored.batch, |record| {
            pace(disk, record);
            let keeps = self.keeps(offsets.start + u64::from(record.index), record);
            self.progress.kept += u64::from(keeps);
            self.decoded_bytes +=
                (record.key.unwrap_or_default().len() + record.value.unwrap_or_default().len()) as u64;
            keeps
        });
        // A queue's readers get dense batches, which must not outgrow the original.
        let grows = |sparse| {
            !dense_runs(sparse).is_ok_and(|runs| runs.iter().map(|run| run.2.len()).sum::<usize>() < stored.batch.len())
        };
        match &retained {
            Ok(Retained::Some(sparse)) if matches!(self.keep, Keep::Offsets(_)) && grows(sparse) => Retained::All,
            _ => retained.unwrap_or(Retained::All),
        }
    }

    fn keeps(&mut self, offset: u64, record: &RecordRef<'_>) -> bool {
        match (&self.keep, record.key) {
            _ if offset == self.last || offset >= self.progress.clean.0 => true,
            (Keep::Offsets(has), _) => has(offset..offset + 1),
            (Keep::LastPerKey { .. }, Some(key)) if self.map.get(key).is_some_and(|last| last > offset) => false,
            (Keep::LastPerKey { tombstones_from, .. }, Some(_)) if record.value.is_none() => {
                let keeps = offset >= tombstones_from.0;
                self.progress.first_tombstone = self.progress.first_tombstone.or(keeps.then_some(Offset(offset)));
                keeps
            }
            (Keep::LastPerKey { .. }, _) => true,
        }
    }
}
