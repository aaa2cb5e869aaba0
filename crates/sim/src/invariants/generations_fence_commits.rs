//! Each generation of a classic group has one assignment. Once a member has received it, no earlier generation commits.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{ClassicEvent, Event, Facts, Observation};
use crate::time::Time;

#[derive(Default)]
pub(super) struct GenerationsFenceCommits {
    /// When a commit was first acknowledged. Until then the group can end with its last member, and reuse generations.
    lasting_since: Option<Time>,
    /// When each generation's assignment was first received.
    received: BTreeMap<u64, Time>,
    assignments: BTreeMap<u64, u64>,
}

impl Invariant for GenerationsFenceCommits {
    fn name(&self) -> &'static str {
        "generations_fence_commits"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Classic(ClassicEvent::Committed { generation, sent_at }) => {
                self.lasting_since.get_or_insert(event.at);
                if let Some((later, _)) = self.received.range(generation + 1..).find(|(_, at)| **at < sent_at) {
                    return Err(format!(
                        "generation {generation} committed after generation {later} had its assignment"
                    ));
                }
            }
            Observation::Classic(ClassicEvent::Assigned { generation, assignment, sent_at })
                if self.lasting_since.is_some_and(|since| since < sent_at) =>
            {
                self.received.entry(generation).or_insert(event.at);
                if assignment.is_some_and(|one| *self.assignments.entry(generation).or_insert(one) != one) {
                    return Err(format!("generation {generation} has two assignments"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
