//! The division of memory and the measurement of disk space.

use lockgate_catalog::features::ISOLATION;
use lockgate_engine_base::api::mesh::VolumeUse;
use lockgate_engine_base::api::output::{About, EventKind, Level, Output};
use lockgate_engine_base::config::limits::CATCH_UP_READS;
use lockgate_engine_base::config::memory_budget::REPLICA_BYTES;
use lockgate_engine_base::memory::pools::{Footprint, Pool, Resource};
use lockgate_engine_base::runtime::{Env, Outbox, Permits, Raft};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_cluster::gateway::Gateway;
use lockgate_engine_partition::partition::replicas::{Replicas, UsageMeter};
use lockgate_engine_session::session::Sessions;
use lockgate_storage::reserve::ReserveStatus;
use lockgate_wire::{MonoTime, OutFrame, ShardId, proto};

use super::watermarks::Watermarks;

const DIVIDE_EVERY_MS: u64 = 5;

#[derive(Default)]
pub(super) struct Resources {
    /// The memory that belongs to no partition.
    footprint: Footprint,
    next_division: MonoTime,
    /// Measures the slow logs, which all shards share.
    pub(super) slow_log_bytes: Option<fn() -> u64>,
    usage_meter: UsageMeter,
    pub(super) watermarks: Watermarks,
    requested_reserve_bytes: Option<u64>,
}

impl Resources {
    /// The measurements of the disk cause a round every second, so this needs no deadline. If it has divided the memory,
    /// it returns which resources this shard needs to borrow.
    pub(super) fn divide_memory(
        &mut self,
        env: &Env,
        permits: &Permits,
        raft: &mut Raft,
        sessions: &Sessions,
        gateway: &Gateway,
    ) -> Option<[(Resource, bool); 4]> {
        let Resources { footprint, next_division, slow_log_bytes, .. } = self;
        if env.now.mono < *next_division {
            return None;
        }
        *next_division = env.now.mono.plus_ms(DIVIDE_EVERY_MS);
        let pools = env.memory();
        let limits = &env.own.limits;
        let retained = raft.host.limit_retained(env.memory_share(Pool::Logs) as usize / 2);
        let readers = permits.catching_up.count();
        footprint.set(pools, Pool::Logs, retained as u64);
        footprint.set(pools, Pool::Reads, (readers * CATCH_UP_READS * env.catch_up_share(readers)) as u64);
        footprint.set(pools, Pool::Publishes, sessions.publish_bytes());
        footprint.set(pools, Pool::Monitoring, slow_log_bytes.map_or(0, |measure| measure()));
        let caches = env.memory.caches.totals();
        pools.set_used(Pool::Caches, caches.state_bytes + caches.incoming_bytes);
        pools.set_used(Pool::Connections, env.memory.connections.used_bytes());
        pools.divide(limits.cache_memory.process_bytes(), env.node.limits.cache_memory.bytes(), env.node.shards);
        let publish_limit = env.publish_limit().min(pools.limit(Pool::Publishes));
        Some([
            (Resource::Publishes, env.shares.is_large(sessions.publish_bytes(), publish_limit)),
            (Resource::Logs, env.shares.is_large(retained as u64, pools.limit(Pool::Logs) / 2)),
            (Resource::Reads, readers > 0 || permits.caching.count() > 0),
            (Resource::Forwarding, gateway.needs_to_borrow(env, sessions.count())),
        ])
    }

    pub(super) fn charge_replicas(&mut self, env: &Env, replicas: &Replicas) {
        self.footprint.set(env.memory(), Pool::Replicas, replicas.partitions.len() as u64 * REPLICA_BYTES);
    }

    /// Measures the replicas together with the disk, so that the difference is the space that other files take.
    pub(super) fn measure(
        &mut self,
        env: &Env,
        replicas: &Replicas,
        capacity_bytes: u64,
        free_bytes: u64,
        reserve: ReserveStatus,
    ) -> (proto::NodeUsage, VolumeUse) {
        let usage = proto::NodeUsage {
            is_omitted: false,
            disk_capacity_bytes: capacity_bytes,
            disk_free_bytes: free_bytes,
            replicas: self.usage_meter.measure(env.now.mono, replicas),
        };
        let checkpoint_bytes = replicas.partitions.awake().map(|one| one.state_bytes()).max().unwrap_or(0);
        let mut volume =
            VolumeUse { capacity_bytes, free_bytes, reserve, topics: Default::default(), checkpoint_bytes };
        let awake = replicas.partitions.awake().filter(|partition| partition.size_bytes() > 0);
        let dormant = replicas.partitions.dormant_with_data().map(|(id, dormant)| (id, dormant.lasting_bytes));
        for (id, bytes) in dormant.chain(awake.map(|partition| (partition.id, partition.lasting_bytes()))) {
            *volume.topics.entry(id.topic).or_default() += bytes;
        }
        (usage, volume)
    }

    /// Returns the shortage that this node's shards have to learn, if any.
    pub(super) fn volume_measured(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        peers: Option<&mut Peers>,
        by: ShardId,
        volume: VolumeUse,
    ) -> Option<proto::DiskShortage> {
        let watermarks = &mut self.watermarks;
        let before = watermarks.shortage();
        if !watermarks.measured(env, by, volume) {
            return None;
        }
        if self.requested_reserve_bytes.replace(watermarks.reserve_bytes) != Some(watermarks.reserve_bytes) {
            outbox.outputs.push(Output::ReserveSpace(watermarks.reserve_bytes));
        }
        let shortage = watermarks.shortage();
        (outbox.metrics.disk.stopped_topics, outbox.metrics.disk.stops_all_topics) =
            (shortage.topic_ids.len() as u64, shortage.is_full);
        let about = match (before.is_full, shortage.is_full) {
            (false, true) => About::event(EventKind::DiskFull),
            (true, false) => About::event(EventKind::DiskHasRoom),
            _ => About::default(),
        };
        match (shortage == proto::DiskShortage::default(), shortage == before) {
            (true, true) => return None,
            (true, false) => outbox.log_about(Level::Info, about, "the disk has space again, and all topics may grow"),
            (false, false) => outbox.log_about(Level::Warn, about, watermarks.warning(env).unwrap_or_default()),
            (false, true) => {}
        }
        if let Some(peers) = peers.filter(|_| env.has_features(ISOLATION)) {
            let report = OutFrame::push(&proto::Led { disk: Some(shortage.clone()), ..Default::default() });
            for node in Vec::from_iter(peers.reachable()) {
                peers.send(outbox, node, report.clone());
            }
        }
        Some(shortage)
    }
}
