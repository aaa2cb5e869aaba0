//! The way in for clients: its addresses are held from the beginning of a start and opened at its end.

use std::net::SocketAddr;
use std::sync::Arc;

use crossbeam_channel::Sender;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::supervise::{Event, Node};
use super::{Failure, ServerError};
use crate::admin::AdminSettings;
use crate::config::Config;
use crate::listen::{AcceptLimits, Acceptor, Bound, Entrance, Listener};
use crate::quic::{Quic, Served, Shared};
use crate::status::Phase;
use crate::tls::Certificate;

/// Descriptors of a shard for its poll, its waker, its journals and files on their way from one name to another.
const DESCRIPTORS_PER_SHARD: usize = 16;
/// Descriptors of everything else: listeners, the lock, standard streams.
const OTHER_DESCRIPTORS: usize = 64;

/// See the module.
pub(super) struct Door {
    /// One for each listener of the configuration, in its order.
    sockets: Vec<Bound>,
    pub(super) tls: Option<Arc<Certificate>>,
}

impl Door {
    /// Takes the addresses, and reads the certificate. Nobody can connect.
    pub(super) fn hold(config: &Config) -> Result<Self, ServerError> {
        let tls = config.tls.as_ref().map(Certificate::load).transpose().map_err(ServerError::Tls)?.map(Arc::new);
        let mut sockets = Vec::new();
        for one in &config.listeners {
            let bound = bind("clients", one.bind)?;
            let (what, address) = ("QUIC clients (UDP)", bound.address);
            let bound = if one.quic { bound.with_udp() } else { Ok(bound) };
            sockets.push(bound.map_err(|error| ServerError::Bind { what, address, error })?);
        }
        Ok(Self { sockets, tls })
    }

    /// Where each listener of the configuration listens.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.sockets.iter().map(|bound| bound.address)
    }

    /// Where clients connect first of all.
    pub(super) fn address(&self) -> SocketAddr {
        self.sockets[0].address
    }
}

pub(super) fn bind(what: &'static str, address: SocketAddr) -> Result<Bound, ServerError> {
    Bound::new(address).map_err(|error| ServerError::Bind { what, address, error })
}

impl Node {
    /// Opens the door.
    pub(super) fn let_clients_in(
        &mut self,
        door: Door,
        config: &Config,
        events: &Sender<Event>,
    ) -> Result<(), ServerError> {
        let told = events.clone();
        let on_failure = move |error: std::io::Error| drop(told.send(Event::Failed(Failure::of("acceptor", error))));
        let (node, node_min) = descriptors_for_connections(self.data.disk.max_open_files(), config);
        let limits = AcceptLimits {
            skip_zero: config.skip_zero_for_clients,
            per_shard: config.limits.connections_per_shard as usize,
            node,
            node_min,
        };
        let (mut sockets, mut by_quic) = (Vec::new(), Vec::new());
        for (mut bound, one) in door.sockets.into_iter().zip(&config.listeners) {
            let address = bound.address;
            if !one.tls && !address.ip().is_loopback() {
                tracing::warn!(
                    "{address}: TLS is off, so API keys and passwords are sent in plaintext; set tls.cert_file and \
                     tls.key_file"
                );
            }
            let (name, endpoints): (Arc<str>, Arc<[String]>) = (one.name.as_str().into(), one.advertise.clone().into());
            if let Some((socket, certificate)) = bound.udp.take().zip(door.tls.clone()) {
                let (name, endpoints) = (name.clone(), endpoints.clone());
                let listener = Listener {
                    name,
                    endpoints,
                    excluded: one.excluded.clone(),
                    over_quic: true,
                    ..Listener::default()
                };
                by_quic.push(Served { socket, certificate, listener: Arc::new(listener) });
            }
            let listener = Listener {
                name,
                endpoints,
                tls: door.tls.clone().filter(|_| one.tls),
                origins: config.websocket_origins.clone(),
                excluded: one.excluded.clone(),
                kafka: config.kafka,
                resp_topic: config.resp_topic.as_str().into(),
                ..Listener::default()
            };
            let socket = bound.listen().map_err(|error| Failure::of("listener", format!("{address}: {error}")))?;
            tracing::info!(listener = one.name, %address, tls = one.tls, quic = one.quic, "listening for clients");
            sockets.push((socket, Arc::new(listener)));
        }
        let entrance = Arc::new(Entrance::new(self.inboxes.clone(), self.status.clone(), limits));
        self.admin.open_api(entrance.clone());
        let acceptor = Acceptor::start(sockets, entrance.clone(), on_failure);
        self.acceptor = Some(acceptor.map_err(|error| Failure::of("acceptor", error))?);
        if !by_quic.is_empty() {
            let (limits, connections_max) = (config.limits.clone(), config.quic_connections);
            let shared = Shared { entrance, status: self.status.clone(), limits, connections_max };
            let told = events.clone();
            // The supervisor is gone only when it has waited long enough for this.
            let on_end = move |failure| drop(told.send(Event::QuicEnded(failure)));
            self.quic = Some(Quic::start(by_quic, shared, on_end).map_err(|error| Failure::of("quic", error))?);
        }
        self.status.enter(Phase::Ready);
        Ok(())
    }
}

/// Takes as many descriptors as the machine lets this process have.
pub(super) fn take_descriptors() {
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
        + AdminSettings::of(config).max_connections
        + DESCRIPTORS_PER_SHARD * usize::from(config.shards);
    (all.saturating_sub(files), all - all / 2)
}
