//! A data directory for tools.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use lockgate_wire::{NodeId, Uid};

use super::{DataDirError, Identity, Lock, check_owner, refuse_foreign};
use crate::disk::RealDisk;

/// A data directory that no server uses meanwhile, unless that was not wanted. Nothing in it is changed, and its files are
/// opened for reading only, unless it was opened for a repair.
#[derive(Debug)]
pub struct ReadDir {
    /// Its files.
    pub disk: Arc<RealDisk>,
    _lock: Option<Lock>,
}

impl ReadDir {
    /// Opens the directory. With `even_if_used` also one that a server uses: what it writes meanwhile is then seen half.
    pub fn open(path: &Path, even_if_used: bool) -> Result<ReadDir, DataDirError> {
        let failed = |error| DataDirError::Io { stage: "inspecting", path: path.into(), error };
        if !fs::metadata(path).map_err(failed)?.is_dir() {
            return Err(DataDirError::NotADirectory(path.into()));
        }
        let lock = if even_if_used { None } else { Some(Lock::shared(path)?) };
        Ok(ReadDir { disk: Arc::new(RealDisk::read_only(path)), _lock: lock })
    }

    /// Opens the directory to change it. No server and no other tool uses it meanwhile.
    pub fn open_for_repair(path: &Path) -> Result<ReadDir, DataDirError> {
        let failed = |error| DataDirError::Io { stage: "inspecting", path: path.into(), error };
        let facts = fs::metadata(path).map_err(failed)?;
        if !facts.is_dir() {
            return Err(DataDirError::NotADirectory(path.into()));
        }
        check_owner(path, &facts)?;
        let lock = Lock::exclusive(path)?;
        Ok(ReadDir { disk: Arc::new(RealDisk::new(path)), _lock: Some(lock) })
    }

    /// Durably makes the directory, whose identity this is, a member of another cluster. It must be open for a repair.
    pub fn clone_into_cluster(&self, path: &Path, identity: Identity, cluster: Uid) -> Result<(), DataDirError> {
        let failed = |error| DataDirError::Identity { path: path.into(), error };
        identity.cloned_into(cluster).write(&*self.disk).map_err(failed)
    }

    /// Whose it is, if a node with this number could start in it; `None` if it is empty. A tool needs no cluster's secret.
    pub fn identity(&self, path: &Path, node: NodeId) -> Result<Option<Identity>, DataDirError> {
        let failed = |error| DataDirError::Identity { path: path.into(), error };
        match Identity::read(&*self.disk).map_err(failed)? {
            Some(identity) => identity.next_start(node).map(Some).map_err(failed),
            None => refuse_foreign(path).map(|()| None),
        }
    }
}
