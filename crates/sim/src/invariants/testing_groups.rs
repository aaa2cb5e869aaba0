//! Builders for hand-made histories of work groups and consumer groups. Times are in milliseconds.

use super::testing::{at, plain};
use crate::history::{Action, DeadLetter, Event, GroupEvent, Job, Lease, MessageNo, Observation, WorkEvent, WorkGroup};
use crate::time::MS;

pub(super) use super::testing::{bad, good};

pub(super) fn work(at_ms: u64, event: WorkEvent) -> Event {
    at(at_ms * MS, plain(Observation::Work(event)))
}

pub(super) fn group(at_ms: u64, event: GroupEvent) -> Event {
    at(at_ms * MS, plain(Observation::Group(event)))
}

/// A lease of the ordered group.
pub(super) fn lease(message: MessageNo, term: u64, counter: u64) -> Lease {
    Lease { group: WorkGroup::Ordered, message, tag: term << 40 | counter }
}

pub(super) fn sent(message: MessageNo, job: Job) -> Event {
    work(0, WorkEvent::Sent { message, job })
}

/// In term 1, at the offset that equals its number.
pub(super) fn acknowledged(message: MessageNo) -> Event {
    work(0, WorkEvent::Acknowledged { message, offset: message.into(), term: 1 })
}

pub(super) fn delivered(at_ms: u64, lease: Lease) -> Event {
    let offset = lease.message.into();
    work(at_ms, WorkEvent::Delivered { lease, offset, attempt: 1, redelivered: true, held_until: 0 })
}

pub(super) fn requested(at_ms: u64, lease: Lease, action: Action) -> Event {
    work(at_ms, WorkEvent::Requested { lease, action })
}

pub(super) fn responded(sent_ms: u64, lease: Lease, action: Action, applied: bool) -> Event {
    work(sent_ms, WorkEvent::Responded { lease, action, sent_at: sent_ms * MS, applied })
}

pub(super) fn drained(letters: &[(WorkGroup, MessageNo, &str)]) -> Event {
    let letter = |&(group, message, reason): &(_, _, &str)| DeadLetter { group, message, reason: reason.into() };
    work(0, WorkEvent::Drained(letters.iter().map(letter).collect()))
}

/// Partition 0 is assigned for 100 ms from the heartbeat.
pub(super) fn assigned(sent_ms: u64, at_ms: u64, instance: u64) -> Event {
    let (sent_at, until) = (sent_ms * MS, (sent_ms + 100) * MS);
    group(at_ms, GroupEvent::Assigned { instance, partitions: vec![0], sent_at, until })
}

pub(super) fn commit_sent(at_ms: u64, instance: u64, offset: u64, epoch_seen_ms: u64) -> Event {
    group(at_ms, GroupEvent::CommitSent { instance, partition: 0, offset, epoch_seen_at: epoch_seen_ms * MS })
}

pub(super) fn commit_ended(at_ms: u64, offset: u64, applied: bool) -> Event {
    group(at_ms, GroupEvent::CommitEnded { offset, applied })
}

pub(super) fn offset_seen(sent_ms: u64, offset: Option<u64>) -> Event {
    group(1_000, GroupEvent::OffsetSeen { partition: 0, offset, sent_at: sent_ms * MS })
}
