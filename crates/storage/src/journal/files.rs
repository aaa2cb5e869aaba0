//! A journal's file list, its size limit, and the reclamation of old files.
//!
//! A file is reclaimed in three steps. It is *released* when it holds no live record. Then a write or file header
//! durably *declares* the oldest file still needed. Only then are older files removed, in order. If recovery finds
//! fewer files than the newest declaration requires, some were lost; if it finds more, it completes the removal. Within
//! the limit, files are recycled instead of removed, which avoids zero-filling new ones.

use std::collections::VecDeque;

use lockgate_wire::MonoTime;

use super::JournalConfig;
use super::recovery::Current;
use crate::disk::{DiskResult, Path};

/// The last files below the limit, which publishes may not use. They hold the records that free space.
pub(super) const RESERVE_FILES: usize = 2;
/// The delay before a failed removal is retried.
const REMOVE_RETRY_MS: u64 = 1000;

/// A file with records, or the one that is being written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct InUse {
    pub(super) sequence: u64,
    pub(super) path: Path,
    /// The last record in it, or before it if it holds none.
    pub(super) last: u64,
    /// Its size.
    pub(super) bytes: u64,
}

/// The class of records that needs journal space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Batches. They may not use the reserve.
    Publish,
    /// Cursors and topic changes. They may use half of the reserve, which leaves the other half for reclamation.
    Change,
    /// Topic deletions, which free space. Like changes, with a somewhat larger share on a full disk.
    Deletion,
    /// Records carried forward to release the oldest file. They may use the whole reserve except a quarter of a file,
    /// which is left for the declaration.
    Carrying,
}

impl Purpose {
    fn spared_files(self) -> usize {
        match self {
            Self::Publish => RESERVE_FILES,
            Self::Change | Self::Deletion => RESERVE_FILES / 2,
            Self::Carrying => 0,
        }
    }
}

/// The files of one journal.
#[derive(Debug)]
pub(super) struct Files {
    /// Oldest first. The last one is being written, once this incarnation has opened it.
    in_use: VecDeque<InUse>,
    /// The limit in effect. After an extension it falls back as files are removed.
    max: usize,
    configured_max: usize,
    is_extended: bool,
    /// The hard limit: up to this count, one more file may be created for reclamation once the reserve is used up.
    most: usize,
    /// Files before it are released.
    needed: u64,
    /// Whether a file is released as soon as the records appended so far are durable.
    is_release_due: bool,
    /// The last file with missing records. All files up to it are released together, since the records before the gap
    /// prove that the groups that continue after it lost nothing.
    gap_in: u64,
    /// The newest value of `needed` in a write that was started…
    declaring: u64,
    /// …and in one that is durable.
    declared: u64,
    removing: bool,
    retry_at: Option<MonoTime>,
    /// The size of a recyclable file.
    file_bytes: u64,
    /// Files before this one are reclaimed regardless of the limit.
    unwanted_before: u64,
    /// So are those before this one, of which some are recycled…
    early_before: u64,
    /// …until this many are ready for use.
    early_spares: usize,
    /// The number and the excess bytes of each file that this incarnation has sized for a large record.
    enlarged: VecDeque<(u64, u64)>,
}

impl Files {
    pub(super) fn new(config: &JournalConfig, in_use: VecDeque<InUse>, needed: u64, gap_in: u64) -> Self {
        let (max, file_bytes) = (config.max_files(), config.file_bytes);
        // Resharding or repeated restarts may have exceeded the limit, and this incarnation opens one more file.
        let most = max.max(in_use.len() + 1);
        // An earlier incarnation's first file, or one from before the size was changed.
        let other_size = in_use.iter().rfind(|file| config.allocates_on_demand && file.bytes != file_bytes);
        let unwanted_before = other_size.map_or(0, |file| file.sequence + 1);
        Self {
            unwanted_before,
            early_before: 0,
            early_spares: 0,
            enlarged: VecDeque::new(),
            in_use,
            max,
            configured_max: max,
            is_extended: false,
            most,
            needed,
            is_release_due: false,
            gap_in,
            declaring: needed,
            declared: 0,
            removing: false,
            retry_at: None,
            file_bytes,
        }
    }

    /// Returns the oldest needed file, which a write or header that is planned now must declare.
    pub(super) fn declare(&mut self) -> u64 {
        self.declaring = self.needed;
        self.needed
    }

    /// Records that a declaration is durable.
    pub(super) fn declared(&mut self, needed: u64) {
        self.declared = self.declared.max(needed);
    }

    /// Whether this declaration goes beyond the durable one.
    pub(super) fn is_unproven(&self, declares: u64) -> bool {
        declares > self.declared
    }

    /// Whether a released file awaits a declaration that no planned write makes.
    pub(super) fn has_undeclared(&self) -> bool {
        self.needed > self.declaring
    }

    pub(super) fn opened(&mut self, sequence: u64, path: Path, last: u64, bytes: u64) {
        self.in_use.push_back(InUse { sequence, path, last, bytes });
        if bytes > self.file_bytes {
            self.enlarged.push_back((sequence, bytes - self.file_bytes));
            self.unwanted_before = sequence + 1;
        }
    }

    /// How many more files the enlarged ones count as. The newest file is exempt, since it cannot be reclaimed.
    #[cold]
    fn excess_files(&self) -> usize {
        let newest = self.in_use.back().map_or(0, |newest| newest.sequence);
        let older = self.enlarged.iter().filter(|(sequence, _)| *sequence < newest);
        older.map(|(_, bytes)| bytes.div_ceil(self.file_bytes) as usize).sum()
    }

    pub(super) fn is_removing(&self) -> bool {
        self.removing
    }

    /// Reclaims every file before the newest one.
    pub(super) fn shrink(&mut self) {
        self.unwanted_before = self.unwanted_before.max(self.in_use.back().map_or(0, |newest| newest.sequence));
    }

    /// Like [`Self::shrink`], but recycles files for `bytes` of further records.
    pub(super) fn reclaim_early(&mut self, bytes: u64) {
        self.early_before = self.in_use.back().map_or(0, |newest| newest.sequence);
        self.early_spares = bytes.div_ceil(self.file_bytes) as usize + 1;
    }

    /// A record went into the newest file.
    pub(super) fn grew(&mut self, last: u64) {
        if let Some(newest) = self.in_use.back_mut() {
            newest.last = last;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.in_use.len()
    }

    pub(super) fn needed_bytes(&self) -> u64 {
        self.in_use.iter().filter(|file| file.sequence >= self.needed).map(|file| file.bytes).sum()
    }

    /// Adds this many bytes to the configured limit; 0 ends the extension.
    pub(super) fn extend(&mut self, bytes: u64) {
        self.is_extended = bytes > 0;
        if self.is_extended {
            let files = bytes.div_ceil(self.file_bytes) as usize;
            self.max = self.max.max((self.configured_max + files).max(self.in_use.len() + RESERVE_FILES + files / 2));
        }
        self.lower_limit();
    }

    pub(super) fn is_extended(&self) -> bool {
        self.is_extended
    }

    fn lower_limit(&mut self) {
        if !self.is_extended {
            self.max = (self.in_use.len() + RESERVE_FILES).clamp(self.configured_max, self.max);
        }
    }

    pub(super) fn limit_bytes(&self) -> u64 {
        self.max as u64 * self.file_bytes
    }

    /// Whether one more file fits within the limit.
    pub(super) fn is_below_limit(&self) -> bool {
        self.in_use.len() < self.max
    }

    /// Whether one more file may exceed the limit: if this incarnation has none open, if the next write's declaration
    /// frees a file, or if pending records fit in no reserve file. Only records that free space get that far, and only
    /// those that a release waits for pass the hard limit.
    pub(super) fn may_exceed(&self, is_open: bool, waits: bool) -> bool {
        !is_open
            || self.has_undeclared()
            || (waits && (self.is_release_due || self.in_use.len() <= self.most.max(self.max)))
    }

    /// How many more files may be opened for this purpose.
    #[inline]
    pub(super) fn left_for(&self, purpose: Purpose) -> Option<usize> {
        let has_excess = !self.enlarged.is_empty() && matches!(purpose, Purpose::Publish | Purpose::Change);
        let excess = if has_excess { self.excess_files() } else { 0 };
        self.max.saturating_sub(purpose.spared_files()).checked_sub(self.in_use.len() + excess)
    }

    /// Whether to reclaim files: from half of the limit on, or as soon as an unwanted file has a successor.
    #[inline]
    pub(super) fn needs_reclaim(&self) -> bool {
        self.in_use.len() >= 2 && self.keeps_too_many()
    }

    #[inline]
    fn keeps_too_many(&self) -> bool {
        let max = if self.is_extended { self.max } else { self.configured_max };
        let has_unwanted = self.needed < self.unwanted_before.max(self.early_before);
        let too_many = if has_unwanted { 2 } else { (max / 2).max(RESERVE_FILES) };
        // The files are in order, so that many are kept if the oldest of the newest ones is.
        self.in_use.len().checked_sub(too_many).is_some_and(|at| self.in_use[at].sequence >= self.needed)
    }

    /// The last record of the oldest file that is not released, unless that is the newest one.
    pub(super) fn oldest_file_end(&self) -> Option<u64> {
        Some(self.next_to_release()?.0)
    }

    /// The last record of the next files to release, and the number of the file after them. Never includes the newest
    /// file.
    fn next_to_release(&self) -> Option<(u64, u64)> {
        let at = self.in_use.iter().position(|file| file.sequence >= self.needed.max(self.gap_in))?;
        // Missing files are skipped: recovery has already accounted for their loss.
        Some((self.in_use[at].last, self.in_use.get(at + 1)?.sequence))
    }

    pub(super) fn announce_release(&mut self, floor: u64) {
        self.is_release_due = self.next_to_release().is_some_and(|(last, _)| last < floor);
    }

    /// Releases the files whose records are all before `floor`, except for the newest file.
    pub(super) fn release(&mut self, floor: u64) {
        self.is_release_due = false;
        while let Some((_, next)) = self.next_to_release().filter(|(last, _)| *last < floor) {
            self.needed = next;
        }
    }

    /// Whether a durable declaration has released the oldest file.
    #[inline]
    pub(super) fn has_obsolete(&self) -> bool {
        self.in_use.front().is_some_and(|oldest| oldest.sequence < self.declared)
    }

    /// The next file to reclaim, one at a time, its size, and whether to recycle it given `upcoming` prepared and spare files.
    /// One may always be recycled, and more while the total is within the limit: with a single active partition nearly
    /// all files are released at once, and the journal needs as many again before the next release.
    pub(super) fn next_removal(&mut self, now: MonoTime, upcoming: usize) -> Option<(Path, u64, bool)> {
        if self.removing || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        let oldest = self.in_use.front().filter(|_| self.has_obsolete())?;
        self.removing = true;
        self.retry_at = None;
        let is_wanted = oldest.sequence >= self.unwanted_before
            && (oldest.sequence >= self.early_before || upcoming < self.early_spares);
        let has_space = upcoming == 0 || (self.in_use.len() + upcoming <= self.max && is_wanted);
        Some((oldest.path.clone(), oldest.bytes, has_space && oldest.bytes == self.file_bytes))
    }

    /// Completes a removal. A failed one is retried after a delay.
    pub(super) fn removed(&mut self, result: &DiskResult<()>, now: MonoTime) {
        assert!(std::mem::take(&mut self.removing), "a removal that was started is reported once");
        match result {
            Ok(()) => {
                let removed = self.in_use.pop_front().map(|file| file.sequence);
                self.enlarged.retain(|(sequence, _)| Some(*sequence) != removed);
                self.lower_limit();
            }
            Err(_) => self.retry_at = Some(now.plus_ms(REMOVE_RETRY_MS)),
        }
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.retry_at
    }

    /// `current` is the file that the writer continues in, and `planned` the last record that a write has taken.
    pub(super) fn check_invariants(&self, current: Option<&Current>, next_file: u64, planned: u64) {
        let Self { in_use, needed, declaring, declared, max, configured_max, .. } = self;
        // Damage may leave gaps in the numbers, or repeat one.
        assert!(in_use.iter().is_sorted_by_key(|file| file.sequence), "journal: files are in order: {in_use:?}");
        let newest = in_use.back();
        if let Some(newest) = newest {
            assert_eq!(newest.sequence + 1, next_file, "journal: the next file follows the newest");
            assert_eq!(newest.last, planned, "journal: the newest file ends with the last planned record");
            assert!(*needed <= newest.sequence, "journal: the newest file is not released: {needed}, {newest:?}");
        }
        if let Some(current) = current {
            assert_eq!(
                newest.map(|file| (file.sequence, &file.path, file.bytes)),
                Some((current.sequence, &current.path, current.bytes)),
                "journal: the current file is the newest in the list"
            );
        }
        assert!(
            declared <= declaring && declaring <= needed,
            "journal: a release precedes its declaration, which precedes its sync: {needed}, {declaring}, {declared}"
        );
        assert!(
            !self.removing || in_use.front().is_some_and(|oldest| oldest.sequence < *declared),
            "journal: a file is removed only after a durable declaration: {declared}, {:?}",
            in_use.front()
        );
        assert!(max >= configured_max, "journal: the limit is at least the configured one: {max}, {configured_max}");
        for (sequence, excess) in &self.enlarged {
            let bytes = in_use.iter().rfind(|file| file.sequence == *sequence).map(|file| file.bytes);
            assert_eq!(bytes, Some(self.file_bytes + excess), "journal: enlarged file {sequence} has its listed size");
        }
    }
}
