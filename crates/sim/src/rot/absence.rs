//! An incomplete data directory. A node starts on a fork of the disk on which a directory or file is absent or
//! unreadable, and runs for a while. Once the operator has put it back, every partition must have all of its records.

use std::sync::Arc;

use lockgate_engine::{NodeConfig, Sharing};
use lockgate_storage::disk::{Disk, DiskResult, parent};
use lockgate_storage::shared::{self, Overlaid};
use lockgate_wire::{Now, PartitionId};

use super::node::{Contents, OfflineNode, ReadOut};
use crate::disk::SimDisk;
use crate::rng::Rng;

/// The invariant's name.
pub(crate) const NAME: &str = "absent_files_can_be_put_back";

/// Where the operator keeps what is absent.
const ASIDE: &str = "aside";
/// Long enough for several passes of the collector.
const RUN_MS: u64 = 5_000;

/// What the node does not find.
#[derive(Clone, Copy, Debug)]
enum Absence {
    Directory,
    UnreadableDirectory,
    /// One file of the partition's directory.
    File,
    SharedFiles,
}

/// Checks one absence on a fork of `disk`, and returns the name of the outcome.
pub(crate) fn examine(disk: &SimDisk, config: &NodeConfig, now: Now, rng: &mut Rng) -> Result<&'static str, String> {
    // The collector then runs without a measurement of the volume.
    let mut config = config.clone();
    config.journal.sharing = Sharing::Always;
    let start =
        |disk, incarnation| OfflineNode::start(disk, &Arc::new(NodeConfig { incarnation, ..config.clone() }), now);
    let (complete, disk) = (disk.fork(), disk.fork());
    let good = start(&complete, config.incarnation)?.read_out().map_err(|error| error.to_string())?;
    let victims = Vec::from_iter(good.keys().copied().filter(|id| is_whole(&good, *id)));
    if victims.is_empty() {
        return Ok("absences without a partition");
    }
    let victim = *rng.pick(&victims);
    let kinds = [Absence::Directory, Absence::UnreadableDirectory, Absence::File, Absence::SharedFiles];
    let absence = *rng.pick(&kinds);
    let taken = take_away(&disk, victim, absence, rng).map_err(|error| error.to_string())?;
    let failed = |why: String| format!("{absence:?} of partition {victim} ({taken:?}): {why}");
    let is_rebuilt = match start(&disk, config.incarnation) {
        Ok(node) => run(node, victim).map_err(failed)?,
        Err(_) => false,
    };
    disk.crash();
    // An operator does not overwrite a partition that the journal has rebuilt.
    if !is_rebuilt || matches!(absence, Absence::SharedFiles) {
        put_back(&disk, &taken).map_err(|error| failed(error.to_string()))?;
    }
    let after = start(&disk, config.incarnation + 1).map_err(failed)?.read_out();
    compare(&after.map_err(|error| failed(error.to_string()))?, &good).map_err(failed)?;
    Ok(if is_rebuilt { "absences were harmless" } else { "absences were repaired" })
}

fn is_whole(read: &ReadOut, id: PartitionId) -> bool {
    matches!(read.get(&id), Some(Ok(Contents { ends_with: None, .. })))
}

/// Returns the paths of the files that were moved.
fn take_away(disk: &SimDisk, victim: PartitionId, absence: Absence, rng: &mut Rng) -> DiskResult<Vec<String>> {
    let (files, partition) = (disk.plain(), format!("{}/{victim}", shared::PARTITIONS_DIRECTORY));
    let directory = if matches!(absence, Absence::SharedFiles) { shared::DIRECTORY } else { &partition };
    let entries = match files.list(directory) {
        Err(error) if error.is_missing() => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = Vec::from_iter(entries.iter().map(|entry| format!("{directory}/{}", entry.name)));
    match absence {
        Absence::UnreadableDirectory => {
            disk.make_unreadable(directory);
            return Ok(Vec::new());
        }
        Absence::File if !paths.is_empty() => paths = vec![rng.pick(&paths).clone()],
        _ => {}
    }
    files.create_directory(&format!("{ASIDE}/{directory}"))?;
    paths.iter().try_for_each(|path| files.rename(path, &format!("{ASIDE}/{path}")))?;
    if !matches!(absence, Absence::File) {
        files.remove_directory(directory)?;
    }
    Ok(paths)
}

fn put_back(disk: &SimDisk, paths: &[String]) -> DiskResult<()> {
    let files = disk.plain();
    paths.iter().try_for_each(|path| {
        files.create_directory(parent(path))?;
        files.rename(&format!("{ASIDE}/{path}"), path)
    })
}

/// Writes to the partitions that serve, so that the journals move on. Returns whether the victim is one of them.
fn run(mut node: OfflineNode<'_>, victim: PartitionId) -> Result<bool, String> {
    let read = node.read_out().map_err(|error| error.to_string())?;
    for (id, contents) in read.iter().filter(|(id, _)| is_whole(&read, **id)) {
        if let Some(batch) = contents.as_ref().ok().and_then(|contents| contents.batches.last()) {
            drop(node.publish(*id, batch.clone()));
        }
    }
    node.idle(RUN_MS);
    Ok(is_whole(&read, victim))
}

/// Retention and compaction have run meanwhile, so batches cannot be compared. Their checksums cover their contents.
fn compare(after: &ReadOut, good: &ReadOut) -> Result<(), String> {
    for (id, good) in good.iter().filter(|(id, _)| is_whole(good, **id)) {
        let end = good.as_ref().map_or(0, |good| good.high_watermark);
        match after.get(id) {
            Some(Err(error) | Ok(Contents { ends_with: Some(error), .. })) => {
                return Err(format!("after it was put back, partition {id} cannot be read: {error}"));
            }
            Some(Ok(contents)) if contents.high_watermark >= end => {}
            _ => return Err(format!("after it was put back, partition {id} ends before offset {end}")),
        }
    }
    Ok(())
}
