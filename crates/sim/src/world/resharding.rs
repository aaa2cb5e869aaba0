//! Resharding between two starts, as the server does it: the new journals are written beside the old ones, and an
//! atomic replacement of the manifest activates them.

use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use lockgate_engine::{FollowError, Moved, NodeConfig, follow_shard_count};
use lockgate_storage::disk::{Disk, DiskError, FileOp};
use lockgate_storage::journal::JournalKind;
use lockgate_wire::ShardId;

use super::World;
use super::lifecycle::StartError;
use crate::disk::SimDisk;
use crate::trace::Origin;

/// The file that names the current journals: shard count (u16) and journal set (u32), little endian.
const MANIFEST: &str = "manifest";
const MANIFEST_BYTES: usize = 6;

/// Returns the node's configuration with its current journal set, after resharding to `wanted` if that differs. `first`
/// is the original shard count. `before_switch` is called once the new journals exist.
pub(crate) fn follow(
    disk: &SimDisk,
    node: &NodeConfig,
    first: u16,
    wanted: Option<u16>,
    before_switch: impl FnOnce(&NodeConfig),
) -> Result<(NodeConfig, Option<Moved>), StartError> {
    let mut from = node.clone();
    match disk.read(MANIFEST, 0, MANIFEST_BYTES) {
        Ok(bytes) => {
            let (mut fields, whole) = (&bytes[..], bytes.len() == MANIFEST_BYTES);
            assert!(whole, "the manifest is replaced atomically");
            from.shards = fields.get_u16_le();
            from.journals = fields.get_u32_le();
        }
        Err(error) if error.is_missing() => (from.shards, from.journals) = (first, 0),
        Err(error) => return Err(error.into()),
    }
    let to = match wanted.filter(|wanted| *wanted != from.shards) {
        Some(shards) => NodeConfig { shards, journals: from.journals + 1, ..from.clone() },
        None => from.clone(),
    };
    let moved = follow_shard_count(disk, &from, &to, |_| {
        before_switch(&to);
        let mut manifest = BytesMut::new();
        manifest.put_u16_le(to.shards);
        manifest.put_u32_le(to.journals);
        FileOp::Replace { path: MANIFEST.into(), pieces: vec![manifest.freeze()] }.execute(disk).map(drop)
    })?;
    Ok((to, moved))
}

impl World {
    /// Selects the node's current journal set, after resharding to `wanted` if that differs.
    pub(super) fn follow_shard_count(&mut self, wanted: Option<u16>) -> Result<(), StartError> {
        let first = self.plan.node.shards;
        let (node, moved) = follow(&self.disk, &self.node.config, first, wanted, |to| {
            self.faults.count("other shard counts");
            for shard in (0..to.shards).map(ShardId) {
                let directory = to.journal(shard, JournalKind::Synced).directory;
                let files = self.disk.count_files(&directory);
                self.resharded_files.insert(directory, files);
            }
        })?;
        if let Some(moved) = moved {
            let shards = node.shards;
            self.trace.step(self.now, Origin::World, "MOVED", &[], format_args!("to {shards} shards: {moved:?}"));
        }
        self.node.config = Arc::new(node);
        Ok(())
    }
}

impl From<FollowError<DiskError>> for StartError {
    fn from(error: FollowError<DiskError>) -> Self {
        match error {
            FollowError::Remove(error) | FollowError::Switch(error) => error.into(),
            FollowError::Mismatch(error) => {
                Self { text: error.to_string(), is_disk_error: false, has_no_journal: false }
            }
            FollowError::Move(error) => {
                Self { text: error.to_string(), is_disk_error: error.disk().is_some(), has_no_journal: false }
            }
        }
    }
}
