//! Fetches a connection's messages, whatever its session is doing, and writes them between replies.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_tasks::{Backoff, body};
use lockgate_wire::MonoTime;
use lockgate_wire::cache::MAX_WAIT_MS;
use lockgate_wire::channel::HUB_PARTITION;
use lockgate_wire::proto::{Channel, ChannelKind, Listen, ListenOk, ReceivedMessage};
use lockgate_wire::typed::Outcome;

use crate::io::Io;

/// No messages are fetched while this much is unsent. They wait on the leader, where all subscribers share them.
const UNSENT_BYTES: usize = 256 << 10;
/// A poll without a response by then has met a silent leader or link.
const SILENCE_MS: u64 = MAX_WAIT_MS as u64 + 25_000;

pub(crate) enum Poll {
    /// The session is changing the channels, and its request replaces the poll.
    Paused,
    Due(MonoTime),
    Sent {
        id: u64,
        at: MonoTime,
    },
    Responded(Outcome),
}

pub(crate) struct Subscriber {
    pub(super) topic_id: u64,
    /// Identifies it to the next leader.
    id: u64,
    /// The confirmed names, by kind.
    pub(super) channels: [BTreeSet<Bytes>; 3],
    /// How many messages have been written. `None` until the leader knows the subscriber.
    pub(super) position: Option<u64>,
    pub(super) poll: Poll,
    backoff: Backoff,
}

impl Subscriber {
    pub(super) fn new(topic_id: u64, id: u64) -> Self {
        Self {
            topic_id,
            id,
            channels: Default::default(),
            position: None,
            poll: Poll::Paused,
            backoff: Backoff::default(),
        }
    }

    pub(crate) fn count(&self, kind: ChannelKind) -> usize {
        self.channels[kind as usize].len()
    }

    pub(super) fn request(&self) -> Listen {
        Listen {
            topic_id: self.topic_id,
            partition: HUB_PARTITION,
            position: self.position,
            subscriber_id: self.id,
            ..Listen::default()
        }
    }

    /// Takes the response to its poll, and returns any other.
    pub(crate) fn take(&mut self, request_id: u64, outcome: Outcome) -> Option<Outcome> {
        if !matches!(self.poll, Poll::Sent { id, .. } if id == request_id) {
            return Some(outcome);
        }
        self.poll = Poll::Responded(outcome);
        None
    }

    /// The error is why the connection has to be closed.
    fn advance(&mut self, io: &mut Io) -> Result<(), String> {
        let now = io.now.mono;
        self.poll = match std::mem::replace(&mut self.poll, Poll::Paused) {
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
        let has_space = io.unsent_bytes + io.replies.bytes.len() < UNSENT_BYTES && io.may_reply();
        if matches!(self.poll, Poll::Due(at) if has_space && io.clock.has_reached(at)) {
            self.poll = Poll::Sent { id: io.send(self.request()), at: now };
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
    match subscriber.advance(io) {
        Ok(()) => io.subscriber = Some(subscriber),
        Err(why) => super::disconnect(io, &why),
    }
}

/// Drops the subscriber of a connection that is closing. The session and its channels would last as long as its poll,
/// so that is replaced by a change, which does not wait.
pub(crate) fn close(io: &mut Io) {
    let Some(subscriber) = io.subscriber.take() else { return };
    if matches!(subscriber.poll, Poll::Sent { .. }) && !io.is_going_away {
        io.send(Listen { remove: vec![Channel::default()], ..subscriber.request() });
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
