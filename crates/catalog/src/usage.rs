//! Sizes, traffic and disk space, as heartbeats report them. They are kept in memory and are not part of the catalog.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, PartitionId};

/// Above this part of its capacity a disk is filling: it sheds replicas, and new partitions avoid it.
pub(crate) const HIGH_WATERMARK: f64 = 0.80;

/// The measurements of a cluster. With the default, placement goes by counts alone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// Partitions that are empty and idle have no entry.
    pub partitions: BTreeMap<PartitionId, PartitionUsage>,
    /// The volume of each node's data directory.
    pub disks: BTreeMap<NodeId, Disk>,
    /// The replicas whose logs are damaged.
    pub damaged: BTreeSet<(PartitionId, NodeId)>,
    /// A running node has yet to report. Balancing waits for it.
    pub is_partial: bool,
}

/// The measurements of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionUsage {
    /// The size of its largest replica.
    pub size_bytes: u64,
    /// Its leader's traffic with clients.
    pub bytes_per_second: u64,
}

/// The measurements of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Disk {
    /// 0: the file system reports none.
    pub capacity_bytes: u64,
    /// What the broker can still write.
    pub free_bytes: u64,
    /// The part of the used space that replicas account for. The rest is journals and other programs' files.
    pub replica_bytes: u64,
}

impl Disk {
    pub(crate) fn used_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.free_bytes)
    }
}

impl Usage {
    /// The measurements of a partition, or zeros.
    pub fn of(&self, partition: PartitionId) -> PartitionUsage {
        self.partitions.get(&partition).copied().unwrap_or_default()
    }

    /// The nodes whose disks are above the high watermark.
    pub fn filling(&self) -> BTreeSet<NodeId> {
        // Nodes that share a volume measure it at different moments, and none is a better choice.
        let mut known = self.disks.values().filter(|disk| disk.capacity_bytes > 0);
        if known.all(|disk| (disk.used_bytes() as f64 / disk.capacity_bytes as f64 - HIGH_WATERMARK).abs() < 0.01) {
            return BTreeSet::new();
        }
        let is_filling = |disk: &Disk| disk.used_bytes() as f64 > HIGH_WATERMARK * disk.capacity_bytes as f64;
        self.disks.iter().filter(|(_, disk)| is_filling(disk)).map(|(node, _)| *node).collect()
    }
}
