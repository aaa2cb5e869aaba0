//! A node's life cycle: [`run_node`] is the whole sequence, and [`Node::stop`] is the shutdown.
//!
//! Every failure is reported, and shuts the node down in the same way.

mod check;
mod clients;
mod disk_space;
mod inputs;
mod peers;
mod pending;
mod resharding;
mod secret_rotation;
mod shards;
mod supervise;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use lockgate_engine::Level;

pub use self::check::{Checked, check};
use crate::config::Config;
use crate::error::{Failure, ServerError};
use clients::{ClientListeners, bind, raise_open_file_limit};
use inputs::Inputs;
use peers::PeerListener;
use supervise::{AdminPort, Event, Node};

/// Channel capacity for signals and stop requests, in addition to the shards' events.
const SPARE_EVENTS: usize = 16;

/// The addresses of a running node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Addresses {
    /// Clients.
    pub client: SocketAddr,
    /// The dashboard, the HTTP API, probes and metrics.
    pub admin: SocketAddr,
    /// The peer port, if the node is a cluster member.
    pub peer: Option<SocketAddr>,
    /// The administrator key that this start has stored is not accepted by the cluster.
    pub is_admin_key_invalid: bool,
}

/// The supervisor's event channel.
type Events = (Sender<Event>, Receiver<Event>);

/// Runs a node from startup to shutdown.
fn run_node(
    config: &Config,
    with_signals: bool,
    (sender, receiver): Events,
    on_ready: impl FnOnce(Addresses),
) -> Result<(), ServerError> {
    // Shards keep many files open during recovery, and while they wait for other nodes. The admin port's share of the
    // limit is computed next.
    raise_open_file_limit();
    // Check easily fixed problems first, so that they leave no new data directory behind.
    let Inputs { certificates, cluster_key, backup_key, admin_access, admin_settings } = Inputs::load(config)?;
    let client_listeners = ClientListeners::bind(config, certificates.clients.clone())?;
    let peer_listener = PeerListener::bind(config, cluster_key.clone(), certificates.nodes.clone(), &client_listeners)?;
    let admin =
        AdminPort { socket: bind("admin", config.admin_listen)?, access: admin_access, settings: admin_settings };
    // `Node::start` locks the data directory, checks its identity, and serves probes from then on, because the
    // remaining steps may take long.
    let cluster = peer_listener.as_ref().map(PeerListener::cluster);
    let mut node = Node::start(config, cluster, admin, certificates, with_signals, &sender, receiver)?;
    let config = &config.fitted_to_volume();
    let (client, peer) = (client_listeners.address(), peer_listener.as_ref().map(PeerListener::address));
    let started = node
        .start_shards(config, peer_listener, backup_key, &sender)
        .and_then(|()| node.start_trimmer(config))
        .and_then(|()| node.measure_disk_space(config))
        .and_then(|()| node.wait_until_ready())
        .and_then(|()| node.accept_clients(client_listeners, config, &sender));
    if let Err(error) = started {
        return Err(node.abort_startup(error));
    }
    if let Some(key) = cluster_key {
        node.report_secret_rotation(&key);
    }
    let is_admin_key_invalid = node.has_created_invalid_key();
    let addresses = Addresses { client, admin: node.admin_address, peer, is_admin_key_invalid };
    let peer_text = peer.map(|peer| format!(", other nodes {peer}")).unwrap_or_default();
    let message = format!("ready: clients {client}, admin {}{peer_text}", addresses.admin);
    node.status.events.record_node_event(Level::Info, "ready", &message);
    let scheme = if config.admin_tls.is_some() { "https" } else { "http" };
    tracing::info!("dashboard: {scheme}://{}/", addresses.admin);
    on_ready(addresses);
    let failures = node.wait_for_shutdown();
    node.stop(failures)
}

fn events(config: &Config) -> Events {
    bounded(SPARE_EVENTS + 4 * usize::from(config.shards))
}

/// Runs a node until a signal stops it. `on_ready` is called once clients can connect.
pub fn run(config: Config, on_ready: impl FnOnce(Addresses)) -> Result<(), ServerError> {
    crate::huge_pages::defer();
    crate::log::start(&config).map_err(ServerError::Thread)?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let on_ready = |addresses| {
        // The startup messages must be in the log before readiness is announced.
        crate::log::flush();
        on_ready(addresses);
    };
    let ended = run_node(&config, true, events(&config), on_ready);
    // The process may exit next.
    crate::log::flush();
    match ended {
        Err(ServerError::StoppedWhileStarting) => Ok(()),
        ended => ended,
    }
}

/// A node in this process, on a thread of its own.
pub struct Server {
    addresses: Addresses,
    events: Sender<Event>,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
}

impl Server {
    /// Starts a node and returns once clients can connect. It installs no signal handlers.
    pub fn start(config: Config) -> Result<Server, ServerError> {
        let (sender, receiver) = events(&config);
        let events = sender.clone();
        let (ready, is_ready) = bounded(1);
        // The caller waits for the addresses, so sending cannot fail.
        let supervisor =
            move || run_node(&config, false, (sender, receiver), |addresses| ready.send(addresses).unwrap_or_default());
        let thread =
            std::thread::Builder::new().name("supervisor".into()).spawn(supervisor).map_err(ServerError::Thread)?;
        match is_ready.recv() {
            Ok(addresses) => Ok(Server { addresses, events, thread: Some(thread) }),
            Err(_) => Err(join_supervisor(thread).err().unwrap_or(ServerError::StoppedWhileStarting)),
        }
    }

    /// The address of the default client listener.
    pub fn client_address(&self) -> SocketAddr {
        self.addresses.client
    }

    /// The address of the admin port.
    pub fn admin_address(&self) -> SocketAddr {
        self.addresses.admin
    }

    /// The address of the peer port, if the node is a cluster member.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.addresses.peer
    }

    /// Shuts down gracefully, and waits until the node has stopped.
    pub fn stop(self) -> Result<(), ServerError> {
        self.request_stop();
        self.wait()
    }

    /// Waits until the node has stopped.
    pub fn wait(mut self) -> Result<(), ServerError> {
        self.thread.take().map_or(Ok(()), join_supervisor)
    }

    fn request_stop(&self) {
        // A full channel already holds an event that stops the node; a closed one means that it has stopped.
        drop(self.events.try_send(Event::StopRequested));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.request_stop();
            if let Err(error) = join_supervisor(thread) {
                tracing::error!("{error}");
            }
        }
    }
}

fn join_supervisor(supervisor: JoinHandle<Result<(), ServerError>>) -> Result<(), ServerError> {
    supervisor.join().unwrap_or_else(|panic| Err(Failure::of("supervisor", panic_text(&*panic)).into()))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}
