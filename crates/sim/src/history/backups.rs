//! The events of backup points and restores.

use std::ops::Range;

use lockgate_wire::PartitionId;

use super::PlacedBatch;
use crate::time::Time;

/// One partition of a stream in a point, or as restored from one.
#[derive(Clone, Debug)]
pub struct BackupLog {
    /// The point's id.
    pub point: String,
    /// The partition of the source topic.
    pub partition: PartitionId,
    /// From the log start to the log end.
    pub offsets: Range<u64>,
    /// Its batches. A point omits those of objects that an earlier point had.
    pub batches: Vec<PlacedBatch>,
}

/// An observation of a point's records.
#[derive(Clone, Debug)]
pub enum BackupEvent {
    /// A root has reached the store. The point must have everything that was acknowledged before this time.
    Stored(BackupLog, Time),
    /// A restored partition was read completely.
    Restored(BackupLog),
}
