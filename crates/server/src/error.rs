//! The errors of a node that fails to start or stops abnormally.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use lockgate_engine::{MoveError, SetMismatch};
use lockgate_storage::disk::DiskError;
use lockgate_wire::ShardId;

use crate::cluster_key::ClusterKeyError;
use crate::data_dir::DataDirError;
use crate::os_error::{explain, limit};
use crate::tls::TlsError;

/// The failure of one component of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The component.
    pub component: String,
    /// The cause.
    pub cause: String,
}

impl Failure {
    pub(crate) fn of(component: impl Into<String>, cause: impl ToString) -> Self {
        Self { component: component.into(), cause: cause.to_string() }
    }
}

/// Why a node failed to start or stopped abnormally.
#[derive(Debug)]
pub enum ServerError {
    /// The data directory cannot be used.
    DataDir(DataDirError),
    /// Resharding to the configured shard count failed.
    Move {
        /// The directory's shard count.
        found: u16,
        /// The cause.
        error: MoveError,
    },
    /// The identity does not belong to the data directory's journals.
    JournalSet(SetMismatch),
    /// The data directory's disk failed.
    Disk(DiskError),
    /// An address cannot be used.
    Bind {
        /// The purpose of the address.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// Two listeners have overlapping addresses.
    Collision {
        /// One address, with its setting.
        first: String,
        /// The other.
        second: String,
    },
    /// Several settings or files cannot be used.
    Several(Vec<ServerError>),
    /// A file that the metadata database's URL names cannot be used; the cause.
    Database(String),
    /// A certificate cannot be used.
    Tls(TlsError),
    /// The cluster's secret cannot be used.
    ClusterKey {
        /// Its file.
        file: PathBuf,
        /// The cause.
        error: ClusterKeyError,
    },
    /// The admin port's token cannot be used.
    AdminToken {
        /// Its file.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The backup key cannot be used.
    BackupKey {
        /// Its file.
        file: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The schema registry's credentials or CA file cannot be used.
    SchemaRegistry(lockgate_schemas::ConfigError),
    /// `io_uring` or a required feature is unavailable to this process.
    NoUring(io::Error),
    /// The admin thread or the signal handlers could not be set up.
    Admin(io::Error),
    /// A thread could not be set up.
    Thread(io::Error),
    /// `getrandom` failed.
    Entropy {
        /// The errno.
        errno: i32,
    },
    /// A majority of the cluster's nodes have a different secret; the message about one of them.
    Foreign(String),
    /// The node was removed from its cluster; the reason and the remedy.
    Removed(String),
    /// A signal or the caller interrupted startup; nothing failed.
    StoppedWhileStarting,
    /// Components of the node failed, in the order in which the failures were detected.
    Failed(Vec<Failure>),
    /// Shards did not stop in time. The process should exit now.
    NotStopped {
        /// The shards that are still running.
        shards: Vec<ShardId>,
        /// How long shutdown waited for them.
        waited_ms: u64,
        /// Other failures.
        failures: Vec<Failure>,
    },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.component, self.cause)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DataDir(error) => error.fmt(f),
            Self::Move { found, error } => {
                write!(f, "{error}. Nothing was changed; with shards.count = {found} the node starts as before")
            }
            Self::JournalSet(error) => error.fmt(f),
            Self::Disk(error) => error.fmt(f),
            Self::Bind { what, address, error } if error.kind() == io::ErrorKind::AddrInUse => {
                write!(
                    f,
                    "the address {address} for {what} is in use; stop the process that uses it, or choose \
                     another address"
                )
            }
            Self::Bind { what, address, error } => {
                write!(f, "the address {address} for {what} cannot be used: {}", explain(error))
            }
            Self::Collision { first, second } => {
                write!(f, "the addresses {first} and {second} overlap; give each listener its own port")
            }
            Self::Several(errors) => {
                let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
                write!(f, "invalid configuration\n  {}", lines.join("\n  "))
            }
            Self::Database(problem) => write!(f, "cannot use the metadata database: {problem}"),
            Self::Tls(error) => error.fmt(f),
            Self::ClusterKey { file, error } => {
                write!(f, "the cluster secret file {} (cluster.secret_file): {error}", file.display())
            }
            Self::AdminToken { file, error } => {
                write!(f, "cannot use the token file {} (admin.token_file): {error}", file.display())
            }
            Self::BackupKey { file, error } => {
                write!(f, "cannot use the key file {} (object_store.key_file): {error}", file.display())
            }
            Self::SchemaRegistry(error) => error.fmt(f),
            Self::NoUring(error) if limit(error).is_some() => write!(f, "cannot create a ring: {}", explain(error)),
            Self::NoUring(error) => write!(
                f,
                "io.driver = \"uring\" is unavailable: {error}. It requires Linux 6.1 or later, and io_uring must not \
                 be blocked by a container's seccomp profile or the sysctl kernel.io_uring_disabled; \
                 io.driver = \"epoll\" works everywhere"
            ),
            Self::Admin(error) => {
                write!(f, "cannot start the admin thread and its signal handlers: {}", explain(error))
            }
            Self::Thread(error) => write!(f, "cannot start a thread: {}", explain(error)),
            Self::Entropy { errno } => write!(f, "cannot get random bytes from the operating system (errno {errno})"),
            Self::Foreign(message) => write!(
                f,
                "a majority of the cluster's nodes have a different secret ({message}). Copy their secret to \
                 cluster.secret_file; if this node was never ready, also empty its data directory"
            ),
            Self::Removed(reason) => f.write_str(reason),
            Self::StoppedWhileStarting => f.write_str("shutdown was requested during startup"),
            Self::Failed(failures) => list(f, failures),
            Self::NotStopped { shards, waited_ms, failures } => {
                let shards: Vec<String> = shards.iter().map(|shard| format!("shard {shard}")).collect();
                write!(f, "not stopped after {waited_ms} ms: {}", shards.join(", "))?;
                if !failures.is_empty() {
                    f.write_str("; ")?;
                    list(f, failures)?;
                }
                Ok(())
            }
        }
    }
}
impl std::error::Error for ServerError {}

impl From<Failure> for ServerError {
    fn from(failure: Failure) -> Self {
        Self::Failed(vec![failure])
    }
}

fn list(f: &mut fmt::Formatter<'_>, failures: &[Failure]) -> fmt::Result {
    let lines: Vec<String> = failures.iter().map(ToString::to_string).collect();
    f.write_str(&lines.join("; "))
}
