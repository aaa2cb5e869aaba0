//! What a connection's handlers share: native calls, time, and the state that outlives a request.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use lockgate_catalog::ClusterView;
use lockgate_catalog::features::COMPACTION;
use lockgate_wire::op::Body;
use lockgate_wire::typed::{Outcome, Request, Response};
use lockgate_wire::{MonoTime, WallMs, proto};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::errors::NativeResult;
use crate::handlers::{Enlistment, Fetcher, Login, Pipelines};
use crate::pacing::Pacing;
use crate::throttle::Backlog;
use crate::topics::Topics;
use crate::{Environment, ToEngine};

pub(crate) type Cx = Rc<Context>;

/// Whether every node knows the compaction settings and publishes for any partitioning. A standalone node always does.
pub(crate) fn has_compaction(view: &ClusterView) -> bool {
    view.has_features(COMPACTION) || view.nodes.len() <= 1
}

#[derive(Default)]
struct Calls {
    last_id: u64,
    /// The calls that are still wanted, with their responses once those have arrived.
    wanted: FxHashMap<u64, Option<Outcome>>,
    /// Calls without a response, wanted or not.
    in_flight: usize,
    /// The records in the responses of `wanted`.
    held_bytes: usize,
    /// The wanted calls that are fetches, and those of them that have completed.
    fetches: FxHashSet<u64>,
    completed_fetches: BTreeSet<u64>,
}

fn record_bytes(response: &Outcome) -> usize {
    match response {
        Ok(Response::Fetch(_, payload)) => payload.iter().map(Bytes::len).sum(),
        _ => 0,
    }
}

pub(crate) struct Context {
    pub(crate) environment: Environment,
    pub(crate) now: Cell<MonoTime>,
    pub(crate) wall: Cell<WallMs>,
    /// The earliest time that a handler waits for.
    pub(crate) wake_at: Cell<Option<MonoTime>>,
    /// Set by a handler once the next request may start beside it.
    pub(crate) is_released: Cell<bool>,
    pub(crate) to_engine: RefCell<VecDeque<ToEngine>>,
    pub(crate) hello: RefCell<Option<proto::HelloOk>>,
    pub(crate) login: RefCell<Login>,
    pub(crate) topics: RefCell<Topics>,
    pub(crate) pipelines: RefCell<Pipelines>,
    pub(crate) enlistment: RefCell<Enlistment>,
    pub(crate) pacing: RefCell<Pacing>,
    pub(crate) backlog: RefCell<Backlog>,
    pub(crate) fetcher: RefCell<Fetcher>,
    /// The member id that was last given out and has not joined yet.
    pub(crate) new_member: RefCell<Option<String>>,
    /// From when a metadata request may wait for elections.
    pub(crate) awaits_leaders_from: Cell<MonoTime>,
    /// From when a metadata request may ask leaders for their in-sync replicas.
    pub(crate) requests_reports_from: Cell<MonoTime>,
    /// The throttle time for the next Produce or Fetch response.
    pub(crate) throttle_ms: Cell<i32>,
    /// The connection's share of the broker's memory for responses.
    pub(crate) allowance: Cell<usize>,
    /// The records that the running Fetch has collected or requested.
    pub(crate) fetching_bytes: Cell<usize>,
    calls: RefCell<Calls>,
    draws: Cell<u64>,
}

impl Context {
    pub(crate) fn new(environment: Environment, now: MonoTime) -> Cx {
        Rc::new(Self {
            environment,
            now: now.into(),
            wall: Cell::default(),
            wake_at: Cell::default(),
            is_released: Cell::default(),
            to_engine: RefCell::default(),
            hello: RefCell::default(),
            login: RefCell::default(),
            topics: RefCell::default(),
            pipelines: RefCell::default(),
            enlistment: RefCell::default(),
            pacing: RefCell::default(),
            backlog: RefCell::default(),
            fetcher: RefCell::default(),
            new_member: RefCell::default(),
            awaits_leaders_from: now.into(),
            requests_reports_from: now.into(),
            throttle_ms: Cell::default(),
            allowance: usize::MAX.into(),
            fetching_bytes: Cell::default(),
            calls: RefCell::default(),
            draws: Cell::default(),
        })
    }

    /// Queues a native request at once. Requests reach the engine in the order of these calls.
    pub(crate) fn call<B: Into<Request>, A: Body>(self: &Rc<Self>, request: B) -> Call<A> {
        let mut calls = self.calls.borrow_mut();
        (calls.last_id, calls.in_flight) = (calls.last_id + 1, calls.in_flight + 1);
        let (id, request) = (calls.last_id, request.into());
        if matches!(request, Request::Fetch(_)) {
            calls.fetches.insert(id);
        }
        calls.wanted.insert(id, None);
        self.to_engine.borrow_mut().push_back(ToEngine::Request(id, request));
        Call { cx: Rc::downgrade(self), id, response: PhantomData }
    }

    /// Stores a native response for its call.
    pub(crate) fn complete(&self, id: u64, response: Outcome) {
        let mut calls = self.calls.borrow_mut();
        calls.in_flight = calls.in_flight.saturating_sub(1);
        if let Some(slot) = calls.wanted.get_mut(&id) {
            let bytes = record_bytes(slot.insert(response));
            calls.held_bytes += bytes;
            if calls.fetches.contains(&id) {
                calls.completed_fetches.insert(id);
            }
        }
    }

    /// The id of a fetch that has completed, once.
    pub(crate) fn next_completed_fetch(&self) -> Option<u64> {
        self.calls.borrow_mut().completed_fetches.pop_first()
    }

    /// The ids of the completed fetches that have returned records.
    pub(crate) fn fetches_with_records(&self) -> Vec<u64> {
        let calls = self.calls.borrow();
        let has_records = |id: &u64| matches!(calls.wanted.get(id), Some(Some(response)) if record_bytes(response) > 0);
        calls.completed_fetches.iter().copied().filter(has_records).collect()
    }

    pub(crate) fn has_completed_fetch(&self) -> bool {
        !self.calls.borrow().completed_fetches.is_empty()
    }

    /// Ends a call without a response, so that its handler never continues. Returns whether it was still wanted.
    pub(crate) fn abandon(&self, id: u64) -> bool {
        let mut calls = self.calls.borrow_mut();
        calls.in_flight = calls.in_flight.saturating_sub(1);
        calls.wanted.contains_key(&id)
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        (self.environment.view)()
    }

    /// The largest request that needs no memory reservation. Only Produce may exceed it.
    pub(crate) fn ordinary_request_bytes(&self) -> usize {
        self.frame_bytes().min(lockgate_wire::frame::DEFAULT_MAX_FRAME_BYTES as usize)
    }

    /// The session's frame limit.
    pub(crate) fn frame_bytes(&self) -> usize {
        let limit = self.hello.borrow().as_ref().map_or(0, |hello| hello.max_frame_bytes);
        limit.max(lockgate_wire::frame::MAX_FRAME_BYTES_BEFORE_HELLO) as usize
    }

    pub(crate) fn calls_in_flight(&self) -> usize {
        self.calls.borrow().in_flight
    }

    /// The payload bytes of responses that no handler has taken yet.
    pub(crate) fn held_bytes(&self) -> usize {
        self.calls.borrow().held_bytes
    }

    /// Waits until the condition holds or the deadline has passed. Only native responses change conditions.
    pub(crate) async fn until(&self, deadline: MonoTime, holds: impl Fn() -> bool) {
        poll_fn(|_| {
            if holds() || self.now.get() >= deadline {
                return Poll::Ready(());
            }
            self.wake_at.set(Some(self.wake_at.get().map_or(deadline, |at| at.min(deadline))));
            Poll::Pending
        })
        .await;
    }

    /// Unpredictable bytes, derived from the connection's seed.
    pub(crate) fn random(&self) -> [u8; 16] {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.environment.seed);
        let tag = ring::hmac::sign(&key, &self.draws.replace(self.draws.get() + 1).to_le_bytes());
        std::array::from_fn(|at| tag.as_ref()[at])
    }
}

/// A native request in flight. Dropping it discards the response.
pub(crate) struct Call<A> {
    cx: Weak<Context>,
    id: u64,
    response: PhantomData<fn() -> A>,
}

impl<A: Body> Call<A> {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn is_done(&self) -> bool {
        self.cx.upgrade().is_some_and(|cx| matches!(cx.calls.borrow().wanted.get(&self.id), Some(Some(_))))
    }

    /// The response and its payload, once, if it has arrived.
    pub(crate) fn take(&self) -> Option<NativeResult<(A, Vec<Bytes>)>> {
        let cx = self.cx.upgrade()?;
        let mut calls = cx.calls.borrow_mut();
        let response = calls.wanted.get_mut(&self.id)?.take()?;
        calls.held_bytes -= record_bytes(&response);
        Some(response.and_then(Response::into_body))
    }
}

impl<A: Body> Future for Call<A> {
    type Output = NativeResult<A>;

    fn poll(self: Pin<&mut Self>, _: &mut std::task::Context<'_>) -> Poll<Self::Output> {
        self.take().map_or(Poll::Pending, |response| Poll::Ready(response.map(|(body, _)| body)))
    }
}

impl<A> Drop for Call<A> {
    fn drop(&mut self) {
        if let Some(cx) = self.cx.upgrade() {
            let mut calls = cx.calls.borrow_mut();
            calls.held_bytes -= calls.wanted.remove(&self.id).flatten().as_ref().map_or(0, record_bytes);
            if calls.fetches.remove(&self.id) {
                calls.completed_fetches.remove(&self.id);
            }
        }
    }
}
