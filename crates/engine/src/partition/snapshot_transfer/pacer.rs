//! Limits the rate at which a shard copies the replicas that move to it.

use std::collections::VecDeque;

use lockgate_wire::{MonoTime, NodeId, PartitionId};

use crate::config::NodeConfig;
use crate::config::limits::TRANSFER_CHUNK_BYTES;

/// A chunk's size is known only on arrival, so a request reserves the time of a full one and the rest is refunded.
#[derive(Default)]
pub(crate) struct Pacer {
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
            self.free_at = now.plus_ms(cost_ms(node, TRANSFER_CHUNK_BYTES));
            self.rate = node.limits.cluster.move_bytes_per_second;
        } else {
            self.waiting.push_back((id, leader));
        }
        is_free
    }

    /// A chunk has arrived.
    pub(crate) fn received(&mut self, node: &NodeConfig, bytes: usize) {
        let charged = self.free_at.plus_ms(cost_ms(node, bytes));
        self.free_at = MonoTime(charged.0.saturating_sub(MonoTime(0).plus_ms(cost_ms(node, TRANSFER_CHUNK_BYTES)).0));
    }

    /// The partition that has waited longest, if it may go on.
    pub(crate) fn release(&mut self, node: &NodeConfig, now: MonoTime) -> Option<(PartitionId, NodeId)> {
        if self.is_free(node, now) { self.waiting.pop_front() } else { None }
    }

    pub(crate) fn deadline(&self, node: &NodeConfig) -> Option<MonoTime> {
        (!self.waiting.is_empty() && !node.limits.cluster.moves_paused).then_some(self.free_at(node))
    }

    fn is_free(&self, node: &NodeConfig, now: MonoTime) -> bool {
        self.free_at(node) <= now && !node.limits.cluster.moves_paused
    }

    fn free_at(&self, node: &NodeConfig) -> MonoTime {
        if self.rate == node.limits.cluster.move_bytes_per_second { self.free_at } else { MonoTime(0) }
    }
}

fn cost_ms(node: &NodeConfig, bytes: usize) -> u64 {
    bytes as u64 * 1_000 * u64::from(node.shards) / node.limits.cluster.move_bytes_per_second.max(1)
}
