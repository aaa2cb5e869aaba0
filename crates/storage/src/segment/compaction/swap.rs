//! Replacing segments crash-safely.
//!
//! 1. `<base>.log.new` and then its seal, `<base>.swap`, become durable.
//! 2. The log is renamed to `<base>.log`. This is the commit point.
//! 3. The merged segments are removed, the seal is copied to `<base>.index`, and the `.swap` file is removed.
//!
//! After a crash, the log's size shows which seal is valid. If both match, the presence of `.log.new` does.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::Offset;

use crate::disk::{Disk, DiskResult, Entry, FileOp, Path};
use crate::segment::open::base_of;
use crate::segment::summary::Segment;
use crate::segment::{index, index_path, log_path};

pub(super) fn temporary_path(directory: &str, base: Offset) -> Path {
    format!("{directory}/{base:020}.log.new").into()
}

fn swap_path(directory: &str, base: Offset) -> Path {
    format!("{directory}/{base:020}.swap").into()
}

#[derive(Clone, Debug)]
pub(super) struct Swap {
    pub(super) segment: Segment,
    /// The bases of the further segments that it replaces.
    pub(super) merged: Vec<Offset>,
}

impl Swap {
    pub(super) fn prepare(&self, disk: &dyn Disk, directory: &str) -> DiskResult<()> {
        let Segment { base, bytes, .. } = self.segment;
        // An earlier attempt may have left a longer file.
        FileOp::Truncate { path: temporary_path(directory, base), bytes }.execute(disk)?;
        disk.sync_directory(directory)?;
        FileOp::Replace { path: swap_path(directory, base), pieces: vec![index::encode(&self.segment)] }
            .execute(disk)
            .map(drop)
    }

    pub(super) fn commit(&self, disk: &dyn Disk, directory: &str) -> DiskResult<()> {
        disk.rename(&temporary_path(directory, self.segment.base), &log_path(directory, self.segment.base))
    }

    /// Whether a commit that reported an error has taken effect.
    pub(super) fn is_committed(&self, disk: &dyn Disk, directory: &str) -> DiskResult<bool> {
        match disk.size(&temporary_path(directory, self.segment.base)) {
            Err(error) if error.is_missing() => Ok(true),
            size => size.map(|_| false),
        }
    }

    /// It can be repeated.
    pub(super) fn finish(&self, disk: &dyn Disk, directory: &str) -> DiskResult<()> {
        disk.sync_directory(directory)?;
        let paths = self.merged.iter().flat_map(|base| [index_path(directory, *base), log_path(directory, *base)]);
        let base = self.segment.base;
        FileOp::Remove { paths: paths.chain([temporary_path(directory, base)]).collect() }.execute(disk)?;
        let (from, to) = (swap_path(directory, base), index_path(directory, base));
        match (FileOp::Replace { path: to.clone(), pieces: vec![index::encode(&self.segment)] }).execute(disk) {
            Ok(_) => FileOp::Remove { paths: vec![from] }.execute(disk).map(drop),
            Err(error) if error.is_full() => FileOp::Rename { from, to }.execute(disk).map(drop),
            Err(error) => Err(error),
        }
    }
}

/// Removes an uncommitted result. The seal goes first, since it could seem valid without the log.
pub(super) fn abandon(disk: &dyn Disk, directory: &str, base: Offset) -> DiskResult<()> {
    let seal = swap_path(directory, base);
    FileOp::Remove { paths: vec![format!("{seal}.new").into(), seal] }.execute(disk)?;
    FileOp::Remove { paths: vec![temporary_path(directory, base)] }.execute(disk).map(drop)
}

/// The swaps that a crash has left in a directory.
#[derive(Default, Debug)]
pub(in crate::segment) struct Interrupted {
    uncommitted: BTreeSet<Offset>,
    committed: BTreeMap<Offset, Swap>,
}

impl Interrupted {
    pub(in crate::segment) fn find(disk: &dyn Disk, directory: &str, entries: &[Entry]) -> DiskResult<Self> {
        let bases = |suffix: &'static str| entries.iter().filter_map(move |entry| base_of(&entry.name, suffix));
        let mut found = Self {
            uncommitted: bases(".log.new").chain(bases(".swap")).chain(bases(".swap.new")).collect(),
            committed: BTreeMap::new(),
        };
        for base in bases(".swap") {
            let size = |suffix| {
                entries.iter().find(|entry| base_of(&entry.name, suffix) == Some(base)).map(|entry| entry.bytes)
            };
            let matching = |suffix| -> DiskResult<_> {
                let Some(bytes) = size(suffix) else { return Ok(None) };
                let seal =
                    disk.read(&format!("{directory}/{base:020}{suffix}"), 0, bytes.min(index::MAX_BYTES) as usize)?;
                Ok(index::decode(&seal, base).filter(|seal| Some(seal.bytes) == size(".log")))
            };
            if let Some(segment) = matching(".swap")?
                && (size(".log.new").is_none() || matching(".index")?.is_none())
            {
                found.uncommitted.remove(&base);
                let merged = bases(".log").chain(bases(".index")).filter(|other| base < *other && *other < segment.end);
                found.committed.insert(base, Swap { merged: merged.collect(), segment });
            }
        }
        Ok(found)
    }

    /// Changes the file sizes by base offset to what they are after [`Self::finish`].
    pub(in crate::segment) fn adjust(&self, logs: &mut BTreeMap<Offset, u64>, seals: &mut BTreeMap<Offset, u64>) {
        for (base, swap) in &self.committed {
            seals.insert(*base, index::encode(&swap.segment).len() as u64);
            seals.retain(|other, _| !swap.merged.contains(other));
            logs.retain(|other, _| !swap.merged.contains(other));
        }
    }

    pub(in crate::segment) fn seal_path(&self, directory: &str, base: Offset) -> Path {
        if self.committed.contains_key(&base) { swap_path(directory, base) } else { index_path(directory, base) }
    }

    pub(in crate::segment) fn finish(&self, disk: &dyn Disk, directory: &str) -> DiskResult<()> {
        self.uncommitted.iter().try_for_each(|base| abandon(disk, directory, *base))?;
        self.committed.values().try_for_each(|swap| swap.finish(disk, directory))
    }
}
