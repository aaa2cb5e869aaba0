//! The guard that keeps a directory locked. The `data_dir` module acquires the locks.

use std::fs::File;

/// Holds the locks until it is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock {
    pub(crate) _directory: File,
    /// `None` if the file could not be opened: a full disk must not prevent a start, and a backup may lack the file.
    pub(crate) file: Option<File>,
}
