//! Predicts whether [`DataDir::open`] would succeed, without changing or locking the directory.

use std::fs;
use std::io;
use std::path::Path;

use lockgate_wire::NodeId;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use super::{BootstrapMode, DataDir, DataDirError, Identity, check_founder, check_owner, lock, next_identity};
use crate::cluster_key::ClusterKey;
use crate::disk::RealDisk;

/// The state of a directory that a start would accept. The default describes one that does not exist yet.
#[derive(Default, Debug)]
pub(crate) struct Inspection {
    /// Whether a node has started in it.
    pub(crate) has_identity: bool,
    /// Whether the last process that locked it still exists.
    pub(crate) is_in_use: bool,
    /// Its owner, if that is another user and this process is root.
    pub(crate) other_owner: Option<u32>,
}

impl DataDir {
    /// Fails as [`DataDir::open`] would, except that the directory may be in use, and that root stands in for its owner.
    pub(crate) fn inspect(
        path: &Path,
        node: NodeId,
        cluster: Option<(&ClusterKey, BootstrapMode)>,
    ) -> Result<Inspection, DataDirError> {
        let failed = |stage, error| DataDirError::Io { stage, path: path.into(), error };
        if fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            return match access(parent, Access::WRITE_OK | Access::EXEC_OK) {
                Ok(()) => check_founder(cluster).map(|()| Inspection::default()),
                Err(Errno::NOENT) => Err(DataDirError::NoParent(path.into())),
                Err(errno) => Err(failed("making", io::Error::from(errno))),
            };
        }
        let metadata = fs::metadata(path).map_err(|error| failed("inspecting", error))?;
        if !metadata.is_dir() {
            return Err(DataDirError::NotADirectory(path.into()));
        }
        let other_owner = match check_owner(path, &metadata) {
            Ok(()) => None,
            Err(DataDirError::WrongOwner { owner, user: 0, .. }) => Some(owner),
            Err(error) => return Err(error),
        };
        // A start corrects the directory's mode, so only the file system matters.
        if access(path, Access::WRITE_OK) == Err(Errno::ROFS) {
            return Err(failed("writing to", io::Error::from(Errno::ROFS)));
        }
        let found = Identity::read(&RealDisk::read_only(path));
        let found = found.map_err(|error| DataDirError::Identity { path: path.into(), error })?;
        let has_identity = next_identity(path, found, node, cluster)?.is_some();
        Ok(Inspection { has_identity, is_in_use: lock::local_holder(path).is_some(), other_owner })
    }
}
