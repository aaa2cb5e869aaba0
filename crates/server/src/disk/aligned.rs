//! A block-aligned buffer for direct I/O.
//!
//! It needs no unsafe code: the vector is one block longer than necessary, and the slice in use starts at its first
//! aligned byte. The vector is never grown in place, so its memory does not move.

use bytes::Bytes;

/// Alignment of memory, offset and length for direct I/O: a block of the journal, at least a block of any device.
pub(crate) const ALIGNMENT: usize = 4096;

#[derive(Default)]
pub(crate) struct AlignedBuffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuffer {
    /// Fills the buffer with the pieces, zero-padded to `len`, which must be a multiple of [`ALIGNMENT`] and at least
    /// their total length.
    pub(crate) fn fill(&mut self, pieces: &[Bytes], len: usize) -> &[u8] {
        assert!(len.is_multiple_of(ALIGNMENT), "{len} bytes are not whole blocks");
        if self.memory.len() < self.start + len || self.memory.is_empty() {
            self.memory = vec![0; len + ALIGNMENT];
            self.start = self.memory.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        }
        self.len = len;
        let mut rest = &mut self.memory[self.start..self.start + len];
        for piece in pieces {
            let (now, later) =
                rest.split_at_mut_checked(piece.len()).expect("a write is as long as its pieces and padding");
            now.copy_from_slice(piece);
            rest = later;
        }
        rest.fill(0);
        self.filled()
    }

    /// The contents of the last fill.
    pub(crate) fn filled(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_aligned_and_padded_with_zeros_however_the_buffer_was_used_before() {
        let mut buffer = AlignedBuffer::default();
        for (pieces, len) in [(3, 4096), (5000, 8192), (1, 4096), (4096, 4096), (100_000, 102_400), (7, 4096)] {
            let pieces: Vec<Bytes> = vec![Bytes::from(vec![7; pieces / 2]), Bytes::from(vec![7; pieces - pieces / 2])];
            let filled = buffer.fill(&pieces, len);
            assert_eq!((filled.len(), filled.as_ptr().addr() % ALIGNMENT), (len, 0));
            let used: usize = pieces.iter().map(Bytes::len).sum();
            assert!(filled[..used].iter().all(|byte| *byte == 7) && filled[used..].iter().all(|byte| *byte == 0));
        }
    }
}
