//! Frames that releases up to 0.5.0 wrote ahead of the journal, whose record only refers to them.
//!
//! Such a frame is the only copy of its batch, and the whole log before it is durable. Frames that a crash left without
//! a record were never acknowledged, and the next open truncates them.

use lockgate_wire::Offset;

use crate::field::{get_u32, get_u64};

/// The location of a frame that was written ahead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameLocation {
    /// The base offset of its segment.
    pub segment: Offset,
    /// Its byte offset in the segment's log.
    pub byte: u64,
    /// Its size, the batch included.
    pub bytes: u64,
    /// The checksum in its header, which covers the whole frame.
    pub crc: u32,
}

impl FrameLocation {
    /// The encoded size.
    pub const ENCODED_BYTES: usize = 8 + 8 + 8 + 4;

    /// Decodes a location, whose fields are little endian.
    pub fn decode(bytes: &[u8; Self::ENCODED_BYTES]) -> Self {
        Self {
            segment: Offset(get_u64(bytes, 0)),
            byte: get_u64(bytes, 8),
            bytes: get_u64(bytes, 16),
            crc: get_u32(bytes, 24),
        }
    }
}
