//! A node's settings for its object store.

use lockgate_catalog::archive::Site;

const MINUTE_MS: u64 = 60_000;

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupSettings {
    /// Whether `object_store.url` is set.
    pub has_store: bool,
    /// The time between the starts of two points.
    pub interval_ms: u64,
    /// The same for the snapshots of large caches.
    pub cache_interval_ms: u64,
    /// How long points are kept.
    pub retention_ms: u64,
    /// The node's memory for objects that readers of tiered streams use.
    pub cache_bytes: u64,
    /// The size at which an object is complete. A larger batch has an object of its own.
    pub object_bytes: usize,
    /// The extents in one page of a manifest.
    pub page_extents: usize,
    /// Fewer small objects are not worth a pack; `None`: they are never packed.
    pub pack_members: Option<usize>,
    /// Where this node runs, by which a copy of its data directory is recognized.
    pub site: Option<Site>,
}

impl Default for BackupSettings {
    fn default() -> Self {
        Self {
            has_store: false,
            interval_ms: MINUTE_MS,
            cache_interval_ms: 15 * MINUTE_MS,
            retention_ms: 7 * 24 * 60 * MINUTE_MS,
            cache_bytes: 256 << 20,
            object_bytes: 4 << 20,
            page_extents: 64,
            pack_members: Some(4),
            site: None,
        }
    }
}

impl BackupSettings {
    /// The age from which the last point is overdue.
    pub fn overdue_ms(&self) -> u64 {
        2 * self.interval_ms + 3 * MINUTE_MS
    }

    /// The pause between collections of garbage, and the least age of what they delete.
    pub(crate) fn grace_ms(&self) -> u64 {
        self.retention_ms.min(60 * MINUTE_MS)
    }
}
