//! The files that are written next: made ahead of need, or taken from those that are let go.

use lockgate_wire::MonoTime;

use super::{Ending, JournalWriter};
use crate::disk::{DiskResult, FileOp, Path};
use crate::journal::format::{self, BLOCK_BYTES, WRITE_HEADER_BYTES};
use crate::journal::recovery::Free;
use crate::journal::{JournalKind, Purpose};

/// How long after it could not be made the next file is tried again.
const PREPARE_RETRY_MS: u64 = 1000;
/// Where writes are as large as this on average, the room of new files is only reserved. Each write then waits for the file system
/// to note that the file has these bytes, which takes a slow device about as long as so many zeros.
const LARGE_WRITE_BYTES: u64 = 128 * 1024;
/// On demand, a start's second file is prepared once this part of the smallest file is written. An idle broker writes less.
const DEMAND_PART: u64 = 16;

impl JournalWriter {
    /// Whether the next file is a start's first one and small. Near the bound it is not, since it may be the reserve.
    pub(super) fn awaits_small_file(&self) -> bool {
        match self.free.as_ref().or(self.preparing.as_ref()) {
            Some(next) => next.bytes < self.config.file_bytes,
            None => {
                let is_far_from_bound = self.files.left_for(Purpose::Publish).is_some_and(|files| files >= 2);
                self.config.allocates_on_demand && self.file.is_none() && is_far_from_bound
            }
        }
    }

    /// Whether so little was written in this start that the next file can wait.
    fn is_idle(&self) -> bool {
        let used = self.counters.bytes + self.pending_bytes as u64;
        self.config.allocates_on_demand
            && !self.is_full()
            && used < self.config.smallest_file_bytes() / DEMAND_PART
            && self.file.as_ref().is_some_and(|file| file.left() >= file.bytes / 2)
    }

    /// The disk is full: reclaims every file before the newest one, and keeps at most one of those for reuse.
    pub fn shrink(&mut self) {
        if self.config.allocates_on_demand {
            self.files.shrink();
        }
    }

    /// Whether one more file may be made: beyond the bound only if the next write has no room in the newest one.
    pub(super) fn may_prepare(&self) -> bool {
        let waits = !self.pending.is_empty();
        self.files.has_room() || (self.is_file_used_up() && self.files.may_exceed(self.file.is_some(), waits))
    }

    /// Whether the open file has no room for the next record, or for a mark.
    fn is_file_used_up(&self) -> bool {
        let next = self.pending.front().map_or(0, |record| WRITE_HEADER_BYTES + record.weight());
        !self.fits(next.max(BLOCK_BYTES))
    }

    /// The next file to be made ahead of need: at most one is being made, and one is ready. None is made while there are
    /// spare ones.
    pub fn prepare(&mut self) -> Option<FileOp> {
        let busy = self.free.is_some() || self.preparing.is_some();
        if busy || !self.may_prepare() || self.poison.is_some() || self.ending == Ending::Done {
            return None;
        }
        if self.adopt_spare() {
            return None;
        }
        if self.retry_prepare_at.is_some_and(|at| at > self.clock) || self.is_idle() {
            return None;
        }
        let bytes = if self.awaits_small_file() { self.config.smallest_file_bytes() } else { self.config.file_bytes };
        let path = self.name_free();
        self.preparing = Some(Free { path: path.clone(), reused: false, bytes });
        let written = self.config.kind == JournalKind::Synced && !self.has_large_writes();
        Some(FileOp::Zero { path, bytes, written })
    }

    /// Takes a spare file for the next one, if there are any and none is ready.
    fn adopt_spare(&mut self) -> bool {
        let may = self.free.is_none() && self.preparing.is_none() && self.may_prepare();
        let Some(path) = self.spares.pop_if(|_| may) else { return false };
        (self.free, self.retry_prepare_at) = (Some(Free { path, reused: true, bytes: self.config.file_bytes }), None);
        true
    }

    fn name_free(&mut self) -> Path {
        self.next_free += 1;
        self.config.path(&format::free_name(self.next_free - 1))
    }

    /// Whether writes since the start were large. Not only the last ones: new files are made until those that were let go are used
    /// again, so there are few to decide about.
    fn has_large_writes(&self) -> bool {
        self.counters.bytes >= LARGE_WRITE_BYTES * self.counters.writes.max(1)
    }

    /// The file that was to be made is made, or is not. Want of room, descriptors or memory is not the end: it is tried again
    /// after a pause, with another file.
    ///
    /// # Panics
    /// If no file was to be made.
    pub fn prepared(&mut self, result: DiskResult<()>) {
        let free = self.preparing.take().expect("a file that was to be prepared is reported once");
        match result {
            Ok(()) => {
                self.free = Some(free);
                self.retry_prepare_at = None;
            }
            Err(error) if error.is_full() || error.is_want_of_means() => {
                self.retry_prepare_at = Some(self.clock.plus_ms(PREPARE_RETRY_MS));
                self.file = self.file.take().or_else(|| self.last_file.take());
            }
            Err(error) => self.poison = self.poison.take().or(Some(error.into())),
        }
    }

    /// Whether records have no room in the current file and wait for the next one, which is being made. Want of room on the disk is
    /// told [apart](Self::is_full).
    pub fn waits_for_file(&self) -> bool {
        let is_held_up = self.can_write() && self.file.is_some() && !self.pending.is_empty();
        is_held_up && self.preparing.is_some() && !self.is_full()
    }

    /// The next file to be removed, or to be kept as a spare one; one at a time.
    pub fn start_removal(&mut self, now: MonoTime) -> Option<FileOp> {
        self.clock = self.clock.max(now);
        if self.poison.is_some() {
            return None;
        }
        let upcoming = self.spares.len() + usize::from(self.free.is_some() || self.preparing.is_some());
        let (from, is_kept) = self.files.next_removal(self.clock, upcoming)?;
        if !is_kept || self.sparing_failed {
            return Some(FileOp::Remove { paths: vec![from] });
        }
        let to = self.name_free();
        self.sparing = Some(to.clone());
        Some(FileOp::Rename { from, to })
    }

    /// The removal that was started is done, or failed and is tried again after a pause. A failed sync of the directory
    /// stops the journal, as any of its failed syncs does.
    ///
    /// # Panics
    /// If no removal is under way.
    pub fn removed(&mut self, result: DiskResult<()>) {
        let sparing = self.sparing.take();
        // Where a name cannot be changed, the file can perhaps be removed.
        self.sparing_failed = sparing.is_some() && result.is_err();
        self.spares.extend(sparing.filter(|_| result.is_ok()));
        // One that somebody else has removed is gone as well.
        let result = result.or_else(|error| if error.is_missing() { Ok(()) } else { Err(error) });
        self.files.removed(&result, self.clock);
        // Something may wait for it, also at the bound, where there is room for one only now.
        self.adopt_spare();
        self.counters.files_freed += u64::from(result.is_ok());
        if let Err(error) = result
            && error.is_sync()
        {
            self.poison = self.poison.take().or(Some(error.into()));
        }
    }
}
