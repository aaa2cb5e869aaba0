//! Journal sizes that fit the data directory's volume.

use lockgate_storage::journal::{BLOCK_BYTES, JournalConfig};

use super::{Config, Origin, Value, Values};

const MIB: u64 = 1 << 20;
/// The synced journals of all shards together take at most this part of the volume, and so do the buffered ones.
const VOLUME_DIVISOR: u64 = 4;
/// Enough files that one can be reclaimed while others are filled.
const FILES: u64 = 8;
const FILE_BYTES_MIN: u64 = 8 * MIB;

/// The default size of the files of a journal with this limit.
fn file_bytes(max_bytes: u64, max_write_bytes: u64) -> u64 {
    (max_bytes / FILES / MIB * MIB).max(FILE_BYTES_MIN).max(max_write_bytes + BLOCK_BYTES as u64)
}

/// Reduces the default size of journal files if `journal.max_bytes` cannot hold enough of them.
pub(super) fn derive(values: &mut Values) {
    let max_bytes = values.number("journal.max_bytes");
    if max_bytes < JournalConfig::FILES_MIN * values.number("journal.file_bytes") {
        let bytes = file_bytes(max_bytes, values.number("journal.max_write_bytes"));
        values.change_default("journal.file_bytes", Value::Number(bytes));
    }
}

impl Config {
    /// This configuration with journals that fit the volume. The data directory must exist.
    pub(crate) fn fitted_to_volume(&self) -> Self {
        let mut fitted = self.clone();
        // Some network file systems report no capacity.
        let capacity =
            rustix::fs::statvfs(&self.data_dir).ok().map(|volume| volume.f_blocks.saturating_mul(volume.f_frsize));
        if let Some(capacity) = capacity.filter(|bytes| *bytes > 0)
            && fitted.fit_journals_to(capacity)
        {
            let [volume, max, file] =
                [capacity, fitted.journal.max_bytes, fitted.journal.file_bytes].map(|bytes| bytes / MIB);
            tracing::info!(
                "the volume has {volume}MiB, so journal.max_bytes = \"{max}MiB\" and journal.file_bytes = \"{file}MiB\""
            );
        }
        fitted
    }

    /// Reduces the journal sizes that the operator has not set, to fit a volume of this capacity. Returns whether it did.
    fn fit_journals_to(&mut self, volume_bytes: u64) -> bool {
        let is_default =
            |setting: &str| self.origins.iter().any(|(name, _, origin)| name == setting && *origin == Origin::Default);
        let (before, share) = (self.journal, volume_bytes / VOLUME_DIVISOR / u64::from(self.shards));
        if !is_default("journal.max_bytes") || share >= before.max_bytes {
            return false;
        }
        if is_default("journal.file_bytes") {
            self.journal.file_bytes = file_bytes(share, before.max_write_bytes.into()).min(before.file_bytes);
        }
        self.journal.max_bytes = share.max(JournalConfig::FILES_MIN * self.journal.file_bytes);
        self.journal != before
    }
}
