//! Decides whether the records from an offset on fit into a size limit.
//!
//! No request returns that size. So this reads the log before and after the offset in turns, until either part decides.
//! A group that is near either end costs little, and none costs more than twice the surplus.

use std::ops::Range;

use lockgate_wire::batch::{self, BatchHeader};

use crate::fault::Result;
use crate::kafka::target::Mirror;

const FETCH_BYTES: u32 = 1 << 20;
/// What a segment adds to each batch.
const FRAME_BYTES: u64 = 48;
/// A gap is stored as an empty batch.
const GAP_BYTES: u64 = FRAME_BYTES + batch::HEADER_BYTES as u64;

/// Adds up the stored size of the batches that end within a range.
struct Tally {
    unread: Range<u64>,
    bytes: u64,
}

impl Tally {
    async fn advance(&mut self, mirror: Mirror<'_>) -> Result<()> {
        if self.unread.is_empty() {
            return Ok(());
        }
        let (batches, next) = mirror.fetch(self.unread.start, FETCH_BYTES).await?;
        for batch in batch::split(batches) {
            let batch = batch?;
            let header = BatchHeader::parse(&batch)?;
            let base = header.base_offset as u64;
            let gap_bytes = if base > self.unread.start { GAP_BYTES } else { 0 };
            self.unread.start = base + header.last_offset_delta as u64 + 1;
            if self.unread.start <= self.unread.end {
                self.bytes += gap_bytes + FRAME_BYTES + batch.len() as u64;
            }
        }
        self.unread.start = next;
        Ok(())
    }
}

/// `size_bytes` is the partition's. It may include purged records, so the answer errs towards `true`.
pub(super) async fn exceeds(mirror: Mirror<'_>, offset: u64, size_bytes: u64, limit: u64) -> Result<bool> {
    let offsets = mirror.offsets(None).await?;
    let offset = offset.max(offsets.earliest_offset);
    let mut before = Tally { unread: offsets.earliest_offset..offset, bytes: 0 };
    let mut after = Tally { unread: offset..offsets.high_watermark, bytes: 0 };
    while before.bytes + limit < size_bytes {
        after.advance(mirror).await?;
        if after.bytes > limit || after.unread.is_empty() {
            return Ok(after.bytes > limit);
        }
        if before.unread.is_empty() {
            return Ok(true);
        }
        before.advance(mirror).await?;
    }
    Ok(false)
}
