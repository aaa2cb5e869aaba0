//! The events of the compacted stream.

/// A record: its key, and whether it has a value.
pub type TableWrite = (u32, bool);

/// An observation of the stream's only client, which does not write while it scans.
#[derive(Clone, Debug)]
pub enum TableEvent {
    /// A publish has ended, with this offset or with an unknown outcome.
    Written(TableWrite, Option<u64>),
    /// The whole log was read, possibly from several leaders. Each record comes with its offset.
    Scanned(Vec<(u64, TableWrite)>),
}
