//! Reads both journals of a shard and sorts their records by Raft group.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_consensus::{BUFFERED_MARK, Recovery, SuspectGroup};
use lockgate_engine_base::config::{NodeConfig, PARTITIONS_DIRECTORY, partition_directory, partition_of_directory};
use lockgate_engine_base::memory::caches::CacheMemory;
use lockgate_storage::checkpoint;
use lockgate_storage::disk::Disk;
use lockgate_storage::disk::dry_run::DryRun;
use lockgate_storage::journal::{self, Damage, JournalKind, Lost, RecordKind, Recovered, RecoveredRecord};
use lockgate_storage::segment::Survey;
use lockgate_wire::{GroupId, PartitionId, ReplicaId, ShardId};

use super::coverage::{Coverage, Identified};
use super::doubts::{self, Doubts};
use super::state::Replays;
use super::workers::{self, BATCH_PARTITIONS, RecoveryWorkers};
use super::{RecoveryError, RecoveryReport, Tag, journal_end, shard_file};

/// Beyond this many bytes of entries that precede their group's bootstrap record, checkpoints identify the groups.
const UNIDENTIFIED_BYTES: usize = 8 << 20;

/// Both journals of a shard as they were read.
pub(crate) struct ReadJournals {
    pub(super) groups: Recovery,
    pub(super) replays: Replays,
    pub(super) surveyed: BTreeMap<GroupId, Survey>,
    /// Groups whose entries may have gone to the buffered journal.
    pub(super) marked: BTreeSet<GroupId>,
    /// Replicas that were dropped from `groups`, because they belong to another shard.
    pub(super) disowned: Vec<(GroupId, ReplicaId)>,
    /// Groups that may belong to another shard, each with the reason why that is unknown.
    pub(super) undecided: BTreeMap<GroupId, RecoveryError>,
    pub(super) doubts: Doubts,
    pub(crate) synced: Recovered,
    pub(crate) buffered: Recovered,
    pub(crate) report: RecoveryReport,
}

/// Reads a shard's journals, and makes their ends durable.
pub(crate) fn read_journals(
    workers: &dyn RecoveryWorkers,
    node: &NodeConfig,
    shard: ShardId,
    caches: &CacheMemory,
) -> Result<ReadJournals, RecoveryError> {
    let disk = workers.disk();
    let mut journals = Journals {
        workers,
        caches,
        replays: Replays::default(),
        groups: Recovery::new(),
        marked: BTreeSet::new(),
        surveyed: BTreeMap::new(),
        uncovered: Vec::new(),
        unidentified_bytes: 0,
        unidentified: None,
        identified: BTreeSet::new(),
        doubts: Doubts::default(),
    };
    let mut report = RecoveryReport { ended_cleanly: true, ..RecoveryReport::default() };
    let recorded_file = journal_end::check(disk, node, shard)?;
    let synced = journals.recover(node, shard, JournalKind::Synced, &mut report)?;
    journal_end::prepare(disk, node, shard, recorded_file >= synced.position.next_file())?;
    let buffered = journals.recover(node, shard, JournalKind::Buffered, &mut report)?;
    let Journals { groups, replays, surveyed, marked, doubts, .. } = journals;
    let mut read = ReadJournals {
        groups,
        replays,
        surveyed,
        marked,
        disowned: Vec::new(),
        undecided: BTreeMap::new(),
        doubts,
        synced,
        buffered,
        report,
    };
    read.decide_moves(disk, node, shard);
    Ok(read)
}

/// The replicas whose removal another shard's journal records. Those shards may already be running.
fn removed_by_others(
    disk: &dyn Disk,
    node: &NodeConfig,
    own: ShardId,
) -> Result<BTreeSet<(GroupId, ReplicaId)>, RecoveryError> {
    /// A running shard may remove a directory during a listing.
    const ATTEMPTS: usize = 8;
    let listed =
        (1..ATTEMPTS).map(|_| DryRun::new(disk)).find(|listed| !listed.as_ref().is_err_and(|error| error.is_missing()));
    let disk = listed.unwrap_or_else(|| DryRun::new(disk))?;
    let mut removed = BTreeSet::new();
    for shard in (0..node.shards).map(ShardId).filter(|shard| *shard != own) {
        let read = journal::recover(&disk, &node.journal(shard, JournalKind::Synced), &mut |record| {
            removed.extend((record.kind == RecordKind::Removed).then_some((record.group, record.replica)));
        });
        // Damage is for that shard to report.
        if let Err(journal::RecoveryError::Disk(error)) = read
            && !error.is_missing()
        {
            return Err(error.into());
        }
    }
    Ok(removed)
}

impl ReadJournals {
    /// Ends the moves between shards that a crash has interrupted, or whose records damage may have taken.
    fn decide_moves(&mut self, disk: &dyn Disk, node: &NodeConfig, shard: ShardId) {
        let mut removed = None;
        for (ids @ (group, _), tag) in self.groups.tags() {
            let owner = match Tag::decode(tag) {
                Some(tag) if tag.is_moving => shard_file::decide(disk, node, tag.partition),
                Some(tag) if self.is_suspect(group) => Ok(shard_file::hint(disk, node, tag.partition).unwrap_or(shard)),
                _ => continue,
            };
            let is_own = owner.map(|owner| owner == shard).or_else(|why| {
                // Its new shard may have deleted it, with its shard file, before this one could record the move.
                let removed = removed.get_or_insert_with(|| removed_by_others(disk, node, shard));
                if removed.as_ref().map_err(RecoveryError::clone)?.contains(&ids) { Ok(false) } else { Err(why) }
            });
            match is_own {
                Ok(true) => {}
                Ok(false) => {
                    self.groups.forget(ids);
                    self.disowned.push(ids);
                }
                Err(why) => _ = self.undecided.insert(group, why),
            }
        }
    }

    /// Whether the group may have lost data. Unmarked groups have no entries in the buffered journal.
    pub(super) fn is_suspect(&self, group: GroupId) -> bool {
        let in_buffered = self.marked.contains(&group) && self.buffered.suspects.is_suspect(group);
        self.synced.suspects.is_suspect(group) || in_buffered
    }

    /// Removes and returns the replicas that may have lost data.
    pub(crate) fn take_suspects(&mut self) -> Vec<SuspectGroup> {
        let mut groups = std::mem::take(&mut self.groups);
        let suspects = groups.take_suspects(&|group| self.is_suspect(group));
        self.groups = groups;
        suspects
    }

    /// The evidence that a removed suspect group may have lost data.
    pub(crate) fn why(&self, group: GroupId) -> String {
        if self.is_suspect(group) { self.damage().to_string() } else { RecoveryError::Lost.to_string() }
    }

    /// The damage for which groups are suspect.
    ///
    /// # Panics
    /// If there is none.
    pub(super) fn damage(&self) -> Damage {
        let damages = || self.synced.damages.iter().chain(&self.buffered.damages);
        let costly = damages().find(|damage| damage.lost != Lost::Nothing);
        costly.or(damages().next()).cloned().expect("nobody is suspect without damage")
    }
}

/// Both journals of a shard while they are read.
struct Journals<'a> {
    workers: &'a dyn RecoveryWorkers,
    caches: &'a CacheMemory,
    replays: Replays,
    groups: Recovery,
    /// Groups whose entries may have gone to the buffered journal.
    marked: BTreeSet<GroupId>,
    /// Segments surveyed during the read, to determine which entries need not stay in memory.
    surveyed: BTreeMap<GroupId, Survey>,
    /// The replicas whose [`Coverage`] is not known yet. They are collected so that their reads can overlap.
    uncovered: Vec<Identified>,
    unidentified_bytes: usize,
    /// The partitions that checkpoints name, and whether they have records; `None` until that is needed.
    unidentified: Option<BTreeMap<(GroupId, ReplicaId), (PartitionId, bool)>>,
    /// The caches whose checkpoints have been verified.
    identified: BTreeSet<(GroupId, ReplicaId)>,
    doubts: Doubts,
}

impl Journals<'_> {
    fn recover(
        &mut self,
        node: &NodeConfig,
        shard: ShardId,
        kind: JournalKind,
        report: &mut RecoveryReport,
    ) -> Result<Recovered, RecoveryError> {
        let mut failed = None;
        let disk = self.workers.disk();
        let config = node.journal(shard, kind);
        let examined = journal::examine(disk, &config, &mut |record| {
            if failed.is_none() {
                failed = self.record(kind, record).err();
            }
        })?;
        if let Some(error) = failed {
            return Err(error);
        }
        self.drop_covered_entries()?;
        if kind == JournalKind::Synced {
            self.doubts = Doubts::load(disk, node, shard, || self.groups.terms())?;
            if !self.doubts.is_empty() && node.peers.is_some() {
                let count = self.doubts.groups.len();
                report.findings.push(format!("shard {shard}: replicas still in doubt about an earlier write: {count}"));
            }
        }
        // Only other replicas can confirm a write that looks torn. They do not use the buffered journal.
        let may_have_peers = node.peers.is_some() && kind == JournalKind::Synced;
        for doubt in &examined.doubts {
            if doubt.is_corrupt || may_have_peers {
                let mut terms = self.groups.terms();
                terms.retain(|group, _| kind == JournalKind::Synced || self.marked.contains(group));
                self.doubts.add(doubt, &terms);
                self.doubts.store(disk, node, shard, doubt)?;
            }
            doubts::keep(disk, doubt, &config.directory, report)?;
        }
        let recovered = examined.repair()?;
        report.journal_records += recovered.records;
        report.journal_bytes += recovered.bytes;
        // An unused journal counts as cleanly shut down.
        report.ended_cleanly &= recovered.ended_cleanly || recovered.files == 0;
        report.findings.extend(recovered.cuts.iter().map(ToString::to_string));
        report.damage.extend(recovered.damages.iter().map(ToString::to_string));
        Ok(recovered)
    }

    /// Finds the partition that an entry belongs to, once. A bootstrap record that was carried forward may come after
    /// most of the journal, which would be held in memory until then.
    fn identify(&mut self, entry: &RecoveredRecord) -> Option<PartitionId> {
        if entry.kind != RecordKind::Entry || self.groups.tag(entry.group, entry.replica).is_some() {
            return None;
        }
        self.unidentified_bytes += entry.body.len();
        if self.unidentified_bytes <= UNIDENTIFIED_BYTES {
            return None;
        }
        let unidentified = self.unidentified.get_or_insert_with(|| {
            let disk = self.workers.disk();
            let directories = disk.list(PARTITIONS_DIRECTORY).unwrap_or_default();
            let all = directories.iter().filter_map(|entry| partition_of_directory(&entry.name));
            all.filter_map(|id| Some((checkpoint::peek_newest(disk, &partition_directory(id))?, id)))
                .map(|(header, id)| ((header.group, header.replica), (id, header.next_offset.0 > 0)))
                .collect()
        });
        let ids = (entry.group, entry.replica);
        let (id, has_records) = unidentified.remove(&ids)?;
        self.identified.extend((!has_records).then_some(ids));
        Some(id)
    }

    fn record(&mut self, journal: JournalKind, record: RecoveredRecord) -> Result<(), RecoveryError> {
        let group = record.group;
        let replica = record.replica;
        let kind = record.kind;
        if kind == RecordKind::CheckpointMark && record.body == BUFFERED_MARK {
            self.marked.insert(group);
        }
        let mut partition = self.identify(&record);
        let is_first_tag = kind == RecordKind::Bootstrap && self.groups.tag(group, replica).is_none();
        self.groups.fold(journal, record)?;
        if is_first_tag && !self.identified.contains(&(group, replica)) {
            partition = self.groups.tag(group, replica).and_then(Tag::decode).map(|tag| tag.partition);
        }
        if let Some(partition) = partition {
            let may_be_buffered = kind != RecordKind::Bootstrap || self.marked.contains(&group);
            self.uncovered.push(Identified { group, replica, partition, may_be_buffered });
        }
        // An entry with data must not be held or charged if the files already have it.
        let has_data = || self.groups.last_entry(group, replica).is_some_and(|entry| !entry.data.is_empty());
        let is_entry = matches!(kind, RecordKind::Entry | RecordKind::ExternalEntry);
        let is_needed = is_entry && self.uncovered.iter().any(|waiting| waiting.group == group) && has_data();
        if is_needed || self.uncovered.len() == BATCH_PARTITIONS {
            self.drop_covered_entries()?;
        }
        if kind == RecordKind::Entry {
            self.replays.charge(self.caches, &mut self.groups, (group, replica));
        }
        Ok(())
    }

    /// Finds the [`Coverage`] of the replicas that wait for it.
    fn drop_covered_entries(&mut self) -> Result<(), RecoveryError> {
        let replicas = std::mem::take(&mut self.uncovered);
        let coverages = workers::map(self.workers, replicas.clone(), Coverage::find);
        for (Identified { group, replica, .. }, coverage) in replicas.into_iter().zip(coverages) {
            let Coverage { keep_from, survey } = coverage?;
            self.groups.keep_from(group, replica, keep_from);
            self.surveyed.extend(survey.map(|survey| (group, survey)));
        }
        Ok(())
    }
}
