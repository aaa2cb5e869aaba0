//! Follows the CRC chain through all files, and classifies each break as the end, a torn tail, or damage.
//!
//! One rule decides. A record that a later write or header declares synced was confirmed, so its absence is damage. Any
//! other record may be truncated, and `doubt` decides whether it can have been confirmed. A synced journal's writes
//! declare the records of the finished ones; a buffered journal's declare those that a sync has covered.
//!
//! After damage the walk resumes at the next valid write, whose header can be verified alone. [`SuspectGroups`] tracks
//! the consequences for the groups.

use std::collections::{BTreeMap, VecDeque};

use lockgate_wire::GroupId;

use super::error::{Damage, Lost, RecoveryError};
use super::inventory::{self, FoundFile, Inventory};
use super::scan::{self, Found};
use super::{RecoveredRecord, SuspectGroups};
use crate::disk::{Disk, Path};
use crate::journal::format::{BLOCK_BYTES, WriteHeader};
use crate::journal::{JournalConfig, JournalKind, RecordKind, Sequence};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The most damage sites that are reported. Further ones still take effect.
const REPORTED_DAMAGES_MAX: usize = 16;

/// The receiver of the valid records.
type Emit<'a> = &'a mut dyn FnMut(RecoveredRecord);

pub(super) struct Walk<'a> {
    disk: &'a dyn Disk,
    config: &'a JournalConfig,
    /// The next record's number.
    pub(super) expected: u64,
    pub(super) counters: BTreeMap<GroupId, u64>,
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// The file whose last write is an end mark, if that is the last write of all.
    pub(super) end_mark: Option<usize>,
    /// The end of the chain: the file index, the offset after its last valid write, and the chain's value.
    pub(super) chain_end: Option<(usize, u64, u32)>,
    /// The oldest needed file, by the latest declaration.
    pub(super) oldest_needed: u64,
    /// The same for the declarations that the walk has reached. Later ones were found by scanning ahead, and may be in
    /// a torn tail.
    pub(super) reached_needed: u64,
    /// The highest epoch of any file or write.
    pub(super) epoch: u64,
    /// Whether the files after the first damage were scanned for declarations.
    has_scanned_ahead: bool,
    /// Whether unneeded files were skipped.
    pub(super) has_skipped: bool,
    pub(super) damages: Vec<Damage>,
    pub(super) suspects: SuspectGroups,
    /// The last file in which records are missing; 0 if there is none.
    pub(super) gap_in: u64,
    /// The number of the last file that the walk has reached.
    last_file: u64,
    /// Whether no write follows the last missing records.
    pub(super) ends_in_gap: bool,
    /// Writes that are not declared synced yet.
    unsynced: VecDeque<UnsyncedWrite>,
    /// The highest record declared synced so far. In a rewritten file it can be ahead of the walk.
    declared: u64,
}

/// A valid write that may not be durable yet.
pub(super) struct UnsyncedWrite {
    pub(super) file: usize,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    last: u64,
}

/// Where the log ends.
pub(super) struct LogEnd {
    /// Writes that must be synced before they are relied on.
    pub(super) unsynced: VecDeque<UnsyncedWrite>,
    pub(super) tail: Option<Tail>,
}

/// A torn tail: the rest of this file and all later files are invalid.
pub(super) struct Tail {
    pub(super) file: usize,
    pub(super) offset: u64,
    /// The offset after the file's last nonzero byte.
    pub(super) end: u64,
    pub(super) why: String,
}

impl LogEnd {
    /// The files to remove, newest first.
    pub(super) fn removed(&self, inventory: &Inventory) -> impl Iterator<Item = usize> + use<> {
        let files = inventory.files.len();
        let kept = self.tail.as_ref().map_or(files, |tail| tail.file + 1);
        (kept..files).rev()
    }
}

/// A break in the chain.
struct Stop {
    offset: u64,
    why: String,
    /// The offset from which to scan for later writes.
    behind: u64,
    /// The chain's state at the break.
    chain: Chain,
}

/// Which write can continue the chain.
#[derive(Clone, Copy)]
enum Chain {
    /// None: the write here is broken.
    Broken,
    /// One that starts with this value. Only marks can be missing before it.
    At(u32),
    /// The first one found, since the value in the file's header is lost.
    Unknown,
    /// None, and no crash can have caused the break.
    Contradicted,
}

/// Where the walk continues after a file.
enum Next {
    /// At the next file.
    File,
    /// At this file, since all earlier ones are unneeded.
    Needed(usize),
    /// Nowhere: the log has ended.
    End(Tail),
}

/// The classification of a break.
enum Decision {
    /// The end of this file's data.
    End,
    /// The chain continues at this offset and value, and no record is missing.
    Continues(u64, u32),
    Torn(Tail),
    /// Damage, with the last record declared synced, if any.
    Damage(Option<u64>),
}

impl<'a> Walk<'a> {
    /// `declared` is the last record that another file declares synced.
    pub(super) fn new(disk: &'a dyn Disk, config: &'a JournalConfig, declared: u64) -> Self {
        Self {
            disk,
            config,
            expected: 1,
            counters: BTreeMap::new(),
            records: 0,
            bytes: 0,
            end_mark: None,
            chain_end: None,
            oldest_needed: 1,
            reached_needed: 1,
            epoch: 0,
            has_scanned_ahead: false,
            has_skipped: false,
            damages: Vec::new(),
            suspects: SuspectGroups::default(),
            gap_in: 0,
            last_file: 0,
            ends_in_gap: false,
            unsynced: VecDeque::new(),
            declared,
        }
    }

    /// Emits every valid record.
    pub(super) fn all(&mut self, inventory: &Inventory, record: Emit<'_>) -> Result<LogEnd, RecoveryError> {
        let files = &inventory.files;
        self.expected = files.first().map_or(1, |file| file.first_sequence);
        self.epoch = inventory.epoch();
        self.oldest_needed = inventory.needed;
        let (mut index, mut begin) = (0, 0);
        let mut tail = None;
        while let Some(file) = files.get(index) {
            self.last_file = file.number;
            if let Some((header, _)) = &file.header {
                self.now_needed(header.oldest_file);
                self.now_synced(header.synced);
            }
            if index > 0 && !follows(&files[index - 1], file) && !self.is_reported(file) {
                if self.first_needed(inventory, index - 1)? == Some(index) {
                    self.restart_at(file);
                    begin = index;
                } else {
                    self.damaged(&file.path, 0, out_of_order(&files[index - 1], file), Lost::Nothing);
                }
            }
            if let Some((offset, what)) = &file.fault {
                self.damaged(&file.path, *offset, what.clone(), Lost::Nothing);
            }
            match self.file(inventory, index, record)? {
                Next::File => index += 1,
                Next::Needed(needed) => {
                    self.restart_at(&files[needed]);
                    (index, begin) = (needed, needed);
                }
                Next::End(torn) => {
                    tail = Some(torn);
                    break;
                }
            }
        }
        // That file itself may be missing.
        if let Some(first) = files.get(begin).filter(|first| first.number > self.oldest_needed) {
            let (found, needed) = (first.number, self.oldest_needed);
            let what = format!("it is file {found} of the journal, but files from {needed} on are needed");
            let lost = match first.first_sequence {
                1 => Lost::Nothing,
                next => Lost::Records(Sequence(1), Sequence(next - 1)),
            };
            self.damaged(&first.path, 0, what, lost);
            self.suspects.gap_at_the_front();
        }
        Ok(LogEnd { unsynced: std::mem::take(&mut self.unsynced), tail })
    }

    /// Reads one whole file, skipping damage.
    fn file(&mut self, inventory: &Inventory, index: usize, record: Emit<'_>) -> Result<Next, RecoveryError> {
        let file = &inventory.files[index];
        let mut stop = match &file.header {
            Some((_, chain)) => self.follow(inventory, index, BLOCK, *chain, record)?,
            None => Stop { offset: BLOCK, why: "no valid write".into(), behind: BLOCK, chain: Chain::Unknown },
        };
        loop {
            let place = match self.decide(inventory, index, &stop)? {
                Decision::End => return Ok(Next::File),
                Decision::Torn(tail) => return Ok(Next::End(tail)),
                Decision::Continues(offset, chain) => Some((offset, chain)),
                Decision::Damage(declared) => {
                    if let Some(needed) = self.first_needed(inventory, index)? {
                        return Ok(Next::Needed(needed));
                    }
                    self.resume_after_damage(inventory, index, stop, declared)?
                }
            };
            let Some((offset, chain)) = place else { return Ok(Next::File) };
            stop = self.follow(inventory, index, offset, chain, record)?;
        }
    }

    /// The first needed file, if a later declaration shows that the damaged one is unneeded. Its damage then affects no
    /// group.
    fn first_needed(&mut self, inventory: &Inventory, damaged: usize) -> Result<Option<usize>, RecoveryError> {
        let scanned = std::mem::replace(&mut self.has_scanned_ahead, true);
        for file in inventory.files[damaged..].iter().filter(|_| !scanned) {
            let header = file.header.as_ref().map_or(0, |(header, _)| header.oldest_file);
            let written = scan::beyond(&inventory::view(self.disk, self.config, file), BLOCK, BLOCK)?.oldest_file;
            self.oldest_needed = self.oldest_needed.max(header).max(written);
        }
        let first = inventory.files.iter().position(|file| file.number >= self.oldest_needed);
        Ok(first.filter(|first| *first > damaged))
    }

    /// Resets the walk as if the files before `first` were already removed.
    fn restart_at(&mut self, first: &FoundFile) {
        self.expected = first.first_sequence;
        self.counters.clear();
        self.damages.clear();
        (self.suspects, self.gap_in, self.unsynced) = (SuspectGroups::default(), 0, VecDeque::new());
        self.ends_in_gap = false;
        self.has_skipped = true;
    }

    /// Follows the chain from an offset to its next break. Records at or above the next file's first sequence were
    /// truncated by an earlier recovery, and stay invalid.
    fn follow(
        &mut self,
        inventory: &Inventory,
        index: usize,
        mut offset: u64,
        mut chain: u32,
        record: Emit<'_>,
    ) -> Result<Stop, RecoveryError> {
        let file = &inventory.files[index];
        let limit = inventory.limit(index);
        let view = inventory::view(self.disk, self.config, file);
        loop {
            self.chain_end = Some((index, offset, chain));
            let (why, behind, chain) = match scan::write_at(&view, offset, chain)? {
                Found::Write(header, ..) if header.next_sequence() > limit => {
                    ("a write that was previously truncated".into(), header.padded_bytes(), Chain::Broken)
                }
                Found::Write(header, ..) if header.first_sequence != self.expected => {
                    let (found, expected) = (header.first_sequence, self.expected);
                    let why = format!("a write starts at record {found}, expected {expected}");
                    (why, BLOCK, Chain::Contradicted)
                }
                Found::Write(header, records, after) => {
                    self.take(index, file, offset, &header, &records);
                    records.into_iter().for_each(&mut *record);
                    chain = after;
                    offset += header.padded_bytes();
                    continue;
                }
                // Skip the broken write by its header's length, without scanning its record bodies.
                Found::Broken(Some(header), why) => (why, header.padded_bytes(), Chain::Broken),
                Found::Broken(None, why) => (why, BLOCK, Chain::At(chain)),
                Found::Contradiction(why) => (why, BLOCK, Chain::Contradicted),
            };
            return Ok(Stop { offset, why, behind: offset + behind, chain });
        }
    }

    fn take(&mut self, index: usize, file: &FoundFile, offset: u64, header: &WriteHeader, records: &[RecoveredRecord]) {
        records.iter().for_each(|record| self.count(&file.path, offset, record));
        self.now_needed(header.oldest_file);
        self.epoch = self.epoch.max(header.epoch);
        self.now_synced(header.synced);
        self.expected = header.next_sequence();
        self.ends_in_gap = false;
        self.end_mark = header.is_end().then_some(index);
        self.records += u64::from(header.count);
        self.bytes += records.iter().map(|record| record.body.len() as u64).sum::<u64>();
        self.unsynced.push_back(UnsyncedWrite {
            file: index,
            offset,
            bytes: header.padded_bytes(),
            last: self.expected - 1,
        });
    }

    /// Whether a record of the express file comes after all of its group's records in the journal.
    pub(super) fn lacks(&self, record: &RecoveredRecord) -> bool {
        record.sequence.0 >= self.expected
            && self.counters.get(&record.group).is_some_and(|last| *last < record.counter)
    }

    /// Emits the records of the express file that the journal lacks, as if they were its last write, and returns them.
    ///
    /// They get the next sequences, which are at most their old ones, and keep their counters. So every later recovery
    /// takes exactly those that the journal has not got by then, and reaches the same verdict on a group with a gap.
    pub(super) fn rescue(&mut self, mut found: Vec<(u64, RecoveredRecord)>, emit: Emit<'_>) -> Vec<RecoveredRecord> {
        let path = self.config.express_path();
        for (sequence, (offset, record)) in (self.expected..).zip(&mut found) {
            record.sequence = Sequence(sequence);
            self.count(&path, *offset, record);
            self.records += 1;
            self.bytes += record.body.len() as u64;
            emit(record.clone());
        }
        found.into_iter().map(|(_, record)| record).collect()
    }

    /// Notes that another file has lost an unknown number of records that follow the journal's.
    pub(super) fn lose_end(&mut self, file: &Path, offset: u64, what: String) {
        self.damaged(file, offset, what, Lost::From(Sequence(self.expected)));
        self.skip_gap(self.last_file, None);
    }

    /// Continues at the record `next`, after a gap in this file.
    fn skip_gap(&mut self, file: u64, next: Option<u64>) {
        self.suspects.gap();
        self.gap_in = file;
        self.ends_in_gap = true;
        // If the number of lost records is unknown, skip one so that the next recovery finds a gap too.
        self.expected = next.unwrap_or(self.expected + 1);
        self.end_mark = None;
    }

    /// Follows the counter of the record's group.
    fn count(&mut self, file: &Path, offset: u64, record: &RecoveredRecord) {
        let (group, counter) = (record.group, record.counter);
        let before = self.counters.insert(group, counter);
        if !self.suspects.record(group, before, counter) {
            let what =
                format!("record {} is number {counter} of group {group}, which is out of sequence", record.sequence);
            self.damaged(file, offset, what, Lost::Nothing);
        }
        // A removed replica's records are unneeded, and its successor starts empty.
        if matches!(record.kind, RecordKind::Accepted | RecordKind::Removed) {
            self.suspects.accepted(group);
        }
    }

    fn now_needed(&mut self, oldest_file: u64) {
        self.reached_needed = self.reached_needed.max(oldest_file);
        self.oldest_needed = self.oldest_needed.max(oldest_file);
    }

    fn now_synced(&mut self, synced: u64) {
        self.declared = self.declared.max(synced);
        while self.unsynced.front().is_some_and(|write| write.last <= synced) {
            self.unsynced.pop_front();
        }
    }

    /// Classifies a break in the chain in `files[index]`.
    fn decide(&self, inventory: &Inventory, index: usize, stop: &Stop) -> Result<Decision, RecoveryError> {
        let (file, later) = (&inventory.files[index], &inventory.files[index + 1..]);
        let limit = inventory.limit(index);
        if limit == self.expected {
            return Ok(Decision::End);
        }
        if limit < self.expected || matches!(stop.chain, Chain::Contradicted) {
            return Ok(Decision::Damage(None));
        }
        let view = inventory::view(self.disk, self.config, file);
        let next = scan::next_write(&view, stop.offset, stop.behind)?;
        let (mut declared, mut end) = (self.declared, next.end);
        if let Some((offset, next)) = next.write {
            let continues = match stop.chain {
                Chain::At(chain) => next.chain == chain,
                Chain::Unknown => true,
                Chain::Broken | Chain::Contradicted => false,
            };
            if continues && next.first_sequence == self.expected {
                return Ok(Decision::Continues(offset, next.chain));
            }
            // Scan the rest only if this write's declaration does not already prove damage.
            if next.synced >= self.expected {
                return Ok(Decision::Damage(Some(next.synced)));
            }
            let beyond = scan::beyond(&view, stop.offset, stop.behind)?;
            (declared, end) = (declared.max(beyond.synced), beyond.end);
        }
        for file in later {
            let beyond = scan::beyond(&inventory::view(self.disk, self.config, file), BLOCK, BLOCK)?;
            let header = file.header.as_ref().map_or(0, |(header, _)| header.synced);
            declared = declared.max(header).max(beyond.synced);
        }
        if let (Some(unused), JournalKind::Synced) = (&inventory.unused, self.config.kind) {
            declared = declared.max(unused.first_sequence - 1);
        }
        if declared >= self.expected {
            return Ok(Decision::Damage(Some(declared)));
        }
        let is_ended = self.end_mark == Some(index);
        if later.is_empty() && !is_ended && file.has_lost_tail(stop.offset) {
            return Ok(Decision::Damage(None));
        }
        // No write ever follows an end mark, so any bytes there are stale.
        let torn = end > stop.offset && !is_ended;
        if !torn && later.is_empty() {
            return Ok(Decision::End);
        }
        // The tail may be the evidence of earlier damage, or the only declaration that the damaged file is unneeded.
        // Keep it, or the next recovery would decide differently.
        if !self.damages.is_empty() || self.reached_needed < self.oldest_needed {
            return Ok(if later.is_empty() { Decision::End } else { Decision::Damage(None) });
        }
        Ok(Decision::Torn(Tail { file: index, offset: stop.offset, end, why: stop.why.clone() }))
    }

    /// Records damage, and finds where the journal continues: in this file, or (`None`) in the next.
    fn resume_after_damage(
        &mut self,
        inventory: &Inventory,
        index: usize,
        stop: Stop,
        declared: Option<u64>,
    ) -> Result<Option<(u64, u32)>, RecoveryError> {
        let (file, next_file) = (&inventory.files[index], inventory.files.get(index + 1));
        let limit = inventory.limit(index);
        let view = inventory::view(self.disk, self.config, file);
        let mut behind = stop.behind;
        let resumed = loop {
            let Some((at, header)) = scan::next_write(&view, behind, behind)?.write else { break None };
            if header.first_sequence >= self.expected && header.next_sequence() <= limit {
                break Some((at, header));
            }
            behind = at + BLOCK;
        };
        let next = match (&resumed, next_file) {
            (Some((_, header)), _) => Some(header.first_sequence),
            (None, Some(next)) => Some(next.first_sequence),
            // After an unreadable end, continue at the first sequence of the unused file that was created to follow it.
            (None, None) => {
                let made_for = inventory.unused.as_ref().map(|unused| unused.first_sequence);
                declared.map(|declared| declared + 1).max(made_for.filter(|next| *next > self.expected))
            }
        };
        let first = self.expected;
        let lost = match next {
            Some(next) if next <= first => Lost::Nothing,
            Some(next) => Lost::Records(Sequence(first), Sequence(next - 1)),
            None => Lost::From(Sequence(first)),
        };
        match next_file.filter(|next| resumed.is_none() && !follows(file, next)) {
            Some(next) => self.damaged(&next.path, 0, out_of_order(file, next), lost),
            None => {
                let of_the_file = file.fault.as_ref().map_or(String::new(), |(_, fault)| format!(": {fault}"));
                self.damaged(&file.path, stop.offset, stop.why + &of_the_file, lost);
            }
        }
        if lost != Lost::Nothing {
            self.skip_gap(file.number, next);
        }
        Ok(resumed.map(|(at, header)| (at, header.chain)))
    }

    fn is_reported(&self, file: &FoundFile) -> bool {
        self.damages.iter().any(|damage| damage.file == file.path)
    }

    fn damaged(&mut self, file: &Path, offset: u64, what: String, lost: Lost) {
        if self.damages.len() < REPORTED_DAMAGES_MAX {
            self.damages.push(Damage { file: file.clone(), offset, what, lost });
        }
    }
}

/// Whether `file` has the number after that of `before`.
fn follows(before: &FoundFile, file: &FoundFile) -> bool {
    before.number + 1 == file.number
}

fn out_of_order(before: &FoundFile, file: &FoundFile) -> String {
    format!("it is file {} of the journal, but file {} should come next", file.number, before.number + 1)
}
