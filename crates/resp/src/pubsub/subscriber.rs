//! Fetches a connection's messages, whatever its session is doing, and writes them between replies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_tasks::{Backoff, body};
use lockgate_wire::MonoTime;
use lockgate_wire::cache::MAX_WAIT_MS;
use lockgate_wire::proto::{Channel, ChannelKind, Listen, ListenOk, ReceivedMessage};
use lockgate_wire::typed::Outcome;

use super::upgrade;
use crate::io::Io;
use crate::keyspace::Topic;

/// No messages are fetched while this much is unsent. They wait on the leader, where all subscribers share them.
const UNSENT_BYTES: usize = 256 << 10;
/// A poll without a response by then has met a silent leader or link.
const SILENCE_MS: u64 = MAX_WAIT_MS as u64 + 25_000;

#[derive(Default)]
pub(crate) enum Poll {
    /// The session is changing the channels, and its request replaces the poll.
    #[default]
    Paused,
    Due(MonoTime),
    Sent {
        id: u64,
        at: MonoTime,
    },
    Responded(Outcome),
}

impl Poll {
    /// Takes the response to this poll, and returns any other.
    pub(crate) fn take(&mut self, request_id: u64, outcome: Outcome) -> Option<Outcome> {
        if !matches!(self, Self::Sent { id, .. } if *id == request_id) {
            return Some(outcome);
        }
        *self = Self::Responded(outcome);
        None
    }
}

/// What a connection fetches from one partition.
#[derive(Default)]
pub(crate) struct Lane {
    /// How many messages have been written. `None` until the leader knows the subscriber.
    pub(crate) position: Option<u64>,
    pub(crate) poll: Poll,
    pub(crate) backoff: Backoff,
}

pub(crate) struct Subscriber {
    pub(super) topic: Topic,
    /// The confirmed names, by kind.
    pub(super) channels: [BTreeSet<Bytes>; 3],
    /// By partition. Those after the first have only keyspace notifications.
    pub(super) lanes: BTreeMap<u32, Lane>,
    /// See [`upgrade`].
    pub(super) probe: Poll,
}

impl Subscriber {
    pub(super) fn new(topic: Topic) -> Self {
        Self { topic, channels: Default::default(), lanes: BTreeMap::new(), probe: Poll::Paused }
    }

    pub(crate) fn count(&self, kind: ChannelKind) -> usize {
        self.channels[kind as usize].len()
    }

    pub(crate) fn has_channel(&self, name: &[u8]) -> bool {
        self.channels[ChannelKind::Plain as usize].contains(name)
    }

    /// Takes the response to one of its polls, and returns any other.
    pub(crate) fn take(&mut self, request_id: u64, outcome: Outcome) -> Option<Outcome> {
        let outcome = self.probe.take(request_id, outcome)?;
        self.lanes.values_mut().try_fold(outcome, |outcome, lane| lane.poll.take(request_id, outcome))
    }
}

impl Lane {
    pub(crate) fn request(&self, subscriber_id: u64, topic_id: u64, partition: u32) -> Listen {
        Listen { topic_id, partition, position: self.position, subscriber_id, ..Listen::default() }
    }

    /// Whether its next poll is due, and the client takes its output.
    pub(crate) fn is_due(&self, io: &Io) -> bool {
        let has_space = io.unsent_bytes + io.replies.bytes.len() < UNSENT_BYTES && io.may_reply();
        matches!(self.poll, Poll::Due(at) if has_space && io.clock.has_reached(at))
    }

    /// The error is why the connection has to be closed.
    fn advance(&mut self, io: &mut Io, topic_id: u64, partition: u32) -> Result<(), String> {
        let now = io.now.mono;
        self.poll = match std::mem::take(&mut self.poll) {
            Poll::Responded(outcome) if !io.is_within_reply => match body(outcome) {
                Ok(ListenOk { messages, .. }) => {
                    messages.iter().for_each(|message| write(io, message));
                    self.position = self.position.map(|position| position + messages.len() as u64);
                    self.backoff = Backoff::default();
                    // A leader that is stopping ends every poll at once.
                    Poll::Due(now.plus_ms(messages.is_empty().into()))
                }
                Err(error) => Poll::Due(io.retry_at(&mut self.backoff, &error).ok_or(error.message)?),
            },
            other => other,
        };
        if self.is_due(io) {
            self.poll = Poll::Sent { id: io.send(self.request(io.subscriber_id, topic_id, partition)), at: now };
        }
        match self.poll {
            Poll::Sent { at, .. } if io.clock.has_reached(at.plus_ms(SILENCE_MS)) => {
                Err("the leader does not respond".into())
            }
            _ => Ok(()),
        }
    }
}

/// Advances the connection's subscriber, if it has one.
pub(crate) fn advance(io: &mut Io) {
    let Some(mut subscriber) = io.subscriber.take() else { return };
    let topic_id = subscriber.topic.id;
    let polled = subscriber.lanes.iter_mut().try_for_each(|(partition, lane)| lane.advance(io, topic_id, *partition));
    match polled.and_then(|()| upgrade::advance(&mut subscriber.probe, io, topic_id)) {
        Ok(()) => io.subscriber = Some(subscriber),
        Err(why) => super::disconnect(io, &why),
    }
}

/// Drops the subscriber of a connection that is closing. The session and its channels would last as long as its poll,
/// so that is replaced by a change, which does not wait.
pub(crate) fn close(io: &mut Io) {
    let Some(subscriber) = io.subscriber.take() else { return };
    for (&partition, lane) in &subscriber.lanes {
        if matches!(lane.poll, Poll::Sent { .. }) && !io.is_going_away {
            let request = lane.request(io.subscriber_id, subscriber.topic.id, partition);
            io.send(Listen { remove: vec![Channel::default()], ..request });
        }
    }
}

fn write(io: &mut Io, ReceivedMessage { message, pattern }: &ReceivedMessage) {
    let Some(message) = message else { return };
    let replies = &mut io.replies;
    replies.push(3 + usize::from(pattern.is_some()));
    replies.bytes.extend_from_slice(match pattern {
        Some(_) => b"$8\r\npmessage\r\n",
        None if message.is_sharded => b"$8\r\nsmessage\r\n",
        None => b"$7\r\nmessage\r\n",
    });
    pattern.iter().chain([&message.channel]).for_each(|part| replies.bulk(part));
    io.shared_bulk(&message.payload);
}
