//! What a copier tells its observer.

use bytes::Bytes;
use lockgate_wire::display;

use crate::fault::Fault;

/// Why a key is not copied.
pub enum Skip {
    /// The cache has it.
    Exists,
    /// It expired, was deleted, or changed its type.
    Changed,
    /// It changed whenever it was read.
    Busy,
    /// With the name of the type.
    Unsupported(String),
    /// With the limit.
    TooLarge(usize),
    /// With the limit.
    KeyTooLong(usize),
    /// The name of a stream's group or consumer, with the limit.
    NameTooLong(usize),
    /// Its prefix denotes another database.
    ReservedName,
    /// With Redis's error.
    Denied(String),
    /// Its temporary key disappeared.
    Evicted,
}

impl Skip {
    /// Its stable name in reports.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Exists => "exists",
            Self::Changed => "changed",
            Self::Busy => "busy",
            Self::Unsupported(_) => "unsupported_type",
            Self::TooLarge(_) | Self::KeyTooLong(_) | Self::NameTooLong(_) => "too_large",
            Self::ReservedName => "reserved_name",
            Self::Denied(_) => "denied",
            Self::Evicted => "evicted",
        }
    }

    /// What is wrong with the key.
    pub fn problem(&self) -> String {
        match self {
            Self::Exists => "it exists in the cache".into(),
            Self::Changed => "it expired, was deleted or changed its type during the import".into(),
            Self::Busy => "it changed whenever it was read".into(),
            Self::Unsupported(name) => format!("Lockgate has no type {}", display::quoted(name)),
            Self::NameTooLong(limit) => format!("the name of one of its groups or consumers exceeds {limit} bytes"),
            Self::TooLarge(limit) => format!("its value or an element exceeds {limit} bytes"),
            Self::KeyTooLong(limit) => format!("the key exceeds {limit} bytes"),
            Self::ReservedName => "its prefix denotes another database in a cache".into(),
            Self::Denied(error) => format!("Redis replied: {}", display::line(error)),
            Self::Evicted => "the cache dropped it while it was copied".into(),
        }
    }

    /// What the operator can do.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Exists => "--replace overwrites it",
            Self::Changed => "if Redis still has it, repeat the import",
            Self::Busy => "stop its writers and repeat the import",
            Self::Unsupported(_) => "replace or delete it in Redis",
            Self::NameTooLong(_) => "delete that group or consumer in Redis",
            Self::TooLarge(_) => "raise the cache's max_batch_bytes",
            Self::KeyTooLong(_) | Self::ReservedName => "rename or delete it in Redis",
            Self::Denied(_) => "allow the Redis user to read it",
            Self::Evicted => "raise the cache's max_bytes",
        }
    }
}

/// Learns what a copier does.
pub trait Observer {
    /// An import starts, of about so many keys.
    fn expect(&mut self, _keys: Option<u64>) {}

    /// An import leaves out a database that a cache cannot hold.
    fn skip_database(&mut self, _database: u32, _keys: u64) -> Result<(), Fault> {
        Ok(())
    }

    /// A key is not copied.
    fn skip(&mut self, database: u32, key: &[u8], skip: &Skip) -> Result<(), Fault>;

    /// Adds to the totals. The bytes of an abandoned attempt are subtracted again.
    fn count(&mut self, _keys: u64, _bytes: i64) {}

    /// A stream is about to be copied to this stored key.
    fn found_stream(&mut self, _stored: &Bytes) {}

    /// A change of this key during its copy may have gone unnoticed.
    fn warn_unwatched(&self, _key: &[u8]) {}

    /// A page was copied.
    fn progress(&mut self) {}

    /// Whether it copies a changed key again, so that a large collection needs no watch.
    fn tracks_changes(&self) -> bool {
        false
    }
}
