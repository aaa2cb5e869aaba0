//! Builders for hand-written histories, and assertions that an invariant accepts or rejects them.

use std::ops::Range;

use lockgate_engine::shard_of;
use lockgate_wire::error::ErrorKind;
use lockgate_wire::{PartitionId, ShardId, TopicId};

use super::Invariant;
use crate::history::{BatchNo, Event, Facts, Incarnation, Observation, PlacedBatch, Start, TopicFacts};
use crate::time::{MS, Time};

pub(super) const TOPIC: TopicId = TopicId(1);

fn event(observation: Observation) -> Event {
    Event { at: MS, client: 1, incarnation: Incarnation::default(), observation }
}

fn partition(number: u32) -> PartitionId {
    PartitionId { topic: TOPIC, partition: number }
}

fn placed(places: &[(u64, u32, BatchNo)]) -> Vec<PlacedBatch> {
    places.iter().map(|&(offset, records, batch)| PlacedBatch { offset, records, batch }).collect()
}

pub(super) fn plain(observation: Observation) -> Event {
    event(observation)
}

pub(super) fn at(at: Time, event: Event) -> Event {
    Event { at, ..event }
}

pub(super) fn after_power_losses(power_losses: u32, event: Event) -> Event {
    Event { incarnation: Incarnation { process: power_losses, power_losses }, ..event }
}

/// A topic whose oldest records may be deleted.
const TRIMMED: TopicFacts = TopicFacts {
    partitions: 2,
    interval: None,
    trims: true,
    retention_ms: None,
    purged: false,
    expires_per_replica: false,
    is_tiered: false,
};

fn topic(facts: TopicFacts) -> Event {
    event(Observation::TopicCreated { topic: TOPIC, facts })
}

pub(super) fn topic_with_retention(retention_ms: i64) -> Event {
    topic(TopicFacts { retention_ms: Some(retention_ms), ..TRIMMED })
}

pub(super) fn purged_topic() -> Event {
    topic(TopicFacts { purged: true, ..TRIMMED })
}

/// A topic with several replicas.
pub(super) fn replicated_trimmed_topic() -> Event {
    topic(TopicFacts { expires_per_replica: true, ..TRIMMED })
}

/// A topic with several replicas and this retention time.
pub(super) fn replicated_topic_with_retention(retention_ms: i64) -> Event {
    topic(TopicFacts { retention_ms: Some(retention_ms), expires_per_replica: true, ..TRIMMED })
}

pub(super) fn purging(before: u64) -> Event {
    event(Observation::Purging { partition: partition(0), before })
}

pub(super) fn purged(earliest: u64) -> Event {
    event(Observation::Purged { partition: partition(0), earliest })
}

pub(super) fn stamped(offset: u64, append_time_ms: i64) -> Event {
    event(Observation::Stamped { partition: partition(0), offset, append_time_ms })
}

pub(super) fn interval_sync_topic() -> Event {
    topic(TopicFacts { interval: Some(100 * MS), trims: false, ..TRIMMED })
}

pub(super) fn trimmed_topic() -> Event {
    topic(TRIMMED)
}

pub(super) fn sent(batch: BatchNo, number: u32) -> Event {
    sent_by(1, batch, number)
}

pub(super) fn sent_by(chain: u64, batch: BatchNo, number: u32) -> Event {
    event(Observation::Sent { batch, partition: partition(number), chain, version: 0 })
}

pub(super) fn acked(number: u32, offset: u64, records: u32, batch: BatchNo) -> Event {
    event(Observation::Acknowledged {
        placed: PlacedBatch { offset, records, batch },
        partition: partition(number),
        duplicate: false,
    })
}

pub(super) fn refused(batch: BatchNo) -> Event {
    event(Observation::Refused { batch, kind: ErrorKind::Overloaded })
}

pub(super) fn opened(start: Start, next: u64, earliest: u64, high_watermark: u64) -> Event {
    event(Observation::Opened { reader: 1, partition: partition(0), start, next, earliest, high_watermark })
}

pub(super) fn read(number: u32, places: &[(u64, u32, BatchNo)]) -> Event {
    let batches = placed(places);
    let next = batches.last().map_or(0, PlacedBatch::end);
    event(Observation::Read { reader: 1, partition: partition(number), batches, next, high_watermark: next })
}

/// A read of these offsets of partition 0, with a filter that matches batches of at least `min_records`.
pub(super) fn read_filtered(min_records: u32, offsets: Range<u64>, places: &[(u64, u32, BatchNo)]) -> Event {
    let (from, next, batches) = (offsets.start, offsets.end, placed(places));
    event(Observation::ReadFiltered {
        reader: 2,
        partition: partition(0),
        from,
        next,
        min_records,
        batches,
        high_watermark: next,
    })
}

pub(super) fn audited(number: u32, earliest: u64, places: &[(u64, u32, BatchNo)]) -> Event {
    let batches = placed(places);
    let high_watermark = batches.last().map_or(earliest, PlacedBatch::end);
    event(Observation::Audited { partition: partition(number), earliest, high_watermark, batches })
}

pub(super) fn bounds(sent_at: Time, high_watermark: u64) -> Event {
    event(Observation::Bounds { partition: partition(0), sent_at, earliest: 0, high_watermark })
}

pub(super) fn power_lost() -> Event {
    event(Observation::PowerLost)
}

/// The buffered journal of partition 0's shard failed, or that of another shard if `beside` is 1.
pub(super) fn journal_stopped(beside: u16) -> Event {
    let shards = 4;
    let shard = ShardId((shard_of(partition(0), shards).0 + beside) % shards);
    event(Observation::JournalStopped { shard, shards })
}

pub(super) fn crashed() -> Event {
    event(Observation::Crashed)
}

fn verdict<I: Invariant + Default>(events: impl IntoIterator<Item = Event>) -> super::Verdict {
    let (mut facts, mut invariant) = (Facts::default(), I::default());
    for event in events {
        facts.observe(&event);
        invariant.observe(&event, &facts)?;
    }
    invariant.finish(&facts)
}

pub(super) fn good<I: Invariant + Default>(events: impl IntoIterator<Item = Event>) {
    assert_eq!(verdict::<I>(events), Ok(()));
}

pub(super) fn bad<I: Invariant + Default>(events: impl IntoIterator<Item = Event>) {
    assert!(verdict::<I>(events).is_err(), "an invalid history was accepted");
}
