//! A follower's copy of the catalog on disk: a snapshot, and a file for each batch of commands since.
//!
//! Both use the checkpoint format. A copy that cannot be read in full is not used at all, because an older view could
//! bring back replicas and permissions that were removed. The directory itself stays, and marks the node as a member.

use std::collections::VecDeque;

use bytes::Bytes;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_catalog::{Catalog, Command};
use lockgate_storage::checkpoint::{self, CheckpointHeader, MAX_CHUNK_BYTES};
use lockgate_storage::disk::{Disk, DiskResult, Entry, FileOp, Path};
use lockgate_wire::{LogIndex, NodeId, Offset, ReplicaId, Term, proto};
use prost::Message;

use crate::config::FOLLOWER_DIRECTORY;
use crate::controller::{METADATA_GROUP, catalog_of};
use crate::core::{Core, FileOwner};
use crate::limits::FOLLOWER_CHANGE_FILES;
use crate::output::Lane;
use crate::recovery::RecoveredMetadata;

const CHANGES_PREFIX: &str = "changes.";

/// A catalog, and a term that is at least that of its last command.
#[derive(Clone, Default)]
pub(crate) struct Copy {
    pub(crate) catalog: Catalog,
    pub(crate) term: Term,
}

impl Copy {
    /// Applies the leader's commands. An error: they do not continue this copy, or cannot be decoded.
    pub(super) fn advance(&mut self, batch: &proto::WatchCatalogOk) -> Result<(), String> {
        for change in &batch.changes {
            let applied = self.catalog.applied();
            if change.previous != applied.0 || change.index <= applied.0 {
                return Err(format!("command {} does not follow command {applied}", change.index));
            }
            let command = Command::decode(&change.command).map_err(|error| error.to_string())?;
            // A command that is refused changes nothing, here as on the leader.
            drop(self.catalog.apply(LogIndex(change.index), &command));
        }
        self.term = Term(batch.term);
        Ok(())
    }
}

/// What a start finds.
#[derive(Default)]
pub(crate) struct Recovered {
    pub(crate) copy: Option<Copy>,
    files: Vec<Path>,
}

impl Recovered {
    /// Whether the copy is as new as any view that the node has used. A voter's may be left over from before its replica
    /// caught up.
    pub(crate) fn is_newest(&self, own: NodeId, replica: Option<&RecoveredMetadata>, is_replica_lost: bool) -> bool {
        let Some(Copy { catalog, .. }) = &self.copy else { return false };
        let (view, applied) = (catalog.view(), catalog.applied());
        let Some(RecoveredMetadata { group, .. }) = replica else { return !is_replica_lost || !view.is_voter(own) };
        let is_obsolete = !view.is_voter(own) || view.catalog_replica(own) != group.replica;
        group.last_index() < applied || (is_obsolete && applied >= catalog_replica_parts(group.replica).1)
    }
}

/// Reads the directory; `None` if this node has never been a follower.
pub(crate) fn recover(disk: &dyn Disk, findings: &mut Vec<String>) -> DiskResult<Option<Recovered>> {
    let mut entries = match disk.list(FOLLOWER_DIRECTORY) {
        Err(error) if error.is_missing() => return Ok(None),
        entries => entries?,
    };
    entries.sort();
    let path = |name: &str| Path::from(format!("{FOLLOWER_DIRECTORY}/{name}"));
    // A file that is visible may not be durable yet.
    disk.sync_directory(FOLLOWER_DIRECTORY)?;
    let read = |name: &str, bytes: u64| {
        let bytes = disk.read(&path(name), 0, usize::try_from(bytes).unwrap_or(usize::MAX));
        bytes.map_err(|error| error.to_string()).and_then(checkpoint::decode).map_err(|why| format!("{name}: {why}"))
    };
    let load = |snapshot: &Entry| -> Result<Copy, String> {
        let (header, chunks) = read(&snapshot.name, snapshot.bytes)?;
        let mut copy = Copy { catalog: catalog_of(&chunks)?, term: header.term };
        let index_of = |name: &str| name.strip_prefix(CHANGES_PREFIX)?.parse::<u64>().ok();
        for entry in entries.iter().filter(|entry| index_of(&entry.name) > Some(header.index.0)) {
            let batch = proto::WatchCatalogOk::decode(&read(&entry.name, entry.bytes)?.1.concat()[..]);
            copy.advance(&batch.map_err(|error| error.to_string())?)?;
        }
        Ok(copy)
    };
    let copy = entries.iter().rfind(|entry| checkpoint::is_name(&entry.name)).map(load).transpose();
    let copy = copy.unwrap_or_else(|why| {
        findings.push(format!("the stored view is not used, and is fetched again from a controller: {why}"));
        None
    });
    Ok(Some(Recovered { copy, files: entries.iter().map(|entry| path(&entry.name)).collect() }))
}

/// Writes one update at a time.
#[derive(Default)]
pub(super) struct Store {
    files: Vec<Path>,
    /// Whether the files hold the follower's current copy, so that changes can be added.
    is_complete: bool,
    /// The first one is in flight.
    ops: VecDeque<FileOp>,
}

impl Store {
    pub(super) fn new(recovered: &Recovered, is_complete: bool) -> Self {
        Self { files: recovered.files.clone(), is_complete, ops: VecDeque::new() }
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.ops.is_empty()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Stores a copy, as the batch that led to it if there is one.
    pub(super) fn save(&mut self, core: &mut Core, copy: &Copy, batch: Option<&proto::WatchCatalogOk>) {
        let index = copy.catalog.applied();
        let batch = batch.filter(|_| self.is_complete && self.files.len() <= FOLLOWER_CHANGE_FILES);
        let (path, mut bytes): (Path, Bytes) = match batch {
            Some(batch) => {
                (format!("{FOLLOWER_DIRECTORY}/{CHANGES_PREFIX}{index:020}").into(), batch.encode_to_vec().into())
            }
            None => (checkpoint::path(FOLLOWER_DIRECTORY, index), copy.catalog.snapshot()),
        };
        let next_chunk = || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(MAX_CHUNK_BYTES)));
        let chunks: Vec<Bytes> = std::iter::from_fn(next_chunk).collect();
        let (group, replica, next_offset) = (METADATA_GROUP, ReplicaId(0), Offset(0));
        let pieces =
            checkpoint::encode(&CheckpointHeader { group, replica, index, term: copy.term, next_offset }, &chunks);
        self.files.retain(|file| *file != path);
        self.ops.push_back(FileOp::Replace { path: path.clone(), pieces });
        if batch.is_none() {
            self.ops.push_front(FileOp::CreateDirectory { path: FOLLOWER_DIRECTORY.into() });
            self.ops.push_back(FileOp::Remove { paths: self.files.clone() });
        }
        self.files.push(path);
        self.is_complete = true;
        self.start(core);
    }

    /// Removes the copy. Snapshots go first, oldest first and each durably, so a crash leaves the whole copy or none.
    pub(super) fn clear(&mut self, core: &mut Core) {
        self.files.sort();
        let (changes, snapshots): (Vec<Path>, Vec<Path>) =
            self.files.iter().cloned().partition(|path| path.contains(CHANGES_PREFIX));
        let steps = snapshots.into_iter().map(|path| vec![path]).chain([changes]);
        (self.ops, self.is_complete) = (steps.map(|paths| FileOp::Remove { paths }).collect(), false);
        self.start(core);
    }

    /// An operation has ended. An error abandons the update.
    pub(super) fn finished(&mut self, core: &mut Core, result: DiskResult<Bytes>) -> DiskResult<()> {
        let op = self.ops.pop_front();
        if result.is_err() {
            (self.ops, self.is_complete) = (VecDeque::new(), false);
        } else if let Some(FileOp::Remove { paths }) = op {
            self.files.retain(|file| !paths.contains(file));
        }
        self.start(core);
        result.map(drop)
    }

    fn start(&self, core: &mut Core) {
        if let Some(op) = self.ops.front() {
            core.file(Lane::Background, FileOwner::Follower, op.clone());
        }
    }
}
