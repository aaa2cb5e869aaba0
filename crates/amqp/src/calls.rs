//! A connection's native requests, its clock and its timer. The state machines and the tasks share them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use lockgate_catalog::ClusterView;
use lockgate_wire::amqp::reply_code;
use lockgate_wire::op::Body;
use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{Error, MonoTime, TopicId};
use rustc_hash::FxHashMap;

use crate::failure::Failure;
use crate::{members, publisher};

/// How long a method waits for an unavailable leader or catalog.
pub(crate) const METHOD_TIMEOUT_MS: u64 = 30_000;
const MIN_PAUSE_MS: u64 = 1;
const MAX_PAUSE_MS: u64 = 200;
/// The assumed size of a request without its payload.
const REQUEST_BYTES: usize = 256;

/// The steps of one method.
pub(crate) struct Task<T>(Pin<Box<dyn Future<Output = Result<T, Failure>>>>);

impl<T> Task<T> {
    pub(crate) fn new(steps: impl Future<Output = Result<T, Failure>> + 'static) -> Self {
        Self(Box::pin(steps))
    }

    /// Drop it once this has returned a result.
    pub(crate) fn poll(&mut self) -> Option<Result<T, Failure>> {
        match self.0.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }
}

/// Who gets a request's outcome.
pub(crate) enum Caller {
    Nobody,
    Task(Rc<RefCell<Option<Outcome>>>),
    Publisher(publisher::Call),
    Member(u64, members::Call),
}

/// The pause before a retry grows with the duration of the failure.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backoff {
    failing_since: Option<MonoTime>,
    pub(crate) retry_at: MonoTime,
}

impl Backoff {
    /// Returns how long it has been failing.
    pub(crate) fn failed(&mut self, now: MonoTime) -> u64 {
        let failing_ms = now.ms_since(*self.failing_since.get_or_insert(now));
        self.retry_at = now.plus_ms((failing_ms / 4).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS));
        failing_ms
    }

    pub(crate) fn succeeded(&mut self) {
        self.failing_since = None;
    }
}

#[derive(Default)]
struct State {
    now: MonoTime,
    wake_at: Option<MonoTime>,
    view: Arc<ClusterView>,
    is_going_away: bool,
    last_request_id: u64,
    /// Requests that the engine has not taken yet, with their ids and sizes.
    queued: VecDeque<(u64, Request, usize)>,
    queued_bytes: usize,
    callers: FxHashMap<u64, Caller>,
}

#[derive(Clone, Default)]
pub(crate) struct Calls(Rc<RefCell<State>>);

impl Calls {
    /// Starts a poll, during which everything that waits for a time has to say so again.
    pub(crate) fn start_poll(&self, now: MonoTime, view: &Arc<ClusterView>) {
        let mut state = self.0.borrow_mut();
        state.now = now;
        state.wake_at = None;
        state.view = view.clone();
    }

    pub(crate) fn now(&self) -> MonoTime {
        self.0.borrow().now
    }

    /// Whether the time has come. If not, the connection is polled again then.
    pub(crate) fn has_reached(&self, at: MonoTime) -> bool {
        let mut state = self.0.borrow_mut();
        if at > state.now {
            state.wake_at = Some(state.wake_at.map_or(at, |earlier| earlier.min(at)));
        }
        at <= state.now
    }

    pub(crate) fn wake_at(&self) -> Option<MonoTime> {
        self.0.borrow().wake_at
    }

    /// At least 1, so that a request reveals a deleted queue.
    pub(crate) fn partition_count(&self, topic: TopicId) -> u32 {
        self.0.borrow().view.topic(topic).map_or(1, |topic| topic.partitions.len() as u32)
    }

    pub(crate) fn go_away(&self) {
        self.0.borrow_mut().is_going_away = true;
    }

    /// Whether the broker is shutting down, and so rejects new work.
    pub(crate) fn is_going_away(&self) -> bool {
        self.0.borrow().is_going_away
    }

    /// Queues a request, and returns its id.
    pub(crate) fn send(&self, request: impl Into<Request>, caller: Caller) -> u64 {
        let request: Request = request.into();
        let bytes = match &request {
            Request::Publish(_, payload) | Request::AmqpReply(_, payload) => REQUEST_BYTES + payload.len(),
            _ => REQUEST_BYTES,
        };
        let mut state = self.0.borrow_mut();
        state.last_request_id += 1;
        let id = state.last_request_id;
        state.queued.push_back((id, request, bytes));
        state.queued_bytes += bytes;
        state.callers.insert(id, caller);
        id
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.0.borrow().queued_bytes
    }

    pub(crate) fn next_request(&self) -> Option<(u64, Request)> {
        let mut state = self.0.borrow_mut();
        let (id, request, bytes) = state.queued.pop_front()?;
        state.queued_bytes -= bytes;
        Some((id, request))
    }

    pub(crate) fn take_caller(&self, request_id: u64) -> Caller {
        self.0.borrow_mut().callers.remove(&request_id).unwrap_or(Caller::Nobody)
    }

    /// Sends a request once.
    pub(crate) async fn attempt(&self, request: impl Into<Request>) -> Outcome {
        let slot = Rc::new(RefCell::new(None));
        self.send(request, Caller::Task(slot.clone()));
        poll_fn(move |_| slot.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Repeats a request while its error is transient.
    pub(crate) async fn retry(&self, request: impl Into<Request>) -> Outcome {
        let (request, mut backoff): (Request, _) = (request.into(), Backoff::default());
        loop {
            match self.attempt(request.clone()).await {
                Err(error) if reply_code(&error).is_none() => self.pause(&mut backoff, error).await?,
                outcome => return outcome,
            }
        }
    }

    /// Like [`Self::retry`], for a response without a payload.
    pub(crate) async fn call<A: Body>(&self, request: impl Into<Request>) -> Result<A, Error> {
        body(self.retry(request).await)
    }

    /// Waits until the next attempt, or returns the error if there is none.
    pub(crate) async fn pause(&self, backoff: &mut Backoff, error: Error) -> Result<(), Error> {
        if backoff.failed(self.now()) >= METHOD_TIMEOUT_MS {
            return Err(error);
        }
        let at = backoff.retry_at;
        poll_fn(|_| if self.has_reached(at) { Poll::Ready(Ok(())) } else { Poll::Pending }).await
    }
}

pub(crate) fn body<A: Body>(outcome: Outcome) -> Result<A, Error> {
    Ok(outcome?.into_body()?.0)
}
