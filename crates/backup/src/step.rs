//! What the coordinator asks of a partition's leader, in the body of an `ArchivePartition` request.
//!
//! Every step may be repeated, also on another leader. A leader responds within [`HOLD_MS`], and goes on with a pending
//! step for as long as the coordinator repeats it.

use std::collections::BTreeMap;

use lockgate_catalog::archive::Site;
use prost::{Message, Oneof};

use crate::format::{Part, SavedOffsets};

/// As the start in [`Step::Finish`], this discards the state that was loaded, too. It needs the feature "staged restores".
pub const DISCARD_ALL: u64 = u64::MAX;

/// The longest time that a leader holds a request.
pub const HOLD_MS: u64 = 2_000;

/// The request.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StepRequest {
    /// Absent if a later release sent an unknown one.
    #[prost(oneof = "Step", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10")]
    pub step: Option<Step>,
}

/// `Begin` to `Offsets` are of a restore, and the others of a backup.
#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum Step {
    /// Keeps the consumers' progress as it is now, for the round with this id.
    #[prost(fixed64, tag = "1")]
    Freeze(u64),
    /// Uploads the log and the state as they are now, with the frozen progress.
    #[prost(message, tag = "2")]
    Cut(Cut),
    /// The round with this id was abandoned.
    #[prost(fixed64, tag = "3")]
    Thaw(u64),
    /// Starts to restore an empty partition, and reports how far that has come.
    #[prost(message, tag = "4")]
    Begin(()),
    /// Appends records.
    #[prost(message, tag = "5")]
    Records(LoadRecords),
    /// Adds a piece to the state, once all records are appended.
    #[prost(message, tag = "6")]
    Piece(LoadPiece),
    /// Ends the restore if the partition has all of this part, and deletes the records below its start.
    #[prost(message, tag = "7")]
    Finish(Part),
    /// Sets offsets in a partition of the consumer groups' topic.
    #[prost(message, tag = "8")]
    Offsets(SavedOffsets),
    /// A transaction coordinator defers new commits, and responds once the earlier ones have reached their partitions.
    #[prost(message, tag = "9")]
    PauseCommits(PauseCommits),
    /// Ends that pause for the round with this id.
    #[prost(fixed64, tag = "10")]
    ResumeCommits(u64),
}

/// See [`Step::PauseCommits`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PauseCommits {
    /// The round's id.
    #[prost(fixed64, tag = "1")]
    pub round: u64,
    /// The pause ends by itself after this long.
    #[prost(uint64, tag = "2")]
    pub max_ms: u64,
}

/// See [`Step::Cut`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Cut {
    /// The round's id.
    #[prost(fixed64, tag = "1")]
    pub round: u64,
    /// The archive of the point.
    #[prost(fixed64, tag = "2")]
    pub archive: u64,
    /// Whether the partition had progress to freeze.
    #[prost(bool, tag = "3")]
    pub is_frozen: bool,
    /// The partition in the previous point. If that still holds, nothing is uploaded.
    #[prost(message, optional, tag = "4")]
    pub previous: Option<Part>,
    /// A large cache may keep that part although it has changed.
    #[prost(bool, tag = "5")]
    pub may_be_stale: bool,
}

/// See [`Step::Records`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LoadRecords {
    /// The store's URL; empty: the cluster's own.
    #[prost(string, tag = "1")]
    pub source: String,
    /// The object; empty: the offsets have no records.
    #[prost(string, tag = "2")]
    pub key: String,
    /// The step waits until the log reaches this offset…
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// …and takes it to this one.
    #[prost(uint64, tag = "4")]
    pub end: u64,
}

/// See [`Step::Piece`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LoadPiece {
    /// As in [`LoadRecords`].
    #[prost(string, tag = "1")]
    pub source: String,
    /// The object.
    #[prost(string, tag = "2")]
    pub key: String,
    /// The step waits for the pieces before it.
    #[prost(uint32, tag = "3")]
    pub number: u32,
    /// The new id of each work group.
    #[prost(btree_map = "uint64, uint64", tag = "4")]
    pub work_groups: BTreeMap<u64, u64>,
}

/// The response.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Report {
    /// The step is not done yet.
    #[prost(bool, tag = "1")]
    pub is_pending: bool,
    /// The failure that a pending step is retrying, if any.
    #[prost(string, tag = "2")]
    pub error: String,
    /// Of a freeze: there was progress to keep.
    #[prost(bool, tag = "3")]
    pub is_frozen: bool,
    /// Of a cut. Absent if the leader does not have the frozen progress.
    #[prost(message, optional, tag = "4")]
    pub part: Option<Part>,
    /// That part is the previous one, and the partition has changed since.
    #[prost(bool, tag = "5")]
    pub is_stale: bool,
    /// Of a restore: the log's end.
    #[prost(uint64, tag = "6")]
    pub next_offset: u64,
    /// The pieces that the state has.
    #[prost(uint32, tag = "7")]
    pub pieces: u32,
    /// The transactions that the coordinator has ever committed. Absent if a pause ended before all had finished.
    #[prost(uint64, optional, tag = "8")]
    pub commits: Option<u64>,
    /// Of a freeze: where the leader runs, by its node id.
    #[prost(btree_map = "uint32, message", tag = "9")]
    pub sites: BTreeMap<u32, Site>,
}
