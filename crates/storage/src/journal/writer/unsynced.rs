//! The writes that are not durable yet.

use crate::disk::Path;

#[derive(Debug)]
pub(in crate::journal) struct InFlight {
    pub(super) path: Path,
    pub(super) last: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) opened: bool,
    pub(super) sync: bool,
    pub(super) end: bool,
    /// The oldest needed file that it declares.
    pub(super) declares: u64,
}

/// A file with written records that no sync has covered yet (buffered journals).
#[derive(Debug)]
pub(super) struct Dirty {
    pub(super) path: Path,
    pub(super) last: u64,
    /// The oldest needed file that its newest write declares.
    pub(super) declares: u64,
}
