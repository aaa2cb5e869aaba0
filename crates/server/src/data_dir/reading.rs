//! Access to a data directory for offline tools.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use lockgate_wire::{NodeId, Uid};

use super::{DataDirError, Identity, check_owner, lock, refuse_foreign};
use crate::disk::{DirectoryLock, RealDisk};

/// A data directory opened by a tool. Servers are locked out unless the caller opts out of locking. Its files are
/// read-only unless it was opened for a repair.
#[derive(Debug)]
pub struct ReadDir {
    /// Its files.
    pub disk: Arc<RealDisk>,
    _lock: Option<DirectoryLock>,
}

impl ReadDir {
    /// Opens the directory read-only. `even_if_used` skips the lock, so a running server's writes may be seen
    /// partially.
    pub fn open(path: &Path, even_if_used: bool) -> Result<ReadDir, DataDirError> {
        let failed = |error| DataDirError::Io { stage: "inspecting", path: path.into(), error };
        if !fs::metadata(path).map_err(failed)?.is_dir() {
            return Err(DataDirError::NotADirectory(path.into()));
        }
        let lock = if even_if_used { None } else { Some(lock::shared(path)?) };
        Ok(ReadDir { disk: Arc::new(RealDisk::read_only(path)), _lock: lock })
    }

    /// Opens the directory for writing, excluding servers and other tools.
    pub fn open_for_repair(path: &Path) -> Result<ReadDir, DataDirError> {
        let failed = |error| DataDirError::Io { stage: "inspecting", path: path.into(), error };
        let metadata = fs::metadata(path).map_err(failed)?;
        if !metadata.is_dir() {
            return Err(DataDirError::NotADirectory(path.into()));
        }
        check_owner(path, &metadata)?;
        let lock = lock::exclusive(path)?;
        Ok(ReadDir { disk: Arc::new(RealDisk::new(path)), _lock: Some(lock) })
    }

    /// Durably makes the directory, whose identity this is, a member of another cluster. It must be open for a repair.
    pub fn clone_into_cluster(&self, path: &Path, identity: Identity, cluster: Uid) -> Result<(), DataDirError> {
        let failed = |error| DataDirError::Identity { path: path.into(), error };
        identity.cloned_into(cluster).write(&*self.disk).map_err(failed)
    }

    /// The identity that this node would start with; `None` if the directory is empty. Needs no cluster secret.
    pub fn identity(&self, path: &Path, node: NodeId) -> Result<Option<Identity>, DataDirError> {
        let failed = |error| DataDirError::Identity { path: path.into(), error };
        match Identity::read(&*self.disk).map_err(failed)? {
            Some(identity) => identity.next_incarnation(node).map(Some).map_err(failed),
            None => refuse_foreign(path).map(|()| None),
        }
    }
}
