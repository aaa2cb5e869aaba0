//! Shard recovery from disk: synchronous code, run once before the event loop.
//!
//! The journal is the authority. Segments and checkpoints may be behind it, and are then caught up by replaying; they are
//! never trusted beyond it.

mod catalog;
mod coverage;
mod directories;
mod doubts;
mod files;
pub mod journal_end;
mod journals;
mod offline;
mod partitions;
mod refusals;
pub mod repair;
pub mod resharding;
pub mod set_aside;
pub mod shard_file;
mod staged;
mod state;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockgate_catalog::view::CATALOG;
use lockgate_consensus::{Configuration, RecoveredGroup, SuspectGroup};
use lockgate_engine_base::config::placement::{METADATA_GROUP, METADATA_SHARD, shard_of};
use lockgate_engine_base::config::{NodeConfig, partition_directory};
use lockgate_engine_base::memory::NodeMemory;
use lockgate_engine_base::memory::caches::{Account, CacheMemory};
use lockgate_engine_base::recovered::{LostCatalog, RecoveredMetadata, RecoveryError, follower};
use lockgate_engine_stream::State;
use lockgate_engine_stream::stream::Found;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::{Disk, FileOp};
use lockgate_storage::journal::{self, Position, SuspectGroups};
use lockgate_storage::segment::{self, LogPoint, Segments};
use lockgate_wire::{Generation, GroupId, LogIndex, PartitionId, ReplicaId, ShardId, Term, TopicId};

use self::catalog::{check_nothing_is_known, lose_catalog, recover_metadata, remove_demoted};
use self::directories::ExpectedShards;
pub(crate) use self::doubts::{Doubts, GroupDoubt};
use self::journals::{ReadJournals, read_journals};
pub use self::refusals::assigned;
pub(crate) use self::refusals::{files_do_not_go_with, not_in_journal};
use self::workers::Sequential;
pub use self::workers::{RecoveryJob, RecoveryWorkers};

/// A shard's recovered state.
pub struct RecoveredShard {
    pub memory: NodeMemory,
    pub synced: Position,
    pub buffered: Position,
    pub metadata: Option<RecoveredMetadata>,
    /// The local catalog replica is untrusted, and other nodes have replicas.
    pub lost_catalog: Option<LostCatalog>,
    /// `None`: this node has never followed the catalog without voting.
    pub followed: Option<follower::Recovered>,
    pub partitions: Vec<RecoveredPartition>,
    pub suspects: Vec<RecoveredSuspect>,
    /// Removed replicas, which must not be recreated.
    pub removed: BTreeSet<(GroupId, ReplicaId)>,
    /// Replicas in the journals that belong to another shard.
    pub disowned: Vec<(GroupId, ReplicaId)>,
    pub expected_shards: ExpectedShards,
    /// Losses in the synced journal, and the groups that they may affect.
    pub suspect_groups: SuspectGroups,
    /// The replicas that may have lost a write at the end of a journal.
    pub doubts: Doubts,
    /// Partition directories of this shard that no replica belongs to.
    pub leftover: BTreeMap<PartitionId, Leftover>,
    /// The contradicted data of this shard's partitions.
    pub set_aside: Vec<set_aside::Report>,
    /// What was found and decided, for the log.
    pub report: RecoveryReport,
}

impl RecoveredShard {
    /// The replicas that the shard will open.
    pub fn replicas(&self) -> impl Iterator<Item = (GroupId, ReplicaId)> {
        self.partitions.iter().filter(|found| found.files.is_ok()).map(|found| (found.group.group, found.group.replica))
    }

    /// Partitions that will not serve, each with the reason.
    pub fn refused(&self) -> impl Iterator<Item = (PartitionId, &RecoveryError)> {
        let suspects = self.suspects.iter().filter_map(|suspect| Some((suspect.partition?, &suspect.why)));
        let partitions = self.partitions.iter();
        partitions.filter_map(|found| Some((found.tag.partition, found.files.as_ref().err()?))).chain(suspects)
    }

    /// Whether the journals are lost: they hold nothing at all, and there are partitions with data.
    pub fn has_lost_journals(&self) -> bool {
        self.report.journal_records == 0 && self.unknown().next().is_some()
    }

    /// Partitions with data of which the journals know nothing: left of a deleted topic, or of a journal that is lost.
    pub fn unknown(&self) -> impl Iterator<Item = PartitionId> {
        self.leftover.iter().filter(|(_, leftover)| leftover.has_data).map(|(id, _)| *id)
    }
}

/// A partition's directory that no recovered replica belongs to.
#[derive(Clone, Copy)]
pub struct Leftover {
    /// Whether its replica has stored or applied anything.
    pub(crate) has_data: bool,
    /// The replica that wrote its newest checkpoint.
    pub(crate) replica: Option<ReplicaId>,
}

impl Leftover {
    fn examine(disk: &dyn Disk, id: PartitionId, has_logs: bool) -> Self {
        let directory = partition_directory(id);
        // Retention may have removed all segments, but the offsets before the log's start were still assigned. A
        // checkpoint also shows that the replica applied entries and may have voted, even if it never held a record.
        let has_data = has_logs
            || segment::sealed_end(disk, &directory) != Ok(LogPoint::default())
            || checkpoint::verify_newest(disk, &directory) != Ok(checkpoint::Loaded::default());
        Self { has_data, replica: checkpoint::peek_newest(disk, &directory).map(|header| header.replica) }
    }
}

pub struct RecoveredPartition {
    pub tag: Tag,
    pub group: RecoveredGroup,
    /// Its recovered files, or why they are unusable. Other partitions are unaffected.
    pub files: Result<RecoveredFiles, RecoveryError>,
    /// Whether its entries may have gone to the buffered journal.
    pub(crate) is_marked: bool,
    /// Whether it may be ahead of the journal because a snapshot transfer was in flight.
    pub(crate) is_copied: bool,
    /// Its possible data loss.
    pub(crate) found: Found,
    /// What a cache's entries are charged to.
    pub(crate) replay: Option<Account>,
}

/// A replica that may have lost data.
pub struct RecoveredSuspect {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// `None` if the record that names the partition is lost too.
    pub partition: Option<PartitionId>,
    pub(crate) why: RecoveryError,
}

impl RecoveredSuspect {
    fn new(SuspectGroup { group, replica, left }: SuspectGroup, read: &ReadJournals) -> Self {
        let partition = left.and_then(|left| Tag::decode(left.tag)).map(|tag| tag.partition);
        Self { group, replica, partition, why: RecoveryError::Suspect(group, read.why(group)) }
    }
}

pub struct RecoveredFiles {
    pub(crate) segments: Segments,
    pub(crate) state: State,
    /// What a cache's state is charged to.
    pub(crate) account: Option<Account>,
    pub(crate) checkpoints: Vec<LogIndex>,
    /// File operations deferred for lack of free space, which must run first.
    pub(crate) make: Vec<FileOp>,
    /// The last entry that both the segments and the state include.
    pub(crate) applied: (LogIndex, Term),
}

/// What a recovery found and decided.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct RecoveryReport {
    /// Records in the journals.
    pub journal_records: u64,
    /// Their bytes.
    pub journal_bytes: u64,
    /// Whether both journals ended with a graceful shutdown.
    pub ended_cleanly: bool,
    /// Each deviation from the state after a graceful shutdown, one per line.
    pub findings: Vec<String>,
    /// Journal damage that a crash cannot explain, one per line. Any loss is reported for the affected groups.
    pub damage: Vec<String>,
}

impl RecoveryReport {
    fn rejected(&mut self, directory: &str, checkpoints: &[(String, String)]) {
        self.findings.extend(checkpoints.iter().map(|(file, why)| format!("{directory}/{file} is not used: {why}")));
    }
}

/// What a replica's bootstrap record says it is: topic u64, partition u32, generation u64, little endian. A byte
/// of 1 follows during a move between shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tag {
    pub partition: PartitionId,
    pub generation: Generation,
    /// Another shard's journal may have it too, and its [`shard_file`] decides.
    pub is_moving: bool,
}

impl Tag {
    const BYTES: usize = 20;

    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(Self::BYTES);
        bytes.put_u64_le(self.partition.topic.0);
        bytes.put_u32_le(self.partition.partition);
        bytes.put_u64_le(self.generation.0);
        bytes.extend(self.is_moving.then_some(1_u8));
        bytes.freeze()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let is_moving = match bytes.get(Self::BYTES..)? {
            [] => false,
            [1] => true,
            _ => return None,
        };
        let partition = PartitionId { topic: TopicId(bytes.get_u64_le()), partition: bytes.get_u32_le() };
        Some(Self { partition, generation: Generation(bytes.get_u64_le()), is_moving })
    }
}

/// Recovers a shard's state from `disk`. All shards of a running node need the same `memory`.
pub fn recover(
    disk: &dyn Disk,
    node: &NodeConfig,
    shard: ShardId,
    memory: &NodeMemory,
) -> Result<RecoveredShard, RecoveryError> {
    recover_with(&Sequential(disk), node, shard, memory)
}

/// Like [`recover`], but the workers may read the files of several partitions at once.
pub fn recover_with(
    workers: &dyn RecoveryWorkers,
    node: &NodeConfig,
    shard: ShardId,
    memory: &NodeMemory,
) -> Result<RecoveredShard, RecoveryError> {
    let disk = workers.disk();
    let caches = CacheMemory { budget: node.limits.cache_memory, accounts: memory.caches.clone() };
    let home = |id| if id == CATALOG { METADATA_SHARD } else { shard_of(id, node.shards) };
    let set_aside = set_aside::recover(disk, |report| report.last_shard(node).unwrap_or(home(report.id())) == shard)?;
    let mut read = read_journals(workers, node, shard, &caches)?;
    let (of_catalog, suspects): (Vec<_>, Vec<_>) =
        read.take_suspects().into_iter().partition(|suspect| suspect.group == METADATA_GROUP);
    let mut metadata = None;
    let mut lost_catalog = None;
    let followed = if shard == METADATA_SHARD { follower::recover(disk, &mut read.report.findings)? } else { None };
    let has_peers = |members: &Configuration| node.peers.is_some() && members.voters.len() > 2;
    let mut configurations = of_catalog.iter().filter_map(|suspect| suspect.left.as_ref());
    let can_be_replaced =
        node.can_be_replaced() || followed.is_some() || configurations.any(|left| has_peers(&left.configuration));
    let is_damaged = read.is_suspect(METADATA_GROUP);
    if shard == METADATA_SHARD && (is_damaged || !of_catalog.is_empty()) {
        let replicas = of_catalog.iter().map(|suspect| suspect.replica).collect();
        let why = if is_damaged { journal::RecoveryError::Damage(read.damage()).into() } else { RecoveryError::Lost };
        lost_catalog = Some(lose_catalog(disk, node, can_be_replaced, replicas, why)?);
    }
    let suspects: Vec<_> = suspects.into_iter().map(|suspect| RecoveredSuspect::new(suspect, &read)).collect();
    let removed = read.groups.removed();
    let mut groups = std::mem::take(&mut read.groups).finish()?;
    for group in groups.extract_if(.., |group| group.group == METADATA_GROUP) {
        let replica = group.replica;
        let can_be_replaced = can_be_replaced || has_peers(&group.configuration);
        match recover_metadata(disk, group, &mut read.report) {
            Ok(recovered) => metadata = Some(recovered),
            Err(why) => lost_catalog = Some(lose_catalog(disk, node, can_be_replaced, [replica].into(), why)?),
        }
    }
    let partitions = partitions::recover(workers, groups, &caches, &mut read)?;
    // A node that joined with a full disk may have replicas although it could never store its view.
    let is_joiner = node.peers.as_ref().is_some_and(|peers| !peers.member.seeds.is_empty());
    let has_followed = followed.is_some() || (is_joiner && read.synced.records > 0);
    if followed.is_some() && metadata.is_none() && lost_catalog.is_none() {
        remove_demoted(disk, &removed)?;
    }
    let (mut leftover, expected_shards) = directories::scan(disk, node)?;
    // A follower's journal has no catalog, and nothing at all unless this shard has partitions.
    let has_partitions = if has_followed {
        read.synced.files == 0 && leftover.iter().any(|(id, has_data)| *has_data && expected_shards.of(*id) == shard)
    } else {
        !leftover.is_empty()
    };
    if shard == METADATA_SHARD
        && metadata.is_none()
        && lost_catalog.is_none()
        && let Err(why) = check_nothing_is_known(disk, has_partitions)
    {
        // Without a journal, this node's other Raft promises are unknown. With one, the catalog replica was about to be
        // replaced.
        if read.synced.records == 0 {
            return Err(why);
        }
        lost_catalog = Some(lose_catalog(disk, node, can_be_replaced, BTreeSet::new(), why)?);
    }
    leftover.retain(|id, _| expected_shards.of(*id) == shard);
    let recovered = partitions.iter().map(|partition| partition.tag.partition);
    for owned in recovered.chain(suspects.iter().filter_map(|suspect| suspect.partition)) {
        leftover.remove(&owned);
    }
    let leftover = leftover.into_iter().map(|(id, has_logs)| (id, Leftover::examine(disk, id, has_logs))).collect();
    Ok(RecoveredShard {
        memory: memory.clone(),
        synced: read.synced.position,
        buffered: read.buffered.position,
        metadata,
        lost_catalog,
        followed,
        partitions,
        suspects,
        removed,
        disowned: read.disowned,
        expected_shards,
        suspect_groups: read.synced.suspects,
        doubts: read.doubts,
        leftover,
        set_aside,
        report: read.report,
    })
}

fn load(disk: &dyn Disk, directory: &str, report: &mut RecoveryReport) -> Result<checkpoint::Loaded, RecoveryError> {
    let loaded = checkpoint::load_newest(disk, directory)?;
    report.rejected(directory, &loaded.rejected);
    Ok(loaded)
}
