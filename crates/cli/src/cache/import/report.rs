//! The import's output: a line per skipped key, progress on standard error, and a summary.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::json;

use crate::args::Global;
use crate::cache::with_bytes;
use crate::failure::Failure;
use crate::{escape, output};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A repeated import skips every key, so the text lists only this many that exist.
const MAX_LISTED_EXISTING: u64 = 10;

/// Why a key is not copied.
pub(crate) enum Skip {
    Exists,
    /// It expired, was deleted, or changed its type.
    Changed,
    /// It changed whenever it was read.
    Busy,
    /// With the name of the type.
    Unsupported(String),
    /// With the limit.
    TooLarge(usize),
    KeyTooLong(usize),
    NameTooLong(usize),
    ReservedName,
    /// With Redis's error.
    Denied(String),
    /// Its temporary key disappeared.
    Evicted,
}

impl Skip {
    /// A stable name, and a message.
    pub(crate) fn describe(&self) -> (&'static str, String) {
        match self {
            Self::Exists => ("exists", "it exists in the cache; --replace overwrites it".into()),
            Self::Changed => ("changed", "it expired, was deleted or changed its type during the import".into()),
            Self::Busy => ("busy", "it changed whenever it was read; stop its writers and repeat the import".into()),
            Self::Unsupported(name) => ("unsupported_type", format!("Lockgate has no type {}", escape::quoted(name))),
            Self::NameTooLong(limit) => (
                "too_large",
                format!("the name of one of its groups or consumers exceeds {limit} bytes; delete that one in Redis"),
            ),
            Self::TooLarge(limit) => (
                "too_large",
                format!("its value or an element exceeds {limit} bytes; raise the cache's max_batch_bytes"),
            ),
            Self::KeyTooLong(limit) => ("too_large", format!("the key exceeds {limit} bytes")),
            Self::ReservedName => ("reserved_name", "its prefix denotes another database in a cache".into()),
            Self::Denied(error) => ("denied", format!("Redis replied: {}", escape::line(error))),
            Self::Evicted => ("evicted", "the cache dropped it while it was copied; raise max_bytes".into()),
        }
    }
}

/// Learns what a copier does.
pub(crate) trait Observer {
    fn skip(&mut self, database: u32, key: &[u8], skip: &Skip) -> Result<(), Failure>;

    /// Adds to the totals. The bytes of an abandoned attempt are subtracted again.
    fn count(&mut self, _keys: u64, _bytes: i64) {}

    fn found_stream(&mut self, _stored: &Bytes) {}

    fn warn_unwatched(&self, _key: &[u8]) {}

    fn progress(&mut self) {}

    /// Whether it copies a changed key again, so that a large collection needs no watch.
    fn tracks_changes(&self) -> bool {
        false
    }
}

pub(super) struct Report<'a> {
    global: &'a Global,
    /// The number of keys to copy, if it is known.
    pub(super) expected: Option<u64>,
    copied: u64,
    bytes: u64,
    /// By reason.
    skipped: BTreeMap<&'static str, u64>,
    shown_at: Instant,
}

impl<'a> Report<'a> {
    pub(super) fn new(global: &'a Global) -> Self {
        Self { global, expected: None, copied: 0, bytes: 0, skipped: BTreeMap::new(), shown_at: Instant::now() }
    }

    pub(super) fn skip_database(&mut self, database: u32, keys: u64) -> Result<(), Failure> {
        let (reason, message) = ("unsupported_database", "a cache has the databases 0 to 15");
        *self.skipped.entry(reason).or_default() += keys;
        output::print(
            self.global,
            || format!("skipped database {database} with {}: {message}", output::count(keys, "key")),
            || json!({ "database": database, "reason": reason, "message": message, "keys": keys }),
        )
    }

    pub(super) fn totals(&self) -> String {
        let (copied, bytes) = (output::count(self.copied, "key"), output::bytes(self.bytes as f64));
        let reasons: Vec<_> = self.skipped.iter().map(|(reason, count)| format!("{reason}: {count}")).collect();
        let reasons = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join(", ")) };
        format!("copied {copied} ({bytes}), skipped {}{reasons}", self.skipped.values().sum::<u64>())
    }

    pub(super) fn finish(&self) -> Result<(), Failure> {
        let json = || json!({ "copied": self.copied, "bytes": self.bytes, "skipped": self.skipped });
        output::print(self.global, || self.totals(), json)
    }
}

impl Observer for Report<'_> {
    fn skip(&mut self, database: u32, key: &[u8], skip: &Skip) -> Result<(), Failure> {
        let (reason, message) = skip.describe();
        let count = self.skipped.entry(reason).or_default();
        *count += 1;
        if matches!(skip, Skip::Exists) && *count > MAX_LISTED_EXISTING && !self.global.json {
            return Ok(());
        }
        output::print(
            self.global,
            || format!("skipped key {} of database {database}: {message}", escape::quoted(key)),
            || with_bytes(json!({ "database": database, "reason": reason, "message": message }), "key", key),
        )
    }

    fn warn_unwatched(&self, key: &[u8]) {
        let key = escape::quoted(key);
        let text = format_args!(
            "warning: Redis refused WATCH, so a change of key {key} may have gone unnoticed; allow that command"
        );
        output::note(self.global, text);
    }

    fn progress(&mut self) {
        if self.shown_at.elapsed() >= PROGRESS_INTERVAL {
            self.shown_at = Instant::now();
            let total = self.expected.map(|keys| format!("; the source has about {keys}")).unwrap_or_default();
            output::note(self.global, format_args!("{}{total}", self.totals()));
        }
    }

    fn count(&mut self, keys: u64, bytes: i64) {
        self.copied += keys;
        self.bytes = self.bytes.saturating_add_signed(bytes);
    }
}
