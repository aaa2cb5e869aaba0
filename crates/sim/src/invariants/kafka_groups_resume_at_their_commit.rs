//! A Kafka group's offset is that of its last confirmed commit, of a later one, or of one with an unknown outcome.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{ClientNo, Event, Facts, KafkaEvent, Observation};
use crate::time::Time;

struct Commit {
    client: ClientNo,
    offset: i64,
    confirmed_at: Option<Time>,
}

/// The commits of each partition, in the order in which they were sent.
#[derive(Default)]
pub(super) struct KafkaGroupsResumeAtTheirCommit(BTreeMap<i32, Vec<Commit>>);

impl Invariant for KafkaGroupsResumeAtTheirCommit {
    fn name(&self) -> &'static str {
        "kafka_groups_resume_at_their_commit"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Kafka(partition, observation) = event.observation else { return Ok(()) };
        let commits = self.0.entry(partition).or_default();
        let own = commits.iter().rposition(|commit| commit.client == event.client).ok_or("no commit was sent");
        match observation {
            KafkaEvent::Committing(offset) => commits.push(Commit { client: event.client, offset, confirmed_at: None }),
            KafkaEvent::Committed => commits[own?].confirmed_at = Some(event.at),
            KafkaEvent::Fenced => _ = commits.remove(own?),
            KafkaEvent::Resumed { offset, sent_at } => {
                let was_confirmed = |commit: &&Commit| commit.confirmed_at.is_some_and(|at| at <= sent_at);
                let confirmed = commits.iter().rfind(was_confirmed).map_or(-1, |commit| commit.offset);
                if offset != confirmed && !commits.iter().any(|one| !was_confirmed(&one) && one.offset == offset) {
                    return Err(format!("partition {partition} resumes at {offset} after a commit of {confirmed}"));
                }
            }
            KafkaEvent::Acknowledged(..) | KafkaEvent::Consumed(..) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::KafkaEvent::{Committed, Committing, Fenced, Resumed};
    use super::KafkaGroupsResumeAtTheirCommit as This;
    use super::*;
    use crate::invariants::testing::{bad, good, plain};

    fn resumes(outcome: Option<KafkaEvent>, offset: i64) -> impl Iterator<Item = Event> {
        let commits = [Committing(3), Committed, Committing(5)].into_iter().chain(outcome);
        commits.chain([Resumed { offset, sent_at: Time::MAX }]).map(|event| plain(Observation::Kafka(0, event)))
    }

    #[test]
    fn finds_lost_and_fenced_commits() {
        good::<This>(resumes(None, 3));
        good::<This>(resumes(None, 5));
        bad::<This>(resumes(None, -1));
        bad::<This>(resumes(Some(Committed), 3));
        bad::<This>(resumes(Some(Fenced), 5));
    }

    #[test]
    fn finds_a_lost_negative_offset() {
        let resets = |offset| {
            [Committing(3), Committed, Committing(-2), Committed, Resumed { offset, sent_at: Time::MAX }]
                .map(|event| plain(Observation::Kafka(0, event)))
        };
        good::<This>(resets(-2));
        for offset in [-1, 0, 3] {
            bad::<This>(resets(offset));
        }
    }
}
