//! A partition's replicated state machines: the stream with its producers and cursors, the work groups, the
//! consumer groups, and the cache.
//!
//! They change only by applying entries in order. They read no clock and send no response, so every replica has the
//! same state. What only a leader needs, such as leases and heartbeats, is in [`crate::work`] and [`crate::coordinator`].

pub(crate) mod cache;
pub(crate) mod clock_offsets;
pub(crate) mod cursors;
pub(crate) mod entry;
pub(crate) mod groups;
pub(crate) mod ledger;
pub(crate) mod map;
pub(crate) mod producers;
pub(crate) mod snapshot;

use bytes::Bytes;
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::{Error, LogIndex, Offset, ProducerId, Term, WallMs, proto};

use self::cache::{Cache, CacheChange, Effects};
use self::clock_offsets::ClockOffsets;
use self::cursors::{Cursors, Position};
use self::entry::{Boot, Change, Stamp};
use self::groups::Groups;
use self::ledger::Ledgers;
use self::producers::{Producers, Remembered};
use crate::api::{Fence, Response};

/// All machines of a partition, and the entry up to which they are applied.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// The offset after the last applied record.
    pub(crate) next_offset: Offset,
    pub(crate) stream: Stream,
    pub(crate) work: Ledgers,
    pub(crate) groups: Groups,
    pub(crate) cache: Cache,
}

/// The state that accompanies the records.
#[derive(Default)]
pub(crate) struct Stream {
    pub(crate) producers: Producers,
    pub(crate) cursors: Cursors,
    /// The latest partition time in the log, including what retention has removed.
    pub(crate) append_time: WallMs,
    /// Records below it are deleted.
    pub(crate) purged: Offset,
    /// Where the newest partitioning version starts.
    pub(crate) fence: Fence,
    /// The machine boot in which records were last acknowledged before they were synced; 0: none were.
    pub(crate) boot: u64,
    pub(crate) loss: Option<PossibleLoss>,
    pub(crate) clock_offsets: ClockOffsets,
}

/// Acknowledged records may be missing, and later ones may have their offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PossibleLoss {
    /// The first affected offset.
    pub(crate) from: Offset,
    /// When it was detected. Later records are not affected.
    pub(crate) found: WallMs,
    /// The term of the leader that detected it.
    pub(crate) term: Term,
}

impl State {
    /// Applies a batch, of which only the header is needed. An error: it does not continue the log.
    pub(crate) fn apply_batch(&mut self, stamp: &Stamp, batch: &Bytes) -> Result<(), String> {
        let (base_offset, append_time) = (stamp.base_offset, stamp.append_time);
        if base_offset != self.next_offset {
            return Err(format!("it starts at offset {base_offset}, but the log ends at {}", self.next_offset));
        }
        self.next_offset = base_offset.plus(u64::from(stamp.count));
        self.stream.append_time = self.stream.append_time.max(append_time);
        let header = BatchHeader::parse(batch).map_err(|error| error.to_string())?;
        if let Some(producer) = header.producer() {
            let (first, last) = (producer.base_sequence, header.last_sequence());
            self.stream.producers.apply(&producer, Remembered { first, last, base_offset, append_time });
        }
        Ok(())
    }

    /// Applies a command. Returns the response for its requester, if the result depends on the state.
    pub(crate) fn apply(&mut self, term: Term, change: &Change) -> Result<Option<Response>, Error> {
        let (stream, end) = (&mut self.stream, self.next_offset);
        match change {
            Change::CommitCursor(commit) => {
                let position = Position { offset: commit.offset.into(), committed: WallMs(commit.time_ms) };
                stream.cursors.commit(&commit.name, position, commit.force, end)?;
                return Ok(Some(proto::CommitCursorOk {}.into()));
            }
            Change::DeleteCursor(delete) => {
                return Ok(Some(proto::DeleteCursorOk { existed: stream.cursors.delete(&delete.name) }.into()));
            }
            Change::ExpireProducers(before_ms) => stream.producers.expire(WallMs(*before_ms)),
            Change::EvictProducers(eviction) => {
                stream.producers.evict(WallMs(eviction.before_ms), ProducerId(eviction.below_id));
            }
            Change::Fence(version) => stream.fence = Fence { version: *version, offset: end },
            Change::Purge(before) => stream.purged = stream.purged.max(Offset(*before)),
            Change::Boot(Boot { id, lost_ms }) => {
                stream.boot = *id;
                stream.loss = lost_ms.map(|ms| PossibleLoss { from: end, found: WallMs(ms), term }).or(stream.loss);
            }
            Change::Work(change) => {
                stream.append_time = stream.append_time.max(WallMs(change.time_ms));
                self.work.apply(change);
            }
            Change::Clock(change) => stream.clock_offsets.apply(end, *change),
            Change::Group(change) => return self.groups.apply(change),
            Change::Cache(change) => self.apply_to_cache(change, &mut Effects::default()),
        }
        Ok(None)
    }

    pub(crate) fn apply_to_cache(&mut self, change: &CacheChange, effects: &mut Effects) {
        self.stream.append_time = self.stream.append_time.max(WallMs(change.time_ms));
        self.cache.apply(change, self.stream.append_time.0, effects);
    }
}
