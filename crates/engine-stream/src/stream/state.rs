//! The replicated state that accompanies the records: producers, cursors, the fence and possible losses.

use lockgate_engine_base::api::Fence;
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_service::{Applying, Items, Machine, Verdict, in_parts};
use lockgate_wire::{Offset, ProducerId, Term, WallMs, proto};
use prost::Message;

use super::clock_offsets::{ClockOffset, ClockOffsets};
use super::cursors::{Cursors, Position};
use super::dedup::{Window, WindowItem};
use super::producers::{Applied, Producers, Remembered};
use super::rewind::Rewind;
use super::tombstones::Tombstones;
use super::transactions::{Participation, ParticipationItem};
use super::truncations::{Truncation, Truncations};
use crate::Change;

/// The state that accompanies the records.
#[derive(Default)]
pub struct Stream {
    pub(crate) producers: Producers,
    pub cursors: Cursors,
    /// The latest partition time in the log, including what retention has removed.
    pub append_time: WallMs,
    /// Records below it are deleted.
    pub purged: Offset,
    /// Where the newest partitioning version starts.
    pub fence: Fence,
    /// The machine boot in which records were last acknowledged before they were synced; 0: none were.
    pub(crate) boot: u64,
    pub loss: Option<PossibleLoss>,
    pub(crate) truncations: Truncations,
    pub(crate) rewind: Option<Rewind>,
    pub(crate) clock_offsets: ClockOffsets,
    pub(crate) dedup: Window,
    pub tombstones: Tombstones,
    pub transactions: Participation,
    pub(crate) mirror: Option<Box<proto::MirrorProgress>>,
}

impl Stream {
    pub fn has_producers(&self) -> bool {
        self.producers.oldest().is_some()
    }

    /// Whether it has ids or transactions that maintenance has to remove.
    pub fn has_expiring_entries(&self) -> bool {
        self.dedup.times().next().is_some() || self.transactions.is_in_use()
    }
}

/// Acknowledged records may be missing, and later ones may have their offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PossibleLoss {
    /// The first affected offset.
    pub(crate) from: Offset,
    /// When it was detected. Later records are not affected.
    pub(crate) found: WallMs,
    /// The term of the leader that detected it.
    pub(crate) term: Term,
}

impl PossibleLoss {
    pub fn to_proto(self) -> proto::PossibleLoss {
        proto::PossibleLoss { from_offset: self.from.0, found_ms: self.found.0 }
    }
}

/// Evicts the producers that were last seen before this time and have a lower id.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EvictProducers {
    #[prost(int64, tag = "1")]
    pub(crate) before_ms: i64,
    #[prost(int64, tag = "2")]
    pub(crate) below_id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct CommitCursor {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(uint64, tag = "2")]
    pub(crate) offset: u64,
    #[prost(bool, tag = "3")]
    pub(crate) force: bool,
    #[prost(int64, tag = "4")]
    pub(crate) time_ms: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteCursor {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}

/// The machine boot in which the following records are written, and any loss that recovery detected.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Boot {
    /// 0: what follows is synced before it is acknowledged.
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// Set if acknowledged records may be missing from here on: when that was found.
    #[prost(int64, optional, tag = "2")]
    pub(crate) lost_ms: Option<i64>,
    /// Set if the loss may start before this entry.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) lost_from: Option<u64>,
    /// The loss starts a [`Rewind`]. Needs [`LEVEL_1`](lockgate_catalog::features::LEVEL_1).
    #[prost(bool, tag = "4")]
    pub(crate) rewinds: bool,
}

impl Machine for Stream {
    type Change = Change;
    type Effects = Verdict;
    type Item = StreamItem;

    fn apply(&mut self, change: &Change, Applying { term, end, .. }: Applying) -> Verdict {
        match change {
            Change::CommitCursor(commit) => {
                let position = Position { offset: commit.offset.into(), committed: WallMs(commit.time_ms) };
                self.cursors.commit(&commit.name, position, commit.force, end)?;
                return Ok(Some(proto::CommitCursorOk {}.into()));
            }
            Change::DeleteCursor(delete) => {
                return Ok(Some(proto::DeleteCursorOk { existed: self.cursors.delete(&delete.name) }.into()));
            }
            Change::ExpireProducers(before_ms) => {
                self.producers.expire(WallMs(*before_ms), |id| self.transactions.is_open(id))
            }
            Change::EvictProducers(eviction) => {
                let before = WallMs(eviction.before_ms);
                let below = ProducerId(eviction.below_id);
                self.producers.evict(before, below, |id| self.transactions.is_open(id));
            }
            Change::Fence(version) => self.fence = Fence { version: *version, offset: end },
            Change::Purge(before) => self.purged = self.purged.max(Offset(*before)),
            Change::Boot(Boot { id, lost_ms, lost_from, rewinds }) => {
                let from = lost_from.map_or(end, Offset).min(end);
                self.boot = *id;
                self.loss = lost_ms.map(|ms| PossibleLoss { from, found: WallMs(ms), term }).or(self.loss);
                if lost_ms.is_some() {
                    self.truncations.add(term, from);
                }
                if let Some(found_ms) = lost_ms.filter(|_| *rewinds) {
                    let to = self.rewind.map_or(from.0, |earlier| earlier.to.min(from.0));
                    self.rewind = Some(Rewind { to, end: end.0, found_ms });
                }
            }
            Change::Rewound(()) => self.rewind = None,
            Change::Clock(change) => self.clock_offsets.apply(end, *change),
            Change::Dedup(change) => self.dedup.apply(change, end, &mut self.producers),
            Change::Tombstones(tombstones) => self.tombstones = *tombstones,
            Change::Mirror(progress) => {
                let stored = self.mirror.get_or_insert_default();
                if progress.copied_end >= stored.copied_end.min(end.0) {
                    **stored = *progress;
                }
                return Ok(Some(proto::CheckpointMirrorOk { progress: Some(**stored) }.into()));
            }
            _ => impossible("the stream machine got another machine's command"),
        }
        Ok(None)
    }

    fn snapshot(&self) -> Items<StreamItem> {
        Box::new(stream_items(self))
    }

    fn restore(&mut self, chunk: StreamItem) -> Option<()> {
        self.append_time = self.append_time.max(WallMs(chunk.append_time_ms));
        self.purged = self.purged.max(Offset(chunk.purged));
        if chunk.fence_version > self.fence.version {
            self.fence = Fence { version: chunk.fence_version, offset: Offset(chunk.fence_offset) };
        }
        self.boot = self.boot.max(chunk.boot);
        let loss = chunk.loss.map(possible_loss);
        self.loss = loss.or(self.loss);
        // Release 0.6.0 stored only the last loss.
        if let Some(loss) = loss.filter(|loss| loss.term > Term(0) && chunk.truncations.is_empty()) {
            self.truncations.add(loss.term, loss.from);
        }
        chunk.truncations.into_iter().for_each(|truncation| self.truncations.restore(truncation));
        self.rewind = chunk.rewind.or(self.rewind);
        self.producers.evicted_up_to = self.producers.evicted_up_to.max(chunk.evicted_up_to.map(ProducerId));
        self.clock_offsets.0.extend(chunk.clock_offsets);
        chunk.dedup.into_iter().for_each(|item| self.dedup.restore(item));
        self.tombstones = chunk.tombstones.unwrap_or(self.tombstones);
        chunk.transactions.into_iter().for_each(|item| self.transactions.restore(item));
        self.mirror = chunk.mirror.or(self.mirror.take());
        for item in chunk.producers {
            let epoch = i16::try_from(item.epoch).ok()?;
            let mut batches = item.batches.into_iter().map(remembered);
            let newest = batches.next_back()?;
            let earlier = batches.collect();
            let applied = Applied { epoch, last_seen: WallMs(item.last_seen_ms), newest, earlier };
            self.producers.restore(ProducerId(item.id), applied);
        }
        for item in chunk.cursors {
            let position = Position { offset: Offset(item.offset), committed: WallMs(item.committed_ms) };
            self.cursors.restore(item.name, position);
        }
        Some(())
    }
}

/// Its fields are at the top level of a snapshot chunk.
#[derive(Clone, PartialEq, Message)]
pub struct StreamItem {
    #[prost(message, repeated, tag = "1")]
    producers: Vec<ProducerItem>,
    #[prost(message, repeated, tag = "2")]
    cursors: Vec<CursorItem>,
    #[prost(int64, tag = "3")]
    append_time_ms: i64,
    #[prost(uint64, tag = "4")]
    purged: u64,
    #[prost(uint32, tag = "5")]
    fence_version: u32,
    #[prost(uint64, tag = "6")]
    fence_offset: u64,
    #[prost(uint64, tag = "7")]
    boot: u64,
    #[prost(message, optional, tag = "8")]
    loss: Option<LossItem>,
    #[prost(int64, optional, tag = "9")]
    evicted_up_to: Option<i64>,
    #[prost(message, repeated, tag = "13")]
    clock_offsets: Vec<ClockOffset>,
    #[prost(message, repeated, tag = "14")]
    dedup: Vec<WindowItem>,
    #[prost(message, optional, tag = "15")]
    tombstones: Option<Tombstones>,
    #[prost(message, repeated, tag = "17")]
    transactions: Vec<ParticipationItem>,
    #[prost(message, optional, boxed, tag = "19")]
    mirror: Option<Box<proto::MirrorProgress>>,
    #[prost(message, optional, tag = "20")]
    rewind: Option<Rewind>,
    #[prost(message, repeated, tag = "21")]
    truncations: Vec<Truncation>,
}

#[derive(Clone, PartialEq, Message)]
struct LossItem {
    #[prost(uint64, tag = "1")]
    from_offset: u64,
    #[prost(int64, tag = "2")]
    found_ms: i64,
    #[prost(uint64, tag = "3")]
    term: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ProducerItem {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(int64, tag = "3")]
    last_seen_ms: i64,
    #[prost(message, repeated, tag = "4")]
    batches: Vec<BatchItem>,
}

#[derive(Clone, PartialEq, Message)]
struct BatchItem {
    #[prost(int32, tag = "1")]
    first: i32,
    #[prost(int32, tag = "2")]
    last: i32,
    #[prost(uint64, tag = "3")]
    base_offset: u64,
    #[prost(int64, tag = "4")]
    append_time_ms: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CursorItem {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    offset: u64,
    #[prost(int64, tag = "3")]
    committed_ms: i64,
}

impl Stream {
    pub(crate) fn cursor_items(&self) -> impl Iterator<Item = StreamItem> + use<> {
        self.cursors.frozen().map(|(name, position)| {
            let cursor = CursorItem { name, offset: position.offset.0, committed_ms: position.committed.0 };
            StreamItem { cursors: vec![cursor], ..StreamItem::default() }
        })
    }

    /// Its items in a backup, apart from the cursors. Terms and boots mean nothing in another cluster.
    pub(crate) fn export(&self) -> impl Iterator<Item = StreamItem> + use<> {
        let dedup = self.dedup.committed().map(|item| StreamItem { dedup: vec![item], ..StreamItem::default() });
        let loss = self.loss.map(|loss| loss_item(PossibleLoss { term: Term(0), ..loss }));
        self.clock_items().chain(dedup).chain([StreamItem { loss, ..self.position_item() }])
    }

    /// Its transactions in a backup whose log now ends at `end`.
    pub(crate) fn export_transactions(&self, end: Offset) -> impl Iterator<Item = StreamItem> + use<> {
        self.transactions.export(end).map(transaction_item)
    }

    fn clock_items(&self) -> impl Iterator<Item = StreamItem> + use<> {
        let parts = in_parts(self.clock_offsets.0.clone().into_iter());
        parts.map(|clock_offsets| StreamItem { clock_offsets, ..StreamItem::default() })
    }

    fn position_item(&self) -> StreamItem {
        let append_time_ms = self.append_time.0;
        let fence_version = self.fence.version;
        let fence_offset = self.fence.offset.0;
        StreamItem { append_time_ms, fence_version, fence_offset, mirror: self.mirror.clone(), ..StreamItem::default() }
    }
}

fn stream_items(stream: &Stream) -> impl Iterator<Item = StreamItem> + use<> {
    let producers = stream.producers.frozen();
    let producers =
        producers.map(|(id, one)| StreamItem { producers: vec![producer_item(id, &one)], ..StreamItem::default() });
    let cursors = stream.cursor_items();
    let offsets = stream.clock_items();
    let dedup = stream.dedup.snapshot().map(|item| StreamItem { dedup: vec![item], ..StreamItem::default() });
    let transactions = stream.transactions.snapshot().map(transaction_item);
    producers.chain(cursors).chain(offsets).chain(dedup).chain(transactions).chain([StreamItem {
        tombstones: Some(stream.tombstones).filter(|tombstones| *tombstones != Tombstones::default()),
        purged: stream.purged.0,
        boot: stream.boot,
        loss: stream.loss.map(loss_item),
        rewind: stream.rewind,
        truncations: stream.truncations.snapshot(),
        evicted_up_to: stream.producers.evicted_up_to.map(|id| id.0),
        ..stream.position_item()
    }])
}

fn transaction_item(item: ParticipationItem) -> StreamItem {
    StreamItem { transactions: vec![item], ..StreamItem::default() }
}

fn loss_item(loss: PossibleLoss) -> LossItem {
    LossItem { from_offset: loss.from.0, found_ms: loss.found.0, term: loss.term.0 }
}

fn possible_loss(item: LossItem) -> PossibleLoss {
    PossibleLoss { from: Offset(item.from_offset), found: WallMs(item.found_ms), term: Term(item.term) }
}

fn producer_item(id: ProducerId, applied: &Applied) -> ProducerItem {
    ProducerItem {
        id: id.0,
        epoch: applied.epoch.into(),
        last_seen_ms: applied.last_seen.0,
        batches: applied
            .batches()
            .map(|b| BatchItem {
                first: b.first,
                last: b.last,
                base_offset: b.base_offset.0,
                append_time_ms: b.append_time.0,
            })
            .collect(),
    }
}

fn remembered(item: BatchItem) -> Remembered {
    Remembered {
        first: item.first,
        last: item.last,
        base_offset: Offset(item.base_offset),
        append_time: WallMs(item.append_time_ms),
    }
}

#[cfg(test)]
mod tests {
    use lockgate_engine_base::config::limits::{CHUNK_BYTES_MAX, REMEMBERED_BATCHES};
    use lockgate_engine_base::config::settings::{Plain, SETTINGS};
    use lockgate_storage::checkpoint::MAX_CHUNK_BYTES;
    use lockgate_wire::name::MAX_NAME_BYTES;

    use super::*;

    #[test]
    fn a_loss_in_an_older_checkpoint_truncates_earlier_epochs() {
        let mut stream = Stream::default();
        let loss = Some(LossItem { from_offset: 7, found_ms: 1, term: 3 });
        stream.restore(StreamItem { loss, ..StreamItem::default() }).unwrap();
        assert_eq!([2, 3].map(|epoch| stream.truncations.since(epoch)), [Some(Offset(7)), None]);
    }

    #[test]
    fn the_largest_state_that_the_settings_allow_can_be_copied() {
        let most = |name: &str| match SETTINGS.iter().find(|setting| setting.name == name).unwrap().kind {
            Plain::Count { max, .. } => max as usize,
            kind => panic!("{kind:?}"),
        };
        let cursor = CursorItem { name: "x".repeat(MAX_NAME_BYTES), offset: u64::MAX, committed_ms: i64::MAX };
        let batch = BatchItem { first: i32::MAX, last: i32::MAX, base_offset: u64::MAX, append_time_ms: i64::MAX };
        let producer = ProducerItem {
            id: i64::MAX,
            epoch: i16::MAX.into(),
            last_seen_ms: i64::MAX,
            batches: vec![batch; REMEMBERED_BATCHES],
        };
        let cursor = StreamItem { cursors: vec![cursor], ..StreamItem::default() };
        let producer = StreamItem { producers: vec![producer], ..StreamItem::default() };
        let cursors = most("limits.cursors_per_partition") * cursor.encoded_len();
        let producers = most("limits.producers_per_partition") * producer.encoded_len();
        assert!(cursors + producers + MAX_CHUNK_BYTES <= CHUNK_BYTES_MAX, "{cursors} and {producers}");
    }
}
