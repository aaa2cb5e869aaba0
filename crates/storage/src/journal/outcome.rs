//! The writer's errors and counters.

use std::fmt;

use crate::disk::{DiskError, Path};

/// Why a journal stopped. Kept until the process ends; a restart recovers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Poison {
    /// The operation that failed.
    pub stage: &'static str,
    /// The OS error number.
    pub errno: i32,
    /// The file.
    pub path: Path,
    /// The OS error message.
    pub message: String,
}

impl fmt::Display for Poison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stage, errno, path, message } = self;
        write!(
            f,
            "the journal stopped: {stage} of {path} failed: {message} (errno {errno}); restart the node to recover"
        )
    }
}
impl std::error::Error for Poison {}

impl From<DiskError> for Poison {
    fn from(error: DiskError) -> Self {
        Self { stage: error.stage, errno: error.errno, path: error.path, message: error.message }
    }
}

/// Why a record was rejected. Nothing has changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AppendRefused {
    /// It would never fit one write.
    TooLarge {
        /// Size of the body.
        bytes: usize,
        /// The largest body that fits.
        limit: usize,
    },
    /// The journal failed earlier.
    Poisoned(Poison),
    /// A graceful shutdown has begun.
    Ending,
}

impl fmt::Display for AppendRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes, limit } => {
                write!(f, "a record of {bytes} bytes exceeds the journal's limit of {limit}")
            }
            Self::Poisoned(poison) => poison.fmt(f),
            Self::Ending => f.write_str("the journal is being closed"),
        }
    }
}
impl std::error::Error for AppendRefused {}

/// A journal's counters since startup, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct JournalCounters {
    /// Finished writes, marks included.
    pub writes: u64,
    /// Records in them.
    pub records: u64,
    /// Their bytes with padding.
    pub bytes: u64,
    /// Syncs that succeeded: with each write, or on their own.
    pub syncs: u64,
    /// Files opened.
    pub files: u64,
    /// Files reclaimed.
    pub files_freed: u64,
}
