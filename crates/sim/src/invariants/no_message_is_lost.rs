//! In every work group, an acknowledged message is acknowledged by a worker or dead-lettered by the time the queue has
//! drained. A dead letter has a cause, and no worker's acknowledgement of it was confirmed.
//!
//! A queue that does not drain is reported as `everything_heals_in_time`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{Action, DeadLetter, Event, Facts, MessageNo, Observation, WorkEvent, WorkGroup};

#[derive(Default)]
pub(super) struct NoMessageIsLost {
    acknowledged: BTreeSet<MessageNo>,
    expiring: BTreeSet<MessageNo>,
    /// Requests that were applied or may have been.
    possible: BTreeMap<(WorkGroup, MessageNo, Action), u32>,
    confirmed: BTreeSet<(WorkGroup, MessageNo, Action)>,
    /// Set if nothing was sent since the queue drained.
    dead_letters: Option<Vec<DeadLetter>>,
}

impl NoMessageIsLost {
    fn is_possible(&self, group: WorkGroup, message: MessageNo, action: Action) -> bool {
        self.possible.get(&(group, message, action)).is_some_and(|count| *count > 0)
    }

    fn has_cause(&self, DeadLetter { group, message, reason }: &DeadLetter) -> bool {
        let is_caused = match reason.as_str() {
            "rejected" => self.is_possible(*group, *message, Action::Fail),
            "expired" => self.expiring.contains(message),
            "max_attempts" => *group == WorkGroup::Unordered,
            _ => false,
        };
        is_caused && !self.confirmed.contains(&(*group, *message, Action::Ack))
    }
}

impl Invariant for NoMessageIsLost {
    fn name(&self) -> &'static str {
        "no_message_is_lost"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Work(work) = &event.observation else { return Ok(()) };
        match *work {
            WorkEvent::Sent { message, job } => {
                self.dead_letters = None;
                self.expiring.extend(job.expires.then_some(message));
            }
            WorkEvent::Acknowledged { message, .. } | WorkEvent::Repeated(message, _) => {
                self.acknowledged.insert(message);
            }
            WorkEvent::Requested { lease, action } => {
                *self.possible.entry((lease.group, lease.message, action)).or_default() += 1;
            }
            WorkEvent::Responded { lease, action, applied: true, .. } => {
                self.confirmed.insert((lease.group, lease.message, action));
            }
            WorkEvent::Responded { lease, action, .. } => {
                self.possible.entry((lease.group, lease.message, action)).and_modify(|count| *count -= 1);
            }
            WorkEvent::Drained(ref letters) => self.dead_letters = Some(letters.clone()),
            WorkEvent::Delivered { .. } | WorkEvent::Fenced(..) | WorkEvent::Stale(_) => {}
        }
        Ok(())
    }

    fn finish(&mut self, _facts: &Facts) -> Verdict {
        let Some(letters) = &self.dead_letters else { return Ok(()) };
        if let Some(letter) = letters.iter().find(|letter| !self.has_cause(letter)) {
            return Err(format!("{letter:?} has no cause, or was acknowledged"));
        }
        let dead: BTreeSet<_> = letters.iter().map(|letter| (letter.group, letter.message)).collect();
        for (group, message) in
            self.acknowledged.iter().flat_map(|message| WorkGroup::ALL.map(|group| (group, *message)))
        {
            let was_rejected = self.confirmed.contains(&(group, message, Action::Fail));
            if !dead.contains(&(group, message)) && (was_rejected || !self.is_possible(group, message, Action::Ack)) {
                return Err(format!("message {message} left {group:?} without an acknowledgement or a dead letter"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::NoMessageIsLost as This;
    use crate::history::WorkGroup::{Ordered, Unordered};
    use crate::history::{Action, Event, Job};

    /// Message 1 has died in the unordered group, and this happens in the ordered one.
    fn history(action: Action, applied: Option<bool>, reason: Option<&str>) -> Vec<Event> {
        let mut events = vec![sent(1, Job::default()), acknowledged(1), requested(1, lease(1, 1, 0), action)];
        events.extend(applied.map(|applied| responded(1, lease(1, 1, 0), action, applied)));
        let letters = [(Unordered, 1, "max_attempts")].into_iter().chain(reason.map(|reason| (Ordered, 1, reason)));
        events.push(drained(&letters.collect::<Vec<_>>()));
        events
    }

    #[test]
    fn a_message_needs_an_acknowledgement_that_may_have_been_applied_or_a_dead_letter() {
        good::<This>(history(Action::Ack, Some(true), None));
        good::<This>(history(Action::Ack, None, None));
        good::<This>(history(Action::Fail, None, Some("rejected")));
        bad::<This>(history(Action::Ack, Some(false), None));
        bad::<This>(history(Action::Fail, Some(true), None));
        good::<This>([sent(1, Job::default()), drained(&[])]);
    }

    #[test]
    fn a_dead_letter_needs_a_cause() {
        bad::<This>(history(Action::Fail, Some(false), Some("rejected")));
        bad::<This>(history(Action::Requeue, None, Some("expired")));
        bad::<This>(history(Action::Requeue, None, Some("max_attempts")));
        let expiring = sent(1, Job { expires: true, ..Job::default() });
        let expired = |action| [expiring.clone()].into_iter().chain(history(action, Some(true), Some("expired")));
        good::<This>(expired(Action::Requeue));
        bad::<This>(expired(Action::Ack));
    }
}
