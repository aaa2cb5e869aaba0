//! A message whose acknowledgement or rejection was confirmed is never delivered again in that work group, in any term.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, MessageNo, Observation, WorkEvent, WorkGroup};

#[derive(Default)]
pub(super) struct SettlesAreFinal {
    /// The highest tag delivered, and the tag that settled the message.
    tags: BTreeMap<(WorkGroup, MessageNo), (u64, Option<u64>)>,
}

impl Invariant for SettlesAreFinal {
    fn name(&self) -> &'static str {
        "settles_are_final"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let (lease, settles) = match event.observation {
            Observation::Work(WorkEvent::Delivered { lease, .. }) => (lease, false),
            Observation::Work(WorkEvent::Responded { lease, action, applied: true, .. }) => (lease, action.is_final()),
            _ => return Ok(()),
        };
        let (highest, settled) = self.tags.entry(lease.subject()).or_default();
        *highest = lease.tag.max(*highest);
        if settles {
            settled.get_or_insert(lease.tag);
        }
        match settled.filter(|settled| settled < highest) {
            Some(tag) => {
                Err(format!("{:?} was settled with tag {tag} and delivered with tag {highest}", lease.subject()))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::SettlesAreFinal as This;
    use crate::history::Action;

    #[test]
    fn no_later_tag_follows_a_confirmed_settle() {
        let (first, second) = (lease(1, 1, 7), lease(1, 2, 0));
        bad::<This>([responded(1, first, Action::Ack, true), delivered(2, second)]);
        bad::<This>([delivered(2, second), responded(1, first, Action::Fail, true)]);
        good::<This>([responded(1, first, Action::Ack, false), delivered(2, second)]);
        good::<This>([responded(1, first, Action::Requeue, true), delivered(2, second)]);
        // An earlier delivery may arrive late.
        good::<This>([responded(1, second, Action::Ack, true), delivered(2, first)]);
    }
}
