//! The operations of [`Disk`] on logs with references. Those on other files pass through.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;

use super::index::{Index, Usage, list};
use super::reference::Reference;
use super::table::{MARKER_SUFFIX, SUFFIX, SWAP_SUFFIX, Table};
use super::versions::VersionedTable;
use super::{
    Collection, DIRECTORY, JournalFile, MissingFile, Overlaid, PARTITIONS_DIRECTORY, Report, SharedFiles, Source, lock,
};
use crate::disk::{Disk, DiskError, DiskResult, Entry, parent, unless_missing};

/// How many records are read together to count them.
pub(super) const COUNTED_RECORDS: u64 = 8192;

/// A data directory's files, together with what is known about their references.
#[derive(Clone, Copy)]
pub struct Overlay<'a> {
    pub(super) files: &'a dyn Disk,
    pub(super) shared: &'a SharedFiles,
}

impl Overlay<'_> {
    pub(super) fn index<T>(self, act: impl FnOnce(&mut Index) -> T) -> DiskResult<T> {
        let mut guard = self.shared.index.write().unwrap_or_else(PoisonError::into_inner);
        let index = match &mut *guard {
            Some(index) => index,
            none => none.insert(Index::load(self.files)?),
        };
        Ok(act(index))
    }

    /// Like [`Self::index`], but the file workers of all shards can do it at once.
    pub(super) fn look_up<T>(self, read: impl Fn(&Index) -> T) -> DiskResult<T> {
        let found = self.shared.index.read().unwrap_or_else(PoisonError::into_inner).as_ref().map(&read);
        found.map_or_else(|| self.index(|index| read(index)), Ok)
    }

    /// Fails unless the directory's tables are known.
    pub(super) fn require_listed(self, directory: &str) -> DiskResult<()> {
        if self.look_up(|index| index.unlisted.contains(directory))? {
            let entries = list(self.files, directory)?;
            self.index(|index| index.listed(directory, &entries))?;
        }
        Ok(())
    }

    /// The table of a log. `None` for one without references, and for any other file.
    pub(super) fn table(self, path: &str) -> DiskResult<Option<Arc<VersionedTable>>> {
        let Some(stem) = path.strip_suffix(".log") else { return Ok(None) };
        self.require_listed(parent(path))?;
        self.look_up(|index| index.tables.get(stem).cloned())
    }

    /// Prepares a change of a log or of its replacement.
    fn settle(self, path: &str) -> DiskResult<()> {
        let log = path.strip_suffix(".new").unwrap_or(path);
        let Some(table) = self.table(log)? else { return Ok(()) };
        let table = &mut *table.extend();
        if log == path { self.settle_for_change(table) } else { self.settle_table(table) }
    }

    /// Only a log that recovery has found complete is changed, so it does not need references that were lost.
    fn settle_for_change(self, table: &mut Table) -> DiskResult<()> {
        if self.index(|index| index.lost.remove(table.stem()))? && table.tail(self.files)?.count == 0 {
            table.abandon();
        }
        self.settle_table(table)
    }

    /// Until an obsolete file is durably gone, its references keep their shared files.
    pub(super) fn settle_table(self, table: &mut Table) -> DiskResult<()> {
        if table.is_unsettled() { table.settle(self.files) } else { Ok(()) }
    }

    /// Stops counting a table's records, before they change. The collector counts those that remain.
    fn uncount(self, table: &mut Table) -> DiskResult<()> {
        let mut live_bytes = BTreeMap::new();
        for start in (0..table.counted).step_by(COUNTED_RECORDS as usize) {
            // Unreadable records must not block a removal. Their files only seem more live until the next start.
            let records = table.read(self.files, start..table.counted.min(start + COUNTED_RECORDS)).unwrap_or_default();
            records.iter().for_each(|(_, one)| *live_bytes.entry(one.file).or_default() += one.batch_bytes());
        }
        (table.counted, table.span) = (0, None);
        self.index(|index| {
            index.subtract(&live_bytes);
            index.unsurveyed.insert(table.stem().to_owned());
        })
    }

    /// Gives a journal file its second name. False: it cannot get new references.
    fn link(self, JournalFile { id, path }: &JournalFile) -> DiskResult<bool> {
        let linking = self.shared.linking(path);
        let _linking = lock(&linking);
        if let Some(is_closed) = self.look_up(|index| index.files.get(id).map(|usage| usage.is_closed))? {
            return Ok(!is_closed);
        }
        if !self.index(|index| index.has_directory)? && self.files.begin_sharing().is_err() {
            return Ok(false);
        }
        self.index(|index| index.has_directory = true)?;
        let is_linked = self.files.link(path, &id.path()).is_ok();
        let Ok(bytes) = self.files.size(&id.path()) else { return Ok(false) };
        let is_closed = !is_linked || self.files.sync_directory(DIRECTORY).is_err();
        let journal = (!is_closed).then(|| parent(path).into());
        self.index(|index| index.files.insert(*id, Usage { bytes, is_closed, journal, ..Usage::default() }))?;
        Ok(!is_closed)
    }

    /// Appends references for these frames. False: they have to be written instead.
    fn share(self, stem: &str, offset: u64, pieces: &[Bytes], sources: &[Source]) -> DiskResult<bool> {
        assert_eq!(pieces.len(), 2 * sources.len(), "each frame has a header, a batch and a source");
        let new = || Arc::new(VersionedTable::new(Table::new(stem)));
        // The collector finds the table from now on, and waits for its lock.
        let table = self.index(|index| {
            index.orphans.remove(stem);
            index.tables.entry(stem.to_owned()).or_insert_with(new).clone()
        })?;
        let table = &mut *table.extend();
        self.settle_for_change(table)?;
        let (tail, mut position, mut references) = (table.tail(self.files)?, offset, Vec::new());
        // A failed attempt has left some of them.
        if tail.last.is_some_and(|last| last.end() > offset) {
            return Ok(false);
        }
        for (frame, Source { file, offset }) in pieces.chunks(2).zip(sources) {
            let header = frame[0][..].try_into().expect("a frame starts with its header");
            let bytes = (frame[0].len() + frame[1].len()) as u64;
            references.push(Reference { file: file.id, offset: *offset, position, bytes, header });
            position += bytes;
        }
        if !tail.last.iter().chain(&references).is_sorted_by_key(|one| one.file) {
            return Ok(false);
        }
        for run in sources.chunk_by(|one, next| one.file == next.file) {
            if !self.link(&run[0].file)? {
                return Ok(false);
            }
        }
        let appended = table.append(self.files, &references);
        self.index(|index| match appended {
            Ok(()) if table.counted == tail.count => {
                index.count(table, tail.count + references.len() as u64, references.iter());
            }
            _ => _ = index.unsurveyed.insert(stem.to_owned()),
        })?;
        appended.map(|()| true)
    }

    /// Durably copies all of a log's shared frames into it, and drops its references. Fails if a frame is missing.
    pub fn unshare(self, path: &str) -> DiskResult<()> {
        let Some(table) = self.table(path)? else { return Ok(()) };
        let table = &mut *table.rewrite();
        self.settle_table(table)?;
        if !table.has_file() {
            return Ok(());
        }
        let mut from = 0;
        while let Some((last, _)) = self.copy_to_log(table, from, |_| true)? {
            from = last + 1;
        }
        table.sync_with_log(self.files)?;
        if let Some(missing) = self.missing_of(table)?.first() {
            return Err(missing.refusal());
        }
        self.uncount(table)?;
        table.abandon();
        table.settle(self.files)
    }

    fn size(self, path: &str, plain_bytes: u64) -> DiskResult<u64> {
        let Some(table) = self.table(path)? else { return Ok(plain_bytes) };
        let last = table.read(|table| table.tail(self.files))?.last;
        Ok(plain_bytes.max(last.map_or(0, |last| last.end())))
    }

    fn list(self, directory: &str) -> DiskResult<Vec<Entry>> {
        let mut entries = self.files.list(directory)?;
        if parent(directory) == PARTITIONS_DIRECTORY {
            self.require_listed(directory)?;
        }
        let count = entries.len();
        entries.retain(|entry| ![SUFFIX, SWAP_SUFFIX, MARKER_SUFFIX].iter().any(|end| entry.name.ends_with(end)));
        if entries.len() < count {
            for entry in entries.iter_mut().filter(|entry| !entry.is_directory) {
                entry.bytes = self.size(&format!("{directory}/{}", entry.name), entry.bytes)?;
            }
        }
        Ok(entries)
    }

    fn truncate(self, path: &str, bytes: u64) -> DiskResult<()> {
        let Some(table) = self.table(path)? else { return self.files.truncate(path, bytes) };
        let table = &mut *table.rewrite();
        self.settle_for_change(table)?;
        let kept = table.search(self.files, |reference| reference.end() <= bytes)?;
        if kept < table.tail(self.files)?.count {
            self.uncount(table)?;
            table.truncate(self.files, kept)?;
        }
        self.files.truncate(path, bytes)
    }

    fn forget_cached(self, path: &str) -> DiskResult<()> {
        let Some(table) = self.table(path)? else { return self.files.forget_cached(path) };
        let table = &mut *table.rewrite();
        table.note_sync(self.files.forget_cached(path))?;
        if !table.has_file() || table.is_obsolete() {
            return Ok(());
        }
        self.uncount(table)?;
        table.forget_cached(self.files)
    }

    fn rename(self, from: &str, to: &str) -> DiskResult<()> {
        if let Some(table) = to.strip_suffix(".index").map_or(Ok(None), |stem| self.table(&format!("{stem}.log")))? {
            table.extend().note_seal(self.files)?;
        }
        // A log that leaves its partition must be complete.
        self.unshare(from)?;
        let Some(table) = self.table(to)? else { return self.files.rename(from, to) };
        if from.strip_suffix(".new") != Some(to) {
            self.unshare(to)?;
            return self.files.rename(from, to);
        }
        let table = &mut *table.rewrite();
        self.settle_table(table)?;
        if table.has_file() {
            self.files.size(from)?;
            // Without its replacement's name, a crash would leave the log without its references.
            self.files.sync_directory(parent(from))?;
            table.begin_swap(self.files)?;
        }
        self.replace(table, from, |files| files.rename(from, to))
    }

    fn remove(self, path: &str) -> DiskResult<()> {
        self.settle(path)?;
        // An interrupted attempt may have undone a swap, but not durably.
        if path.strip_suffix(".new").map_or(Ok(None), |log| self.table(log))?.is_some() {
            self.files.sync_directory(parent(path))?;
        }
        let Some(table) = self.table(path)? else { return self.files.remove(path) };
        self.replace(&mut table.rewrite(), path, |files| files.remove(path))
    }

    /// Drops a table's references by an operation after which `path` is gone.
    fn replace(self, table: &mut Table, path: &str, act: impl FnOnce(&dyn Disk) -> DiskResult<()>) -> DiskResult<()> {
        self.uncount(table)?;
        let result = act(self.files);
        // A failed operation may have taken effect.
        if table.has_file() && (result.is_ok() || self.files.size(path).is_err_and(|error| error.is_missing())) {
            table.abandon();
            self.index(|index| index.lost.remove(table.stem()))?;
            // The log's next change, or the collector, repeats this.
            drop(table.settle(self.files));
        }
        result
    }

    fn remove_directory(self, path: &str) -> DiskResult<()> {
        for stem in self.index(|index| index.stems_in(path))? {
            let log = format!("{stem}.log");
            unless_missing(self.remove(&log))?;
            self.settle(&log)?;
        }
        let result = self.files.remove_directory(path);
        if result.as_ref().err().is_none_or(DiskError::is_missing) {
            self.index(|index| index.unlisted.remove(path))?;
        }
        result
    }

    fn recycle(self, from: &str, to: &str) -> DiskResult<()> {
        let linking = self.shared.linking(from);
        let _linking = lock(&linking);
        // Only the link count shows a second name that an operator has moved elsewhere.
        if self.files.links(from)? == 1 {
            return self.files.rename(from, to);
        }
        self.files.remove(from)?;
        self.files.sync_directory(parent(from))?;
        let message = "it is kept as a shared file".into();
        Err(DiskError { stage: "recycle", path: from.into(), errno: DiskError::ENOENT, message })
    }
}

impl<T: Overlaid> Disk for T {
    fn list(&self, directory: &str) -> DiskResult<Vec<Entry>> {
        self.overlay(|overlay| overlay.list(directory))
    }

    fn size(&self, path: &str) -> DiskResult<u64> {
        self.overlay(|overlay| overlay.size(path, overlay.files.size(path)?))
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> DiskResult<Bytes> {
        self.overlay(|overlay| overlay.read(path, offset, len, |files, path, at, len| files.read(path, at, len)))
    }

    fn reread(&self, path: &str, offset: u64, len: usize) -> DiskResult<Bytes> {
        self.overlay(|overlay| overlay.read(path, offset, len, |files, path, at, len| files.reread(path, at, len)))
    }

    fn yield_point(&self) {
        self.plain().yield_point();
    }

    /// A write over shared frames must have their bytes.
    fn write(&self, path: &str, offset: u64, pieces: &[Bytes]) -> DiskResult<()> {
        self.overlay(|overlay| overlay.settle(path))?;
        self.plain().write(path, offset, pieces)
    }

    fn share(&self, path: &str, offset: u64, pieces: &[Bytes], sources: &[Source]) -> DiskResult<()> {
        let stem = path.strip_suffix(".log").expect("only logs have references");
        let is_shared = self.overlay(|overlay| overlay.share(stem, offset, pieces, sources))?;
        if is_shared { Ok(()) } else { self.write(path, offset, pieces) }
    }

    fn collect(&self, collection: Collection) -> DiskResult<Report> {
        self.overlay(|overlay| overlay.collect(collection))
    }

    fn find_missing(&self, directory: &str) -> DiskResult<Vec<MissingFile>> {
        self.overlay(|overlay| overlay.find_missing(directory))
    }

    fn reserve(&self, path: &str, bytes: u64) -> DiskResult<()> {
        self.plain().reserve(path, bytes)
    }

    fn take_spare(&self, path: &str, bytes: u64) -> DiskResult<bool> {
        self.overlay(|overlay| super::spares::take(overlay, path, bytes))
    }

    fn fill_holes(&self, path: &str) -> DiskResult<()> {
        self.plain().fill_holes(path)
    }

    fn truncate(&self, path: &str, bytes: u64) -> DiskResult<()> {
        self.overlay(|overlay| overlay.truncate(path, bytes))
    }

    fn sync(&self, path: &str) -> DiskResult<()> {
        self.overlay(|overlay| match overlay.table(path)? {
            Some(table) => table.extend().sync_with_log(overlay.files),
            None => overlay.files.sync(path),
        })
    }

    fn forget_cached(&self, path: &str) -> DiskResult<()> {
        self.overlay(|overlay| overlay.forget_cached(path))
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        self.overlay(|overlay| overlay.rename(from, to))
    }

    fn recycle(&self, from: &str, to: &str) -> DiskResult<()> {
        self.overlay(|overlay| overlay.recycle(from, to))
    }

    fn remove(&self, path: &str) -> DiskResult<()> {
        self.overlay(|overlay| overlay.remove(path))
    }

    fn remove_directory(&self, path: &str) -> DiskResult<()> {
        self.overlay(|overlay| overlay.remove_directory(path))
    }

    fn create_directory(&self, path: &str) -> DiskResult<()> {
        self.plain().create_directory(path)
    }

    fn sync_directory(&self, path: &str) -> DiskResult<()> {
        self.plain().sync_directory(path)
    }
}
