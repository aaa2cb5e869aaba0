//! The journal: a shard's write-ahead log, with group commit. One write and one sync serve all waiting groups.
//!
//! Each shard has two journals of the same format: the *synced* one, whose writes are durable when they complete, and
//! the *buffered* one for topics with `fsync = interval`. [`JournalWriter`] collects records and plans writes; the
//! caller executes them ([`JournalWrite::execute`] defines how) and reports the result. [`recover`] reads a journal
//! before the shard starts and decides which records are valid.
//!
//! A journal lives on its shard's thread. Record bodies are opaque here; the consensus crate defines them.

mod config;
mod express;
mod files;
mod format;
pub mod inspect;
mod layout;
mod outcome;
mod recovery;
mod write;
mod writer;
mod zero_fill;

#[cfg(test)]
mod tests;

use std::fmt;

use bytes::Bytes;
use lockgate_wire::{GroupId, NodeId, ReplicaId, ShardId, Uid};

pub use config::{ConfigError, JournalConfig};
pub use express::Express;
pub use files::Purpose;
pub use format::{BLOCK_BYTES, FORMAT_VERSION, RECORD_HEADER_BYTES, WRITE_HEADER_BYTES};
pub use layout::DueRecord;
pub use outcome::{AppendRefused, JournalCounters, Poison};
pub use recovery::{
    Cut, Damage, Doubt, Examined, Lost, Position, Recovered, RecoveredRecord, RecoveryError, SuspectGroups, examine,
    recover,
};
pub use write::{JournalWrite, OpenFile};
pub use writer::JournalWriter;

/// A record's number in its journal: previous + 1, over files and restarts, from 1. 0 stands for "none".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Sequence(pub u64);

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Which of a shard's two journals.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum JournalKind {
    /// Finished writes are durable.
    Synced,
    /// Finished writes are in the page cache, and are synced periodically.
    Buffered,
}

/// The type of a record, which the appender interprets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum RecordKind {
    /// A replica's first record.
    Bootstrap = 1,
    /// A log entry.
    Entry = 2,
    /// Term, vote, commit.
    HardState = 3,
    /// An applied configuration.
    Configuration = 4,
    /// A log truncation, which voids the entries from an index on.
    Truncate = 5,
    /// A snapshot was installed.
    SnapshotMark = 6,
    /// A checkpoint covers the log up to here.
    CheckpointMark = 7,
    /// A log entry whose data is in the segments of its partition, written ahead of the record by a release up to
    /// 0.5.0.
    ExternalEntry = 8,
    /// The replica was removed permanently.
    Removed = 9,
    /// An operator accepted the replica's possible data loss, and its records are trusted again from here on. In the
    /// synced journal, the record also defines the replica's log.
    Accepted = 10,
}

/// A record to be appended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Draft {
    /// The group it belongs to.
    pub group: GroupId,
    /// The group's replica on this shard.
    pub replica: ReplicaId,
    /// Its type.
    pub kind: RecordKind,
    /// The body, in pieces that are written one after another. Large ones are not copied.
    pub body: Vec<Bytes>,
}

/// A journal's owner. A journal of another cluster, node or shard is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalIdentity {
    /// The cluster.
    pub cluster: Uid,
    /// The node.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardId,
}

impl fmt::Display for JournalIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {} node {} shard {}", self.cluster, self.node, self.shard)
    }
}

impl fmt::Display for JournalKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Synced => "synced",
            Self::Buffered => "buffered",
        })
    }
}

/// A shard's two journals.
#[derive(Debug)]
pub struct Journals {
    /// For all records that must survive a power loss.
    pub synced: JournalWriter,
    /// For entries of topics with `fsync = interval`.
    pub buffered: JournalWriter,
}

impl Journals {
    /// The journal of this kind.
    pub fn get(&self, kind: JournalKind) -> &JournalWriter {
        match kind {
            JournalKind::Synced => &self.synced,
            JournalKind::Buffered => &self.buffered,
        }
    }

    /// The journal of this kind.
    pub fn get_mut(&mut self, kind: JournalKind) -> &mut JournalWriter {
        match kind {
            JournalKind::Synced => &mut self.synced,
            JournalKind::Buffered => &mut self.buffered,
        }
    }
}
