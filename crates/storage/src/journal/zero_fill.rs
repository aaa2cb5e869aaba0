//! Fills a journal's next file with zeros, so that synced writes to it change no file system metadata.
//!
//! Every journal write waits behind the zeros that are on their way to the device. So they are written in small steps,
//! slightly faster than the current file is used up. The file is already reserved and reads as zeros: the steps need no
//! sync, and may stop at any point.

use bytes::Bytes;

use super::format::BLOCK_BYTES;
use super::recovery::{Current, Free};
use crate::disk::FileOp;

/// The smallest write that bypasses the page cache.
const STEP_BYTES: u64 = 256 * 1024;
/// The fill is complete when this share of the current file is used.
const COMPLETE_AT_PERCENT: u64 = 85;
/// Small files take at least this many steps.
const STEPS_MIN: u64 = 4;

/// The progress in one prepared file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ZeroFill {
    offset: u64,
}

impl ZeroFill {
    /// The next write to `next`, if the use of `current` has made one due.
    pub(super) fn step(&mut self, next: &Free, current: &Current) -> Option<FileOp> {
        let due = u128::from(next.bytes) * u128::from(100 * current.offset);
        let done = u128::from(self.offset) * u128::from(COMPLETE_AT_PERCENT * current.bytes);
        if done >= due || self.offset >= next.bytes {
            return None;
        }
        let step = STEP_BYTES.min((next.bytes / STEPS_MIN).next_multiple_of(BLOCK_BYTES as u64));
        let (offset, bytes) = (self.offset, step.min(next.bytes - self.offset));
        self.offset += bytes;
        let block = Bytes::from_static(&[0; BLOCK_BYTES]);
        Some(FileOp::Write { path: next.path.clone(), offset, pieces: vec![block; bytes as usize / BLOCK_BYTES] })
    }
}
