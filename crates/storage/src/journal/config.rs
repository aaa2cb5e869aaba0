//! A journal's settings and the relations that must hold between them.

use std::fmt;

use super::format::{BLOCK_BYTES, RECORD_HEADER_BYTES, WRITE_HEADER_BYTES};
use super::{JournalIdentity, JournalKind};
use crate::disk::Path;

/// A journal's location and sizes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalConfig {
    /// Synced or buffered.
    pub kind: JournalKind,
    /// Its directory, which holds nothing else.
    pub directory: Path,
    /// Its owner.
    pub identity: JournalIdentity,
    /// Size of a file.
    pub file_bytes: u64,
    /// Most bytes in one write, header and padding included, unless a single record is larger.
    pub max_write_bytes: u32,
    /// The limit on all files together. At the limit, only records that free space are accepted.
    pub max_bytes: u64,
    /// The idle time after a write at which a mark is written.
    pub mark_after_ms: u64,
    /// Whether to allocate space only as needed: an incarnation's first file holds one write, and the next is prepared
    /// once that is in use. Files of another size, and all old files on a full disk, are reclaimed regardless of the
    /// limit.
    pub allocates_on_demand: bool,
}

/// A setting that is out of range or conflicts with another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// The setting.
    pub setting: &'static str,
    /// Its value.
    pub value: u64,
    /// The violated rule, in words.
    pub rule: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}, but it must be {}", self.setting, self.value, self.rule)
    }
}
impl std::error::Error for ConfigError {}

const BLOCK: u64 = BLOCK_BYTES as u64;

impl JournalConfig {
    /// Size of a file unless configured.
    pub const DEFAULT_FILE_BYTES: u64 = 64 * 1024 * 1024;
    /// Most bytes in one write unless configured.
    pub const DEFAULT_MAX_WRITE_BYTES: u32 = 4 * 1024 * 1024;
    /// Most bytes in all files unless configured.
    pub const DEFAULT_MAX_BYTES: u64 = 1024 * 1024 * 1024;
    /// The smallest limit, in files: two that are filled and reclaimed in turn, and two in reserve.
    pub const FILES_MIN: u64 = 4;
    /// The largest limit.
    pub const MAX_BYTES_MAX: u64 = 1024 * 1024 * 1024 * 1024;
    /// Time until a mark unless configured.
    pub const DEFAULT_MARK_AFTER_MS: u64 = 10;
    /// The smallest file size.
    pub const FILE_BYTES_MIN: u64 = 2 * BLOCK;
    /// The largest file size.
    pub const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;
    /// The largest write size.
    pub const MAX_WRITE_BYTES_MAX: u64 = 256 * 1024 * 1024;
    /// The largest record body, whatever the settings. No frame carries a larger entry.
    pub const BODY_BYTES_MAX: usize = lockgate_wire::frame::HARD_MAX_FRAME_BYTES as usize;
    /// The longest time until a mark.
    pub const MARK_AFTER_MS_MAX: u64 = 10_000;

    /// A journal with the default sizes.
    pub fn new(kind: JournalKind, directory: impl Into<Path>, identity: JournalIdentity) -> Self {
        Self {
            kind,
            directory: directory.into(),
            identity,
            file_bytes: Self::DEFAULT_FILE_BYTES,
            max_write_bytes: Self::DEFAULT_MAX_WRITE_BYTES,
            max_bytes: Self::DEFAULT_MAX_BYTES,
            mark_after_ms: Self::DEFAULT_MARK_AFTER_MS,
            allocates_on_demand: false,
        }
    }

    /// Checks bounds and relations.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let require = |holds: bool, setting, value, rule: String| {
            if holds { Ok(()) } else { Err(ConfigError { setting, value, rule }) }
        };
        let (file, write) = (self.file_bytes, u64::from(self.max_write_bytes));
        let in_blocks = |value: u64, min: u64, max: u64| value.is_multiple_of(BLOCK) && (min..=max).contains(&value);
        let blocks = |min: u64, max: u64| format!("a multiple of {BLOCK} from {min} to {max}");
        let (file_min, file_max) = (Self::FILE_BYTES_MIN, Self::FILE_BYTES_MAX);
        require(in_blocks(file, file_min, file_max), "journal.file_bytes", file, blocks(file_min, file_max))?;
        let write_max = Self::MAX_WRITE_BYTES_MAX.min(file - BLOCK);
        let rule = blocks(BLOCK, write_max) + ", so that it fits in a file after the file header";
        require(in_blocks(write, BLOCK, write_max), "journal.max_write_bytes", write, rule)?;
        let (bound_min, bound_max) = (Self::FILES_MIN * file, Self::MAX_BYTES_MAX);
        let rule = format!("from {bound_min} ({} files) to {bound_max}", Self::FILES_MIN);
        require((bound_min..=bound_max).contains(&self.max_bytes), "journal.max_bytes", self.max_bytes, rule)?;
        let (mark, mark_max) = (self.mark_after_ms, Self::MARK_AFTER_MS_MAX);
        require((1..=mark_max).contains(&mark), "journal.mark_after_ms", mark, format!("from 1 to {mark_max}"))
    }

    /// The largest record body that fits an ordinary write.
    pub fn max_body_bytes(&self) -> usize {
        (self.max_write_bytes as usize).saturating_sub(WRITE_HEADER_BYTES + RECORD_HEADER_BYTES)
    }

    /// The smallest file that holds any ordinary write.
    pub(super) fn smallest_file_bytes(&self) -> u64 {
        u64::from(self.max_write_bytes) + BLOCK
    }

    /// The limit on the number of files.
    pub(super) fn max_files(&self) -> usize {
        usize::try_from(self.max_bytes / self.file_bytes).unwrap_or(usize::MAX)
    }

    /// The path of its express file, beside its directory.
    pub(super) fn express_path(&self) -> Path {
        format!("{}-express", self.directory).into()
    }

    /// The path of the file that announces the use of that file.
    pub(super) fn express_announcement_path(&self) -> Path {
        format!("{}-uses-express", self.directory).into()
    }

    /// The path of a file of this journal.
    pub(super) fn path(&self, name: &str) -> Path {
        format!("{}/{name}", self.directory).into()
    }
}
