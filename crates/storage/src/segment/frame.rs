//! A frame: a header with the batch's log metadata, then the batch.
//!
//! ```text
//!   0  CRC-32C u32, over 4 to 48 and the first 21 bytes of the batch
//!   4  magic "LGF", version u8        24  append time i64
//!   8  log index u64                  32  base offset u64
//!  16  term u64                       40  offset count u32
//!                                     44  batch bytes u32
//!  48  the batch, with its own CRC over its bytes from 21 on
//! ```
//! Little endian. The header's checksum also covers the batch bytes that the batch's own does not, so every byte is
//! under one of the two, and a size is trusted only after it is verified.
//!
//! Version 1 means that the batch was journaled first. Version 2 means that the frame was written *ahead* of its
//! journal record, which refers to it. Such writes start at a block boundary and end with zero *padding* up to the
//! next, so the only copy of durable data never shares a block with a later write. Version 3 is version 2 for a
//! replicated partition: the frame was *staged* before it was committed, and only the journal knows whether it is
//! valid. Only releases up to 0.5.0 write versions 2 and 3.

use std::ops::Range;

use bytes::Bytes;
use lockgate_wire::batch::{BatchHeader, HEADER_BYTES as BATCH_HEADER_BYTES};
use lockgate_wire::{LogIndex, Offset, Term, WallMs};

use super::StoredBatch;
use crate::disk::BLOCK_BYTES;
use crate::field::{get_u32, get_u64};

/// Bytes before the batch.
pub(crate) const HEADER_BYTES: usize = 48;
/// The smallest frame, and the bytes needed to verify a header.
pub(super) const MIN_FRAME_BYTES: usize = HEADER_BYTES + BATCH_HEADER_BYTES;
/// The version of a batch that was journaled first.
pub(super) const VERSION: u8 = 1;
/// The version of a batch that may never be committed. It is the latest known version.
pub(super) const VERSION_STAGED: u8 = 3;
/// First byte of a batch that its own checksum covers.
const BATCH_CRC_FROM: usize = 21;
const MAGIC: [u8; 3] = *b"LGF";

/// A frame that was read.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) batch: StoredBatch,
    /// Bytes of the whole frame.
    pub(super) bytes: usize,
    /// The greatest timestamp of its records.
    pub(super) max_timestamp: i64,
    /// The header's checksum. It covers the batch's checksum, and so identifies the whole frame.
    pub(super) crc: u32,
    pub(super) version: u8,
}

impl Frame {
    /// Whether it was written ahead of its journal record.
    pub(super) fn is_ahead(&self) -> bool {
        self.version != VERSION
    }

    pub(super) fn without_payload(&self) -> Self {
        Self { batch: StoredBatch { batch: Bytes::new(), ..self.batch }, ..*self }
    }
}

/// Why there is no frame at the front of some bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The frame needs this many bytes, and fewer are available.
    Incomplete(usize),
    /// The header is valid, but its version is unknown.
    Version(u8),
    /// It is not a frame.
    Bad(&'static str),
}

/// Bytes of a batch's frame.
pub(super) fn frame_bytes(batch: &StoredBatch) -> u64 {
    (HEADER_BYTES + batch.batch.len()) as u64
}

/// The length of the padding to the next block, if `bytes` at file offset `position` start with padding. `fault` is the
/// reason they are no frame, and `is_end` means that the file ends with them. The padding may extend beyond `bytes`.
pub(super) fn padding(bytes: &[u8], position: u64, fault: Fault, is_end: bool) -> Option<usize> {
    let len = (position.next_multiple_of(BLOCK_BYTES as u64) - position) as usize;
    let is_no_frame = match fault {
        Fault::Bad(_) => len > 0,
        // Too few bytes to tell: a frame may start with zeros, so they are padding only at the end of the file.
        Fault::Incomplete(_) => is_end && len > 0 && bytes.len() == len,
        Fault::Version(_) => false,
    };
    (is_no_frame && bytes.iter().take(len).all(|byte| *byte == 0)).then_some(len)
}

/// The header of a batch's frame.
pub(super) fn encode_header(batch: &StoredBatch, version: u8) -> [u8; HEADER_BYTES] {
    let mut h = [0; HEADER_BYTES];
    h[4..7].copy_from_slice(&MAGIC);
    h[7] = version;
    h[8..16].copy_from_slice(&batch.index.0.to_le_bytes());
    h[16..24].copy_from_slice(&batch.term.0.to_le_bytes());
    h[24..32].copy_from_slice(&batch.append_time.0.to_le_bytes());
    h[32..40].copy_from_slice(&batch.base_offset.0.to_le_bytes());
    h[40..44].copy_from_slice(&batch.count.to_le_bytes());
    h[44..48].copy_from_slice(&(batch.batch.len() as u32).to_le_bytes());
    let crc = header_crc(&h, &batch.batch);
    h[0..4].copy_from_slice(&crc.to_le_bytes());
    h
}

/// The offsets that a header states.
pub(crate) fn offsets(header: &[u8]) -> Range<Offset> {
    let base = get_u64(header, 32);
    Offset(base)..Offset(base.saturating_add(get_u32(header, 40).max(1).into()))
}

/// The position and the offsets of the first intact header in `bytes`. Its batch may be damaged or incomplete.
pub(super) fn find_header(bytes: &[u8]) -> Option<(usize, Range<Offset>)> {
    let is_header =
        |front: &[u8]| front[4..7] == MAGIC && get_u32(front, 0) == header_crc(front, &front[HEADER_BYTES..]);
    let at = bytes.windows(MIN_FRAME_BYTES).position(is_header)?;
    Some((at, offsets(&bytes[at..])))
}

/// The size of the frame that an intact header starts.
pub(super) fn stated_bytes(header: &[u8]) -> u64 {
    HEADER_BYTES as u64 + u64::from(get_u32(header, 44))
}

/// The checksum of a header and the front of its batch, which has at least a batch header's bytes.
fn header_crc(header: &[u8], batch: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[4..HEADER_BYTES]), &batch[..BATCH_CRC_FROM])
}

/// Decodes the frame at the front of `bytes`, ignoring any that follow.
pub(super) fn decode(bytes: &Bytes) -> Result<Frame, Fault> {
    if bytes.len() < MIN_FRAME_BYTES {
        return Err(Fault::Incomplete(MIN_FRAME_BYTES));
    }
    let header = &bytes[..HEADER_BYTES];
    if header[4..7] != MAGIC {
        return Err(Fault::Bad("no frame begins here"));
    }
    if get_u32(header, 0) != header_crc(header, &bytes[HEADER_BYTES..]) {
        return Err(Fault::Bad("the frame header's checksum does not match"));
    }
    let version = header[7];
    if !(VERSION..=VERSION_STAGED).contains(&version) {
        return Err(Fault::Version(version));
    }
    let (base_offset, count, size) = (get_u64(header, 32), get_u32(header, 40), get_u32(header, 44) as usize);
    if count == 0 || size < BATCH_HEADER_BYTES || base_offset > i64::MAX as u64 - u64::from(count) {
        return Err(Fault::Bad("the frame header's count, size or offset is invalid"));
    }
    let whole = HEADER_BYTES + size;
    if bytes.len() < whole {
        return Err(Fault::Incomplete(whole));
    }
    let batch = bytes.slice(HEADER_BYTES..whole);
    let batch_header = BatchHeader::parse(&batch).map_err(|_| Fault::Bad("the batch has no batch header"))?;
    // Compaction leaves fewer records than the frame has offsets.
    let end = i64::from(batch_header.last_offset_delta) + 1;
    if batch_header.size() != size || i64::from(batch_header.count) > end || end > i64::from(count) {
        return Err(Fault::Bad("the batch and its frame header state different sizes or counts"));
    }
    if crc32c::crc32c(&batch[BATCH_CRC_FROM..]) != batch_header.crc {
        return Err(Fault::Bad("the batch's checksum does not match"));
    }
    let batch = StoredBatch {
        index: LogIndex(get_u64(header, 8)),
        term: Term(get_u64(header, 16)),
        append_time: WallMs(get_u64(header, 24) as i64),
        base_offset: Offset(base_offset),
        count,
        batch,
    };
    let crc = get_u32(header, 0);
    Ok(Frame { batch, bytes: whole, max_timestamp: batch_header.max_timestamp, crc, version })
}
