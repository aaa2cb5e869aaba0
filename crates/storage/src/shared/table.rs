//! The references of one log: finding, appending and dropping them, and the name of their file.

use std::ops::{Range, RangeInclusive};

use bytes::BytesMut;

use super::SharedId;
use super::reference::{BYTES, Reference};
use crate::disk::{Disk, DiskError, DiskResult, parent, unless_missing};

pub(super) const SUFFIX: &str = ".refs";
/// The file's suffix while a compacted log replaces its log. It applies only as long as `<base>.log.new` exists, so the
/// rename of that file drops the references in the same step.
pub(super) const SWAP_SUFFIX: &str = ".refs-old";
/// A file that exists only while the references do. Without it, their loss would look like a log that has none. It is
/// empty until the log is sealed, and then has a zero byte per reference, so that a listing shows a truncated copy.
pub(super) const MARKER_SUFFIX: &str = ".has-refs";
/// How many records are read together.
pub(super) const PAGE: u64 = 128;

/// The records up to the last valid one. What follows is torn, and will be overwritten.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Tail {
    pub(super) count: u64,
    pub(super) last: Option<Reference>,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Table {
    /// The log's path without its suffix.
    stem: String,
    /// The suffix of the file, if there may be one.
    suffix: Option<&'static str>,
    /// The file is left from a log that is gone or replaced.
    is_obsolete: bool,
    tail: Option<Tail>,
    /// The file, or else its name, may have changed since its last sync.
    is_dirty: bool,
    is_new: bool,
    /// The log's writer and the collector both sync it, and the kernel reports an error to only one of them.
    failed_sync: Option<DiskError>,
    /// How many records the index has counted as live.
    pub(super) counted: u64,
    /// The shared files that those refer to.
    pub(super) span: Option<RangeInclusive<SharedId>>,
}

impl Table {
    /// A log without references.
    pub(super) fn new(stem: &str) -> Self {
        Self {
            stem: stem.to_owned(),
            suffix: None,
            is_obsolete: false,
            tail: Some(Tail::default()),
            is_dirty: false,
            is_new: true,
            failed_sync: None,
            counted: 0,
            span: None,
        }
    }

    /// A file that an earlier process has left, perhaps unsynced.
    pub(super) fn found(stem: &str, suffix: &'static str, is_obsolete: bool) -> Self {
        let tail = is_obsolete.then(Tail::default);
        Self { suffix: Some(suffix), is_obsolete, tail, is_dirty: !is_obsolete, ..Self::new(stem) }
    }

    pub(super) fn stem(&self) -> &str {
        &self.stem
    }

    pub(super) fn log(&self) -> String {
        format!("{}.log", self.stem)
    }

    pub(super) fn path(&self) -> String {
        format!("{}{}", self.stem, self.suffix.unwrap_or(SUFFIX))
    }

    fn marker(&self) -> String {
        format!("{}{MARKER_SUFFIX}", self.stem)
    }

    pub(super) fn has_file(&self) -> bool {
        self.suffix.is_some()
    }

    pub(super) fn is_obsolete(&self) -> bool {
        self.is_obsolete
    }

    pub(super) fn knows_tail(&self) -> bool {
        self.tail.is_some()
    }

    pub(super) fn tail(&mut self, files: &dyn Disk) -> DiskResult<Tail> {
        if let Some(tail) = self.tail {
            return Ok(tail);
        }
        let mut end = match files.size(&self.path()) {
            Err(error) if error.is_missing() => 0,
            bytes => bytes? / BYTES as u64,
        };
        let mut tail = Tail::default();
        while end > 0 && tail.last.is_none() {
            let start = end.saturating_sub(PAGE);
            if let Some((at, last)) = self.read(files, start..end)?.pop() {
                tail = Tail { count: at + 1, last: Some(last) };
            }
            end = start;
        }
        Ok(*self.tail.insert(tail))
    }

    /// The valid ones of these records, with their numbers.
    pub(super) fn read(&self, files: &dyn Disk, records: Range<u64>) -> DiskResult<Vec<(u64, Reference)>> {
        let bytes = files.read(&self.path(), records.start * BYTES as u64, records.clone().count() * BYTES)?;
        Ok(records.zip(bytes.chunks(BYTES)).filter_map(|(at, one)| Some((at, Reference::decode(one)?))).collect())
    }

    /// The number after the last valid record that `is_before`, which must hold for a prefix of them.
    pub(super) fn search(&mut self, files: &dyn Disk, is_before: impl Fn(&Reference) -> bool) -> DiskResult<u64> {
        let tail = self.tail(files)?;
        if tail.last.as_ref().is_none_or(&is_before) {
            return Ok(tail.count);
        }
        let (mut low, mut high) = (0, tail.count);
        while low < high {
            let middle = low.midpoint(high);
            let mut valid =
                (middle..high).filter_map(|at| self.read(files, at..at + 1).map(|mut one| one.pop()).transpose());
            match valid.next().transpose()? {
                Some((at, reference)) if is_before(&reference) => low = at + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// The valid records from a number on, as long as they are `wanted`.
    pub(super) fn take_while(
        &mut self,
        files: &dyn Disk,
        from: u64,
        mut wanted: impl FnMut(&Reference) -> bool,
    ) -> DiskResult<Vec<(u64, Reference)>> {
        let (count, mut found) = (self.tail(files)?.count, Vec::new());
        for start in (from..count).step_by(PAGE as usize) {
            for record in self.read(files, start..count.min(start + PAGE))? {
                if !wanted(&record.1) {
                    return Ok(found);
                }
                found.push(record);
            }
        }
        Ok(found)
    }

    /// Appends references behind the tail. After an error, any prefix of them may be there.
    pub(super) fn append(&mut self, files: &dyn Disk, references: &[Reference]) -> DiskResult<()> {
        let Tail { count, last } = self.tail(files)?;
        if count == 0 {
            files.write(&self.log(), 0, &[])?;
        }
        let mut records = BytesMut::with_capacity(references.len() * BYTES);
        references.iter().for_each(|reference| reference.encode(&mut records));
        (self.suffix, self.tail, self.is_dirty) = (Some(SUFFIX), None, true);
        files.write(&self.path(), count * BYTES as u64, &[records.freeze()])?;
        self.tail = Some(Tail { count: count + references.len() as u64, last: references.last().copied().or(last) });
        Ok(())
    }

    /// Durably drops the records from this number on.
    pub(super) fn truncate(&mut self, files: &dyn Disk, count: u64) -> DiskResult<()> {
        if files.size(&self.marker()).is_ok_and(|sealed_count| sealed_count > count) {
            files.truncate(&self.marker(), 0)?;
            files.sync(&self.marker())?;
        }
        (self.tail, self.is_dirty) = (None, true);
        files.truncate(&self.path(), count * BYTES as u64)?;
        self.sync(files)
    }

    /// Makes the references and their file's name durable. Fails if any sync of them or of the log has failed.
    pub(super) fn sync(&mut self, files: &dyn Disk) -> DiskResult<()> {
        // A failed append may have created no file. An empty one may have been truncated.
        if self.is_dirty && (self.tail(files)?.count > 0 || !files.size(&self.path()).is_err_and(|e| e.is_missing())) {
            self.note_sync(files.sync(&self.path()))?;
            if self.is_new {
                self.note_sync(files.sync_directory(parent(&self.stem)))?;
                // The references are durable without it, so a full disk must not fail their sync.
                drop(files.write(&self.marker(), 0, &[]));
            }
            (self.is_dirty, self.is_new) = (false, false);
        }
        self.failed_sync.clone().map_or(Ok(()), Err)
    }

    /// Records the number of references in the marker, if all are durable. Recovery does not scan a sealed log.
    pub(super) fn note_seal(&mut self, files: &dyn Disk) -> DiskResult<()> {
        if self.has_file() && !self.is_unsettled() && !self.is_dirty && self.failed_sync.is_none() {
            let count = self.tail(files)?.count;
            // The seal is valid without it, so a full disk must not fail the seal.
            drop(files.truncate(&self.marker(), count));
        }
        Ok(())
    }

    /// Syncs the log's own bytes, and then the references.
    pub(super) fn sync_with_log(&mut self, files: &dyn Disk) -> DiskResult<()> {
        self.note_sync(files.sync(&self.log()))?;
        self.sync(files)
    }

    pub(super) fn note_sync(&mut self, result: DiskResult<()>) -> DiskResult<()> {
        result.inspect_err(|error| {
            if error.is_sync() {
                self.failed_sync = Some(error.clone());
            }
        })
    }

    /// See [`Disk::forget_cached`].
    pub(super) fn forget_cached(&mut self, files: &dyn Disk) -> DiskResult<()> {
        self.tail = None;
        self.note_sync(unless_missing(files.forget_cached(&self.path())))?;
        self.sync(files)
    }

    /// Ties the references to the existence of `<base>.log.new`.
    pub(super) fn begin_swap(&mut self, files: &dyn Disk) -> DiskResult<()> {
        self.rename(files, SWAP_SUFFIX)
    }

    /// Declares the file obsolete. The log is gone or replaced, though perhaps not durably.
    pub(super) fn abandon(&mut self) {
        (self.is_obsolete, self.tail, self.is_dirty) = (true, Some(Tail::default()), false);
    }

    /// Whether the file has to be [settled](Self::settle) before the log or its replacement changes.
    pub(super) fn is_unsettled(&self) -> bool {
        self.is_obsolete || self.suffix == Some(SWAP_SUFFIX)
    }

    /// Durably removes an obsolete file, or undoes the start of a swap.
    pub(super) fn settle(&mut self, files: &dyn Disk) -> DiskResult<()> {
        if !self.is_obsolete {
            return self.rename(files, SUFFIX);
        }
        // Neither the log nor the marker must return without the references, nor these beside a new log.
        unless_missing(files.remove(&self.marker()))?;
        files.sync_directory(parent(&self.stem))?;
        unless_missing(files.remove(&self.path()))?;
        files.sync_directory(parent(&self.stem))?;
        *self = Self::new(&self.stem);
        Ok(())
    }

    fn rename(&mut self, files: &dyn Disk, suffix: &'static str) -> DiskResult<()> {
        let to = format!("{}{suffix}", self.stem);
        let renamed = unless_missing(files.rename(&self.path(), &to));
        // A failed rename may have taken effect.
        if renamed.is_ok() || files.size(&to).is_ok() {
            (self.suffix, self.is_dirty, self.is_new) = (Some(suffix), true, true);
        }
        self.note_sync(renamed.and_then(|()| files.sync_directory(parent(&to))))
    }
}
