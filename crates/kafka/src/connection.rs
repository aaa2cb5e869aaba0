//! One Kafka connection: runs its requests, and keeps their responses in order.
//!
//! Produce requests overlap once they have queued their batches. Every other request runs alone, as in Kafka.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Poll, Waker};

use bytes::Bytes;
use lockgate_wire::typed::{Outcome, Push, Response};
use lockgate_wire::{ErrorKind, MonoTime, OutFrame};

use crate::context::{Context, Cx};
use crate::errors::{Fatal, Result};
use crate::{Environment, ToEngine, api};

/// Produce requests in flight.
const MAX_PIPELINED: usize = 64;
/// No further request starts while this much waits to be written.
const MAX_UNSENT_BYTES: usize = 1 << 20;
/// Records that long polls have returned before the client asks for them. More are discarded, and fetched again.
const MAX_HELD_BYTES: usize = 16 << 20;
/// Kafka's default for `connections.max.idle.ms`, which clients stay below.
const IDLE_TIMEOUT_MS: u64 = 600_000;
/// How long a client may leave a response unread.
const STALL_TIMEOUT_MS: u64 = 60_000;
/// How long a connection stays open after a failed login. Some clients discard a response that arrives with the close.
const LINGER_MS: u64 = 1_000;

enum Task {
    Running(Pin<Box<dyn Future<Output = Result<Option<OutFrame>>>>>),
    Done(Option<OutFrame>),
}

/// The state of one Kafka connection. After every event, [`poll`](Self::poll) it and take what it has produced.
pub struct Connection {
    cx: Cx,
    /// A request that has not started.
    waiting: Option<Bytes>,
    tasks: VecDeque<Task>,
    responses: VecDeque<OutFrame>,
    unsent_bytes: usize,
    /// When a request last arrived or bytes were last written.
    active_at: MonoTime,
    /// When writing last made progress, or had nothing to do.
    written_at: MonoTime,
    end: Option<String>,
}

impl Connection {
    /// A connection whose first request is about to arrive.
    pub fn new(environment: Environment, now: MonoTime) -> Self {
        Self {
            cx: Context::new(environment, now),
            waiting: None,
            tasks: VecDeque::new(),
            responses: VecDeque::new(),
            unsent_bytes: 0,
            active_at: now,
            written_at: now,
            end: None,
        }
    }

    /// Whether it takes another request. If it does, the engine has all that earlier Produce requests contained.
    pub fn may_read(&self) -> bool {
        let is_submitting = self.cx.pipelines.borrow().is_submitting;
        self.waiting.is_none() && self.end.is_none() && !is_submitting && !self.has_requests()
    }

    /// A request has arrived, without its length.
    pub fn received(&mut self, request: Bytes, now: MonoTime) {
        (self.waiting, self.active_at) = (Some(request), now);
    }

    /// The engine has sent an unsolicited message.
    pub fn pushed(&mut self, push: Push) {
        if let Push::PartitionsAdded(_) = push {
            self.cx.topics.borrow_mut().clear();
        }
    }

    /// The engine has completed a request.
    pub fn responded(&mut self, request_id: u64, mut response: Outcome) {
        match &mut response {
            // Kafka clients authenticate again when they reconnect.
            Err(error) if error.kind == ErrorKind::Unauthenticated && self.cx.login.borrow().is_established() => {
                self.end = Some(error.message.clone());
            }
            Ok(Response::Fetch(_, payload)) if !payload.is_empty() && self.cx.held_bytes() >= MAX_HELD_BYTES => {
                payload.clear()
            }
            _ => {}
        }
        self.cx.complete(request_id, response);
    }

    /// The kernel has accepted this many bytes of responses.
    pub fn written(&mut self, bytes: usize, now: MonoTime) {
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        (self.written_at, self.active_at) = (now, now);
    }

    /// Advances the requests.
    pub fn poll(&mut self, now: MonoTime) {
        self.cx.now.set(now);
        self.cx.wake_at.set(None);
        if self.timeout().is_some_and(|at| at <= now) {
            let why = if self.unsent_bytes > 0 {
                "it has not read a response for a minute"
            } else {
                "it was idle for ten minutes"
            };
            self.end = self.cx.login.borrow().failure().or(Some(why.into()));
        }
        (0..self.tasks.len()).for_each(|at| self.advance(at));
        self.collect(now);
        if self.tasks.is_empty() && self.waiting.is_some() && self.end.is_none() {
            self.end = self.cx.login.borrow().failure();
        }
        if self.may_start()
            && let Some(request) = self.waiting.take()
        {
            self.cx.is_released.set(false);
            self.tasks.push_back(Task::Running(Box::pin(api::serve(self.cx.clone(), request))));
            self.advance(self.tasks.len() - 1);
            self.collect(now);
        }
    }

    fn may_start(&self) -> bool {
        let overlaps = self.cx.is_released.get()
            && self.tasks.len() < MAX_PIPELINED
            && self.waiting.as_deref().is_some_and(api::is_produce);
        self.end.is_none() && self.unsent_bytes < MAX_UNSENT_BYTES && (self.tasks.is_empty() || overlaps)
    }

    fn advance(&mut self, at: usize) {
        if let Task::Running(future) = &mut self.tasks[at]
            && self.end.is_none()
        {
            match future.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop())) {
                Poll::Ready(Ok(response)) => self.tasks[at] = Task::Done(response),
                Poll::Ready(Err(Fatal(why))) => self.end = Some(why),
                Poll::Pending => {}
            }
        }
    }

    fn collect(&mut self, now: MonoTime) {
        while let Some(Task::Done(response)) = self.tasks.pop_front_if(|task| matches!(task, Task::Done(_))) {
            if self.unsent_bytes == 0 {
                self.written_at = now;
            }
            self.unsent_bytes += response.as_ref().map_or(0, OutFrame::size);
            self.responses.extend(response);
        }
    }

    /// Whether it has something for the engine.
    pub fn has_requests(&self) -> bool {
        !self.cx.to_engine.borrow().is_empty()
    }

    /// The next thing for the engine. Take it only while the engine would read from this connection.
    pub fn next_request(&mut self) -> Option<ToEngine> {
        self.cx.to_engine.borrow_mut().pop_front()
    }

    /// The next bytes for the client.
    pub fn next_response(&mut self) -> Option<OutFrame> {
        self.responses.pop_front()
    }

    /// Why the connection has to be closed, after its responses.
    pub fn end(&self) -> Option<&str> {
        self.end.as_deref()
    }

    fn timeout(&self) -> Option<MonoTime> {
        match self.unsent_bytes {
            _ if self.end.is_some() => None,
            0 if self.cx.login.borrow().failure().is_some() => Some(self.active_at.plus_ms(LINGER_MS)),
            0 => self.tasks.is_empty().then(|| self.active_at.plus_ms(IDLE_TIMEOUT_MS)),
            _ => Some(self.written_at.plus_ms(STALL_TIMEOUT_MS)),
        }
    }

    /// When it has to be polled without another event.
    pub fn deadline(&self) -> Option<MonoTime> {
        self.cx.wake_at.get().into_iter().chain(self.timeout()).min()
    }
}
