//! A message has at most one live lease in each work group: within a term and, in the ordered group, across terms.
//! Together with `work_follows_key_order`, a key never has two.
//!
//! A lease is known to be live after a later delivery if the broker accepts its tag in a request sent after that
//! delivery, or if its time has not run out and its holder has not given it up.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Action, Event, Facts, Lease, MessageNo, Observation, WorkEvent, WorkGroup};
use crate::time::Time;

#[derive(Default)]
pub(super) struct OneLeasePerMessage {
    deliveries: BTreeMap<(WorkGroup, MessageNo), Vec<Delivery>>,
}

struct Delivery {
    lease: Lease,
    received_at: Time,
    held_until: Time,
}

fn supersedes(later: Lease, earlier: Lease) -> bool {
    (later.group == WorkGroup::Ordered || later.term() == earlier.term()) && later.tag > earlier.tag
}

impl Invariant for OneLeasePerMessage {
    fn name(&self) -> &'static str {
        "one_lease_per_message"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Work(WorkEvent::Delivered { lease, held_until, .. }) => {
                let known = self.deliveries.entry(lease.subject()).or_default();
                let overlaps = |other: &&Delivery| {
                    other.lease == lease
                        || (supersedes(lease, other.lease) && event.at < other.held_until)
                        || (supersedes(other.lease, lease) && other.received_at < held_until)
                };
                if let Some(other) = known.iter().find(overlaps) {
                    return Err(format!("{lease:?} overlaps {:?}", other.lease));
                }
                known.push(Delivery { lease, received_at: event.at, held_until });
            }
            Observation::Work(WorkEvent::Requested { lease, action }) if action != Action::Extend => {
                let known = self.deliveries.entry(lease.subject()).or_default();
                known.iter_mut().filter(|own| own.lease == lease).for_each(|own| own.held_until = 0);
            }
            Observation::Work(WorkEvent::Responded { lease, action, sent_at, applied: true }) => {
                let mut known = self.deliveries.get(&lease.subject()).into_iter().flatten();
                if let Some(later) = known.find(|other| supersedes(other.lease, lease) && other.received_at < sent_at) {
                    return Err(format!("{action:?} of {lease:?} was accepted after {:?} was delivered", later.lease));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::OneLeasePerMessage as This;
    use crate::history::{Action, WorkEvent};
    use crate::time::MS;

    #[test]
    fn a_tag_is_stale_once_its_message_was_delivered_again() {
        let (first, second) = (lease(1, 1, 0), lease(1, 1, 1));
        let history = |sent_ms, applied| {
            [delivered(1, first), delivered(5, second), responded(sent_ms, first, Action::Requeue, applied)]
        };
        good::<This>(history(4, true));
        good::<This>(history(6, false));
        bad::<This>(history(6, true));
        bad::<This>([delivered(1, first), delivered(2, first)]);
    }

    #[test]
    fn a_message_is_not_delivered_again_while_it_is_held() {
        let (first, second) = (lease(1, 1, 0), lease(1, 1, 1));
        let delivery =
            WorkEvent::Delivered { lease: first, offset: 1, attempt: 1, redelivered: false, held_until: 9 * MS };
        let held = || work(2, delivery.clone());
        bad::<This>([held(), delivered(8, second)]);
        bad::<This>([delivered(1, second), held()]);
        bad::<This>([held(), requested(3, first, Action::Extend), delivered(8, second)]);
        good::<This>([held(), requested(3, first, Action::Requeue), delivered(8, second)]);
        good::<This>([held(), delivered(9, second)]);
        bad::<This>([held(), delivered(8, lease(1, 2, 0))]);
    }
}
