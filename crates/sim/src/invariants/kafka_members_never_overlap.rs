//! In a group that mixes Kafka's consumer and classic protocols, a partition has one reader at a time, and an earlier
//! reader's commit is never applied. These are the rules of a native group.

use super::one_owner_per_partition::OneOwnerPerPartition;
use super::only_owners_commit::OnlyOwnersCommit;
use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

#[derive(Default)]
pub(super) struct KafkaMembersNeverOverlap {
    owners: OneOwnerPerPartition,
    commits: OnlyOwnersCommit,
}

impl Invariant for KafkaMembersNeverOverlap {
    fn name(&self) -> &'static str {
        "kafka_members_never_overlap"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let Observation::MixedGroup(observed) = &event.observation else { return Ok(()) };
        let event = Event { observation: Observation::Group(observed.clone()), ..*event };
        self.owners.observe(&event, facts)?;
        self.commits.observe(&event, facts)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::KafkaMembersNeverOverlap as This;
    use crate::history::{Event, Observation};

    fn mixed(mut event: Event) -> Event {
        if let Observation::Group(observed) = &event.observation {
            event.observation = Observation::MixedGroup(observed.clone());
        }
        event
    }

    #[test]
    fn finds_two_readers_and_stale_commits() {
        bad::<This>([assigned(0, 10, 1), assigned(20, 30, 2)].map(mixed));
        good::<This>([assigned(0, 10, 1), mixed(assigned(20, 30, 2))]);
        let stale = |applied| {
            [assigned(0, 10, 1), assigned(110, 120, 2), commit_sent(130, 1, 5, 10), commit_ended(140, 5, applied)]
        };
        good::<This>(stale(false).map(mixed));
        bad::<This>(stale(true).map(mixed));
    }
}
