//! The data directory: its locking, ownership and identity.
//!
//! [`DataDir::open`] creates or checks the directory, locks it for this process, and reads or creates its identity. The
//! lock is held until the last reference to its disk is dropped.

mod admin_key;
mod identity;
mod inspection;
mod lock;
mod reading;
pub(crate) mod recovery_key;
mod removal;
mod resume_key;
pub(crate) mod site;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockgate_engine::ResumeKey;
use lockgate_engine::access::ApiKey;
use lockgate_wire::NodeId;
use rustix::process::{getegid, geteuid, getgroups};

use crate::cluster_key::ClusterKey;
use crate::disk::{DIRECTORY_MODE, RealDisk};
pub(crate) use admin_key::is_valid as is_valid_key;
pub use admin_key::{FILE as ADMIN_KEY_FILE, accepts_derived_key};
pub(crate) use identity::note_express_files;
pub use identity::{BootstrapMode, Identity, IdentityError};
pub(crate) use inspection::Inspection;
pub use reading::ReadDir;

/// The lock file, which also names the process that holds it.
pub(crate) const LOCK_FILE: &str = "LOCK";
/// The entries allowed in a directory without an identity: leftovers of an interrupted first start, and those of a
/// fresh file system.
const ALLOWED_ENTRIES: &[&str] = &[LOCK_FILE, "identity.new", admin_key::FILE, "lost+found"];

/// A locked data directory with the identity of this incarnation.
#[derive(Clone, Debug)]
pub struct DataDir {
    /// Its files.
    pub disk: Arc<RealDisk>,
    /// Its identity, with the current incarnation.
    pub identity: Identity,
    /// The key that signs clients' resume tokens.
    pub resume_key: ResumeKey,
    /// Whether this start created it.
    pub is_new: bool,
    /// The administrator key created with it, if the file still exists.
    pub admin_key: Option<ApiKey>,
}

/// Why a data directory cannot be used.
#[derive(Debug)]
pub enum DataDirError {
    /// The parent directory does not exist.
    NoParent(PathBuf),
    /// It is new and belongs to a founder, which cannot derive the administrator key from a node credential.
    FounderWithoutSecret,
    /// It is not a directory.
    NotADirectory(PathBuf),
    /// Another user owns it.
    WrongOwner {
        /// The directory.
        path: PathBuf,
        /// Its owner's user id.
        owner: u32,
        /// This process's user id.
        user: u32,
    },
    /// Another process uses it.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process id, if it was recorded.
        pid: Option<u32>,
    },
    /// It has files but no node identity.
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the files.
        example: String,
    },
    /// Its node was removed from the cluster.
    Removed {
        /// The directory.
        path: PathBuf,
        /// The reason and the remedy.
        reason: String,
    },
    /// An operation failed.
    Io {
        /// The operation.
        stage: &'static str,
        /// Its path.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The identity is invalid, or does not match the configuration.
    Identity {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: IdentityError,
    },
}

impl DataDir {
    /// Opens the directory for this node and cluster, or creates it with this shard count. An existing directory keeps
    /// its count until it is resharded. Without a cluster, the node is standalone.
    pub fn open(
        path: &Path,
        node: NodeId,
        shards: u16,
        cluster: Option<(&ClusterKey, BootstrapMode)>,
    ) -> Result<DataDir, DataDirError> {
        let (key, entry) = cluster.unzip();
        let id = key.map(|key| key.cluster);
        create_or_check(path)?;
        let disk =
            Arc::new(RealDisk::locked(path, lock::for_server(path)?).excluding_older_builds(identity::note_sharing));
        let failed = |error| DataDirError::Identity { path: path.into(), error };
        let found = Identity::read(&*disk).map_err(failed)?;
        let is_new = found.is_none();
        let founds_cluster = id.is_some() && found.as_ref().is_some_and(|identity| !identity.is_member);
        let found = next_identity(path, found, node, cluster)?;
        if is_new {
            // The directory's creator may not have synced its parent, and losing that entry would lose all the data.
            // This process may lack permission to open the parent, so a failure is only logged.
            if let Err(error) = sync_parent(path) {
                tracing::warn!("the data directory's entry in its parent may not be durable: {error}");
            }
        }
        // Create the key before the identity, so that an interrupted start recreates it and the operator is not locked
        // out. A running cluster has its keys already.
        let creates_key = is_new && entry != Some(BootstrapMode::Joiner);
        let admin_key = if creates_key { Some(admin_key::create(path, key)?) } else { admin_key::read(path) };
        let identity = match found {
            Some(identity) => identity,
            None => Identity::new(node, shards, id).map_err(failed)?,
        };
        identity.write(&*disk).map_err(failed)?;
        if founds_cluster {
            tracing::info!(
                "the standalone node is now node {node} of cluster {}, and keeps its data",
                identity.cluster
            );
        }
        let resume_key = resume_key::read_or_create(&*disk).map_err(failed)?;
        Ok(DataDir { disk, identity, resume_key, admin_key, is_new })
    }

    /// Durably switches to the journal set and shard count of `identity`.
    pub(crate) fn switch(&mut self, identity: Identity) -> Result<(), IdentityError> {
        identity.write(&*self.disk)?;
        self.identity = identity;
        Ok(())
    }
}

/// Decides whether this node may start in a directory with the identity `found`, and returns the identity of that start.
/// `None` for a new directory. It changes nothing.
fn next_identity(
    path: &Path,
    found: Option<Identity>,
    node: NodeId,
    cluster: Option<(&ClusterKey, BootstrapMode)>,
) -> Result<Option<Identity>, DataDirError> {
    removal::check(path)?;
    let Some(identity) = found else {
        refuse_foreign(path)?;
        return check_founder(cluster).map(|()| None);
    };
    let identity = identity.in_cluster(cluster.map(|(key, entry)| (key.cluster, entry)));
    let identity = identity.and_then(|identity| identity.next_incarnation(node));
    identity.map(Some).map_err(|error| DataDirError::Identity { path: path.into(), error })
}

/// A founder's first start derives the administrator key from the cluster secret.
fn check_founder(cluster: Option<(&ClusterKey, BootstrapMode)>) -> Result<(), DataDirError> {
    match cluster {
        Some((key, entry)) if entry != BootstrapMode::Joiner && admin_key::derive(key).is_none() => {
            Err(DataDirError::FounderWithoutSecret)
        }
        _ => Ok(()),
    }
}

fn create_or_check(path: &Path) -> Result<(), DataDirError> {
    let failed = |stage, error| DataDirError::Io { stage, path: path.into(), error };
    match fs::DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Ok(()) => return sync_parent(path),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(DataDirError::NoParent(path.into())),
        Err(error) => return Err(failed("making", error)),
    }
    let metadata = fs::metadata(path).map_err(|error| failed("inspecting", error))?;
    if !metadata.is_dir() {
        return Err(DataDirError::NotADirectory(path.into()));
    }
    check_owner(path, &metadata)?;
    if metadata.uid() != geteuid().as_raw() {
        // Only the owner can change a volume's mode. The files inside are private regardless.
        if metadata.mode() & 0o002 != 0 {
            tracing::warn!("the data directory {} is writable by all users; use a subdirectory of it", path.display());
        }
    } else if metadata.mode() & 0o777 != DIRECTORY_MODE {
        fs::set_permissions(path, Permissions::from_mode(DIRECTORY_MODE))
            .map_err(|error| failed("restricting permissions of", error))?;
    }
    Ok(())
}

/// Rejects another user's directory, because its owner could not open the files that this process would create. The
/// exception is a volume that root shares with one of this process's groups, as Kubernetes does for `fsGroup`.
fn check_owner(path: &Path, metadata: &Metadata) -> Result<(), DataDirError> {
    let user = geteuid().as_raw();
    let is_group_volume = metadata.uid() == 0 && metadata.mode() & 0o070 == 0o070;
    let mut groups = getgroups().unwrap_or_default().into_iter().chain([getegid()]);
    let owner = match is_group_volume {
        // Root owns such a volume but must not add private files to another user's data.
        true if user == 0 && metadata.gid() != 0 => {
            fs::metadata(path.join(identity::FILE)).map_or(user, |identity| identity.uid())
        }
        true if groups.any(|group| group.as_raw() == metadata.gid()) => user,
        _ => metadata.uid(),
    };
    if owner == user { Ok(()) } else { Err(DataDirError::WrongOwner { path: path.into(), owner, user }) }
}

/// Syncs the directory's actual parent, even if `path` is a symbolic link.
fn sync_parent(path: &Path) -> Result<(), DataDirError> {
    let parent = path.join("..");
    let synced = File::open(&parent).and_then(|directory| directory.sync_all());
    synced.map_err(|error| DataDirError::Io { stage: "syncing", path: parent, error })
}

/// Rejects a non-empty directory without an identity. It belongs to another application or has lost its identity, and
/// creating a node in it could destroy data in both cases.
fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { stage: "listing", path: path.into(), error };
    for entry in fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        if !ALLOWED_ENTRIES.contains(&name.as_str()) {
            return Err(DataDirError::Foreign { path: path.into(), example: name });
        }
    }
    Ok(())
}

impl fmt::Display for DataDirError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoParent(path) => {
                write!(
                    f,
                    "cannot create the data directory {}: its parent does not exist; create the parent first",
                    path.display()
                )
            }
            Self::FounderWithoutSecret => f.write_str(
                "a node credential cannot create a cluster; give the founders the cluster secret for their first \
                 start, or join a running cluster with cluster.join",
            ),
            Self::NotADirectory(path) => write!(f, "the data directory {} is not a directory", path.display()),
            Self::WrongOwner { path, owner, user } => write!(
                f,
                "the data directory {} belongs to user id {owner}, this process runs as {user}; run it as the owner, \
                 use another directory or, on Kubernetes, set fsGroup",
                path.display()
            ),
            Self::Locked { path, pid: Some(pid) } => {
                write!(
                    f,
                    "the data directory {} is in use by process {pid}, which may be in another container; stop that \
                     process, or use another directory",
                    path.display()
                )
            }
            Self::Locked { path, pid: None } => {
                write!(
                    f,
                    "the data directory {} is in use by another process; stop that process, or use another directory",
                    path.display()
                )
            }
            Self::Foreign { path, example } => write!(
                f,
                "the directory {} contains {example:?} but no node identity; use an empty directory, or restore its \
                 identity file",
                path.display()
            ),
            Self::Removed { path, reason } => write!(f, "the data directory {}: {reason}", path.display()),
            Self::Io { stage, path, error } => write!(f, "{stage} {} failed: {error}", path.display()),
            Self::Identity { path, error } => write!(f, "the data directory {}: {error}", path.display()),
        }
    }
}
impl std::error::Error for DataDirError {}
