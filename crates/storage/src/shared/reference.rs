//! The records of a `<base>.refs` file. They have one size, and are ordered by position and by shared file.
//!
//! | Bytes | Field |
//! |---|---|
//! | 4 | CRC of the rest |
//! | 1, 1 | Version, zero |
//! | 2, 8, 8 | The shared file's shard, incarnation and number |
//! | 8 | The batch's offset in that file |
//! | 8, 8 | The frame's position in the log, and its size |
//! | 48 | The frame's header |

use bytes::{BufMut, BytesMut};
use lockgate_wire::ShardId;

use super::SharedId;
use crate::field::{get_u32, get_u64};
use crate::segment::FRAME_HEADER_BYTES;

const VERSION: u8 = 1;
const FIELDS_BYTES: usize = 48;
pub(super) const BYTES: usize = FIELDS_BYTES + FRAME_HEADER_BYTES;

/// Stands for one frame of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reference {
    pub(super) file: SharedId,
    pub(super) offset: u64,
    pub(super) position: u64,
    pub(super) bytes: u64,
    pub(super) header: [u8; FRAME_HEADER_BYTES],
}

impl Reference {
    /// The position after the frame.
    pub(super) fn end(&self) -> u64 {
        self.position + self.bytes
    }

    /// The bytes in the shared file.
    pub(super) fn batch_bytes(&self) -> u64 {
        self.bytes - FRAME_HEADER_BYTES as u64
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_slice(&[0, 0, 0, 0, VERSION, 0]);
        out.put_u16_le(self.file.shard.0);
        for field in [self.file.incarnation, self.file.file, self.offset, self.position, self.bytes] {
            out.put_u64_le(field);
        }
        out.put_slice(&self.header);
        let crc = crc32c::crc32c(&out[start + 4..]);
        out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    }

    /// `None`: it is torn or damaged. Its frame then reads as zeros, which the log's own checks find.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != BYTES || bytes[4] != VERSION || get_u32(bytes, 0) != crc32c::crc32c(&bytes[4..]) {
            return None;
        }
        let shard = ShardId(u16::from_le_bytes([bytes[6], bytes[7]]));
        let reference = Self {
            file: SharedId { incarnation: get_u64(bytes, 8), shard, file: get_u64(bytes, 16) },
            offset: get_u64(bytes, 24),
            position: get_u64(bytes, 32),
            bytes: get_u64(bytes, 40),
            header: bytes[FIELDS_BYTES..].try_into().ok()?,
        };
        let is_in_range = reference.position.max(reference.offset).checked_add(reference.bytes).is_some();
        (is_in_range && (FRAME_HEADER_BYTES as u64..=u32::MAX.into()).contains(&reference.bytes)).then_some(reference)
    }
}
