//! A lease of the ordered group is never stale before its deadline, under any leader, unless its holder has ended it.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Action, Event, Facts, MessageNo, Observation, WorkEvent, WorkGroup};
use crate::time::Time;

#[derive(Default)]
pub(super) struct UnexpiredLeasesCanBeSettled {
    /// The deadline of each lease, and its settles that may have been applied or are in flight.
    leases: BTreeMap<(MessageNo, u64), (Time, u32)>,
}

impl Invariant for UnexpiredLeasesCanBeSettled {
    fn name(&self) -> &'static str {
        "unexpired_leases_can_be_settled"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Work(work) = &event.observation else { return Ok(()) };
        let (WorkEvent::Delivered { lease, .. }
        | WorkEvent::Requested { lease, .. }
        | WorkEvent::Responded { lease, .. }
        | WorkEvent::Stale(lease)) = work
        else {
            return Ok(());
        };
        if lease.group != WorkGroup::Ordered {
            return Ok(());
        }
        let (deadline, settles) = self.leases.entry((lease.message, lease.tag)).or_default();
        match *work {
            WorkEvent::Delivered { held_until, .. } => *deadline = held_until,
            WorkEvent::Requested { action, .. } => *settles += u32::from(action != Action::Extend),
            WorkEvent::Responded { action, applied: false, .. } => *settles -= u32::from(action != Action::Extend),
            WorkEvent::Stale(_) if *settles == 0 && event.at < *deadline => {
                return Err(format!("{lease:?} is stale before its deadline"));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::{Action, UnexpiredLeasesCanBeSettled as This, WorkEvent};

    #[test]
    fn only_its_deadline_or_a_settle_makes_a_lease_stale() {
        let lease = lease(1, 1, 0);
        let held = || {
            work(
                1,
                WorkEvent::Delivered {
                    lease,
                    offset: 1,
                    attempt: 1,
                    redelivered: false,
                    held_until: 9 * crate::time::MS,
                },
            )
        };
        let (ack, stale) = (|| requested(2, lease, Action::Ack), |at| work(at, WorkEvent::Stale(lease)));
        bad::<This>([held(), ack(), responded(2, lease, Action::Ack, false), stale(3)]);
        good::<This>([held(), ack(), stale(3)]);
        good::<This>([held(), stale(9)]);
    }
}
