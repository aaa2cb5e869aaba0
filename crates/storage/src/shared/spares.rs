//! Shared files that the collector has freed, and that their journal may overwrite. A durable overwrite changes no file
//! system metadata, so it takes a fraction of the time of a write to new space.

use std::collections::VecDeque;

use super::{DIRECTORY, Overlay, SharedId};
use crate::disk::{DiskResult, Entry, Path, parent, unless_missing};

const PREFIX: &str = "spare-";

#[derive(Debug)]
struct Spare {
    path: String,
    bytes: u64,
    /// The directory of the only journal that may take it: that one's file numbers void the stale writes. `None` for
    /// one that an earlier process has left, or whose old name may return.
    journal: Option<Path>,
}

/// Oldest first.
#[derive(Default, Debug)]
pub(super) struct Spares(VecDeque<Spare>);

impl Spares {
    /// Those among the entries of [`DIRECTORY`].
    pub(super) fn inherited(entries: &[Entry]) -> Self {
        let spare =
            |entry: &Entry| Spare { path: format!("{DIRECTORY}/{}", entry.name), bytes: entry.bytes, journal: None };
        Self(entries.iter().filter(|entry| entry.name.starts_with(PREFIX)).map(spare).collect())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|spare| spare.bytes).sum()
    }

    fn take(&mut self, matches: impl Fn(&Spare) -> bool) -> Option<Spare> {
        self.0.remove(self.0.iter().position(matches)?)
    }
}

/// Makes a file that no log needs a spare, or else removes it.
pub(super) fn free(overlay: Overlay<'_>, id: SharedId, max_bytes: u64) -> DiskResult<()> {
    let (journal, bytes) = overlay.index(|index| {
        let usage = &index.files[&id];
        (usage.journal.clone().filter(|_| index.spares.bytes() + usage.bytes <= max_bytes), usage.bytes)
    })?;
    let path = format!("{DIRECTORY}/{PREFIX}{id}");
    let is_renamed = journal.is_some() && overlay.files.rename(&id.path(), &path).is_ok();
    if !is_renamed {
        unless_missing(overlay.files.remove(&id.path()))?;
    }
    // References to evacuated frames would apply again if the file returned under its old name.
    let synced = if is_renamed { overlay.files.sync_directory(DIRECTORY) } else { Ok(()) };
    overlay.index(|index| {
        index.files.remove(&id);
        // A failed rename may have taken effect.
        let spare = |journal| Spare { path, bytes, journal: (is_renamed && synced.is_ok()).then_some(journal) };
        index.spares.0.extend(journal.map(spare));
    })?;
    synced
}

/// Removes a spare that is unusable or exceeds the limit. Returns whether it has.
pub(super) fn remove_surplus(overlay: Overlay<'_>, max_bytes: u64) -> DiskResult<bool> {
    let surplus = overlay.index(|index| {
        let has_surplus = index.spares.bytes() > max_bytes;
        index.spares.take(|spare| has_surplus || spare.journal.is_none())
    })?;
    let Some(spare) = surplus else { return Ok(false) };
    if unless_missing(overlay.files.remove(&spare.path)).is_err() {
        // The collector's other work goes on, and its next step tries again.
        return discard(overlay, spare).map(|()| false);
    }
    overlay.files.sync_directory(DIRECTORY).map(|()| true)
}

/// See [`Disk::take_spare`](crate::disk::Disk::take_spare).
pub(super) fn take(overlay: Overlay<'_>, to: &str, bytes: u64) -> DiskResult<bool> {
    let fits = |spare: &Spare| spare.bytes == bytes && spare.journal.as_deref() == Some(parent(to));
    let Some(spare) = overlay.index(|index| index.spares.take(fits)).ok().flatten() else { return Ok(false) };
    // An operator may have made a copy by linking it.
    if overlay.files.links(&spare.path) != Ok(1) || overlay.files.rename(&spare.path, to).is_err() {
        discard(overlay, spare)?;
        // A failed rename may have taken effect.
        return unless_missing(overlay.files.remove(to)).map(|()| false);
    }
    let synced = [parent(to), DIRECTORY].into_iter().try_for_each(|directory| overlay.files.sync_directory(directory));
    synced.inspect_err(|_| drop(overlay.files.remove(to))).map(|()| true)
}

/// Leaves a spare to [`remove_surplus`].
fn discard(overlay: Overlay<'_>, spare: Spare) -> DiskResult<()> {
    overlay.index(|index| index.spares.0.push_back(Spare { journal: None, ..spare }))
}
