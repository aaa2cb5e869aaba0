//! The division of memory and the measurement of disk space.

use std::sync::Arc;

use lockgate_catalog::TopicKind;
use lockgate_catalog::features::ISOLATION;
use lockgate_catalog::settings::Cleanup;
use lockgate_wire::{MonoTime, NodeId, OutFrame, ShardId, proto};

use super::Core;
use super::watermarks::Watermarks;
use crate::api::mesh::{Message, VolumeUse};
use crate::api::output::Level;
use crate::config::limits::CATCH_UP_READS;
use crate::config::placement::METADATA_SHARD;
use crate::memory::pools::{Footprint, Pool, Resource};
use crate::partition::replicas::UsageMeter;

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
}

impl Resources {
    /// The measurements of the disk cause a round every second, so this needs no deadline.
    pub(super) fn divide_memory(&mut self, core: &mut Core) {
        let (env, Resources { footprint, next_division, slow_log_bytes, .. }) = (&core.env, self);
        if env.now.mono < *next_division {
            return;
        }
        *next_division = env.now.mono.plus_ms(DIVIDE_EVERY_MS);
        let (pools, limits) = (env.memory(), &env.own.limits);
        let retained = core.raft.host.limit_retained(env.memory_share(Pool::Logs) as usize / 2);
        let readers = Arc::strong_count(&env.catching_up) - 1;
        footprint.set(pools, Pool::Logs, retained as u64);
        footprint.set(pools, Pool::Reads, (readers * CATCH_UP_READS * env.catch_up_share()) as u64);
        footprint.set(pools, Pool::Publishes, core.sessions.publish_bytes());
        footprint.set(pools, Pool::Monitoring, slow_log_bytes.map_or(0, |measure| measure()));
        let caches = env.memory.caches.totals();
        pools.set_used(Pool::Caches, caches.state_bytes + caches.incoming_bytes);
        pools.set_used(Pool::Connections, env.memory.connections.used_bytes());
        pools.divide(limits.cache_memory.process_bytes(), env.node.limits.cache_memory.bytes(), env.node.shards);
        let publish_limit = env.publish_limit().min(pools.limit(Pool::Publishes));
        let needs = [
            (Resource::Publishes, env.shares.is_large(core.sessions.publish_bytes(), publish_limit)),
            (Resource::Logs, env.shares.is_large(retained as u64, pools.limit(Pool::Logs) / 2)),
            (Resource::Reads, readers > 0 || Arc::strong_count(&env.caching) > 1),
            (Resource::Forwarding, core.gateway.needs_to_borrow(env, core.sessions.count())),
        ];
        needs.into_iter().for_each(|(resource, borrows)| core.env.shares.set_borrowing(resource, borrows));
    }

    /// Measures the replicas together with the disk, so that the difference is the space that other files take.
    pub(super) fn measure(&mut self, core: &mut Core, capacity_bytes: u64, free_bytes: u64) {
        let replicas = self.usage_meter.measure(core.env.now.mono, &core.replicas);
        let usage = proto::NodeUsage {
            is_omitted: false,
            disk_capacity_bytes: capacity_bytes,
            disk_free_bytes: free_bytes,
            replicas,
        };
        core.notify(METADATA_SHARD, Message::Usage(usage));
        let checkpoint_bytes = core.replicas.partitions.values().map(|one| one.state_bytes()).max().unwrap_or(0);
        let mut volume = VolumeUse { capacity_bytes, free_bytes, topics: Default::default(), checkpoint_bytes };
        for partition in core.replicas.partitions.values().filter(|partition| partition.size_bytes() > 0) {
            // Up to a segment beyond the retention comes and goes, and is no growth.
            let retention = partition
                .replica
                .topic()
                .filter(|topic| topic.kind == TopicKind::Stream && topic.config.cleanup != Cleanup::Compact)
                .and_then(|topic| topic.config.retention_bytes.filter(|_| topic.config.mirror.is_none()));
            *volume.topics.entry(partition.id.topic).or_default() +=
                partition.retained_bytes().min(partition.size_bytes()).min(retention.unwrap_or(u64::MAX));
        }
        core.notify(METADATA_SHARD, Message::Volume(volume));
    }

    pub(super) fn volume_measured(&mut self, core: &mut Core, by: ShardId, volume: VolumeUse) {
        let watermarks = &mut self.watermarks;
        let before = watermarks.shortage();
        if !watermarks.measured(&core.env, by, volume) {
            return;
        }
        let shortage = watermarks.shortage();
        (core.outbox.metrics.disk.stopped_topics, core.outbox.metrics.disk.stops_all_topics) =
            (shortage.topic_ids.len() as u64, shortage.is_full);
        match (shortage == proto::DiskShortage::default(), shortage == before) {
            (true, true) => return,
            (true, false) => core.outbox.log(Level::Info, "the disk has space again, and all topics may grow"),
            (false, false) => core.outbox.log(Level::Warn, watermarks.warning(&core.env).unwrap_or_default()),
            (false, true) => {}
        }
        if let Some(peers) = core.peers.as_mut().filter(|_| core.env.has_features(ISOLATION)) {
            let report = OutFrame::push(&proto::Led { disk: Some(shortage.clone()), ..Default::default() });
            for node in Vec::from_iter(peers.reachable()) {
                peers.send(&mut core.outbox, node, report.clone());
            }
        }
        share_shortage(core, core.env.node.node, shortage);
    }
}

pub(super) fn share_shortage(core: &mut Core, node: NodeId, shortage: proto::DiskShortage) {
    let shortage = Arc::new(shortage);
    core.outbox.broadcast(|| Message::DiskShortage(node, shortage.clone()));
    core.env.disks.reported(core.env.now.mono, node, shortage);
}
