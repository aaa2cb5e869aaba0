//! Reads the [express file](crate::journal::Express), which may have confirmed records that the journal lacks.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::doubt::Doubt;
use super::remains::{Cause, Medium, Remains};
use super::walk::Walk;
use super::{Cut, RecoveredRecord, scan};
use crate::disk::{Disk, DiskError, DiskResult, FileOp, Path};
use crate::journal::express::FILE_BYTES;
use crate::journal::express::format::{
    Announcement, CONTENT_BYTES, FIRST_BLOCK, Link, OTHER_BLOCK, WRITE_BLOCKS_MAX, write_bytes,
};
use crate::journal::format::{self, BLOCK_BYTES, WriteHeader};
use crate::journal::{JournalConfig, JournalKind};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// What an operator writes into the announcement to start without the file's records.
const DISCARD: &str = "discard";

/// A write with a valid header.
struct Write {
    header: WriteHeader,
    /// From its header to the end of the file, without the tags.
    bytes: Bytes,
    /// `None`: some are invalid.
    records: Option<Vec<RecoveredRecord>>,
}

/// The offset of an invalid place, and its defect.
type Fault = (u64, &'static str);

/// The express file of a synced journal, as it was found.
pub(super) struct Ring {
    path: Path,
    announcement_path: Path,
    /// Whether the announcement's file exists, valid or not.
    has_announcement: bool,
    announcement: Option<Announcement>,
    is_discarded: bool,
    bytes: DiskResult<Bytes>,
    /// By their offsets.
    writes: BTreeMap<u64, Write>,
    /// Whether it has records that the journal lacks.
    is_needed: bool,
}

impl Ring {
    /// `None` if there is no trace of one.
    pub(super) fn read(disk: &dyn Disk, config: &JournalConfig) -> DiskResult<Option<Self>> {
        if config.kind != JournalKind::Synced {
            return Ok(None);
        }
        let announcement_path = config.express_announcement_path();
        let announced = match disk.read(&announcement_path, 0, Announcement::BYTES) {
            Err(error) if error.is_missing() => None,
            bytes => Some(bytes?),
        };
        let path = config.express_path();
        let bytes = disk.read(&path, 0, FILE_BYTES as usize);
        if announced.is_none() && bytes.as_ref().is_err_and(DiskError::is_missing) {
            return Ok(None);
        }
        Ok(Some(Self {
            path,
            announcement_path,
            has_announcement: announced.is_some(),
            is_discarded: announced.as_ref().is_some_and(|bytes| bytes.trim_ascii() == DISCARD.as_bytes()),
            announcement: announced.and_then(|bytes| Announcement::decode(&bytes)),
            writes: writes(bytes.as_deref().unwrap_or_default(), format::express_salt(&config.identity)),
            bytes,
            is_needed: false,
        }))
    }

    /// The last record that its writes declare durable in the journal of this incarnation.
    pub(super) fn declared(&self, epoch: u64) -> u64 {
        let newest = self.newest().filter(|_| self.announcement.is_some_and(|announced| announced.epoch == epoch));
        newest.map_or(0, |(link, _)| link.synced)
    }

    /// Continues a finished walk with the records that the journal lacks, and returns them. Damage to a write that may
    /// have had such records counts as a gap at the journal's end.
    pub(super) fn examine(
        &mut self,
        walk: &mut Walk<'_>,
        doubts: &mut Vec<Doubt>,
        record: &mut dyn FnMut(RecoveredRecord),
    ) -> DiskResult<Vec<RecoveredRecord>> {
        if self.is_discarded {
            let bytes = self.bytes.clone().unwrap_or_default();
            doubts.push(Doubt { file: self.path.clone(), offset: 0, groups: None, bytes, is_corrupt: true });
            return Ok(Vec::new());
        }
        // A graceful shutdown has left every record in the journal.
        let is_ended = walk.end_mark.is_some();
        if let Err(error) = &self.bytes
            && !error.is_missing()
            && (!is_ended || error.is_resource_exhausted())
        {
            return Err(error.clone());
        }
        let in_use = self.announcement.filter(|announced| (1..=announced.epoch).contains(&walk.epoch));
        if let Some(announced) = in_use.filter(|_| !is_ended && !walk.ends_in_gap) {
            match self.check(announced.file_bytes, walk.expected) {
                Ok(doubt) => doubts.extend(doubt),
                Err((offset, what)) => {
                    let remedy = format!(
                        "put it back, or if the broker does not start and you have no backup, write `{DISCARD}` into {} to \
                         give up its records",
                        self.announcement_path
                    );
                    walk.lose_end(&self.path, offset, format!("{what}; {remedy}"));
                }
            }
        }
        let complete = self.writes.iter().filter_map(|(offset, write)| Some((*offset, write.records.as_ref()?)));
        let all = complete.flat_map(|(offset, records)| records.iter().map(move |record| (offset, record.clone())));
        let mut found = Vec::from_iter(all.filter(|(_, record)| walk.lacks(record)));
        found.sort_by_key(|(_, record)| record.sequence);
        self.is_needed = !found.is_empty();
        // After a gap, its records would clear the suspicion of groups that may have lost later ones.
        Ok(if walk.ends_in_gap { Vec::new() } else { walk.rescue(found, record) })
    }

    /// Makes the file durable, or removes it if it has nothing that the journal lacks.
    pub(super) fn repair(self, disk: &dyn Disk, ends_in_gap: bool, cuts: &mut Vec<Cut>) -> DiskResult<()> {
        let Self { path, bytes, .. } = self;
        let bytes = bytes.unwrap_or_default();
        match (self.is_needed, ends_in_gap) {
            // Its records must not return after a repair.
            (true, true) => {
                let to = format!("{path}.unused");
                let why = format!(
                    "the journal's end is damaged; if you restore that, rename {to} back before the next start"
                );
                cuts.push(Cut { file: path.clone(), offset: 0, bytes: bytes.len() as u64, why });
                FileOp::Rename { from: path, to: to.into() }.execute(disk)?;
            }
            (true, false) => _ = FileOp::Overwrite { path, offset: 0, pieces: vec![bytes] }.execute(disk)?,
            // It may be the only evidence of the gap.
            (false, true) => {}
            (false, false) => {
                if self.has_announcement {
                    FileOp::Remove { paths: vec![self.announcement_path] }.execute(disk)?;
                }
                FileOp::Remove { paths: vec![path] }.execute(disk)?;
            }
        }
        Ok(())
    }

    fn newest(&self) -> Option<(Link, &Write)> {
        let linked = self.writes.values().filter_map(|write| Some((Link::of(&write.header)?, write)));
        linked.max_by_key(|(link, _)| link.position)
    }

    /// Checks the writes that may have the record `expected` or later ones. Only the last may be incomplete.
    fn check(&self, file_bytes: u64, expected: u64) -> Result<Option<Doubt>, Fault> {
        let bytes = self.bytes.as_ref().map_err(|_| (0, "it is missing"))?;
        if (bytes.len() as u64) < file_bytes {
            return Err((bytes.len() as u64, "it is truncated"));
        }
        let newest = self.newest();
        let mut later = newest.map(|(link, _)| link);
        while let Some(link) = later.filter(|link| link.earlier_last >= expected) {
            let offset = link.previous % file_bytes;
            let write = self.writes.get(&offset).filter(|write| write.records.is_some());
            let previous = write.and_then(|write| Link::of(&write.header));
            let previous = previous.filter(|one| one.position == link.previous && one.position < link.position);
            later = Some(previous.ok_or((offset, "a write that a later one has followed is invalid"))?);
        }
        let doubt = |offset, groups, cause| Doubt {
            file: self.path.clone(),
            offset,
            groups,
            bytes: bytes.clone(),
            is_corrupt: cause == Cause::Corrupt,
        };
        // A header shares its sector with the tag, so no crash leaves one without the other.
        let head = newest.map_or(0, |(link, write)| link.position + write_bytes(write.header.length as usize) as u64);
        let head = head % file_bytes;
        let may_wrap = head + WRITE_BLOCKS_MAX as u64 * BLOCK > file_bytes;
        for offset in [head].into_iter().chain(may_wrap.then_some(0)) {
            match bytes.get(offset as usize).copied() {
                Some(FIRST_BLOCK) if !self.writes.contains_key(&offset) => {
                    return Ok(Some(doubt(offset, None, Cause::Corrupt)));
                }
                Some(FIRST_BLOCK | OTHER_BLOCK) => {}
                _ => return Err((offset, "the block after its last valid write is wiped or overwritten")),
            }
        }
        let Some((link, write)) = newest.filter(|(link, _)| link.last >= expected) else { return Ok(None) };
        let finding = Remains { bytes: &write.bytes, medium: Medium::Ring }.examine(&write.header);
        Ok(finding.cause.map(|cause| doubt(link.position % file_bytes, finding.groups, cause)))
    }
}

fn writes(file: &[u8], salt: u32) -> BTreeMap<u64, Write> {
    let content = Bytes::from(Vec::from_iter(file.chunks(BLOCK_BYTES).map(|block| &block[1..])).concat());
    let first_blocks = file.iter().step_by(BLOCK_BYTES).enumerate().filter(|(_, tag)| **tag == FIRST_BLOCK);
    let write = |(block, _)| {
        let bytes = content.slice(block * CONTENT_BYTES..);
        let header = WriteHeader::decode(&bytes, salt).filter(|header| header.block as usize == block)?;
        let records = scan::records_with_gaps(&header, &bytes).ok().map(|(records, _)| records);
        Some((block as u64 * BLOCK, Write { header, bytes, records }))
    };
    first_blocks.filter_map(write).collect()
}
