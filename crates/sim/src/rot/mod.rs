//! Corruption at rest (bit rot). While no process runs, a copy of the disk is damaged in one place and a node is
//! started on it. Every partition must return the same data as without the damage, or report an error. The same holds
//! at the next start, after writes to the other partitions.
//!
//! In a cluster, the node's own disk is damaged, and its replicas must fetch the lost data from the others. There, bits
//! also flip in the last journal writes, which nothing proves to be synced. Those writes are spared any damage that
//! leaves exactly what a crash before them would. See "Recovery" in `docs/internals/storage.md`.

pub(crate) mod absence;
pub(crate) mod drain;
mod node;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lockgate_engine::NodeConfig;
use lockgate_storage::disk::memory::MemoryDisk;
use lockgate_storage::disk::{Disk, DiskResult, parent};
use lockgate_storage::journal::inspect::{self, Item};
use lockgate_storage::segment;
use lockgate_storage::shared::Overlaid;
use lockgate_wire::batch::{self, BatchHeader};
use lockgate_wire::{ErrorKind, Now, PartitionId};

use crate::disk::SimDisk;
use crate::rng::Rng;
use node::{Contents, OfflineNode, ReadOut};

/// The invariant's name.
pub const NAME: &str = "corruption_is_reported_or_harmless";

const SECTOR_BYTES: usize = 512;
const BLOCK_BYTES: usize = 4096;
const DECODED_BYTES_MAX: usize = 1 << 30;
/// The path prefix of journals.
const JOURNALS: &str = "shards";
/// The end of an express file's path.
const EXPRESS: &str = "journal-express";

/// A kind of corruption.
#[derive(Clone, Copy, Debug)]
enum Kind {
    /// A bit is flipped.
    Flip,
    /// A sector is zeroed.
    Lost,
    /// A lost write: the block has its earlier contents, although the device acknowledged the write.
    Stale,
    /// A misdirected write: the block has the contents of another block of the file.
    Misdirected,
    /// The file is truncated.
    Short,
    /// The file is missing.
    Missing,
}

/// Copies all files of a disk, as a process would see them.
pub fn copy(disk: &dyn Disk) -> DiskResult<MemoryDisk> {
    let copy = MemoryDisk::new();
    let mut directories = vec![String::new()];
    while let Some(directory) = directories.pop() {
        for entry in disk.list(&directory)? {
            let path = if directory.is_empty() { entry.name.clone() } else { format!("{directory}/{}", entry.name) };
            if entry.is_directory {
                copy.create_directory(&path)?;
                directories.push(path);
            } else {
                copy.set_file(&path, disk.read(&path, 0, entry.bytes as usize)?.to_vec());
            }
        }
    }
    Ok(copy)
}

/// Damages a few copies of a disk and checks each. `count` receives the name of each outcome. `older` is an earlier
/// state of the disk.
pub fn examine(
    (disk, older): (&MemoryDisk, Option<&MemoryDisk>),
    config: &NodeConfig,
    now: Now,
    rng: &mut Rng,
    count: &mut dyn FnMut(&'static str),
) -> Result<(), String> {
    let config = Arc::new(config.clone());
    let good = disk.clone();
    let good = OfflineNode::start(&good, &config, now)?.read_out().map_err(|error| error.to_string())?;
    for _ in 0..rng.within(1..=3) {
        let corrupted = disk.clone();
        let Some(Damaged { description, .. }) = damage(&corrupted, older, rng) else { continue };
        let outcome =
            start_twice(&corrupted, &config, now, &good).map_err(|error| format!("{description}: {error}"))?;
        count(outcome);
    }
    Ok(())
}

/// Damages the disk of a stopped node in one place, and describes the damage, if any. `copy` is the disk's current
/// state, and `older` an earlier one.
pub(crate) fn corrupt(
    disk: &SimDisk,
    (copy, older): (&MemoryDisk, Option<&MemoryDisk>),
    rng: &mut Rng,
) -> DiskResult<Option<Damaged>> {
    let corrupted = copy.clone();
    let damaged = if rng.coin() { flip_last_write(&corrupted, rng) } else { damage(&corrupted, older, rng) };
    if let Some(damaged) = &damaged {
        put(disk, &corrupted, &damaged.path)?;
    }
    Ok(damaged)
}

/// Flips a bit in a random frame of a partition's sealed segments, if it has any. Returns the file.
pub(crate) fn flip_bit(disk: &SimDisk, directory: &str, rng: &mut Rng) -> DiskResult<Option<String>> {
    let seals = disk.list(directory)?.into_iter().filter_map(|file| segment::inspect::seal_base(&file.name));
    let logs: Vec<String> = seals.map(|base| format!("{directory}/{:020}.log", base.0)).collect();
    if logs.is_empty() {
        return Ok(None);
    }
    let path = rng.pick(&logs).clone();
    let mut frames = Vec::new();
    segment::inspect::frames(disk, &path, &mut |frame| frames.push(frame))?;
    if frames.is_empty() {
        return Ok(None);
    }
    let frame = rng.pick(&frames);
    let at = frame.position + rng.below(frame.bytes);
    let byte = disk.read(&path, at, 1)?[0] ^ 1 << rng.below(8);
    disk.overlay(|overlay| overlay.unshare(&path))?;
    disk.write(&path, at, &[vec![byte].into()])?;
    disk.sync(&path)?;
    Ok(Some(path))
}

/// Durably replaces a file with its version in `copy`.
pub(crate) fn put(disk: &SimDisk, copy: &MemoryDisk, path: &str) -> DiskResult<()> {
    disk.overlay(|overlay| overlay.unshare(path))?;
    match copy.file(path) {
        Some(bytes) => {
            let length = bytes.len() as u64;
            disk.write(path, 0, &[bytes.into()])?;
            disk.truncate(path, length)?;
            disk.sync(path)?;
        }
        None => disk.remove(path)?,
    }
    disk.sync_directory(parent(path))
}

fn start_twice(
    corrupted: &MemoryDisk,
    config: &Arc<NodeConfig>,
    now: Now,
    good: &ReadOut,
) -> Result<&'static str, String> {
    let Ok(mut node) = OfflineNode::start(corrupted, config, now) else { return Ok("rot refused a start") };
    let first = node.read_out().map_err(|error| error.to_string())?;
    compare(&first, good)?;
    // Writes to the intact partitions must not mask the damage.
    for (id, contents) in &first {
        if let Ok(Contents { batches, ends_with: None, .. }) = contents
            && let Some(batch) = batches.last()
        {
            // Whether or not the publish succeeds, the existing data must remain.
            let response = node.publish(*id, batch.clone());
            // The waits of all partitions together would be long enough for a compaction.
            if response.is_err_and(|error| error.kind == ErrorKind::Recovering) {
                break;
            }
        }
    }
    drop(node);
    let mut node =
        OfflineNode::start(corrupted, config, now).map_err(|error| format!("the next start is refused: {error}"))?;
    let second = node.read_out().map_err(|error| error.to_string())?;
    for (id, before) in &first {
        match (before, second.get(id)) {
            (Err(error), _) if !matches!(error.kind, ErrorKind::StorageFailed | ErrorKind::LogDamaged) => {
                return Err(format!("partition {id} does not serve: {error}"));
            }
            (Err(_), Some(Err(_))) => {}
            (Ok(before), Some(Ok(after))) => check_prefix(*id, after, before)?,
            (Ok(_), Some(Err(error))) => {
                return Err(format!("partition {id} served, and not after the next start: {error}"));
            }
            (Err(error), _) => return Err(format!("partition {id} serves again, which was refused: {error}")),
            (Ok(_), None) => return Err(format!("partition {id} is gone after the next start")),
        }
    }
    let refused = first.values().filter(|contents| contents.is_err()).count();
    let ends = first.values().flatten().any(|contents| contents.ends_with.is_some());
    Ok(match refused {
        0 if ends => "rot ended a read",
        0 => "rot was harmless",
        _ if refused == first.len() => "rot refused all partitions",
        _ => "rot refused some partitions",
    })
}

fn compare(corrupted: &ReadOut, good: &ReadOut) -> Result<(), String> {
    if corrupted.keys().ne(good.keys()) {
        return Err("there are other topics".into());
    }
    for (id, contents) in corrupted {
        let (Ok(contents), Some(Ok(good))) = (contents, good.get(id)) else { continue };
        if contents.ends_with.is_some() {
            check_partial_read(*id, contents, good)?;
        } else {
            // Extra data is harmless. Damage before a journal's torn tail keeps that tail from being truncated. If the
            // files no longer record what retention deleted, the journal may restore it.
            check_prefix(*id, &from(contents, good.earliest), good)?;
        }
    }
    Ok(())
}

/// Checks that a read which ended with an error has skipped and changed no record. It may have records that compaction
/// has removed: a stale block has the valid frames of the segment's earlier version.
fn check_partial_read(id: PartitionId, read: &Contents, good: &Contents) -> Result<(), String> {
    let records = |contents: &Contents| {
        let batches = contents.batches.iter().map(|bytes| batch::decode(bytes.clone(), DECODED_BYTES_MAX));
        let batches = batches.collect::<Result<Vec<_>, _>>().map_err(|error| format!("partition {id}: {error}"))?;
        Ok::<_, String>(BTreeMap::from_iter(batches.into_iter().flat_map(|batch| batch.records)))
    };
    if check_prefix(id, good, read).is_ok() {
        return Ok(());
    }
    let (read, good) = (records(read)?, records(good)?);
    let Some((last, _)) = read.last_key_value() else { return Err(format!("partition {id} has other batches")) };
    match good.range(..=last).find(|(offset, record)| read.get(offset) != Some(record)) {
        Some((offset, _)) => Err(format!("partition {id} has skipped or changed record {offset}")),
        None => Ok(()),
    }
}

/// A partition's contents from `earliest` on. A partition that starts later is unchanged.
fn from(contents: &Contents, earliest: u64) -> Contents {
    let mut contents = contents.clone();
    if contents.earliest < earliest {
        let is_before =
            |batch: &Bytes| BatchHeader::parse(batch).is_ok_and(|batch| batch.base_offset < earliest as i64);
        contents.batches.retain(|batch| !is_before(batch));
        contents.earliest = earliest;
    }
    contents
}

/// Checks that `part` is a prefix of `whole`.
fn check_prefix(id: PartitionId, whole: &Contents, part: &Contents) -> Result<(), String> {
    if part.ends_with.is_some() || whole.ends_with.is_some() {
        let both = whole.batches.iter().zip(&part.batches);
        let same = both.into_iter().all(|(whole, part)| whole == part);
        return if same { Ok(()) } else { Err(format!("partition {id} has other batches")) };
    }
    let has_more = whole.batches.len() > part.batches.len();
    let same = whole.earliest == part.earliest && whole.batches.starts_with(&part.batches);
    if same && (has_more || whole.cursors == part.cursors) {
        return Ok(());
    }
    let text = |contents: &Contents| format!("{} batches up to {}", contents.batches.len(), contents.high_watermark);
    Err(format!("partition {id} has {}, not {}", text(whole), text(part)))
}

/// The damaged file, and a description of the damage.
pub(crate) struct Damaged {
    pub(crate) path: String,
    pub(crate) description: String,
}

/// Flips a bit in a journal write that nothing proves to be synced, although it may have been acknowledged.
fn flip_last_write(disk: &MemoryDisk, rng: &mut Rng) -> Option<Damaged> {
    let files = disk.paths().into_iter().filter(|path| path.starts_with(JOURNALS) && is_journal_file(path));
    let journals: BTreeMap<String, String> = files.map(|path| (parent(&path).to_owned(), path)).collect();
    let mut writes: Vec<_> = journals.values().flat_map(|path| unproven(disk, path)).collect();
    for path in disk.paths().into_iter().filter(|path| path.ends_with(EXPRESS)) {
        writes.extend(last_express_write(&disk.file(&path)?).map(|place| (path, place)));
    }
    if writes.is_empty() {
        return None;
    }
    let (path, place) = rng.pick(&writes).clone();
    let mut bytes = disk.file(&path)?;
    // Most of a small write is padding.
    let used = bytes.get(place.clone())?.iter().rposition(|byte| *byte != 0)?;
    let at = place.start + rng.within(0..=used as u64) as usize;
    bytes[at] ^= 1 << rng.below(8);
    disk.set_file(&path, bytes);
    Some(Damaged { description: format!("{path}: a bit of byte {at}, in one of the last writes"), path })
}

/// Damages one file. Returns `None` if the random choice is not eligible.
fn damage(disk: &MemoryDisk, older: Option<&MemoryDisk>, rng: &mut Rng) -> Option<Damaged> {
    let of_journals = rng.per_mille(700);
    let is_selected = |path: &String| {
        let is_data = path.starts_with(JOURNALS) || path.starts_with("partitions/") || path.starts_with("metadata/");
        is_data && path.starts_with(JOURNALS) == of_journals && !is_prepared(path)
    };
    let paths: Vec<String> = disk.paths().into_iter().filter(is_selected).collect();
    if paths.is_empty() {
        return None;
    }
    let path = rng.pick(&paths).clone();
    let spared = match &path {
        path if path.ends_with(EXPRESS) => {
            Vec::from_iter(last_express_write(&disk.file(path)?).map(|place| (path.clone(), place)))
        }
        path if of_journals && is_journal_file(path) => unproven(disk, path),
        _ => Vec::new(),
    };
    let is_spared = |range: &Range<usize>| {
        spared.iter().any(|(at, spared)| *at == path && spared.start < range.end && range.start < spared.end)
    };
    let mut bytes = disk.file(&path)?;
    if bytes.is_empty() {
        return None;
    }
    let kind = *rng.pick(&[
        Kind::Flip,
        Kind::Flip,
        Kind::Lost,
        Kind::Stale,
        Kind::Stale,
        Kind::Misdirected,
        Kind::Short,
        Kind::Missing,
    ]);
    let before = match kind {
        Kind::Stale => before(older, &path, bytes.len(), rng),
        _ => Vec::new(),
    };
    // The blocks that differ from their earlier contents.
    let changed: Vec<usize> =
        (0..before.len()).step_by(BLOCK_BYTES).filter(|at| block_of(&before, *at) != block_of(&bytes, *at)).collect();
    let at = match kind {
        Kind::Stale if changed.is_empty() => return None,
        Kind::Stale => *rng.pick(&changed),
        _ => rng.below(bytes.len() as u64) as usize,
    };
    let (sector, block) = (at / SECTOR_BYTES * SECTOR_BYTES, at / BLOCK_BYTES * BLOCK_BYTES);
    let range = match kind {
        Kind::Flip => at..at + 1,
        Kind::Lost => sector..(sector + SECTOR_BYTES).min(bytes.len()),
        Kind::Stale | Kind::Misdirected => block..(block + BLOCK_BYTES).min(bytes.len()),
        Kind::Short => at..bytes.len(),
        Kind::Missing => 0..bytes.len(),
    };
    // The loss of a journal's newest file, or of its header, is undetectable. So is that of the doubts which earlier
    // damage has left.
    let is_lost = matches!(kind, Kind::Missing) || (matches!(kind, Kind::Short) && at < SECTOR_BYTES);
    let is_newest = is_journal_file(&path) && paths.iter().rfind(|other| parent(other) == parent(&path)) == Some(&path);
    let loses_express_file = is_lost && path.ends_with(EXPRESS);
    if (is_spared(&range) && !loses_express_file)
        || (of_journals && is_lost && (is_newest || path.ends_with("/doubts")))
    {
        return None;
    }
    match kind {
        Kind::Flip => bytes[at] ^= 1 << rng.below(8),
        Kind::Lost => bytes[range.clone()].fill(0),
        Kind::Stale => bytes[range.clone()].copy_from_slice(&before[range.clone()]),
        Kind::Misdirected => {
            let from = rng.below((bytes.len() - range.len()) as u64 / BLOCK_BYTES as u64 + 1) as usize * BLOCK_BYTES;
            bytes.copy_within(from..from + range.len(), range.start);
        }
        Kind::Short => bytes.truncate(at),
        Kind::Missing => {
            disk.remove(&path).ok()?;
            return Some(Damaged { description: format!("{path} is gone"), path });
        }
    }
    disk.set_file(&path, bytes);
    Some(Damaged { description: format!("{path}: {kind:?} of the bytes {range:?}"), path })
}

/// A file's earlier contents: from the older disk, or from a file in the same directory that may have been recycled
/// into it. Otherwise zeros, as for a file that was replaced atomically.
fn before(older: Option<&MemoryDisk>, path: &str, len: usize, rng: &mut Rng) -> Vec<u8> {
    let older = older.filter(|_| path.starts_with(JOURNALS) || path.ends_with(".log"));
    let others: Vec<String> = older.map(MemoryDisk::paths).unwrap_or_default();
    let others: Vec<String> = others.into_iter().filter(|other| parent(other) == parent(path)).collect();
    let earlier = if others.is_empty() || !path.starts_with(JOURNALS) { None } else { Some(rng.pick(&others).clone()) };
    let bytes = older.and_then(|older| older.file(path).or_else(|| older.file(&earlier?)));
    let mut bytes = bytes.unwrap_or_default();
    bytes.resize(len, 0);
    bytes
}

/// The block at `at`, which may be short at the end of the file.
fn block_of(bytes: &[u8], at: usize) -> &[u8] {
    &bytes[at..(at + BLOCK_BYTES).min(bytes.len())]
}

/// The bytes of the write with the highest position in an express file. Its header follows the tag 1, and has the position
/// at byte 4 and the length at byte 44.
fn last_express_write(file: &[u8]) -> Option<Range<usize>> {
    let first_blocks = file.as_chunks::<BLOCK_BYTES>().0.iter().enumerate().filter(|(_, block)| block[0] == 1);
    let (number, block) = first_blocks.max_by_key(|(_, block)| (&block[1 + 4..]).get_u64_le())?;
    let blocks = ((&block[1 + 44..]).get_u32_le() as usize).div_ceil(BLOCK_BYTES - 1);
    Some(number * BLOCK_BYTES..(number + blocks) * BLOCK_BYTES)
}

/// Whether a file below [`JOURNALS`] is in a journal's directory, and not beside it.
fn is_journal_file(path: &str) -> bool {
    path.matches('/').count() == 3
}

/// Whether a journal file is free: preallocated or recycled.
fn is_prepared(path: &str) -> bool {
    path.starts_with(JOURNALS) && path.rsplit('/').next().is_some_and(inspect::is_free_name)
}

/// The files and byte ranges of the writes in this file's journal that nothing proves to be synced.
fn unproven(disk: &MemoryDisk, path: &str) -> Vec<(String, Range<usize>)> {
    let directory = parent(path);
    let mut stated = 0;
    let mut writes = Vec::new();
    // Recovery ignores the contents of free files.
    let counts = |other: &String| parent(other) == directory && !is_prepared(other);
    for path in disk.paths().into_iter().filter(counts) {
        // A file with an unreadable header proves nothing.
        let _ = inspect::inspect(disk, &path, &mut |item| match item {
            Item::File(file) => stated = stated.max(file.synced.0),
            Item::Write(write) => {
                stated = stated.max(write.synced.0);
                let place = write.offset as usize..(write.offset + write.bytes) as usize;
                writes.push((write.last_sequence().0, path.clone(), place));
            }
            Item::Void { .. } => {}
        });
    }
    let unproven = writes.into_iter().filter(|(last, ..)| *last > stated);
    unproven.map(|(_, path, place)| (path, place)).collect()
}

#[cfg(test)]
mod tests {
    use lockgate_wire::batch::{BatchBuilder, Codec, Record, delivery_prefix};
    use lockgate_wire::{Error, Offset, TopicId};

    use super::*;

    /// A partition with single-record batches at these offsets.
    fn read_out(earliest: u64, high_watermark: u64) -> ReadOut {
        let batch = |offset: u64| {
            let mut batch = BatchBuilder::new(Codec::None);
            batch.push(&Record::default()).unwrap();
            let mut bytes = batch.build(None).to_vec();
            let prefix = delivery_prefix(Offset(offset), bytes.len(), 1);
            bytes[..prefix.len()].copy_from_slice(&prefix);
            Bytes::from(bytes)
        };
        let batches = (earliest..high_watermark).map(batch).collect();
        let contents = Contents { earliest, high_watermark, batches, ends_with: None, cursors: Vec::new() };
        [(PartitionId { topic: TopicId(1), partition: 0 }, Ok(contents))].into()
    }

    #[test]
    fn only_expired_records_may_reappear() {
        compare(&read_out(0, 6), &read_out(4, 6)).unwrap();
        compare(&read_out(0, 6), &read_out(6, 6)).unwrap();
        compare(&read_out(0, 5), &read_out(4, 6)).unwrap_err();
        compare(&read_out(5, 6), &read_out(4, 6)).unwrap_err();
    }

    #[test]
    fn a_read_that_ends_with_an_error_may_only_add_compacted_records() {
        let without = |offset: usize, ends_with: Option<Error>| {
            let mut read = read_out(0, 6);
            let contents = read.values_mut().flatten().next().unwrap();
            contents.batches.remove(offset);
            contents.ends_with = ends_with;
            read
        };
        let damage = Some(Error::new(ErrorKind::LogDamaged, "damaged"));
        compare(&without(5, damage.clone()), &without(2, None)).unwrap();
        compare(&without(3, damage), &without(2, None)).unwrap_err();
    }

    #[test]
    fn a_copy_has_every_file() {
        let disk = MemoryDisk::new();
        disk.create_directory("a/b").unwrap();
        disk.set_file("a/b/c", b"c".to_vec());
        disk.set_file("d", b"d".to_vec());
        let copy = copy(&disk).unwrap();
        assert_eq!(copy.paths(), disk.paths());
        assert_eq!(copy.file("a/b/c").unwrap(), b"c");
    }
}
