//! What a log's files hold behind its valid part, so that a repair can name every record that it discards.

use lockgate_wire::Offset;

use super::{SCAN_READ_BYTES, Survey};
use crate::disk::{Disk, DiskResult};
use crate::segment::frame::{self, MIN_FRAME_BYTES};
use crate::segment::log_path;

impl Survey {
    /// The size of the log's files, including their invalid parts.
    pub fn file_bytes(&self) -> u64 {
        self.files.logs.range(self.start.offset..).map(|(_, bytes)| bytes).sum()
    }

    /// The offset after the last record of which the files have an intact frame header, even behind damage.
    pub fn stated_end(&self, disk: &dyn Disk) -> DiskResult<Offset> {
        let mut end = self.end().offset;
        let (first, valid_bytes) = self.found.back().map_or((self.start.offset, 0), |last| (last.base, last.bytes));
        for (&base, &file_bytes) in self.files.logs.range(first..) {
            let path = log_path(&self.config.directory, base);
            let mut position = if base == first { valid_bytes } else { 0 };
            while position + MIN_FRAME_BYTES as u64 <= file_bytes {
                let bytes = disk.read(&path, position, SCAN_READ_BYTES)?;
                let mut at = 0;
                while let Some((skipped, offsets)) = bytes.get(at..).and_then(frame::find_header) {
                    end = end.max(offsets.end);
                    at += skipped + frame::stated_bytes(&bytes[at + skipped..]) as usize;
                }
                // A header may straddle two reads.
                position += at.max(SCAN_READ_BYTES - MIN_FRAME_BYTES) as u64;
            }
        }
        Ok(end)
    }
}
