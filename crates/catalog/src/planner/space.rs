//! A node's disk space, projected to the end of the moves that are in flight or planned.

use crate::usage::{Disk, HIGH_WATERMARK};

/// Balancing fills a disk only this far. The distance to the high watermark keeps replicas from moving back and forth.
const LOW_WATERMARK: f64 = 0.75;
/// Disks whose fill levels differ by less are equally full, as those of nodes that share a volume are.
const SAME_FILL: f64 = 0.01;
/// A move leaves this part of its target's capacity free, or [`RESERVE_BYTES_MAX`] if that is less.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// A replica that takes at most this part of the free space may use the reserve.
const NEGLIGIBLE_DIVISOR: u64 = 100;

pub(super) struct Space {
    /// 0: unknown, and taken as unlimited.
    pub(super) capacity_bytes: u64,
    /// Used space that no move frees.
    other_bytes: u64,
    /// The replicas that it will hold.
    pub(super) bytes: u64,
    /// The replicas that are leaving it, and occupy the disk until they are gone.
    pub(super) leaving_bytes: u64,
}

impl Space {
    pub(super) fn new(disk: Disk) -> Self {
        let other_bytes = disk.used_bytes().saturating_sub(disk.replica_bytes);
        Self { capacity_bytes: disk.capacity_bytes, other_bytes, bytes: 0, leaving_bytes: 0 }
    }

    fn part(&self, bytes: u64) -> f64 {
        if self.capacity_bytes == 0 { 0.0 } else { bytes as f64 / self.capacity_bytes as f64 }
    }

    /// The used part of the capacity, with so many more bytes.
    pub(super) fn fill(&self, added: u64) -> f64 {
        self.part(self.other_bytes + self.bytes + added)
    }

    pub(super) fn is_filling(&self, added: u64) -> bool {
        self.fill(added) > HIGH_WATERMARK
    }

    /// How far it is above the low watermark.
    pub(super) fn excess_bytes(&self) -> u64 {
        ((self.fill(0) - LOW_WATERMARK) * self.capacity_bytes as f64) as u64
    }

    /// The free space if every incoming replica arrives before any other leaves.
    pub(super) fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.other_bytes + self.bytes + self.leaving_bytes)
    }

    pub(super) fn reserve_bytes(&self) -> u64 {
        (self.capacity_bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
    }

    /// Whether a replica fits. No move starts otherwise.
    pub(super) fn fits(&self, size: u64) -> bool {
        let free = self.free_bytes();
        self.capacity_bytes == 0 || size + self.reserve_bytes() <= free || size <= free / NEGLIGIBLE_DIVISOR
    }

    /// Whether an optional move may bring a replica here.
    pub(super) fn has_headroom(&self, size: u64, source: &Self) -> bool {
        self.fits(size) && self.fill(size) <= LOW_WATERMARK.max(source.fill(0) - source.part(size) + SAME_FILL)
    }

    /// Whether this disk, with the replica, is still clearly emptier than a filling one is now.
    pub(super) fn relieves(&self, size: u64, source: &Self) -> bool {
        self.fits(size) && self.fill(size) + (HIGH_WATERMARK - LOW_WATERMARK) <= source.fill(0)
    }
}
