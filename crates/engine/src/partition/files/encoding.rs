//! Turns a snapshot into the bytes of a checkpoint, a little in each round.

use bytes::Bytes;
use lockgate_consensus::Base;
use lockgate_storage::checkpoint::{CheckpointHeader, Encoder};

use crate::config::limits::STATE_CHUNK_BYTES;
use crate::replica::Replica;
use crate::service::Snapshot;

/// Checksumming is several times faster than encoding.
const CHECKSUMMED_BYTES: usize = 4 * STATE_CHUNK_BYTES;

/// The header states the total size and starts the checksum chain, so all chunks are encoded first.
pub(super) enum Encoding {
    Chunks(Snapshot, Vec<Bytes>),
    Checksums(Base, Encoder),
    Done(Base, Vec<Bytes>),
}

impl Encoding {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        Self::Chunks(snapshot, Vec::new())
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self, Self::Done(..))
    }

    /// A small state takes one call.
    pub(super) fn advance(&mut self, replica: &Replica) {
        if let Self::Chunks(snapshot, chunks) = self {
            chunks.extend(snapshot.take(STATE_CHUNK_BYTES));
            if snapshot.is_done() {
                let base @ Base { index, term, next_offset } = snapshot.base;
                let header = CheckpointHeader { group: replica.group, replica: replica.id, index, term, next_offset };
                *self = Self::Checksums(base, Encoder::new(&header, std::mem::take(chunks)));
            }
        }
        if let Self::Checksums(base, encoder) = self
            && let Some(pieces) = encoder.advance(CHECKSUMMED_BYTES)
        {
            *self = Self::Done(*base, pieces);
        }
    }
}
