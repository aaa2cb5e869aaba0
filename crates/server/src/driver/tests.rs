mod alerts;
mod closes;
mod fairness;
mod feed;
mod moves;
mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Instant;

use bytes::Bytes;
use lockgate_engine::limits::FRAME_STALL_MS;
use lockgate_wire::{Error, ErrorKind, FrameKind, Op, proto};

use super::connections::MAX_CONNECTION_BYTES;
use super::epoll::EpollDriver;
use super::sockets::{Kernel, SocketDriver};
use super::uring::UringDriver;
use super::*;
use crate::not_run::not_run;
use crate::timeouts::bound;
use alerts::an_alert_before_a_reset_is_counted;
use closes::unread_input_does_not_destroy_the_last_response;
use fairness::{
    a_deferred_client_counts_as_alive, a_short_response_goes_before_bulky_ones,
    expensive_frames_are_spread_over_rounds, large_frames_take_turns_for_memory,
    many_that_send_much_at_once_are_all_read, peers_are_read_before_clients, reported_writes_cause_no_extra_round,
};
use moves::a_moved_connection_loses_no_byte;
use nodes::{
    both_peers_report_a_tls_mismatch, bytes_written_to_a_peer_are_reported_with_the_next_event,
    eof_closes_a_peer_connection, peers_exchange_frames_over_tls,
};

/// The timeout for expected events. Tests never sleep for it.
fn max_wait() -> Duration {
    bound(20)
}

/// Generates one test per property and driver.
macro_rules! every_driver_keeps {
    ($($promise:ident)*) => {
        every_driver_keeps! { epoll: EpollDriver::new, $($promise)* }
        every_driver_keeps! { uring: UringDriver::new, $($promise)* }
        every_driver_keeps! { uring_without_multishot: UringDriver::without_multishot, $($promise)* }
    };
    ($name:ident: $driver:expr, $($promise:ident)*) => {
        mod $name {
            use super::*;
            $(#[test] fn $promise() {
                if let Some(world) = World::new($driver()) {
                    super::$promise(world);
                }
            })*
        }
    };
}

every_driver_keeps! {
    frames_arrive_whole_and_in_order_however_the_bytes_are_cut
    ten_thousand_small_frames_are_read_and_answered
    a_slow_reader_gets_every_byte_and_written_adds_up
    peer_input_is_always_decoded_as_frames
    peers_exchange_frames_over_tls
    both_peers_report_a_tls_mismatch
    an_alert_before_a_reset_is_counted
    eof_closes_a_peer_connection
    bytes_written_to_a_peer_are_reported_with_the_next_event
    many_pieces_are_sent_as_one_stream
    a_paused_connection_keeps_its_bytes_until_it_is_resumed
    an_idle_connection_holds_no_buffer_and_a_large_frame_only_its_own
    partial_frames_report_progress_once_per_round
    only_a_stalled_unpaused_frame_is_reported_and_only_once
    a_peer_that_sends_no_more_still_gets_what_is_sent
    a_paused_connection_that_is_reset_is_noticed
    garbage_is_reported_once_and_the_error_reaches_the_peer
    unread_input_does_not_destroy_the_last_response
    a_frame_above_the_limit_is_refused_before_it_is_buffered
    a_close_that_cannot_flush_is_enforced_at_its_deadline
    a_peer_that_does_not_close_is_not_waited_for_long
    a_wake_ends_a_wait_and_many_wakes_are_one
    a_paused_connection_that_sends_on_is_held_up_and_loses_nothing
    many_that_send_much_at_once_are_all_read
    expensive_frames_are_spread_over_rounds
    peers_are_read_before_clients
    a_deferred_client_counts_as_alive
    a_short_response_goes_before_bulky_ones
    large_frames_take_turns_for_memory
    reported_writes_cause_no_extra_round
    a_connection_that_is_cut_ends_for_its_peer_too
    dropping_the_driver_aborts_in_flight_io
    a_moved_connection_loses_no_byte
}

/// A handler that records its events.
#[derive(Default)]
struct Recorder {
    frames: Vec<(ConnectionId, Frame)>,
    written: BTreeMap<ConnectionId, usize>,
    first_written: Option<ConnectionId>,
    bad: Vec<FrameError>,
    progressed: usize,
    stalled: Vec<ConnectionId>,
    ended: Vec<ConnectionId>,
    closed: Vec<ConnectionId>,
    paused: BTreeSet<ConnectionId>,
    /// Connections for which `may_read` was called.
    asked: BTreeSet<ConnectionId>,
    /// For each call of `take_buffer_limit`: the frames so far, and whether the connection was paused.
    limited_after: BTreeSet<(usize, bool)>,
    /// Pause a connection after each of its frames.
    one_by_one: bool,
    /// The time spent on each frame.
    busy: Duration,
    limit: u32,
    memory: Option<lockgate_engine::MemoryPools>,
}

impl Handler for Recorder {
    fn memory(&self) -> Option<&lockgate_engine::MemoryPools> {
        self.memory.as_ref()
    }
    fn received_foreign(&mut self, _: ConnectionId, _: crate::config::Protocol, _: bytes::Bytes) {
        panic!("these tests send only native frames");
    }
    fn may_read(&mut self, connection: ConnectionId) -> bool {
        self.asked.insert(connection);
        !self.paused.contains(&connection)
    }
    fn frame_limit(&self, _connection: ConnectionId) -> u32 {
        self.limit
    }
    fn take_buffer_limit(&mut self, connection: ConnectionId) -> Option<usize> {
        self.limited_after.insert((self.frames.len(), self.paused.contains(&connection)));
        None
    }
    fn certified(&mut self, _connection: ConnectionId, _names: std::sync::Arc<[String]>) {}
    fn received(&mut self, connection: ConnectionId, frame: Frame) {
        self.frames.push((connection, frame));
        std::thread::sleep(self.busy);
        if self.one_by_one {
            self.paused.insert(connection);
        }
    }
    fn progressed(&mut self, _connection: ConnectionId) {
        self.progressed += 1;
    }
    fn stalled(&mut self, connection: ConnectionId) {
        self.stalled.push(connection);
    }
    fn ended(&mut self, connection: ConnectionId) {
        self.ended.push(connection);
    }
    fn bad_bytes(&mut self, _connection: ConnectionId, error: FrameError) {
        self.bad.push(error);
    }
    fn written(&mut self, connection: ConnectionId, bytes: usize) {
        self.first_written.get_or_insert(connection);
        *self.written.entry(connection).or_default() += bytes;
    }
    fn closed(&mut self, connection: ConnectionId) {
        self.closed.push(connection);
    }
}

struct World<K: Kernel> {
    driver: SocketDriver<K>,
    recorder: Recorder,
    listener: TcpListener,
    started: Instant,
    /// The offset of the driver's clock.
    ahead_ms: u64,
    next: u64,
}

impl<K: Kernel> World<K> {
    /// `None` where this process may not use `io_uring`, as in most containers.
    fn new(driver: io::Result<SocketDriver<K>>) -> Option<Self> {
        let driver = match driver {
            Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => {
                not_run(&format!("sockets over io_uring: {error}"));
                return None;
            }
            driver => driver.unwrap(),
        };
        Some(Self {
            driver,
            recorder: Recorder { limit: 8 << 20, ..Recorder::default() },
            listener: TcpListener::bind("127.0.0.1:0").unwrap(),
            started: Instant::now(),
            ahead_ms: 0,
            next: 1,
        })
    }
    fn connect(&mut self) -> (ConnectionId, TcpStream) {
        self.connect_by(Arc::default())
    }
    fn connect_by(&mut self, listener: Arc<Listener>) -> (ConnectionId, TcpStream) {
        let client = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(max_wait())).unwrap();
        client.set_write_timeout(Some(max_wait())).unwrap();
        let id = ConnectionId(self.next);
        self.next += 1;
        self.driver.open(id, self.listener.accept().unwrap().0, listener).unwrap();
        (id, client)
    }
    fn now(&self) -> MonoTime {
        MonoTime(self.started.elapsed().as_nanos() as u64).plus_ms(self.ahead_ms)
    }
    fn round(&mut self) {
        self.driver.wait(Some(Duration::from_millis(5))).unwrap();
        let now = self.now();
        self.driver.receive(now, &mut self.recorder);
        self.driver.flush(now);
    }
    fn until(&mut self, what: &str, done: impl Fn(&Recorder) -> bool) {
        let begin = Instant::now();
        while !done(&self.recorder) {
            assert!(begin.elapsed() < max_wait(), "never happened: {what}");
            self.round();
        }
    }
}

fn frame(request_id: u64, payload: usize) -> OutFrame {
    let payload = Bytes::from((0..payload).map(|n| n as u8 ^ request_id as u8).collect::<Vec<u8>>());
    OutFrame::new(FrameKind::Request, request_id, &proto::Ping::default(), vec![payload])
}

fn frames_arrive_whole_and_in_order_however_the_bytes_are_cut<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    let sizes = [0, 1, 4_000, 31_000, 33_000, 70_000, 5, 3_000_000, 0, 0, 65_536, 12];
    let all: Vec<u8> = sizes.iter().zip(1..).flat_map(|(size, id)| frame(id, *size).to_bytes()).collect();
    let writer = std::thread::spawn(move || {
        let mut at = 0;
        for step in [1, 3, 18, 19, 20, 1000, 4096, 65_537, 1 << 20].into_iter().cycle() {
            let end = all.len().min(at + step);
            client.write_all(&all[at..end]).unwrap();
            at = end;
            if at == all.len() {
                return client;
            }
        }
        unreachable!("a cycle has no end")
    });
    world.until("all frames", |recorder| recorder.frames.len() == sizes.len());
    drop(writer.join().unwrap());
    for ((size, id), (_, got)) in sizes.iter().zip(1..).zip(&world.recorder.frames) {
        let mut expected = bytes::BytesMut::from(&frame(id, *size).to_bytes()[..]);
        assert_eq!(*got, Frame::decode(&mut expected, u32::MAX).unwrap().unwrap());
    }
    world.until("the end", |recorder| recorder.ended == [id]);
}

fn ten_thousand_small_frames_are_read_and_answered<K: Kernel>(mut world: World<K>) {
    const COUNT: usize = 10_000;
    let (id, client) = world.connect();
    let mut sender = client.try_clone().unwrap();
    let all: Vec<u8> = (1..=COUNT as u64).flat_map(|n| frame(n, 20).to_bytes()).collect();
    let answer_bytes = frame(1, 20).size();
    let peer = std::thread::spawn(move || {
        sender.write_all(&all).unwrap();
        let mut responses = vec![0; COUNT * answer_bytes];
        (&client).read_exact(&mut responses).unwrap();
        (client, responses)
    });
    let mut answered = 0;
    let begin = Instant::now();
    while world.recorder.written.get(&id).copied().unwrap_or(0) < COUNT * answer_bytes {
        assert!(begin.elapsed() < max_wait());
        world.round();
        for (_, received) in &world.recorder.frames[answered..] {
            world.driver.send(id, frame(received.request_id, 20));
        }
        answered = world.recorder.frames.len();
    }
    let responses = peer.join().unwrap().1;
    let expected: Vec<u8> = (1..=COUNT as u64).flat_map(|n| frame(n, 20).to_bytes()).collect();
    assert_eq!(responses, expected);
}

fn a_slow_reader_gets_every_byte_and_written_adds_up<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    let big = frame(1, 30_000_000);
    let expected = [big.to_bytes(), frame(2, 100).to_bytes()].concat();
    world.driver.send(id, big);
    world.driver.send(id, frame(2, 100));
    for _ in 0..50 {
        world.round();
    }
    let stuck = world.recorder.written.get(&id).copied().unwrap_or(0);
    assert!(
        stuck > 0 && stuck < expected.len(),
        "{stuck} bytes fit into socket buffers: the test needs a partial write"
    );
    let total = expected.len();
    let reader = std::thread::spawn(move || {
        let mut all = vec![0; total];
        client.read_exact(&mut all).unwrap();
        (client, all)
    });
    world.until("all written", |recorder| recorder.written[&id] == total);
    assert!(reader.join().unwrap().1 == expected);
}

fn peer_input_is_always_decoded_as_frames<K: Kernel>(mut world: World<K>) {
    let for_nodes = Arc::new(Listener { is_peer: true, ..Listener::default() });
    let length_like_tls = u32::from_le_bytes([0x16, 3, 1, 0]) as usize;
    let like_tls = frame(1, length_like_tls + size_of::<u32>() - frame(1, 0).size()).to_bytes();
    let (_, mut node) = world.connect_by(for_nodes.clone());
    node.write_all(&like_tls).unwrap();
    world.until("the frame", |recorder| recorder.frames.len() == 1);
    let (_, mut like_http) = world.connect_by(for_nodes);
    like_http.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    world.until("a refusal", |recorder| recorder.bad.len() == 1);
    assert!(!matches!(world.recorder.bad[0], FrameError::Handshake(_)), "{:?}", world.recorder.bad);
    assert_eq!(world.driver.transports(), Transports::default(), "only client connections are counted");
}

fn many_pieces_are_sent_as_one_stream<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    let pieces: Vec<Bytes> = (0..5000u32).map(|n| Bytes::from(vec![n as u8; (n % 7) as usize])).collect();
    let out = OutFrame::new(FrameKind::Push, 0, &proto::Ping::default(), pieces);
    let expected = out.to_bytes();
    world.driver.send(id, out);
    world.until("all written", |recorder| recorder.written.get(&id) == Some(&expected.len()));
    let mut got = vec![0; expected.len()];
    client.read_exact(&mut got).unwrap();
    assert_eq!(got, expected);
}

fn a_paused_connection_keeps_its_bytes_until_it_is_resumed<K: Kernel>(mut world: World<K>) {
    world.recorder.one_by_one = true;
    let (id, mut client) = world.connect();
    for n in 1..=3 {
        client.write_all(&frame(n, 10).to_bytes()).unwrap();
    }
    world.until("the first frame", |recorder| recorder.frames.len() == 1);
    (0..5).for_each(|_| world.round());
    assert_eq!(world.recorder.frames.len(), 1);
    for n in 2..=3 {
        world.recorder.paused.clear();
        world.driver.resume(id);
        world.until("the next frame", |recorder| recorder.frames.len() == n);
        (0..5).for_each(|_| world.round());
        assert_eq!(world.recorder.frames.len(), n);
        assert!(world.recorder.limited_after.contains(&(n - 1, false)), "a buffer's limit precedes the next read");
    }
}

fn an_idle_connection_holds_no_buffer_and_a_large_frame_only_its_own<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    let big = frame(1, 4 << 20).to_bytes();
    client.write_all(&big[..100_000]).unwrap();
    let begin = Instant::now();
    while world.driver.held(id) == 0 {
        assert!(begin.elapsed() < max_wait());
        world.round();
    }
    world.until("what was sent", |recorder| recorder.progressed > 0);
    (0..5).for_each(|_| world.round());
    let held = world.driver.held(id);
    assert!((100_000..=200_000).contains(&held), "{held} bytes for 100000 that came of {}", big.len());
    let rest = big.slice(100_000..);
    let writer = std::thread::spawn(move || {
        client.write_all(&rest).unwrap();
        client.write_all(&frame(2, 10).to_bytes()).unwrap();
        client
    });
    world.until("both frames", |recorder| recorder.frames.len() == 2);
    assert_eq!(world.driver.held(id), 0);
    for (_, frame) in std::mem::take(&mut world.recorder.frames) {
        let payload = frame.payload;
        drop(frame.body);
        assert!(payload.is_unique(), "only the frame holds its memory");
    }
    drop(writer.join().unwrap());
}

fn partial_frames_report_progress_once_per_round<K: Kernel>(mut world: World<K>) {
    let (_, mut client) = world.connect();
    let one = frame(1, 1000).to_bytes();
    for (n, part) in one[..900].chunks(300).enumerate() {
        client.write_all(part).unwrap();
        world.until("a part", |recorder| recorder.progressed == n + 1);
    }
    client.write_all(&one[900..]).unwrap();
    world.until("the frame", |recorder| recorder.frames.len() == 1);
    assert_eq!(world.recorder.progressed, 3);
}

fn only_a_stalled_unpaused_frame_is_reported_and_only_once<K: Kernel>(mut world: World<K>) {
    let (still, mut still_client) = world.connect();
    let (slow, mut slow_client) = world.connect();
    let (paused, mut paused_client) = world.connect();
    let (idle, _idle_client) = world.connect();
    let one = frame(1, 1000).to_bytes();
    still_client.write_all(&one[..500]).unwrap();
    slow_client.write_all(&one[..500]).unwrap();
    paused_client.write_all(&one[..500]).unwrap();
    world.until("the beginnings", |recorder| recorder.progressed == 3);
    world.recorder.paused.insert(paused);
    for part in 0..4 {
        world.ahead_ms += FRAME_STALL_MS / 2 - 1000;
        let before = world.recorder.progressed;
        paused_client.write_all(&one[500 + part..501 + part]).unwrap();
        slow_client.write_all(&one[500 + part..501 + part]).unwrap();
        world.until("a slow byte", |recorder| recorder.progressed > before);
        if part == 1 {
            assert_eq!(world.recorder.stalled, []);
        }
    }
    assert_eq!(world.recorder.stalled, [still]);
    world.recorder.paused.clear();
    world.driver.resume(paused);
    paused_client.write_all(&one[504..]).unwrap();
    slow_client.write_all(&one[504..]).unwrap();
    world.until("both frames", |recorder| recorder.frames.len() == 2);
    world.ahead_ms += 10 * FRAME_STALL_MS;
    (0..5).for_each(|_| world.round());
    assert_eq!(world.recorder.stalled, [still], "no frame has begun on {slow:?}, {paused:?} and {idle:?}");
    assert_eq!(world.driver.next_deadline(), None);
}

fn a_peer_that_sends_no_more_still_gets_what_is_sent<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    client.write_all(&frame(1, 10).to_bytes()).unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    world.until("the end", |recorder| recorder.ended == [id]);
    assert_eq!((world.recorder.frames.len(), &world.recorder.closed[..]), (1, &[][..]));
    let expected = [frame(1, 10).to_bytes(), frame(2, 10).to_bytes()].concat();
    for n in 1..=2 {
        world.driver.send(id, frame(n, 10));
        world.round();
    }
    let now = world.now();
    world.driver.close(id, now, now.plus_ms(10_000));
    world.until("the close", |recorder| recorder.closed == [id]);
    let mut got = Vec::new();
    client.read_to_end(&mut got).unwrap();
    assert_eq!(got, expected);
    assert_eq!(world.recorder.ended, [id], "told once");
}

fn a_paused_connection_that_is_reset_is_noticed<K: Kernel>(mut world: World<K>) {
    let (id, client) = world.connect();
    world.recorder.paused.insert(id);
    world.driver.send(id, frame(1, 10));
    world.until("written", |recorder| recorder.written.contains_key(&id));
    // Closing with unread bytes resets.
    drop(client);
    world.until("the reset", |recorder| recorder.closed == [id]);
}

fn garbage_is_reported_once_and_the_error_reaches_the_peer<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    let sender = client.try_clone().unwrap();
    let garbage = std::thread::spawn(move || {
        let mut noise = b"SSH-2.0-OpenSSH_9.2p1\r\n".to_vec();
        noise.resize(1 << 20, b'x');
        (&sender).write_all(&noise).expect("no reset: it could take the error from the peer");
        sender.shutdown(std::net::Shutdown::Write).unwrap();
    });
    world.until("the complaint", |recorder| !recorder.bad.is_empty());
    assert!(matches!(world.recorder.bad[..], [FrameError::OtherProtocol(_)]));
    let last_words = frame(7, 50);
    let expected = last_words.to_bytes();
    world.driver.send(id, last_words);
    let now = world.now();
    world.driver.close(id, now, now.plus_ms(10_000));
    world.until("the close", |recorder| recorder.closed == [id]);
    garbage.join().unwrap();
    let mut got = Vec::new();
    client.read_to_end(&mut got).unwrap();
    assert_eq!(got, expected);
    assert_eq!(world.recorder.bad.len(), 1);
}

fn a_frame_above_the_limit_is_refused_before_it_is_buffered<K: Kernel>(mut world: World<K>) {
    world.recorder.limit = 1000;
    let (_, mut client) = world.connect();
    client.write_all(&frame(1, 1000 - frame(1, 0).size()).to_bytes()).unwrap();
    world.until("the largest frame allowed", |recorder| recorder.frames.len() == 1);
    client.write_all(&frame(2, 1001 - frame(1, 0).size()).to_bytes()[..4]).unwrap();
    world.until("the refusal", |recorder| recorder.bad == [FrameError::TooLarge { bytes: 1001, limit: 1000 }]);
}

fn a_close_that_cannot_flush_is_enforced_at_its_deadline<K: Kernel>(mut world: World<K>) {
    let (id, _client) = world.connect();
    world.driver.send(id, frame(1, 30_000_000));
    let now = world.now();
    let deadline = now.plus_ms(50);
    world.driver.close(id, now, deadline);
    assert_eq!(world.driver.next_deadline(), Some(deadline));
    world.until("the close", |recorder| recorder.closed == [id]);
    assert!(world.now() >= deadline);
    assert_eq!(world.driver.next_deadline(), None);
}

fn a_peer_that_does_not_close_is_not_waited_for_long<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    world.driver.send(id, frame(1, 10));
    let now = world.now();
    world.driver.close(id, now, now.plus_ms(1_000_000));
    world.until("the close", |recorder| recorder.closed == [id]);
    let mut got = Vec::new();
    client.read_to_end(&mut got).unwrap();
    assert_eq!(got, frame(1, 10).to_bytes());
}

fn a_wake_ends_a_wait_and_many_wakes_are_one<K: Kernel>(mut world: World<K>) {
    let wake = world.driver.wake_handle();
    let thread = std::thread::spawn(move || (0..1000).for_each(|_| wake.wake()));
    let begin = Instant::now();
    world.driver.wait(Some(max_wait())).unwrap();
    assert!(begin.elapsed() < max_wait());
    thread.join().unwrap();
    world.driver.wake_handle().arm();
    world.driver.wake_handle().wake();
    world.driver.wait(Some(max_wait())).unwrap();
    assert!(begin.elapsed() < max_wait(), "a wake-up after arming is seen");
}

fn a_paused_connection_that_sends_on_is_held_up_and_loses_nothing<K: Kernel>(mut world: World<K>) {
    let (id, mut client) = world.connect();
    world.recorder.paused.insert(id);
    let big = frame(1, 20_000_000);
    let all = big.to_bytes();
    let writer = std::thread::spawn(move || client.write_all(&all).map(|()| client));
    for _ in 0..100 {
        world.round();
        let held = world.driver.held(id);
        assert!(held <= 2 * MAX_CONNECTION_BYTES, "{held} bytes of a paused connection");
    }
    assert!(!writer.is_finished(), "the kernel took everything: the test needs a larger frame");
    world.recorder.limit = u32::MAX;
    world.recorder.paused.clear();
    world.driver.resume(id);
    world.until("the frame", |recorder| recorder.frames.len() == 1);
    assert!(world.recorder.frames[0].1.payload == big.payload[0]);
    drop(writer.join().unwrap().unwrap());
}

fn a_connection_that_is_cut_ends_for_its_peer_too<K: Kernel>(mut world: World<K>) {
    let (stuck, mut stuck_client) = world.connect();
    let (idle, mut idle_client) = world.connect();
    world.driver.send(stuck, frame(1, 30_000_000));
    (0..10).for_each(|_| world.round());
    world.driver.close_all();
    world.until("both closes", |recorder| recorder.closed.len() == 2 && recorder.closed.contains(&idle));
    assert_eq!(world.driver.cut_off(), 1);
    (0..10).for_each(|_| world.round());
    assert_eq!(idle_client.read(&mut [0]).unwrap(), 0);
    let mut got = Vec::new();
    stuck_client.read_to_end(&mut got).unwrap();
    assert!(got.len() < 30_000_000);
}

fn dropping_the_driver_aborts_in_flight_io<K: Kernel>(mut world: World<K>) {
    let (id, mut stuck) = world.connect();
    let (_, mut idle) = world.connect();
    world.driver.send(id, frame(1, 30_000_000));
    (0..10).for_each(|_| world.round());
    let begin = Instant::now();
    drop(world.driver);
    assert!(begin.elapsed() < max_wait() / 5, "a stalled client does not delay the drop");
    let mut got = Vec::new();
    stuck.read_to_end(&mut got).unwrap();
    assert!(got.len() < 30_000_000 && frame(1, 30_000_000).to_bytes().starts_with(&got));
    assert_eq!(idle.read(&mut [0]).unwrap(), 0);
}
