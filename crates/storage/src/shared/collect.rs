//! The collector frees shared files: at once if nothing refers to them, and by evacuating their live frames while the
//! dead space exceeds an allowance. So only what outlives its neighbours is written again. Without any allowance, it
//! first punches holes over dead ranges, which needs no free space.
//!
//! A pass closes its files to new references, and then visits every log. That visit, and not the counts by which the
//! files were chosen, makes their removal safe. An inherited file also needs the proof that no log is absent.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};

use super::index::{Index, Usage};
use super::overlay::COUNTED_RECORDS;
use super::reference::Reference;
use super::table::Table;
use super::{DIRECTORY, Overlay, SharedId, lock, spares};
use crate::disk::{BLOCK_BYTES, DiskResult};
use crate::field::get_u64;

/// The most that one step copies, unless a single frame is larger.
const COPIED_BYTES: u64 = 1 << 20;
/// The most logs that one step searches or counts.
const TABLES: usize = 64;
/// The most unreferenced files of one pass.
const DEAD_FILES: usize = 64;
/// A file is evacuated only if at least this part of it is dead. The journal's own records take less.
const DEAD_PART: u64 = 8;
/// It gets holes whenever this part more has died.
const TRIMMED_PART: u64 = 64;
/// The most holes of one step.
const HOLES: usize = 256;

/// How much dead space shared files may hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Allowance {
    /// This many bytes.
    Bytes(u64),
    /// Even files that are entirely live are evacuated.
    NoFiles,
}

/// The parameters of a step of the collector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Collection {
    /// How much dead space may remain.
    pub allowance: Allowance,
    /// Recovery has found the files of every partition of this node complete, or the partition has been removed.
    pub has_every_partition: bool,
    /// The most bytes of freed files to keep for the journals.
    pub spare_bytes: u64,
}

/// The state after a step of the collector.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The size of the shared files that the journals have released, including spares.
    pub bytes: u64,
    /// The part that no log refers to, including holes; 0 while that is being counted.
    pub dead_bytes: u64,
    /// The size of the inherited files that are kept because references to them may be missing.
    pub held_bytes: u64,
    /// Whether another step is due.
    pub has_more: bool,
}

impl Report {
    /// As the result of a file operation.
    pub(crate) fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        for field in [self.bytes, self.dead_bytes, self.held_bytes, self.has_more.into()] {
            out.put_u64_le(field);
        }
        out.freeze()
    }

    /// From the result of [`FileOp::Collect`](crate::disk::FileOp::Collect).
    pub fn decode(bytes: &[u8]) -> Self {
        Self {
            bytes: get_u64(bytes, 0),
            dead_bytes: get_u64(bytes, 8),
            held_bytes: get_u64(bytes, 16),
            has_more: get_u64(bytes, 24) != 0,
        }
    }
}

/// The removal of some files.
#[derive(Debug)]
pub(super) struct Pass {
    files: BTreeSet<SharedId>,
    /// The logs that may still need them.
    logs: VecDeque<String>,
    /// The position in the first log up to which it has their frames.
    position: u64,
    /// Set if its one file only gets holes.
    trim: Option<Trim>,
}

/// The ranges of a file that stay.
#[derive(Default, Debug)]
struct Trim {
    live: BTreeSet<(u64, u64)>,
    /// The holes are punched up to here.
    done_until: u64,
    hole_bytes: u64,
}

impl Trim {
    /// The next dead range, as whole blocks. It may be empty.
    fn next_hole(&mut self, file_bytes: u64) -> Option<Range<u64>> {
        let (start, end) =
            self.live.pop_first().or((self.done_until < file_bytes).then_some((file_bytes, file_bytes)))?;
        let hole = self.done_until.next_multiple_of(BLOCK_BYTES as u64)..start - start % BLOCK_BYTES as u64;
        self.done_until = self.done_until.max(end);
        Some(hole)
    }
}

fn dead_bytes(usage: &Usage) -> u64 {
    usage.bytes.saturating_sub(usage.live_bytes + usage.hole_bytes)
}

/// The file in which the most has died since it last got holes, if that is worth it.
fn choose_to_trim(index: &Index) -> Option<SharedId> {
    let died = |usage: &Usage| usage.trimmed_at.unwrap_or(usage.bytes).saturating_sub(usage.live_bytes);
    let files = collectable(index).filter(|(_, usage)| usage.failures == 0 && died(usage) > usage.bytes / TRIMMED_PART);
    files.max_by_key(|(_, usage)| died(usage)).filter(|(_, usage)| usage.live_bytes > 0).map(|(id, _)| id)
}

fn released(index: &Index) -> impl Iterator<Item = (SharedId, &Usage)> + Clone {
    index.files.iter().filter(|(_, usage)| usage.is_released).map(|(id, usage)| (*id, usage))
}

/// The released files of which every reference is known.
fn collectable(index: &Index) -> impl Iterator<Item = (SharedId, &Usage)> + Clone {
    released(index).filter(|(_, usage)| !index.is_held(usage))
}

/// The files of the next pass: unreferenced ones, or else the one that frees the most for its cost.
fn choose(index: &Index, allowance: Allowance) -> BTreeSet<SharedId> {
    let files = collectable(index);
    let dead = files.clone().filter(|(_, usage)| usage.live_bytes == 0 && usage.failures == 0);
    let dead = BTreeSet::from_iter(dead.map(|(id, _)| id).take(DEAD_FILES));
    if !dead.is_empty() {
        return dead;
    }
    let total: u64 = files.clone().map(|(_, usage)| dead_bytes(usage)).sum();
    let is_due = |usage: &Usage| match allowance {
        Allowance::Bytes(bytes) => {
            usage.live_bytes == 0 || (total > bytes && dead_bytes(usage) >= usage.bytes / DEAD_PART)
        }
        Allowance::NoFiles => true,
    };
    let cost = |usage: &Usage| (usage.failures, usage.live_bytes * 1000 / usage.bytes.max(1));
    files
        .filter(|(_, usage)| is_due(usage))
        .min_by_key(|(_, usage)| cost(usage))
        .map(|(id, _)| id)
        .into_iter()
        .collect()
}

impl Overlay<'_> {
    /// Does a bounded amount of work.
    pub(super) fn collect(
        self,
        Collection { allowance, has_every_partition, spare_bytes }: Collection,
    ) -> DiskResult<Report> {
        let mut pass = lock(&self.shared.pass);
        if has_every_partition {
            self.index(Index::confirm_partitions)?;
        }
        let had_surplus = spares::remove_surplus(self, spare_bytes)?;
        let is_counted = self.survey()?;
        if pass.is_none() && is_counted && !had_surplus {
            *pass = self.begin(allowance)?;
        }
        let has_more = pass.is_some() || !is_counted || had_surplus;
        if let Some(mut running) = pass.take() {
            match self.advance(&mut running, spare_bytes) {
                Ok(is_done) => *pass = (!is_done).then_some(running),
                // Another file would leave one more partial copy.
                Err(error) if error.is_full() => return Err(error),
                Err(error) => {
                    self.index(|index| {
                        let failed = index.files.iter_mut().filter(|(id, _)| running.files.contains(id));
                        failed.for_each(|(_, usage)| usage.failures += 1);
                    })?;
                    return Err(error);
                }
            }
        }
        self.index(|index| Report {
            bytes: released(index).map(|(_, usage)| usage.bytes).sum::<u64>() + index.spares.bytes(),
            dead_bytes: collectable(index)
                .filter(|_| is_counted)
                .map(|(_, usage)| usage.bytes.saturating_sub(usage.live_bytes))
                .sum::<u64>()
                + index.spares.bytes(),
            held_bytes: index.files.values().filter(|usage| index.is_held(usage)).map(|usage| usage.bytes).sum(),
            has_more,
        })
    }

    /// Counts records that were found at startup or have changed. Returns whether none is left.
    fn survey(self) -> DiskResult<bool> {
        let mut records = 0;
        for _ in 0..TABLES {
            let next = |index: &mut Index| index.unsurveyed.first().map(|stem| index.tables[stem].clone());
            let Some(shared) = self.index(next)? else { return Ok(true) };
            let table = &mut *shared.extend();
            if table.is_obsolete() {
                table.settle(self.files)?;
            }
            let count = table.tail(self.files)?.count;
            let range = table.counted..count.min(table.counted + COUNTED_RECORDS);
            let found = if range.is_empty() { Vec::new() } else { table.read(self.files, range.clone())? };
            self.index(|index| {
                index.count(table, range.end, found.iter().map(|(_, reference)| reference));
                if range.end == count {
                    index.unsurveyed.remove(table.stem());
                    // Another thread may be about to add references.
                    if !table.has_file() && Arc::strong_count(&shared) == 2 {
                        index.tables.remove(table.stem());
                    }
                }
            })?;
            records += range.count() as u64;
            if records >= COUNTED_RECORDS {
                break;
            }
        }
        Ok(false)
    }

    fn begin(self, allowance: Allowance) -> DiskResult<Option<Pass>> {
        let in_journals = |index: &mut Index| {
            Vec::from_iter(index.files.iter().filter(|(_, usage)| !usage.is_released).map(|(id, _)| *id))
        };
        for id in self.index(in_journals)? {
            let links = self.files.links(&id.path()).or_else(|error| error.is_missing().then_some(0).ok_or(error))?;
            self.index(|index| index.files.get_mut(&id).map(|usage| usage.is_released = links <= 1))?;
        }
        self.index(|index| {
            let trimmed = choose_to_trim(index).filter(|_| allowance == Allowance::Bytes(0));
            let files = trimmed.map_or_else(|| choose(index, allowance), |id| [id].into());
            index.files.iter_mut().filter(|(id, _)| files.contains(id)).for_each(|(_, usage)| usage.is_closed = true);
            (!files.is_empty()).then(|| Pass {
                files,
                logs: index.tables.keys().filter(|stem| !index.orphans.contains(*stem)).cloned().collect(),
                position: 0,
                trim: trimmed.map(|_| Trim::default()),
            })
        })
    }

    /// Returns whether the pass is complete.
    fn advance(self, pass: &mut Pass, spare_bytes: u64) -> DiskResult<bool> {
        let mut searched = 0;
        while let Some(stem) = pass.logs.front() {
            if let Some(table) = self.index(|index| index.tables.get(stem).cloned())? {
                let table = &mut *table.extend();
                if table.is_obsolete() {
                    table.settle(self.files)?;
                }
                let is_counted = table.counted == table.tail(self.files)?.count;
                if !is_counted || table.span.clone().is_some_and(|span| pass.files.range(span).next().is_some()) {
                    searched += 1;
                    if searched > TABLES || self.evacuate(table, pass)? {
                        return Ok(false);
                    }
                }
            }
            (_, pass.position) = (pass.logs.pop_front(), 0);
        }
        if let Some((id, trim)) = pass.files.first().zip(pass.trim.as_mut()) {
            return self.punch_holes(*id, trim);
        }
        pass.files.iter().try_for_each(|id| spares::free(self, *id, spare_bytes))?;
        self.files.sync_directory(DIRECTORY)?;
        Ok(true)
    }

    /// Returns whether the file has all its holes.
    fn punch_holes(self, id: SharedId, trim: &mut Trim) -> DiskResult<bool> {
        let (path, file_bytes) = (id.path(), self.index(|index| index.files[&id].bytes)?);
        self.index(|index| index.files.get_mut(&id).map(|usage| usage.journal = None))?;
        let holes = std::iter::from_fn(|| trim.next_hole(file_bytes)).filter(|hole| !hole.is_empty());
        let holes = Vec::from_iter(holes.take(HOLES));
        for hole in &holes {
            trim.hole_bytes += if self.files.punch_hole(&path, hole.clone())? { hole.end - hole.start } else { 0 };
        }
        if holes.len() == HOLES {
            return Ok(false);
        }
        self.index(|index| {
            let usage = index.files.get_mut(&id).expect("only a pass removes files");
            (usage.hole_bytes, usage.trimmed_at) = (trim.hole_bytes, Some(usage.live_bytes));
            true
        })
    }

    /// Durably copies the log's next frames out of the pass's files, or only notes them. Returns whether it has copied.
    fn evacuate(self, table: &mut Table, pass: &mut Pass) -> DiskResult<bool> {
        for file in &pass.files {
            let from = table.search(self.files, |one| one.file < *file || one.position < pass.position)?;
            if let Some(trim) = &mut pass.trim {
                let live = table.take_while(self.files, from, |one| one.file == *file)?;
                trim.live.extend(live.iter().map(|(_, one)| (one.offset, one.offset + one.batch_bytes())));
            } else if let Some((_, last)) = self.copy_to_log(table, from, |one| one.file == *file)? {
                table.sync_with_log(self.files)?;
                pass.position = last.end();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes a step's worth of frames into the log, from a record on and while they are `wanted`. Returns the last
    /// record that it has written.
    pub(super) fn copy_to_log(
        self,
        table: &mut Table,
        from: u64,
        wanted: impl Fn(&Reference) -> bool,
    ) -> DiskResult<Option<(u64, Reference)>> {
        let mut bytes = 0;
        let records = table.take_while(self.files, from, |one| {
            let fits = bytes == 0 || bytes + one.bytes <= COPIED_BYTES;
            bytes += one.bytes;
            fits && wanted(one)
        })?;
        let references = Vec::from_iter(records.iter().map(|(_, reference)| *reference));
        let frames =
            self.shared_frames(&references, &(0..u64::MAX), |files, path, at, len| files.read(path, at, len))?;
        for run in frames.chunk_by(|one, next| one.0.end() == next.0.position) {
            let pieces = run.iter().flat_map(|(one, batch)| [Bytes::copy_from_slice(&one.header), batch.clone()]);
            self.files.write(&table.log(), run[0].0.position, &Vec::from_iter(pieces))?;
        }
        Ok(records.last().copied())
    }
}
