//! In tag order, a message's attempt number never falls, rises with every confirmed retry and stays within the limit.
//! Every delivery but the first is marked as redelivered.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Action, Event, Facts, MAX_ATTEMPTS, MessageNo, Observation, WorkEvent, WorkGroup};

#[derive(Default)]
pub(super) struct AttemptsNeverFall {
    /// Each message's deliveries by tag.
    deliveries: BTreeMap<(WorkGroup, MessageNo), BTreeMap<u64, Delivery>>,
}

#[derive(Debug)]
struct Delivery {
    attempt: u32,
    redelivered: bool,
    was_retried: bool,
}

impl Invariant for AttemptsNeverFall {
    fn name(&self) -> &'static str {
        "attempts_never_fall"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let (lease, delivery) = match event.observation {
            Observation::Work(WorkEvent::Delivered { lease, attempt, redelivered, .. }) => {
                if attempt == 0 || (lease.group == WorkGroup::Unordered && attempt > MAX_ATTEMPTS) {
                    return Err(format!("{lease:?} is attempt {attempt}"));
                }
                (lease, Some(Delivery { attempt, redelivered, was_retried: false }))
            }
            Observation::Work(WorkEvent::Responded { lease, action: Action::Retry(_), applied: true, .. }) => {
                (lease, None)
            }
            _ => return Ok(()),
        };
        let known = self.deliveries.entry(lease.subject()).or_default();
        match delivery {
            Some(delivery) => drop(known.insert(lease.tag, delivery)),
            None => drop(known.entry(lease.tag).and_modify(|retried| retried.was_retried = true)),
        }
        let follows = |earlier: &&Delivery, later: &&Delivery| {
            later.redelivered && later.attempt >= earlier.attempt + u32::from(earlier.was_retried)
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
    fn attempts_stay_within_the_groups_limit() {
        good::<This>([attempt(lease(1, 1, 0), MAX_ATTEMPTS + 1, true)]);
        bad::<This>([attempt(Lease { group: WorkGroup::Unordered, ..lease(1, 1, 0) }, MAX_ATTEMPTS + 1, true)]);
    }
}
