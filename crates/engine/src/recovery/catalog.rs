//! Catalog recovery at startup: loads this node's replica, or finds it untrusted.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use lockgate_catalog::view::ClusterView;
use lockgate_catalog::{Catalog, Command};
use lockgate_consensus::{EntryKind, RecoveredGroup};
use lockgate_storage::checkpoint::{self, CheckpointHeader};
use lockgate_storage::disk::{Disk, FileOp};
use lockgate_wire::{GroupId, LogIndex, PartitionId, ReplicaId, Term};

use super::files::is_being_copied;
use super::{RecoveryError, RecoveryReport, load};
use crate::config::placement::{METADATA_GROUP, metadata_replica};
use crate::config::{METADATA_DIRECTORY, NodeConfig, copying_file};

pub(crate) struct RecoveredMetadata {
    pub(crate) group: RecoveredGroup,
    pub(crate) catalog: Catalog,
    /// The last entry applied to the catalog.
    pub(crate) applied: (LogIndex, Term),
    pub(crate) checkpoints: Vec<LogIndex>,
}

impl RecoveredMetadata {
    /// The catalog with all committed entries applied. For a sole voter, that is the whole log.
    pub(crate) fn into_catalog(self) -> Result<Catalog, RecoveryError> {
        // One of several voters cannot know whether the rest was committed.
        let is_sole = self.group.configuration.is_only(self.group.replica);
        let (catalog, is_read) = self.catalog_up_to(if is_sole { self.group.last_index() } else { self.group.commit });
        is_read.map(|()| catalog)
    }

    /// The membership and the log's end, assuming that all entries this build can decode are committed.
    pub(crate) fn presumed(&self) -> Presumed {
        let end = self.group.entries.last().map_or(self.applied, |last| (last.index, last.term));
        let (catalog, _) = self.catalog_up_to(end.0);
        Presumed { view: Arc::new(catalog.view()), catalog, end }
    }

    /// The catalog at a log index, or before the first undecodable command.
    fn catalog_up_to(&self, until: LogIndex) -> (Catalog, Result<(), RecoveryError>) {
        let mut catalog = self.catalog.clone();
        for entry in self.group.entries.iter().filter(|entry| entry.index <= until) {
            if entry.kind == EntryKind::Normal && entry.index > catalog.applied() {
                match Command::decode(&entry.data) {
                    // A command that is refused changes nothing, here as everywhere.
                    Ok(command) => drop(catalog.apply(entry.index, &command)),
                    Err(error) => {
                        let why = format!("the catalog's entry {}: {error}", entry.index);
                        return (catalog, Err(RecoveryError::Malformed(why)));
                    }
                }
            }
        }
        (catalog, Ok(()))
    }
}

/// Recovers the catalog's newest checkpoint and the log after it.
pub(super) fn recover_metadata(
    disk: &dyn Disk,
    group: RecoveredGroup,
    report: &mut RecoveryReport,
) -> Result<RecoveredMetadata, RecoveryError> {
    leave_other_catalogs(disk, &group)?;
    let loaded = load(disk, METADATA_DIRECTORY, report)?;
    // As for segments, a checkpoint must be durable before it is relied on.
    if loaded.checkpoint.is_some() {
        disk.sync_directory(METADATA_DIRECTORY)?;
    }
    let (catalog, index) = match &loaded.checkpoint {
        Some((header, chunks)) if header.index <= group.last_index() => {
            (catalog_of(chunks).map_err(RecoveryError::Malformed)?, header.index)
        }
        Some((header, _)) => {
            return Err(RecoveryError::JournalBehind {
                partition: PartitionId::default(),
                files: header.index,
                journal: group.last_index(),
            });
        }
        None => (Catalog::default(), LogIndex(0)),
    };
    let applied = (index, group.term_of(index));
    group.check(applied.0, applied.1).map_err(RecoveryError::CatalogBehind)?;
    Ok(RecoveredMetadata { group, catalog, applied, checkpoints: loaded.indices })
}

/// Removes checkpoints that do not belong to this catalog replica: its predecessor's, and received snapshots that the
/// Raft log has not recorded yet.
fn leave_other_catalogs(disk: &dyn Disk, group: &RecoveredGroup) -> Result<(), RecoveryError> {
    let is_copied = is_being_copied(disk, METADATA_DIRECTORY)?;
    // The Raft log may have a former leader's stale entries there.
    let is_ahead = |header: &CheckpointHeader| {
        header.index > group.last_index()
            || (header.index > group.base.index && header.term != group.term_of(header.index))
    };
    let is_other = |header: &CheckpointHeader| header.replica != group.replica || (is_copied && is_ahead(header));
    while let Some((header, _)) =
        checkpoint::load_newest(disk, METADATA_DIRECTORY)?.checkpoint.filter(|(header, _)| is_other(header))
    {
        // A successor writes its first checkpoint after the journal has recorded this replica's removal.
        if header.replica > group.replica {
            return Err(RecoveryError::CatalogReplaced { journal: group.replica, checkpoint: header.replica });
        }
        FileOp::Remove { paths: vec![checkpoint::path(METADATA_DIRECTORY, header.index)] }.execute(disk)?;
    }
    if is_copied {
        // From now on a checkpoint that is ahead of the log shows that the journal lost something.
        FileOp::Remove { paths: vec![copying_file(METADATA_DIRECTORY)] }.execute(disk)?;
    }
    Ok(())
}

pub(crate) struct LostCatalog {
    /// The replicas that the journal has or had records of. The last one is current.
    pub(crate) replicas: BTreeSet<ReplicaId>,
    pub(crate) why: RecoveryError,
}

/// An untrusted catalog is rebuilt from the other replicas, unless there are none or the cause is only a disk error.
pub(super) fn lose_catalog(
    disk: &dyn Disk,
    node: &NodeConfig,
    can_be_replaced: bool,
    mut replicas: BTreeSet<ReplicaId>,
    why: RecoveryError,
) -> Result<LostCatalog, RecoveryError> {
    if !can_be_replaced || why.disk().is_some() {
        return Err(why);
    }
    // The lost journal records may have belonged to a later replica.
    replicas.extend(last_replica(disk));
    if replicas.is_empty() {
        replicas.insert(metadata_replica(node));
    }
    Ok(LostCatalog { replicas, why })
}

/// Finishes a voter's demotion that was interrupted after the journal had recorded it.
pub(super) fn remove_demoted(disk: &dyn Disk, removed: &BTreeSet<(GroupId, ReplicaId)>) -> Result<(), RecoveryError> {
    if last_replica(disk).is_some_and(|replica| removed.contains(&(METADATA_GROUP, replica))) {
        FileOp::RemoveDirectory { path: METADATA_DIRECTORY.into() }.execute(disk)?;
    }
    Ok(())
}

/// The replica that wrote the newest catalog checkpoint.
fn last_replica(disk: &dyn Disk) -> Option<ReplicaId> {
    Some(checkpoint::load_newest(disk, METADATA_DIRECTORY).ok()?.checkpoint?.0.replica)
}

/// A journal without a catalog is that of a new node. One that has a partition's directory, which is made once the catalog
/// durably knows its topic, lost its journal.
pub(super) fn check_nothing_is_known(disk: &dyn Disk, has_partitions: bool) -> Result<(), RecoveryError> {
    let checkpoint = checkpoint::load_newest(disk, METADATA_DIRECTORY);
    if has_partitions || checkpoint.is_ok_and(|loaded| loaded.checkpoint.is_some()) {
        return Err(RecoveryError::JournalMissing);
    }
    Ok(())
}

/// The catalog state at startup, assuming that its whole log is committed. Peers are checked against it until the log's
/// fate is known, because a node may have been replaced since the last committed view.
pub(crate) struct Presumed {
    pub(crate) view: Arc<ClusterView>,
    pub(crate) catalog: Catalog,
    pub(crate) end: (LogIndex, Term),
}

/// The catalog of a checkpoint.
pub(crate) fn catalog_of(chunks: &[Bytes]) -> Result<Catalog, String> {
    let snapshot: Vec<u8> = chunks.iter().flatten().copied().collect();
    Catalog::restore(&snapshot).map_err(|error| error.to_string())
}
