//! A partition's committed offset comes from a commit that was not rejected, and that no confirmed commit has replaced.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, GroupEvent, Observation};
use crate::time::Time;

#[derive(Default)]
pub(super) struct CommitsAreDurable {
    /// By offset.
    commits: BTreeMap<u64, Commit>,
}

struct Commit {
    partition: u32,
    sent_at: Time,
    confirmed_at: Option<Time>,
    is_rejected: bool,
    was_seen: bool,
}

impl CommitsAreDurable {
    fn seen(&mut self, partition: u32, offset: Option<u64>, queried_at: Time) -> Verdict {
        // A commit without a response can take effect at any later time.
        let applied_by = match offset.map(|offset| self.commits.get_mut(&offset)) {
            None => 0,
            Some(Some(commit)) if commit.partition == partition && !commit.is_rejected => {
                commit.was_seen = true;
                commit.confirmed_at.unwrap_or(Time::MAX)
            }
            Some(_) => return Err(format!("partition {partition} is at {offset:?}, which was not committed")),
        };
        let replaces = |commit: &Commit| {
            commit.partition == partition
                && commit.sent_at > applied_by
                && commit.confirmed_at.is_some_and(|at| at < queried_at)
        };
        match self.commits.iter().find(|(_, commit)| replaces(commit)) {
            Some((lost, _)) => Err(format!("partition {partition} is at {offset:?} after commit {lost} was confirmed")),
            None => Ok(()),
        }
    }
}

impl Invariant for CommitsAreDurable {
    fn name(&self) -> &'static str {
        "commits_are_durable"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Group(GroupEvent::CommitSent { partition, offset, .. }) => {
                let commit =
                    Commit { partition, sent_at: event.at, confirmed_at: None, is_rejected: false, was_seen: false };
                self.commits.insert(offset, commit);
            }
            Observation::Group(GroupEvent::CommitEnded { offset, applied }) => {
                let Some(commit) = self.commits.get_mut(&offset) else { return Ok(()) };
                (commit.confirmed_at, commit.is_rejected) = (applied.then_some(event.at), !applied);
                if commit.is_rejected && commit.was_seen {
                    return Err(format!("commit {offset} was applied and rejected"));
                }
            }
            Observation::Group(GroupEvent::OffsetSeen { partition, offset, sent_at }) => {
                return self.seen(partition, offset, sent_at);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::CommitsAreDurable as This;

    #[test]
    fn a_confirmed_commit_replaces_those_before_it() {
        let two = |seen| {
            [commit_sent(1, 1, 5, 0), commit_ended(2, 5, true), commit_sent(3, 1, 6, 0), commit_ended(5, 6, true), seen]
        };
        good::<This>(two(offset_seen(6, Some(6))));
        good::<This>(two(offset_seen(4, Some(5))));
        bad::<This>(two(offset_seen(6, Some(5))));
        bad::<This>(two(offset_seen(4, None)));
        bad::<This>(two(offset_seen(6, Some(7))));
    }

    #[test]
    fn an_unanswered_commit_may_appear_and_a_rejected_one_may_not() {
        good::<This>([commit_sent(1, 1, 5, 0), offset_seen(2, None), offset_seen(3, Some(5))]);
        bad::<This>([commit_sent(1, 1, 5, 0), commit_ended(2, 5, false), offset_seen(3, Some(5))]);
        bad::<This>([commit_sent(1, 1, 5, 0), offset_seen(2, Some(5)), commit_ended(3, 5, false)]);
    }
}
