//! Fetches a connection's invalidations from every partition, and writes them between replies.
//!
//! After any failure, the client is flushed twice: at once, since a leader may be taking writes, and when that leader knows
//! the tracker again, since reads were not tracked meanwhile.

use bytes::Bytes;
use lockgate_tasks::{Backoff, body};
use lockgate_wire::cache::MAX_WAIT_MS;
use lockgate_wire::proto::{Listen, ListenOk, Tracking};
use lockgate_wire::{Error, ErrorKind, MonoTime};

use super::{CHANNEL, is_subscribed};
use crate::io::{Io, Shared};
use crate::keyspace::Topic;
use crate::pubsub::subscriber::{Lane, Poll};

/// A poll without a response by then has met a silent leader or link.
const SILENCE_MS: u64 = MAX_WAIT_MS as u64 + 2_000;
/// If invalidations wait this long for a slow command's reply, the client is flushed meanwhile.
const HELD_MS: u64 = 1_000;

pub(super) struct Feed {
    pub(super) topic: Topic,
    options: Tracking,
    /// By partition.
    pub(super) lanes: Vec<Lane>,
    /// When the client is flushed, unless the waiting responses can be written.
    held_until: Option<MonoTime>,
    pub(super) is_redirect_broken: bool,
}

impl Feed {
    /// Returns once every leader knows the tracker. It replaces an earlier one, whose client is flushed.
    pub(super) async fn start(io: &Shared, topic: Topic, options: Tracking) -> Result<(), Error> {
        let options = Tracking { client_id: io.with(|io| io.tracker.client_id), ..options };
        if io.with(|io| {
            io.tracker.feed.as_ref().is_some_and(|feed| feed.topic.id == topic.id && feed.options == options)
        }) {
            return Ok(());
        }
        let (id, now, is_replacement) = io.with(|io| (io.subscriber_id, io.now.mono, io.tracker.feed.take().is_some()));
        let mut feed = Self { topic, options, lanes: Vec::new(), held_until: None, is_redirect_broken: false };
        for partition in 0..topic.partitions {
            let tracking = Some(feed.options.clone().into());
            let started =
                io.call::<ListenOk>(Listen { tracking, ..Lane::default().request(id, topic.id, partition) }).await;
            if is_replacement && let Err(error) = &started {
                io.with(|io| disconnect(io, error));
            }
            // Without a position it starts once more, as after a failure.
            feed.lanes.push(Lane {
                position: (!is_replacement).then_some(started?.end),
                poll: Poll::Due(now),
                ..Lane::default()
            });
        }
        io.with(|io| io.tracker.feed = Some(feed.into()));
        Ok(())
    }

    /// `None`: all keys.
    fn write(&mut self, io: &mut Io, keys: Option<&[Bytes]>) {
        let target = self.options.redirect.filter(|client| *client != self.options.client_id && !is_subscribed(io));
        if let Some(client) = target {
            // Leaders send the keys here only if they do not know the target.
            self.is_redirect_broken |= keys.is_some();
            if keys.is_some() && io.replies.is_resp3 {
                io.replies.push(2);
                io.replies.bulk("tracking-redir-broken");
                io.replies.integer(client.cast_signed());
            }
            return;
        }
        let header: &[&[u8]] = match io.replies.is_resp3 {
            true => &[b"invalidate"],
            false if is_subscribed(io) => &[b"message", CHANNEL],
            false => return,
        };
        io.replies.push(header.len() + 1);
        header.iter().for_each(|part| io.replies.bulk(part));
        if let Some(keys) = keys { io.replies.strings(keys) } else { io.replies.null() }
    }

    /// Returns when to poll again.
    fn responded(
        &mut self,
        io: &mut Io,
        lane: &mut Lane,
        response: Result<ListenOk, Error>,
    ) -> Result<MonoTime, Error> {
        if lane.position.take().is_some() != response.is_ok() {
            self.write(io, None);
        }
        match response {
            Ok(ListenOk { invalidated, end, .. }) => {
                // Redis sends several keys in one message only for prefixes.
                let size = if self.options.prefixes.is_empty() { 1 } else { usize::MAX };
                invalidated.chunks(size).for_each(|keys| self.write(io, Some(keys)));
                (lane.position, lane.backoff) = (Some(end), Backoff::default());
                // A leader that is stopping ends every poll at once.
                Ok(io.now.mono.plus_ms(invalidated.is_empty().into()))
            }
            Err(error) if error.kind == ErrorKind::VersionMismatch => Ok(io.now.mono),
            Err(error) => io.retry_at(&mut lane.backoff, &error).ok_or(error),
        }
    }

    fn advance(&mut self, io: &mut Io) -> Result<(), Error> {
        let (now, mut lanes) = (io.now.mono, std::mem::take(&mut self.lanes));
        let may_write = !io.is_within_reply && (!io.tracker.is_reading || io.is_blocked);
        for (partition, lane) in (0..).zip(&mut lanes) {
            lane.poll = match std::mem::take(&mut lane.poll) {
                Poll::Responded(outcome) if may_write => Poll::Due(self.responded(io, lane, body(outcome))?),
                other => other,
            };
            if lane.is_due(io) {
                let options = lane.position.is_none().then(|| Tracking { has_missed: true, ..self.options.clone() });
                let request = Listen {
                    tracking: Some(options.unwrap_or_default().into()),
                    ..lane.request(io.subscriber_id, self.topic.id, partition)
                };
                lane.poll = Poll::Sent { id: io.send(request), at: now };
            }
            if matches!(lane.poll, Poll::Sent { at, .. } if io.clock.has_reached(at.plus_ms(SILENCE_MS))) {
                return Err(Error::new(ErrorKind::LeaderUnknown, "the leader does not respond"));
            }
        }
        let is_held = lanes.iter().any(|lane| matches!(lane.poll, Poll::Responded(_)));
        (self.lanes, self.held_until) = (lanes, self.held_until.or(Some(now.plus_ms(HELD_MS))).filter(|_| is_held));
        if !io.is_within_reply && self.held_until.take_if(|at| io.clock.has_reached(*at)).is_some() {
            self.write(io, None);
        }
        Ok(())
    }
}

fn disconnect(io: &mut Io, error: &Error) {
    io.failure = Some(format!("it may have missed invalidations: {}", error.message));
}

/// Advances the connection's feed, if it has one.
pub(crate) fn advance(io: &mut Io) {
    let Some(mut feed) = io.tracker.feed.take_if(|_| !io.is_going_away) else { return };
    match feed.advance(io) {
        Ok(()) => io.tracker.feed = Some(feed),
        Err(error) => {
            // The connection stays open until a pop has its result, and the client must not use its copies meanwhile.
            if io.removals.get() > 0 && !io.is_within_reply {
                feed.write(io, None);
            }
            disconnect(io, &error);
        }
    }
}

/// Ends the feed, with its polls and its keys on the leaders.
pub(crate) fn close(io: &mut Io) {
    let Some(feed) = io.tracker.feed.take().filter(|_| !io.is_going_away) else { return };
    for partition in 0..feed.topic.partitions {
        let tracking = Some(Tracking { ends: true, ..feed.options.clone() }.into());
        io.send(Listen { tracking, ..Lane::default().request(io.subscriber_id, feed.topic.id, partition) });
    }
}
