//! Wires the measurements of memory and disk space to the components that act on them.

use std::sync::Arc;

use lockgate_catalog::TopicKind;
use lockgate_catalog::features::ISOLATION;
use lockgate_catalog::settings::Cleanup;
use lockgate_wire::transaction::Interpreter;
use lockgate_wire::{ConnectionId, MonoTime, NodeId, OutFrame, ShardId, proto};

use super::Shard;
use super::watermarks::Watermarks;
use crate::api::SessionKey;
use crate::api::jobs::{Job, JobResult};
use crate::api::mesh::{Message, VolumeUse};
use crate::api::output::Level;
use crate::config::connection_memory::MemoryCharge;
use crate::config::limits::CATCH_UP_READS;
use crate::config::memory_pools::{Footprint, Pool, Resource};
use crate::config::placement::METADATA_SHARD;

const DIVIDE_EVERY_MS: u64 = 5;

#[derive(Default)]
pub(super) struct Resources {
    /// The memory that belongs to no partition.
    footprint: Footprint,
    next_division: MonoTime,
    /// Measures the slow logs, which all shards share.
    slow_log_bytes: Option<fn() -> u64>,
    pub(super) watermarks: Watermarks,
}

impl Shard {
    /// Enables transactions and scripts in caches.
    pub fn with_interpreter(mut self, interpreter: impl Interpreter + 'static) -> Self {
        self.env.executor.get_mut().interpreter = Some(Box::new(interpreter));
        self
    }

    /// Counts the node's slow logs against its memory. `measure` must be cheap.
    pub fn with_slow_logs(mut self, measure: fn() -> u64) -> Self {
        self.status.resources.slow_log_bytes = (self.env.shard == METADATA_SHARD).then_some(measure);
        self
    }

    /// Runs a job on this thread, for a host without workers.
    pub fn run_job(&mut self, job: Job) -> Option<JobResult> {
        job.run(self.env.executor.get_mut().interpreter.as_mut().map(|one| &mut **one as &mut dyn Interpreter))
    }

    /// Records the response memory of a translated connection, and returns what it may hold.
    pub fn hold(&mut self, connection: ConnectionId, bytes: usize) -> usize {
        self.sessions.get_mut(SessionKey::direct(connection)).map_or(0, |session| {
            session.credit.memory.set(bytes);
            session.credit.memory.allowance()
        })
    }

    /// An empty charge against the node's connection memory, for responses outside the shards.
    pub fn connection_memory(&self) -> MemoryCharge {
        MemoryCharge::direct(&self.env.own.limits)
    }

    /// The measurements of the disk cause a round every second, so this needs no deadline.
    pub(super) fn divide_memory(&mut self) {
        let (env, Resources { footprint, next_division, slow_log_bytes, .. }) = (&self.env, &mut self.status.resources);
        if env.now.mono < *next_division {
            return;
        }
        *next_division = env.now.mono.plus_ms(DIVIDE_EVERY_MS);
        let (pools, limits) = (env.memory(), &env.own.limits);
        let retained = self.raft.host.limit_retained(env.memory_share(Pool::Logs) as usize / 2);
        let readers = Arc::strong_count(&env.catching_up) - 1;
        footprint.set(pools, Pool::Logs, retained as u64);
        footprint.set(pools, Pool::Reads, (readers * CATCH_UP_READS * env.catch_up_share()) as u64);
        footprint.set(pools, Pool::Publishes, self.sessions.publish_bytes());
        footprint.set(pools, Pool::Monitoring, slow_log_bytes.map_or(0, |measure| measure()));
        let caches = limits.cache_memory.totals();
        pools.set_used(Pool::Caches, caches.state_bytes + caches.incoming_bytes);
        pools.set_used(Pool::Connections, limits.connection_memory.used_bytes());
        pools.divide(limits.cache_memory.process_bytes(), env.node.limits.cache_memory.bytes(), env.node.shards);
        let publish_limit = env.publish_limit().min(pools.limit(Pool::Publishes));
        let needs = [
            (Resource::Publishes, env.shares.is_large(self.sessions.publish_bytes(), publish_limit)),
            (Resource::Logs, env.shares.is_large(retained as u64, pools.limit(Pool::Logs) / 2)),
            (Resource::Reads, readers > 0 || Arc::strong_count(&env.caching) > 1),
            (Resource::Forwarding, self.gateway.needs_to_borrow(env, self.sessions.count())),
        ];
        needs.into_iter().for_each(|(resource, borrows)| self.env.shares.set_borrowing(resource, borrows));
    }

    /// Measures the replicas together with the disk, so that the difference is the space that other files take.
    pub(super) fn measure(&mut self, capacity_bytes: u64, free_bytes: u64) {
        if self.shutdown.has_begun() {
            return;
        }
        self.store.collector.measured(&self.env, capacity_bytes);
        let replicas = self.status.usage_meter.measure(self.env.now.mono, &self.replicas);
        let usage = proto::NodeUsage {
            is_omitted: false,
            disk_capacity_bytes: capacity_bytes,
            disk_free_bytes: free_bytes,
            replicas,
        };
        self.notify(METADATA_SHARD, Message::Usage(usage));
        let checkpoint_bytes = self.replicas.partitions.values().map(|one| one.state_bytes()).max().unwrap_or(0);
        let mut volume = VolumeUse { capacity_bytes, free_bytes, topics: Default::default(), checkpoint_bytes };
        for partition in self.replicas.partitions.values().filter(|partition| partition.size_bytes() > 0) {
            // Up to a segment beyond the retention comes and goes, and is no growth.
            let retention = partition
                .replica
                .topic()
                .filter(|topic| topic.kind == TopicKind::Stream && topic.config.cleanup != Cleanup::Compact)
                .and_then(|topic| topic.config.retention_bytes.filter(|_| topic.config.mirror.is_none()));
            *volume.topics.entry(partition.id.topic).or_default() +=
                partition.retained_bytes().min(partition.size_bytes()).min(retention.unwrap_or(u64::MAX));
        }
        self.notify(METADATA_SHARD, Message::Volume(volume));
    }

    pub(super) fn call_roll(&mut self) {
        if let Some(is_complete) =
            self.store.roll_call.advance(&self.env, &self.outbox.locations, &self.raft, &self.replicas)
        {
            self.notify(METADATA_SHARD, Message::RollCall { is_complete });
        }
    }

    pub(super) fn volume_measured(&mut self, by: ShardId, volume: VolumeUse) {
        let watermarks = &mut self.status.resources.watermarks;
        let before = watermarks.shortage();
        if !watermarks.measured(&self.env, by, volume) {
            return;
        }
        let shortage = watermarks.shortage();
        (self.outbox.metrics.disk_stopped_topics, self.outbox.metrics.is_disk_full) =
            (shortage.topic_ids.len() as u64, shortage.is_full);
        match (shortage == proto::DiskShortage::default(), shortage == before) {
            (true, true) => return,
            (true, false) => self.outbox.log(Level::Info, "the disk has space again, and all topics may grow"),
            (false, false) => self.outbox.log(Level::Warn, watermarks.warning(&self.env).unwrap_or_default()),
            (false, true) => {}
        }
        if let Some(peers) = self.peers.as_mut().filter(|_| self.env.has_features(ISOLATION)) {
            let report = OutFrame::push(&proto::Led { disk: Some(shortage.clone()), ..Default::default() });
            for node in Vec::from_iter(peers.reachable()) {
                peers.send(&mut self.outbox, node, report.clone());
            }
        }
        self.share_shortage(self.env.node.node, shortage);
    }

    pub(super) fn share_shortage(&mut self, node: NodeId, shortage: proto::DiskShortage) {
        let shortage = Arc::new(shortage);
        self.outbox.broadcast(|| Message::DiskShortage(node, shortage.clone()));
        self.env.disks.reported(self.env.now.mono, node, shortage);
    }
}
