//! In the ordered group, each delivery of a key has a higher fencing number, across leaders and partition expansions.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Job, MessageNo, Observation, WorkEvent, WorkGroup};

#[derive(Default)]
pub(super) struct FencingNumbersGrow {
    jobs: BTreeMap<MessageNo, Job>,
    /// Per key, the numbers by partitioning version and tag.
    numbers: BTreeMap<u32, BTreeMap<(u32, u64), u64>>,
}

impl Invariant for FencingNumbersGrow {
    fn name(&self) -> &'static str {
        "fencing_numbers_grow"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Work(WorkEvent::Sent { message, job }) => drop(self.jobs.insert(message, job)),
            Observation::Work(WorkEvent::Fenced(lease, number)) if lease.group == WorkGroup::Ordered => {
                let Some(&Job { key: Some(key), version, .. }) = self.jobs.get(&lease.message) else { return Ok(()) };
                let numbers = self.numbers.entry(key).or_default();
                numbers.insert((version, lease.tag), number);
                if !numbers.values().is_sorted_by(|one, next| one < next) {
                    return Err(format!("key {key} has the fencing numbers {numbers:?}"));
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
    use super::{FencingNumbersGrow as This, Job, WorkEvent};

    #[test]
    fn a_new_leader_must_not_repeat_a_number() {
        let fenced = |term, number| work(term, WorkEvent::Fenced(lease(1, term, 0), number));
        let history = |number| [sent(1, Job { key: Some(1), ..Job::default() }), fenced(1, 5), fenced(2, number)];
        good::<This>(history(6));
        bad::<This>(history(5));
    }
}
