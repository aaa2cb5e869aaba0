//! Large writes bypass the page cache.
//!
//! Dirty pages reach the device in bursts, and every journal sync waits for the burst in progress. A direct write paces
//! itself, and spares the kernel the allocation of pages that are rarely read. It is no more durable than a cached one.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;

use super::aligned::{ALIGNMENT, AlignedBuffer};
use super::write_all_at;

/// Smaller writes go through the page cache, which merges them.
pub(crate) const MIN_BYTES: usize = 64 * 1024;
/// The maximum size of one system call, which bounds how long a journal write may wait behind it.
const PART_BYTES: usize = 1024 * 1024;

thread_local! {
    static BUFFER: RefCell<AlignedBuffer> = RefCell::default();
}

/// Writes the pieces to `file`, whose full path is `location`. Whole blocks use direct I/O, and the partial blocks at
/// both ends use the page cache. Everything uses the page cache if the file system lacks direct I/O or descriptors are
/// exhausted.
pub(super) fn write(file: &File, location: &Path, offset: u64, pieces: &[Bytes]) -> io::Result<()> {
    let Ok(direct) = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(location) else {
        return write_all_at(file, offset, pieces);
    };
    let end = offset + pieces.iter().map(Bytes::len).sum::<usize>() as u64;
    let (mut at, last) = (offset.next_multiple_of(ALIGNMENT as u64), end - end % ALIGNMENT as u64);
    let mut rest = pieces.iter().cloned().collect();
    write_all_at(file, offset, &take(&mut rest, (at - offset) as usize))?;
    while at < last {
        let len = ((last - at) as usize).min(PART_BYTES);
        let part = take(&mut rest, len);
        match BUFFER.with_borrow_mut(|buffer| direct.write_all_at(buffer.fill(&part, len), at)) {
            // The device has larger blocks, or a short write left the rest unaligned.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => write_all_at(file, at, &part)?,
            written => written?,
        }
        at += len as u64;
    }
    write_all_at(file, at, rest.make_contiguous())
}

/// Removes up to `len` bytes from the front.
fn take(rest: &mut VecDeque<Bytes>, mut len: usize) -> Vec<Bytes> {
    let mut taken = Vec::new();
    while len > 0
        && let Some(mut piece) = rest.pop_front()
    {
        if piece.len() > len {
            rest.push_front(piece.split_off(len));
        }
        len -= piece.len();
        taken.push(piece);
    }
    taken
}

#[cfg(test)]
mod tests {
    use lockgate_storage::disk::Disk;

    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn large_writes_at_any_alignment_are_read_back_between_cached_ones() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::new(directory.path());
        let mut expected: Vec<u8> = Vec::new();
        for len in [MIN_BYTES, 1, MIN_BYTES + 1, ALIGNMENT - 2, 2 * PART_BYTES + 5, 100, MIN_BYTES + ALIGNMENT] {
            let offset = expected.len();
            expected.extend((offset..offset + len).map(|at| (at % 251) as u8));
            let pieces: Vec<Bytes> = expected[offset..].chunks(70_001).map(Bytes::copy_from_slice).collect();
            disk.write("log", offset as u64, &pieces).unwrap();
            assert!(disk.read("log", 0, expected.len() + 1).unwrap() == expected, "after {len} bytes at {offset}");
        }
        disk.forget_cached("log").unwrap();
        assert!(disk.read("log", 0, expected.len() + 1).unwrap() == expected);
    }
}
