//! What a session shares with the connection that polls it: input, replies, native calls and time.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use bytes::Bytes;
use lockgate_wire::error::Advice;
use lockgate_wire::op::Body;
use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{Error, ErrorKind, MonoTime, Now};

use crate::errors::Reporter;
use crate::parser::Parser;
use crate::pubsub::subscriber::Subscriber;
use crate::reply::{Failure, Replies, is_connection_limit};
use crate::throttle::Throttle;

/// How long a request is retried, from its first failure. It covers an election and the detection of a dead node.
const RETRY_FOR_MS: u64 = 10_000;
const MAX_PAUSE_MS: u64 = 100;
/// Unread replies, as a multiple of the command limit, at which commands wait: 64 MiB by default. Many clients send a
/// whole pipeline before they read, so as many bytes of commands are then buffered.
const UNSENT_FACTOR: usize = 8;

/// What the client has sent next.
pub(crate) enum Input {
    Command(Vec<Bytes>),
    Violation(String),
    End,
}

pub(crate) struct Io {
    pub(crate) now: Now,
    /// The earliest time that the session waits for.
    pub(crate) wake_at: Option<MonoTime>,
    pub(crate) parser: Parser,
    /// The largest command that the engine allows at the moment.
    pub(crate) limit: usize,
    /// The session waits for more bytes.
    pub(crate) is_starved: bool,
    pub(crate) has_input_ended: bool,
    /// A blocking pop waits for an element.
    pub(crate) is_blocked: bool,
    /// The broker is shutting down.
    pub(crate) is_going_away: bool,
    pub(crate) replies: Replies,
    /// Bytes that the connection has taken from `replies` and the kernel has not accepted yet.
    pub(crate) unsent_bytes: usize,
    /// The connection's share of the broker's memory for replies.
    pub(crate) allowance: usize,
    pub(crate) requests: VecDeque<(u64, Request)>,
    pub(crate) responses: Vec<(u64, Outcome)>,
    pub(crate) throttle: Throttle,
    pub(crate) subscriber: Option<Box<Subscriber>>,
    /// A reply is written in part, so no message may follow.
    pub(crate) is_within_reply: bool,
    /// Why the connection has to be closed, whatever the session is doing.
    pub(crate) failure: Option<String>,
    /// The client's address and the broker's.
    pub(crate) addresses: [String; 2],
    pub(crate) errors: Reporter,
    last_request_id: u64,
}

impl Io {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            now,
            wake_at: None,
            parser: Parser::default(),
            limit: 0,
            is_starved: false,
            has_input_ended: false,
            is_blocked: false,
            is_going_away: false,
            replies: Replies::default(),
            unsent_bytes: 0,
            allowance: usize::MAX,
            requests: VecDeque::new(),
            responses: Vec::new(),
            throttle: Throttle::default(),
            subscriber: None,
            is_within_reply: false,
            failure: None,
            addresses: Default::default(),
            errors: Reporter::default(),
            last_request_id: 0,
        }
    }

    /// Replies to a command with an error, and counts it.
    pub(crate) fn fail(&mut self, command: &[u8], failure: &Failure) {
        self.errors.record(command, failure.0.as_bytes(), &self.addresses[0], self.now);
        self.replies.error(failure);
    }

    /// Counts a command's encoded reply if it is an error.
    pub(crate) fn count_error(&self, command: &[u8], reply: &[u8]) {
        if let [b'-', text @ ..] = reply {
            self.errors.record(command, text.trim_ascii_end(), &self.addresses[0], self.now);
        }
    }

    /// Passes on the reply that a leader has encoded.
    pub(crate) fn relay(&mut self, command: &[u8], reply: &[u8]) {
        self.count_error(command, reply);
        self.replies.bytes.extend_from_slice(reply);
    }

    pub(crate) fn may_reply(&self) -> bool {
        self.unsent_bytes + self.replies.bytes.len() < self.max_backlog().min(self.allowance)
    }

    pub(crate) fn max_backlog(&self) -> usize {
        UNSENT_FACTOR * self.limit
    }

    /// Whether both the unread replies and the commands behind them are at their limit.
    pub(crate) fn is_jammed(&self) -> bool {
        !self.may_reply() && self.parser.buffered_bytes() >= self.max_backlog()
    }

    /// During a shutdown no further command starts, so a client can send it again elsewhere.
    pub(crate) fn next_input(&mut self) -> Option<Input> {
        if self.is_going_away || self.failure.is_some() {
            return Some(Input::End);
        }
        if self.is_starved || !self.may_reply() {
            return None;
        }
        self.throttle.progressed(self.now.mono);
        match self.parser.next(self.limit) {
            Ok(Some(words)) => Some(Input::Command(words)),
            Err(why) => Some(Input::Violation(why)),
            Ok(None) if self.has_input_ended => Some(Input::End),
            Ok(None) => {
                self.is_starved = true;
                None
            }
        }
    }

    /// Queues a native request, and returns its id.
    pub(crate) fn send(&mut self, request: impl Into<Request>) -> u64 {
        self.last_request_id += 1;
        self.requests.push_back((self.last_request_id, self.throttle.stamp(self.now.mono, request.into())));
        self.last_request_id
    }

    /// Whether the time has come. If not, the session is polled again then.
    pub(crate) fn has_reached(&mut self, at: MonoTime) -> bool {
        if at > self.now.mono {
            self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
        }
        at <= self.now.mono
    }
}

pub(crate) fn body<A: Body>(outcome: Outcome) -> Result<A, Error> {
    Ok(outcome?.into_body()?.0)
}

/// The failures of one request.
#[derive(Default)]
pub(crate) struct Retries {
    first_failure: Option<MonoTime>,
}

impl Retries {
    /// When to try again. `None`: never. The caller must be able to repeat the request safely.
    pub(crate) fn next(&mut self, io: &Io, error: &Error) -> Option<MonoTime> {
        let now = io.now.mono;
        let failing_ms = now.ms_since(*self.first_failure.get_or_insert(now));
        let is_final = error.advice() == Advice::Terminal
            || error.kind == ErrorKind::ResultForgotten
            || is_connection_limit(error);
        (!is_final && !io.is_going_away && failing_ms < RETRY_FOR_MS)
            .then(|| now.plus_ms((failing_ms / 4).clamp(2, MAX_PAUSE_MS)))
    }
}

#[derive(Clone)]
pub(crate) struct Shared(pub(crate) Rc<RefCell<Io>>);

impl Shared {
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Io) -> T) -> T {
        act(&mut self.0.borrow_mut())
    }

    pub(crate) fn reply(&self, write: impl FnOnce(&mut Replies)) {
        self.with(|io| write(&mut io.replies));
    }

    /// Repeats a step after every event, until it has a result.
    pub(crate) async fn until<T>(&self, mut step: impl FnMut(&mut Io) -> Option<T>) -> T {
        poll_fn(|_| self.with(&mut step).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Sends a request once, while no other is awaited.
    pub(crate) async fn attempt<A: Body>(&self, request: impl Into<Request>) -> Result<A, Error> {
        let id = self.with(|io| io.send(request));
        body(self.until(|io| io.responses.drain(..).find(|(request_id, _)| *request_id == id)).await.1)
    }

    /// Sends requests together and once. Returns the successful responses that arrive by the deadline.
    pub(crate) async fn gather<A: Body>(&self, requests: Vec<impl Into<Request>>, deadline: MonoTime) -> Vec<A> {
        let (earlier, mut missing, mut bodies) = (self.with(|io| io.last_request_id), requests.len(), Vec::new());
        requests.into_iter().for_each(|request| _ = self.with(|io| io.send(request)));
        let collect = |io: &mut Io| {
            for (_, outcome) in io.responses.drain(..).filter(|(id, _)| *id > earlier) {
                missing -= 1;
                bodies.extend(body::<A>(outcome).ok());
            }
            (missing == 0 || io.has_reached(deadline))
                .then(|| io.requests.retain(|(_, request)| matches!(request, Request::Listen(_))))
        };
        self.until(collect).await;
        bodies
    }

    /// Makes a call with a writer. `request` gets the writer's `resent_after_ms`.
    pub(crate) async fn write<A: Body, R: Into<Request>>(
        &self,
        request: impl Fn(Option<u32>) -> R,
    ) -> Result<A, Error> {
        let (mut retries, first_sent, mut may_be_applied) = (Retries::default(), self.with(|io| io.now.mono), false);
        loop {
            let resent_after_ms = may_be_applied.then(|| self.with(|io| io.now.mono.ms_since(first_sent) as u32));
            let error = match self.attempt(request(resent_after_ms)).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            may_be_applied |= error.advice() == Advice::Unknown;
            match self.with(|io| retries.next(io, &error)) {
                Some(at) => self.until(|io| io.has_reached(at).then_some(())).await,
                None if may_be_applied => return Err(Error::new(ErrorKind::OutcomeUnknown, error.message)),
                None => return Err(error),
            }
        }
    }

    /// Makes a native call that is safe to repeat, while no other is in flight.
    pub(crate) async fn call<A: Body>(&self, request: impl Into<Request> + Clone) -> Result<A, Error> {
        let mut retries = Retries::default();
        loop {
            let outcome = self.attempt(request.clone()).await;
            match outcome.as_ref().err().and_then(|error| self.with(|io| retries.next(io, error))) {
                Some(at) => self.until(|io| io.has_reached(at).then_some(())).await,
                None => return outcome,
            }
        }
    }
}
