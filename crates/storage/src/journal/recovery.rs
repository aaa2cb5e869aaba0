//! Recovery: reads a journal before its shard starts, decides which records are valid, repairs it and reports the
//! result.
//!
//! It runs synchronously over a [`Disk`]. Afterwards every returned record is durable, truncated data can never become
//! valid again, and a second recovery returns the same records. Each confirmed record is either returned, or reported as
//! [`Damage`] or a [`Doubt`].

mod doubt;
mod error;
mod express;
mod inventory;
mod remains;
mod repair;
mod rewrite_last;
mod scan;
mod suspects;
mod walk;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use bytes::Bytes;
use lockgate_wire::{GroupId, ReplicaId};

pub use doubt::Doubt;
pub use error::{Damage, Lost, RecoveryError};
use express::Ring;
use inventory::{FoundFile, Inventory};
pub(super) use scan::{RecordsFault, records as records_of};
pub use suspects::SuspectGroups;
use walk::{LogEnd, Walk};

use super::files::{InUse, RESERVE_FILES};
use super::{JournalConfig, RecordKind, Sequence, format};
use crate::disk::{Disk, Path};

/// A valid record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredRecord {
    /// Its number.
    pub sequence: Sequence,
    /// The group it belongs to.
    pub group: GroupId,
    /// The group's replica.
    pub replica: ReplicaId,
    /// Its type.
    pub kind: RecordKind,
    /// Previous + 1 within the group.
    pub counter: u64,
    /// The body.
    pub body: Bytes,
}

/// The state from which the writer continues after recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The next record's number, 1 or more.
    pub(super) next_sequence: u64,
    /// The next file's number, 1 or more.
    pub(super) next_file: u64,
    /// The existing files, oldest first.
    pub(super) files: VecDeque<InUse>,
    /// Files before this one are not needed.
    pub(super) needed: u64,
    /// The last file in which records are missing; 0 if there is none.
    pub(super) gap_in: u64,
    /// The newest file, if this incarnation continues in it.
    pub(super) current: Option<Current>,
    /// The newest file, if this incarnation could continue in it. The fallback for a disk with no space for another.
    pub(super) last: Option<Current>,
    /// This incarnation's number, 1 or more.
    pub(super) epoch: u64,
    /// A prepared file that was found.
    pub(super) free: Option<Free>,
    /// The number of the next prepared file.
    pub(super) next_free: u64,
    /// Each group's last record counter.
    pub(super) counters: BTreeMap<GroupId, u64>,
    /// The records from `next_sequence` on, which only the express file has. The writer starts with them.
    pub(super) rescued: Vec<RecoveredRecord>,
}

/// A prepared file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Free {
    pub(super) path: Path,
    /// It was recycled.
    pub(super) reused: bool,
    pub(super) bytes: u64,
}

/// The file that is being written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Current {
    pub(super) sequence: u64,
    pub(super) path: Path,
    /// The incarnation that opened it.
    pub(super) epoch: u64,
    /// Its size at creation, which may differ from the configured one. Recovery ignores bytes beyond it.
    pub(super) bytes: u64,
    /// Where the next write starts.
    pub(super) offset: u64,
    /// The chain's value so far.
    pub(super) chain: u32,
}

impl Current {
    /// The remaining bytes.
    pub(super) fn left(&self) -> u64 {
        self.bytes - self.offset
    }
}

impl Position {
    /// The beginning of a journal that has no files yet.
    pub fn first() -> Self {
        Self {
            next_sequence: 1,
            next_file: 1,
            files: VecDeque::new(),
            needed: 1,
            gap_in: 0,
            current: None,
            last: None,
            epoch: 1,
            free: None,
            next_free: 1,
            counters: BTreeMap::new(),
            rescued: Vec::new(),
        }
    }

    /// The number that the next record gets.
    pub fn next_sequence(&self) -> Sequence {
        Sequence(self.next_sequence)
    }

    /// The number that the next file gets.
    pub fn next_file(&self) -> u64 {
        self.next_file
    }

    /// This incarnation's number: higher than that of every earlier one that opened a file.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }
}

/// A torn tail that recovery zeroed, or a file that it removed. It held no confirmed record, unless it is in [`Doubt`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The file.
    pub file: Path,
    /// From here on; 0 if the file was removed.
    pub offset: u64,
    /// How many bytes.
    pub bytes: u64,
    /// The reason.
    pub why: String,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: truncated {} bytes at offset {}: {}", self.file, self.bytes, self.offset, self.why)
    }
}

/// The result of recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// For the writer.
    pub position: Position,
    /// The truncations, to be logged.
    pub cuts: Vec<Cut>,
    /// Damage to confirmed data; empty for an intact journal. Only the first sites are listed.
    pub damages: Vec<Damage>,
    /// The groups that may have lost records.
    pub suspects: SuspectGroups,
    /// Journal files that are in use.
    pub files: usize,
    /// The number of records returned.
    pub records: u64,
    /// Bytes of their bodies.
    pub bytes: u64,
    /// Whether the journal ends with the end mark of a graceful shutdown.
    pub ended_cleanly: bool,
}

/// Reads the journal in order and repairs its tail, creating the journal if it is missing. Call it once per journal at
/// startup, before any write. After an error, discard the records that were returned.
///
/// Damage is reported but not repaired: every later recovery finds it again, until its files are no longer needed.
/// [`SuspectGroups`] tells which groups may have lost records.
pub fn recover(
    disk: &dyn Disk,
    config: &JournalConfig,
    record: &mut dyn FnMut(RecoveredRecord),
) -> Result<Recovered, RecoveryError> {
    examine(disk, config, record)?.repair()
}

/// A journal that has been read, and not changed yet.
pub struct Examined<'a> {
    disk: &'a dyn Disk,
    config: &'a JournalConfig,
    inventory: Inventory,
    walk: Walk<'a>,
    end: LogEnd,
    ring: Option<Ring>,
    rescued: Vec<RecoveredRecord>,
    /// The writes that the repair erases, although they may have been confirmed. No later recovery finds them again, so
    /// the caller has to store what it needs of them first.
    pub doubts: Vec<Doubt>,
}

impl Examined<'_> {
    /// The second half of [`recover`].
    pub fn repair(self) -> Result<Recovered, RecoveryError> {
        repair_examined(self)
    }
}

/// The first half of [`recover`], which passes all records.
pub fn examine<'a>(
    disk: &'a dyn Disk,
    config: &'a JournalConfig,
    record: &mut dyn FnMut(RecoveredRecord),
) -> Result<Examined<'a>, RecoveryError> {
    config.validate()?;
    let inventory = inventory::take(disk, config)?;
    let mut ring = Ring::read(disk, config)?;
    let mut walk = Walk::new(disk, config, ring.as_ref().map_or(0, |ring| ring.declared(inventory.epoch())));
    let end = walk.all(&inventory, record)?;
    let mut doubts = Vec::new();
    let kept = inventory.files.len() - end.removed(&inventory).count();
    if let Some((index, offset, chain)) = walk.chain_end
        && index + 1 == kept
        && walk.end_mark != Some(index)
        && !walk.ends_in_gap
        && let Some(mut doubt) = doubt::of_tail(&inventory::view(disk, config, &inventory.files[index]), offset, chain)?
    {
        doubt.groups.take_if(|_| kept < inventory.files.len());
        doubts.push(doubt);
    }
    let rescued = ring.as_mut().map_or(Ok(Vec::new()), |ring| ring.examine(&mut walk, &mut doubts, record))?;
    Ok(Examined { disk, config, inventory, walk, end, ring, rescued, doubts })
}

fn repair_examined(examined: Examined<'_>) -> Result<Recovered, RecoveryError> {
    let Examined { disk, config, inventory, mut walk, end, ring, rescued, .. } = examined;
    let is_damaged = !walk.damages.is_empty();
    // Keep an unused file that continues the sequence: it may be the evidence of the damage before it.
    let is_next = inventory.unused.as_ref().is_some_and(|unused| unused.first_sequence == walk.expected);
    let keeps_unused = is_damaged && end.tail.is_none() && is_next;
    let keeps = repair::Keeps { unused: keeps_unused, freed: walk.reached_needed < inventory.needed };
    let mut cuts = repair::repair(disk, config, &inventory, &end, keeps)?;
    let mut free = repair::tidy_free_files(disk, config, &inventory)?;
    let removed = end.removed(&inventory).count();
    let kept = &inventory.files[..inventory.files.len() - removed];
    let unused = inventory.unused.as_ref().filter(|_| keeps_unused);
    let last_number = unused.or(kept.last()).map_or(0, |file| file.number);
    let mut next_free = inventory.free.last().map_or(1, |free| free.number.saturating_add(1));
    let mut current = None;
    let oldest = kept.first().map_or(1, |oldest| oldest.number);
    // Missing files keep being reported for as long as they are needed, and the files that prove a group intact stay as
    // long as the damage.
    let needed = if is_damaged {
        walk.oldest_needed.min(oldest)
    } else if walk.has_skipped {
        walk.oldest_needed
    } else {
        oldest
    };
    let is_at_limit = kept.len() + RESERVE_FILES >= config.max_files();
    if let Some(last) = kept.last().filter(|_| is_at_limit && unused.is_none()) {
        let made = config.path(&format::free_name(next_free));
        let start = rewrite_last::Start {
            epoch: walk.epoch + 1,
            next_sequence: walk.expected,
            // The replaced file's declaration decided this recovery, and must decide the next one too.
            oldest_file: walk.oldest_needed,
            free: free.clone().ok_or(made),
        };
        current = rewrite_last::rewrite_last(disk, config, last, &start)?;
        if current.is_some() {
            next_free += u64::from(free.take().is_none());
        }
    }
    let may_lack_space = free.is_none() && current.is_none() && !is_damaged && unused.is_none();
    let last = if may_lack_space && walk.end_mark.is_none() {
        last_file_of(disk, config, kept, walk.chain_end)?
    } else {
        None
    };
    ring.map_or(Ok(()), |ring| ring.repair(disk, walk.ends_in_gap, &mut cuts))?;
    let is_last = |file: usize| file + 1 == inventory.files.len();
    let mut files = in_use(kept.iter().chain(unused), walk.expected);
    // A rewritten file has the configured size, whatever that of the file it replaced.
    if let (Some(newest), Some(current)) = (files.back_mut(), &current) {
        newest.bytes = current.bytes;
    }
    Ok(Recovered {
        position: Position {
            next_sequence: walk.expected,
            next_file: last_number + 1,
            files,
            needed,
            gap_in: walk.gap_in,
            epoch: walk.epoch + 1,
            free,
            next_free,
            current,
            last,
            counters: std::mem::take(&mut walk.counters),
            rescued,
        },
        ended_cleanly: cuts.is_empty() && !is_damaged && walk.end_mark.is_some_and(is_last),
        damages: std::mem::take(&mut walk.damages),
        suspects: std::mem::take(&mut walk.suspects),
        cuts,
        files: kept.len(),
        records: walk.records,
        bytes: walk.bytes,
    })
}

/// The last file, if it has no current data beyond the end of its chain. The writer continues in it if it cannot create
/// another.
fn last_file_of(
    disk: &dyn Disk,
    config: &JournalConfig,
    kept: &[FoundFile],
    chain_end: Option<(usize, u64, u32)>,
) -> Result<Option<Current>, RecoveryError> {
    let (Some(file), Some((index, offset, chain))) = (kept.last(), chain_end) else { return Ok(None) };
    let Some((header, _)) = file.header.as_ref().filter(|_| index + 1 == kept.len() && file.fault.is_none()) else {
        return Ok(None);
    };
    if scan::next_write(&inventory::view(disk, config, file), offset, offset)?.end > offset {
        return Ok(None);
    }
    let (sequence, path, epoch, bytes) = (file.number, file.path.clone(), header.epoch, file.bytes);
    Ok(Some(Current { sequence, path, epoch, bytes, offset, chain }))
}

/// The valid files. `next` is the next record's sequence.
fn in_use<'a>(files: impl Iterator<Item = &'a FoundFile> + Clone, next: u64) -> VecDeque<InUse> {
    let ends = files.clone().skip(1).map(|file| file.first_sequence).chain([next]);
    let file = |(file, end): (&FoundFile, u64)| InUse {
        sequence: file.number,
        path: file.path.clone(),
        last: end - 1,
        bytes: file.bytes,
    };
    files.zip(ends).map(file).collect()
}
