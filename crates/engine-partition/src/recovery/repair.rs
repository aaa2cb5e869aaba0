//! Offline repair: durably accepts data loss, so that each partition refused at startup, because its journal is damaged
//! or records a loss, continues with its remaining data.
//!
//! Synchronous code that the operator runs while no shard is running. On a disk that does not persist changes, it is a
//! dry run. A partition keeps its files and the entries that follow them without a gap. The startup recovery code
//! decides everything before any change. Then the segments are truncated, and one record defines the log and clears the
//! suspect state. After a crash the partition is either repaired, or still refused and repairable with the same
//! outcome.
//!
//! A replica that lost entries must not vote as if it had not: a majority that includes it could elect a log without
//! acknowledged entries. So a replicated partition is left to its other replicas, unless the operator states that too
//! few remain.
//!
//! The catalog is never repaired. It assigns topic, group and producer ids and records deletions, and partitions
//! remember both. A rolled-back catalog would reuse ids and mistake one topic's data for another's.

use std::collections::BTreeMap;
use std::fmt;

use lockgate_catalog::Catalog;
use lockgate_catalog::settings::SEGMENT_BYTES_DEFAULT;
use lockgate_catalog::view::ClusterView;
use lockgate_consensus::{Base, Entry, EntryKind, RecoveredGroup, SuspectGroup};
use lockgate_engine_base::config::placement::METADATA_SHARD;
use lockgate_engine_base::config::{NodeConfig, partition_directory};
use lockgate_engine_base::memory::caches::CacheMemory;
use lockgate_engine_base::recovered::RecoveredMetadata;
use lockgate_engine_log::log::segment_config;
use lockgate_engine_stream::entry;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::dry_run::DryRun;
use lockgate_storage::disk::{Disk, DiskError};
use lockgate_storage::journal::{self, AppendRefused, Damage, Draft, JournalKind, Position, Sequence};
use lockgate_storage::segment::{Limit, Segments, Survey};
use lockgate_wire::{GroupId, LogIndex, Offset, PartitionId, ShardId};

use super::files::{self, Beyond, recover_files, replay_from, require_readable};
use super::journals::read_journals;
use super::offline::{OfflineJournal, WriteError};
use super::refusals::assigned;
use super::resharding::{SetMismatch, find_set_mismatch};
use super::staged::{drop_stale, forget_replaced};
use super::workers::Sequential;
use super::{RecoveryError, RecoveryReport, Tag, directories, recover};

/// The partitions for which data loss may be accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// Those for which no other replica can have more data.
    Alone,
    /// Also those with more than two replicas: a majority of them is lost.
    Replicated,
    /// Only this one, whatever its replica count. The other partitions may still have an intact majority.
    Only(PartitionId),
}

impl Scope {
    fn has(self, id: Option<PartitionId>) -> bool {
        match self {
            Self::Alone | Self::Replicated => true,
            Self::Only(wanted) => id == Some(wanted),
        }
    }
}

/// The result of repairing one shard.
#[derive(Clone, PartialEq, Debug)]
pub struct Repairs {
    /// Every partition refused at startup because of possible data loss.
    pub partitions: Vec<Repair>,
    /// Journal damage, one per line, whether or not it loses data.
    pub damage: Vec<String>,
}

/// A partition refused at startup because of possible data loss.
#[derive(Clone, PartialEq, Debug)]
pub struct Repair {
    /// The affected partition.
    pub of: Subject,
    /// The damage, or other evidence of the loss.
    pub damage: String,
    /// The data kept and discarded, or why it cannot be repaired.
    pub outcome: Result<Kept, String>,
}

impl Repair {
    /// Whether it was skipped because other nodes have the lost data. The operator must not delete its topic.
    pub fn is_left_to_others(&self) -> bool {
        self.outcome.as_ref().is_err_and(|why| why == OTHERS_HAVE_IT)
    }
}

/// The subject of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    /// A partition.
    Partition(PartitionId),
    /// A group whose partition id is lost too.
    Group(GroupId),
}

/// What is left of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kept {
    /// The last entry of its log that is kept.
    pub up_to: LogIndex,
    /// Surviving entries after a gap. They are discarded, in addition to an unknown number of lost ones.
    pub given_up: u64,
    /// The discarded records, as far as its segments or surviving entries name them.
    pub cut: Option<Cut>,
}

/// A discarded log suffix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The first discarded record.
    pub first: Offset,
    /// The last one.
    pub last: Offset,
    /// Their bytes in the segments.
    pub bytes: u64,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition(id) => write!(f, "partition {id}"),
            Self::Group(group) => write!(f, "the partition of group {group}"),
        }
    }
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keeps its log up to entry {}, and discards the lost entries", self.up_to)?;
        if self.given_up > 0 {
            write!(f, " and {} surviving entries after them", self.given_up)?;
        }
        match self.cut {
            Some(Cut { first, last, bytes }) => {
                write!(f, "; removes records {first} to {last}, of which its segments have {bytes} bytes")
            }
            None => Ok(()),
        }
    }
}

/// Why nothing was repaired.
#[derive(Clone, PartialEq, Debug)]
pub enum RepairError {
    /// The journals cannot be read at all.
    Recovery(RecoveryError),
    /// The journals are not the current ones.
    JournalSet(SetMismatch),
    /// The catalog may have lost something.
    Catalog(Damage),
    /// The journal rejected a record, because one of its limits was lowered.
    Append(AppendRefused),
    /// The disk failed, or is full.
    Disk(DiskError),
}

impl fmt::Display for RepairError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovery(error) => error.fmt(f),
            Self::JournalSet(mismatch) => mismatch.fmt(f),
            Self::Catalog(damage) => write!(
                f,
                "the catalog may have lost records, and without them it would reuse the ids of partitions that still \
                 have data: {damage}. Restore the data directory from a backup"
            ),
            Self::Append(error) => error.fmt(f),
            Self::Disk(error) => error.fmt(f),
        }
    }
}

impl<E: Into<RecoveryError>> From<E> for RepairError {
    fn from(error: E) -> Self {
        Self::Recovery(error.into())
    }
}

impl From<WriteError> for RepairError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Append(error) => Self::Append(error),
            WriteError::Disk(error) => Self::Disk(error),
        }
    }
}

/// Why a partition is not repaired.
enum Obstacle {
    /// The remaining data is unusable.
    Hopeless(String),
    /// Undetermined: a disk error aborted the whole repair.
    Failed(RecoveryError),
}

impl<E: Into<RecoveryError>> From<E> for Obstacle {
    fn from(error: E) -> Self {
        let error = error.into();
        if error.disk().is_some() { Self::Failed(error) } else { Self::Hopeless(error.to_string()) }
    }
}

/// What is to be done for a partition.
struct Plan {
    id: PartitionId,
    kept: Kept,
    /// Its segments, if something is to be cut.
    cut: Option<Survey>,
    /// For the synced journal, and for the buffered one.
    accepted: Draft,
    accepted_buffered: Option<Draft>,
}

/// Repairs a shard's partitions that startup would refuse because of journal damage. Returns every affected partition;
/// unrepairable ones are left unchanged.
pub fn repair(disk: &dyn Disk, node: &NodeConfig, shard: ShardId, scope: Scope) -> Result<Repairs, RepairError> {
    if let Some(mismatch) = find_set_mismatch(disk, node)? {
        return Err(RepairError::JournalSet(mismatch));
    }
    let mut read = read_journals(&Sequential(disk), node, shard, &CacheMemory::default())?;
    let suspects = read.take_suspects();
    let damage = read.report.damage.clone();
    if suspects.is_empty() && !read.synced.suspects.has_gap() {
        return Ok(Repairs { partitions: Vec::new(), damage });
    }
    let view = catalog_view(disk, node)?;
    let (_, expected_shards) = directories::scan(disk, node)?;
    let (mut known, elsewhere): (BTreeMap<GroupId, PartitionId>, _) =
        assigned(&view, node, |_| true).partition(|(_, id)| expected_shards.of(*id) == shard);
    let trial = DryRun::new(disk)?;
    let mut partitions = Vec::new();
    let mut plans = Vec::new();
    // The next start removes those of a topic that was deleted.
    for SuspectGroup { group, left, .. } in suspects.into_iter().filter(|suspect| !view.is_deleted(suspect.group)) {
        let named = left.as_ref().and_then(|left| Tag::decode(left.tag.clone())).map(|tag| tag.partition);
        let id = known.remove(&group).or(named);
        if !scope.has(id) || (id.is_none() && elsewhere.contains_key(&group)) {
            continue;
        }
        let needs_buffered = read.buffered.suspects.is_suspect(group);
        let planned = match (id, left) {
            (Some(_), Some(left)) if scope == Scope::Alone && left.configuration.members().count() > 2 => {
                Err(Obstacle::Hopeless(OTHERS_HAVE_IT.into()))
            }
            (Some(id), Some(left)) => match first_missing(disk, id)? {
                Some(missing) if scope != Scope::Only(id) => {
                    Err(Obstacle::Hopeless(format!("{missing}. To repair without it, use `--replicated {id}`")))
                }
                _ => plan(disk, &trial, id, left, needs_buffered),
            },
            (_, None) => Err(Obstacle::Hopeless(NOTHING_LEFT.into())),
            (None, Some(_)) => Err(Obstacle::Hopeless("its bootstrap record names no partition".into())),
        };
        let outcome = match planned {
            Ok(plan) => {
                let kept = plan.kept;
                plans.push(plan);
                Ok(kept)
            }
            Err(Obstacle::Hopeless(why)) => Err(why),
            Err(Obstacle::Failed(error)) => return Err(error.into()),
        };
        let of = id.map_or(Subject::Group(group), Subject::Partition);
        partitions.push(Repair { of, damage: read.why(group), outcome });
    }
    // Of these the journals have no record at all.
    let unseen =
        known.into_iter().filter(|(group, id)| scope.has(Some(*id)) && read.synced.suspects.is_suspect(*group));
    partitions.extend(unseen.map(|(group, id)| Repair {
        of: Subject::Partition(id),
        damage: read.why(group),
        outcome: Err(NOTHING_LEFT.into()),
    }));
    let synced = read.synced.position;
    let buffered = read.buffered.position;
    carry_out(disk, node, shard, plans, (synced, buffered))?;
    Ok(Repairs { partitions, damage })
}

/// Names a partition's directory or shared file that is absent. With it, a repair may keep more.
fn first_missing(disk: &dyn Disk, id: PartitionId) -> Result<Option<String>, DiskError> {
    let directory = partition_directory(id);
    match disk.list(&directory) {
        Err(error) if error.is_missing() => Ok(Some(format!("the directory {directory} is missing; put it back"))),
        _ => Ok(disk.find_missing(&directory)?.first().map(ToString::to_string)),
    }
}

const OTHERS_HAVE_IT: &str = "its other replicas have the lost data: start the broker, which rebuilds it from them. \
     Only if it then has no leader, because a majority is also lost or damaged, use `--replicated` with its id";
const NOTHING_LEFT: &str =
    "nothing is left of it in the journal; delete its topic, or restore the data directory from a backup";

/// Each step removes only data that a repeated repair would remove too, until the last record clears the suspect state.
fn carry_out(
    disk: &dyn Disk,
    node: &NodeConfig,
    shard: ShardId,
    plans: Vec<Plan>,
    (synced, buffered): (Position, Position),
) -> Result<(), RepairError> {
    let mut in_synced = Vec::new();
    let mut in_buffered = Vec::new();
    for plan in plans {
        if let Some(survey) = plan.cut {
            survey.settle(disk).map_err(|error| RecoveryError::Segments(plan.id, error))?;
        }
        in_synced.push(plan.accepted);
        in_buffered.extend(plan.accepted_buffered);
    }
    // The buffered journal's suspect state alone may keep a partition refused, so it is cleared after everything else
    // is durable.
    for (kind, position, drafts) in
        [(JournalKind::Synced, synced, in_synced), (JournalKind::Buffered, buffered, in_buffered)]
    {
        if drafts.is_empty() {
            continue;
        }
        let before = Sequence(position.next_sequence().0 - 1);
        let mut journal = OfflineJournal::open(disk, node, shard, kind, position)?;
        drafts.into_iter().try_for_each(|draft| journal.append(draft))?;
        journal.end(before)?;
    }
    Ok(())
}

/// Determines a partition's remaining data: the index up to which its files are complete, and the last entry that
/// follows without a gap. Changes nothing.
fn plan(
    disk: &dyn Disk,
    trial: &DryRun<'_>,
    id: PartitionId,
    mut left: RecoveredGroup,
    needs_buffered: bool,
) -> Result<Plan, Obstacle> {
    let hopeless = |why: String| Err(Obstacle::Hopeless(why));
    let survey = |limit| {
        let surveyed = Segments::survey(disk, segment_config(id, SEGMENT_BYTES_DEFAULT), limit);
        let surveyed = surveyed.map_err(|error| RecoveryError::Segments(id, error))?;
        require_readable(id, &surveyed).map(|()| surveyed)
    };
    let mut segments = survey(Limit::None)?;
    forget_replaced(&segments, &mut left);
    let has_stale = drop_stale(&mut segments, &left, LogIndex::MAX);
    // Stale frames were never committed.
    let stated_end = if has_stale { segments.end().offset } else { segments.stated_end(disk)? };
    let (checkpoint, rejected) = newest_checkpoint(disk, id)?;
    // The segments have everything that the checkpoint knows of, or replay has to begin before it.
    let from = replay_from(checkpoint.index, segments.end(), &checkpoint).max(Base::default().index);
    let base = if from == checkpoint.index {
        checkpoint
    } else if from == left.base.index {
        left.base
    } else {
        match left.entries.iter().find(|entry| entry.index == from) {
            Some(entry) => Base { index: from, term: entry.term, next_offset: Offset(0) },
            None => return hopeless(format!("entry {from}, from which its files would be completed, is lost")),
        }
    };
    let mut up_to = from;
    let mut given_up = 0;
    for entry in left.entries.iter().filter(|entry| entry.index > from) {
        if entry.index.0 == up_to.0 + 1 { up_to = entry.index } else { given_up += 1 }
    }
    if up_to < left.base.index {
        let checkpointed = left.base.index;
        return hopeless(format!(
            "its files are complete only up to entry {from}, and the journal has freed the following entries up to \
             {checkpointed}{rejected}"
        ));
    }
    if up_to < checkpoint.index {
        let index = checkpoint.index;
        return hopeless(format!(
            "its checkpoint is at entry {index}, but the journal has lost the entries after {up_to}"
        ));
    }
    // Segment data beyond that is truncated too, as its entries are gone.
    let mut beyond = if segments.end_index() > up_to { Some(survey(Limit::UpTo(up_to))?) } else { None };
    if let Some(kept) = &mut beyond {
        drop_stale(kept, &left, LogIndex::MAX);
    }
    if let Some(sealed) = beyond.as_ref().map(Survey::end_index).filter(|end| *end > up_to) {
        return hopeless(format!("its segments go up to entry {sealed}, but the entries after {up_to} are lost"));
    }
    let cut = find_cut(beyond.as_ref().unwrap_or(&segments), stated_end, &left, up_to);
    let accepted = left.accept(base, up_to);
    // Recover as the next startup will.
    let surveyed = files::survey(trial, id, &left, Beyond::Cut, None)?;
    let files = recover_files(
        trial,
        id,
        &mut left,
        Beyond::Cut,
        surveyed,
        &CacheMemory::default(),
        &mut RecoveryReport::default(),
    )?;
    left.check(files.applied.0, files.applied.1)?;
    let accepted_buffered = (needs_buffered && left.is_marked()).then(|| left.accept_buffered());
    // Below the accepted base, no start could tell that frames are stale.
    let beyond = beyond.or(has_stale.then_some(segments));
    Ok(Plan { id, kept: Kept { up_to, given_up, cut }, cut: beyond, accepted, accepted_buffered })
}

/// The records after entry `up_to` of which anything is left: a frame header, up to `stated_end`, or an entry.
fn find_cut(kept: &Survey, stated_end: Offset, left: &RecoveredGroup, up_to: LogIndex) -> Option<Cut> {
    let end_of = |entry: &Entry| entry::end_offset(entry.context.clone(), entry.data.clone());
    let batches = || left.entries.iter().rev().filter(|entry| entry.kind != EntryKind::Configuration);
    let first = batches().filter(|entry| entry.index <= up_to).find_map(end_of).unwrap_or_default();
    let first = first.max(kept.end().offset);
    let end = batches().find_map(end_of).unwrap_or_default().max(stated_end);
    let bytes = if stated_end > first { kept.file_bytes().saturating_sub(kept.bytes()) } else { 0 };
    (end > first).then(|| Cut { first, last: Offset(end.0 - 1), bytes })
}

/// A partition's newest checkpoint as a base, and a description of the unusable ones.
fn newest_checkpoint(disk: &dyn Disk, id: PartitionId) -> Result<(Base, String), DiskError> {
    let loaded = match checkpoint::verify_newest(disk, &partition_directory(id)) {
        Err(error) if error.is_missing() => return Ok((Base::default(), String::new())),
        loaded => loaded?,
    };
    let rejected = loaded.rejected.iter().map(|(file, why)| format!("; {file} is not used: {why}")).collect();
    let base = loaded.checkpoint.map_or(Base::default(), |(header, _)| Base {
        index: header.index,
        term: header.term,
        next_offset: header.next_offset,
    });
    Ok((base, rejected))
}

/// The catalog as startup would recover it. Changes nothing. If the catalog lost data, no shard is repaired, because
/// the node would not start.
pub fn catalog_view(disk: &dyn Disk, node: &NodeConfig) -> Result<ClusterView, RepairError> {
    let recovered = recover(&DryRun::new(disk)?, node, METADATA_SHARD, &Default::default());
    let recovered = recovered
        .and_then(|found| found.lost_catalog.as_ref().map_or(Ok(()), |lost| Err(lost.why.clone())).map(|()| found));
    let recovered = recovered.map_err(|error| match error {
        RecoveryError::Journal(journal::RecoveryError::Damage(damage)) => RepairError::Catalog(damage),
        error => RepairError::Recovery(error),
    })?;
    if let Some(followed) =
        recovered.followed.filter(|one| one.is_newest(node.node, recovered.metadata.as_ref(), false))
    {
        return Ok(followed.copy.unwrap_or_default().catalog.view());
    }
    Ok(recovered.metadata.map_or(Ok(Catalog::default()), RecoveredMetadata::into_catalog)?.view())
}
