//! Only pushed elements leave a Redis list, and each is moved and popped at most once. In the end every confirmed one
//! has been popped, except at most one for each pop with an unknown outcome.

use std::collections::BTreeSet;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, ListEvent, Observation, RedisEvent};

#[derive(Default)]
pub(super) struct ListElementsArePoppedOnce {
    sent: BTreeSet<u64>,
    /// Those that are known to have been in a list.
    stored: BTreeSet<u64>,
    moved: BTreeSet<u64>,
    popped: BTreeSet<u64>,
    /// The pops without an outcome.
    unknown: usize,
}

impl Invariant for ListElementsArePoppedOnce {
    fn name(&self) -> &'static str {
        "list_elements_are_popped_once"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Redis(RedisEvent::List(observation)) = event.observation else { return Ok(()) };
        let is_valid = match observation {
            ListEvent::Pushing(element) => self.sent.insert(element),
            ListEvent::Pushed(element) => {
                self.stored.insert(element);
                true
            }
            ListEvent::Moved(element) => {
                self.stored.insert(element);
                self.sent.contains(&element) && self.moved.insert(element)
            }
            ListEvent::Popping => {
                self.unknown += 1;
                true
            }
            ListEvent::Popped(element) => {
                self.unknown -= 1;
                element.is_none_or(|element| self.sent.contains(&element) && self.popped.insert(element))
            }
            ListEvent::Drained => {
                let missing: Vec<_> = self.stored.difference(&self.popped).collect();
                if missing.len() > self.unknown {
                    return Err(format!("{missing:?} are missing after {} pops with an unknown outcome", self.unknown));
                }
                true
            }
        };
        if is_valid { Ok(()) } else { Err(format!("{observation:?} is a repeat, or its element was never pushed")) }
    }
}

#[cfg(test)]
mod tests {
    use super::ListElementsArePoppedOnce as This;
    use crate::history::ListEvent::{Drained, Moved, Popped, Popping, Pushed, Pushing};
    use crate::history::{Event, ListEvent, Observation, RedisEvent};
    use crate::invariants::testing::{bad, good, plain};

    fn history<const N: usize>(events: [ListEvent; N]) -> [Event; N] {
        events.map(|event| plain(Observation::Redis(RedisEvent::List(event))))
    }

    #[test]
    fn finds_repeated_and_invented_elements() {
        good::<This>(history([Pushing(1), Moved(1), Popping, Popped(Some(1)), Pushed(1), Drained]));
        bad::<This>(history([Pushing(1), Popping, Popped(Some(1)), Popping, Popped(Some(1))]));
        bad::<This>(history([Pushing(1), Moved(1), Moved(1)]));
        bad::<This>(history([Popping, Popped(Some(1))]));
    }

    #[test]
    fn a_lost_reply_accounts_for_one_missing_element() {
        good::<This>(history([Pushing(1), Pushed(1), Pushing(2), Popping, Drained]));
        bad::<This>(history([Pushing(1), Pushed(1), Popping, Popped(None), Drained]));
        bad::<This>(history([Pushing(1), Pushed(1), Pushing(2), Moved(2), Popping, Drained]));
    }
}
