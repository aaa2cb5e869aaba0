//! Measures the size and traffic of a shard's replicas, for placement.

use std::collections::BTreeMap;

use lockgate_engine_base::config::limits::TRAFFIC_AVERAGE_MS;
use lockgate_wire::{MonoTime, PartitionId, proto};

use super::Replicas;

/// The smoothed write rate of each replica on a shard.
#[derive(Default)]
pub struct UsageMeter {
    measured_at: MonoTime,
    /// Moving averages in bytes per second, unless they are 0.
    rates: BTreeMap<PartitionId, u64>,
}

impl UsageMeter {
    /// Only a leader's traffic counts. After a leader change one average falls as the other rises, so their sum holds.
    pub fn measure(&mut self, now: MonoTime, replicas: &Replicas) -> Vec<proto::ReplicaUsage> {
        let elapsed_ms = now.ms_since(std::mem::replace(&mut self.measured_at, now));
        let before = std::mem::take(&mut self.rates);
        let mut all = Vec::new();
        for partition in replicas.partitions.awake() {
            let id = partition.id;
            let size_bytes = partition.size_bytes();
            let bytes = partition.log.take_traffic() * u64::from(partition.replica.is_serving());
            let earlier = before.get(&id).map_or(0, |rate| rate * TRAFFIC_AVERAGE_MS);
            let bytes_per_second = (earlier + bytes * 1_000) / (TRAFFIC_AVERAGE_MS + elapsed_ms);
            self.rates.extend((bytes_per_second > 0).then_some((id, bytes_per_second)));
            if size_bytes > 0 || bytes_per_second > 0 {
                let is_damaged = partition.damaged.is_of_log(&partition.log);
                all.push(proto::ReplicaUsage {
                    topic_id: id.topic.0,
                    partition: id.partition,
                    size_bytes,
                    bytes_per_second,
                    is_damaged,
                });
            }
        }
        all.extend(replicas.partitions.dormant_with_data().map(|(id, dormant)| proto::ReplicaUsage {
            topic_id: id.topic.0,
            partition: id.partition,
            size_bytes: dormant.size_bytes,
            ..proto::ReplicaUsage::default()
        }));
        all.sort_by_key(|usage| (usage.topic_id, usage.partition));
        all
    }
}
