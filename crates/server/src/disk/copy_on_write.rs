//! Keeps journal files out of copy-on-write.
//!
//! A journal overwrites preallocated files so that a full disk cannot fail a write, which would stop the journal.
//! Copy-on-write defeats that, because every overwrite needs new blocks. Everything here is best effort: without it the
//! broker still works until the disk is full.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use lockgate_engine::is_journals_directory;
use lockgate_storage::disk::Disk;
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags, statfs};

use super::RealDisk;

/// Directory levels between a set of journals and its files: the shard and the journal.
const JOURNAL_DEPTH: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileSystem {
    Btrfs,
    Xfs,
}

impl FileSystem {
    fn of(path: &Path) -> Option<Self> {
        // The type of these constants differs between C libraries.
        let magic = i128::from(statfs(path).ok()?.f_type);
        let known = [(libc::BTRFS_SUPER_MAGIC, Self::Btrfs), (libc::XFS_SUPER_MAGIC, Self::Xfs)];
        known.into_iter().find(|(known, _)| i128::from(*known) == magic).map(|(_, file_system)| file_system)
    }
}

/// On btrfs, sets NOCOW on a directory that holds journals, so that new files inherit it. `path` is relative to `root`.
pub(super) fn disable_in(root: &Path, path: &str) {
    if !path.split('/').next().is_some_and(is_journals_directory) || FileSystem::of(root) != Some(FileSystem::Btrfs) {
        return;
    }
    let set = File::open(root.join(path)).and_then(|directory| {
        let flags = ioctl_getflags(&directory)?;
        if flags.contains(IFlags::NOCOW) { Ok(()) } else { Ok(ioctl_setflags(&directory, flags | IFlags::NOCOW)?) }
    });
    if let Err(error) = set {
        tracing::warn!("cannot disable copy-on-write for {path}: {error}");
    }
}

/// Prepares existing journals at startup, and warns once if any of their files remains copy-on-write.
pub(crate) fn prepare_journals(disk: &RealDisk) {
    let Some(file_system) = FileSystem::of(&disk.root) else { return };
    // Recovery reports directories that cannot be listed.
    let sets = disk.list("").unwrap_or_default().into_iter().filter(|entry| is_journals_directory(&entry.name));
    let mut files = Vec::new();
    sets.for_each(|set| collect_files(disk, &set.name, JOURNAL_DEPTH, &mut files));
    let prepare = match file_system {
        FileSystem::Btrfs => check_nocow,
        FileSystem::Xfs => unshare,
    };
    let failed: Vec<_> = files.iter().filter_map(|file| Some((file, prepare(&disk.root.join(file)).err()?))).collect();
    if let Some((file, error)) = failed.first() {
        tracing::warn!(
            files = failed.len(),
            "journal files are copy-on-write, so a full disk can stop a journal until the next restart ({file}: {error})"
        );
    }
}

fn collect_files(disk: &RealDisk, directory: &str, depth: usize, files: &mut Vec<String>) {
    disable_in(&disk.root, directory);
    for entry in disk.list(directory).unwrap_or_default() {
        let path = format!("{directory}/{}", entry.name);
        if entry.is_directory && depth > 0 {
            collect_files(disk, &path, depth - 1, files);
        } else if entry.bytes > 0 {
            files.push(path);
        }
    }
}

/// btrfs cannot set NOCOW on a file that has data.
fn check_nocow(file: &Path) -> io::Result<()> {
    if ioctl_getflags(File::open(file)?)?.contains(IFlags::NOCOW) {
        return Ok(());
    }
    Err(io::Error::other(
        "NOCOW is not set; stop the broker and copy its data into an empty directory marked with `chattr +C`, using \
         `cp -a --reflink=never`",
    ))
}

/// Gives the file its own copy of any blocks that it shares with a reflinked copy, such as a backup by `cp -a`.
fn unshare(file: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(file)?;
    Ok(fallocate(&file, FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE, 0, file.metadata()?.len())?)
}
