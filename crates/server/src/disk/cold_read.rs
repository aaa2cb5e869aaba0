//! The first large read of uncached segment data bypasses the page cache.
//!
//! Filling the cache costs a page allocation and a copy per block, several times the CPU time of a direct read, and
//! most data is read once. A second read of the same data goes through the cache, so that many consumers of one topic
//! do not multiply the load on the device.
#![allow(unsafe_code, reason = "rustix has no binding for cachestat, and cannot fill part of a vector's capacity")]

use std::fs::{File, OpenOptions};
use std::hash::BuildHasher;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lockgate_storage::shared;
use rustc_hash::FxBuildHasher;

use super::aligned::ALIGNMENT;

/// Smaller reads gain more from the kernel's read-ahead.
const MIN_BYTES: usize = 256 * 1024;
/// Larger requests may exceed their file by far.
const MAX_BYTES: usize = 16 * 1024 * 1024;
/// The number of remembered stripes of [`MIN_BYTES`]: about the last 4 GiB of reads.
const STRIPES: usize = 16 * 1024;
/// The same on all supported architectures. Linux has it since 6.5.
const SYS_CACHESTAT: libc::c_long = 451;

/// Hashes of the stripes that were read recently. A collision only forgets one.
#[derive(Debug)]
pub(super) struct ColdReads(Box<[AtomicU64]>);

impl Default for ColdReads {
    fn default() -> Self {
        Self((0..STRIPES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl ColdReads {
    /// Reads from `file`, whose full path is `location`. `None` leaves the read, and any error, to the page cache.
    pub(super) fn read(&self, file: &File, location: &Path, offset: u64, len: usize) -> Option<Bytes> {
        let is_cold = (MIN_BYTES..=MAX_BYTES).contains(&len)
            && (location.extension().is_some_and(|extension| extension == "log")
                || location.parent().is_some_and(|parent| parent.ends_with(shared::DIRECTORY)))
            && 2 * cached_bytes(file, offset, len)? < len as u64
            && self.is_first(location, offset, len);
        is_cold.then(|| read_direct(location, offset, len)).flatten()
    }

    /// Records the stripes that start in a range. Returns whether at least three quarters of them are new.
    fn is_first(&self, location: &Path, offset: u64, len: usize) -> bool {
        let stripes = offset.div_ceil(MIN_BYTES as u64)..offset.saturating_add(len as u64).div_ceil(MIN_BYTES as u64);
        let file = FxBuildHasher.hash_one(location);
        let is_new = |stripe: &u64| {
            let hash = file.wrapping_add(*stripe);
            self.0[hash as usize % STRIPES].swap(hash, Ordering::Relaxed) != hash
        };
        4 * stripes.clone().filter(is_new).count() >= 3 * stripes.count()
    }
}

/// How much of a range is in the page cache. `None` if the kernel or a seccomp filter does not offer the call.
fn cached_bytes(file: &File, offset: u64, len: usize) -> Option<u64> {
    let (range, mut pages) = ([offset, len as u64], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, and the borrow keeps the descriptor open.
    let result = unsafe { libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), pages.as_mut_ptr(), 0) };
    // SAFETY: the call takes no pointer.
    (result == 0).then(|| pages[0] * unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64)
}

/// Reads the blocks around a range. `None` unless all of the range was read.
fn read_direct(location: &Path, offset: u64, len: usize) -> Option<Bytes> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(location).ok()?;
    let skipped = (offset % ALIGNMENT as u64) as usize;
    let blocks = (skipped + len).next_multiple_of(ALIGNMENT);
    let mut memory = Vec::<u8>::with_capacity(blocks + ALIGNMENT);
    let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
    memory.resize(start, 0);
    let read =
        rustix::io::pread(&file, &mut memory.spare_capacity_mut()[..blocks], offset - skipped as u64).ok()?.0.len();
    // SAFETY: the read has initialized this many bytes of the spare capacity.
    unsafe { memory.set_len(start + read) };
    (read >= skipped + len).then(|| Bytes::from(memory).slice(start + skipped..start + skipped + len))
}

#[cfg(test)]
mod tests {
    use lockgate_storage::disk::Disk;

    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn uncached_data_and_a_dirty_tail_are_read_at_any_alignment() {
        let directory = tempfile::tempdir().unwrap();
        let data: Bytes = (0..2 * MIN_BYTES + 77).map(|at| (at % 251) as u8).collect();
        for (offset, len) in [(0, MIN_BYTES), (1, MIN_BYTES), (4095, MIN_BYTES + 2), (77, 2 * MIN_BYTES), (9, 1 << 20)]
        {
            let (disk, path, tail) = (RealDisk::new(directory.path()), format!("{offset}.log"), data.len() - 5_000);
            disk.write(&path, 0, &[data.slice(..tail)]).unwrap();
            disk.forget_cached(&path).unwrap();
            disk.write(&path, tail as u64, &[data.slice(tail..)]).unwrap();
            let read = disk.read(&path, offset as u64, len).unwrap();
            assert!(read == data[offset..data.len().min(offset + len)], "{len} bytes at {offset}");
        }
    }

    #[test]
    fn only_the_first_scan_of_a_segment_bypasses_the_cache() {
        let reads = ColdReads::default();
        let scan = |path| (0..50).filter(|at| reads.is_first(Path::new(path), at * 990_000, 1 << 20)).count();
        assert_eq!([scan("a.log"), scan("a.log"), scan("b.log")], [50, 0, 50]);
    }
}
