//! The shared status of a node and its shards. Each part is written by its owner, and read without blocking it by the
//! admin thread and the acceptor.

pub(crate) mod events;
mod rejections;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use lockgate_engine::MemoryCharge;
use lockgate_engine::catalog_limits::MAX_NODE_ID;
use lockgate_engine::{
    LATENCY_BOUNDS_US, Latencies, MemoryPools, NodeConfig, NodeMemory, ShardMetrics, Standing, latency_bucket,
};
use lockgate_http::History;
use lockgate_resp::ErrorStats;
use lockgate_wire::{ConnectionId, NodeId, ShardId};
use tokio::sync::watch;

use self::events::Events;
use self::rejections::Rejections;
use crate::config::IoDriver;
use crate::driver::handshake::Transports;
use crate::tls::Certificates;

/// The progress message of a node that has recovered and waits for its peers.
const WAITS_FOR_PEERS: &str =
    "waiting for other nodes: bootstrapping a cluster requires all of them, a restart requires a majority";
/// The same for a node with seeds.
const WAITS_FOR_MEMBERS: &str = "waiting for other nodes: joining requires a member that reaches the catalog leader";
const WAITS_FOR_DATABASE: &str = "waiting for the metadata database";

/// A node's life cycle.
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
    /// Set by the first shard that runs.
    pub(crate) connection_memory: OnceLock<MemoryCharge>,
    /// Likewise the configuration that the shards share.
    pub(crate) node: OnceLock<Arc<NodeConfig>>,
    pub(crate) memory: NodeMemory,
    /// Incremented by every start of the node.
    pub(crate) incarnation: u64,
    pub(crate) events: Events,
    pub(crate) io_driver: IoDriver,
    /// The engine's configuration with the catalog's runtime settings applied, once any has been set.
    pub(crate) settings: ArcSwapOption<NodeConfig>,
    /// One per shard, by number.
    pub(crate) shards: Vec<ShardStatus>,
    /// Every running shard holds a clone, so the reference count shows whether any is still running.
    pub(crate) running_token: Arc<()>,
    /// The last connection id assigned. Clients and peers share the sequence.
    last_connection: AtomicU64,
    /// Connections closed on the peer port: not from a node, or over the limit.
    pub(crate) peers_refused: AtomicU64,
    /// Client connections closed immediately at a connection limit.
    pub(crate) connections_refused: AtomicU64,
    /// Accepts that failed for lack of descriptors or memory.
    pub(crate) accept_failures: AtomicU64,
    /// Failed metric exports.
    pub(crate) exports_failed: AtomicU64,
    /// Open QUIC connections, regardless of their streams.
    pub(crate) quic_connections: AtomicUsize,
    /// Counts the QUIC connections that failed their handshake.
    pub(crate) quic_transports: Mutex<Transports>,
    pub(crate) redis_errors: Arc<ErrorStats>,
    pub(crate) certificates: Certificates,
    /// Whether clients reject a reloaded certificate.
    rejections: Mutex<Rejections>,
    /// The nodes in the newest view, or the founders if those are more; 0: the node is standalone.
    pub(crate) cluster_size: AtomicUsize,
    /// Each peer's connection state, and its description.
    peers: Mutex<BTreeMap<NodeId, (Standing, String)>>,
}

#[derive(Default, Debug)]
pub(crate) struct ShardStatus {
    /// Its journals have been recovered.
    pub(crate) recovered: AtomicBool,
    /// Its partitions serve.
    pub(crate) ready: AtomicBool,
    /// Its client connections, including those still in its inbox.
    pub(crate) connections: AtomicUsize,
    /// The CPU time of its thread in the last tenth of a second.
    pub(crate) busy_percent: AtomicU32,
    /// Its latest metrics.
    pub(crate) published: ArcSwap<Published>,
    /// The write latency of its synced journal.
    pub(crate) synced_writes: SharedLatencies,
    /// The write latency of its buffered journal.
    pub(crate) buffered_writes: SharedLatencies,
}

/// A snapshot of a shard's metrics and health.
#[derive(Default, Debug)]
pub(crate) struct Published {
    pub(crate) engine: ShardMetrics,
    pub(crate) io: LoopMetrics,
    pub(crate) transports: Transports,
    /// Conditions that degrade its service.
    pub(crate) impairments: Vec<String>,
    /// Set while it serves but is still catching up.
    pub(crate) catching_up: Option<String>,
    /// Why the node cannot serve its clients.
    pub(crate) unreadiness: Option<String>,
}

/// The metrics of the shard's event loop.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct LoopMetrics {
    /// Rounds of the loop.
    pub(crate) rounds: u64,
    /// The durations of the rounds.
    pub(crate) round_times: lockgate_engine::Latencies,
    /// Times that the loop busy-polled before sleeping.
    pub(crate) busy_polls: u64,
    /// Gauge: mesh frames waiting for space in their destination's inbox.
    pub(crate) mesh_frames_waiting: u64,
    /// Gauge: file operations waiting for space in a file queue.
    pub(crate) file_ops_waiting: u64,
    /// Gauge: connections with other nodes.
    pub(crate) peer_connections: u64,
    /// Connections that still had unsent data at the shutdown deadline.
    pub(crate) connections_cut_off: u64,
}

impl NodeStatus {
    /// The memory pools, once a running shard has given them their limits.
    pub(crate) fn pools(&self) -> Option<&MemoryPools> {
        self.connection_memory.get().map(|_| &self.memory.pools)
    }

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
            connection_memory: OnceLock::new(),
            node: OnceLock::new(),
            memory: NodeMemory::default(),
            shards: (0..shards).map(|_| ShardStatus::default()).collect(),
            running_token: Arc::default(),
            last_connection: AtomicU64::new(0),
            peers_refused: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            accept_failures: AtomicU64::new(0),
            exports_failed: AtomicU64::new(0),
            quic_connections: AtomicUsize::new(0),
            quic_transports: Mutex::default(),
            redis_errors: Arc::default(),
            certificates: Certificates::default(),
            rejections: Mutex::default(),
            cluster_size: AtomicUsize::new(0),
            peers: Mutex::default(),
        }
    }

    /// Records a peer's connection state.
    pub(crate) fn record_peer(&self, node: NodeId, standing: Standing, message: String) {
        self.peers().insert(node, (standing, message));
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Standing, String)>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Describes the condition that startup is waiting for.
    pub(crate) fn wait_reason(&self) -> &'static str {
        if self.unreadiness().is_some() {
            return WAITS_FOR_DATABASE;
        }
        let has_seeds = self.peers().keys().any(|node| node.0 > MAX_NODE_ID);
        if has_seeds { WAITS_FOR_MEMBERS } else { WAITS_FOR_PEERS }
    }

    /// Describes the unconnected peers, while all shards have recovered but some are not ready.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let is_recovered = self.shards.iter().all(|shard| shard.recovered.load(Ordering::Acquire));
        if !is_recovered || self.shards.iter().all(|shard| shard.ready.load(Ordering::Acquire)) {
            return Vec::new();
        }
        let peers = self.peers();
        let away = peers.values().filter(|(standing, _)| *standing != Standing::Connected);
        self.unreadiness().into_iter().chain(away.map(|(_, message)| message.clone())).collect()
    }

    /// Why the node cannot serve its clients, as shard 0 last published it.
    pub(crate) fn unreadiness(&self) -> Option<String> {
        self.shards.first()?.published.load().unreadiness.clone()
    }

    /// If a majority of the cluster's nodes have a different secret, the message about the first of them. A minority
    /// may itself be misconfigured, so the node keeps waiting.
    pub(crate) fn foreign_majority(&self) -> Option<String> {
        let peers = self.peers();
        let mut foreign = peers.values().filter(|(standing, _)| *standing == Standing::Foreign);
        let is_most = 2 * foreign.clone().count() > peers.len() + 1;
        foreign.next().filter(|_| is_most).map(|(_, message)| message.clone())
    }

    /// How long a client's connection may wait before its first byte.
    pub(crate) fn unused_timeout(&self) -> Duration {
        let configured = self.node.get().zip(self.history.latest());
        let ms =
            configured.map(|(own, view)| self.settings.load().as_ref().unwrap_or(own).unused_timeout_ms(own, &view));
        Duration::from_millis(ms.unwrap_or(lockgate_engine::limits::UNUSED_MS))
    }

    /// A connection id that is unique within this incarnation.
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

    /// Advances the phase, which never moves backward.
    pub(crate) fn enter(&self, phase: Phase) {
        if phase == Phase::Draining {
            self.draining_since.get_or_init(Instant::now);
            self.is_draining.send_replace(true);
        }
        self.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// The time since draining began.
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
    fn only_a_majority_with_another_secret_fails_startup() {
        let status = NodeStatus::new(1, 1);
        let note = |node, standing| status.record_peer(NodeId(node), standing, format!("said by {node}"));
        note(2, Standing::Foreign);
        assert_eq!(status.foreign_majority(), None, "one of two nodes is no majority");
        note(3, Standing::Refused);
        assert_eq!(status.foreign_majority(), None);
        note(3, Standing::Foreign);
        assert_eq!(status.foreign_majority().as_deref(), Some("said by 2"));
        note(2, Standing::Connected);
        assert_eq!(status.foreign_majority(), None);
    }
}
