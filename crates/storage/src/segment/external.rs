//! Writing ahead of the journal: large batches go directly and durably into the segments, and the journal refers to
//! them.
//!
//! A journal write with much data for one partition omits the batches. They are written here first, from the next block
//! boundary, together with all batches pending before them. Once they and the whole earlier log are durable, the
//! journal records their locations. A frame written ahead is thus the only copy, and a power loss cannot tear the log
//! before it.
//!
//! Frames that a crash leaves without a record were never acknowledged, and the next open truncates them.

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::Offset;

use super::append::{max_timestamp, written_frame};
use super::frame::{HEADER_BYTES, VERSION, VERSION_AHEAD, encode_header};
use super::read::Position;
use super::summary::Segment;
use super::{Segments, StoredBatch, log_path};
use crate::disk::{BLOCK_BYTES, FileOp};
use crate::field::{get_u32, get_u64};
use crate::journal::DataWrite;

/// The location of a frame that was written ahead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameLocation {
    /// The base offset of its segment.
    pub segment: Offset,
    /// Its byte offset in the segment's log.
    pub byte: u64,
    /// Its size, the batch included.
    pub bytes: u64,
    /// The checksum in its header, which covers the whole frame.
    pub crc: u32,
}

impl FrameLocation {
    /// The encoded size.
    pub const ENCODED_BYTES: usize = 8 + 8 + 8 + 4;

    /// Appends it, little endian.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.segment.0);
        out.put_u64_le(self.byte);
        out.put_u64_le(self.bytes);
        out.put_u32_le(self.crc);
    }

    /// Decodes a location.
    pub fn decode(bytes: &[u8; Self::ENCODED_BYTES]) -> Self {
        Self {
            segment: Offset(get_u64(bytes, 0)),
            byte: get_u64(bytes, 8),
            bytes: get_u64(bytes, 16),
            crc: get_u32(bytes, 24),
        }
    }
}

/// A plan to write ahead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteAhead {
    /// The writes to execute in order. Each is durable before the journal write that refers to it starts.
    pub writes: Vec<DataWrite>,
    /// The location of each batch.
    pub places: Vec<FrameLocation>,
}

impl WriteAhead {
    /// The same writes as unsynced appends, for when the disk was full and the journal took the batches inline.
    pub fn into_appends(self) -> Vec<FileOp> {
        let append = |write: DataWrite| FileOp::Write { path: write.path, offset: write.offset, pieces: write.pieces };
        self.writes.into_iter().filter(|write| !write.pieces.is_empty()).map(append).collect()
    }
}

impl Segments {
    /// Plans to write `batches` ahead of the journal, after `waiting`, which are journaled but not yet in a segment.
    /// Confirm with [`Segments::written`], as for an append, and with [`Segments::durable`]. Pass all planned,
    /// unconfirmed appends as `appends`: they are made durable here, whether the originals execute before or after.
    ///
    /// # Panics
    /// As [`Segments::append`]; if an unconfirmed append is not passed; if `batches` is empty.
    pub fn append_ahead(&mut self, appends: &[FileOp], waiting: &[StoredBatch], batches: &[StoredBatch]) -> WriteAhead {
        assert_eq!(self.unwritten.is_empty(), appends.is_empty(), "a write-ahead includes all unconfirmed appends");
        assert!(!batches.is_empty(), "a write-ahead needs batches");
        let mut writes: Vec<DataWrite> = appends.iter().filter_map(as_durable_write).collect();
        writes.extend(self.syncs_before(waiting.first().unwrap_or(&batches[0])));
        let mut places = Vec::with_capacity(batches.len());
        let mut headers = BytesMut::with_capacity((waiting.len() + batches.len()) * HEADER_BYTES);
        let mut target = None;
        let both = waiting.iter().map(|batch| (batch, false)).chain(batches.iter().map(|batch| (batch, true)));
        for (batch, is_ahead) in both {
            self.assert_continues(batch);
            if self.needs_new_segment(batch) {
                pad_to_block(self.segments.back_mut().filter(|last| target == Some(last.base)), &mut writes);
                self.segments.push_back(Segment::new(batch.base_offset));
            }
            let segment = self.segments.back_mut().expect("one was added if there was none");
            if target.replace(segment.base) != Some(segment.base) {
                let is_prefix_durable = segment.durable_bytes == segment.bytes;
                let is_new = segment.durable_bytes == 0;
                segment.pad_to_block();
                let path = log_path(&self.config.directory, segment.base);
                writes.push(DataWrite {
                    path,
                    offset: segment.bytes,
                    pieces: Vec::new(),
                    bytes: 0,
                    is_prefix_durable,
                    is_new,
                });
            }
            let version = if is_ahead { VERSION_AHEAD } else { VERSION };
            let header = encode_header(batch, version);
            let crc = get_u32(&header, 0);
            headers.extend_from_slice(&header);
            let write = writes.last_mut().expect("one was added for the segment");
            write.pieces.extend([headers.split().freeze(), batch.batch.clone()]);
            let byte = segment.bytes;
            segment.add(&written_frame(batch, max_timestamp(batch), version), self.config.index_interval_bytes);
            let bytes = segment.bytes - byte;
            write.bytes += bytes as usize;
            if is_ahead {
                places.push(FrameLocation { segment: segment.base, byte, bytes, crc });
            }
        }
        pad_to_block(self.segments.back_mut(), &mut writes);
        let last = self.segments.back().expect("it has the batches");
        self.unwritten.push_back(Position { segment: last.base, byte: last.bytes, offset: last.end });
        WriteAhead { writes, places }
    }

    /// Reports that the write-ahead is durable, with the whole log before it.
    pub fn durable(&mut self) {
        self.segments.iter_mut().for_each(|segment| segment.durable_bytes = segment.bytes);
    }

    /// Whether all closed segments are durable. If so, a write-ahead does not sync them, and a failed sync of one loses
    /// no data.
    pub fn closed_are_durable(&self) -> bool {
        self.closed_segments().all(|segment| segment.durable_bytes == segment.bytes)
    }

    /// Whether a write-ahead would have to sync a segment that is about to be removed.
    pub fn is_expiring_unsynced(&self) -> bool {
        self.segments.iter().any(|segment| self.is_expiring(segment) && segment.durable_bytes < segment.bytes)
    }

    /// Syncs for all logs with unsynced data, except the one that `batch` goes to.
    pub(super) fn syncs_before(&self, batch: &StoredBatch) -> Vec<DataWrite> {
        let continues = !self.needs_new_segment(batch);
        let others = self.segments.len() - usize::from(continues);
        let behind = self.segments.iter().take(others).filter(|segment| segment.durable_bytes < segment.bytes);
        let sync = |segment: &Segment| DataWrite {
            path: log_path(&self.config.directory, segment.base),
            offset: segment.bytes,
            pieces: Vec::new(),
            bytes: 0,
            is_prefix_durable: false,
            is_new: segment.durable_bytes == 0,
        };
        behind.map(sync).collect()
    }
}

/// Repeats an append as a durable write.
pub(super) fn as_durable_write(append: &FileOp) -> Option<DataWrite> {
    let FileOp::Write { path, offset, pieces } = append else { return None };
    let bytes = pieces.iter().map(Bytes::len).sum();
    let (path, pieces) = (path.clone(), pieces.clone());
    Some(DataWrite { path, offset: *offset, pieces, bytes, is_prefix_durable: false, is_new: true })
}

/// Pads a segment's last write with zeros to a block boundary.
pub(super) fn pad_to_block(segment: Option<&mut Segment>, writes: &mut [DataWrite]) {
    let (Some(segment), Some(write)) = (segment, writes.last_mut()) else { return };
    segment.pad_to_block();
    let bytes = write.bytes.next_multiple_of(BLOCK_BYTES);
    write.pieces.push(Bytes::from_static(&ZEROS[..bytes - write.bytes]));
    write.bytes = bytes;
}

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
