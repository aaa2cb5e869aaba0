//! The replicated state of a partition's transactions: its transactional producers, and what they have aborted.

use std::collections::BTreeSet;
use std::iter::once;

use lockgate_engine_log::log::Visibility;
use lockgate_engine_service::{PagedMap, in_parts};
use lockgate_wire::batch::BatchHeader;
use lockgate_wire::name::shown;
use lockgate_wire::proto::TransactionMark;
use lockgate_wire::{Error, ErrorKind, Offset, ProducerId};
use prost::Message;

use super::aborted::{ANY_PRODUCER, AbortedRange, AbortedRanges};

/// The log entry.
#[derive(Clone, PartialEq, Message)]
pub struct ParticipationChange {
    #[prost(message, optional, tag = "1")]
    pub(crate) mark: Option<TransactionMark>,
    /// The partition time of the mark.
    #[prost(int64, tag = "2")]
    pub(super) time_ms: i64,
    /// Forgets the producers whose last transaction ended before this time.
    #[prost(int64, tag = "3")]
    pub(super) forget_before_ms: i64,
    /// Forgets the aborted ranges below this offset, whose batches no replica serves any more.
    #[prost(uint64, tag = "4")]
    pub(crate) forget_below: u64,
}

/// A producer's latest transaction in this partition.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Enlisted {
    /// The last mark. Once the transaction has ended, its id is dropped.
    #[prost(message, required, tag = "1")]
    pub(super) mark: TransactionMark,
    #[prost(int64, tag = "2")]
    pub(super) time_ms: i64,
    /// The offsets of its batches while it is open. The range is empty until it has one.
    #[prost(uint64, tag = "3")]
    pub(super) start: u64,
    #[prost(uint64, tag = "4")]
    end: u64,
}

impl Enlisted {
    pub(super) fn is_open(&self) -> bool {
        self.mark.commits.is_none()
    }

    pub(super) fn has_records(&self) -> bool {
        self.start < self.end
    }

    /// Whether the transaction with this number has ended here.
    pub(super) fn has_passed(&self, number: u64) -> bool {
        self.mark.number > number || (self.mark.number == number && !self.is_open())
    }

    fn range(&self) -> AbortedRange {
        AbortedRange { producer: self.mark.producer_id, start: self.start, end: self.end }
    }
}

/// A transaction that a mark has ended.
#[derive(Clone, Copy)]
pub(crate) struct Ended {
    pub(crate) producer: ProducerId,
    pub(crate) is_committed: bool,
}

/// A part of a snapshot or of a backup.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ParticipationItem {
    #[prost(message, optional, tag = "1")]
    producer: Option<Enlisted>,
    #[prost(message, repeated, tag = "2")]
    aborted: Vec<AbortedRange>,
    #[prost(message, optional, tag = "3")]
    bounds: Option<Bounds>,
    /// In a backup: the log's end when the transactions that belong to the point were determined.
    #[prost(uint64, optional, tag = "4")]
    frozen_end: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Bounds {
    /// See [`Visibility::records_end`].
    #[prost(uint64, tag = "1")]
    records_end: u64,
    #[prost(uint64, tag = "2")]
    forgotten_below: u64,
    /// During a restore: the end of the last transactional batch, and the backup's `frozen_end`.
    #[prost(uint64, tag = "3")]
    restored_end: u64,
    #[prost(uint64, tag = "4")]
    frozen_end: u64,
}

/// A partition's transactional producers, open transactions and aborted ranges, as every replica has them.
#[derive(Default)]
pub struct Participation {
    pub(super) producers: PagedMap<ProducerId, Enlisted>,
    /// The same producers by whether their transaction is open, and by the time of their last mark.
    by_age: BTreeSet<(bool, i64, ProducerId)>,
    /// The first offsets of the open transactions.
    starts: BTreeSet<Offset>,
    pub(super) aborted: AbortedRanges,
    /// Set for good by the first transaction, or by the first gap of a mirror.
    bounds: Option<Bounds>,
}

impl Participation {
    pub(crate) fn is_open(&self, producer: ProducerId) -> bool {
        self.producers.get(&producer).is_some_and(Enlisted::is_open)
    }

    /// Checks that the producer has an open transaction in this epoch.
    pub(crate) fn check_open(&self, producer: ProducerId, epoch: i32) -> Result<(), Error> {
        match self.producers.get(&producer) {
            Some(known) if known.is_open() && known.mark.epoch == epoch => Ok(()),
            Some(known) if known.mark.epoch > epoch => {
                let message = format!("epoch {epoch} of producer {producer} was fenced by epoch {}", known.mark.epoch);
                Err(Error::new(ErrorKind::ProducerFenced, message))
            }
            _ => Err(outside(producer, "has no open transaction with this partition")),
        }
    }

    pub fn has_producers(&self) -> bool {
        !self.producers.is_empty()
    }

    /// Whether it has a producer or an aborted range.
    pub(crate) fn is_in_use(&self) -> bool {
        self.has_producers() || self.aborted.len() > 0
    }

    pub fn first_open(&self) -> Option<Offset> {
        self.starts.first().copied()
    }

    /// The open transactions, oldest first.
    pub(super) fn open(&self) -> impl Iterator<Item = &Enlisted> {
        self.by_age.range((true, i64::MIN, ProducerId(i64::MIN))..).filter_map(|(.., id)| self.producers.get(id))
    }

    /// When the longest idle producer's transaction ended.
    pub(super) fn oldest_end_ms(&self) -> Option<i64> {
        self.by_age.first().filter(|(is_open, ..)| !is_open).map(|(_, time_ms, _)| *time_ms)
    }

    /// Brings a log's copy of this state up to date. It has to be `None` after the state was replaced.
    #[inline]
    pub fn publish_to(&self, visibility: &mut Option<Box<Visibility>>) {
        let Some(bounds) = self.bounds else { return };
        let version = self.aborted.version;
        let current = visibility.as_ref().filter(|old| old.version == version).map(|old| old.is_aborted.clone());
        let new = Visibility {
            first_open: self.first_open(),
            records_end: Offset(bounds.records_end),
            is_aborted: current.unwrap_or_else(|| self.aborted.predicate()),
            version,
            forgotten_below: Offset(bounds.forgotten_below),
        };
        match visibility {
            Some(old) => **old = new,
            None => *visibility = Some(Box::new(new)),
        }
    }

    /// A batch with these offsets was applied.
    pub(crate) fn apply_batch(&mut self, header: &BatchHeader, start: Offset, end: Offset) {
        if header.count == 0 {
            // A mirror's gap stands for the source's markers and aborted batches, which are no lag either.
            self.bounds.get_or_insert(Bounds { records_end: start.0, ..Bounds::default() });
        } else if !header.is_transactional() {
            if header.is_sparse() {
                self.bounds.get_or_insert_default();
            }
            self.bounds.iter_mut().for_each(|bounds| bounds.records_end = end.0);
        } else if !header.is_marker() {
            match self.producers.get_mut(&ProducerId(header.producer_id)).filter(|one| one.is_open()) {
                Some(open) if open.has_records() => open.end = end.0,
                Some(open) => {
                    (open.start, open.end) = (start.0, end.0);
                    self.starts.insert(start);
                }
                // Only a repair that has lost the first mark leads here. Nothing could commit the batch.
                None => {
                    self.bounds.get_or_insert(Bounds { records_end: start.0, ..Bounds::default() });
                    self.aborted.insert(AbortedRange { producer: header.producer_id, start: start.0, end: end.0 });
                }
            }
        }
    }

    /// `end` is the log's end.
    pub(crate) fn apply(&mut self, change: &ParticipationChange, end: Offset) -> Result<Option<Ended>, Error> {
        let bounds = self.bounds.get_or_insert(Bounds { records_end: end.0, ..Bounds::default() });
        bounds.forgotten_below = bounds.forgotten_below.max(change.forget_below);
        self.aborted.remove_below(Offset(change.forget_below));
        while let Some(&(false, time_ms, id)) = self.by_age.first()
            && time_ms < change.forget_before_ms
        {
            self.remove(id);
        }
        change.mark.as_ref().map_or(Ok(None), |mark| self.apply_mark(mark, change.time_ms))
    }

    fn apply_mark(&mut self, mark: &TransactionMark, time_ms: i64) -> Result<Option<Ended>, Error> {
        let id = ProducerId(mark.producer_id);
        let starts = mark.commits.is_none();
        let rejection = |why: &str| {
            let message = format!("transaction {} cannot start in this partition: {why}", shown(&mark.id));
            if starts { Err(Error::new(ErrorKind::VersionMismatch, message)) } else { Ok(None) }
        };
        match self.producers.get(&id) {
            Some(known) if known.has_passed(mark.number) => return rejection("it has already ended"),
            Some(known) if known.mark.number == mark.number && starts => return Ok(None),
            Some(known) if known.mark.number < mark.number && known.has_records() => {
                return rejection(
                    "its coordinator has lost an earlier one; end that with `lockgate transaction abort`",
                );
            }
            _ => {}
        }
        let open = self.remove(id).filter(Enlisted::is_open);
        // An earlier transaction without records gives way to a later one.
        let is_committed =
            mark.commits == Some(true) && open.as_ref().is_some_and(|open| open.mark.number == mark.number);
        match (&open, &mut self.bounds) {
            (Some(open), Some(bounds)) if is_committed => bounds.records_end = bounds.records_end.max(open.end),
            (Some(open), _) => self.aborted.insert(open.range()),
            (None, _) => {}
        }
        let mark = TransactionMark { id: if starts { mark.id.clone() } else { String::new() }, ..*mark };
        self.insert(Enlisted { mark, time_ms, start: 0, end: 0 });
        Ok(open.map(|_| Ended { producer: id, is_committed }))
    }

    fn insert(&mut self, producer: Enlisted) {
        let id = ProducerId(producer.mark.producer_id);
        self.by_age.insert((producer.is_open(), producer.time_ms, id));
        self.starts.extend(producer.has_records().then_some(Offset(producer.start)));
        self.producers.insert(id, producer);
    }

    fn remove(&mut self, id: ProducerId) -> Option<Enlisted> {
        let producer = self.producers.remove(&id)?;
        self.by_age.remove(&(producer.is_open(), producer.time_ms, id));
        if producer.has_records() {
            self.starts.remove(&Offset(producer.start));
        }
        Some(producer)
    }

    pub(crate) fn snapshot(&self) -> impl Iterator<Item = ParticipationItem> + use<> {
        let producers = self.producers.frozen().map(|(_, one)| ParticipationItem { producer: Some(one), ..item() });
        let bounds = self.bounds.map(|bounds| ParticipationItem { bounds: Some(bounds), ..item() });
        producers.chain(range_items(self.aborted.frozen())).chain(bounds)
    }

    /// Its items in a backup whose log now ends at `end`. The open transactions do not belong to the point.
    pub(crate) fn export(&self, end: Offset) -> impl Iterator<Item = ParticipationItem> + use<> {
        let open: Vec<AbortedRange> = self.open().map(Enlisted::range).collect();
        // A partition that has never had a record has nothing to hide. That includes those of the system topic.
        let items = self.bounds.filter(|_| end > Offset(0)).map(|Bounds { records_end, .. }| {
            let bounds = Some(Bounds { records_end, ..Bounds::default() });
            let last = ParticipationItem { bounds, frozen_end: Some(end.0), ..item() };
            range_items(self.aborted.frozen().chain(open)).chain(once(last))
        });
        items.into_iter().flatten()
    }

    pub(crate) fn restore(&mut self, item: ParticipationItem) {
        item.producer.into_iter().for_each(|producer| self.insert(producer));
        item.aborted.into_iter().for_each(|range| self.aborted.insert(range));
        match (item.bounds, item.frozen_end) {
            (Some(Bounds { records_end, .. }), Some(frozen_end)) => {
                self.bounds = Some(Bounds { records_end, frozen_end, ..self.bounds.unwrap_or_default() });
            }
            (bounds, _) => self.bounds = bounds.or(self.bounds),
        }
    }

    /// A batch from a backup was applied.
    pub(crate) fn restore_batch(&mut self, header: &BatchHeader, end: Offset) {
        if header.is_transactional() {
            self.bounds.get_or_insert_default().restored_end = end.0;
        }
    }

    /// Aborts the transactional batches that were written after the freeze.
    pub(crate) fn finish_restore(&mut self, end: Offset) {
        let Some(Bounds { records_end, restored_end, frozen_end, .. }) = self.bounds else { return };
        self.aborted.insert(AbortedRange { producer: ANY_PRODUCER.0, start: frozen_end, end: restored_end });
        let records_end = if frozen_end == end.0 { records_end } else { end.0 };
        self.bounds = Some(Bounds { records_end, ..Bounds::default() });
    }
}

/// The error for a write outside its producer's transaction.
pub(super) fn outside(producer: ProducerId, why: &str) -> Error {
    Error::new(ErrorKind::VersionMismatch, format!("producer {producer} {why}; nothing was stored"))
}

fn item() -> ParticipationItem {
    ParticipationItem::default()
}

fn range_items(ranges: impl Iterator<Item = AbortedRange>) -> impl Iterator<Item = ParticipationItem> {
    in_parts(ranges).map(|aborted| ParticipationItem { aborted, ..item() })
}
