//! Which logs have references, and how much of each shared file is live.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::reference::{BYTES, Reference};
use super::spares::Spares;
use super::table::{MARKER_SUFFIX, SUFFIX, SWAP_SUFFIX, Table};
use super::versions::VersionedTable;
use super::{DIRECTORY, PARTITIONS_DIRECTORY, SharedId};
use crate::disk::{Disk, DiskResult, Entry, Path};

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
    /// An earlier process has shared it.
    pub(super) is_inherited: bool,
    /// The directory of its journal, if that may reuse it.
    pub(super) journal: Option<Path>,
    /// It gets no new references.
    pub(super) is_closed: bool,
    /// How often its evacuation has failed.
    pub(super) failures: u32,
}

/// See the module.
#[derive(Default, Debug)]
pub(super) struct Index {
    /// By the log's path without its suffix.
    pub(super) tables: BTreeMap<String, Arc<VersionedTable>>,
    /// The tables that may have uncounted records, or an obsolete file.
    pub(super) unsurveyed: BTreeSet<String>,
    /// The tables that were found without their log. A crash leaves such files, but so does an incomplete copy.
    pub(super) orphans: BTreeSet<String>,
    /// The tables whose marker was found without their file, or with a truncated one.
    pub(super) lost: BTreeSet<String>,
    /// The partition directories that could not be listed.
    pub(super) unlisted: BTreeSet<String>,
    pub(super) files: BTreeMap<SharedId, Usage>,
    pub(super) spares: Spares,
    /// See [`Collection::has_every_partition`](super::Collection::has_every_partition).
    has_every_partition: bool,
    /// This process has made [`DIRECTORY`] durable.
    pub(super) has_directory: bool,
}

impl Index {
    /// Lists the files, and changes none. References count even if [`DIRECTORY`] is missing, since it may be put back.
    pub(super) fn load(files: &dyn Disk) -> DiskResult<Self> {
        let mut index = Self::default();
        let usage = |Entry { name, bytes, .. }| {
            Some((SharedId::parse(&name)?, Usage { bytes, is_inherited: true, is_closed: true, ..Usage::default() }))
        };
        let entries = list(files, DIRECTORY)?;
        index.spares = Spares::inherited(&entries);
        index.files.extend(entries.into_iter().filter_map(usage));
        for partition in list(files, PARTITIONS_DIRECTORY)?.into_iter().filter(|entry| entry.is_directory) {
            let directory = format!("{PARTITIONS_DIRECTORY}/{}", partition.name);
            match list(files, &directory) {
                Ok(entries) => index.add_tables(&directory, &entries),
                Err(error) if error.is_systemic() => return Err(error),
                // One unreadable directory must not stop the other partitions.
                Err(_) => _ = index.unlisted.insert(directory),
            }
        }
        Ok(index)
    }

    /// A directory has become readable.
    pub(super) fn listed(&mut self, directory: &str, entries: &[Entry]) {
        if self.unlisted.remove(directory) {
            self.add_tables(directory, entries);
        }
    }

    /// No partition lacks a log, so the orphans are only leftovers.
    pub(super) fn confirm_partitions(&mut self) {
        self.has_every_partition = true;
        let orphans = std::mem::take(&mut self.orphans);
        self.unsurveyed.extend(orphans.into_iter().filter(|stem| self.tables.contains_key(stem)));
    }

    /// Whether the file may have references that this process does not know.
    pub(super) fn is_held(&self, usage: &Usage) -> bool {
        let knows_every_log = self.has_every_partition && self.orphans.is_empty() && self.unlisted.is_empty();
        usage.is_inherited && !(knows_every_log && self.lost.is_empty())
    }

    fn add_tables(&mut self, directory: &str, entries: &[Entry]) {
        let find = |name: String| entries.binary_search_by(|entry| entry.name.cmp(&name)).ok();
        let has = |name: String| find(name).is_some();
        let size = |base: &str, suffix: &str| find(format!("{base}{suffix}")).map(|at| entries[at].bytes);
        let bases = |suffix| entries.iter().filter_map(move |entry| entry.name.strip_suffix(suffix));
        for (suffix, required) in [(SUFFIX, ".log"), (SWAP_SUFFIX, ".log.new")] {
            for base in bases(suffix) {
                self.add_table(format!("{directory}/{base}"), suffix, !has(format!("{base}{required}")));
            }
        }
        for base in bases(MARKER_SUFFIX) {
            let stem = format!("{directory}/{base}");
            if !self.tables.contains_key(&stem) {
                let has_log = has(format!("{base}.log"));
                self.lost.extend(has_log.then(|| stem.clone()));
                self.add_table(stem, SUFFIX, !has_log);
            } else if let Some((records, sealed_count)) = size(base, SUFFIX).zip(size(base, MARKER_SUFFIX))
                && records / (BYTES as u64) < sealed_count
                && !self.orphans.contains(&stem)
            {
                self.lost.insert(stem);
            }
        }
    }

    fn add_table(&mut self, stem: String, suffix: &'static str, is_orphan: bool) {
        self.tables.insert(stem.clone(), Arc::new(VersionedTable::new(Table::found(&stem, suffix, is_orphan))));
        if is_orphan {
            self.orphans.insert(stem);
        } else {
            self.unsurveyed.insert(stem);
        }
    }

    /// The tables of a directory's logs.
    pub(super) fn stems_in(&self, directory: &str) -> Vec<String> {
        let prefix = format!("{directory}/");
        let stems = self.tables.range(prefix.clone()..).map(|(stem, _)| stem);
        stems.take_while(|stem| stem.starts_with(&prefix)).cloned().collect()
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

/// A missing directory is empty.
pub(super) fn list(files: &dyn Disk, directory: &str) -> DiskResult<Vec<Entry>> {
    match files.list(directory) {
        Err(error) if error.is_missing() => Ok(Vec::new()),
        entries => entries,
    }
}
