//! The writer: collects and numbers records, plans writes, and preallocates files. It is pure: the caller
//! supplies the time and the results of its plans.
//!
//! It confirms only the records of the finished write, never ones appended since. A failed write or sync poisons it
//! permanently: the kernel may have dropped the bytes, so a later success would prove nothing.

mod invariants;
mod large;
mod preallocation;
mod unsynced;

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_wire::{GroupId, MonoTime};
use rustc_hash::FxHashMap;

use self::large::LargeFiles;
use self::unsynced::{Dirty, InFlight};
use super::express::Express;
use super::files::{Files, Purpose};
use super::format::{self, BLOCK_BYTES, FLAG_END, FLAG_MARK, FileHeader, WRITE_HEADER_BYTES, WriteHeader};
use super::layout::{DueRecord, Layout, Pending, lay_out, with_ends};
use super::outcome::{AppendRefused, JournalCounters, Poison};
use super::recovery::{Current, Free};
use super::zero_fill::ZeroFill;
use super::{Draft, JournalConfig, JournalKind, JournalWrite, OpenFile, Position, Sequence};
use crate::disk::{DiskResult, FileOp};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    No,
    Requested,
    Done,
}

/// A journal's writing side. Lives on its shard, for as long as the process.
#[derive(Debug)]
pub struct JournalWriter {
    config: JournalConfig,
    salt: u32,
    epoch: u64,
    pub(super) files: Files,
    /// Each group's last counter, and a sequence that is durable only when that record is.
    counters_by_group: FxHashMap<GroupId, (u64, u64)>,
    /// Copies small records beside bulk writes.
    pub express: Express,
    /// A write takes no further record once it has this size.
    pub target_bytes: usize,
    /// The next record's sequence.
    next: u64,
    /// Everything up to here is in finished writes.
    pub(super) written: u64,
    /// Everything up to here is durable.
    synced: u64,
    pub(super) pending: VecDeque<Pending>,
    pub(super) pending_bytes: usize,
    pub(super) file: Option<Current>,
    /// An earlier incarnation's file to continue in if the disk has no space for a new one.
    last_file: Option<Current>,
    next_file: u64,
    free: Option<Free>,
    /// Recycled files, used once the prepared one is taken.
    spares: Vec<Free>,
    /// The file that is being recycled, under its new name.
    recycling: Option<Free>,
    /// Whether the last attempt to recycle a file failed.
    recycling_failed: bool,
    next_free: u64,
    large: LargeFiles,
    /// The current file [ends early](Self::roll), once the next one is ready.
    is_rolling: bool,
    /// The next file while a file worker has it.
    preparing: Option<Free>,
    /// Set while the next file may get more zeros.
    zero_fill: Option<ZeroFill>,
    /// When to retry after the next file could not be created.
    retry_prepare_at: Option<MonoTime>,
    /// What the last failed attempt has lacked.
    shortage: Option<&'static str>,
    /// Oldest first.
    pub(super) in_flight: VecDeque<InFlight>,
    dirty: VecDeque<Dirty>,
    /// The last record and the declaration that the in-flight sync covers.
    syncing: Option<(u64, u64)>,
    mark_at: Option<MonoTime>,
    ending: Ending,
    poison: Option<Poison>,
    counters: JournalCounters,
    /// The latest time supplied by the caller.
    clock: MonoTime,
}

impl JournalWriter {
    /// Creates a writer that continues where recovery ended.
    ///
    /// # Panics
    /// If the configuration is not valid; recovery has checked it before.
    pub fn new(config: JournalConfig, position: Position) -> Self {
        config.validate().expect("recovery validates the same configuration");
        let recovered = position.next_sequence - 1;
        let pending = VecDeque::from_iter(position.rescued.into_iter().map(Pending::rescued));
        let last = recovered + pending.len() as u64;
        Self {
            express: Express::new(&config, position.epoch, recovered, last.max(recovered + 1)),
            target_bytes: usize::MAX,
            salt: format::salt(&config.identity, config.kind),
            files: Files::new(&config, position.files, position.needed, position.gap_in),
            config,
            epoch: position.epoch,
            counters_by_group: position.counters.into_iter().map(|(group, counter)| (group, (counter, last))).collect(),
            next: last + 1,
            written: recovered,
            synced: recovered,
            pending_bytes: pending.iter().map(Pending::bytes).sum(),
            pending,
            file: position.current,
            last_file: position.last,
            next_file: position.next_file,
            free: position.free,
            spares: Vec::new(),
            recycling: None,
            recycling_failed: false,
            next_free: position.next_free,
            large: LargeFiles::default(),
            is_rolling: false,
            preparing: None,
            zero_fill: None,
            retry_prepare_at: None,
            shortage: None,
            in_flight: VecDeque::new(),
            dirty: VecDeque::new(),
            syncing: None,
            mark_at: None,
            ending: Ending::No,
            poison: None,
            counters: JournalCounters::default(),
            clock: MonoTime::default(),
        }
    }

    /// Queues a record for the next write and returns its sequence. Callers bound the queue by watching
    /// [`Self::pending_bytes`].
    pub fn append(&mut self, draft: Draft) -> Result<Sequence, AppendRefused> {
        if let Some(poison) = &self.poison {
            return Err(AppendRefused::Poisoned(poison.clone()));
        }
        if self.ending != Ending::No {
            return Err(AppendRefused::Ending);
        }
        let bytes = draft.body.iter().map(Bytes::len).fold(0, usize::saturating_add);
        let limit = JournalConfig::BODY_BYTES_MAX;
        let body_bytes = match u32::try_from(bytes) {
            Ok(fits) if bytes <= limit => fits,
            _ => return Err(AppendRefused::TooLarge { bytes, limit }),
        };
        let (counter, previous) = self.counters_by_group.entry(draft.group).or_default();
        *counter += 1;
        let sequence = self.next;
        self.next += 1;
        let pending = Pending::new(draft, body_bytes, sequence, *counter);
        self.express.appended(&pending, std::mem::replace(previous, sequence), self.clock);
        self.pending_bytes += pending.bytes();
        self.pending.push_back(pending);
        Ok(Sequence(sequence))
    }

    /// The largest record body that fits an ordinary write.
    pub fn max_body_bytes(&self) -> usize {
        self.config.max_body_bytes()
    }

    /// Bytes of the records that no write has taken yet, headers included.
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Takes note of the time, and returns whether there may be anything to write.
    #[inline]
    pub fn has_work(&mut self, now: MonoTime) -> bool {
        self.clock = self.clock.max(now);
        !self.pending.is_empty()
            || self.ending != Ending::No
            || self.mark_at.is_some_and(|at| at <= self.clock)
            || self.files.has_undeclared()
    }

    /// The next write, if one is due, none is in flight, and a file is available.
    pub fn start_write(&mut self, now: MonoTime) -> Option<JournalWrite> {
        if !self.has_work(now) || !self.can_write() {
            return None;
        }
        let (count, length) = self.due_records();
        let all = count == self.pending.len();
        let end = all && self.ending == Ending::Requested && self.synced == self.written;
        let mark = all && (self.mark_due().is_some_and(|at| at <= self.clock) || self.files.has_undeclared());
        if length > self.write_capacity() || (count == 0 && !end && !mark) {
            return None;
        }
        // A roll's small file cannot take a large record.
        let rolls = self.is_roll_due() && self.large_write_bytes().is_none();
        let open = if self.fits(length) && !rolls { None } else { Some(self.open_file()?) };
        Some(self.plan(count, end, open))
    }

    /// A further write beside those in flight, if it [can overlap](Self::can_overlap) them and fits their file. It does
    /// not declare them synced, so recovery takes it for part of a torn tail if one of them is missing.
    pub fn start_overlapping_write(&mut self) -> Option<JournalWrite> {
        let (count, length) = self.due_records();
        (self.can_overlap() && count > 0 && self.fits(length)).then(|| self.plan(count, false, None))
    }

    /// Whether writes are in flight, and each only appends durable records to a file that is already open.
    pub fn can_overlap(&self) -> bool {
        let is_plain = |write: &InFlight| write.sync && write.records > 0 && !write.opened && !write.end;
        self.poison.is_none() && self.in_flight.front().is_some_and(is_plain)
    }

    /// Whether a write can start alone, provided that a file is available.
    pub(super) fn can_write(&self) -> bool {
        self.in_flight.is_empty() && self.poison.is_none() && self.ending != Ending::Done
    }

    /// When a mark is due. A mark never opens a reserve file.
    #[inline]
    fn mark_due(&self) -> Option<MonoTime> {
        self.mark_at
            .filter(|_| self.fits(BLOCK_BYTES) || self.files.left_for(Purpose::Publish).is_some_and(|files| files > 0))
    }

    /// How many records the next write takes, and its bytes with header and padding.
    pub(super) fn due_records(&self) -> (usize, usize) {
        let capacity = self.write_capacity();
        let mut length = WRITE_HEADER_BYTES;
        let mut count = 0;
        for record in &self.pending {
            if length + record.bytes() > capacity || (count > 0 && length >= self.target_bytes) {
                break;
            }
            length += record.bytes();
            count += 1;
        }
        (count, length.next_multiple_of(BLOCK_BYTES))
    }

    /// The records of the next write, which may overlap others, each with the offset of its body's end in that write.
    pub fn due_with_ends(&self) -> impl Iterator<Item = (DueRecord<'_>, u64)> {
        with_ends(self.pending.iter().take(self.due_records().0))
    }

    /// The largest write that can start. Without a prepared file, that is the rest of the current one.
    pub(super) fn write_capacity(&self) -> usize {
        if let Some(bytes) = self.large_write_bytes() {
            return if self.lacks_large_file() { 0 } else { bytes };
        }
        let max = self.config.max_write_bytes as usize;
        match &self.file {
            _ if self.free.is_some() => max,
            Some(file) => max.min(file.left() as usize),
            None => 0,
        }
    }

    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.file.as_ref().is_some_and(|file| bytes as u64 <= file.left())
    }

    /// Turns the prepared file into the current one, if there is one.
    fn open_file(&mut self) -> Option<OpenFile> {
        let Free { path: free, reused, bytes } = self.free.take()?;
        self.large.expected_bytes = self.large_file_bytes();
        self.zero_fill = None;
        let header = FileHeader {
            kind: self.config.kind,
            identity: self.config.identity,
            file_sequence: self.next_file,
            first_sequence: self.written + 1,
            epoch: self.epoch,
            file_bytes: bytes,
            synced: self.synced,
            oldest_file: self.files.declare(),
            reused,
        };
        let header_bytes = header.encode();
        let (_, chain) = FileHeader::decode(&header_bytes).expect("a freshly encoded header decodes");
        let path = self.config.path(&format::file_name(header.file_sequence, header.first_sequence));
        self.files.opened(self.next_file, path.clone(), self.written, bytes);
        let (sequence, epoch) = (self.next_file, self.epoch);
        self.file = Some(Current { sequence, path, epoch, bytes, offset: BLOCK_BYTES as u64, chain });
        self.last_file = None;
        self.next_file += 1;
        self.end_roll();
        Some(OpenFile { free, header: header_bytes.into() })
    }

    fn plan(&mut self, count: usize, end: bool, open: Option<OpenFile>) -> JournalWrite {
        // No write may follow an end mark, and on a full disk the next incarnation may have to continue in this file.
        let end_flag = if end && !self.is_full() { FLAG_END } else { 0 };
        let file = self.file.as_mut().expect("a write is planned only with an open file");
        let records = &mut self.pending.make_contiguous()[..count];
        self.pending_bytes -= records.iter().map(Pending::bytes).sum::<usize>();
        self.express.planned(records);
        let planned = self.in_flight.back().map_or(self.written, |newest| newest.last);
        let header = WriteHeader {
            file_sequence: file.sequence,
            epoch: file.epoch,
            first_sequence: planned + 1,
            synced: self.synced,
            oldest_file: self.files.declare(),
            length: 0,
            count: 0,
            chain: file.chain,
            flags: if count == 0 { FLAG_MARK } else { 0 } | end_flag,
            block: (file.offset / BLOCK_BYTES as u64) as u32,
        };
        let Layout { pieces, bytes, chain } = lay_out(header, self.salt, records);
        if count == self.pending.len() {
            self.pending.clear();
        } else {
            self.pending.drain(..count);
        }
        let offset = file.offset;
        assert!(bytes as u64 <= file.left(), "a write of {bytes} bytes fits its file: {file:?}");
        file.offset += bytes as u64;
        file.chain = chain;
        let last = planned + count as u64;
        self.files.grew(last);
        let sync = self.config.kind == JournalKind::Synced || end;
        self.mark_at = None;
        self.in_flight.push_back(InFlight {
            path: file.path.clone(),
            last,
            records: count as u64,
            bytes: bytes as u64,
            opened: open.is_some(),
            sync,
            end,
            declares: header.oldest_file,
        });
        let path = file.path.clone();
        JournalWrite { kind: self.config.kind, path, open, offset, pieces, bytes, sync, last: Sequence(last) }
    }

    /// Completes the oldest write. Returns the last record that is now durable (synced journal) or in the page cache
    /// (buffered journal). An error poisons the journal.
    ///
    /// # Panics
    /// If no write is in flight.
    pub fn finished(&mut self, result: DiskResult<()>, now: MonoTime) -> Result<Sequence, Poison> {
        self.clock = self.clock.max(now);
        let write = self.in_flight.pop_front().expect("a write that was started is finished once");
        self.check(result)?;
        self.counters.writes += 1;
        self.counters.records += write.records;
        self.counters.bytes += write.bytes;
        self.counters.files += u64::from(write.opened);
        self.written = write.last;
        // Both journals sync a new file's header before writing after it. Its declaration holds only if all earlier
        // writes are durable: recovery removes the files after a torn tail, with their declarations.
        if write.sync || (write.opened && self.dirty.is_empty()) {
            self.files.declared(write.declares);
        }
        if write.sync {
            self.counters.syncs += 1;
            self.synced = write.last;
            self.express.synced(write.last, self.clock);
        } else if write.records > 0 || self.files.is_unproven(write.declares) {
            self.note_dirty(Dirty { path: write.path, last: write.last, declares: write.declares });
        }
        if write.end {
            self.ending = Ending::Done;
        } else if write.sync && write.records > 0 {
            self.mark_at = Some(self.clock.plus_ms(self.config.mark_after_ms));
        }
        Ok(Sequence(write.last))
    }

    fn note_dirty(&mut self, dirty: Dirty) {
        match self.dirty.back_mut() {
            Some(newest) if newest.path == dirty.path => *newest = dirty,
            _ => self.dirty.push_back(dirty),
        }
    }

    /// Whether the next file could not be created for lack of space, memory or descriptors. The rest of the current
    /// file remains available for records that free space.
    pub fn is_full(&self) -> bool {
        self.retry_prepare_at.is_some()
    }

    /// The resource that it lacks while it [is full](Self::is_full).
    pub fn shortage(&self) -> Option<&'static str> {
        self.shortage.filter(|_| self.is_full())
    }

    /// How many more bytes of records may be appended for this purpose; `None` at the limit. On a full disk the rest of
    /// the current file is the reserve: its first half is for changes, a further quarter for deletions and carrying,
    /// and the remainder for reclamation.
    pub fn capacity_for(&self, purpose: Purpose) -> Option<u64> {
        let header = WRITE_HEADER_BYTES as u64;
        let (file_bytes, left) =
            self.file.as_ref().map_or((0, 0), |file| (file.bytes, file.left().saturating_sub(header)));
        if self.is_full() {
            // A file that was sized for a large record has the reserve of an ordinary one.
            let file_bytes = file_bytes.min(self.config.file_bytes);
            let spared = match purpose {
                Purpose::Publish => return None,
                Purpose::Change => file_bytes / 2,
                Purpose::Deletion | Purpose::Carrying => file_bytes / 4,
            };
            return left.checked_sub(spared + self.pending_bytes as u64).filter(|capacity| *capacity > 0);
        }
        let files = self.files.left_for(purpose)? as u64;
        // A small first file is not counted.
        let is_small = files > 0 && self.awaits_small_file();
        let files = files - u64::from(is_small);
        // A file wastes less than one maximum write at its end. It also holds at least one write, and two consecutive
        // writes together exceed a maximum one.
        let max_write = u64::from(self.config.max_write_bytes);
        let in_a_file = (self.config.file_bytes - BLOCK_BYTES as u64 - max_write).max(max_write / 2);
        let spared = if purpose == Purpose::Carrying { self.config.file_bytes / 4 } else { 0 };
        // One that is left from a full disk is. Under the lowest limit, nothing else could fill it and start a reclamation.
        let in_small_file = if is_small && self.file.is_some() { max_write / 2 } else { 0 };
        (left + in_small_file + files * in_a_file)
            .checked_sub(spared + self.pending_bytes as u64)
            .filter(|capacity| *capacity > 0)
    }

    /// Adds this many bytes to the configured limit. With 0, the limit falls back as files are reclaimed.
    pub fn extend_limit(&mut self, bytes: u64) {
        self.files.extend(bytes);
    }

    /// Whether bytes are [added to the limit](Self::extend_limit).
    pub fn is_extended(&self) -> bool {
        self.files.is_extended()
    }

    /// The limit in effect, in whole files.
    pub fn limit_bytes(&self) -> u64 {
        self.files.limit_bytes()
    }

    /// Whether no publish may use another file.
    #[inline]
    pub fn is_at_limit(&self) -> bool {
        self.files.left_for(Purpose::Publish).is_none_or(|files| files == 0)
            && self.capacity_for(Purpose::Publish).is_none()
    }

    /// The remaining bytes of the current file; 0 without one.
    #[cfg(test)]
    pub(super) fn space_in_file(&self) -> u64 {
        self.file.as_ref().map_or(0, Current::left)
    }

    /// Whether old files should be reclaimed: from half of the limit on.
    #[inline]
    pub fn needs_reclaim(&self) -> bool {
        self.poison.is_none() && self.files.needs_reclaim()
    }

    /// The last record of the next file to reclaim.
    pub fn oldest_file_end(&self) -> Option<Sequence> {
        self.files.oldest_file_end().map(Sequence)
    }

    /// Announces a [release](Self::release) that waits for the pending records, which may then use files beyond the limit.
    pub fn announce_release(&mut self, floor: Sequence) {
        self.files.announce_release(floor.0);
    }

    /// Releases the records before `floor`. Files that hold only such records are reclaimed once a write has declared
    /// that.
    pub fn release(&mut self, floor: Sequence) {
        self.files.release(floor.0);
    }

    /// How many files hold the journal.
    pub fn files(&self) -> usize {
        self.files.len()
    }

    /// The size of the files that a restart would read.
    pub fn needed_bytes(&self) -> u64 {
        self.files.needed_bytes()
    }

    /// The same, up to the end of the last write.
    pub fn replay_bytes(&self) -> u64 {
        self.files.needed_bytes() - self.file.as_ref().map_or(0, Current::left)
    }

    /// The number of the file that is written, or will be.
    pub fn current_file(&self) -> u64 {
        self.file.as_ref().map_or(self.next_file, |file| file.sequence)
    }

    /// Whether this incarnation has opened the file that is written. An earlier one may have shared its own.
    pub fn owns_current_file(&self) -> bool {
        self.file.as_ref().is_some_and(|file| file.epoch == self.epoch)
    }

    /// The number that the next record gets.
    pub fn next_sequence(&self) -> Sequence {
        Sequence(self.next)
    }

    /// Why the journal stopped, if it did.
    pub fn poison(&self) -> Option<&Poison> {
        self.poison.as_ref()
    }

    /// When to call [`Self::start_write`] or [`Self::prepare`] again in the absence of appends and completions.
    #[inline]
    pub fn next_deadline(&self) -> Option<MonoTime> {
        if self.poison.is_some() || self.ending == Ending::Done {
            return None;
        }
        // No mark is due while records wait for a file, and a timer would not unblock them.
        let can_mark = || self.in_flight.is_empty() && self.pending.is_empty() && self.write_capacity() >= BLOCK_BYTES;
        let mark = self.mark_due().filter(|_| can_mark());
        let retry = self.retry_prepare_at.filter(|_| self.preparing.is_none() && self.may_prepare());
        MonoTime::earliest([mark, retry, self.files.deadline()])
    }

    /// Starts a graceful shutdown: appends are rejected, and the write that drains the journal carries the end mark. A
    /// buffered journal writes the mark only after its earlier writes are synced.
    pub fn end(&mut self) {
        if self.ending == Ending::No {
            self.ending = Ending::Requested;
        }
    }

    /// Whether the final write is durable.
    pub fn is_ended(&self) -> bool {
        self.ending == Ending::Done
    }

    /// Whether there are unsynced writes.
    pub fn needs_sync(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Plans a sync of the oldest dirty file. One at a time, and only for buffered journals.
    pub fn start_sync(&mut self, now: MonoTime) -> Option<FileOp> {
        self.clock = self.clock.max(now);
        if self.syncing.is_some() || self.poison.is_some() {
            return None;
        }
        let oldest = self.dirty.front()?;
        self.syncing = Some((oldest.last, oldest.declares));
        Some(FileOp::Sync { path: oldest.path.clone() })
    }

    /// Completes the in-flight sync. Returns the last durable record, which excludes writes since the sync started.
    ///
    /// # Panics
    /// If no sync is in flight.
    pub fn synced(&mut self, result: DiskResult<()>, now: MonoTime) -> Result<Sequence, Poison> {
        self.clock = self.clock.max(now);
        let (covered, declares) = self.syncing.take().expect("a sync that was started is reported once");
        self.check(result)?;
        self.files.declared(declares);
        self.counters.syncs += 1;
        self.synced = self.synced.max(covered);
        if self.dirty.front().is_some_and(|oldest| oldest.last <= covered && oldest.declares <= declares) {
            self.dirty.pop_front();
        }
        self.mark_at = Some(self.clock.plus_ms(self.config.mark_after_ms));
        Ok(Sequence(self.synced))
    }

    /// The last record that is in the page cache or durable.
    pub fn written_sequence(&self) -> Sequence {
        Sequence(self.written)
    }

    /// The last durable record.
    pub fn synced_sequence(&self) -> Sequence {
        Sequence(self.synced)
    }

    /// The counters since startup.
    pub fn counters(&self) -> JournalCounters {
        self.counters
    }

    /// Poisons the journal on the first failure, after which every result is an error.
    fn check(&mut self, result: DiskResult<()>) -> Result<(), Poison> {
        if let (Err(error), None) = (result, &self.poison) {
            self.poison = Some(error.into());
        }
        self.poison.clone().map_or(Ok(()), Err)
    }
}
