//! How much of a replica's log its files already have, so that those entries need not stay in memory during recovery.

use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_engine_base::config::partition_directory;
use lockgate_engine_log::log::segment_config;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::Disk;
use lockgate_storage::segment::{self, Limit, Segments, Survey};
use lockgate_wire::{GroupId, LogIndex, PartitionId, ReplicaId};

use super::RecoveryError;
use super::files::{is_being_copied, is_unreadable};

/// A replica in the journal whose partition is known.
#[derive(Clone, Copy)]
pub(super) struct Identified {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) partition: PartitionId,
    pub(super) may_be_buffered: bool,
}

/// See the module.
#[derive(Default)]
pub(super) struct Coverage {
    /// Earlier entries are in both the segments and the checkpoint. It precedes the last entry that both have, because
    /// replay may start with that one and needs the previous term. That also holds if the end of the segments turns out
    /// to be beyond the journal's, and is truncated.
    pub(super) keep_from: LogIndex,
    /// The survey of the segments, if one was needed.
    pub(super) survey: Option<Survey>,
}

impl Coverage {
    /// Unusable files cover nothing, and do not block other partitions. Opening the partition later reports the error.
    pub(super) fn find(disk: &dyn Disk, replica: Identified) -> Result<Self, RecoveryError> {
        match Self::read(disk, replica) {
            Err(RecoveryError::Disk(error)) if is_unreadable(&error) => Ok(Self::default()),
            coverage => coverage,
        }
    }

    fn read(disk: &dyn Disk, Identified { partition, may_be_buffered, .. }: Identified) -> Result<Self, RecoveryError> {
        let directory = partition_directory(partition);
        // During a snapshot transfer the files are ahead of the journal.
        if is_being_copied(disk, &directory)? {
            return Ok(Self::default());
        }
        let header = match checkpoint::verify_newest(disk, &directory) {
            Ok(loaded) => loaded.checkpoint.map(|(header, _)| header),
            Err(error) if error.is_missing() => None,
            Err(error) => return Err(error.into()),
        };
        let checkpoint = header.map_or(LogIndex(0), |header| header.index);
        let mut survey = None;
        let in_segments = if header.is_none_or(|header| header.next_offset.0 == 0) {
            // No entry so far has a record, as in a cache.
            checkpoint
        } else if may_be_buffered {
            // What a buffered journal may have lost counts only where it is sealed.
            segment::sealed_end(disk, &directory).map_or(LogIndex(0), |end| end.index)
        } else {
            survey = Segments::survey(disk, segment_config(partition, SEGMENT_BYTES_DEFAULT), Limit::None).ok();
            survey.as_ref().map_or(LogIndex(0), |survey| survey.confirmed_end().index)
        };
        Ok(Self { keep_from: LogIndex(in_segments.min(checkpoint).0.saturating_sub(2)), survey })
    }
}
