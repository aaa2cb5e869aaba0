//! Owns a few topic names. It creates, alters, deletes and recreates the topics, and reads them back. In a cluster,
//! observers read them on every node. A lagging node may return an old state, but may report a topic as missing only if
//! it is.

use std::collections::BTreeMap;

use lockgate_engine::ClusterView;
use lockgate_wire::{Error, ErrorKind, Frame, TopicId, proto};

use super::Role;
use super::board::Part;
use super::client::{Io, Phase};
use super::topic_creator::{full_name, is_transient, record_description};
use crate::history::{Observation, OperationNo, TopicEvent, TopicState};
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The maximum number of names.
const NAMES_MAX: u64 = 3;

#[derive(Clone, Copy, Debug)]
enum Request {
    Create { name: usize, operation: OperationNo },
    Alter { name: usize, operation: OperationNo, at: Time },
    Delete { name: usize, operation: OperationNo, at: Time },
    Describe { name: usize, at: Time, is_current: bool },
    List { at: Time },
}

pub(super) struct TopicKeeper {
    names: Vec<String>,
    is_read_only: bool,
    in_flight: Option<Request>,
    pace: Time,
}

impl TopicKeeper {
    pub(super) fn new(rng: &mut Rng) -> Self {
        let names = names(rng.within(1..=NAMES_MAX));
        Self { names, is_read_only: false, in_flight: None, pace: rng.magnitude(SECOND / 2..=8 * SECOND) }
    }

    /// A read-only observer.
    pub(super) fn observer() -> Self {
        Self { names: names(NAMES_MAX), is_read_only: true, in_flight: None, pace: SECOND }
    }

    fn sent(&self, io: &mut Io<'_>, name: usize, to: TopicState) -> OperationNo {
        let operation = io.board.new_operation();
        io.record(Observation::Topic {
            name: full_name(&self.names[name]),
            observation: TopicEvent::Sent { operation, to },
        });
        operation
    }

    fn send_request(&mut self, io: &mut Io<'_>) {
        let name = io.rng.below(self.names.len() as u64) as usize;
        let text = self.names[name].clone();
        let max_batch_bytes = 1024 * io.rng.within(1..=8) as u32;
        let settings = BTreeMap::from([("max_batch_bytes".to_owned(), max_batch_bytes.to_string())]);
        let to = TopicState::Present { max_batch_bytes };
        // A topic that an observer reads may be deleted before the response arrives.
        let is_current = io.is_current(Part::Topics) && !self.is_read_only;
        self.in_flight = Some(match io.rng.within(if self.is_read_only { 6..=9 } else { 0..=9 }) {
            0..=2 => {
                let operation = self.sent(io, name, to);
                let partitions = io.rng.within(1..=5) as u32;
                let kind = proto::TopicKind::Stream as i32;
                let replication_factor = io.board.replicas_of(&full_name(&text));
                io.request(&proto::CreateTopic {
                    name: text,
                    kind,
                    partitions,
                    replication_factor,
                    settings,
                    ..Default::default()
                });
                Request::Create { name, operation }
            }
            3 | 4 => {
                let operation = self.sent(io, name, to);
                io.request(&proto::AlterTopic { name: text, set: settings, if_version: None });
                Request::Alter { name, operation, at: io.now }
            }
            5 => {
                let operation = self.sent(io, name, TopicState::Absent);
                io.request(&proto::DeleteTopic { name: text });
                Request::Delete { name, operation, at: io.now }
            }
            9 if is_current => {
                io.request(&proto::ListTopics { after: String::new(), limit: 0 });
                Request::List { at: io.now }
            }
            _ => {
                io.request(&proto::DescribeTopic { name: text });
                Request::Describe { name, at: io.now, is_current }
            }
        });
    }

    fn done(&self, io: &mut Io<'_>, name: usize, operation: OperationNo, topic: Option<TopicId>) {
        io.catalog_changed(Part::Topics);
        io.record(Observation::Topic {
            name: full_name(&self.names[name]),
            observation: TopicEvent::Done { operation, topic },
        });
    }

    /// Handles a rejected change. Valid reasons are that the topic exists or is missing, or a transient error.
    fn refused(&self, io: &mut Io<'_>, name: usize, operation: OperationNo, error: &Error) {
        let text = full_name(&self.names[name]);
        if error.advice() != proto::Advice::Unknown {
            io.record(Observation::Topic { name: text.clone(), observation: TopicEvent::Refused { operation } });
        }
        if !is_transient(error)
            && !io.lacks_capacity(error)
            && !matches!(error.kind, ErrorKind::TopicExists | ErrorKind::TopicNotFound)
        {
            io.unexpected(format!("a change of topic {text} was refused: {error}"));
        }
    }

    /// Records that a request sent at `sent_at` found no such topic.
    fn record_absent(&self, io: &mut Io<'_>, name: usize, sent_at: Time) {
        let observation = TopicEvent::Seen { sent_at, state: TopicState::Absent, topic: None };
        io.record(Observation::Topic { name: full_name(&self.names[name]), observation });
    }

    fn listed(&self, io: &mut Io<'_>, sent_at: Time, response: &proto::ListTopicsOk) {
        let topics = &response.topics;
        if response.more || !topics.is_sorted_by(|a, b| a.name < b.name) {
            io.unexpected(format!("a short topic list is unsorted or incomplete: {response:?}"));
        }
        for name in self.names.iter().map(|name| full_name(name)) {
            if topics.iter().all(|topic| topic.name != name) {
                io.record(Observation::Topic {
                    name,
                    observation: TopicEvent::Seen { sent_at, state: TopicState::Absent, topic: None },
                });
            }
        }
        let missing: Vec<_> =
            io.board.topics.iter().filter(|topic| topics.iter().all(|t| t.topic_id != topic.id.0)).cloned().collect();
        if !missing.is_empty() {
            io.unexpected(format!("the list of topics lacks {missing:?}"));
        }
    }
}

/// The state of the transient topics in this catalog.
pub(super) fn topics_in(view: &ClusterView, now: Time) -> impl Iterator<Item = Observation> {
    transient_topics().map(move |name| {
        let topic = view.topic_by_name(&name);
        let largest = topic.map(|topic| topic.config.max_batch_bytes as u32);
        let state = largest.map_or(TopicState::Absent, |max_batch_bytes| TopicState::Present { max_batch_bytes });
        let observation = TopicEvent::Seen { sent_at: now, state, topic: topic.map(|topic| topic.id) };
        Observation::Topic { name, observation }
    })
}

/// The full names of all transient topics.
pub fn transient_topics() -> impl Iterator<Item = String> {
    names(NAMES_MAX).into_iter().map(|name| full_name(&name))
}

fn names(count: u64) -> Vec<String> {
    (0..count).map(|number| format!("passing-{number}")).collect()
}

impl Role for TopicKeeper {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(self.pace / 50..=2 * self.pace);
        if self.in_flight.is_none() && !io.board.topics.is_empty() && io.phase == Phase::Chaos {
            self.send_request(io);
        }
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.take(), response) {
            (None, _) => {}
            (Some(Request::Create { name, operation }), Ok(frame)) => {
                let topic = frame.message::<proto::CreateTopicOk>().unwrap_or_default().topic_id;
                self.done(io, name, operation, Some(TopicId(topic)));
            }
            (Some(Request::Alter { name, operation, .. } | Request::Delete { name, operation, .. }), Ok(_)) => {
                self.done(io, name, operation, None)
            }
            (Some(Request::Create { name, operation }), Err(error)) => self.refused(io, name, operation, &error),
            (Some(Request::Alter { name, operation, at } | Request::Delete { name, operation, at }), Err(error)) => {
                self.refused(io, name, operation, &error);
                if error.kind == ErrorKind::TopicNotFound {
                    self.record_absent(io, name, at);
                }
            }
            // The state may be stale.
            (Some(Request::Describe { is_current: false, .. }), Ok(_)) => {}
            (Some(Request::Describe { at, .. }), Ok(frame)) => match frame.message() {
                Ok(response) => record_description(io, at, &response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(Request::Describe { name, at, .. }), Err(error)) if error.kind == ErrorKind::TopicNotFound => {
                self.record_absent(io, name, at);
            }
            (Some(Request::List { at }), Ok(frame)) => match frame.message() {
                Ok(response) => self.listed(io, at, &response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(_), Err(error)) if is_transient(&error) => {}
            (Some(_), Err(error)) => io.unexpected(format!("a query about topics was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.as_ref().map(|pending| format!("{pending:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Event, Incarnation};
    use crate::invariants::Checker;

    #[test]
    fn a_catalog_that_has_lost_a_topic_is_found() {
        let empty = ClusterView::default();
        let run = |made: &[TopicEvent]| {
            let made = made.iter().map(|observation| Observation::Topic {
                name: full_name("passing-1"),
                observation: observation.clone(),
            });
            let events = made
                .map(|observation| (1, observation))
                .chain(topics_in(&empty, 2).map(|observation| (2, observation)));
            let mut checker = Checker::default();
            events.for_each(|(at, observation)| {
                checker.observe(&Event { at, client: 1, incarnation: Incarnation::default(), observation })
            });
            checker.violation().map(|found| found.invariant)
        };
        let sent = TopicEvent::Sent { operation: 1, to: TopicState::Present { max_batch_bytes: 1024 } };
        let done = TopicEvent::Done { operation: 1, topic: Some(TopicId(7)) };
        let made = [sent, done];
        assert_eq!(run(&made[..1]), None);
        assert_eq!(run(&made), Some("topic_operations_persist"));
    }
}
