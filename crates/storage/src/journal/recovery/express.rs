//! Reads the [express file](crate::journal::Express), which may have confirmed records that the journal lacks.

use bytes::Bytes;

use super::{RecoveredRecord, scan};
use crate::disk::{Disk, DiskResult, FileOp, Path};
use crate::journal::express::FILE_BYTES;
use crate::journal::format::{self, BLOCK_BYTES, WriteHeader};
use crate::journal::{JournalConfig, JournalKind};

/// The file as a start has found it.
pub(super) struct ExpressFile {
    path: Path,
    salt: u32,
    bytes: Bytes,
}

impl ExpressFile {
    /// `None`: the journal has none.
    pub(super) fn read(disk: &dyn Disk, config: &JournalConfig) -> DiskResult<Option<Self>> {
        if config.kind != JournalKind::Synced {
            return Ok(None);
        }
        let path = config.express_path();
        match disk.read(&path, 0, FILE_BYTES as usize) {
            Err(error) if error.is_missing() => Ok(None),
            bytes => Ok(Some(Self { path, salt: format::express_salt(&config.identity), bytes: bytes? })),
        }
    }

    /// The records of its complete writes, each with its write's offset, in the order of the journal.
    pub(super) fn records(&self) -> Vec<(u64, RecoveredRecord)> {
        let mut records = Vec::new();
        for offset in (0..self.bytes.len()).step_by(BLOCK_BYTES) {
            if let Some(header) = WriteHeader::decode(&self.bytes[offset..], self.salt)
                && header.block as usize == offset / BLOCK_BYTES
                && let Ok((found, _)) = scan::records_with_gaps(&header, &self.bytes.slice(offset..))
            {
                records.extend(found.into_iter().map(|record| (offset as u64, record)));
            }
        }
        records.sort_by_key(|(_, record)| record.sequence);
        records
    }

    /// Makes the file durable as it was read, or else removes it.
    pub(super) fn settle(self, disk: &dyn Disk, is_needed: bool) -> DiskResult<()> {
        let op = match is_needed {
            true => FileOp::Overwrite { path: self.path, offset: 0, pieces: vec![self.bytes] },
            false => FileOp::Remove { paths: vec![self.path] },
        };
        op.execute(disk).map(drop)
    }
}
