//! Finds the invalid writes at the end of a journal that may have been confirmed.
//!
//! Writes are confirmed in order, so none was from the first one on that is torn.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use lockgate_wire::GroupId;

use super::remains::{Cause, Finding, Medium, Remains};
use super::scan::{self, FileView};
use crate::disk::{DiskResult, Path};
use crate::journal::format::{BLOCK_BYTES, WriteHeader};

/// Writes that recovery discards, although nothing shows that they never finished.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Doubt {
    /// The file.
    pub file: Path,
    /// The first write's offset.
    pub offset: u64,
    /// The groups that they have records of; `None` if that may be any.
    pub groups: Option<BTreeSet<GroupId>>,
    /// The discarded bytes.
    pub bytes: Bytes,
    /// No crash explains them. Otherwise they look like an ordinary torn write in a file that had other data before, which
    /// only other replicas can confirm.
    pub is_corrupt: bool,
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what =
            if self.is_corrupt { "damaged, and may have been acknowledged" } else { "incomplete, as after a crash" };
        write!(f, "{} has a write at offset {} that is {what}", self.file, self.offset)
    }
}

/// Examines a journal from the end of its chain, at `offset` and with the value `chain`.
pub(super) fn of_tail(view: &FileView<'_>, offset: u64, chain: u32) -> DiskResult<Option<Doubt>> {
    let medium = if view.reused { Medium::Stale } else { Medium::Zeros };
    let block = view.disk.read(view.path, offset, BLOCK_BYTES)?;
    let mut behind = offset + BLOCK_BYTES as u64;
    let Finding { cause, mut groups } = match view.header_of(&block, offset) {
        Some(header) => {
            behind = offset + header.padded_bytes();
            examine(view, medium, offset, &header)?
        }
        None => match (Remains { bytes: &block, medium }).examine_headless(chain) {
            Cause::Unknown if scan::next_write(view, behind, behind)?.write.is_none() => return Ok(None),
            cause => Finding { cause: Some(cause), groups: None },
        },
    };
    let Some(cause) = cause.filter(|cause| *cause != Cause::Torn) else { return Ok(None) };
    while let Some(known) = &mut groups
        && let Some((at, header)) = scan::next_write(view, behind, behind)?.write
    {
        behind = at + header.padded_bytes().max(BLOCK_BYTES as u64);
        match examine(view, medium, at, &header)? {
            Finding { cause: Some(Cause::Torn | Cause::Unknown), .. } => break,
            Finding { groups: Some(later), .. } => known.extend(later),
            Finding { groups: None, .. } => groups = None,
        }
    }
    let end = scan::beyond(view, offset, offset)?.end.max(behind);
    let bytes = view.disk.read(view.path, offset, (end - offset) as usize)?;
    Ok(Some(Doubt { file: view.path.clone(), offset, groups, bytes, is_corrupt: cause == Cause::Corrupt }))
}

fn examine(view: &FileView<'_>, medium: Medium, offset: u64, header: &WriteHeader) -> DiskResult<Finding> {
    let bytes = view.disk.read(view.path, offset, header.padded_bytes().min(view.bytes) as usize)?;
    Ok(Remains { bytes: &bytes, medium }.examine(header))
}
