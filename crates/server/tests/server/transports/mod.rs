//! One suite for every transport: plain TCP, TLS, WebSocket, WebSocket over TLS, and QUIC. The client side uses
//! third-party implementations of TLS, WebSocket and QUIC.

mod quic;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use lockgate_server::config::Machine;
use lockgate_server::{Config, Server, ServerError, Sources};
use lockgate_wire::batch::{BatchBuilder, Codec, Record};
use lockgate_wire::op::Body;
use lockgate_wire::proto::{self, CreateTopicOk, FetchOk, HelloOk, PublishOk};
use lockgate_wire::{Error, ErrorKind, Frame, FrameKind, Op, OutFrame};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tungstenite::{Message, WebSocket};

use crate::not_run::not_run;
use crate::timeouts::bound;

/// The timeout for expected events.
fn max_wait() -> Duration {
    bound(60)
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// A transport.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transport {
    Tcp,
    Tls,
    WebSocket,
    WebSocketOverTls,
    Quic,
}

/// A client's connection.
enum Wire {
    Stream(Box<dyn Stream>),
    WebSocket(Box<WebSocket<Box<dyn Stream>>>),
}

impl Wire {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Stream(stream) => stream.write_all(bytes).and_then(|()| stream.flush()),
            Self::WebSocket(socket) => {
                socket.send(Message::Binary(Bytes::copy_from_slice(bytes))).map_err(io::Error::other)
            }
        }
    }

    /// The next bytes received; empty once the broker has closed.
    fn receive(&mut self) -> Bytes {
        match self {
            Self::Stream(stream) => {
                let mut bytes = vec![0; 64 * 1024];
                let count = stream.read(&mut bytes).unwrap();
                bytes.truncate(count);
                bytes.into()
            }
            Self::WebSocket(socket) => match socket.read().unwrap() {
                Message::Binary(bytes) => bytes,
                Message::Close(_) => Bytes::new(),
                other => panic!("{other:?}"),
            },
        }
    }
}

/// A broker that serves one transport.
struct World {
    server: Server,
    tls: Option<Arc<ClientConfig>>,
    transport: Transport,
    _directory: tempfile::TempDir,
}

struct Client {
    wire: Wire,
    buffer: BytesMut,
    last_id: u64,
}

impl World {
    fn new(transport: Transport) -> Self {
        Self::with(transport, &[]).unwrap()
    }

    fn with(transport: Transport, settings: &[(&'static str, &str)]) -> Result<Self, ServerError> {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        let mut flags = vec![
            ("data_dir", path("data")),
            ("listen", "127.0.0.1:0".to_owned()),
            ("admin.listen", "127.0.0.1:0".to_owned()),
            ("shards.count", "2".to_owned()),
            ("journal.file_bytes", "8MiB".to_owned()),
            ("sessions.hello_timeout", "1s".to_owned()),
        ];
        let tls = (!matches!(transport, Transport::Tcp | Transport::WebSocket)).then(|| {
            flags.extend([("tls.cert_file", path("cert")), ("tls.key_file", path("key"))]);
            certificate(directory.path())
        });
        if transport == Transport::Quic {
            flags.push(("tls.quic", "on".to_owned()));
        }
        flags.extend(settings.iter().map(|(name, value)| (*name, (*value).to_owned())));
        let sources = Sources { file: None, environment: BTreeMap::new(), flags, machine: Machine::default() };
        let server = Server::start(Config::load(&sources).unwrap())?;
        Ok(Self { server, tls, transport, _directory: directory })
    }

    fn connect(&self) -> Client {
        if self.transport == Transport::Quic {
            return Client::new(Wire::Stream(Box::new(quic::Connection::new(self).stream())));
        }
        let socket = TcpStream::connect(self.server.client_address()).unwrap();
        socket.set_read_timeout(Some(max_wait())).unwrap();
        socket.set_nodelay(true).unwrap();
        let stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(config) => {
                let name = ServerName::try_from("localhost").unwrap();
                Box::new(StreamOwned::new(ClientConnection::new(config.clone(), name).unwrap(), socket))
            }
        };
        Client::new(match self.transport {
            Transport::WebSocket | Transport::WebSocketOverTls => {
                Wire::WebSocket(Box::new(tungstenite::client("ws://localhost/", stream).unwrap().0))
            }
            _ => Wire::Stream(stream),
        })
    }

    fn hello(&self) -> Client {
        let mut client = self.connect();
        client.call::<_, HelloOk>(&proto::Hello::default(), &[]).unwrap();
        client
    }
}

/// Creates a certificate for `localhost`, and returns a client configuration that trusts it.
fn certificate(directory: &Path) -> Arc<ClientConfig> {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["localhost".into()]).unwrap().self_signed(&key).unwrap();
    std::fs::write(directory.join("cert"), certificate.pem()).unwrap();
    std::fs::write(directory.join("key"), key.serialize_pem()).unwrap();
    let mut trusted = RootCertStore::empty();
    trusted.add(CertificateDer::from(certificate)).unwrap();
    #[expect(deprecated, reason = "as in the broker")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions().unwrap();
    Arc::new(builder.with_root_certificates(trusted).with_no_client_auth())
}

impl Client {
    fn new(wire: Wire) -> Self {
        Self { wire, buffer: BytesMut::new(), last_id: 0 }
    }

    fn request<B: Body>(&mut self, body: &B, payload: &[u8]) -> Bytes {
        self.last_id += 1;
        let payload = vec![Bytes::copy_from_slice(payload)];
        OutFrame::new(FrameKind::Request, self.last_id, body, payload).to_bytes()
    }

    /// The next frame; `None` at the connection's end.
    fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = Frame::decode(&mut self.buffer, u32::MAX).unwrap() {
                return Some(frame);
            }
            let bytes = self.wire.receive();
            if bytes.is_empty() {
                return None;
            }
            self.buffer.extend_from_slice(&bytes);
        }
    }

    fn response<A: Body>(&mut self, id: u64) -> Result<(A, Bytes), Error> {
        loop {
            let frame = self.receive().expect("an answer");
            match frame.kind {
                FrameKind::Response if frame.request_id == id => return Ok((frame.message().unwrap(), frame.payload)),
                FrameKind::Error => return Err(Error::from_proto(frame.message().unwrap())),
                _ => {}
            }
        }
    }

    fn call<B: Body, A: Body>(&mut self, body: &B, payload: &[u8]) -> Result<(A, Bytes), Error> {
        let bytes = self.request(body, payload);
        self.wire.send(&bytes).unwrap();
        self.response(self.last_id)
    }

    /// The kind of the error that precedes the close.
    fn closed_with(&mut self) -> ErrorKind {
        let mut last = None;
        while let Some(frame) = self.receive() {
            last = (frame.kind == FrameKind::Error).then(|| Error::from_proto(frame.message().unwrap()).kind);
        }
        last.expect("the connection ended without a word")
    }
}

/// The suite that every transport must pass, with each I/O driver.
fn serves(transport: Transport) {
    serves_by("epoll", transport);
    serves_by("uring", transport);
}

fn serves_by(driver: &str, transport: Transport) {
    let world = match World::with(transport, &[("io.driver", driver)]) {
        // As in most containers.
        Err(error @ ServerError::NoUring(_)) => return not_run(&format!("transports over io_uring: {error}")),
        world => world.unwrap(),
    };
    large_and_small_batches_come_back_as_they_were(&world);
    frames_may_be_cut_anywhere(&world);
    thousands_of_requests_are_answered_in_one_go(&world);
    what_is_no_frame_or_too_large_is_answered_with_the_reason(&world);
    silence_before_hello_has_an_end(&world);
    a_stop_is_announced(world);
}

/// A batch of one record with a value of this size.
fn batch_of(size: u32) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None);
    let value = Some((0..size).map(|n| n as u8).collect());
    builder.push(&Record { value, ..Record::default() }).unwrap();
    builder.build(None)
}

fn large_and_small_batches_come_back_as_they_were(world: &World) {
    let mut client = world.hello();
    let create = proto::CreateTopic { name: "t".into(), partitions: 2, ..Default::default() };
    let topic_id = client.call::<_, CreateTopicOk>(&create, &[]).unwrap().0.topic_id;
    for (offset, size) in [1, 100, 125, 126, 70_000, 1_000_000, 65_000, 0].into_iter().enumerate() {
        let batch = batch_of(size);
        for partition in 0..2 {
            let publish = proto::Publish { topic_id, partition, partitioning_version: 1, ..Default::default() };
            let published = client.call::<_, PublishOk>(&publish, &batch).unwrap().0;
            assert_eq!(published.base_offset, offset as u64);
            let fetch = proto::Fetch { topic_id, partition, offset: offset as u64, ..Default::default() };
            let fetched = client.call::<_, FetchOk>(&fetch, &[]).unwrap().1;
            // Base offset and leader epoch are the broker's.
            assert!(fetched[16..] == batch[16..], "a batch of {size} bytes");
        }
    }
}

fn frames_may_be_cut_anywhere(world: &World) {
    let mut client = world.connect();
    let hello = client.request(&proto::Hello::default(), &[]);
    let ping = client.request(&proto::Ping {}, &[]);
    for byte in [hello, ping].concat() {
        client.wire.send(&[byte]).unwrap();
    }
    client.response::<proto::PingOk>(2).unwrap();
}

fn thousands_of_requests_are_answered_in_one_go(world: &World) {
    let mut client = world.hello();
    let pings: Vec<Bytes> = (0..5000).map(|_| client.request(&proto::Ping {}, &[])).collect();
    client.wire.send(&pings.concat()).unwrap();
    client.response::<proto::PingOk>(client.last_id).unwrap();
}

fn what_is_no_frame_or_too_large_is_answered_with_the_reason(world: &World) {
    // A length that starts with two zeros could be a Kafka request's, until the next bytes arrive.
    let oversized = [&[1, 0, 1, 0][..], &[0, 0, 1, 0, 1, 0, 1, 0]].map(|bytes| (bytes, ErrorKind::FrameTooLarge));
    for (bytes, expected) in oversized.into_iter().chain([(&b"SSH-2.0-x\r\n"[..], ErrorKind::BadFrame)]) {
        let mut client = world.connect();
        client.wire.send(bytes).unwrap();
        assert_eq!(client.closed_with(), expected);
    }
    let mut client = world.hello();
    client.wire.send(&u32::MAX.to_le_bytes()).unwrap();
    assert_eq!(client.closed_with(), ErrorKind::FrameTooLarge);
}

fn silence_before_hello_has_an_end(world: &World) {
    let mut silent = world.connect();
    if matches!(world.transport, Transport::Tcp | Transport::Tls) {
        return assert!(silent.receive().is_none(), "its protocol is unknown, so it gets no frame");
    }
    if world.transport == Transport::Quic {
        // A QUIC stream exists only once its first byte is sent.
        silent.wire.send(&[15]).unwrap();
    }
    assert_eq!(silent.closed_with(), ErrorKind::ConnectionLost);
}

fn a_stop_is_announced(world: World) {
    let mut client = world.hello();
    let stopping = std::thread::spawn(move || world.server.stop().unwrap());
    let mut pushes = Vec::new();
    while let Some(frame) = client.receive() {
        pushes.push(frame.op());
    }
    assert!(pushes.contains(&Some(Op::GoingAway)), "{pushes:?}");
    drop(client);
    stopping.join().unwrap();
}

#[test]
fn plain_tcp_serves() {
    serves(Transport::Tcp);
}

#[test]
fn tls_serves() {
    serves(Transport::Tls);
}

#[test]
fn a_client_without_sni_gets_the_certificate() {
    let mut world = World::new(Transport::Tls);
    Arc::make_mut(world.tls.as_mut().unwrap()).enable_sni = false;
    world.hello();
}

#[test]
fn a_websocket_serves() {
    serves(Transport::WebSocket);
}

#[test]
fn a_websocket_over_tls_serves() {
    serves(Transport::WebSocketOverTls);
}

#[test]
fn quic_serves() {
    serves(Transport::Quic);
}
