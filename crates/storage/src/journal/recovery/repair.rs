//! Makes recovery's decision durable: syncs the valid records, zeroes the torn tail, and removes unused files.
//!
//! A crash may interrupt any step. Each one only erases data that was already invalid, so the next recovery reaches the
//! same decision.

use bytes::Bytes;

use super::error::RecoveryError;
use super::inventory::Inventory;
use super::walk::LogEnd;
use super::{Cut, Free};
use crate::disk::{Disk, DiskResult, Path};
use crate::journal::JournalConfig;
use crate::journal::format::BLOCK_BYTES;

/// The chunk size for writing zeros.
const ZERO_CHUNK_BYTES: usize = 1024 * 1024;

/// Files without valid records that are kept as evidence.
pub(super) struct Keeps {
    /// The newest, unused file, which reveals damage before it.
    pub(super) unused: bool,
    /// Already freed files: the gap after them makes recovery scan ahead for the declaration that frees them.
    pub(super) freed: bool,
}

/// Repairs the journal. The files in `keeps` stay, since the next recovery needs them to reach the same decision.
pub(super) fn repair(
    disk: &dyn Disk,
    config: &JournalConfig,
    inventory: &Inventory,
    end: &LogEnd,
    keeps: Keeps,
) -> Result<Vec<Cut>, RecoveryError> {
    let mut cuts = Vec::new();
    for file in inventory.freed.iter().filter(|_| !keeps.freed) {
        let why = "it was already freed, but its removal was not durable".into();
        cuts.push(remove(disk, config, &file.path, file.bytes, why)?);
    }
    if let Some(unused) = inventory.unused.as_ref().filter(|_| !keeps.unused) {
        let (_, what) = unused.fault.as_ref().expect("an unused file has a header fault");
        cuts.push(remove(disk, config, &unused.path, unused.bytes, format!("created but never used: {what}"))?);
    }
    for index in end.removed(inventory) {
        let file = &inventory.files[index];
        let why = "nothing in it follows the retained records, and none of it was synced".into();
        cuts.push(remove(disk, config, &file.path, file.bytes, why)?);
    }
    if let Some(tail) = end.tail.as_ref().filter(|tail| tail.end > tail.offset) {
        let file = &inventory.files[tail.file];
        let bytes = tail.end - tail.offset;
        zero(disk, &file.path, tail.offset, bytes)?;
        cuts.push(Cut { file: file.path.clone(), offset: tail.offset, bytes, why: tail.why.clone() });
    }
    // The process may have died, or a sync failed, after a write. Rewriting the same bytes dirties their pages again,
    // so the sync below covers them even if the kernel gave up on them. Bytes that were durable do not change.
    for write in &end.unsynced {
        let path = &inventory.files[write.file].path;
        let bytes = disk.read(path, write.offset, usize::try_from(write.bytes).unwrap_or(usize::MAX))?;
        disk.write(path, write.offset, &[bytes])?;
    }
    let kept = inventory.files.len() - end.removed(inventory).count();
    for file in &inventory.files[..kept] {
        disk.sync(&file.path)?;
    }
    disk.sync_directory(&config.directory)?;
    Ok(cuts)
}

/// Keeps one prepared file of the right size, regardless of its contents: stale bytes are never valid. Its last block
/// is rewritten, so that its size is durable even if its creator died first.
pub(super) fn tidy_free_files(
    disk: &dyn Disk,
    config: &JournalConfig,
    inventory: &Inventory,
) -> Result<Option<Free>, RecoveryError> {
    let keep = inventory.free.iter().find(|file| file.bytes == config.file_bytes).map(|file| &file.path);
    // A write to a file that holds no space would fail the journal on a full disk.
    let keep = keep.filter(|path| !disk.fill_holes(path).is_err_and(|error| error.is_full()));
    for file in inventory.free.iter().filter(|file| Some(&file.path) != keep) {
        disk.remove(&file.path)?;
        disk.sync_directory(&config.directory)?;
    }
    let Some(path) = keep.cloned() else { return Ok(None) };
    let last = config.file_bytes - BLOCK_BYTES as u64;
    zero(disk, &path, last, BLOCK_BYTES as u64)?;
    // A newly created file has no header.
    let reused = disk.read(&path, 0, BLOCK_BYTES)?.iter().any(|byte| *byte != 0);
    Ok(Some(Free { path, reused, bytes: config.file_bytes }))
}

/// Removes one file durably, so that a crash leaves no gap in the file numbers.
fn remove(disk: &dyn Disk, config: &JournalConfig, file: &Path, bytes: u64, why: String) -> DiskResult<Cut> {
    disk.remove(file)?;
    disk.sync_directory(&config.directory)?;
    Ok(Cut { file: file.clone(), offset: 0, bytes, why })
}

fn zero(disk: &dyn Disk, path: &Path, offset: u64, bytes: u64) -> DiskResult<()> {
    let chunk = Bytes::from(vec![0; bytes.min(ZERO_CHUNK_BYTES as u64) as usize]);
    let mut done = 0;
    while done < bytes {
        let len = (bytes - done).min(ZERO_CHUNK_BYTES as u64);
        disk.write(path, offset + done, &[chunk.slice(..len as usize)])?;
        done += len;
    }
    disk.sync(path)
}
