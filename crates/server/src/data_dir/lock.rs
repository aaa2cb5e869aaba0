//! Excludes other processes from a data directory.
//!
//! Two locks are held. The lock on the directory survives the deletion of any file, but NFS keeps it local to one
//! client. The lock on [`LOCK_FILE`] reaches other clients. The kernel releases both when the process exits.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::FlockOperation::{self, NonBlockingLockExclusive, NonBlockingLockShared};
use rustix::fs::flock;
use rustix::io::Errno;

use super::{DataDirError, LOCK_FILE};
use crate::disk::DirectoryLock;

/// Locks exclusively, and records this process's id in the lock file.
pub(super) fn for_server(directory: &Path) -> Result<DirectoryLock, DataDirError> {
    let mut options = OpenOptions::new();
    let lock = acquire(directory, NonBlockingLockExclusive, options.write(true).create(true).mode(0o600))?;
    // Truncated only now: until the lock is held, the content belongs to another process.
    let record = |mut file: &File| file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    if let Some(Err(error)) = lock.file.as_ref().map(record) {
        tracing::warn!("cannot record the process id in {}: {error}", directory.join(LOCK_FILE).display());
    }
    Ok(lock)
}

/// Locks exclusively without changing any file.
pub(super) fn exclusive(directory: &Path) -> Result<DirectoryLock, DataDirError> {
    acquire(directory, NonBlockingLockExclusive, OpenOptions::new().write(true))
}

/// Excludes servers and repairs, but not other readers.
pub(super) fn shared(directory: &Path) -> Result<DirectoryLock, DataDirError> {
    acquire(directory, NonBlockingLockShared, OpenOptions::new().read(true))
}

fn acquire(directory: &Path, operation: FlockOperation, options: &OpenOptions) -> Result<DirectoryLock, DataDirError> {
    let failed = |stage, error| DataDirError::Io { stage, path: directory.into(), error };
    let try_lock = |file: File, holder: fn(&Path) -> Option<u32>| match flock(&file, operation) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(DataDirError::Locked { path: directory.into(), pid: holder(directory) }),
        Err(error) => Err(failed("locking", error.into())),
    };
    let locked = try_lock(File::open(directory).map_err(|error| failed("opening", error))?, local_holder)?;
    let path = directory.join(LOCK_FILE);
    let file = match options.open(&path) {
        // A process that holds only this lock is on another machine, so its id means nothing here.
        Ok(file) => Some(try_lock(file, |_| None)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!("cannot open {}, so other NFS clients are not excluded: {error}", path.display());
            None
        }
    };
    Ok(DirectoryLock { _directory: locked, file })
}

/// The recorded process, if it still exists. Tools do not record themselves.
pub(super) fn local_holder(directory: &Path) -> Option<u32> {
    let pid = fs::read_to_string(directory.join(LOCK_FILE)).ok()?.trim().parse().ok()?;
    Path::new(&format!("/proc/{pid}")).exists().then_some(pid)
}
