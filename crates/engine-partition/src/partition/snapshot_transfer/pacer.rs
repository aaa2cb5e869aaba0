//! Limits the rate at which a shard copies the replicas that move to it.

use std::collections::VecDeque;

use lockgate_engine_base::config::NodeConfig;
use lockgate_engine_base::config::limits::TRANSFER_CHUNK_BYTES;
use lockgate_wire::{MonoTime, NodeId, PartitionId};

const CHUNKS_PER_SECOND: u64 = 256;
const CHUNK_BYTES_MIN: usize = 256 << 10;

/// A chunk's size is known only on arrival, so a request reserves the time of a full one and the rest is refunded.
#[derive(Default)]
pub struct Pacer {
    /// When the next chunk may be requested.
    free_at: MonoTime,
    /// The rate with which that was computed. Another rate applies at once.
    rate: u64,
    /// The partitions that wait for that, each once and with its leader.
    waiting: VecDeque<(PartitionId, NodeId)>,
}

impl Pacer {
    /// Whether a partition may request a chunk now. If not, [`Self::release`] returns it later.
    pub(crate) fn admit(&mut self, node: &NodeConfig, now: MonoTime, id: PartitionId, leader: NodeId) -> bool {
        let is_free = self.is_free(node, now);
        self.waiting.retain(|(other, _)| *other != id);
        if is_free {
            self.free_at = MonoTime(now.0 + cost_ns(node, move_chunk_bytes(node)));
            self.rate = node.limits.cluster.move_rate();
        } else {
            self.waiting.push_back((id, leader));
        }
        is_free
    }

    /// A chunk has arrived.
    pub(crate) fn received(&mut self, node: &NodeConfig, bytes: usize) {
        let charged = self.free_at.0 + cost_ns(node, bytes);
        self.free_at = MonoTime(charged.saturating_sub(cost_ns(node, move_chunk_bytes(node))));
    }

    /// The partition that has waited longest, if it may go on.
    pub(crate) fn release(&mut self, node: &NodeConfig, now: MonoTime) -> Option<(PartitionId, NodeId)> {
        if self.is_free(node, now) { self.waiting.pop_front() } else { None }
    }

    pub fn deadline(&self, node: &NodeConfig) -> Option<MonoTime> {
        (!self.waiting.is_empty() && !node.limits.cluster.moves_paused).then_some(self.free_at(node))
    }

    fn is_free(&self, node: &NodeConfig, now: MonoTime) -> bool {
        self.free_at(node) <= now && !node.limits.cluster.moves_paused
    }

    fn free_at(&self, node: &NodeConfig) -> MonoTime {
        if self.rate == node.limits.cluster.move_rate() { self.free_at } else { MonoTime(0) }
    }
}

/// A chunk occupies the shards and the disk in one burst, and publishes wait behind it. So it is as small as the rate allows.
pub(crate) fn move_chunk_bytes(node: &NodeConfig) -> usize {
    ((node.limits.cluster.move_rate() / CHUNKS_PER_SECOND) as usize).clamp(CHUNK_BYTES_MIN, TRANSFER_CHUNK_BYTES)
}

fn cost_ns(node: &NodeConfig, bytes: usize) -> u64 {
    bytes as u64 * 1_000_000_000 / node.limits.cluster.move_rate().max(1) * u64::from(node.shards)
}
