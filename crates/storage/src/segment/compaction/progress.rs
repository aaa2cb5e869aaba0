//! The file `compacted`: CRC-32C u32 over the rest, magic "LGC", version u8, then the fields of [`Progress`] as
//! little-endian u64. Without a valid one, the next pass covers the whole log.

use lockgate_wire::Offset;

use crate::disk::{Disk, DiskResult, FileOp};
use crate::field::{get_u32, get_u64};

const MAGIC: [u8; 4] = *b"LGC\x01";
const BYTES: usize = 32;

/// The result of a complete pass.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Progress {
    /// No record below this offset is superseded by another below it.
    pub clean: Offset,
    /// The records that the pass has kept.
    pub kept: u64,
    /// The first tombstone that a later pass could remove.
    pub first_tombstone: Option<Offset>,
}

impl Progress {
    pub(super) fn load(disk: &dyn Disk, directory: &str) -> Option<Self> {
        let bytes = disk.read(&format!("{directory}/compacted"), 0, BYTES + 1).ok()?;
        (bytes.len() == BYTES && bytes[4..8] == MAGIC && get_u32(&bytes, 0) == crc32c::crc32c(&bytes[4..])).then(|| {
            Self {
                clean: Offset(get_u64(&bytes, 8)),
                kept: get_u64(&bytes, 16),
                first_tombstone: get_u64(&bytes, 24).checked_sub(1).map(Offset),
            }
        })
    }

    pub(super) fn save(self, disk: &dyn Disk, directory: &str) -> DiskResult<()> {
        let fields =
            [self.clean.0, self.kept, self.first_tombstone.map_or(0, |offset| offset.0 + 1)].map(u64::to_le_bytes);
        let body = [&MAGIC[..], fields.as_flattened()].concat();
        let bytes = [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat();
        FileOp::Replace { path: format!("{directory}/compacted").into(), pieces: vec![bytes.into()] }
            .execute(disk)
            .map(drop)
    }
}
