//! Pipelines large direct writes: while one part is written, the next is copied to an aligned buffer.
//!
//! Direct I/O needs aligned memory, and batches stay where they were received. Copying a whole write first would leave
//! the device idle meanwhile. So would every hand-off between threads on a busy machine: the writer copies the first part
//! itself, and later parts are large. The channels are the standard library's, which block at once. Crossbeam's first
//! yield the CPU, and a thread that has yielded waits for the others' whole time slices.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;

use crate::cpus::Placement;
use crate::disk::aligned::AlignedBuffer;

/// The size of the first part.
pub(super) const PART_BYTES: usize = 1 << 20;
/// The size of the others.
const LATER_PART_BYTES: usize = 3 * PART_BYTES;
/// One buffer is written while the other is filled.
const BUFFERS: usize = 2;

/// Pieces, and their zero-padded length in whole blocks.
type Part = (Vec<Bytes>, usize);

/// A pipelined writer. Its copier thread exits when it is dropped.
pub(super) struct PartsWriter {
    /// Sends the parts of one write. Set to `None` to stop the thread.
    jobs: Option<SyncSender<Vec<Part>>>,
    filled: Receiver<AlignedBuffer>,
    empty: SyncSender<AlignedBuffer>,
    thread: Option<JoinHandle<()>>,
}

impl PartsWriter {
    pub(super) fn start(placement: &Placement, name: String) -> io::Result<Self> {
        let (jobs, jobs_of_thread) = sync_channel::<Vec<Part>>(1);
        let (fill, filled) = sync_channel(BUFFERS);
        let (empty, to_fill) = sync_channel(BUFFERS);
        for _ in 0..BUFFERS {
            empty.send(AlignedBuffer::default()).expect("the channel holds all buffers");
        }
        let thread = placement.spawn_helper(name, move || {
            // Exits when the writer is dropped.
            for (pieces, len) in jobs_of_thread.iter().flatten() {
                let Ok(mut buffer) = to_fill.recv() else { return };
                buffer.fill(&pieces, len);
                let Ok(()) = fill.send(buffer) else { return };
            }
        })?;
        Ok(Self { jobs: Some(jobs), filled, empty, thread: Some(thread) })
    }

    /// Calls `write` with the aligned bytes and the offset of each part of the pieces, zero-padded to `len`. Nothing is
    /// written after an error. The first part is copied into `own`.
    ///
    /// # Panics
    ///
    /// If the pieces are longer than `len`, or if the copier thread has panicked.
    pub(super) fn write(
        &self,
        own: &mut AlignedBuffer,
        mut offset: u64,
        pieces: &[Bytes],
        len: usize,
        mut write: impl FnMut(&[u8], u64) -> io::Result<()>,
    ) -> io::Result<()> {
        const GONE: &str = "the copier thread lives as long as its writer";
        let mut parts = parts(pieces, len);
        let (first, first_len) = parts.remove(0);
        let count = parts.len();
        self.jobs.as_ref().and_then(|jobs| jobs.send(parts).ok()).expect(GONE);
        let mut result = write(own.fill(&first, first_len), offset);
        offset += first_len as u64;
        for _ in 0..count {
            let buffer = self.filled.recv().expect(GONE);
            result = result.and_then(|()| write(buffer.filled(), offset));
            offset += buffer.filled().len() as u64;
            self.empty.send(buffer).expect(GONE);
        }
        result
    }
}

impl Drop for PartsWriter {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the copier was already propagated by `write`.
            drop(thread.join());
        }
    }
}

/// Splits the pieces into at least one part; the last may be short.
fn parts(pieces: &[Bytes], len: usize) -> Vec<Part> {
    let mut rest = pieces.iter().cloned();
    let mut piece = Bytes::new();
    let mut parts = Vec::with_capacity(len.div_ceil(PART_BYTES));
    for at in std::iter::once(0).chain((PART_BYTES..len).step_by(LATER_PART_BYTES)) {
        let bytes = if at == 0 { PART_BYTES } else { LATER_PART_BYTES }.min(len - at);
        let (mut part, mut room) = (Vec::new(), bytes);
        while room > 0 {
            if piece.is_empty() {
                match rest.next() {
                    Some(next) => piece = next,
                    None => break,
                }
            }
            let front = piece.split_to(room.min(piece.len()));
            room -= front.len();
            part.push(front);
        }
        parts.push((part, bytes));
    }
    assert!(piece.is_empty() && rest.all(|piece| piece.is_empty()), "a write is as long as its pieces and padding");
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::aligned::ALIGNMENT;

    #[test]
    fn parts_are_the_pieces_in_order_wherever_they_are_cut() {
        for lengths in [&[5 * PART_BYTES][..], &[1, PART_BYTES, 0, 5000, 2 * PART_BYTES - 7], &[PART_BYTES, PART_BYTES]]
        {
            let piece =
                |(n, len): (usize, &usize)| Bytes::from((0..*len).map(|i| (i * 31 + n) as u8).collect::<Vec<_>>());
            let pieces: Vec<Bytes> = lengths.iter().enumerate().map(piece).collect();
            let whole: Vec<u8> = pieces.concat();
            let len = whole.len().next_multiple_of(ALIGNMENT);
            let parts = parts(&pieces, len);
            assert_eq!(parts.iter().map(|(_, bytes)| bytes).sum::<usize>(), len);
            let (last, others) = parts.split_last().unwrap();
            assert!(others.iter().all(|(part, bytes)| bytes.is_multiple_of(PART_BYTES)
                && part.iter().map(Bytes::len).sum::<usize>() == *bytes));
            assert!(last.1 <= LATER_PART_BYTES && last.1.is_multiple_of(ALIGNMENT));
            assert!(parts.iter().flat_map(|(part, _)| part).flatten().eq(&whole));
        }
    }

    #[test]
    fn a_part_that_fails_is_the_last_and_the_next_write_is_whole() {
        let writer = PartsWriter::start(&Placement::here(), "copier".into()).unwrap();
        let pieces = [Bytes::from(vec![7; 8 * PART_BYTES])];
        let own = &mut AlignedBuffer::default();
        let mut offsets = Vec::new();
        let failed = writer.write(own, 4096, &pieces, 8 * PART_BYTES, |_, offset| {
            offsets.push(offset);
            if offsets.len() == 2 { Err(io::Error::other("the second part")) } else { Ok(()) }
        });
        assert_eq!(failed.unwrap_err().to_string(), "the second part");
        assert_eq!(offsets, [4096, 4096 + PART_BYTES as u64], "nothing is written after a failure");
        let mut written = Vec::new();
        let whole = writer.write(own, 0, &pieces, 8 * PART_BYTES, |part, _| {
            written.extend_from_slice(part);
            Ok(())
        });
        assert!(whole.is_ok() && written == pieces[0]);
    }

    #[test]
    #[should_panic = "a write is as long as its pieces and padding"]
    fn pieces_beyond_the_length_panic() {
        parts(&[Bytes::from(vec![7; PART_BYTES]), Bytes::from_static(b"more")], PART_BYTES);
    }
}
