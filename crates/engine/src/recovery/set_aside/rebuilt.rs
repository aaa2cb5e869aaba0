//! The replica that took the place of one that was set aside. Comparing the two shows which batches were lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::disk::{Disk, Path};
use lockgate_storage::segment::inspect;
use lockgate_wire::batch::HEADER_BYTES;
use lockgate_wire::{Offset, PartitionId, WallMs};

use crate::config::partition_directory;

/// Reads one segment at a time. The broker may be changing the files, so whatever cannot be read counts as absent.
pub(super) struct Rebuilt<'a> {
    disk: &'a dyn Disk,
    segments: BTreeMap<Offset, Path>,
    /// The segment whose batches are loaded.
    loaded: Option<Offset>,
    /// Each batch's append time and header, which has its checksum.
    batches: BTreeMap<Offset, (WallMs, Vec<u8>)>,
}

impl<'a> Rebuilt<'a> {
    pub(super) fn open(disk: &'a dyn Disk, id: PartitionId) -> Self {
        let directory = partition_directory(id);
        let files = disk.list(&directory).unwrap_or_default().into_iter();
        let segments = files
            .filter_map(|file| Some((inspect::log_base(&file.name)?, format!("{directory}/{}", file.name).into())));
        Self { disk, segments: segments.collect(), loaded: None, batches: BTreeMap::new() }
    }

    pub(super) fn has(&mut self, offset: Offset, append_time: WallMs, batch: &Bytes) -> bool {
        let Some((base, path)) = self.segments.range(..=offset).next_back() else { return false };
        if self.loaded.replace(*base) != Some(*base) {
            self.batches.clear();
            drop(inspect::batches(self.disk, path, &mut |stored| {
                self.batches.insert(stored.base_offset, (stored.append_time, header(&stored.batch).to_vec()));
            }));
        }
        self.batches.get(&offset).is_some_and(|(time, known)| *time == append_time && known == header(batch))
    }
}

fn header(batch: &[u8]) -> &[u8] {
    batch.get(..HEADER_BYTES).unwrap_or(batch)
}
