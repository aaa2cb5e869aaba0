//! One address where clients come by QUIC: who gets a connection and for how long, and the way of its streams to shards.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connecting, Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime, TransportConfig, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::relay::{CUT_OFF, relay};
use super::{Counted, Served, Shared, is_to_end, refusal};
use crate::listen::Listener;
use crate::tls::Certificate;
use crate::tls_names::client_names;

/// What both sides must say they speak (ALPN).
const PROTOCOL: &[u8] = b"lockgate";
/// Streams that a connection has at a time; its client waits with one more.
const STREAMS: u32 = 100;
/// Bytes of a stream that have come and were not taken by its shard; at the bound its client waits.
const STREAM_BYTES: u32 = 1024 * 1024;
/// The same of all streams of a connection, and what was sent on them and has not arrived.
const CONNECTION_BYTES: u32 = 2 * 1024 * 1024;
/// A connection whose client is silent for this long is gone.
const SILENCE_MS: u32 = 15_000;
/// How often a client has to say that it is there.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// Every client that is there is heard of in this time, whatever it reads. When the node stops nobody waits for another one.
const HEARD_WITHIN: Duration = Duration::from_secs(6);
/// How long a connection without streams lingers for its client to close it when the node stops: closing takes from some
/// clients what they have not read.
const LINGER: Duration = Duration::from_secs(1);
/// How long clients are told for that the node is gone.
const FAREWELL: Duration = Duration::from_millis(500);

const _: () = assert!(KEEP_ALIVE.as_secs() < HEARD_WITHIN.as_secs() && HEARD_WITHIN.as_millis() < SILENCE_MS as u128);

/// See the module.
pub(super) struct Door {
    endpoint: Endpoint,
    config: ServerConfig,
    certificate: Arc<Certificate>,
    listener: Arc<Listener>,
    shared: Arc<Shared>,
}

impl Door {
    /// Needs the runtime's context.
    pub(super) fn new(served: Served, shared: Arc<Shared>) -> io::Result<Self> {
        let Served { socket, certificate, listener } = served;
        let mut config = ServerConfig::with_crypto(tls_of(&certificate)?);
        config.transport_config(Arc::new(transport()));
        let runtime = Arc::new(TokioRuntime);
        let endpoint = Endpoint::new(EndpointConfig::default(), Some(config.clone()), socket, runtime)?;
        Ok(Self { endpoint, config, certificate, listener, shared })
    }

    /// Serves until told to end, and then until its connections have ended. An error is why it ended before.
    pub(super) async fn serve(self: Arc<Self>, mut until: watch::Receiver<Option<Instant>>) -> Result<(), String> {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                incoming = self.endpoint.accept() => {
                    let incoming = incoming.ok_or("reading from the UDP socket failed")?;
                    let peer = incoming.remote_address();
                    if let Some((connecting, counted)) = self.let_in(incoming) {
                        let (door, until) = (Arc::clone(&self), until.clone());
                        connections.spawn(async move {
                            door.connection(peer, connecting, until).await;
                            drop(counted);
                        });
                    }
                }
                Some(_) = connections.join_next() => {}
                () = is_to_end(&mut until) => break,
            }
        }
        loop {
            let end = until.borrow_and_update().unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                ended = connections.join_next() => {
                    if ended.is_none() {
                        break;
                    }
                }
                Some(late) = self.endpoint.accept() => late.refuse(),
                Ok(()) = until.changed() => {}
                () = sleep_until(end.into()) => {
                    let connections = connections.len();
                    tracing::warn!(connections, "closed QUIC connections with undelivered data");
                    break;
                }
            }
        }
        drop(connections);
        self.endpoint.close(VarInt::from_u32(0), b"the broker is shutting down");
        // Whoever does not hear of it finds out by the silence.
        let _ = timeout(FAREWELL, self.endpoint.wait_idle()).await;
        Ok(())
    }

    /// Decides about a client that wants a connection. Nothing is kept for one that has not shown that it gets what is sent to
    /// its address.
    fn let_in(&self, incoming: Incoming) -> Option<(Connecting, Counted)> {
        let peer = incoming.remote_address();
        if !incoming.remote_address_validated() {
            // Fails only for one that was asked before, which is refused then.
            drop(incoming.retry());
            return None;
        }
        let max = self.shared.connections_max;
        if self.shared.status.quic_connections.load(Ordering::Relaxed) >= max {
            incoming.refuse();
            self.shared.entrance.turn_away(
                peer,
                &format!("the node is at its limit of {max} QUIC connections (limits.quic_connections)"),
            );
            return None;
        }
        let counted = Counted::new(&self.shared, |shared| &shared.status.quic_connections);
        let connecting = tls_of(&self.certificate).and_then(|crypto| {
            let mut config = self.config.clone();
            // A renewed certificate is for those who come now.
            config.crypto = crypto;
            Ok(incoming.accept_with(Arc::new(config))?)
        });
        match connecting {
            Ok(connecting) => Some((connecting, counted)),
            Err(error) => {
                tracing::info!("QUIC connection from {peer} closed: {error}");
                None
            }
        }
    }

    /// One connection, until its client closes it, has no stream for as long as a Hello may take, or the node stops.
    async fn connection(&self, peer: SocketAddr, connecting: Connecting, mut until: watch::Receiver<Option<Instant>>) {
        let patience = || self.shared.time(|limits| limits.hello_timeout_ms);
        let connection = match timeout(patience(), connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return self.shared.refused(peer, refusal::of(&error)),
            Err(_) => return self.shared.refused(peer, refusal::too_slow()),
        };
        let chain = connection.peer_identity().and_then(|identity| identity.downcast::<Vec<CertificateDer>>().ok());
        let client_names = chain.and_then(|chain| client_names(&chain));
        let listener = Arc::new(Listener { client_names, ..Listener::clone(&self.listener) });
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                stream = connection.accept_bi() => {
                    // It is over. What had come before is still brought to the shards.
                    let Ok((mut to_client, from_client)) = stream else { break };
                    match self.shared.entrance.let_in_pair(connection.remote_address(), &listener) {
                        Ok(socket) => {
                            let shared = Arc::clone(&self.shared);
                            streams.spawn(async move { relay(&shared, to_client, from_client, socket).await });
                        }
                        // Fails only for a stream that its client has given up.
                        Err(_) => drop(to_client.reset(CUT_OFF)),
                    }
                }
                Some(_) = streams.join_next() => {}
                () = sleep(patience()), if streams.is_empty() => {
                    return connection.close(VarInt::from_u32(0), b"no stream was opened in time (sessions.hello_timeout)");
                }
                () = is_to_end(&mut until) => break,
            }
        }
        loop {
            let heard = || connection.stats().udp_rx.datagrams;
            let before = heard();
            match timeout(HEARD_WITHIN, streams.join_next()).await {
                Ok(None) => break,
                Err(_) if heard() == before => return,
                _ => {}
            }
        }
        let _ = timeout(LINGER, connection.closed()).await;
    }
}

/// The certificate that is current, for QUIC.
fn tls_of(certificate: &Certificate) -> io::Result<Arc<QuicServerConfig>> {
    let mut config = rustls::ServerConfig::clone(&certificate.current());
    config.alpn_protocols = vec![PROTOCOL.into()];
    QuicServerConfig::try_from(config).map(Arc::new).map_err(io::Error::other)
}

fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(STREAMS.into())
        .max_concurrent_uni_streams(0u32.into())
        .datagram_receive_buffer_size(None)
        .stream_receive_window(STREAM_BYTES.into())
        .receive_window(CONNECTION_BYTES.into())
        .send_window(CONNECTION_BYTES.into())
        .max_idle_timeout(Some(VarInt::from_u32(SILENCE_MS).into()))
        .keep_alive_interval(Some(KEEP_ALIVE));
    transport
}
