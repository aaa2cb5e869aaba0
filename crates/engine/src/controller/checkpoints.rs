//! The catalog written down, so that its log can go.

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::features::MEMBERSHIP;
use lockgate_consensus::Base;
use lockgate_storage::checkpoint::{self, CheckpointHeader};
use lockgate_storage::disk::{DiskResult, FileOp};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, MonoTime, NodeId, Offset};

use super::{Controller, Done, METADATA_GROUP};
use crate::config::METADATA_DIRECTORY;
use crate::core::Core;
use crate::limits::{CATALOG_CHECKPOINT_DELAY_MS, CATALOG_CHECKPOINT_EVERY_MS};

/// The commit index is not stored with every entry, so after a crash a voter knows only its last checkpoint to be
/// committed. Without a recent one it could neither serve nor be recovered from while the other voters are down.
#[derive(Default)]
pub(super) struct CheckpointTimer {
    unsaved_since: Option<MonoTime>,
    not_before: MonoTime,
}

impl CheckpointTimer {
    /// Heartbeats cause rounds often enough that this needs no deadline.
    pub(super) fn is_due(&mut self, core: &Core, has_unsaved: bool) -> bool {
        let now = core.now.mono;
        self.unsaved_since =
            (has_unsaved && core.view.has_features(MEMBERSHIP)).then(|| self.unsaved_since.unwrap_or(now));
        let is_due = self.not_before <= now
            && self.unsaved_since.is_some_and(|at| now.ms_since(at) >= CATALOG_CHECKPOINT_DELAY_MS);
        if is_due {
            self.not_before = now.plus_ms(CATALOG_CHECKPOINT_EVERY_MS + core.view.partition_count() as u64);
        }
        is_due
    }
}

impl Controller {
    /// The catalog's directory is not on the disk yet.
    pub(crate) fn make_directory(&mut self, core: &mut Core) {
        self.background.plan(vec![FileOp::CreateDirectory { path: METADATA_DIRECTORY.into() }], Done::Made);
        self.background.run(core);
    }

    /// Recovery found a checkpoint that is older than the journal's base.
    pub(crate) fn found_behind_base(&mut self) {
        self.is_behind_base = true;
    }

    /// Whether the journal has to keep what is below its base.
    pub(crate) fn is_behind_base(&self) -> bool {
        self.is_behind_base
    }

    /// Has the catalog written down, so that the journal need not have it.
    pub(crate) fn write_down(&mut self) {
        self.is_written_down = false;
    }

    /// Where the catalog is in its log.
    pub(super) fn base(&self) -> Base {
        let (index, term) = self.applied;
        Base { index, term, next_offset: Offset(0) }
    }

    pub(super) fn checkpoint(&mut self) {
        let base = self.base();
        let op = self.checkpoint_of(base, self.catalog.snapshot());
        self.entries_since_checkpoint = 0;
        self.checkpointing = true;
        self.is_written_down = true;
        self.background.plan(vec![op], Done::Checkpointed(base));
    }

    pub(super) fn checkpoint_of(&self, base: Base, mut snapshot: Bytes) -> FileOp {
        let Base { index, term, next_offset } = base;
        let header = CheckpointHeader { group: METADATA_GROUP, replica: self.replica, index, term, next_offset };
        let mut chunks = Vec::new();
        while !snapshot.is_empty() {
            chunks.push(snapshot.split_to(snapshot.len().min(checkpoint::MAX_CHUNK_BYTES)));
        }
        let path = checkpoint::path(METADATA_DIRECTORY, index);
        FileOp::Replace { path, pieces: checkpoint::encode(&header, &chunks) }
    }

    /// Gives the snapshot that may be stepped now, as what it stands for is on the disk.
    pub(crate) fn file_done(&mut self, core: &mut Core, result: DiskResult<Bytes>) -> Option<(NodeId, Envelope)> {
        let done = self.background.finished(core, result);
        if let Some((Done::Staged, _)) = done {
            return self.staged.take();
        }
        if let Some((Done::Checkpointed(base), _)) = done {
            core.metrics.checkpoints += 1;
            self.checkpointing = false;
            // What was replayed is in it, as soon as all of it was.
            self.is_behind_base &= !self.is_caught_up();
            self.log.checkpointed(core, base);
            note(&mut self.checkpoints, base.index);
            if let Some(op) = let_go(&mut self.checkpoints, base.index) {
                self.background.plan(vec![op], Done::Removed);
            }
        }
        None
    }
}

/// Takes note of a checkpoint in the order of their indices, in which they need not come: a leader's catalog may be ahead of this one.
pub(super) fn note(checkpoints: &mut Vec<LogIndex>, index: LogIndex) {
    let at = checkpoints.partition_point(|other| *other < index);
    if checkpoints.get(at) != Some(&index) {
        checkpoints.insert(at, index);
    }
}

/// Removes those that the one at `written` has made unnecessary. What a leader sent and is ahead of it counts for none of them: a start leaves that
/// out unless the Raft log has got there.
fn let_go(checkpoints: &mut Vec<LogIndex>, written: LogIndex) -> Option<FileOp> {
    let own = checkpoints.partition_point(|index| *index <= written);
    let op = checkpoint::obsolete(METADATA_DIRECTORY, &checkpoints[..own]);
    checkpoints.drain(..own.saturating_sub(checkpoint::KEPT));
    op
}

/// The catalog of a checkpoint.
pub(crate) fn catalog_of(chunks: &[Bytes]) -> Result<Catalog, String> {
    let snapshot: Vec<u8> = chunks.iter().flatten().copied().collect();
    Catalog::restore(&snapshot).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_are_known_in_their_order_whichever_comes_first() {
        let mut checkpoints = Vec::new();
        [5, 9, 7, 9, 12].into_iter().for_each(|index| note(&mut checkpoints, LogIndex(index)));
        assert_eq!(checkpoints, [5, 7, 9, 12].map(LogIndex));
        assert!(let_go(&mut checkpoints, LogIndex(12)).is_some());
        assert_eq!(checkpoints, [9, 12].map(LogIndex));
    }

    #[test]
    fn what_leaders_sent_in_vain_takes_the_place_of_no_checkpoint_that_a_start_goes_by() {
        let mut checkpoints = [12, 14, 50, 60].map(LogIndex).to_vec();
        assert_eq!(let_go(&mut checkpoints, LogIndex(14)), None);
        assert_eq!(checkpoints, [12, 14, 50, 60].map(LogIndex));
        // The log got there entry by entry.
        note(&mut checkpoints, LogIndex(70));
        let paths = [12, 14, 50].map(|index| checkpoint::path(METADATA_DIRECTORY, LogIndex(index))).to_vec();
        assert_eq!(let_go(&mut checkpoints, LogIndex(70)), Some(FileOp::Remove { paths }));
        assert_eq!(checkpoints, [60, 70].map(LogIndex));
    }
}
