//! Reconciles a partition's segments and checkpoints with its journal at startup.

use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_consensus::{Base, EntryKind, RecoveredGroup};
use lockgate_engine_base::config::copying_file;
use lockgate_engine_base::memory::caches::CacheMemory;
use lockgate_engine_log::log::segment_config;
use lockgate_engine_stream::entry::{self, Content};
use lockgate_storage::disk::{Disk, DiskError};
use lockgate_storage::segment::{Limit, LogPoint, OpenReport, SegmentError, Segments, Survey};
use lockgate_wire::{LogIndex, PartitionId};

use super::state::{Restored, restore};
use super::{RecoveredFiles, RecoveryError, RecoveryReport, staged};

/// The entry after which replay starts. Files that have the base's records are complete up to the base.
pub(crate) fn replay_from(state: LogIndex, segments: LogPoint, base: &Base) -> LogIndex {
    // Use whichever of state and segments is further behind. Replay the segments' last entry, as truncation may have
    // split it.
    let index = state.min(LogIndex(segments.index.0.saturating_sub(1)));
    if state >= base.index && segments.offset >= base.next_offset { index.max(base.index) } else { index }
}

/// How to treat file data that is ahead of the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Beyond {
    /// None is allowed: it proves that the journal lost data.
    Damage,
    /// A buffered journal lost the entries in a power failure: truncate it.
    Cut,
    /// It came from the leader's snapshot transfer and is committed: keep it.
    Copied,
}

/// Whether a snapshot transfer into a directory was in flight, so that its contents may be ahead of the journal.
pub(super) fn is_being_copied(disk: &dyn Disk, directory: &str) -> Result<bool, RecoveryError> {
    match disk.read(&copying_file(directory), 0, 1) {
        Err(error) if error.is_missing() => Ok(false),
        read => Ok(read.map(|_| true)?),
    }
}

/// Recovers a partition's files and reconciles them with its journal.
pub(crate) fn recover_files(
    disk: &dyn Disk,
    id: PartitionId,
    group: &mut RecoveredGroup,
    beyond: Beyond,
    mut survey: Survey,
    caches: &CacheMemory,
    report: &mut RecoveryReport,
) -> Result<RecoveredFiles, RecoveryError> {
    let last = group.last_index();
    let (Restored { account, state }, checkpoints) = restore(disk, id, caches, report)?;
    // A snapshot transfer begins with an empty stage.
    if beyond != Beyond::Copied {
        staged::restore(disk, &mut survey, group, state.index).map_err(|error| RecoveryError::Segments(id, error))?;
    }
    let files = survey.end_index().max(state.index);
    if files > last && beyond != Beyond::Copied {
        return Err(RecoveryError::JournalBehind { partition: id, files, journal: last });
    }
    // Transferred entries that the Raft log lacks will arrive again, and are skipped then.
    let index = replay_from(state.index, survey.end(), &group.base).max(group.kept_from).min(last);
    // The Raft log may have a former leader's stale entries there.
    let index = if beyond == Beyond::Copied { index.min(group.base.index) } else { index };
    let applied = (index, group.term_of(index));
    // Truncated data must be replayable from the journal. Otherwise the partition is refused when its group is opened.
    let (segments, opened) = if group.check(applied.0, applied.1).is_ok() {
        survey.settle(disk).map_err(|error| RecoveryError::Segments(id, error))?
    } else {
        require_readable(id, &survey)?;
        (survey.into_unrepaired(), OpenReport::default())
    };
    report.findings.extend(opened.findings().into_iter().map(|what| format!("partition {id}: {what}")));
    Ok(RecoveredFiles { segments, state, account, checkpoints, make: opened.create_ops, applied })
}

/// Fails if the segments end at a read error, which may not recur.
pub(super) fn require_readable(id: PartitionId, survey: &Survey) -> Result<(), RecoveryError> {
    survey.read_error().map_or(Ok(()), |error| Err(RecoveryError::Segments(id, error.clone().into())))
}

/// Whether the device cannot read one file or directory, which implies nothing about the others.
pub(super) fn is_unreadable(error: &DiskError) -> bool {
    matches!(error.stage, "open" | "read" | "list") && error.errno == DiskError::EIO
}

/// Treats unreadable data as damaged when other replicas have it, instead of waiting for a later restart.
pub(super) fn taken_for_damage(id: PartitionId, why: RecoveryError) -> RecoveryError {
    match why {
        RecoveryError::Disk(error) | RecoveryError::Segments(_, SegmentError::Disk(error)) if is_unreadable(&error) => {
            let reason = "its disk cannot read it";
            RecoveryError::Segments(id, SegmentError::Damaged { path: error.path, position: 0, reason })
        }
        why => why,
    }
}

/// Surveys the valid part of a partition's segments, which must include everything that the journal refers to.
pub(super) fn survey(
    disk: &dyn Disk,
    id: PartitionId,
    group: &RecoveredGroup,
    beyond: Beyond,
    surveyed: Option<Survey>,
) -> Result<Survey, RecoveryError> {
    let damaged = |error| RecoveryError::Segments(id, error);
    let last = group.last_index();
    let without_stale = |mut survey: Survey| {
        if beyond != Beyond::Copied {
            staged::drop_stale(&mut survey, group, last);
        }
        survey
    };
    // Entries left unreferenced by a crash can be identified only now that the whole journal is read.
    let survey = match surveyed
        .map(without_stale)
        .filter(|survey| survey.end_index() <= last && beyond != Beyond::Copied)
    {
        Some(survey) => survey,
        None => {
            let limit = match beyond {
                Beyond::Cut => Limit::UpTo(last),
                Beyond::Damage => Limit::AheadUpTo(last),
                Beyond::Copied => Limit::None,
            };
            without_stale(Segments::survey(disk, segment_config(id, SEGMENT_BYTES_DEFAULT), limit).map_err(damaged)?)
        }
    };
    for entry in group.entries.iter().filter(|entry| entry.kind == EntryKind::External) {
        let malformed = |why| RecoveryError::Malformed(format!("partition {id}, entry {}: {why}", entry.index));
        let Content::External(batches) = entry::decode(entry.context.clone(), entry.data.clone()).map_err(malformed)?
        else {
            return Err(malformed("its record refers to external data but gives no location"));
        };
        for batch in batches {
            if let Err(error) = survey.check(batch.stamp.base_offset, &batch.place) {
                require_readable(id, &survey)?;
                return Err(damaged(error));
            }
        }
    }
    Ok(survey)
}
