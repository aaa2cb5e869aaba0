//! In the ordered work group, a message is delivered only after every earlier message with its key may have been
//! settled, and no earlier one is delivered after it. This also holds across a partition expansion.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Job, Lease, MessageNo, Observation, WorkEvent, WorkGroup};

/// Orders the messages of a key: the partitioning version and the offset.
type Position = (u32, u64);

#[derive(Default)]
pub(super) struct WorkFollowsKeyOrder {
    jobs: BTreeMap<MessageNo, Job>,
    /// Acknowledgements and rejections that were applied or may have been.
    settles: BTreeMap<MessageNo, u32>,
    keys: BTreeMap<u32, Key>,
}

#[derive(Default)]
struct Key {
    /// The messages known to be in the log, except those that may expire.
    messages: BTreeMap<Position, MessageNo>,
    last_delivered: Position,
    /// The offset of each delivery, by partition and tag.
    deliveries: BTreeMap<u32, BTreeMap<u64, u64>>,
}

impl WorkFollowsKeyOrder {
    /// A message is known to be at this offset, from its publish or from a delivery.
    fn locate(&mut self, message: MessageNo, offset: u64, delivery: Option<Lease>) -> Verdict {
        let Some((job, name)) = self.jobs.get(&message).and_then(|job| Some((job, job.key?))) else { return Ok(()) };
        let (key, position) = (self.keys.entry(name).or_default(), (job.version, offset));
        let is_news = !job.expires && key.messages.insert(position, message).is_none();
        if is_news && position < key.last_delivered {
            return Err(format!(
                "key {name}: message {message} at {position:?} was overtaken by {:?}",
                key.last_delivered
            ));
        }
        let Some(lease) = delivery else { return Ok(()) };
        let is_unsettled = |earlier: &&MessageNo| self.settles.get(*earlier).is_none_or(|count| *count == 0);
        if let Some(earlier) = key.messages.range(..position).map(|(_, earlier)| earlier).find(is_unsettled) {
            return Err(format!("key {name}: {lease:?} was delivered while message {earlier} was unsettled"));
        }
        key.last_delivered = key.last_delivered.max(position);
        let deliveries = key.deliveries.entry(job.partition).or_default();
        deliveries.insert(lease.tag, offset);
        if !deliveries.values().is_sorted() {
            return Err(format!("key {name}: with {lease:?}, its offsets fall in tag order: {deliveries:?}"));
        }
        Ok(())
    }
}

impl Invariant for WorkFollowsKeyOrder {
    fn name(&self) -> &'static str {
        "work_follows_key_order"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Work(work) = &event.observation else { return Ok(()) };
        let is_ordered = |lease: Lease| lease.group == WorkGroup::Ordered;
        match *work {
            WorkEvent::Sent { message, job } => drop(self.jobs.insert(message, job)),
            WorkEvent::Acknowledged { message, offset, .. } => return self.locate(message, offset, None),
            WorkEvent::Delivered { lease, offset, .. } => {
                return self.locate(lease.message, offset, is_ordered(lease).then_some(lease));
            }
            WorkEvent::Requested { lease, action } if is_ordered(lease) && action.is_final() => {
                *self.settles.entry(lease.message).or_default() += 1;
            }
            WorkEvent::Responded { lease, action, applied: false, .. } if is_ordered(lease) && action.is_final() => {
                self.settles.entry(lease.message).and_modify(|count| *count -= 1);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::WorkFollowsKeyOrder as This;
    use crate::history::{Action, Event, Job};

    const JOB: Job = Job { partition: 0, version: 1, key: Some(7), delay: 0, is_absolute: false, expires: false };

    fn history<const N: usize>(jobs: [Job; 2], events: [Event; N]) -> impl Iterator<Item = Event> {
        [sent(1, jobs[0]), sent(2, jobs[1])].into_iter().chain(events)
    }

    #[test]
    fn a_message_waits_for_a_settle_of_its_predecessor() {
        let (first, second) = (|| delivered(1, lease(1, 1, 0)), || delivered(3, lease(2, 1, 1)));
        let request = |action| requested(2, lease(1, 1, 0), action);
        good::<This>(history([JOB; 2], [first(), request(Action::Ack), second()]));
        bad::<This>(history([JOB; 2], [first(), request(Action::Requeue), second()]));
        let stale = responded(2, lease(1, 1, 0), Action::Ack, false);
        bad::<This>(history([JOB; 2], [first(), request(Action::Ack), stale, second()]));
        bad::<This>(history([JOB; 2], [first(), request(Action::Ack), second(), delivered(4, lease(1, 2, 0))]));
        bad::<This>(history([JOB; 2], [second(), acknowledged(1)]));
        for unrelated in [Job { key: Some(8), ..JOB }, Job { key: None, ..JOB }, Job { expires: true, ..JOB }] {
            good::<This>(history([unrelated, JOB], [acknowledged(1), second()]));
        }
    }

    #[test]
    fn a_later_partitioning_version_comes_later_whatever_its_offset() {
        let jobs = [Job { partition: 1, version: 2, ..JOB }, JOB];
        bad::<This>(history(jobs, [acknowledged(2), delivered(1, lease(1, 1, 0))]));
        good::<This>(history(jobs, [acknowledged(1), delivered(1, lease(2, 1, 0))]));
    }
}
