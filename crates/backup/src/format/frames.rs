//! An object of records: batches as the log stores them, each behind a header.
//!
//! The header is little endian: base offset u64, append time i64, term u64, offset count u32, batch bytes u32. It has no
//! checksum, because the whole object is authenticated.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockgate_wire::batch::HEADER_BYTES;
use lockgate_wire::{Offset, Term, WallMs};

/// The bytes before each batch.
pub const FRAME_HEADER_BYTES: usize = 32;

/// A batch with its log metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// Its first offset.
    pub base_offset: Offset,
    /// When the leader appended it.
    pub append_time: WallMs,
    /// That leader's term.
    pub term: Term,
    /// The offsets that it covers. After compaction, some or all of them have no record.
    pub count: u32,
    /// The batch.
    pub batch: Bytes,
}

impl Frame {
    /// The offset after it.
    pub fn end(&self) -> Offset {
        self.base_offset.plus(self.count.into())
    }

    /// Whether it only stands for removed batches.
    pub fn is_gap(&self) -> bool {
        self.batch.len() == HEADER_BYTES
    }

    /// Appends its header.
    pub fn put_header(&self, out: &mut BytesMut) {
        out.put_u64_le(self.base_offset.0);
        out.put_i64_le(self.append_time.0);
        out.put_u64_le(self.term.0);
        out.put_u32_le(self.count);
        out.put_u32_le(self.batch.len() as u32);
    }
}

/// The frame at the front, without its batch, and its whole length.
fn peek(mut bytes: &[u8]) -> Option<(Frame, usize)> {
    let (base_offset, append_time) = (Offset(bytes.try_get_u64_le().ok()?), WallMs(bytes.try_get_i64_le().ok()?));
    let (term, count) = (Term(bytes.try_get_u64_le().ok()?), bytes.try_get_u32_le().ok()?);
    let size = bytes.try_get_u32_le().ok()? as usize;
    let is_valid = count > 0
        && (HEADER_BYTES..=bytes.len()).contains(&size)
        && base_offset.0 <= i64::MAX as u64 - u64::from(count)
        && term.leader_epoch().is_some();
    is_valid
        .then_some((Frame { base_offset, append_time, term, count, batch: Bytes::new() }, FRAME_HEADER_BYTES + size))
}

/// The frames, which share the buffer. `None`: they are truncated or not contiguous.
pub fn split_frames(mut bytes: Bytes) -> Option<Vec<Frame>> {
    let mut frames: Vec<Frame> = Vec::new();
    while !bytes.is_empty() {
        let (frame, len) =
            peek(&bytes).filter(|(next, _)| frames.last().is_none_or(|last| last.end() == next.base_offset))?;
        frames.push(Frame { batch: bytes.split_to(len).slice(FRAME_HEADER_BYTES..), ..frame });
    }
    Some(frames)
}

/// The encoded frames from the one with this offset on, up to `max_bytes` unless the first is larger. `None`: no frame
/// ends after the offset, or one is truncated.
pub fn frames_from(mut object: &[u8], offset: Offset, max_bytes: usize) -> Option<&[u8]> {
    let mut taken = loop {
        match peek(object)? {
            (frame, len) if frame.end() > offset => break len,
            (_, len) => object = &object[len..],
        }
    };
    while let Some((_, len)) = peek(&object[taken..]).filter(|(_, len)| taken + len <= max_bytes) {
        taken += len;
    }
    Some(&object[..taken])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(ranges: &[(u64, u32)]) -> Bytes {
        let mut out = BytesMut::new();
        for &(base, count) in ranges {
            let batch = Bytes::from(vec![base as u8; 68]);
            Frame { base_offset: Offset(base), append_time: WallMs(7), term: Term(2), count, batch: batch.clone() }
                .put_header(&mut out);
            out.extend_from_slice(&batch);
        }
        out.freeze()
    }

    #[test]
    fn slices_at_any_offset_and_keeps_one_frame() {
        let object = encoded(&[(10, 5), (15, 1), (16, 4)]);
        let bases = |offset, max_bytes| {
            let frames = split_frames(Bytes::copy_from_slice(frames_from(&object, Offset(offset), max_bytes)?))?;
            Some(frames.iter().map(|frame| frame.base_offset.0).collect::<Vec<_>>())
        };
        assert_eq!(bases(14, 1), Some(vec![10]));
        assert_eq!(bases(14, 299), Some(vec![10, 15]));
        assert_eq!(bases(15, usize::MAX), Some(vec![15, 16]));
        assert_eq!(bases(20, usize::MAX), None);
    }

    #[test]
    fn rejects_holes_and_truncation() {
        assert_eq!(split_frames(encoded(&[(10, 5), (16, 1)])), None);
        let whole = encoded(&[(10, 5)]);
        assert!((1..whole.len()).all(|len| split_frames(whole.slice(..len)).is_none()));
    }
}
