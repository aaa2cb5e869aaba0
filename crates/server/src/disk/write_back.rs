//! Starts the write-back of cached writes early, a little at a time.
//!
//! Left to itself, the kernel writes the dirty pages of all segments together every 30 seconds. With many partitions
//! that is hundreds of megabytes, and every journal sync waits behind them.
#![allow(unsafe_code, reason = "rustix has no binding for sync_file_range")]

use std::fs::File;
use std::hash::BuildHasher;
use std::ops::Range;
use std::os::fd::AsRawFd;

use rustc_hash::FxBuildHasher;

use super::aligned::ALIGNMENT;

/// The most dirty bytes of an appended file.
const STRIDE_BYTES: u64 = 64 * 1024;

/// Call after appending this range to a file through the page cache.
pub(super) fn pace(file: &File, path: &str, appended: Range<u64>) {
    if let Some(range) = completed_strides(path, appended) {
        start(file, range);
    }
}

/// Each file's strides have their own phase, so that evenly loaded partitions do not complete theirs together.
fn completed_strides(path: &str, appended: Range<u64>) -> Option<Range<u64>> {
    let phase = FxBuildHasher.hash_one(path) % STRIDE_BYTES / ALIGNMENT as u64 * ALIGNMENT as u64;
    let boundary = |at: u64| ((at + phase) / STRIDE_BYTES * STRIDE_BYTES).saturating_sub(phase);
    Some(boundary(appended.start)..boundary(appended.end)).filter(|range| !range.is_empty())
}

/// Does not wait for the device, and so leaves any write error for the next sync to report.
fn start(file: &File, range: Range<u64>) {
    let (offset, bytes) = (range.start.cast_signed(), (range.end - range.start).cast_signed());
    // SAFETY: the call takes no pointer, and the borrow keeps the descriptor open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_blocks_are_written_back_once_and_less_than_a_stride_stays_dirty() {
        let (mut end, mut clean) = (0, 0);
        for bytes in [1, 4095, 13_000, 200_000, 65_536, 7].repeat(20) {
            if let Some(range) = completed_strides("topics/1/7/0.log", end..end + bytes) {
                assert_eq!((range.start, range.end % ALIGNMENT as u64), (clean, 0));
                clean = range.end;
            }
            end += bytes;
            assert!(end - clean < STRIDE_BYTES);
        }
    }

    #[test]
    fn evenly_loaded_files_are_written_back_at_different_times() {
        let is_due =
            |partition: &u32| completed_strides(&format!("topics/1/{partition}/0.log"), 0..STRIDE_BYTES / 4).is_some();
        let due = (0..1_000).filter(is_due).count();
        assert!((150..350).contains(&due), "{due}");
    }
}
