//! Reads an unsealed log up to its first unreadable block.
//!
//! After a failed write-back, ext4 fails every read of the affected pages until they are truncated or the volume is
//! mounted again. The journal still has their data.

use bytes::Bytes;

use crate::disk::{BLOCK_BYTES, Disk, DiskError, DiskResult};

/// Like [`Disk::read`], but returns the bytes before an unreadable block together with the error.
pub(super) fn read(disk: &dyn Disk, path: &str, offset: u64, len: usize) -> DiskResult<(Bytes, Option<DiskError>)> {
    let is_of_data = |error: &DiskError| error.stage == "read" && error.errno == DiskError::EIO;
    match disk.read(path, offset, len) {
        Err(error) if is_of_data(&error) => {}
        whole => return Ok((whole?, None)),
    }
    let mut bytes = Vec::new();
    while bytes.len() < len {
        let at = offset + bytes.len() as u64;
        let wanted = (BLOCK_BYTES - (at % BLOCK_BYTES as u64) as usize).min(len - bytes.len());
        let block = match disk.read(path, at, wanted) {
            Err(error) if is_of_data(&error) => return Ok((bytes.into(), Some(error))),
            block => block?,
        };
        bytes.extend_from_slice(&block);
        if block.len() < wanted {
            break;
        }
    }
    Ok((bytes.into(), None))
}
