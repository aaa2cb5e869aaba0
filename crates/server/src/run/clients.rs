//! The client listeners. Their addresses are bound when startup begins, and accept connections when it completes.

use std::net::SocketAddr;
use std::sync::Arc;

use crossbeam_channel::Sender;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::supervise::{Event, Node};
use super::{Failure, ServerError};
use crate::accept::{AcceptLimits, Acceptor, Admission};
use crate::admin::AdminSettings;
use crate::config::{Config, ListenerConfig, Protocol};
use crate::net::{BoundSocket, Listener};
use crate::quic::{Quic, QuicSocket, Shared};
use crate::status::Phase;
use crate::tls::Certificate;

/// Descriptors reserved per shard: its poller, its waker, its journals, and files being renamed.
const DESCRIPTORS_PER_SHARD: usize = 16;
/// Descriptors reserved for listeners, the lock and the standard streams.
const OTHER_DESCRIPTORS: usize = 64;

/// The bound sockets of the client listeners, and their certificate.
pub(super) struct ClientListeners {
    /// One per configured listener, in the same order.
    sockets: Vec<BoundSocket>,
    tls: Option<Arc<Certificate>>,
}

impl ClientListeners {
    /// Binds the addresses. Clients cannot connect yet.
    pub(super) fn bind(config: &Config, tls: Option<Arc<Certificate>>) -> Result<Self, ServerError> {
        let sockets = config.listeners.iter().map(bind_listener).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { sockets, tls })
    }

    /// The bound address of each configured listener.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.sockets.iter().map(|bound| bound.address)
    }

    /// The address of the default listener.
    pub(super) fn address(&self) -> SocketAddr {
        self.sockets[0].address
    }
}

pub(super) fn bind_listener(listener: &ListenerConfig) -> Result<BoundSocket, ServerError> {
    let bound = bind("clients", listener.bind)?;
    let address = bound.address;
    let bound = if listener.quic { bound.with_udp() } else { Ok(bound) };
    bound.map_err(|error| ServerError::Bind { what: "QUIC clients (UDP)", address, error })
}

pub(super) fn bind(purpose: &'static str, address: SocketAddr) -> Result<BoundSocket, ServerError> {
    BoundSocket::new(address).map_err(|error| ServerError::Bind { what: purpose, address, error })
}

impl Node {
    /// Starts accepting clients, and marks the node ready.
    pub(super) fn accept_clients(
        &mut self,
        client_listeners: ClientListeners,
        config: &Config,
        events: &Sender<Event>,
    ) -> Result<(), ServerError> {
        let sender = events.clone();
        let on_failure = move |error: std::io::Error| drop(sender.send(Event::Failed(Failure::of("acceptor", error))));
        let (node, node_min) = descriptors_for_connections(self.data.disk.max_open_files(), config);
        let limits = AcceptLimits {
            skip_zero: config.skip_zero_for_clients,
            per_shard: config.limits.connections_per_shard as usize,
            node,
            node_min,
        };
        let http = self.admin.client_port(!config.is_exposed());
        let kafka_memory = lockgate_kafka::RequestMemory::new(config.kafka_request_memory_bytes);
        let (mut sockets, mut by_quic) = (Vec::new(), Vec::new());
        let mut ports = vec![self.admin_address.port()];
        for (mut bound, one) in client_listeners.sockets.into_iter().zip(&config.listeners) {
            let address = bound.address;
            ports.push(address.port());
            if !one.tls && !address.ip().is_loopback() {
                tracing::warn!(
                    "{address}: TLS is off, so API keys and passwords are sent in plaintext; set tls.cert_file and \
                     tls.key_file"
                );
            }
            let (name, endpoints): (Arc<str>, Arc<[String]>) = (one.name.as_str().into(), one.advertise.clone().into());
            if let Some((socket, certificate)) = bound.udp.take().zip(client_listeners.tls.clone()) {
                let (name, endpoints) = (name.clone(), endpoints.clone());
                let listener = Listener {
                    name,
                    endpoints,
                    excluded: one.excluded.clone(),
                    over_quic: true,
                    ..Listener::default()
                };
                by_quic.push(QuicSocket { socket, certificate, listener: Arc::new(listener) });
            }
            let listener = Listener {
                name,
                endpoints,
                tls: client_listeners.tls.clone().filter(|_| one.tls),
                origins: config.websocket_origins.clone(),
                proxies: one.proxies.clone(),
                excluded: one.excluded.clone(),
                http: (!one.excluded.contains(&Protocol::Http)).then(|| http.clone()),
                kafka: config.kafka,
                kafka_memory: kafka_memory.clone(),
                resp_topic: config.resp_topic.as_str().into(),
                ..Listener::default()
            };
            let socket = bound.listen().map_err(|error| Failure::of("listener", format!("{address}: {error}")))?;
            tracing::info!(listener = one.name, %address, tls = one.tls, quic = one.quic, "listening for clients");
            sockets.push((socket, Arc::new(listener)));
        }
        let admission = Arc::new(Admission::new(self.inboxes.clone(), self.status.clone(), limits));
        self.admin.open_api(admission.clone(), ports);
        self.admin.start_sampling(config, self.status.clone(), self.inboxes.clone());
        let acceptor = Acceptor::start(sockets, admission.clone(), on_failure);
        self.acceptor = Some(acceptor.map_err(|error| Failure::of("acceptor", error))?);
        if !by_quic.is_empty() {
            let (limits, connections_max) = (config.limits.clone(), config.quic_connections);
            let shared = Shared { admission, status: self.status.clone(), limits, connections_max };
            let sender = events.clone();
            // Sending fails only if the supervisor has stopped waiting for this thread.
            let on_end = move |failure| drop(sender.send(Event::QuicEnded(failure)));
            self.quic = Some(Quic::start(by_quic, shared, on_end).map_err(|error| Failure::of("quic", error))?);
        }
        self.status.enter(Phase::Ready);
        Ok(())
    }
}

/// Raises the soft limit on open files to the hard limit.
pub(super) fn raise_open_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!("cannot raise the open file limit: {error}");
    }
}

/// The descriptors that files do not need, and the half of all that clients get regardless. A journal that cannot open
/// its next file fails permanently, whereas a rejected client retries.
fn descriptors_for_connections(max_open_files: usize, config: &Config) -> (usize, usize) {
    let all = getrlimit(Resource::Nofile).current;
    let all = all.map_or(usize::MAX, |all| usize::try_from(all).unwrap_or(usize::MAX));
    let files = max_open_files
        + OTHER_DESCRIPTORS
        + AdminSettings::max_connections(config)
        + DESCRIPTORS_PER_SHARD * usize::from(config.shards);
    (all.saturating_sub(files), all - all / 2)
}
