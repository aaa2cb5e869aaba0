//! Clients that are written as sequential `async` programs. There is no runtime: each input polls the program once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use lockgate_engine::ClusterView;
use lockgate_wire::NodeId;

use super::{Actor, ClientInput, ConnectionCommand, ConnectionHandle, Environment, Phase};
use crate::frontends::Protocol;
use crate::history::{ClientNo, Event, Observation};
use crate::time::Time;

/// What a broker has written to a connection, whether or not it has arrived.
pub(super) type Tap = Rc<RefCell<BytesMut>>;

#[derive(Default)]
struct State {
    now: Time,
    wake_at: Time,
    is_settling: bool,
    is_cache_created: bool,
    is_restore_pending: bool,
    catalog: Arc<ClusterView>,
    /// The last failure, for the report of a run that does not settle.
    status: String,
    last_handle: ConnectionHandle,
    sockets: BTreeMap<ConnectionHandle, SocketState>,
    taps: BTreeMap<ConnectionHandle, Tap>,
    commands: Vec<(ConnectionHandle, ConnectionCommand)>,
    observations: Vec<Observation>,
}

#[derive(Default)]
struct SocketState {
    is_native: bool,
    /// Replaces the program's.
    protocol: Option<Protocol>,
    is_connected: bool,
    is_lost: bool,
    received: BytesMut,
}

/// A program's clock, network and history.
#[derive(Clone, Default)]
pub(super) struct Host(Rc<RefCell<State>>);

impl Host {
    pub(super) fn now(&self) -> Time {
        self.0.borrow().now
    }

    /// Whether it should finish its work in flight, and start no more.
    pub(super) fn is_settling(&self) -> bool {
        self.0.borrow().is_settling
    }

    /// Whether the native clients have created the cache.
    pub(super) fn is_cache_created(&self) -> bool {
        self.0.borrow().is_cache_created
    }

    /// Whether the restore of a stream has yet to end.
    pub(super) fn is_restore_pending(&self) -> bool {
        self.0.borrow().is_restore_pending
    }

    /// The newest catalog that any node has published.
    pub(super) fn catalog(&self) -> Arc<ClusterView> {
        self.0.borrow().catalog.clone()
    }

    pub(super) fn set_status(&self, status: String) {
        self.0.borrow_mut().status = status;
    }

    pub(super) fn record(&self, observation: Observation) {
        self.0.borrow_mut().observations.push(observation);
    }

    pub(super) async fn sleep(&self, duration: Time) {
        self.until(self.now() + duration, |_| None::<()>).await;
    }

    /// Connects to this node, or to any. `None`: that has failed or timed out.
    pub(super) async fn connect(&self, node: Option<NodeId>, timeout: Time) -> Option<Socket> {
        self.open(node, timeout, SocketState::default()).await
    }

    /// The same with the native protocol, instead of the program's.
    pub(super) async fn connect_native(&self, node: Option<NodeId>, timeout: Time) -> Option<Socket> {
        self.open(node, timeout, SocketState { is_native: true, ..SocketState::default() }).await
    }

    /// The same with Kafka's protocol.
    pub(super) async fn connect_kafka(&self, node: Option<NodeId>, timeout: Time) -> Option<Socket> {
        self.open(node, timeout, SocketState { protocol: Some(Protocol::Kafka), ..SocketState::default() }).await
    }

    async fn open(&self, node: Option<NodeId>, timeout: Time, initial: SocketState) -> Option<Socket> {
        let socket = {
            let state = &mut *self.0.borrow_mut();
            state.last_handle += 1;
            state.sockets.insert(state.last_handle, initial);
            state.commands.push((state.last_handle, ConnectionCommand::Connect(node)));
            Socket { host: self.clone(), handle: state.last_handle }
        };
        socket.until(self.now() + timeout, |socket| socket.is_connected.then_some(())).await?;
        Some(socket)
    }

    async fn until<T>(&self, deadline: Time, mut check: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        poll_fn(|_| {
            let state = &mut *self.0.borrow_mut();
            let result = check(state);
            if result.is_some() || state.now >= deadline {
                return Poll::Ready(result);
            }
            state.wake_at = state.wake_at.min(deadline);
            Poll::Pending
        })
        .await
    }
}

/// A connection, which closes when it is dropped.
pub(super) struct Socket {
    host: Host,
    handle: ConnectionHandle,
}

impl Socket {
    /// Records the broker's writes from now on, even after the socket is dropped.
    pub(super) fn tap(&self) -> Tap {
        self.host.0.borrow_mut().taps.entry(self.handle).or_default().clone()
    }

    pub(super) fn send(&self, bytes: Bytes) {
        self.host.0.borrow_mut().commands.push((self.handle, ConnectionCommand::Send(bytes)));
    }

    /// Waits until `decode` takes a message from the received bytes. `None`: a timeout, or the connection is lost.
    pub(super) async fn receive<T>(&self, deadline: Time, decode: impl Fn(&mut BytesMut) -> Option<T>) -> Option<T> {
        self.until(deadline, |socket| decode(&mut socket.received)).await
    }

    async fn until<T>(&self, deadline: Time, check: impl Fn(&mut SocketState) -> Option<T>) -> Option<T> {
        let outcome = |state: &mut State| {
            let socket = state.sockets.get_mut(&self.handle).expect("a socket has its state");
            Some(check(socket)).filter(|result| result.is_some() || socket.is_lost)
        };
        self.host.until(deadline, outcome).await?
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.host.0.borrow_mut();
        state.sockets.remove(&self.handle);
        state.commands.push((self.handle, ConnectionCommand::Close));
    }
}

/// Runs a program as a client. It has pending work until it returns.
pub(super) struct Program {
    number: ClientNo,
    protocol: Protocol,
    settling_allowance: Time,
    host: Host,
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl Program {
    pub(super) fn start<F: Future<Output = ()> + 'static>(
        number: ClientNo,
        protocol: Protocol,
        settling_allowance: Time,
        main: impl FnOnce(Host) -> F,
    ) -> Box<dyn Actor> {
        let host = Host::default();
        Box::new(Self { number, protocol, settling_allowance, future: Some(Box::pin(main(host.clone()))), host })
    }
}

impl State {
    fn accept(&mut self, input: ClientInput, environment: &Environment<'_>) {
        (self.now, self.wake_at, self.is_settling) = (environment.now, Time::MAX, environment.phase == Phase::Settle);
        self.is_cache_created = environment.board.cache.is_some();
        self.is_restore_pending = environment.board.is_restore_pending;
        self.catalog = environment.board.catalog.clone();
        match input {
            ClientInput::Connected { handle, .. } => {
                self.sockets.entry(handle).and_modify(|socket| socket.is_connected = true);
            }
            ClientInput::Received { handle, bytes } => {
                self.sockets.entry(handle).and_modify(|socket| socket.received.extend_from_slice(&bytes));
            }
            ClientInput::Lost { handle } => _ = self.sockets.entry(handle).and_modify(|socket| socket.is_lost = true),
            ClientInput::Wake | ClientInput::SpikeStarts => {}
        }
    }
}

impl Actor for Program {
    fn handle(&mut self, input: ClientInput, environment: &mut Environment<'_>) {
        self.host.0.borrow_mut().accept(input, environment);
        self.future.take_if(|future| future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
        let (at, client, incarnation) = (environment.now, self.number, Default::default());
        let observations = std::mem::take(&mut self.host.0.borrow_mut().observations).into_iter();
        environment.events.extend(observations.map(|observation| Event { at, client, incarnation, observation }));
    }

    fn take_commands(&mut self, _now: Time) -> Vec<(ConnectionHandle, ConnectionCommand)> {
        std::mem::take(&mut self.host.0.borrow_mut().commands)
    }

    fn next_wake(&self) -> Time {
        self.host.0.borrow().wake_at
    }

    fn pending_work(&self) -> Option<String> {
        let status = &self.host.0.borrow().status;
        self.future.as_ref().map(|_| format!("{:?} client {}, last failure: {status}", self.protocol, self.number))
    }

    fn protocol(&self, handle: ConnectionHandle) -> Option<Protocol> {
        let is_native = self.host.0.borrow().sockets.get(&handle).is_some_and(|socket| socket.is_native);
        let own = self.host.0.borrow().sockets.get(&handle).and_then(|socket| socket.protocol);
        (!is_native).then_some(own.unwrap_or(self.protocol))
    }

    fn observe_write(&self, handle: ConnectionHandle, bytes: &[u8]) {
        if let Some(tap) = self.host.0.borrow().taps.get(&handle) {
            tap.borrow_mut().extend_from_slice(bytes);
        }
    }

    fn settling_allowance(&self) -> Time {
        self.settling_allowance
    }
}
