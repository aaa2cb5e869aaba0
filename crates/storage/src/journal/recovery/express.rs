//! Reads the [express file](crate::journal::Express), which may have confirmed records that the journal lacks.

use bytes::Bytes;

use super::walk::Walk;
use super::{Cut, RecoveredRecord, scan};
use crate::disk::{Disk, DiskResult, FileOp};
use crate::journal::express::{CONTENT_BYTES, FILE_BYTES, FIRST_BLOCK};
use crate::journal::format::{self, BLOCK_BYTES, WriteHeader};
use crate::journal::{JournalConfig, JournalKind};

/// Continues a finished walk with those records, and returns them. The file is then durable, or gone if it had none.
pub(super) fn recover(
    disk: &dyn Disk,
    config: &JournalConfig,
    walk: &mut Walk<'_>,
    cuts: &mut Vec<Cut>,
) -> DiskResult<Vec<RecoveredRecord>> {
    if config.kind != JournalKind::Synced {
        return Ok(Vec::new());
    }
    let path = config.express_path();
    let bytes = match disk.read(&path, 0, FILE_BYTES as usize) {
        Err(error) if error.is_missing() => return Ok(Vec::new()),
        // A graceful shutdown has left every record in the journal.
        Err(error) if walk.end_mark.is_some() && !error.is_resource_exhausted() => Bytes::new(),
        bytes => bytes?,
    };
    let mut found = records(&bytes, format::express_salt(&config.identity));
    found.retain(|(_, record)| walk.lacks(record));
    if found.is_empty() {
        FileOp::Remove { paths: vec![path] }.execute(disk)?;
    } else if walk.ends_in_gap {
        // Its records would clear the suspicion of groups that may have lost later ones, or return after a repair.
        let to = format!("{path}.unused");
        let why = format!("the journal's end is damaged; if you restore that, rename {to} back before the next start");
        cuts.push(Cut { file: path.clone(), offset: 0, bytes: bytes.len() as u64, why });
        FileOp::Rename { from: path, to: to.into() }.execute(disk)?;
        found.clear();
    } else {
        FileOp::Overwrite { path, offset: 0, pieces: vec![bytes] }.execute(disk)?;
    }
    Ok(walk.rescue(found))
}

/// The records of the file's complete writes, each with its write's offset, in the order of the journal.
fn records(file: &[u8], salt: u32) -> Vec<(u64, RecoveredRecord)> {
    let content = Bytes::from(Vec::from_iter(file.chunks(BLOCK_BYTES).map(|block| &block[1..])).concat());
    let mut records = Vec::new();
    for (block, _) in file.iter().step_by(BLOCK_BYTES).enumerate().filter(|(_, tag)| **tag == FIRST_BLOCK) {
        let write = content.slice(block * CONTENT_BYTES..);
        if let Some(header) = WriteHeader::decode(&write, salt).filter(|header| header.block as usize == block)
            && let Ok((found, _)) = scan::records_with_gaps(&header, &write)
        {
            records.extend(found.into_iter().map(|record| ((block * BLOCK_BYTES) as u64, record)));
        }
    }
    records.sort_by_key(|(_, record)| record.sequence);
    records
}
