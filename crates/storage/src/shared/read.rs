//! Reads of a log with references: its bytes come from shared files, and the rest from the log itself.

use std::ops::Range;

use bytes::Bytes;

use super::reference::Reference;
use super::{Overlay, lock};
use crate::disk::{Disk, DiskResult};
use crate::segment::FRAME_HEADER_BYTES;

/// Batches that are at most this far apart in a shared file are read together.
const GAP_BYTES: u64 = 4096;
/// Reads are rounded to this, so that the requests per second of a cloud volume reach its bandwidth. The other bytes
/// belong to other partitions, whose readers usually follow.
const PREFETCH_BYTES: u64 = 64 << 10;

/// [`Disk::read`] or [`Disk::reread`].
pub(super) type Reader = fn(&dyn Disk, &str, u64, usize) -> DiskResult<Bytes>;

/// The references that one read serves.
fn runs(references: &[Reference]) -> impl Iterator<Item = &[Reference]> {
    references.chunk_by(|one, next| {
        let gap = next.offset.checked_sub(one.offset + one.batch_bytes());
        one.file == next.file && gap.is_some_and(|gap| gap <= GAP_BYTES)
    })
}

/// What a run takes of its shared file.
fn extent(run: &[Reference]) -> Range<u64> {
    let last = &run[run.len() - 1];
    run[0].offset..last.offset + last.batch_bytes()
}

/// Writes the references' headers into the log's bytes from `offset` on. The hole of a frame whose shared file is missing
/// would otherwise pass for padding, and recovery would append behind it and keep its reference.
fn restore_headers(bytes: &mut [u8], offset: u64, references: &[Reference]) {
    for Reference { position, header, .. } in references {
        let header = header.get(offset.saturating_sub(*position) as usize..).unwrap_or_default();
        let place = bytes.get_mut(position.saturating_sub(offset) as usize..).unwrap_or_default();
        let len = header.len().min(place.len());
        place[..len].copy_from_slice(&header[..len]);
    }
}

impl Overlay<'_> {
    pub(super) fn read(self, path: &str, offset: u64, len: usize, reader: Reader) -> DiskResult<Bytes> {
        let Some(table) = self.table(path)? else { return reader(self.files, path, offset, len) };
        let (references, end) = {
            let table = &mut *lock(&table);
            let shared_end = table.tail(self.files)?.last.map_or(0, |last| last.end());
            if shared_end <= offset {
                (Vec::new(), None)
            } else {
                let end = shared_end.max(self.files.size(path)?).min(offset.saturating_add(len as u64));
                let first = table.search(self.files, |reference| reference.end() <= offset)?;
                (table.take_while(self.files, first, |reference| reference.position < end)?, Some(end))
            }
        };
        let Some(end) = end else { return reader(self.files, path, offset, len) };
        let references = Vec::from_iter(references.into_iter().map(|(_, reference)| reference));
        // The log is read afterwards: if the collector has just removed a file, it has the frames by then.
        let frames = self.shared_frames(&references, reader)?;
        let mut out = Vec::with_capacity((end - offset) as usize);
        let fill = |out: &mut Vec<u8>, until: u64| -> DiskResult<()> {
            let at = offset + out.len() as u64;
            if at < until {
                out.extend_from_slice(&reader(self.files, path, at, (until - at) as usize)?);
                out.resize((until - offset) as usize, 0);
            }
            Ok(())
        };
        for (reference, batch) in &frames {
            let batch_position = reference.position + FRAME_HEADER_BYTES as u64;
            for (position, piece) in [(reference.position, &reference.header[..]), (batch_position, &batch[..])] {
                fill(&mut out, position.min(end))?;
                let [from, to] = [offset + out.len() as u64, end].map(|at| at.saturating_sub(position) as usize);
                out.extend_from_slice(&piece[from.min(piece.len())..to.min(piece.len())]);
            }
        }
        fill(&mut out, end)?;
        if frames.len() < references.len() {
            restore_headers(&mut out, offset, &references);
        }
        Ok(out.into())
    }

    /// The batches of those references that still apply.
    pub(super) fn shared_frames(self, references: &[Reference], reader: Reader) -> DiskResult<Vec<(Reference, Bytes)>> {
        let exists = |run: &&[Reference]| self.index(|index| index.files.contains_key(&run[0].file)).unwrap_or(true);
        let runs = Vec::from_iter(runs(references).filter(exists));
        // The device then works on all of them at once.
        for run in runs.iter().filter(|_| runs.len() > 1) {
            let Range { start, end } = extent(run);
            self.files
                .prefetch(&run[0].file.path(), start - start % PREFETCH_BYTES..end.next_multiple_of(PREFETCH_BYTES));
        }
        let mut frames = Vec::with_capacity(references.len());
        for run in runs {
            let Range { start, end } = extent(run);
            let bytes = match reader(self.files, &run[0].file.path(), start, (end - start) as usize) {
                Err(error) if error.is_missing() => continue,
                bytes => bytes?,
            };
            for reference in run {
                let from = (reference.offset - start) as usize;
                let to = from + reference.batch_bytes() as usize;
                // A removed file is shrunk in steps, and may return like that after a power loss.
                frames.extend((to <= bytes.len()).then(|| (*reference, bytes.slice(from..to))));
            }
        }
        Ok(frames)
    }
}
