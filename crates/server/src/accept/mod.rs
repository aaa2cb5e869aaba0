//! Accepts client connections. One thread hands each socket to the least loaded shard before reading from it.

mod local_connection;
mod paired_stream;
mod proxy;

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lockgate_wire::{ConnectionId, ShardId};
use mio::{Events, Interest, Poll, Token};

use self::local_connection::LocalConnection;
pub(crate) use self::paired_stream::PairedStream;
use self::proxy::{Headers, Outcome, is_proxy};
use crate::inbox::{InboxSender, LocalEvent, Message};
use crate::local_route::LocalRoute;
use crate::net::{ACCEPT_BACKOFF, Listener, LogThrottle};
use crate::peers::peer_connections_max;
use crate::status::NodeStatus;

/// The retry interval when all inboxes are full.
const RETRY: Duration = Duration::from_millis(1);
/// Connections above the limit that a shard still receives, so that it can send them an error before closing them.
const REJECTION_HEADROOM: usize = 64;

/// Probes start well before load balancers drop an idle connection.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(120));

/// The waker's token; sockets use their index.
const WAKER: Token = Token(usize::MAX);

/// The limits on accepted client connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptLimits {
    /// Shard 0 gets no clients if there are other shards.
    pub(crate) skip_zero: bool,
    /// The connection limit of one shard, above which the shard rejects them.
    pub(crate) per_shard: usize,
    /// The limit for the whole node: the descriptors that files do not need.
    pub(crate) node: usize,
    /// Peer connections reduce the node's limit, but not below this.
    pub(crate) node_min: usize,
}

/// Admits new client connections and assigns them to shards. Shared by all threads that accept connections.
pub(crate) struct Admission {
    inboxes: Arc<[InboxSender]>,
    status: Arc<NodeStatus>,
    limits: AcceptLimits,
    /// Descriptors that connections use in addition to their socket.
    pub(crate) extra_descriptors: AtomicUsize,
    /// Held while a connection is counted or queued, and never across a system call.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_closed: bool,
    refusals: LogThrottle,
}

impl Admission {
    pub(crate) fn new(inboxes: Arc<[InboxSender]>, status: Arc<NodeStatus>, limits: AcceptLimits) -> Self {
        Self { inboxes, status, limits, extra_descriptors: AtomicUsize::new(0), state: Mutex::default() }
    }

    /// Assigns a connection to the least loaded eligible shard. At a limit, closes it and returns `false`.
    pub(crate) fn admit(&self, stream: TcpStream, peer: SocketAddr, listener: &Arc<Listener>) -> bool {
        self.assign(peer, |connection, peer| Message::Accepted { connection, stream, peer, listener: listener.clone() })
            .is_some()
    }

    /// Opens an in-process session, which counts as a connection.
    pub(crate) fn admit_local(
        &self,
        lockgate_http::SessionClient { address, certificate, listener }: lockgate_http::SessionClient,
    ) -> io::Result<LocalConnection> {
        let liveness = Arc::new(());
        let weak = Arc::downgrade(&liveness);
        let mut route = None;
        let assigned = self.assign(address, |id, peer| {
            let route = route.insert(Arc::new(LocalRoute::new(id))).clone();
            Message::Local(route, LocalEvent::Opened { peer, certificate, listener, liveness })
        });
        let (shard, route) =
            assigned.zip(route).ok_or_else(|| io::Error::other("the node accepts no more connections"))?;
        route.arrived(ShardId(shard as u16));
        Ok(LocalConnection { route, inboxes: self.inboxes.clone(), liveness: weak })
    }

    /// Returns the shard that was given the connection.
    fn assign(&self, peer: SocketAddr, message: impl FnOnce(ConnectionId, Arc<str>) -> Message) -> Option<usize> {
        let shard = self.reserve().inspect_err(|why| self.reject(peer, why)).ok()?;
        let connection = self.status.next_connection();
        self.deliver(shard, message(connection, peer.to_string().into()))
    }

    fn load(&self, shard: usize) -> &AtomicUsize {
        &self.status.shards[shard].connections
    }

    fn eligible(&self) -> Range<usize> {
        usize::from(self.limits.skip_zero && self.inboxes.len() > 1)..self.inboxes.len()
    }

    /// Checks that a descriptor remains beside the admitted connections and this many others.
    fn check_descriptors(&self, others: usize) -> Result<(), String> {
        let AcceptLimits { node, node_min, .. } = self.limits;
        let node = node.saturating_sub(peer_connections_max(&self.status) * self.inboxes.len()).max(node_min);
        let admitted: usize = (0..self.inboxes.len()).map(|shard| self.load(shard).load(Ordering::Relaxed)).sum();
        if admitted + self.extra_descriptors.load(Ordering::Relaxed) + others < node {
            return Ok(());
        }
        Err(format!("connections use {node} file descriptors, the most that the open file limit allows"))
    }

    /// Counts a connection on the least loaded shard. The error names a limit.
    fn reserve(&self) -> Result<usize, String> {
        let _state = self.state();
        let load = |shard: usize| self.load(shard).load(Ordering::Relaxed);
        self.check_descriptors(0)?;
        let per_shard = self.limits.per_shard;
        let shard = self.eligible().min_by_key(|shard| load(*shard)).expect("a node has at least one shard");
        Err(if load(shard) >= per_shard + REJECTION_HEADROOM {
            let shards = if self.eligible().start == 0 { "every shard" } else { "every shard except 0" };
            format!("{shards} is at its limit of {per_shard} connections (limits.connections_per_shard)")
        } else {
            self.load(shard).fetch_add(1, Ordering::Relaxed);
            return Ok(shard);
        })
    }

    /// Gives a shard one end of a socket pair as a client's connection, and returns the other end. Needs the context of a
    /// tokio runtime.
    pub(crate) fn admit_pair(self: &Arc<Self>, peer: SocketAddr, listener: &Arc<Listener>) -> io::Result<PairedStream> {
        let (ours, theirs) = UnixStream::pair().inspect_err(|error| {
            self.status.accept_failures.fetch_add(1, Ordering::Relaxed);
            self.reject(peer, &format!("an in-process connection needs two file descriptors: {error}"));
        })?;
        let ours = PairedStream::new(ours, self.clone())?;
        let is_accepted = self.admit(TcpStream::from(OwnedFd::from(theirs)), peer, listener);
        if is_accepted { Ok(ours) } else { Err(io::Error::other("the node accepts no more connections")) }
    }

    /// Returns the shard that has got the message: the reserved one, or another if that one's inbox is full.
    fn deliver(&self, reserved: usize, mut message: Message) -> Option<usize> {
        let has_capacity = |shard: &usize| self.load(*shard).load(Ordering::Relaxed) < self.limits.per_shard;
        loop {
            // Dropping the message closes the connection. A full inbox must not delay the shutdown.
            let state = Some(self.state()).filter(|state| !state.is_closed)?;
            for shard in [reserved].into_iter().chain(self.eligible().filter(has_capacity)) {
                // First, because the shard may close the connection at once.
                let diverted = usize::from(shard != reserved);
                self.load(shard).fetch_add(diverted, Ordering::Relaxed);
                let Some(refused) = self.inboxes[shard].try_put(message) else {
                    self.load(reserved).fetch_sub(diverted, Ordering::Relaxed);
                    drop(state);
                    self.inboxes[shard].wake();
                    return Some(shard);
                };
                self.load(shard).fetch_sub(diverted, Ordering::Relaxed);
                message = refused;
            }
            drop(state);
            std::thread::sleep(RETRY);
        }
    }

    /// Counts and logs a connection that is closed immediately.
    pub(crate) fn reject(&self, peer: SocketAddr, why: &str) {
        self.status.connections_refused.fetch_add(1, Ordering::Relaxed);
        let permit = self.state().refusals.permit();
        if let Some(more) = permit {
            tracing::warn!(more, %peer, "connection rejected: {why}");
            self.report(why.to_owned());
        }
    }

    /// Makes a rejection part of the node's health. If the inbox is full, the next report follows soon enough.
    fn report(&self, why: String) {
        drop(self.inboxes[0].try_send(Message::Rejected(why)));
    }

    /// No shard gets another connection once this returns.
    fn close(&self) {
        self.state().is_closed = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The accepting thread.
pub(crate) struct Acceptor {
    waker: mio::Waker,
    stop: Arc<AtomicBool>,
    admission: Arc<Admission>,
    thread: JoinHandle<()>,
}

impl Acceptor {
    /// Starts accepting. `on_failure` is called if the thread exits with an error.
    pub(crate) fn start(
        sockets: Vec<(TcpListener, Arc<Listener>)>,
        admission: Arc<Admission>,
        on_failure: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKER)?;
        let mut listening = Vec::new();
        for (number, (socket, listener)) in sockets.into_iter().enumerate() {
            let mut socket = mio::net::TcpListener::from_std(socket);
            poll.registry().register(&mut socket, Token(number), Interest::READABLE)?;
            let proxied = Arc::new(Listener { is_proxied: true, ..Listener::clone(&listener) });
            listening.push(Listening { socket, listener, proxied });
        }
        let stop = Arc::new(AtomicBool::new(false));
        let failed = LogThrottle::default();
        let mut accepting = Accepting {
            poll,
            listening,
            stop: stop.clone(),
            admission: admission.clone(),
            failed,
            headers: Headers::default(),
        };
        let thread = std::thread::Builder::new().name("acceptor".into()).spawn(move || {
            if let Err(error) = accepting.run() {
                on_failure(error);
            }
        })?;
        Ok(Self { waker, stop, admission, thread })
    }

    /// Stops accepting, including on other threads that share the [`Admission`]. The TCP addresses are free on return.
    pub(crate) fn stop(self) {
        self.admission.close();
        self.stop.store(true, Ordering::Release);
        // An eventfd's write fails only when its counter is full, and then the thread wakes anyway.
        drop(self.waker.wake());
        if self.thread.join().is_err() {
            tracing::error!("the accepting thread panicked");
        }
    }
}

struct Listening {
    socket: mio::net::TcpListener,
    listener: Arc<Listener>,
    /// The same for its proxies' connections.
    proxied: Arc<Listener>,
}

struct Accepting {
    poll: Poll,
    listening: Vec<Listening>,
    headers: Headers,
    stop: Arc<AtomicBool>,
    admission: Arc<Admission>,
    failed: LogThrottle,
}

impl Accepting {
    fn run(&mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(8);
        let mut timeout = None;
        while !self.stop.load(Ordering::Acquire) {
            match self.poll.poll(&mut events, timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => result?,
            }
            for event in &events {
                let outcome = self.headers.ready(self.poll.registry(), event.token());
                self.conclude(outcome);
            }
            let unused = self.admission.status.unused_timeout();
            while let Some(expired) = self.headers.next_expired(Instant::now(), unused) {
                self.conclude(Some(expired));
            }
            // Polling an idle socket costs one system call, which is negligible at realistic connection rates.
            let backoff = (0..self.listening.len()).filter_map(|number| self.accept_all(number)).min();
            let expiry = self.headers.deadline(unused).map(|at| at.saturating_duration_since(Instant::now()));
            timeout = backoff.into_iter().chain(expiry).min();
        }
        Ok(())
    }

    /// Accepts all pending connections of a socket. Returns a backoff if resources are exhausted: the caller must retry
    /// after it, because edge-triggered readiness is not reported again.
    fn accept_all(&mut self, number: usize) -> Option<Duration> {
        while !self.stop.load(Ordering::Acquire) {
            match self.listening[number].socket.accept() {
                Ok((stream, peer)) => self.dispatch(stream.into(), peer, number),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                // The client disconnected before it was accepted.
                Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted) => {
                }
                Err(error) => {
                    self.admission.status.accept_failures.fetch_add(1, Ordering::Relaxed);
                    if let Some(more) = self.failed.permit() {
                        let error = crate::os_error::explain(&error);
                        tracing::error!(more, "cannot accept connections: {error}; retrying every {ACCEPT_BACKOFF:?}");
                        self.admission.report(format!("cannot accept connections: {error}"));
                    }
                    return Some(ACCEPT_BACKOFF);
                }
            }
        }
        None
    }

    fn dispatch(&mut self, stream: TcpStream, peer: SocketAddr, number: usize) {
        if let Err(error) = stream.set_nodelay(true) {
            // Either the connection is already closed, or it works with more latency.
            tracing::debug!(%peer, "TCP_NODELAY could not be set: {error}");
        }
        // Redis clients send no heartbeats, and may be idle for any time.
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE) {
            tracing::debug!(%peer, "SO_KEEPALIVE could not be set: {error}");
        }
        // Connections without a header must not take the descriptors that files need.
        if let Err(why) = self.admission.check_descriptors(self.headers.len()) {
            let evicted = self.headers.evict(why);
            self.conclude(evicted);
        }
        let Listening { listener, proxied, .. } = &self.listening[number];
        if is_proxy(listener, peer) {
            let outcome = self.headers.add(self.poll.registry(), stream, peer, proxied.clone());
            self.conclude(outcome);
        } else {
            self.admission.admit(stream, peer, listener);
        }
    }

    fn conclude(&self, outcome: Option<Outcome>) {
        match outcome {
            Some(Outcome::Accepted { stream, client, listener }) => _ = self.admission.admit(stream, client, &listener),
            Some(Outcome::Rejected { proxy, why }) => self.admission.reject(proxy, &why),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::driver::{Driver, epoll::EpollDriver};
    use crate::inbox::inbox;
    use crate::net::BoundSocket;
    use crate::timeouts::bound;

    struct World {
        drivers: Vec<EpollDriver>,
        receivers: Vec<crossbeam_channel::Receiver<Message>>,
        inboxes: Arc<[InboxSender]>,
        status: Arc<NodeStatus>,
        admission: Arc<Admission>,
        acceptor: Acceptor,
        address: SocketAddr,
    }

    fn start(shards: u16, per_shard: usize, node: usize) -> World {
        start_with(shards, AcceptLimits { skip_zero: false, per_shard, node, node_min: 0 })
    }

    fn start_with(shards: u16, limits: AcceptLimits) -> World {
        let drivers: Vec<_> = (0..shards).map(|_| EpollDriver::new().unwrap()).collect();
        let (senders, receivers): (Vec<_>, Vec<_>) =
            drivers.iter().map(|driver| inbox(driver.wake_handle(), 64)).unzip();
        let status = Arc::new(NodeStatus::new(shards, 1));
        let bound = BoundSocket::new("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.address;
        assert!(TcpStream::connect(address).is_err(), "connections are refused until the socket listens");
        let (inboxes, on_failure): (Arc<[InboxSender]>, _) = (senders.into(), |error| panic!("{error}"));
        let sockets = vec![(bound.listen().unwrap(), Arc::default())];
        let admission = Arc::new(Admission::new(inboxes.clone(), status.clone(), limits));
        let acceptor = Acceptor::start(sockets, admission.clone(), on_failure).unwrap();
        World { drivers, receivers, inboxes, status, admission, acceptor, address }
    }

    fn accepted(world: &World, shard: usize) -> (ConnectionId, TcpStream) {
        match world.receivers[shard].recv_timeout(bound(20)).unwrap() {
            Message::Accepted { connection, stream, .. } => (connection, stream),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn connections_go_to_the_least_loaded_shard_unread_under_ids_of_their_own() {
        let world = start(2, 100, 100);
        let clients: Vec<_> = (0..6).map(|_| TcpStream::connect(world.address).unwrap()).collect();
        let mut taken: Vec<_> =
            (0..2).flat_map(|shard| (0..3).map(move |_| shard)).map(|shard| accepted(&world, shard)).collect();
        assert!(taken.iter().all(|(_, stream)| stream.nodelay().unwrap()));
        taken.sort_by_key(|(id, _)| *id);
        assert_eq!(taken.iter().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6]);
        world.status.shards[1].connections.store(0, Ordering::Relaxed);
        let _client = TcpStream::connect(world.address).unwrap();
        accepted(&world, 1);
        world.acceptor.stop();
        drop((clients, world.drivers));
    }

    #[test]
    fn shard_0_gets_no_client_if_it_is_to_be_skipped_unless_it_is_the_only_one() {
        let limits = AcceptLimits { skip_zero: true, per_shard: 100, node: 100, node_min: 0 };
        for (shards, expected) in [(3, [0, 2, 2]), (1, [4, 0, 0])] {
            let world = start_with(shards, limits);
            let clients = [(); 4].map(|()| TcpStream::connect(world.address).unwrap());
            for (shard, count) in expected.into_iter().enumerate() {
                (0..count).for_each(|_| drop(accepted(&world, shard)));
            }
            assert!(world.receivers.iter().all(|inbox| inbox.is_empty()));
            world.acceptor.stop();
            drop((clients, world.drivers));
        }
    }

    #[test]
    fn a_connection_above_the_limit_is_closed_at_once_and_counted() {
        let world = start(1, 0, 100);
        let kept: Vec<_> = (0..REJECTION_HEADROOM)
            .map(|_| (TcpStream::connect(world.address).unwrap(), accepted(&world, 0)))
            .collect();
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(bound(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0);
        assert_eq!(world.status.connections_refused.load(Ordering::Relaxed), 1);
        world.acceptor.stop();
        assert!(TcpStream::connect(world.address).is_err(), "a stopped node does not listen");
        drop(kept);
    }

    #[test]
    fn connections_cannot_use_descriptors_reserved_for_files() {
        let world = start(2, 100, 3);
        let kept: Vec<_> = (0..3).map(|_| TcpStream::connect(world.address).unwrap()).collect();
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(bound(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0);
        accepted(&world, 0);
        world.status.shards[0].connections.fetch_sub(1, Ordering::Relaxed);
        world.admission.extra_descriptors.store(1, Ordering::Relaxed);
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(bound(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0, "extra descriptors count against the limit");
        world.admission.extra_descriptors.store(0, Ordering::Relaxed);
        let _next = TcpStream::connect(world.address).unwrap();
        accepted(&world, 1);
        world.acceptor.stop();
        drop((kept, world.drivers));
    }

    #[test]
    fn no_connection_is_admitted_after_the_acceptor_stops() {
        let world = start(1, 100, 100);
        world.acceptor.stop();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(!world.admission.admit(stream, world.address, &Arc::default()));
        assert!(world.receivers[0].is_empty());
    }

    #[test]
    fn connections_avoid_a_shard_whose_inbox_is_full() {
        let world = start(2, 100, 100);
        while world.inboxes[0].try_send(Message::Stop).is_none() {}
        let _clients = [(); 3].map(|()| (TcpStream::connect(world.address).unwrap(), accepted(&world, 1)));
        world.acceptor.stop();
        assert_eq!([0, 1].map(|shard| world.admission.load(shard).load(Ordering::Relaxed)), [0, 3]);
    }

    #[test]
    fn a_full_inbox_does_not_block_shutdown() {
        let world = start(1, 100, 100);
        while world.inboxes[0].try_send(Message::Stop).is_none() {}
        let _client = TcpStream::connect(world.address).unwrap();
        while world.status.shards[0].connections.load(Ordering::Relaxed) == 0 {
            std::thread::yield_now();
        }
        let (sender, stopped) = crossbeam_channel::bounded(1);
        std::thread::spawn(move || {
            world.acceptor.stop();
            sender.send(()).unwrap();
        });
        stopped.recv_timeout(bound(20)).expect("it stops");
        drop((world.receivers, world.drivers));
    }
}
