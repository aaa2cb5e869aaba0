//! Accepting: one thread that hands plain sockets to the least loaded shard before any byte of theirs is read.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mio::{Events, Interest, Poll, Token};
use rustls::pki_types::ServerName;
use socket2::{Domain, Socket, Type};

use crate::config::Protocol;
use crate::paired_stream::PairedStream;
use crate::shard_loop::inbox::{InboxSender, Message};
use crate::shard_loop::peer_connections_max;
use crate::status::NodeStatus;
use crate::tls::Certificate;

/// Connections that wait in the kernel to be accepted.
const BACKLOG: i32 = 1024;
/// How long accepting pauses when the machine has no descriptor or memory for one more connection.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);
/// How soon a connection that found no room in its shard's inbox is tried again.
const RETRY: Duration = Duration::from_millis(1);
/// At most one line of a kind is logged in this time.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Connections above the limit that a shard is given all the same, so that it can answer them before it closes them.
const REFUSAL_ROOM: usize = 64;

/// Probes start well before load balancers drop an idle connection.
const KEEPALIVE: socket2::TcpKeepalive = socket2::TcpKeepalive::new().with_time(Duration::from_secs(120));

/// The waker's token; sockets have their numbers.
const WAKER: Token = Token(usize::MAX);

/// What the connections of one listener have in common.
#[derive(Clone, Default, Debug)]
pub(crate) struct Listener {
    /// Its name, which it has on all nodes.
    pub(crate) name: Arc<str>,
    /// Where its clients reach this node; empty: they stay where they are.
    pub(crate) endpoints: Arc<[String]>,
    /// With one, nothing but TLS is taken.
    pub(crate) tls: Option<Arc<Certificate>>,
    /// Origins whose pages may open WebSockets.
    pub(crate) origins: Vec<String>,
    /// The protocols that it does not serve.
    pub(crate) excluded: Vec<Protocol>,
    pub(crate) kafka: lockgate_kafka::Settings,
    pub(crate) resp_topic: Arc<str>,
    /// Its connections are streams of QUIC, which has seen to TLS.
    pub(crate) over_quic: bool,
    /// For the streams of one QUIC connection: the names in its client certificate.
    pub(crate) client_names: Option<Arc<[String]>>,
    /// The other side is a node, and has said so: nothing but frames comes, from the first byte or within TLS.
    pub(crate) is_for_nodes: bool,
    /// This side has opened the connection, to a node with this name. With TLS its certificate must be for that.
    pub(crate) dialled: Option<ServerName<'static>>,
}

/// A socket that holds its address; nobody can connect until it [listens](Bound::listen).
pub(crate) struct Bound {
    socket: Socket,
    pub(crate) address: SocketAddr,
    /// The same address for QUIC, if it is served.
    pub(crate) udp: Option<UdpSocket>,
}

impl Bound {
    pub(crate) fn new(address: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(socket2::Protocol::TCP))?;
        // A restart must not wait for the old connections' last packets.
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        let address =
            socket.local_addr()?.as_socket().ok_or_else(|| io::Error::other("a TCP socket without an address"))?;
        Ok(Self { socket, address, udp: None })
    }

    /// Holds the same address for QUIC too.
    pub(crate) fn with_udp(self) -> io::Result<Self> {
        Ok(Self { udp: Some(UdpSocket::bind(self.address)?), ..self })
    }

    pub(crate) fn listen(self) -> io::Result<TcpListener> {
        self.socket.listen(BACKLOG)?;
        self.socket.set_nonblocking(true)?;
        Ok(self.socket.into())
    }
}

/// How many connections are accepted, and for whom.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptLimits {
    /// Shard 0 gets none if there are others.
    pub(crate) skip_zero: bool,
    /// Of one shard, before it is left to refuse them.
    pub(crate) per_shard: usize,
    /// Of all shards: the descriptors that files do not need.
    pub(crate) node: usize,
    /// Connections with other nodes reduce that, but not below this.
    pub(crate) node_min: usize,
}

/// The way of new connections to their shards, for all threads that accept some.
pub(crate) struct Entrance {
    inboxes: Arc<[InboxSender]>,
    status: Arc<NodeStatus>,
    limits: AcceptLimits,
    /// Descriptors that connections have beside their own one.
    pub(crate) more_descriptors: AtomicUsize,
    is_closed: AtomicBool,
    /// Held while a connection is let in, so that none is once the entrance is closed.
    refused: Mutex<RateLimit>,
}

impl Entrance {
    pub(crate) fn new(inboxes: Arc<[InboxSender]>, status: Arc<NodeStatus>, limits: AcceptLimits) -> Self {
        let (more_descriptors, is_closed) = (AtomicUsize::new(0), AtomicBool::new(false));
        Self { inboxes, status, limits, more_descriptors, is_closed, refused: Mutex::default() }
    }

    /// Gives a connection to the least loaded shard that takes some. False, and it is closed, if there is no room for it.
    pub(crate) fn let_in(&self, stream: TcpStream, peer: SocketAddr, listener: &Arc<Listener>) -> bool {
        let mut refused = self.refused();
        let load = |shard: usize| self.status.shards[shard].connections.load(Ordering::Relaxed);
        let AcceptLimits { skip_zero, per_shard, node, node_min } = self.limits;
        let node = node.saturating_sub(peer_connections_max(&self.status) * self.inboxes.len()).max(node_min);
        let first = usize::from(skip_zero && self.inboxes.len() > 1);
        let shard =
            (first..self.inboxes.len()).min_by_key(|shard| load(*shard)).expect("a node has at least one shard");
        let descriptors =
            (0..self.inboxes.len()).map(load).sum::<usize>() + self.more_descriptors.load(Ordering::Relaxed);
        let why = if descriptors >= node {
            format!("connections use {node} file descriptors, the most that the open file limit allows")
        } else if load(shard) >= per_shard + REFUSAL_ROOM {
            let shards = if first == 0 { "every shard" } else { "every shard except 0" };
            format!("{shards} is at its limit of {per_shard} connections (limits.connections_per_shard)")
        } else {
            let connection = self.status.next_connection();
            let (peer, listener) = (peer.to_string().into(), Arc::clone(listener));
            return self.give(shard, Message::Accepted { connection, stream, peer, listener });
        };
        self.refuse(&mut refused, peer, &why);
        false
    }

    /// Gives a shard one end of a socket pair as a client's connection, and returns the other end. Needs the context of a
    /// tokio runtime.
    pub(crate) fn let_in_pair(
        self: &Arc<Self>,
        peer: SocketAddr,
        listener: &Arc<Listener>,
    ) -> io::Result<PairedStream> {
        let (ours, theirs) = UnixStream::pair().inspect_err(|error| {
            self.status.accept_failures.fetch_add(1, Ordering::Relaxed);
            self.turn_away(peer, &format!("an in-process connection needs two file descriptors: {error}"));
        })?;
        let ours = PairedStream::new(ours, self.clone())?;
        let is_accepted = self.let_in(TcpStream::from(OwnedFd::from(theirs)), peer, listener);
        if is_accepted { Ok(ours) } else { Err(io::Error::other("the node accepts no more connections")) }
    }

    fn give(&self, shard: usize, mut message: Message) -> bool {
        self.status.shards[shard].connections.fetch_add(1, Ordering::Relaxed);
        // A shard that is gone takes the node down; its connections close with the message. One that takes nothing must not hold
        // up the stop.
        while !self.is_closed.load(Ordering::Acquire) {
            let Some(full) = self.inboxes[shard].try_send(message) else { return true };
            std::thread::sleep(RETRY);
            message = full;
        }
        false
    }

    /// Counts a connection that is closed at once, and tells of it.
    pub(crate) fn turn_away(&self, peer: SocketAddr, why: &str) {
        self.refuse(&mut self.refused(), peer, why);
    }

    fn refuse(&self, refused: &mut RateLimit, peer: SocketAddr, why: &str) {
        self.status.connections_refused.fetch_add(1, Ordering::Relaxed);
        if let Some(more) = refused.permit() {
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
        self.is_closed.store(true, Ordering::Release);
        // Whoever is being let in has been when this comes.
        drop(self.refused());
    }

    fn refused(&self) -> MutexGuard<'_, RateLimit> {
        self.refused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The accepting thread.
pub(crate) struct Acceptor {
    waker: mio::Waker,
    stop: Arc<AtomicBool>,
    entrance: Arc<Entrance>,
    thread: JoinHandle<()>,
}

impl Acceptor {
    /// Starts accepting. `on_failure` is told why accepting ended by itself.
    pub(crate) fn start(
        sockets: Vec<(TcpListener, Arc<Listener>)>,
        entrance: Arc<Entrance>,
        on_failure: impl FnOnce(io::Error) + Send + 'static,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = mio::Waker::new(poll.registry(), WAKER)?;
        let mut listening = Vec::new();
        for (number, (socket, listener)) in sockets.into_iter().enumerate() {
            let mut socket = mio::net::TcpListener::from_std(socket);
            poll.registry().register(&mut socket, Token(number), Interest::READABLE)?;
            listening.push((socket, listener));
        }
        let stop = Arc::new(AtomicBool::new(false));
        let failed = RateLimit::default();
        let mut accepting = Accepting { poll, listening, stop: stop.clone(), entrance: entrance.clone(), failed };
        let thread = std::thread::Builder::new().name("acceptor".into()).spawn(move || {
            if let Err(error) = accepting.run() {
                on_failure(error);
            }
        })?;
        Ok(Self { waker, stop, entrance, thread })
    }

    /// Ends accepting, also by others who use the same entrance; the addresses of TCP are free when this returns.
    pub(crate) fn stop(self) {
        self.entrance.close();
        self.stop.store(true, Ordering::Release);
        // An eventfd's write fails only when its counter is full, and then the thread wakes anyway.
        drop(self.waker.wake());
        if self.thread.join().is_err() {
            tracing::error!("the accepting thread panicked");
        }
    }
}

struct Accepting {
    poll: Poll,
    listening: Vec<(mio::net::TcpListener, Arc<Listener>)>,
    stop: Arc<AtomicBool>,
    entrance: Arc<Entrance>,
    failed: RateLimit,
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
            // An idle socket costs a call that finds nothing; clients come rarely enough.
            timeout = (0..self.listening.len()).filter_map(|number| self.accept_all(number)).min();
        }
        Ok(())
    }

    /// Accepts what waits at a socket. `Some` when the machine is at a limit: to be tried again after that time, because the
    /// readiness that was told is not told again.
    fn accept_all(&mut self, number: usize) -> Option<Duration> {
        while !self.stop.load(Ordering::Acquire) {
            match self.listening[number].0.accept() {
                Ok((stream, peer)) => self.hand_over(stream.into(), peer, number),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                // The peer was gone before it was accepted.
                Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted) => {
                }
                Err(error) => {
                    self.entrance.status.accept_failures.fetch_add(1, Ordering::Relaxed);
                    if let Some(more) = self.failed.permit() {
                        tracing::error!(more, "cannot accept connections: {error}; retrying every {PAUSE:?}");
                        self.entrance.report(format!("cannot accept connections: {error}"));
                    }
                    return Some(PAUSE);
                }
            }
        }
        None
    }

    fn hand_over(&mut self, stream: TcpStream, peer: SocketAddr, number: usize) {
        if let Err(error) = stream.set_nodelay(true) {
            // The connection is gone already, or it works with more delay.
            tracing::debug!(%peer, "TCP_NODELAY could not be set: {error}");
        }
        // Redis clients send no heartbeats, and may be idle for any time.
        if let Err(error) = socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE) {
            tracing::debug!(%peer, "SO_KEEPALIVE could not be set: {error}");
        }
        self.entrance.let_in(stream, peer, &self.listening[number].1);
    }
}

/// Lets one line through per [`LOG_EVERY`] and counts the others.
#[derive(Default)]
pub(crate) struct RateLimit {
    last: Option<Instant>,
    held_back: u64,
}

impl RateLimit {
    /// `Some` with the number held back since the last line, if a line may be logged now.
    pub(crate) fn permit(&mut self) -> Option<u64> {
        if self.last.is_some_and(|last| last.elapsed() < LOG_EVERY) {
            self.held_back += 1;
            return None;
        }
        self.last = Some(Instant::now());
        Some(std::mem::take(&mut self.held_back))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use lockgate_wire::ConnectionId;

    use super::*;
    use crate::driver::{Driver, epoll::EpollDriver};
    use crate::shard_loop::inbox::inbox;

    struct World {
        drivers: Vec<EpollDriver>,
        receivers: Vec<crossbeam_channel::Receiver<Message>>,
        inboxes: Arc<[InboxSender]>,
        status: Arc<NodeStatus>,
        entrance: Arc<Entrance>,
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
        let bound = Bound::new("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.address;
        assert!(TcpStream::connect(address).is_err(), "nobody connects before the node listens");
        let (inboxes, on_failure): (Arc<[InboxSender]>, _) = (senders.into(), |error| panic!("{error}"));
        let sockets = vec![(bound.listen().unwrap(), Arc::default())];
        let entrance = Arc::new(Entrance::new(inboxes.clone(), status.clone(), limits));
        let acceptor = Acceptor::start(sockets, entrance.clone(), on_failure).unwrap();
        World { drivers, receivers, inboxes, status, entrance, acceptor, address }
    }

    fn accepted(world: &World, shard: usize) -> (ConnectionId, TcpStream) {
        match world.receivers[shard].recv_timeout(Duration::from_secs(20)).unwrap() {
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
        let kept: Vec<_> =
            (0..REFUSAL_ROOM).map(|_| (TcpStream::connect(world.address).unwrap(), accepted(&world, 0))).collect();
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0);
        assert_eq!(world.status.connections_refused.load(Ordering::Relaxed), 1);
        world.acceptor.stop();
        assert!(TcpStream::connect(world.address).is_err(), "a stopped node does not listen");
        drop(kept);
    }

    #[test]
    fn descriptors_that_files_need_are_not_given_to_connections() {
        let world = start(2, 100, 3);
        let kept: Vec<_> = (0..3).map(|_| TcpStream::connect(world.address).unwrap()).collect();
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0);
        accepted(&world, 0);
        world.status.shards[0].connections.fetch_sub(1, Ordering::Relaxed);
        world.entrance.more_descriptors.store(1, Ordering::Relaxed);
        let mut refused = TcpStream::connect(world.address).unwrap();
        refused.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap(), 0, "what a connection has beside its own one counts too");
        world.entrance.more_descriptors.store(0, Ordering::Relaxed);
        let _next = TcpStream::connect(world.address).unwrap();
        accepted(&world, 1);
        world.acceptor.stop();
        drop((kept, world.drivers));
    }

    #[test]
    fn no_shard_gets_a_connection_by_any_way_once_accepting_has_stopped() {
        let world = start(1, 100, 100);
        world.acceptor.stop();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(!world.entrance.let_in(stream, world.address, &Arc::default()));
        assert!(world.receivers[0].is_empty());
    }

    #[test]
    fn a_shard_that_takes_nothing_holds_up_no_stop() {
        let world = start(1, 100, 100);
        while world.inboxes[0].try_send(Message::Stop).is_none() {}
        let _client = TcpStream::connect(world.address).unwrap();
        while world.status.shards[0].connections.load(Ordering::Relaxed) == 0 {
            std::thread::yield_now();
        }
        let (told, stopped) = crossbeam_channel::bounded(1);
        std::thread::spawn(move || {
            world.acceptor.stop();
            told.send(()).unwrap();
        });
        stopped.recv_timeout(Duration::from_secs(20)).expect("it stops");
        drop((world.receivers, world.drivers));
    }

    #[test]
    fn lines_of_a_kind_are_rare_and_say_how_many_were_held_back() {
        let mut limit = RateLimit::default();
        assert_eq!(limit.permit(), Some(0));
        assert_eq!((limit.permit(), limit.permit()), (None, None));
        limit.last = Some(Instant::now() - LOG_EVERY);
        assert_eq!(limit.permit(), Some(2));
    }
}
