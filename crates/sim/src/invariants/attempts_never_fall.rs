//! In tag order, a message's attempt number never falls, rises with every confirmed retry and stays within the limit.
//! Only a last attempt that was retried together with other messages may repeat.
//! Every delivery but the first is marked as redelivered.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Action, ClientNo, Event, Facts, MAX_ATTEMPTS, MessageNo, Observation, WorkEvent, WorkGroup};
use crate::time::Time;

#[derive(Default)]
pub(super) struct AttemptsNeverFall {
    /// Each message's deliveries by tag.
    deliveries: BTreeMap<(WorkGroup, MessageNo), BTreeMap<u64, Delivery>>,
    /// The number of messages in each retry, by its client and the time at which it was sent.
    retries: BTreeMap<(ClientNo, Time), usize>,
}

#[derive(Debug)]
struct Delivery {
    attempt: u32,
    redelivered: bool,
    was_retried: bool,
    may_repeat: bool,
}

impl Invariant for AttemptsNeverFall {
    fn name(&self) -> &'static str {
        "attempts_never_fall"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let mut is_shared = false;
        let (lease, delivery) = match event.observation {
            Observation::Work(WorkEvent::Delivered { lease, attempt, redelivered, .. }) => {
                if attempt == 0 || (lease.group == WorkGroup::Unordered && attempt > MAX_ATTEMPTS) {
                    return Err(format!("{lease:?} is attempt {attempt}"));
                }
                (lease, Some(Delivery { attempt, redelivered, was_retried: false, may_repeat: false }))
            }
            Observation::Work(WorkEvent::Requested { action: Action::Retry(_), .. }) => {
                *self.retries.entry((event.client, event.at)).or_default() += 1;
                return Ok(());
            }
            Observation::Work(WorkEvent::Responded { lease, action: Action::Retry(_), applied: true, sent_at }) => {
                is_shared = self.retries.get(&(event.client, sent_at)).is_some_and(|messages| *messages > 1);
                (lease, None)
            }
            _ => return Ok(()),
        };
        let known = self.deliveries.entry(lease.subject()).or_default();
        match delivery {
            Some(delivery) => drop(known.insert(lease.tag, delivery)),
            None => drop(known.entry(lease.tag).and_modify(|retried| {
                retried.was_retried = true;
                retried.may_repeat =
                    is_shared && lease.group == WorkGroup::Unordered && retried.attempt == MAX_ATTEMPTS;
            })),
        }
        let follows = |earlier: &&Delivery, later: &&Delivery| {
            later.redelivered
                && later.attempt >= earlier.attempt + u32::from(earlier.was_retried && !earlier.may_repeat)
        };
        if known.values().is_sorted_by(follows) { Ok(()) } else { Err(format!("{:?}: {known:?}", lease.subject())) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::AttemptsNeverFall as This;
    use crate::history::{Action, Event, Lease, MAX_ATTEMPTS, WorkEvent, WorkGroup};

    fn attempt(lease: Lease, attempt: u32, redelivered: bool) -> Event {
        work(1, WorkEvent::Delivered { lease, offset: 1, attempt, redelivered, held_until: 0 })
    }

    #[test]
    fn attempts_follow_the_tags_and_count_confirmed_retries() {
        let (first, second) = (lease(1, 1, 7), lease(1, 2, 0));
        good::<This>([attempt(second, 2, true), attempt(first, 1, false)]);
        bad::<This>([attempt(first, 2, true), attempt(second, 1, true)]);
        bad::<This>([attempt(first, 1, false), attempt(second, 1, false)]);
        let retried = |applied| responded(1, first, Action::Retry(None), applied);
        good::<This>([attempt(first, 1, false), attempt(second, 1, true), retried(false)]);
        bad::<This>([attempt(first, 1, false), attempt(second, 1, true), retried(true)]);
    }

    #[test]
    fn only_a_last_attempt_that_failed_among_others_repeats() {
        let history = |number, messages| {
            let lease = |message, term| Lease { group: WorkGroup::Unordered, ..lease(message, term, 0) };
            let mut events = vec![attempt(lease(1, 1), number, true)];
            events.extend((1..=messages).map(|message| requested(1, lease(message, 1), Action::Retry(None))));
            events.extend([responded(1, lease(1, 1), Action::Retry(None), true), attempt(lease(1, 2), number, true)]);
            events
        };
        good::<This>(history(MAX_ATTEMPTS, 2));
        bad::<This>(history(MAX_ATTEMPTS, 1));
        bad::<This>(history(MAX_ATTEMPTS - 1, 2));
    }

    #[test]
    fn attempts_stay_within_the_groups_limit() {
        good::<This>([attempt(lease(1, 1, 0), MAX_ATTEMPTS + 1, true)]);
        bad::<This>([attempt(Lease { group: WorkGroup::Unordered, ..lease(1, 1, 0) }, MAX_ATTEMPTS + 1, true)]);
    }
}
