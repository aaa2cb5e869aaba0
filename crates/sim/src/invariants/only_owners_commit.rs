//! A commit is never applied if another member has owned its partition since the epoch that the commit names.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, GroupEvent, Instance, Observation};
use crate::time::Time;

#[derive(Default)]
pub(super) struct OnlyOwnersCommit {
    /// By partition: a time at or after which each instance has owned it.
    owned_at: BTreeMap<u32, BTreeMap<Instance, Time>>,
    /// The commits that must fail, each with the member that has owned its partition.
    fenced: BTreeMap<u64, Instance>,
}

impl Invariant for OnlyOwnersCommit {
    fn name(&self) -> &'static str {
        "only_owners_commit"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Group(group) = &event.observation else { return Ok(()) };
        match *group {
            GroupEvent::Assigned { instance, ref partitions, sent_at, .. } => {
                for partition in partitions {
                    self.owned_at.entry(*partition).or_default().insert(instance, sent_at);
                }
            }
            GroupEvent::CommitSent { instance, partition, offset, epoch_seen_at } => {
                let mut owners = self.owned_at.get(&partition).into_iter().flatten();
                let other = owners.find(|(other, at)| **other != instance && **at > epoch_seen_at);
                self.fenced.extend(other.map(|(other, _)| (offset, *other)));
            }
            GroupEvent::CommitEnded { offset, applied: true } | GroupEvent::OffsetSeen { offset: Some(offset), .. } => {
                if let Some(owner) = self.fenced.get(&offset) {
                    return Err(format!("commit {offset} was applied although {owner} had taken over its partition"));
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
    use super::OnlyOwnersCommit as This;

    #[test]
    fn a_commit_from_before_another_members_ownership_is_rejected() {
        let stale = |outcome| [assigned(0, 10, 1), assigned(20, 30, 2), commit_sent(40, 1, 5, 10), outcome];
        good::<This>(stale(commit_ended(50, 5, false)));
        bad::<This>(stale(commit_ended(50, 5, true)));
        bad::<This>(stale(offset_seen(50, Some(5))));
        good::<This>([assigned(20, 30, 2), commit_sent(40, 1, 5, 35), commit_ended(50, 5, true)]);
        good::<This>([commit_sent(15, 1, 5, 10), assigned(20, 30, 2), commit_ended(50, 5, true)]);
    }
}
