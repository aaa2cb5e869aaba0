//! What other threads may know of a node and its shards: written by their owners, read by the admin thread and by the
//! acceptor, never waited for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use lockgate_engine::catalog_limits::MAX_NODE_ID;
use lockgate_engine::{LATENCY_BOUNDS_US, Latencies, NodeConfig, ShardMetrics, Standing, latency_bucket};
use lockgate_http::History;
use lockgate_wire::{ConnectionId, NodeId, ShardId};
use tokio::sync::watch;

use crate::admin::access::Access;
use crate::config::IoDriver;
use crate::driver::way_in::WaysIn;
use crate::events::Events;
use crate::tls::Certificates;

/// What a start says that has done its own part.
const WAITS_FOR_PEERS: &str =
    "waiting for other nodes: bootstrapping a cluster requires all of them, a restart requires a majority";
/// The same for a node with seeds.
const WAITS_FOR_MEMBERS: &str = "waiting for other nodes: joining requires a member that reaches the catalog leader";
const WAITS_FOR_DATABASE: &str = "waiting for the metadata database";

/// A node's life.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum Phase {
    /// Shards recover; clients are not accepted.
    Starting,
    /// Serving.
    Ready,
    /// Stopping.
    Draining,
}

#[derive(Debug)]
pub(crate) struct NodeStatus {
    phase: AtomicU8,
    draining_since: OnceLock<Instant>,
    /// Ends the HTTP API's long polls.
    pub(crate) is_draining: watch::Sender<bool>,
    pub(crate) history: History,
    /// Grows with every start of the node.
    pub(crate) incarnation: u64,
    pub(crate) events: Events,
    pub(crate) io_driver: IoDriver,
    /// The engine's configuration with the catalog's settings over it, once any was set.
    pub(crate) settings: ArcSwapOption<NodeConfig>,
    /// One per shard, by number.
    pub(crate) shards: Vec<ShardStatus>,
    /// Every shard that serves has a clone of it until it has stopped.
    pub(crate) unstopped: Arc<()>,
    /// The newest connection's id: those of clients and of other nodes are counted together.
    last_connection: AtomicU64,
    /// Connections to the port for other nodes that were closed: no node's, or one too many.
    pub(crate) peers_refused: AtomicU64,
    /// Connections closed at once because every shard had its number.
    pub(crate) connections_refused: AtomicU64,
    /// Times that accepting failed for want of descriptors or memory.
    pub(crate) accept_failures: AtomicU64,
    /// Reports that the collector of metrics did not take.
    pub(crate) reports_failed: AtomicU64,
    /// Connections by QUIC, whatever streams they have.
    pub(crate) quic_connections: AtomicUsize,
    /// Those by QUIC that did not come to have streams.
    pub(crate) quic_ways_in: Mutex<WaysIn>,
    pub(crate) certificates: Certificates,
    /// Access policy of the admin port.
    pub(crate) admin_access: Access,
    /// The nodes in the newest view, or the founders if those are more; 0: the node is standalone.
    pub(crate) cluster_size: AtomicUsize,
    /// How the cluster's other nodes stand with this one, and the words for it.
    peers: Mutex<BTreeMap<NodeId, (Standing, String)>>,
}

#[derive(Default, Debug)]
pub(crate) struct ShardStatus {
    /// Its journals are read.
    pub(crate) recovered: AtomicBool,
    /// Its partitions serve.
    pub(crate) ready: AtomicBool,
    /// Connections that it has or that are on their way to it.
    pub(crate) connections: AtomicUsize,
    /// Its newest numbers.
    pub(crate) published: ArcSwap<Published>,
    /// How long writes of its synced journal took.
    pub(crate) synced_writes: SharedLatencies,
    /// How long writes of its buffered journal took.
    pub(crate) buffered_writes: SharedLatencies,
}

/// A shard's numbers, as of a moment.
#[derive(Default, Debug)]
pub(crate) struct Published {
    pub(crate) engine: ShardMetrics,
    pub(crate) io: LoopMetrics,
    pub(crate) ways_in: WaysIn,
    /// What it cannot do at the moment although it serves.
    pub(crate) impairments: Vec<String>,
    /// That it serves, and still takes in what it missed.
    pub(crate) catching_up: Option<String>,
    /// Why the metadata database keeps the node from being ready.
    pub(crate) awaited_database: Option<String>,
}

/// What the shard's loop counts itself.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct LoopMetrics {
    /// Rounds of the loop.
    pub(crate) rounds: u64,
    /// How long they took.
    pub(crate) round_times: lockgate_engine::Latencies,
    /// Times that it stayed awake for a moment before it slept.
    pub(crate) vigils: u64,
    /// Gauge: mesh frames for which the target's inbox had no room yet.
    pub(crate) mesh_frames_waiting: u64,
    /// Gauge: file operations for which a lane had no room yet.
    pub(crate) file_ops_waiting: u64,
    /// Gauge: connections with other nodes.
    pub(crate) peer_connections: u64,
    /// Connections that had not taken everything when the time of a stop was over.
    pub(crate) connections_cut_off: u64,
}

impl NodeStatus {
    pub(crate) fn new(shards: u16, incarnation: u64) -> Self {
        Self {
            incarnation,
            events: Events::default(),
            io_driver: IoDriver::default(),
            settings: ArcSwapOption::empty(),
            phase: AtomicU8::new(Phase::Starting as u8),
            draining_since: OnceLock::new(),
            is_draining: watch::Sender::default(),
            history: History::default(),
            shards: (0..shards).map(|_| ShardStatus::default()).collect(),
            unstopped: Arc::default(),
            last_connection: AtomicU64::new(0),
            peers_refused: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            accept_failures: AtomicU64::new(0),
            reports_failed: AtomicU64::new(0),
            quic_connections: AtomicUsize::new(0),
            quic_ways_in: Mutex::default(),
            certificates: Certificates::default(),
            admin_access: Access::default(),
            cluster_size: AtomicUsize::new(0),
            peers: Mutex::default(),
        }
    }

    /// Notes how another node stands with this one.
    pub(crate) fn note_peer(&self, node: NodeId, standing: Standing, words: String) {
        self.peers().insert(node, (standing, words));
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Standing, String)>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a start needs of the other nodes.
    pub(crate) fn waits_for(&self) -> &'static str {
        if self.awaited_database().is_some() {
            return WAITS_FOR_DATABASE;
        }
        let has_seeds = self.peers().keys().any(|node| node.0 > MAX_NODE_ID);
        if has_seeds { WAITS_FOR_MEMBERS } else { WAITS_FOR_PEERS }
    }

    /// What is wrong with the other nodes, while a start has done its own part and waits for them.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let is_recovered = self.shards.iter().all(|shard| shard.recovered.load(Ordering::Acquire));
        if !is_recovered || self.shards.iter().all(|shard| shard.ready.load(Ordering::Acquire)) {
            return Vec::new();
        }
        let peers = self.peers();
        let away = peers.values().filter(|(standing, _)| *standing != Standing::Connected);
        self.awaited_database().into_iter().chain(away.map(|(_, words)| words.clone())).collect()
    }

    /// Why the metadata database keeps the node from being ready, as shard 0 last published it.
    pub(crate) fn awaited_database(&self) -> Option<String> {
        self.shards.first()?.published.load().awaited_database.clone()
    }

    /// Most of the cluster's nodes have another secret than this one: what was said by the first of them. Fewer may be to blame
    /// themselves, and are waited for.
    pub(crate) fn most_are_foreign(&self) -> Option<String> {
        let peers = self.peers();
        let mut foreign = peers.values().filter(|(standing, _)| *standing == Standing::Foreign);
        let is_most = 2 * foreign.clone().count() > peers.len() + 1;
        foreign.next().filter(|_| is_most).map(|(_, words)| words.clone())
    }

    /// An id that no connection of this start has had.
    pub(crate) fn next_connection(&self) -> ConnectionId {
        ConnectionId(1 + self.last_connection.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Starting,
            1 => Phase::Ready,
            _ => Phase::Draining,
        }
    }

    /// A node's life goes forward only.
    pub(crate) fn enter(&self, phase: Phase) {
        if phase == Phase::Draining {
            self.draining_since.get_or_init(Instant::now);
            self.is_draining.send_replace(true);
        }
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// How long the node has been unready because it stops.
    pub(crate) fn draining(&self) -> Duration {
        self.draining_since.get().map_or(Duration::ZERO, Instant::elapsed)
    }

    pub(crate) fn shard(&self, shard: ShardId) -> &ShardStatus {
        &self.shards[usize::from(shard.0)]
    }
}

/// A histogram that one thread writes and others read.
#[derive(Default, Debug)]
pub(crate) struct SharedLatencies {
    buckets: [AtomicU64; LATENCY_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

impl SharedLatencies {
    pub(crate) fn record(&self, took: Duration) {
        let us = took.as_micros() as u64;
        self.buckets[latency_bucket(us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    pub(crate) fn load(&self) -> Latencies {
        Latencies {
            buckets: std::array::from_fn(|n| self.buckets[n].load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_with_another_secret_is_to_blame_itself_and_most_of_them_are_not() {
        let status = NodeStatus::new(1, 1);
        let note = |node, standing| status.note_peer(NodeId(node), standing, format!("said by {node}"));
        note(2, Standing::Foreign);
        assert_eq!(status.most_are_foreign(), None, "of two nodes nobody knows which is right");
        note(3, Standing::Refused);
        assert_eq!(status.most_are_foreign(), None);
        note(3, Standing::Foreign);
        assert_eq!(status.most_are_foreign().as_deref(), Some("said by 2"));
        note(2, Standing::Connected);
        assert_eq!(status.most_are_foreign(), None);
    }
}
