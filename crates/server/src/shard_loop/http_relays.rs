//! A shard's HTTP connections. The shard keeps the socket and its TLS session, and relays the plaintext to the HTTP
//! server's threads through a bounded pipe in memory.
//!
//! Requests reach the engine in [sessions of their own](super::local_sessions). The connection's session ends when
//! HTTP is detected, but the engine counts the connection against its limit until the socket is closed.

use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Context, Poll, Waker};

use bytes::{Buf, Bytes};
use lockgate_wire::{ConnectionId, MonoTime, OutFrame};
use rustc_hash::FxHashMap;
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream, duplex};
use tokio::sync::watch;

use super::frontends::Candidate;
use crate::driver::{Driver, Wake};
use crate::net::http::HttpConnection;

/// The capacity of a pipe in each direction.
const PIPE_BYTES: usize = 64 << 10;
/// A pipe is not read while this much output waits for the kernel.
const MAX_UNSENT_BYTES: usize = 256 << 10;
/// How long a closing connection may take to send its last bytes.
const CLOSE_MS: u64 = 5_000;
/// The interval of checks for clients that do not read.
const SWEEP_EVERY_MS: u64 = 1_000;

/// The connections with pending events.
#[derive(Default)]
struct Due(Mutex<BTreeSet<ConnectionId>>);

impl Due {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<ConnectionId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct RelayWaker {
    id: ConnectionId,
    due: Arc<Due>,
    shard: Arc<Wake>,
}

impl task::Wake for RelayWaker {
    fn wake(self: Arc<Self>) {
        self.due.lock().insert(self.id);
        self.shard.wake();
    }
}

struct Relay {
    pipe: DuplexStream,
    waker: Waker,
    /// See [`HttpConnection::shutdown`]. `None` once the connection has to be closed.
    shutdown: Option<watch::Sender<()>>,
    peer: Arc<str>,
    /// Input that did not fit the pipe. The socket is not read until it does.
    input: Bytes,
    unsent_bytes: usize,
    /// When the kernel last accepted bytes, or none were waiting.
    last_written: MonoTime,
}

pub(super) struct HttpRelays {
    relays: FxHashMap<ConnectionId, Relay>,
    due: Arc<Due>,
    wake: Arc<Wake>,
    buffer: Vec<u8>,
    next_sweep: MonoTime,
    is_stopping: bool,
}

impl HttpRelays {
    pub(super) fn new(wake: Arc<Wake>) -> Self {
        let (relays, due, next_sweep) = Default::default();
        Self { relays, due, wake, buffer: Vec::with_capacity(PIPE_BYTES), next_sweep, is_stopping: false }
    }

    /// Starts to relay a connection, if its listener serves HTTP.
    pub(super) fn open(&mut self, id: ConnectionId, Candidate { peer, listener, certificate, .. }: Candidate) {
        let (Some(server), Ok(address), false) = (&listener.http, peer.parse(), self.is_stopping) else { return };
        let ((pipe, stream), (sender, shutdown)) = (duplex(PIPE_BYTES), watch::channel(()));
        server.serve(HttpConnection { stream, address, listener: listener.name.clone(), certificate, shutdown });
        let waker = Arc::new(RelayWaker { id, due: self.due.clone(), shard: self.wake.clone() }).into();
        let (input, unsent_bytes, last_written) = Default::default();
        self.relays.insert(id, Relay { pipe, waker, shutdown: Some(sender), peer, input, unsent_bytes, last_written });
    }

    pub(super) fn contains(&self, id: ConnectionId) -> bool {
        self.relays.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.relays.is_empty()
    }

    /// `None`: it is not relayed.
    pub(super) fn may_read(&self, id: ConnectionId) -> Option<bool> {
        self.relays.get(&id).map(|relay| relay.input.is_empty())
    }

    pub(super) fn received(&mut self, id: ConnectionId, bytes: Bytes) {
        self.notify(id, |relay| {
            relay.input = bytes;
            relay.pass_input();
        });
    }

    /// Returns whether it is a relayed connection, whose written bytes are not the engine's.
    pub(super) fn written(&mut self, id: ConnectionId, bytes: usize, now: MonoTime) -> bool {
        self.notify(id, |relay| {
            relay.unsent_bytes = relay.unsent_bytes.saturating_sub(bytes);
            relay.last_written = now;
        })
    }

    /// The client sends no more, which cancels its request. Returns whether it is a relayed connection.
    pub(super) fn ended(&mut self, id: ConnectionId) -> bool {
        self.notify(id, |relay| relay.shutdown = None)
    }

    pub(super) fn closed(&mut self, id: ConnectionId) {
        self.relays.remove(&id);
    }

    /// Closes idle connections, and the others after their current response.
    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.relays.values().filter_map(|relay| relay.shutdown.as_ref()).for_each(|sender| sender.send_replace(()));
    }

    fn notify(&mut self, id: ConnectionId, event: impl FnOnce(&mut Relay)) -> bool {
        let Some(relay) = self.relays.get_mut(&id) else { return false };
        event(relay);
        self.due.lock().insert(id);
        true
    }

    pub(super) fn has_work(&self) -> bool {
        !self.is_empty() && !self.due.lock().is_empty()
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        (!self.is_empty()).then_some(self.next_sweep)
    }

    /// Advances the connections that are due, and closes those that have read nothing for `send_stall_ms`.
    pub(super) fn run(&mut self, now: MonoTime, send_stall_ms: impl FnOnce() -> u64, driver: &mut impl Driver) {
        if self.is_empty() {
            return;
        }
        let due = std::mem::take(&mut *self.due.lock());
        for id in due {
            let Some(relay) = self.relays.get_mut(&id) else { continue };
            if !relay.input.is_empty() && relay.pass_input() {
                driver.resume(id);
            }
            let is_finished = relay.pass_output(now, &mut self.buffer, |frame| driver.send(id, frame));
            if is_finished || relay.shutdown.is_none() {
                driver.close(id, now, now.plus_ms(CLOSE_MS));
            }
        }
        if self.next_sweep <= now {
            self.next_sweep = now.plus_ms(SWEEP_EVERY_MS);
            self.close_stalled(now, send_stall_ms(), driver);
        }
    }

    fn close_stalled(&mut self, now: MonoTime, ms: u64, driver: &mut impl Driver) {
        for (id, Relay { peer, unsent_bytes, last_written, shutdown, .. }) in &mut self.relays {
            if *unsent_bytes > 0 && now.ms_since(*last_written) >= ms && shutdown.take().is_some() {
                tracing::info!(
                    "HTTP connection from {peer} closed: it read none of {unsent_bytes} pending bytes for {ms} ms"
                );
                driver.close(*id, now, now);
            }
        }
    }
}

impl Relay {
    /// Returns whether no input is left.
    fn pass_input(&mut self) -> bool {
        while !self.input.is_empty() {
            match Pin::new(&mut self.pipe).poll_write(&mut Context::from_waker(&self.waker), &self.input) {
                Poll::Ready(Ok(count)) if count < self.input.len() => self.input.advance(count),
                // After the last response, input is discarded.
                Poll::Ready(_) => self.input = Bytes::new(),
                Poll::Pending => return false,
            }
        }
        true
    }

    /// Returns whether the last response has been sent.
    fn pass_output(&mut self, now: MonoTime, buffer: &mut Vec<u8>, mut send: impl FnMut(OutFrame)) -> bool {
        if self.unsent_bytes == 0 {
            self.last_written = now;
        }
        while self.unsent_bytes < MAX_UNSENT_BYTES {
            buffer.clear();
            match pin!(self.pipe.read_buf(buffer)).poll(&mut Context::from_waker(&self.waker)) {
                Poll::Ready(Ok(0) | Err(_)) => return self.unsent_bytes == 0,
                Poll::Ready(Ok(count)) => self.unsent_bytes += count,
                Poll::Pending => break,
            }
            send(OutFrame { head: Bytes::copy_from_slice(buffer), payload: Vec::new() });
        }
        false
    }
}
