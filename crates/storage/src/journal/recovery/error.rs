//! Recovery errors, worded for operators.

use std::fmt;

use crate::disk::{DiskError, Path};
use crate::journal::format::FORMAT_VERSION;
use crate::journal::{ConfigError, JournalIdentity, JournalKind, Sequence};

/// Confirmed data that is missing or corrupt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file.
    pub file: Path,
    /// The offset in the file.
    pub offset: u64,
    /// The defect: found versus expected.
    pub what: String,
    /// The records lost.
    pub lost: Lost,
}

/// The records lost to damage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lost {
    /// No record is missing.
    Nothing,
    /// These records, the last one included.
    Records(Sequence, Sequence),
    /// This record and an unknown number after it.
    From(Sequence),
}

/// Why recovery failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryError {
    /// The configuration is invalid.
    Config(ConfigError),
    /// The disk failed.
    Disk(DiskError),
    /// The journal has another owner or kind.
    WrongOwner {
        /// The file.
        file: Path,
        /// The owner and kind in the file.
        found: (JournalIdentity, JournalKind),
        /// The expected owner and kind.
        expected: (JournalIdentity, JournalKind),
    },
    /// The format version is unknown.
    UnknownVersion {
        /// The file.
        file: Path,
        /// Its format version.
        found: u32,
    },
    /// Confirmed data is lost, and the node cannot continue without it.
    Damage(Damage),
}

const REMEDY: &str = "Keep the files as they are, and restore the data directory from a backup";

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged at offset {}: {}. ", self.file, self.offset, self.what)?;
        match self.lost {
            Lost::Nothing => write!(f, "No record is missing"),
            Lost::Records(first, last) => write!(f, "Durable records {first} to {last} are lost"),
            Lost::From(first) => write!(f, "Records from {first} on cannot be trusted"),
        }
    }
}

impl fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::Disk(error) => write!(f, "the journal cannot be recovered: {error}"),
            Self::WrongOwner { file, found, expected } => write!(
                f,
                "{file} is the {} journal of {}, but this is the {} journal of {}: point the node to its own data directory",
                found.1, found.0, expected.1, expected.0
            ),
            Self::UnknownVersion { file, found } => write!(
                f,
                "{file} has journal format version {found}, this release supports version {FORMAT_VERSION}: run the \
                 release that wrote it"
            ),
            Self::Damage(damage) => write!(f, "{damage}. {REMEDY}"),
        }
    }
}
impl std::error::Error for RecoveryError {}

impl From<DiskError> for RecoveryError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl From<ConfigError> for RecoveryError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<Damage> for RecoveryError {
    fn from(damage: Damage) -> Self {
        Self::Damage(damage)
    }
}
