//! The core behind one lock, and those who wait for its outputs.
//!
//! Lives in every handle and task of one client. The lock is held for short, straight-line work and never across an
//! await; the clock is read here and nowhere else.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use lockgate_wire::{Frame, HostPort, MonoTime, Now, OutFrame, WallMs};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;

use super::client::Inner;
use super::connection;
use super::connector::Connector;
use super::delivery::Completion;
use super::outages::Outages;
use super::spans::Spans;
use super::tls::Tls;
use crate::core::{BatchId, CallId, Core, FlushId, Input, LinkId, Output, ProducerKey, ReaderKey, SettleId, Stats};
use crate::error::ClientError;
use crate::work::SettleError;

type Answer<T> = oneshot::Sender<Result<T, ClientError>>;

/// See the module.
pub(crate) struct Shared {
    state: Mutex<State>,
    /// Bytes were written, a session was opened, or a connection is gone.
    pub(super) written: Notify,
    /// The earliest deadline may have come closer.
    pub(super) deadline_moved: Notify,
    /// What connections speak, if not plain TCP.
    pub(super) tls: Option<Tls>,
    /// Replaces TCP and TLS.
    pub(super) connector: Option<Arc<dyn Connector>>,
    started: Instant,
    pub(super) runtime: Handle,
}

/// What the lock guards. The maps are looked up and never iterated.
pub(super) struct State {
    pub(super) core: Core,
    /// Connections, attempts at one, and those that are being closed.
    pub(super) links: FxHashMap<LinkId, OpenLink>,
    /// Largest frame that is accepted.
    pub(super) max_frame_bytes: u32,
    /// Until when the timer task sleeps.
    pub(super) sleeps_until: Option<MonoTime>,
    pub(super) connected: Option<Answer<()>>,
    pub(super) calls: FxHashMap<CallId, Answer<Frame>>,
    pub(super) batches: FxHashMap<BatchId, Arc<Completion>>,
    pub(super) flushes: FxHashMap<FlushId, oneshot::Sender<()>>,
    pub(super) freed: FxHashMap<ProducerKey, Arc<Notify>>,
    pub(super) opened: FxHashMap<ReaderKey, Answer<()>>,
    pub(super) ready: FxHashMap<ReaderKey, Arc<Notify>>,
    pub(super) settles: FxHashMap<SettleId, oneshot::Sender<Result<(), SettleError>>>,
    pub(super) spans: Spans,
    pub(super) outages: Outages,
    /// Clients that were made beside this one; none once it was closed.
    pub(super) beside: Option<Vec<Weak<Inner>>>,
}

/// A connection, or an attempt at one. Goes when its task has ended.
pub(super) struct OpenLink {
    pub(super) address: HostPort,
    /// Frames that are to be written.
    pub(super) outbox: VecDeque<OutFrame>,
    /// The transport is open.
    pub(super) connected: bool,
    /// To be closed once the outbox is written.
    pub(super) closing: bool,
    /// The writer has something to send, or the link is to be closed.
    pub(super) to_write: Arc<Notify>,
    pub(super) task: AbortHandle,
}

impl Shared {
    pub(super) fn new(
        core: Core,
        started: Instant,
        max_frame_bytes: u32,
        (tls, connector): (Option<Tls>, Option<Arc<dyn Connector>>),
        connected: Answer<()>,
    ) -> Arc<Self> {
        let state = State {
            core,
            links: FxHashMap::default(),
            max_frame_bytes,
            sleeps_until: None,
            connected: Some(connected),
            calls: FxHashMap::default(),
            batches: FxHashMap::default(),
            flushes: FxHashMap::default(),
            freed: FxHashMap::default(),
            opened: FxHashMap::default(),
            ready: FxHashMap::default(),
            settles: FxHashMap::default(),
            spans: Spans::default(),
            outages: Outages::default(),
            beside: Some(Vec::new()),
        };
        Arc::new(Self {
            state: Mutex::new(state),
            written: Notify::new(),
            deadline_moved: Notify::new(),
            tls,
            connector,
            started,
            runtime: Handle::current(),
        })
    }

    pub(super) fn now(&self) -> Now {
        read_clocks(self.started)
    }

    pub(super) fn instant(&self, time: MonoTime) -> Instant {
        self.started + std::time::Duration::from_nanos(time.0)
    }

    /// Works with the core and carries out what came of it.
    pub(super) fn with<R>(self: &Arc<Self>, work: impl FnOnce(&mut State, Now) -> R) -> R {
        let now = self.now();
        let mut state = self.lock();
        let result = work(&mut state, now);
        self.carry_out(&mut state);
        result
    }

    /// Looks without changing anything.
    pub(super) fn look<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&self.lock())
    }

    /// Changes what is not the core's.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        // A panic under the lock was a broken invariant and is reported where it happened; the others must still end.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn carry_out(self: &Arc<Self>, state: &mut State) {
        // Whose writer is to be woken, once for many frames.
        let mut to_write: Option<LinkId> = None;
        while let Some(output) = state.core.next_output() {
            match output {
                Output::Send { link, frame } => {
                    if let Some(open) = state.links.get_mut(&link) {
                        open.outbox.push_back(frame);
                        state.wake_other(&mut to_write, link);
                    }
                }
                Output::Dial { link, address } => self.dial(state, link, address),
                Output::Close { link } => {
                    if state.links.get(&link).is_some_and(|open| !open.connected) {
                        state.links.remove(&link).inspect(|open| open.task.abort());
                        self.written.notify_waiters();
                    } else if let Some(open) = state.links.get_mut(&link) {
                        open.closing = true;
                        state.wake_other(&mut to_write, link);
                    }
                }
                Output::SessionOpened(outcome) => {
                    tracing::info!(?outcome, "session opened");
                    self.written.notify_waiters();
                }
                told => state.tell(told),
            }
        }
        state.wake(to_write);
        state.outages.observe(&mut state.core);
        while let Some((id, outcome)) = state.core.next_settled() {
            if let Some(waiting) = state.settles.remove(&id) {
                let _ = waiting.send(outcome);
            }
        }
        let next = state.core.next_deadline();
        if next.is_some_and(|next| state.sleeps_until.is_none_or(|until| next < until)) {
            state.sleeps_until = next;
            self.deadline_moved.notify_one();
        }
    }

    fn dial(self: &Arc<Self>, state: &mut State, link: LinkId, address: HostPort) {
        let to_write = Arc::new(Notify::new());
        let connection = connection::run(Arc::clone(self), link, address.clone(), Arc::clone(&to_write));
        let task = self.runtime.spawn(connection).abort_handle();
        let open = OpenLink { address, outbox: VecDeque::new(), connected: false, closing: false, to_write, task };
        state.links.insert(link, open);
    }
}

impl State {
    /// Brings an end or a sign to those who wait for it. Whoever does not wait any more is no error.
    fn tell(&mut self, output: Output) {
        match output {
            Output::Connected(result) => {
                if let Some(waiting) = self.connected.take() {
                    let _ = waiting.send(result);
                }
            }
            Output::CallDone { call, result } => {
                if let Some(waiting) = self.calls.remove(&call) {
                    let _ = waiting.send(result);
                }
            }
            Output::BatchSent { producer, partition, batch, records, link } => {
                self.trace_batch(producer, partition, batch, records, link);
            }
            Output::BatchDone { batch, result } => {
                self.spans.end_batch(batch, result.as_ref().err());
                if let Some(completion) = self.batches.remove(&batch) {
                    completion.complete(result, self.core.take_repeats(batch));
                }
            }
            Output::BatchMoved { batch, to } => {
                self.spans.end_batch(batch, None);
                let to = to.into_iter().map(|ticket| self.delivery(ticket)).collect();
                if let Some(completion) = self.batches.remove(&batch) {
                    completion.moved(to);
                }
            }
            Output::Flushed { flush } => {
                if let Some(waiting) = self.flushes.remove(&flush) {
                    let _ = waiting.send(());
                }
            }
            Output::BufferFreed { producer } => {
                if let Some(freed) = self.freed.get(&producer) {
                    freed.notify_one();
                }
            }
            Output::ReaderOpened { reader, result } => {
                if let Some(waiting) = self.opened.remove(&reader) {
                    let _ = waiting.send(result);
                }
            }
            Output::ReaderReady { reader } => {
                if let Some(ready) = self.ready.get(&reader) {
                    ready.notify_one();
                }
            }
            Output::Subscription { reader, partition, state } => self.trace_subscription(reader, partition, state),
            Output::Dial { .. } | Output::Send { .. } | Output::Close { .. } | Output::SessionOpened(_) => {}
        }
    }

    /// Remembers that a link has something to write, and wakes the one of before if that is another.
    fn wake_other(&self, to_write: &mut Option<LinkId>, link: LinkId) {
        if *to_write != Some(link) {
            self.wake(to_write.replace(link));
        }
    }

    fn wake(&self, link: Option<LinkId>) {
        if let Some(open) = link.and_then(|link| self.links.get(&link)) {
            open.to_write.notify_one();
        }
    }

    /// Ends everything. Who waits for no delivery hears only by this that records went with it.
    pub(super) fn close(&mut self, now: Now) {
        let failed = |stats: Stats| stats.records_refused + stats.records_unknown;
        let before = failed(self.core.stats());
        self.outages.close();
        self.core.close(now);
        let records = failed(self.core.stats()) - before;
        if records > 0 {
            tracing::warn!(records, "closed before these records were acknowledged; flush or close the producer first");
        }
    }

    /// Tells the core of a connection.
    pub(super) fn input(&mut self, now: Now, input: Input) {
        self.core.handle(now, input);
    }
}

pub(super) fn read_clocks(started: Instant) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
    Now { mono: MonoTime(started.elapsed().as_nanos() as u64), wall: WallMs(wall) }
}
