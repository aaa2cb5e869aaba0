//! A node from start to stop: [`live`] is the whole sequence, and [`Node::stop`] its end.
//!
//! Whatever fails takes the node down the same way, and every failure is reported.

mod clients;
mod error;
mod moving;
mod peers;
mod shards;
mod supervise;
#[cfg(test)]
mod tests;
mod untold;

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use lockgate_engine::Level;

use crate::config::{Config, IoDriver};
use crate::driver::uring::UringDriver;
use crate::tls::{Certificate, Certificates};
use clients::{Door, bind, take_descriptors};
pub use error::{Failure, ServerError};
use peers::Gate;
use supervise::{Event, Node};

/// Room for signals and a client's wishes, beside what each shard may say.
const SPARE_EVENTS: usize = 16;

/// Where a node that has started can be reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Addresses {
    /// Clients.
    pub client: SocketAddr,
    /// The dashboard, the HTTP API, probes and metrics.
    pub admin: SocketAddr,
    /// The cluster's other nodes, if it is one of several.
    pub peer: Option<SocketAddr>,
}

/// What the node's parts tell it, and where it hears of that.
type Events = (Sender<Event>, Receiver<Event>);

/// A node's life.
fn live(
    config: &Config,
    with_signals: bool,
    (told, heard): Events,
    on_ready: impl FnOnce(Addresses),
) -> Result<(), ServerError> {
    // First what is soon mended, so that it leaves no new data directory behind.
    if config.io_driver == IoDriver::Uring {
        drop(UringDriver::new().map_err(ServerError::NoUring)?);
    }
    let door = Door::hold(config)?;
    let gate = Gate::hold(config, &door)?;
    let admin = bind("admin", config.admin_listen)?;
    let admin_tls = config.admin_tls.as_ref().map(Certificate::load).transpose().map_err(ServerError::Tls)?;
    // Shards have many files open while they recover, and as long as they wait for other nodes.
    take_descriptors();
    // Locks the data directory, checks whose it is, and answers probes from here on: what follows may take long.
    let cluster = gate.as_ref().map(Gate::cluster);
    let nodes = gate.as_ref().and_then(Gate::certificate);
    let certificates = Certificates { clients: door.tls.clone(), nodes, admin: admin_tls.map(Arc::new) };
    let mut node = Node::begin(config, cluster, admin, certificates, with_signals, &told, heard)?;
    let config = &config.fitted_to_volume();
    let (client, peer) = (door.address(), gate.as_ref().map(Gate::address));
    let started = node
        .start_shards(config, gate, &told)
        .and_then(|()| node.wait_until_ready())
        .and_then(|()| node.let_clients_in(door, config, &told));
    if let Err(error) = started {
        return Err(node.give_up(error));
    }
    let addresses = Addresses { client, admin: node.admin_address, peer };
    let of_others = peer.map(|peer| format!(", other nodes {peer}")).unwrap_or_default();
    let message = format!("ready: clients {client}, admin {}{of_others}", addresses.admin);
    node.status.events.happened(Level::Info, "ready", &message);
    let scheme = if config.admin_tls.is_some() { "https" } else { "http" };
    tracing::info!("dashboard: {scheme}://{}/", addresses.admin);
    on_ready(addresses);
    let failures = node.wait_for_a_reason_to_stop();
    node.stop(failures)
}

fn events(config: &Config) -> Events {
    bounded(SPARE_EVENTS + 4 * usize::from(config.shards))
}

/// Runs a node until it is told to stop by a signal. `on_ready` is called once clients can connect.
pub fn run(config: Config, on_ready: impl FnOnce(Addresses)) -> Result<(), ServerError> {
    crate::log::start(&config).map_err(ServerError::Thread)?;
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let on_ready = |addresses| {
        // Whoever hears of it finds in the log what the start has said.
        crate::log::flush();
        on_ready(addresses);
    };
    let ended = live(&config, true, events(&config), on_ready);
    // The process may end with this.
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
    /// Starts a node and returns once clients can connect. It takes no signals.
    pub fn start(config: Config) -> Result<Server, ServerError> {
        let (told, heard) = events(&config);
        let events = told.clone();
        let (ready, is_ready) = bounded(1);
        // Whoever starts it waits for that.
        let life = move || live(&config, false, (told, heard), |addresses| ready.send(addresses).unwrap_or_default());
        let thread = std::thread::Builder::new().name("supervisor".into()).spawn(life).map_err(ServerError::Thread)?;
        match is_ready.recv() {
            Ok(addresses) => Ok(Server { addresses, events, thread: Some(thread) }),
            Err(_) => Err(end_of(thread).err().unwrap_or(ServerError::StoppedWhileStarting)),
        }
    }

    /// Where clients connect.
    pub fn client_address(&self) -> SocketAddr {
        self.addresses.client
    }

    /// Where probes and metrics are served.
    pub fn admin_address(&self) -> SocketAddr {
        self.addresses.admin
    }

    /// Where the cluster's other nodes connect, if it is one of several.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.addresses.peer
    }

    /// Stops in order and waits for the end.
    pub fn stop(self) -> Result<(), ServerError> {
        self.ask_to_stop();
        self.wait()
    }

    /// Waits until the node has ended.
    pub fn wait(mut self) -> Result<(), ServerError> {
        self.thread.take().map_or(Ok(()), end_of)
    }

    fn ask_to_stop(&self) {
        // A full queue holds something that stops the node already; a closed one means that it has ended.
        drop(self.events.try_send(Event::StopWanted));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            self.ask_to_stop();
            if let Err(error) = end_of(thread) {
                tracing::error!("{error}");
            }
        }
    }
}

fn end_of(life: JoinHandle<Result<(), ServerError>>) -> Result<(), ServerError> {
    life.join().unwrap_or_else(|panic| Err(Failure::of("supervisor", panic_text(&*panic)).into()))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}
