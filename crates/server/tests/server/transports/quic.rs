//! A blocking QUIC client stream, and the tests specific to QUIC.

use std::future::Future;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lockgate_wire::proto::{self, CreateTopicOk, HelloOk, PublishOk};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, Endpoint, RecvStream, SendStream, TransportErrorCode};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use super::{Client, Transport, Wire, World, max_wait};
use crate::timeouts::bound;

/// A connection in a runtime of its own.
#[derive(Clone)]
pub(super) struct Connection(Arc<Inner>);

struct Inner {
    runtime: Runtime,
    endpoint: Endpoint,
    quic: quinn::Connection,
    /// The client disappears without closing the connection.
    vanishes: AtomicBool,
}

/// One of its streams.
pub(super) struct Stream {
    sending: SendStream,
    receiving: RecvStream,
    connection: Connection,
}

impl Connection {
    pub(super) fn new(world: &World) -> Self {
        Self::with(world, b"lockgate").unwrap()
    }

    fn with(world: &World, protocol: &[u8]) -> Result<Self, ConnectionError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let mut tls = rustls::ClientConfig::clone(world.tls.as_ref().unwrap());
        tls.alpn_protocols = vec![protocol.into()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let address = world.server.client_address();
        let (endpoint, quic) = runtime.block_on(async {
            let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            let connecting = endpoint.connect_with(config, address, "localhost").unwrap();
            (endpoint, connecting.await)
        });
        Ok(Self(Arc::new(Inner { runtime, endpoint, quic: quic?, vanishes: AtomicBool::new(false) })))
    }

    /// Waits for an expected result.
    fn wait<T>(&self, what: impl Future<Output = T>) -> T {
        self.0.runtime.block_on(async { timeout(max_wait(), what).await }).expect("it comes")
    }

    pub(super) fn stream(&self) -> Stream {
        let (sending, receiving) = self.wait(self.0.quic.open_bi()).unwrap();
        Stream { sending, receiving, connection: self.clone() }
    }

    fn hello(&self) -> Client {
        let mut client = Client::new(Wire::Stream(Box::new(self.stream())));
        client.call::<_, HelloOk>(&proto::Hello::default(), &[]).unwrap();
        client
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !*self.vanishes.get_mut() {
            self.quic.close(0u32.into(), b"");
            self.runtime.block_on(self.endpoint.wait_idle());
        }
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Ok(self.connection.wait(self.receiving.read(into))?.unwrap_or(0))
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.connection.wait(self.sending.write(bytes))?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn every_stream_is_a_connection_of_its_own_up_to_a_number() {
    let world = World::new(Transport::Quic);
    let connection = Connection::new(&world);
    let mut streams: Vec<Client> = (0..100).map(|_| connection.hello()).collect();
    let one_more = async { timeout(Duration::ZERO, connection.0.quic.open_bi()).await };
    assert!(connection.0.runtime.block_on(one_more).is_err(), "it waits for others to end");
    // The stream limit is raised only after about a dozen streams have ended.
    for mut ended in streams.drain(..13) {
        ended.call::<_, proto::CloseOk>(&proto::Close {}, &[]).unwrap();
        while ended.receive().is_some() {}
    }
    connection.hello();
    for mut stream in streams {
        stream.call::<_, proto::PingOk>(&proto::Ping {}, &[]).unwrap();
    }
}

#[test]
fn a_connection_without_streams_is_closed_with_the_reason() {
    let world = World::new(Transport::Quic);
    let connection = Connection::new(&world);
    let closed = connection.wait(connection.0.quic.closed());
    assert!(closed.to_string().contains("sessions.hello_timeout"), "{closed}");
}

#[test]
fn one_connection_more_than_there_may_be_is_refused() {
    let world = World::with(Transport::Quic, &[("limits.quic_connections", "1")]).unwrap();
    let first = Connection::new(&world);
    let _stream = first.hello();
    let Err(ConnectionError::ConnectionClosed(refused)) = Connection::with(&world, b"lockgate") else {
        panic!("it was taken")
    };
    assert_eq!(refused.error_code, TransportErrorCode::CONNECTION_REFUSED);
}

#[test]
fn a_client_that_wants_to_speak_something_else_is_refused() {
    let world = World::new(Transport::Quic);
    let Err(refused) = Connection::with(&world, b"h3") else { panic!("it was taken") };
    assert!(refused.to_string().contains("error 120"), "{refused}");
}

#[test]
fn a_client_that_takes_nothing_holds_up_neither_its_other_streams_nor_a_stop() {
    let world = World::with(Transport::Quic, &[("shutdown.drain_timeout", "100ms")]).unwrap();
    let connection = Connection::new(&world);
    let (mut stuck, mut other) = (connection.hello(), connection.hello());
    let create = proto::CreateTopic { name: "t".into(), partitions: 1, ..Default::default() };
    let topic_id = other.call::<_, CreateTopicOk>(&create, &[]).unwrap().0.topic_id;
    let publish = proto::Publish { topic_id, partitioning_version: 1, ..Default::default() };
    other.call::<_, PublishOk>(&publish, &super::batch_of(900_000)).unwrap();
    // More than all buffers and windows can hold.
    for _ in 0..20 {
        let fetch = stuck.request(&proto::Fetch { topic_id, ..Default::default() }, &[]);
        stuck.wire.send(&fetch).unwrap();
    }
    for _ in 0..20 {
        other.call::<_, proto::PingOk>(&proto::Ping {}, &[]).unwrap();
    }
    world.server.stop().unwrap();
}

#[test]
fn a_client_that_has_vanished_is_not_waited_for() {
    let world = World::with(Transport::Quic, &[("shutdown.drain_timeout", "100s")]).unwrap();
    let connection = Connection::new(&world);
    let client = connection.hello();
    connection.0.vanishes.store(true, Ordering::Relaxed);
    drop((client, connection));
    let began = Instant::now();
    world.server.stop().unwrap();
    assert!(began.elapsed() < bound(50), "{:?}", began.elapsed());
}
