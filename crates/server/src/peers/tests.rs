//! The peer threads of two nodes over real sockets, with plain inboxes in place of shards.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use crossbeam_channel::Receiver;
use lockgate_wire::proto::LinkClass;
use lockgate_wire::{ConnectionId, NodeId};

use super::accept::{PREAMBLE_MS, WAITING_MAX};
use super::*;
use crate::driver::Driver;
use crate::driver::epoll::EpollDriver;
use crate::inbox::inbox;
use crate::timeouts::bound;

const LINK: PeerLink = PeerLink { node: NodeId(7), class: LinkClass::Forward };

/// The timeout for expected events. Tests never sleep for it.
fn max_wait() -> Duration {
    bound(20)
}

struct Node {
    shards: Vec<Receiver<Message>>,
    status: Arc<NodeStatus>,
    peers: Peers,
    address: SocketAddr,
    /// Only provide the inboxes' wake handles.
    _drivers: Vec<EpollDriver>,
}

impl Node {
    fn new(shards: u16) -> Self {
        let node = Self::recovering(shards);
        node.recover();
        while TcpStream::connect(node.address).is_err() {
            std::thread::yield_now();
        }
        node
    }

    fn recovering(shards: u16) -> Self {
        let drivers: Vec<_> = (0..shards).map(|_| EpollDriver::new().unwrap()).collect();
        let (inboxes, receivers): (Vec<_>, Vec<_>) =
            drivers.iter().map(|driver| inbox(driver.wake_handle(), 1024)).unzip();
        let status = Arc::new(NodeStatus::new(shards, 1));
        let bound = BoundSocket::new("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = bound.address;
        let peers = Peers::start(bound, None, inboxes.into(), status.clone(), |error| panic!("{error}")).unwrap();
        Self { shards: receivers, status, peers, address, _drivers: drivers }
    }

    fn recover(&self) {
        for shard in &self.status.shards {
            shard.recovered.store(true, Ordering::Release);
            self.peers.dialler().recovered();
        }
    }

    fn dial(&self, requester: u16, address: &str, shard: u16) {
        let (address, shard, requester) = (HostPort::parse(address).unwrap(), ShardId(shard), ShardId(requester));
        self.peers.dialler().dial(Dial { link: LINK, address, shard, requester }).unwrap();
    }

    /// The next connection handed to a shard.
    fn connection(&self, shard: usize) -> (ConnectionId, TcpStream, Arc<str>, Option<PeerLink>) {
        match self.shards[shard].recv_timeout(max_wait()).unwrap() {
            Message::Peer { connection, stream, peer, dialled, .. } => {
                // Use blocking reads, as the `io_uring` driver does.
                stream.set_nonblocking(false).unwrap();
                stream.set_read_timeout(Some(max_wait())).unwrap();
                (connection, stream, peer, dialled)
            }
            other => panic!("{other:?}"),
        }
    }

    fn why_not(&self, shard: usize) -> String {
        match self.shards[shard].recv_timeout(max_wait()).unwrap() {
            Message::DialFailed { link: LINK, why } => why,
            other => panic!("{other:?}"),
        }
    }

    fn refused(&self) -> u64 {
        self.status.peers_refused.load(Ordering::Relaxed)
    }
}

fn stranger(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(max_wait())).unwrap();
    stream
}

/// Whether the remote side closes or resets the connection without sending data.
fn is_closed(mut stream: &TcpStream) -> bool {
    match stream.read(&mut [0]) {
        Ok(count) => count == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn a_connection_comes_to_the_shard_that_was_named_with_nothing_read_but_its_preamble() {
    let (one, other) = (Node::new(2), Node::new(3));
    for (requester, named, expected) in [(1, 2, 2), (0, 0, 0), (1, 7, 1), (0, u16::MAX, 0)] {
        one.dial(requester, &other.address.to_string(), named);
        let (id, mut ours, peer, dialled) = one.connection(requester.into());
        assert_eq!((&*peer, dialled), (other.address.to_string().as_str(), Some(LINK)));
        ours.write_all(b"first").unwrap();
        let (other_id, mut theirs, peer, dialled) = other.connection(expected);
        assert_eq!((&*peer, dialled), (ours.local_addr().unwrap().to_string().as_str(), None));
        let mut bytes = [0; 5];
        theirs.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"first");
        theirs.write_all(b"after").unwrap();
        ours.read_exact(&mut bytes).unwrap();
        assert_eq!(&bytes, b"after", "nothing stands before what the other side says first");
        assert!(ours.nodelay().unwrap() && theirs.nodelay().unwrap());
        assert!(one.status.next_connection() > id && other.status.next_connection() > other_id, "ids are used once");
    }
    assert!(one.shards.iter().chain(&other.shards).all(Receiver::is_empty));
    one.peers.stop();
    other.peers.stop();
}

#[test]
fn a_missing_or_invalid_preamble_closes_only_that_connection() {
    let node = Node::new(1);
    let before = node.refused();
    let (silent, mut half) = (stranger(node.address), stranger(node.address));
    half.write_all(&preamble::of(ShardId(0))[..7]).unwrap();
    let mut rude = stranger(node.address);
    rude.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    assert!(is_closed(&rude));
    let other = Node::new(1);
    other.dial(0, &node.address.to_string(), 0);
    node.connection(0);
    let begin = Instant::now();
    assert!(is_closed(&silent) && is_closed(&half));
    assert!(begin.elapsed() < Duration::from_millis(PREAMBLE_MS) + max_wait() / 2);
    while node.refused() < before + 3 {
        std::thread::yield_now();
    }
    assert!(node.shards[0].is_empty(), "no shard heard of them");
    other.peers.stop();
    node.peers.stop();
}

#[test]
fn one_silent_connection_too_many_takes_the_place_of_the_oldest() {
    let node = Node::new(1);
    let mut strangers: Vec<_> = (0..=WAITING_MAX).map(|_| stranger(node.address)).collect();
    let begin = Instant::now();
    assert!(is_closed(&strangers[0]));
    assert!(begin.elapsed() < Duration::from_millis(PREAMBLE_MS) / 2, "it was not closed for its silence");
    strangers[WAITING_MAX].write_all(&preamble::of(ShardId(0))).unwrap();
    node.connection(0);
    node.peers.stop();
}

#[test]
fn nodes_that_come_at_once_take_no_place_of_each_other() {
    let (driver, status) = (EpollDriver::new().unwrap(), Arc::new(NodeStatus::new(1, 1)));
    let (inbox, shard) = inbox(driver.wake_handle(), 1024);
    status.shards[0].recovered.store(true, Ordering::Release);
    let shared = Arc::new(Shared { tls: None, inboxes: Arc::new([inbox]), status, refused: Mutex::default() });
    let (bound, recovered) = (BoundSocket::new("127.0.0.1:0".parse().unwrap()).unwrap(), Notify::new());
    let address = bound.address;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut serving = std::pin::pin!(accept::serve(bound, &recovered, &shared));
        assert!(tokio::time::timeout(RETRY, &mut serving).await.is_err(), "it listens");
        // Connect on the accepting thread, so that all connections are pending before the first is accepted.
        let come = |_| {
            let mut node = stranger(address);
            node.write_all(&preamble::of(ShardId(0))).unwrap();
            node
        };
        let nodes: Vec<_> = (0..2 * WAITING_MAX).map(come).collect();
        let all = async {
            while shard.len() < nodes.len() {
                tokio::time::sleep(RETRY).await;
            }
        };
        tokio::select! {
            error = &mut serving => panic!("{error}"),
            given = tokio::time::timeout(max_wait(), all) => given.expect("the shard gets all of them"),
        }
    });
}

#[test]
fn a_shard_is_told_why_a_node_cannot_be_reached() {
    let node = Node::new(2);
    let nobody = BoundSocket::new("127.0.0.1:0".parse().unwrap()).unwrap();
    node.dial(1, &nobody.address.to_string(), 0);
    let why = node.why_not(1);
    assert!(why.starts_with(&nobody.address.to_string()) && why.contains("refused"), "{why}");
    node.dial(0, "no..name:7401", 0);
    assert!(node.why_not(0).starts_with("no..name:7401: "));
    let by_name = format!("localhost:{}", node.address.port());
    node.dial(0, &by_name, 1);
    assert_eq!(node.connection(0).3, Some(LINK));
    assert_eq!(node.connection(1).3, None);
    node.peers.stop();
}

#[test]
fn a_node_that_does_not_answer_is_given_up_in_time() {
    // With a full backlog, the kernel ignores further connection attempts.
    let deaf = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    deaf.bind(&"127.0.0.1:0".parse::<SocketAddr>().unwrap().into()).unwrap();
    deaf.listen(0).unwrap();
    let address = deaf.local_addr().unwrap().as_socket().unwrap();
    let mut queued = Vec::new();
    while let Ok(stream) = TcpStream::connect_timeout(&address, Duration::from_millis(200)) {
        queued.push(stream);
    }
    let node = Node::new(1);
    let begin = Instant::now();
    node.dial(0, &address.to_string(), 0);
    let why = node.why_not(0);
    assert!(why.ends_with(&format!("no response within {DIAL_MS} ms")), "{why}");
    assert!(begin.elapsed() >= Duration::from_millis(DIAL_MS) - Duration::from_millis(50), "it had its time");
    node.peers.stop();
}

#[test]
fn the_dial_queue_is_bounded() {
    let (dials, _wanted) = mpsc::channel(DIALS_MAX);
    let dialler = Dialler { dials, recovered: Arc::default() };
    let dial = || Dial {
        link: LINK,
        address: HostPort::parse("127.0.0.1:1").unwrap(),
        shard: ShardId(0),
        requester: ShardId(0),
    };
    assert!((0..DIALS_MAX).all(|_| dialler.dial(dial()).is_ok()));
    assert!(dialler.dial(dial()).unwrap_err().contains(&format!("{DIALS_MAX} peer connections")));
}

#[test]
fn other_nodes_are_let_in_once_all_shards_have_recovered_and_not_after_the_stop() {
    let node = Node::recovering(2);
    node.status.shards[0].recovered.store(true, Ordering::Release);
    node.peers.dialler().recovered();
    let other = Node::new(1);
    node.dial(0, &other.address.to_string(), 0);
    node.connection(0);
    assert!(TcpStream::connect(node.address).is_err(), "a shard is missing, although this node may reach others");
    node.recover();
    while TcpStream::connect(node.address).is_err() {
        std::thread::yield_now();
    }
    let (waiting, begin) = (stranger(node.address), Instant::now());
    node.peers.stop();
    assert!(begin.elapsed() < Duration::from_millis(PREAMBLE_MS) / 2, "pending connections do not delay the stop");
    assert!(is_closed(&waiting));
    TcpListener::bind(node.address).expect("the address is free");
    other.peers.stop();
}
