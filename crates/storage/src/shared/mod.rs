//! Shared files: journal files that stay on as the storage of the batches in them, so that those are written once.
//!
//! A flush may append *references* to `<base>.refs` instead of frames to `<base>.log`, which then has a hole. The
//! journal file gets a second name in [`DIRECTORY`], and so outlives its place in the journal. All of this lies below
//! [`Disk`]: to every reader, a log has the same size and bytes as if it had been written in full.
//!
//! A reference applies while its shared file has the bytes. The [collector](Disk::collect) therefore frees a file by
//! copying the live frames into their logs' holes, and changes no reference.
//!
//! A process knows every reference to the files that it has shared itself. For an *inherited* file it knows only the
//! references that were in the data directory at its start, so that file stays until none can be missing.

mod collect;
mod index;
mod missing;
mod overlay;
mod read;
mod reference;
mod spares;
mod table;
mod versions;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use lockgate_wire::ShardId;

pub use self::collect::{Allowance, Collection, Report};
use self::index::Index;
pub use self::missing::MissingFile;
pub use self::overlay::Overlay;
use crate::disk::{Disk, Path, parent};

/// The directory of the shared files.
pub const DIRECTORY: &str = "shared";
/// The directory that has a directory for each partition.
pub const PARTITIONS_DIRECTORY: &str = "partitions";

/// The name of a shared file. It is never reused, and the files that one log refers to are in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SharedId {
    /// The node's incarnation that has written it.
    pub incarnation: u64,
    /// The shard of its journal.
    pub shard: ShardId,
    /// Its number in that journal.
    pub file: u64,
}

impl SharedId {
    fn parse(name: &str) -> Option<Self> {
        let (incarnation, rest) = name.split_once('-')?;
        let (shard, file) = rest.split_once('-')?;
        Some(Self {
            incarnation: incarnation.parse().ok()?,
            shard: ShardId(shard.parse().ok()?),
            file: file.parse().ok()?,
        })
    }

    fn path(self) -> String {
        format!("{DIRECTORY}/{self}")
    }
}

impl fmt::Display for SharedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.incarnation, self.shard.0, self.file)
    }
}

/// A file of a synced journal.
#[derive(PartialEq, Eq, Debug)]
pub struct JournalFile {
    /// Its name once it is shared.
    pub id: SharedId,
    /// Its path in the journal.
    pub path: Path,
}

/// Where a finished journal write has put a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Source {
    /// The file.
    pub file: Arc<JournalFile>,
    /// The batch's first byte in it.
    pub offset: u64,
}

/// What a process knows about its data directory's references. It is read from the files at first use.
///
/// Locks are taken in this order: the collector's, a table's, `linking`, and the index's.
#[derive(Default, Debug)]
pub struct SharedFiles {
    index: RwLock<Option<Index>>,
    /// By the journal's directory.
    linking: Mutex<BTreeMap<Path, Arc<Mutex<()>>>>,
    pass: Mutex<Option<collect::Pass>>,
}

impl SharedFiles {
    /// Forgets everything, as the end of a process does.
    pub fn forget(&self) {
        *self.index.write().unwrap_or_else(PoisonError::into_inner) = None;
        *lock(&self.pass) = None;
    }

    /// The lock that keeps a journal file from being recycled while it gets its second name. Shards do not share it.
    fn linking(&self, journal_file: &str) -> Arc<Mutex<()>> {
        lock(&self.linking).entry(parent(journal_file).into()).or_default().clone()
    }
}

/// A data directory that can have shared files. That makes it a [`Disk`].
pub trait Overlaid {
    /// The files as the file system has them.
    fn plain(&self) -> impl Disk + '_;

    /// The same value for as long as the process runs.
    fn shared(&self) -> &SharedFiles;

    /// Calls `act` with the operations that go beyond [`Disk`].
    fn overlay<T>(&self, act: impl FnOnce(Overlay<'_>) -> T) -> T {
        act(Overlay { files: &self.plain(), shared: self.shared() })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
