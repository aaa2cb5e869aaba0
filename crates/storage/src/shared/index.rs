//! Which logs have references, and how much of each shared file is live.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use super::reference::Reference;
use super::table::{SUFFIX, SWAP_SUFFIX, Table};
use super::{DIRECTORY, PARTITIONS_DIRECTORY, SharedId};
use crate::disk::{Disk, DiskResult, Entry};

/// A shared file.
#[derive(Default, Debug)]
pub(super) struct Usage {
    pub(super) bytes: u64,
    /// The size of the batches that counted references name. It only guides the collector's choice.
    pub(super) live_bytes: u64,
    /// The size of the holes that this process has punched, and `live_bytes` at that time.
    pub(super) hole_bytes: u64,
    pub(super) trimmed_at: Option<u64>,
    /// The journal has given up its own name for it.
    pub(super) is_released: bool,
    /// It gets no new references.
    pub(super) is_closed: bool,
    /// How often its evacuation has failed.
    pub(super) failures: u32,
}

/// See the module.
#[derive(Default, Debug)]
pub(super) struct Index {
    /// By the log's path without its suffix.
    pub(super) tables: BTreeMap<String, Arc<Mutex<Table>>>,
    /// The tables that may have uncounted records, or an obsolete file.
    pub(super) unsurveyed: BTreeSet<String>,
    pub(super) files: BTreeMap<SharedId, Usage>,
    /// This process has made [`DIRECTORY`] durable.
    pub(super) has_directory: bool,
}

impl Index {
    /// Lists the files, and changes none. [`DIRECTORY`] is durable before the first reference is written.
    pub(super) fn load(files: &dyn Disk) -> DiskResult<Self> {
        let mut index = Self::default();
        let Some(shared) = list(files, DIRECTORY)? else { return Ok(index) };
        let usage = |Entry { name, bytes, .. }| Some((SharedId::parse(&name)?, Usage { bytes, ..Usage::default() }));
        index.files.extend(shared.into_iter().filter_map(usage));
        for partition in list(files, PARTITIONS_DIRECTORY)?.into_iter().flatten().filter(|entry| entry.is_directory) {
            let directory = format!("{PARTITIONS_DIRECTORY}/{}", partition.name);
            index.add_tables(&directory, &list(files, &directory)?.unwrap_or_default());
        }
        Ok(index)
    }

    fn add_tables(&mut self, directory: &str, entries: &[Entry]) {
        let has = |name: String| entries.binary_search_by(|entry| entry.name.cmp(&name)).is_ok();
        for (suffix, required) in [(SUFFIX, ".log"), (SWAP_SUFFIX, ".log.new")] {
            for base in entries.iter().filter_map(|entry| entry.name.strip_suffix(suffix)) {
                let stem = format!("{directory}/{base}");
                let table = Table::found(&stem, suffix, !has(format!("{base}{required}")));
                self.tables.insert(stem.clone(), Arc::new(Mutex::new(table)));
                self.unsurveyed.insert(stem);
            }
        }
    }

    /// Counts the table's next records as live. `end` is the number after them.
    pub(super) fn count<'a>(&mut self, table: &mut Table, end: u64, references: impl Iterator<Item = &'a Reference>) {
        for reference in references {
            if let Some(usage) = self.files.get_mut(&reference.file) {
                usage.live_bytes += reference.batch_bytes();
            }
            table.span = Some(table.span.as_ref().map_or(reference.file, |span| *span.start())..=reference.file);
        }
        table.counted = end;
    }

    pub(super) fn subtract(&mut self, live_bytes: &BTreeMap<SharedId, u64>) {
        for (id, bytes) in live_bytes {
            if let Some(usage) = self.files.get_mut(id) {
                usage.live_bytes = usage.live_bytes.saturating_sub(*bytes);
            }
        }
    }
}

fn list(files: &dyn Disk, directory: &str) -> DiskResult<Option<Vec<Entry>>> {
    match files.list(directory) {
        Err(error) if error.is_missing() => Ok(None),
        entries => entries.map(Some),
    }
}
