//! Recovers the partitions that lost nothing in the journals. Their surveys overlap, and the rest runs in turn.

use lockgate_consensus::RecoveredGroup;
use lockgate_engine_base::config::partition_directory;
use lockgate_engine_base::memory::caches::CacheMemory;
use lockgate_engine_stream::stream::Found;
use lockgate_storage::disk::Disk;
use lockgate_storage::segment::Survey;

use super::files::{self, Beyond, is_being_copied, recover_files, taken_for_damage};
use super::journals::ReadJournals;
use super::workers::{self, BATCH_PARTITIONS, RecoveryWorkers};
use super::{RecoveredFiles, RecoveredPartition, RecoveryError, Tag};

/// Recovers the groups' files.
pub(super) fn recover(
    workers: &dyn RecoveryWorkers,
    groups: Vec<RecoveredGroup>,
    caches: &CacheMemory,
    read: &mut ReadJournals,
) -> Result<Vec<RecoveredPartition>, RecoveryError> {
    let mut partitions = Vec::with_capacity(groups.len());
    let mut groups = groups.into_iter();
    while groups.len() > 0 {
        let batch = groups.by_ref().take(BATCH_PARTITIONS).map(|group| Unsurveyed::new(group, read));
        for surveyed in workers::map(workers, batch.collect::<Result<_, _>>()?, |disk, one| one.survey(disk)) {
            partitions.push(surveyed.recover(workers.disk(), caches, read));
        }
    }
    Ok(partitions)
}

/// What the journals say about a partition.
struct Unsurveyed {
    tag: Tag,
    group: RecoveredGroup,
    /// The rule unless a snapshot transfer was in flight, or why the partition may belong to another shard.
    beyond: Result<Beyond, RecoveryError>,
    /// A survey made while the journals were read.
    earlier: Option<Survey>,
}

impl Unsurveyed {
    fn new(group: RecoveredGroup, read: &mut ReadJournals) -> Result<Self, RecoveryError> {
        let tag = Tag::decode(group.tag.clone()).ok_or_else(|| {
            RecoveryError::Malformed(format!("group {}: its bootstrap record names no partition", group.group))
        })?;
        let is_marked = read.marked.contains(&group.group);
        // A buffered journal without files never had any, or lost them all. Partition files ahead of it prove the loss.
        let beyond = if is_marked && read.buffered.files > 0 { Beyond::Cut } else { Beyond::Damage };
        let beyond = read.undecided.remove(&group.group).map_or(Ok(beyond), Err);
        let earlier = read.surveyed.remove(&group.group).filter(|_| !is_marked);
        Ok(Self { tag, group, beyond, earlier })
    }

    fn survey(self, disk: &dyn Disk) -> Surveyed {
        let Self { tag, group, beyond, earlier } = self;
        let beyond = beyond.and_then(|beyond| {
            let is_copied = is_being_copied(disk, &partition_directory(tag.partition))?;
            Ok(if is_copied { Beyond::Copied } else { beyond })
        });
        let is_copied = matches!(beyond, Ok(Beyond::Copied));
        let found =
            beyond.and_then(|beyond| Ok((beyond, files::survey(disk, tag.partition, &group, beyond, earlier)?)));
        Surveyed { tag, group, is_copied, found }
    }
}

/// A partition whose segments have been read, but not repaired.
struct Surveyed {
    tag: Tag,
    group: RecoveredGroup,
    is_copied: bool,
    found: Result<(Beyond, Survey), RecoveryError>,
}

impl Surveyed {
    fn recover(self, disk: &dyn Disk, caches: &CacheMemory, read: &mut ReadJournals) -> RecoveredPartition {
        let Self { tag, mut group, is_copied, found } = self;
        let (replay, found) = match read.replays.take(tag.partition, caches, (group.group, group.replica)) {
            Ok(replay) => (replay, found),
            Err(error) => (None, Err(error)),
        };
        let files = found.and_then(|(beyond, survey)| {
            recover_files(disk, tag.partition, &mut group, beyond, survey, caches, &mut read.report)
        });
        let can_be_replaced = group.configuration.members().count() > 2;
        let files = files.map_err(|why| if can_be_replaced { taken_for_damage(tag.partition, why) } else { why });
        // A replicated log receives only committed entries. A leader that knows this commit index can catch up lagging
        // followers, even when it needs them to commit anything new.
        if let Ok(RecoveredFiles { segments, state, .. }) = &files
            && !group.configuration.is_only(group.replica)
        {
            group.was_applied(segments.end().index, segments.end().term);
            group.was_applied(state.index, state.term);
        }
        // A buffered journal without a file had nothing to lose.
        let is_cut_off = read.buffered.files > 0 && !read.buffered.ended_cleanly;
        let found = Found { is_cut_off, repaired_in: group.accepted_in };
        let is_marked = read.marked.contains(&group.group);
        RecoveredPartition { tag, group, files, is_marked, is_copied, found, replay }
    }
}
