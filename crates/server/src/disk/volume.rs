//! The size of a volume.

use std::path::Path;

/// The capacity and the available bytes of the volume that has this directory; 0 if unknown. It may block.
pub(crate) fn volume_space(directory: &Path) -> [u64; 2] {
    rustix::fs::statvfs(directory).map_or([0; 2], |volume| {
        // As in `df`, the blocks that are reserved for root are not part of the capacity.
        let usable = volume.f_blocks.saturating_sub(volume.f_bfree).saturating_add(volume.f_bavail);
        [usable, volume.f_bavail].map(|blocks| blocks.saturating_mul(volume.f_frsize))
    })
}
