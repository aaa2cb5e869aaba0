//! However often a message is published, every acknowledgement and delivery of it has the same offset.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Lease, MessageNo, Observation, WorkEvent};

#[derive(Default)]
pub(super) struct DedupIdsAreStoredOnce {
    offsets: BTreeMap<MessageNo, u64>,
}

impl Invariant for DedupIdsAreStoredOnce {
    fn name(&self) -> &'static str {
        "dedup_ids_are_stored_once"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Work(
            WorkEvent::Acknowledged { message, offset, .. }
            | WorkEvent::Repeated(message, offset)
            | WorkEvent::Delivered { lease: Lease { message, .. }, offset, .. },
        ) = event.observation
        else {
            return Ok(());
        };
        let first = *self.offsets.entry(message).or_insert(offset);
        if first == offset { Ok(()) } else { Err(format!("message {message} is at the offsets {first} and {offset}")) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::{DedupIdsAreStoredOnce as This, WorkEvent};

    #[test]
    fn a_repeat_has_the_first_offset() {
        good::<This>([acknowledged(1), work(1, WorkEvent::Repeated(1, 1))]);
        bad::<This>([acknowledged(1), work(1, WorkEvent::Repeated(1, 2))]);
    }
}
