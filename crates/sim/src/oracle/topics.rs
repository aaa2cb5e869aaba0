//! Owns a few topic names: makes the topics, changes a setting, deletes them, makes them again, and looks at what is there. In a cluster
//! others look at every node: one that is behind may show what there was, and says that there is no such topic only if there is none.

use std::collections::BTreeMap;

use lockgate_engine::ClusterView;
use lockgate_wire::{Error, ErrorKind, Frame, TopicId, proto};

use super::Role;
use super::board::Part;
use super::client::{Io, Phase};
use super::founder::{full_name, passes, see_described};
use crate::history::{OperationNo, TopicEvent, TopicState, What};
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// Names that there are at most.
const NAMES_MAX: u64 = 3;

#[derive(Clone, Copy, Debug)]
enum Asked {
    Create { name: usize, operation: OperationNo },
    Alter { name: usize, operation: OperationNo, at: Time },
    Delete { name: usize, operation: OperationNo, at: Time },
    Describe { name: usize, at: Time, is_current: bool },
    List { at: Time },
}

pub(super) struct TopicKeeper {
    names: Vec<String>,
    only_looks: bool,
    asked: Option<Asked>,
    pace: Time,
}

impl TopicKeeper {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let names = names(rng.within(1..=NAMES_MAX));
        Self { names, only_looks: false, asked: None, pace: rng.magnitude(SECOND / 2..=8 * SECOND) }
    }

    /// One that changes nothing.
    pub(super) fn onlooker() -> Self {
        Self { names: names(NAMES_MAX), only_looks: true, asked: None, pace: SECOND }
    }

    fn sent(&self, io: &mut Io<'_>, name: usize, to: TopicState) -> OperationNo {
        let operation = io.board.new_operation();
        io.saw(What::Topic { name: full_name(&self.names[name]), what: TopicEvent::Sent { operation, to } });
        operation
    }

    fn ask(&mut self, io: &mut Io<'_>) {
        let name = io.rng.below(self.names.len() as u64) as usize;
        let text = self.names[name].clone();
        let max_batch_bytes = 1024 * io.rng.within(1..=8) as u32;
        let settings = BTreeMap::from([("max_batch_bytes".to_owned(), max_batch_bytes.to_string())]);
        let to = TopicState::Present { max_batch_bytes };
        // What an onlooker is shown may be gone before it hears of it.
        let is_current = io.is_current(Part::Topics) && !self.only_looks;
        self.asked = Some(match io.rng.within(if self.only_looks { 6..=9 } else { 0..=9 }) {
            0..=2 => {
                let operation = self.sent(io, name, to);
                let partitions = io.rng.within(1..=5) as u32;
                let kind = proto::TopicKind::Stream as i32;
                let replication_factor = io.board.replicas_of(&full_name(&text));
                io.ask(&proto::CreateTopic { name: text, kind, partitions, replication_factor, settings });
                Asked::Create { name, operation }
            }
            3 | 4 => {
                let operation = self.sent(io, name, to);
                io.ask(&proto::AlterTopic { name: text, set: settings, if_version: None });
                Asked::Alter { name, operation, at: io.now }
            }
            5 => {
                let operation = self.sent(io, name, TopicState::Absent);
                io.ask(&proto::DeleteTopic { name: text });
                Asked::Delete { name, operation, at: io.now }
            }
            9 if is_current => {
                io.ask(&proto::ListTopics { after: String::new(), limit: 0 });
                Asked::List { at: io.now }
            }
            _ => {
                io.ask(&proto::DescribeTopic { name: text });
                Asked::Describe { name, at: io.now, is_current }
            }
        });
    }

    fn done(&self, io: &mut Io<'_>, name: usize, operation: OperationNo, topic: Option<TopicId>) {
        io.catalog_changed(Part::Topics);
        io.saw(What::Topic { name: full_name(&self.names[name]), what: TopicEvent::Done { operation, topic } });
    }

    /// A change was refused, rightly if the topic is there or is not, or the broker is in trouble.
    fn refused(&self, io: &mut Io<'_>, name: usize, operation: OperationNo, error: &Error) {
        let text = full_name(&self.names[name]);
        if error.advice() != proto::Advice::Unknown {
            io.saw(What::Topic { name: text.clone(), what: TopicEvent::Refused { operation } });
        }
        if !passes(error)
            && !io.lacks_capacity(error)
            && !matches!(error.kind, ErrorKind::TopicExists | ErrorKind::TopicNotFound)
        {
            io.unexpected(format!("a change of topic {text} was refused: {error}"));
        }
    }

    /// There is no such topic, by whoever was asked then.
    fn saw_none(&self, io: &mut Io<'_>, name: usize, asked: Time) {
        let what = TopicEvent::Seen { asked, state: TopicState::Absent, topic: None };
        io.saw(What::Topic { name: full_name(&self.names[name]), what });
    }

    fn listed(&self, io: &mut Io<'_>, asked: Time, answer: &proto::ListTopicsOk) {
        let topics = &answer.topics;
        if answer.more || !topics.is_sorted_by(|a, b| a.name < b.name) {
            io.unexpected(format!("a list of few topics, in no order or with more to come: {answer:?}"));
        }
        for name in self.names.iter().map(|name| full_name(name)) {
            if topics.iter().all(|topic| topic.name != name) {
                io.saw(What::Topic { name, what: TopicEvent::Seen { asked, state: TopicState::Absent, topic: None } });
            }
        }
        let missing: Vec<_> =
            io.board.topics.iter().filter(|topic| topics.iter().all(|t| t.topic_id != topic.id.0)).cloned().collect();
        if !missing.is_empty() {
            io.unexpected(format!("the list of topics lacks {missing:?}"));
        }
    }
}

/// What a catalog says now of the names that are changed.
pub(super) fn topics_in(view: &ClusterView, now: Time) -> impl Iterator<Item = What> {
    passing_topics().map(move |name| {
        let topic = view.topic_by_name(&name);
        let largest = topic.map(|topic| topic.config.max_batch_bytes as u32);
        let state = largest.map_or(TopicState::Absent, |max_batch_bytes| TopicState::Present { max_batch_bytes });
        let what = TopicEvent::Seen { asked: now, state, topic: topic.map(|topic| topic.id) };
        What::Topic { name, what }
    })
}

/// The full names of all topics that come and go.
pub fn passing_topics() -> impl Iterator<Item = String> {
    names(NAMES_MAX).into_iter().map(|name| full_name(&name))
}

fn names(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("passing-{number}")).collect()
}

impl Role for TopicKeeper {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(self.pace / 50..=2 * self.pace);
        if self.asked.is_none() && !io.board.topics.is_empty() && io.phase == Phase::Stir {
            self.ask(io);
        }
    }

    fn answered(&mut self, io: &mut Io<'_>, _request: u64, answer: Result<Frame, Error>) {
        match (self.asked.take(), answer) {
            (None, _) => {}
            (Some(Asked::Create { name, operation }), Ok(frame)) => {
                let topic = frame.message::<proto::CreateTopicOk>().unwrap_or_default().topic_id;
                self.done(io, name, operation, Some(TopicId(topic)));
            }
            (Some(Asked::Alter { name, operation, .. } | Asked::Delete { name, operation, .. }), Ok(_)) => {
                self.done(io, name, operation, None)
            }
            (Some(Asked::Create { name, operation }), Err(error)) => self.refused(io, name, operation, &error),
            (Some(Asked::Alter { name, operation, at } | Asked::Delete { name, operation, at }), Err(error)) => {
                self.refused(io, name, operation, &error);
                if error.kind == ErrorKind::TopicNotFound {
                    self.saw_none(io, name, at);
                }
            }
            // It may have been like that before.
            (Some(Asked::Describe { is_current: false, .. }), Ok(_)) => {}
            (Some(Asked::Describe { at, .. }), Ok(frame)) => match frame.message() {
                Ok(answer) => see_described(io, at, &answer),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(Asked::Describe { name, at, .. }), Err(error)) if error.kind == ErrorKind::TopicNotFound => {
                self.saw_none(io, name, at);
            }
            (Some(Asked::List { at }), Ok(frame)) => match frame.message() {
                Ok(answer) => self.listed(io, at, &answer),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(_), Err(error)) if passes(&error) => {}
            (Some(_), Err(error)) => io.unexpected(format!("a question about topics was refused: {error}")),
        }
    }

    fn lost(&mut self, _io: &mut Io<'_>) {
        self.asked = None;
    }

    fn waits_for(&self) -> Option<String> {
        self.asked.as_ref().map(|asked| format!("{asked:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Event, Life};
    use crate::invariants::Judge;

    #[test]
    fn a_catalog_that_has_lost_a_topic_is_found() {
        let empty = ClusterView::default();
        let run = |made: &[TopicEvent]| {
            let made = made.iter().map(|what| What::Topic { name: full_name("passing-1"), what: what.clone() });
            let events = made.map(|what| (1, what)).chain(topics_in(&empty, 2).map(|what| (2, what)));
            let mut judge = Judge::default();
            events.for_each(|(at, what)| judge.observe(&Event { at, client: 1, life: Life::default(), what }));
            judge.violation().map(|found| found.invariant)
        };
        let sent = TopicEvent::Sent { operation: 1, to: TopicState::Present { max_batch_bytes: 1024 } };
        let done = TopicEvent::Done { operation: 1, topic: Some(TopicId(7)) };
        let made = [sent, done];
        assert_eq!(run(&made[..1]), None);
        assert_eq!(run(&made), Some("topic_operations_persist"));
    }
}
