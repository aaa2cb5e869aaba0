//! The journal's next files: preallocated, or recycled from reclaimed ones.

use lockgate_wire::MonoTime;

use super::{Ending, JournalWriter};
use crate::disk::{DiskResult, FileOp, Path};
use crate::journal::format::{self, BLOCK_BYTES, WRITE_HEADER_BYTES};
use crate::journal::recovery::Free;
use crate::journal::zero_fill::ZeroFill;
use crate::journal::{JournalKind, Purpose};

/// The delay before a failed file creation is retried.
const PREPARE_RETRY_MS: u64 = 1000;
/// From this average write size on, new files are only reserved and not zero-filled. Each write then waits for a file
/// system metadata update, which takes a slow device about as long as writing this many zeros.
const LARGE_WRITE_BYTES: u64 = 128 * 1024;
/// On demand, an incarnation's second file is prepared once this fraction of the smallest file is written. An idle
/// broker writes less.
const DEMAND_PART: u64 = 16;
/// No zeros are written during the last 1/N of the current file.
const FILL_MARGIN_PART: u64 = 16;

impl JournalWriter {
    /// Whether the next file is a small one, such as an incarnation's first. Near the limit that has full size, since it may be
    /// the reserve, unless the disk has no space for that.
    pub(super) fn awaits_small_file(&self) -> bool {
        match self.free.as_ref().or(self.preparing.as_ref()) {
            Some(next) => next.bytes < self.config.file_bytes,
            None if self.needs_last_resort() => true,
            None => {
                let is_far_from_limit = self.files.left_for(Purpose::Publish).is_some_and(|files| files >= 2);
                let is_first = self.file.is_none() || self.is_rolling;
                self.config.allocates_on_demand && is_first && (is_far_from_limit || self.is_full())
            }
        }
    }

    /// Whether a full disk has left it one file. With a small second one, the two can take turns.
    fn needs_last_resort(&self) -> bool {
        self.is_full() && self.files.len() == 1 && self.file.is_some() && self.required_file_bytes().is_none()
    }

    /// Whether this incarnation has written so little that the next file can wait.
    fn is_idle(&self) -> bool {
        let used = self.counters.bytes + self.pending_bytes as u64;
        self.config.allocates_on_demand
            && !self.is_full()
            && !self.is_rolling
            && used < self.config.smallest_file_bytes() / DEMAND_PART
            && self.file.as_ref().is_some_and(|file| file.left() >= file.bytes / 2)
    }

    /// The disk is full: reclaims every file before the newest one. On demand, it keeps at most one of those for reuse.
    pub fn shrink(&mut self) {
        if self.config.allocates_on_demand {
            self.files.shrink();
        } else {
            self.files.reclaim_early(self.config.max_bytes);
        }
    }

    /// Reclaims every file before the newest one, and keeps enough of them for `bytes` of further records.
    pub fn reclaim_early(&mut self, bytes: u64) {
        self.files.reclaim_early(bytes);
    }

    /// Ends the current file, and then reclaims it with all earlier ones. Recovery reads whole files, so on demand the
    /// next one is small. Near the limit, or without space for that file, the current one stays.
    pub fn roll(&mut self) {
        self.is_rolling = true;
        self.advance_roll();
    }

    fn advance_roll(&mut self) {
        if !self.is_rolling {
            return;
        }
        let is_far_from_limit = self.files.left_for(Purpose::Publish).is_some_and(|files| files >= 2);
        if !is_far_from_limit || self.is_full() || self.required_file_bytes().is_some() {
            self.end_roll();
            self.adopt_spare();
        } else if self.is_roll_due() {
            self.mark_at = Some(self.clock);
        } else if let Some(free) = self.free.take() {
            self.zero_fill = None;
            self.spares.push(free);
        }
    }

    /// Whether the next write opens a file although the current one has space.
    #[inline]
    pub(super) fn is_roll_due(&self) -> bool {
        self.is_rolling && self.free.as_ref().is_some_and(|free| self.suits_roll(free))
    }

    fn suits_roll(&self, next: &Free) -> bool {
        !self.config.allocates_on_demand || next.bytes <= self.config.smallest_file_bytes()
    }

    pub(super) fn end_roll(&mut self) {
        if std::mem::take(&mut self.is_rolling) {
            self.files.reclaim_early(self.config.max_bytes);
        }
    }

    /// Whether one more file may be created: beyond the limit only if the next write does not fit in the newest one.
    pub(super) fn may_prepare(&self) -> bool {
        let waits = !self.pending.is_empty();
        // Large records leave more of a file unused than their admission assumed, and must not block reclamation.
        self.files.is_below_limit()
            || self.large_file_bytes().is_some()
            || (self.is_file_used_up() && self.files.may_exceed(self.file.is_some(), waits))
    }

    /// Whether the open file has no space for the next record, or for a mark.
    fn is_file_used_up(&self) -> bool {
        let next = self.pending.front().map_or(0, |record| WRITE_HEADER_BYTES + record.bytes());
        !self.fits(next.max(BLOCK_BYTES))
    }

    /// The size of the next file, if large records determine it.
    pub(super) fn required_file_bytes(&self) -> Option<u64> {
        self.large_file_bytes().or(self.large.expected_bytes.filter(|_| !self.is_file_used_up()))
    }

    /// Plans to preallocate the next file. At most one is being prepared or ready, and spare files are used first.
    pub fn prepare(&mut self) -> Option<FileOp> {
        if !self.pending.is_empty() || self.is_full() {
            self.discard_small_files();
        }
        let busy = self.free.is_some() || self.preparing.is_some();
        if busy || !self.may_prepare() || self.poison.is_some() || self.ending == Ending::Done {
            return None;
        }
        if !self.spares.is_empty() && self.adopt_spare() {
            return None;
        }
        if self.retry_prepare_at.is_some_and(|at| at > self.clock) || self.is_idle() {
            return None;
        }
        let bytes = if self.awaits_small_file() { self.config.smallest_file_bytes() } else { self.config.file_bytes };
        let bytes = self.required_file_bytes().unwrap_or(bytes);
        let path = self.name_free();
        self.preparing = Some(Free { path: path.clone(), reused: false, bytes });
        let needs_zeros = self.config.kind == JournalKind::Synced && !self.has_large_writes();
        // The first file, or that of a quiet journal, delays no write by being filled at once.
        let written = (needs_zeros && (self.file.is_none() || self.is_rolling)) || self.needs_last_resort();
        self.zero_fill = (needs_zeros && !written).then(ZeroFill::default);
        Some(FileOp::Zero { path, bytes, written })
    }

    /// Plans the next step of filling the prepared file with zeros, if one is due. The file cannot be opened meanwhile,
    /// so the steps end while the current file still has space.
    #[inline]
    pub fn start_fill(&mut self) -> Option<FileOp> {
        self.zero_fill.as_ref()?;
        let current = self.file.as_ref().filter(|file| file.left() > file.bytes / FILL_MARGIN_PART)?;
        if self.poison.is_some() || self.ending != Ending::No || self.pending_bytes as u64 >= current.left() / 2 {
            return None;
        }
        let op = self.zero_fill.as_mut()?.step(self.free.as_ref()?, current)?;
        self.preparing = self.free.take();
        Some(op)
    }

    /// Completes that step. Without space, descriptors or memory for it, the file is used as it is.
    pub fn filled(&mut self, result: DiskResult<()>) {
        self.free = self.preparing.take();
        if let Err(error) = result {
            self.zero_fill = None;
            if !error.is_full() && !error.is_resource_exhausted() {
                self.poison = self.poison.take().or(Some(error.into()));
            }
        }
        self.advance_roll();
    }

    /// Makes a spare file the next one, if none is ready.
    fn adopt_spare(&mut self) -> bool {
        let required = self.required_file_bytes().unwrap_or(0);
        let may = self.free.is_none() && self.preparing.is_none() && self.may_prepare();
        let suits = |spare: &Free| required <= spare.bytes && (!self.is_rolling || self.suits_roll(spare));
        if !may || !self.spares.last().is_some_and(suits) {
            return false;
        }
        (self.free, self.retry_prepare_at) = (self.spares.pop(), None);
        self.advance_roll();
        true
    }

    fn name_free(&mut self) -> Path {
        self.next_free += 1;
        self.config.path(&format::free_name(self.next_free - 1))
    }

    /// Whether the average write since startup is large. A recent window would gain little: new files are created only
    /// until recycling begins, so there are few decisions.
    fn has_large_writes(&self) -> bool {
        self.counters.bytes >= LARGE_WRITE_BYTES * self.counters.writes.max(1)
    }

    /// The preallocation in flight has taken a [recycled](crate::disk::RECYCLED) file.
    pub fn note_recycled(&mut self) {
        self.preparing.iter_mut().for_each(|free| free.reused = true);
        self.zero_fill = None;
    }

    /// Completes a preallocation. Lack of space, descriptors or memory is not fatal: it is retried after a delay, with
    /// another file.
    ///
    /// # Panics
    /// If no preallocation is in flight.
    pub fn prepared(&mut self, result: DiskResult<()>) {
        let free = self.preparing.take().expect("a file that was to be prepared is reported once");
        match result {
            Ok(()) => {
                self.free = Some(free);
                self.retry_prepare_at = None;
            }
            Err(error) if error.is_full() || error.is_resource_exhausted() => {
                self.retry_prepare_at = Some(self.clock.plus_ms(PREPARE_RETRY_MS));
                self.shortage = error.shortage();
                self.zero_fill = None;
                self.file = self.file.take().or_else(|| self.last_file.take());
                if self.needs_last_resort() && free.bytes > self.config.smallest_file_bytes() {
                    self.retry_prepare_at = Some(self.clock);
                }
            }
            Err(error) => self.poison = self.poison.take().or(Some(error.into())),
        }
        self.advance_roll();
    }

    /// Whether records do not fit in the current file and wait for the preallocation of the next. A full disk is
    /// reported [separately](Self::is_full).
    #[inline]
    pub fn waits_for_file(&self) -> bool {
        let is_held_up = self.can_write() && self.file.is_some() && !self.pending.is_empty();
        is_held_up && self.preparing.is_some() && !self.is_full()
    }

    /// Plans to remove or recycle the next reclaimed file, one at a time.
    #[inline]
    pub fn start_removal(&mut self, now: MonoTime) -> Option<FileOp> {
        self.clock = self.clock.max(now);
        if self.files.has_obsolete() || self.large.has_discarded() { self.plan_removal() } else { None }
    }

    fn plan_removal(&mut self) -> Option<FileOp> {
        if self.poison.is_some() || self.large.is_discarding || self.files.is_removing() {
            return None;
        }
        if let Some(op) = self.large.start_discard() {
            return Some(op);
        }
        let upcoming = self.spares.len() + usize::from(self.free.is_some() || self.preparing.is_some());
        let (from, bytes, is_kept) = self.files.next_removal(self.clock, upcoming)?;
        // Another program would take the space of a removed file.
        let is_only_spare = self.is_full() && upcoming == 0 && bytes == self.config.smallest_file_bytes();
        if !(is_kept || is_only_spare) || self.recycling_failed {
            return Some(FileOp::Remove { paths: vec![from] });
        }
        let to = self.name_free();
        self.recycling = Some(Free { path: to.clone(), reused: true, bytes });
        Some(FileOp::Recycle { from, to })
    }

    /// Completes the in-flight removal; a failed one is retried after a delay. A failed directory sync poisons the
    /// journal, like any failed sync.
    ///
    /// # Panics
    /// If no removal is in flight.
    pub fn removed(&mut self, result: DiskResult<()>) {
        let recycling = self.recycling.take();
        // If the rename failed, removing the file may still work.
        self.recycling_failed = recycling.is_some() && result.as_ref().is_err_and(|error| !error.is_missing());
        self.spares.extend(recycling.filter(|_| result.is_ok()));
        // A file that was already deleted counts as removed.
        let result = result.or_else(|error| if error.is_missing() { Ok(()) } else { Err(error) });
        if !std::mem::take(&mut self.large.is_discarding) {
            self.files.removed(&result, self.clock);
            self.counters.files_freed += u64::from(result.is_ok());
        }
        if result.is_ok() && self.is_full() {
            self.retry_prepare_at = Some(self.clock);
        }
        // Records may be waiting for a file, even at the limit, where only this removal has made one available.
        self.adopt_spare();
        if let Err(error) = result
            && error.is_sync()
        {
            self.poison = self.poison.take().or(Some(error.into()));
        }
    }
}
