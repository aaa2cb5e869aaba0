//! What a connection's handlers share: native calls, time, and the state that outlives a request.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use lockgate_catalog::ClusterView;
use lockgate_catalog::features::COMPACTION;
use lockgate_tasks::{Calls, Clock, RetryPolicy, TypedCall};
use lockgate_wire::op::Body;
use lockgate_wire::typed::{Outcome, Request};
use lockgate_wire::{Error, ErrorKind, MonoTime, WallMs, proto};

use crate::handlers::share::ShareSession;
use crate::handlers::{Enlistment, Fetcher, Login, Pipelines};
use crate::offset_watch::OffsetWatch;
use crate::pacing::Pacing;
use crate::throttle::Backlog;
use crate::topics::Topics;
use crate::{Environment, ToEngine};

pub(crate) type Cx = Rc<Context>;

/// It outlasts a stall and an election, but not much more, because the connection's heartbeats wait meanwhile.
const STALL: RetryPolicy = RetryPolicy::every(25, 2_000);

/// Whether every node knows the compaction settings and publishes for any partitioning. A standalone node always does.
pub(crate) fn has_compaction(view: &ClusterView) -> bool {
    view.has_features(COMPACTION) || view.nodes.len() <= 1
}

pub(crate) struct Context {
    pub(crate) environment: Environment,
    pub(crate) clock: Clock,
    pub(crate) wall: Cell<WallMs>,
    /// Set by a handler once the next request may start beside it.
    pub(crate) is_released: Cell<bool>,
    pub(crate) calls: Calls<ToEngine, Outcome>,
    pub(crate) hello: RefCell<Option<proto::HelloOk>>,
    pub(crate) login: RefCell<Login>,
    pub(crate) topics: RefCell<Topics>,
    pub(crate) pipelines: RefCell<Pipelines>,
    pub(crate) enlistment: RefCell<Enlistment>,
    pub(crate) pacing: RefCell<Pacing>,
    pub(crate) backlog: RefCell<Backlog>,
    pub(crate) fetcher: RefCell<Fetcher>,
    pub(crate) share_session: RefCell<Option<ShareSession>>,
    /// Counts the share acknowledgements without an outcome; each holds a clone.
    pub(crate) acknowledging: Rc<()>,
    pub(crate) offset_watch: RefCell<OffsetWatch>,
    /// The id of `__consumer_offsets`, once the connection has looked it up.
    pub(crate) offsets_topic_id: Cell<Option<u64>>,
    /// The member id that was last given out and has not joined yet.
    pub(crate) new_member: RefCell<Option<String>>,
    /// The broker reaches neither most other brokers nor most partitions.
    pub(crate) is_isolated: Cell<bool>,
    /// The last metadata response lacked a leader for that reason.
    pub(crate) lacked_leaders: Cell<bool>,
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
    draws: Cell<u64>,
}

impl Context {
    pub(crate) fn new(environment: Environment, now: MonoTime) -> Cx {
        Rc::new(Self {
            environment,
            clock: Clock::new(now),
            wall: Cell::default(),
            is_released: Cell::default(),
            calls: Calls::default(),
            hello: RefCell::default(),
            login: RefCell::default(),
            topics: RefCell::default(),
            pipelines: RefCell::default(),
            enlistment: RefCell::default(),
            pacing: RefCell::default(),
            backlog: RefCell::default(),
            fetcher: RefCell::default(),
            share_session: RefCell::default(),
            acknowledging: Rc::default(),
            offset_watch: OffsetWatch::new(now).into(),
            offsets_topic_id: Cell::default(),
            new_member: RefCell::default(),
            is_isolated: Cell::default(),
            lacked_leaders: Cell::default(),
            awaits_leaders_from: now.into(),
            requests_reports_from: now.into(),
            throttle_ms: Cell::default(),
            allowance: usize::MAX.into(),
            fetching_bytes: Cell::default(),
            draws: Cell::default(),
        })
    }

    /// Queues a native request at once. Requests reach the engine in the order of these calls.
    pub(crate) fn call<B: Into<Request>, A: Body>(&self, request: B) -> TypedCall<A> {
        self.calls.call(ToEngine::Request(request.into())).into()
    }

    /// For a request that Kafka's clients may not repeat. It waits while the partition has no leader with a lease.
    pub(crate) async fn call_through_stall<B: Into<Request> + Clone, A: Body>(&self, request: B) -> Result<A, Error> {
        let is_stalled = |error: &Error| error.kind == ErrorKind::LeaderUnknown;
        STALL.run(&self.clock, || self.call::<B, A>(request.clone()), is_stalled).await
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

    /// Unpredictable bytes, derived from the connection's seed.
    pub(crate) fn random(&self) -> [u8; 16] {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &self.environment.seed);
        let tag = ring::hmac::sign(&key, &self.draws.replace(self.draws.get() + 1).to_le_bytes());
        std::array::from_fn(|at| tag.as_ref()[at])
    }
}
