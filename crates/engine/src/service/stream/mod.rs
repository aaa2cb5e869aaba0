//! Streams: the records of a partition, with its producers and cursors.

pub(crate) mod admission;
mod clock_log;
mod clock_offsets;
mod context;
mod cursors;
mod dedup;
mod deferred;
mod fence;
mod inspection;
mod leader;
mod loss;
pub(crate) mod mirror;
mod pipeline;
mod producer_expiry;
mod producers;
mod quota;
mod reads;
mod rewind;
mod state;
mod tombstones;
mod transactions;

pub(crate) use self::clock_log::refresh_clock_offset;
pub(crate) use self::clock_offsets::ClockChange;
pub(crate) use self::context::{StreamContext, storage_refusal};
#[cfg(test)]
pub(crate) use self::cursors::Position;
pub(crate) use self::dedup::{DedupChange, expire_ids};
pub(crate) use self::leader::StreamService;
pub(crate) use self::loss::Found;
pub(crate) use self::pipeline::{Destination, Pipeline};
pub(crate) use self::producer_expiry::crowded_out;
pub(crate) use self::producers::Remembered;
pub(crate) use self::quota::disk_refusal;
pub(crate) use self::reads::resubscribe;
pub(crate) use self::state::{Boot, CommitCursor, DeleteCursor, EvictProducers, PossibleLoss, Stream};
pub(crate) use self::tombstones::{TombstoneRelease, Tombstones};
pub(crate) use self::transactions::{Ended, Participation, ParticipationChange};
