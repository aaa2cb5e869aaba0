//! One QUIC endpoint: admits connections, bounds their lifetime, and hands their streams to shards.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use lockgate_engine::QuicReservation;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connecting, Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::relay::{CUT_OFF, relay};
use super::{CountGuard, QuicSocket, Shared, refusal, shutdown_requested};
use crate::net::Listener;
use crate::tls::{Certificate, client_names};

/// The ALPN protocol.
const PROTOCOL: &[u8] = b"lockgate";
/// The maximum concurrent streams per connection. A client waits to open more.
const STREAMS: u32 = 100;
/// The receive window of a stream.
const STREAM_BYTES: u32 = 1024 * 1024;
/// The receive window and the send window of a connection.
const CONNECTION_BYTES: u32 = 2 * 1024 * 1024;
/// The same while memory is short.
const SMALL_CONNECTION_BYTES: u32 = 64 * 1024;
/// The idle timeout of a connection.
const IDLE_TIMEOUT_MS: u32 = 15_000;
/// The keep-alive interval.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// A live client acknowledges a keep-alive within this time, even if it reads nothing. Shutdown does not wait for
/// clients that stay silent longer.
const LIVENESS_WINDOW: Duration = Duration::from_secs(6);
/// At shutdown, how long a connection without streams waits for its client to close first. Some clients discard unread
/// data when the server closes.
const LINGER: Duration = Duration::from_secs(1);
/// How long the endpoint keeps sending its close notifications.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

const _: () =
    assert!(KEEP_ALIVE.as_secs() < LIVENESS_WINDOW.as_secs() && LIVENESS_WINDOW.as_millis() < IDLE_TIMEOUT_MS as u128);

/// A UDP socket that serves QUIC clients.
pub(super) struct QuicEndpoint {
    endpoint: Endpoint,
    config: ServerConfig,
    certificate: Arc<Certificate>,
    listener: Arc<Listener>,
    shared: Arc<Shared>,
}

impl QuicEndpoint {
    /// Needs the context of a tokio runtime.
    pub(super) fn new(sockets: QuicSocket, shared: Arc<Shared>) -> io::Result<Self> {
        let QuicSocket { socket, certificate, listener } = sockets;
        let mut config = ServerConfig::with_crypto(tls_of(&certificate)?);
        config.transport_config(Arc::new(transport(CONNECTION_BYTES)));
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(EndpointConfig::default(), Some(config.clone()), socket, runtime)?;
        Ok(Self { endpoint, config, certificate, listener, shared })
    }

    /// Serves until shutdown is requested, and then until its connections have ended. Returns an error if it stops
    /// earlier.
    pub(super) async fn serve(self: Arc<Self>, mut deadline: watch::Receiver<Option<Instant>>) -> Result<(), String> {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                incoming = self.endpoint.accept() => {
                    let incoming = incoming.ok_or("reading from the UDP socket failed")?;
                    let peer = incoming.remote_address();
                    if let Some((connecting, counted)) = self.admit(incoming) {
                        let (endpoint, deadline) = (Arc::clone(&self), deadline.clone());
                        connections.spawn(async move {
                            endpoint.connection(peer, connecting, deadline).await;
                            drop(counted);
                        });
                    }
                }
                Some(_) = connections.join_next() => {}
                () = shutdown_requested(&mut deadline) => break,
            }
        }
        loop {
            let end = deadline.borrow_and_update().unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                ended = connections.join_next() => {
                    if ended.is_none() {
                        break;
                    }
                }
                Some(late) = self.endpoint.accept() => late.refuse(),
                Ok(()) = deadline.changed() => {}
                () = sleep_until(end.into()) => {
                    let connections = connections.len();
                    tracing::warn!(connections, "closed QUIC connections with undelivered data");
                    break;
                }
            }
        }
        drop(connections);
        self.endpoint.close(VarInt::from_u32(0), b"the broker is shutting down");
        // A client that misses the close detects it by its idle timeout.
        let _ = timeout(CLOSE_TIMEOUT, self.endpoint.wait_idle()).await;
        Ok(())
    }

    /// Admits or refuses a connection attempt. No state is kept until the client's address has been validated.
    fn admit(&self, incoming: Incoming) -> Option<(Connecting, (CountGuard, Option<QuicReservation>))> {
        let peer = incoming.remote_address();
        if !incoming.remote_address_validated() {
            // Fails only for an attempt that was already retried, which is then refused.
            drop(incoming.retry());
            return None;
        }
        let max = self.shared.connections_max;
        if self.shared.status.quic_connections.load(Ordering::Relaxed) >= max {
            incoming.refuse();
            self.shared
                .admission
                .reject(peer, &format!("the node is at its limit of {max} QUIC connections (limits.quic_connections)"));
            return None;
        }
        let counted = CountGuard::new(&self.shared, |shared| &shared.status.quic_connections);
        let [wanted, least] = [CONNECTION_BYTES, SMALL_CONNECTION_BYTES].map(|bytes| 2 * u64::from(bytes));
        let windows = self.shared.status.pools().map(|pools| QuicReservation::new(pools, wanted, least));
        let connecting = tls_of(&self.certificate).and_then(|crypto| {
            let mut config = self.config.clone();
            // New connections use the current certificate.
            config.crypto = crypto;
            if windows.as_ref().is_some_and(|windows| windows.bytes() < wanted) {
                config.transport_config(Arc::new(transport(SMALL_CONNECTION_BYTES)));
            }
            Ok(incoming.accept_with(Arc::new(config))?)
        });
        match connecting {
            Ok(connecting) => Some((connecting, (counted, windows))),
            Err(error) => {
                tracing::info!("QUIC connection from {peer} closed: {error}");
                None
            }
        }
    }

    /// Serves one connection until its client closes it, it has had no stream for the Hello timeout, or the node shuts
    /// down.
    async fn connection(
        &self,
        peer: SocketAddr,
        connecting: Connecting,
        mut deadline: watch::Receiver<Option<Instant>>,
    ) {
        let time_limit = || self.shared.time(|limits| limits.hello_timeout_ms);
        let connection = match timeout(time_limit(), connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return self.shared.refused(peer, refusal::of(&error)),
            Err(_) => return self.shared.refused(peer, refusal::timed_out()),
        };
        let chain = connection.peer_identity().and_then(|identity| identity.downcast::<Vec<CertificateDer>>().ok());
        let client_names = chain.and_then(|chain| client_names(&chain));
        let listener = Arc::new(Listener { client_names, ..Listener::clone(&self.listener) });
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                stream = connection.accept_bi() => {
                    // The connection has ended. Data already received is still relayed to the shards.
                    let Ok((mut to_client, from_client)) = stream else { break };
                    match self.shared.admission.admit_pair(connection.remote_address(), &listener) {
                        Ok(socket) => {
                            let shared = Arc::clone(&self.shared);
                            streams.spawn(async move { relay(&shared, to_client, from_client, socket).await });
                        }
                        // Fails only if the client has abandoned the stream.
                        Err(_) => drop(to_client.reset(CUT_OFF)),
                    }
                }
                Some(_) = streams.join_next() => {}
                () = sleep(time_limit()), if streams.is_empty() => {
                    return connection.close(VarInt::from_u32(0), b"no stream was opened in time (sessions.hello_timeout)");
                }
                () = shutdown_requested(&mut deadline) => break,
            }
        }
        loop {
            let datagrams = || connection.stats().udp_rx.datagrams;
            let before = datagrams();
            match timeout(LIVENESS_WINDOW, streams.join_next()).await {
                Ok(None) => break,
                Err(_) if datagrams() == before => return,
                _ => {}
            }
        }
        let _ = timeout(LINGER, connection.closed()).await;
    }
}

/// The QUIC crypto configuration for the current certificate.
fn tls_of(certificate: &Certificate) -> io::Result<Arc<QuicServerConfig>> {
    let mut config = rustls::ServerConfig::clone(&certificate.current());
    config.alpn_protocols = vec![PROTOCOL.into()];
    QuicServerConfig::try_from(config).map(Arc::new).map_err(io::Error::other)
}

fn transport(window_bytes: u32) -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS.into())
        .max_concurrent_uni_streams(0u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_BYTES.into())
        .receive_window(window_bytes.into())
        .send_window(window_bytes.into())
        .max_idle_timeout(Some(VarInt::from_u32(IDLE_TIMEOUT_MS).into()))
        .keep_alive_interval(Some(KEEP_ALIVE));
    transport
}
