//! The real disk: [`Disk`] over one data directory.
//!
//! One instance per node, shared by all threads that touch files, because it keeps files open: whoever renames or
//! removes must go through it, or somebody else would write on through a handle whose name has gone to another file.

pub(crate) mod aligned;
pub(crate) mod copy_on_write;
mod direct;
mod handles;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Component, PathBuf};

use bytes::Bytes;
use lockgate_storage::disk::{Disk, DiskError, DiskResult, Entry, write_zeros};
use rustix::fs::{AtFlags, StatxFlags};

use crate::data_dir::Lock;
use handles::Handles;

/// Slices given to the kernel at once; its own limit (`IOV_MAX`) is 1024.
const MAX_SLICES: usize = 512;
/// A read above this is first compared with the file's size, so that asking for much costs no memory.
const TRUSTED_READ_BYTES: usize = 1024 * 1024;
/// The largest page of the machines that this runs on.
const PAGE_BYTES: u64 = 64 * 1024;
/// How much of a removed file's room is given back at once. Appends that are synced wait for the file system's own journal,
/// and with it for what was given back since it was written last: for 256 MiB at once that was 70 ms, on ext4 that discards
/// what it frees.
const FREED_AT_ONCE_BYTES: u64 = 4 * 1024 * 1024;
/// Only the owner reads what brokers store.
pub(crate) const DIRECTORY_MODE: u32 = 0o700;
/// Open flags for direct writes that are durable on return. They come from `libc` because rustix defines `OFlags::DSYNC`
/// as `O_SYNC`, which also flushes timestamps and so costs a second device flush per write.
pub const DIRECT_DSYNC: i32 = libc::O_DIRECT | libc::O_DSYNC;

/// A directory of the machine as a [`Disk`].
#[derive(Debug)]
pub struct RealDisk {
    root: PathBuf,
    handles: Handles,
    /// What keeps others out of the directory.
    _lock: Option<Lock>,
}

impl RealDisk {
    /// The disk whose empty path is `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), handles: Handles::new(false), _lock: None }
    }

    /// The same for a directory that this process has locked. It stays so until the last thread has let go of the disk: one
    /// that is stuck, so that nobody waits for it any more, may still write.
    pub(crate) fn locked(root: impl Into<PathBuf>, lock: Lock) -> Self {
        Self { _lock: Some(lock), ..Self::new(root) }
    }

    /// The same for whoever only reads: files are opened for nothing else, so that none can be changed, and need not be
    /// writable.
    pub fn read_only(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), handles: Handles::new(true), _lock: None }
    }

    /// How many files it keeps open at most.
    pub(crate) fn max_open_files(&self) -> usize {
        self.handles.max_open()
    }

    /// The place of a path on the machine. A path that would leave the root is refused: paths are made by the engine,
    /// but from names in files.
    pub(crate) fn locate(&self, stage: &'static str, path: &str) -> DiskResult<PathBuf> {
        let inside = std::path::Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
        if inside { Ok(self.root.join(path)) } else { Err(error(stage, path, &io::Error::from_raw_os_error(INVALID))) }
    }

    fn handle(&self, stage: &'static str, path: &str, create: bool) -> DiskResult<std::sync::Arc<File>> {
        let place = self.locate(stage, path)?;
        self.handles.open(path, &place, create).map_err(|e| error("open", path, &e))
    }

    /// Makes durable what an open file has, whoever wrote it.
    pub(crate) fn sync_file(&self, path: &str, file: &File) -> DiskResult<()> {
        self.handles.sync(path, file).map_err(|e| error("sync", path, &e))
    }

    /// Makes directories, part after part, and syncs each directory that holds some of them once: what exists already may have been
    /// made by an attempt that did not live to sync it.
    pub(crate) fn create_directories<'a>(&self, paths: impl IntoIterator<Item = &'a str>) -> DiskResult<()> {
        let mut holders = BTreeSet::new();
        for path in paths {
            self.locate("create", path)?;
            let mut made = String::new();
            for part in path.split('/').filter(|part| !part.is_empty()) {
                holders.insert(made.clone());
                if !made.is_empty() {
                    made.push('/');
                }
                made.push_str(part);
                match fs::DirBuilder::new().mode(DIRECTORY_MODE).create(self.root.join(&made)) {
                    Err(e) if e.kind() == io::ErrorKind::AlreadyExists && self.root.join(&made).is_dir() => {}
                    result => result.map_err(|e| error("create", &made, &e))?,
                }
                copy_on_write::disable_in(&self.root, &made);
            }
        }
        holders.iter().try_for_each(|holder| self.sync_directory(holder))
    }

    /// Takes a file that was written to, so that it is not closed before somebody syncs it.
    pub(crate) fn keep(&self, path: &str, file: File) {
        self.handles.keep(path, file);
    }
}

/// `EINVAL`.
const INVALID: i32 = 22;

/// A failed call as storage and operators want to see it.
pub(crate) fn error(stage: &'static str, path: &str, error: &io::Error) -> DiskError {
    let words = error.to_string();
    let message = words.split(" (os error").next().unwrap_or_default().to_owned();
    DiskError { stage, path: path.into(), errno: error.raw_os_error().unwrap_or(0), message }
}

/// Whether an open file has been deleted.
///
/// Requests only the link count: since Linux 6.13, reading a file's timestamps makes the next write update its inode.
pub(crate) fn is_unlinked(file: &File) -> bool {
    match rustix::fs::statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
        Ok(status) => status.stx_nlink == 0,
        // Old seccomp profiles block statx.
        Err(_) => file.metadata().is_ok_and(|status| status.nlink() == 0),
    }
}

/// Writes all of the pieces from `offset`.
pub(crate) fn write_all_at(file: &File, mut offset: u64, pieces: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> =
        pieces.iter().filter(|piece| !piece.is_empty()).map(|piece| IoSlice::new(piece)).collect();
    let mut left = &mut slices[..];
    while !left.is_empty() {
        match rustix::io::pwritev(file, &left[..left.len().min(MAX_SLICES)], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                offset += written as u64;
                IoSlice::advance_slices(&mut left, written);
            }
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn read_full_at(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let len = if len > TRUSTED_READ_BYTES {
        len.min(usize::try_from(file.metadata()?.len().saturating_sub(offset)).unwrap_or(usize::MAX))
    } else {
        len
    };
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let at = offset + bytes.len() as u64;
        match rustix::io::pread(file, rustix::buffer::spare_capacity(&mut bytes), at) {
            Ok(0) => break,
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The room may be larger than what was asked for.
    bytes.truncate(len);
    Ok(bytes)
}

impl Disk for RealDisk {
    fn list(&self, directory: &str) -> DiskResult<Vec<Entry>> {
        let place = self.locate("list", directory)?;
        let read = || -> io::Result<Vec<Entry>> {
            let mut entries = Vec::new();
            for entry in fs::read_dir(place)? {
                let entry = entry?;
                let facts = match entry.metadata() {
                    // Gone since its name was read: shards that have started work while others still look around.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    facts => facts?,
                };
                let name = entry
                    .file_name()
                    .into_string()
                    .map_err(|name| io::Error::other(format!("the name {name:?} is not UTF-8")))?;
                entries.push(Entry {
                    name,
                    bytes: if facts.is_dir() { 0 } else { facts.len() },
                    is_directory: facts.is_dir(),
                });
            }
            entries.sort();
            Ok(entries)
        };
        read().map_err(|e| error("list", directory, &e))
    }

    fn size(&self, path: &str) -> DiskResult<u64> {
        fs::metadata(self.locate("size", path)?).map(|facts| facts.len()).map_err(|e| error("size", path, &e))
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> DiskResult<Bytes> {
        let file = self.handle("read", path, false)?;
        read_full_at(&file, offset, len).map(Bytes::from).map_err(|e| error("read", path, &e))
    }

    /// The pages of the range go first. A file system that cannot let go of them reads as always.
    fn reread(&self, path: &str, offset: u64, len: usize) -> DiskResult<Bytes> {
        let file = self.handle("read", path, false)?;
        let first = offset - offset % PAGE_BYTES;
        let bytes = (offset - first).saturating_add(len as u64).next_multiple_of(PAGE_BYTES);
        let _ = rustix::fs::fadvise(&file, first, NonZeroU64::new(bytes), rustix::fs::Advice::DontNeed);
        read_full_at(&file, offset, len).map(Bytes::from).map_err(|e| error("read", path, &e))
    }

    fn write(&self, path: &str, offset: u64, pieces: &[Bytes]) -> DiskResult<()> {
        let file = self.handle("write", path, true)?;
        let written = if pieces.iter().map(Bytes::len).sum::<usize>() >= direct::MIN_BYTES {
            direct::write(&file, &self.locate("write", path)?, offset, pieces)
        } else {
            write_all_at(&file, offset, pieces)
        };
        self.handles.written(path);
        written.map_err(|e| error("write", path, &e))
    }

    fn reserve(&self, path: &str, bytes: u64) -> DiskResult<()> {
        let file = self.handle("reserve", path, true)?;
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Ok(()) => Ok(()),
            // A file system that cannot reserve: only what is written has its room.
            Err(rustix::io::Errno::OPNOTSUPP) => write_zeros(self, path, bytes),
            Err(errno) => Err(error("reserve", path, &errno.into())),
        }
    }

    fn truncate(&self, path: &str, bytes: u64) -> DiskResult<()> {
        self.handle("truncate", path, false)?.set_len(bytes).map_err(|e| error("truncate", path, &e))
    }

    fn sync(&self, path: &str) -> DiskResult<()> {
        let file = self.handle("sync", path, false)?;
        self.sync_file(path, &file)
    }

    /// Pages that a failed sync left count as clean, so that they go too.
    fn forget_cached(&self, path: &str) -> DiskResult<()> {
        let file = self.handle("sync", path, false)?;
        self.sync_file(path, &file)?;
        let whole = None;
        rustix::fs::fadvise(&file, 0, whole, rustix::fs::Advice::DontNeed).map_err(|e| error("forget", path, &e.into()))
    }

    fn rename(&self, from: &str, to: &str) -> DiskResult<()> {
        let result = fs::rename(self.locate("rename", from)?, self.locate("rename", to)?);
        self.handles.forget(from);
        self.handles.forget(to);
        result.map_err(|e| error("rename", from, &e))
    }

    /// The name goes at once; the blocks of a file that nobody else has open or knows by another name, in parts.
    fn remove(&self, path: &str) -> DiskResult<()> {
        let place = self.locate("remove", path)?;
        // So that it is among those that are kept open. What cannot be opened can be removed all the same.
        drop(self.handle("remove", path, false));
        let result = fs::remove_file(place);
        let file = self.handles.forget(path);
        result.map_err(|e| error("remove", path, &e))?;
        if let Some(file) = file.and_then(std::sync::Arc::into_inner) {
            free_in_parts(&file);
        }
        Ok(())
    }

    /// Its files one by one, as [`Disk::remove`] does it; what cannot go that way goes with the directory, or says why not.
    fn remove_directory(&self, path: &str) -> DiskResult<()> {
        for entry in self.list(path).unwrap_or_default().into_iter().filter(|entry| !entry.is_directory) {
            drop(self.remove(&format!("{path}/{}", entry.name)));
        }
        let result = fs::remove_dir_all(self.locate("remove", path)?);
        self.handles.forget_directory(path);
        result.map_err(|e| error("remove", path, &e))
    }

    fn create_directory(&self, path: &str) -> DiskResult<()> {
        self.create_directories([path])
    }

    fn sync_directory(&self, path: &str) -> DiskResult<()> {
        // Where there is no descriptor for it, no sync has failed.
        let directory = File::open(self.locate("open", path)?).map_err(|e| error("open", path, &e))?;
        directory.sync_all().map_err(|e| error("sync", path, &e))
    }
}

/// Makes a file without a name shorter and shorter. If that fails, the rest goes when it is closed.
fn free_in_parts(file: &File) {
    let mut rest = file.metadata().map_or(0, |file| if file.nlink() == 0 { file.len() } else { 0 });
    while rest > FREED_AT_ONCE_BYTES && file.set_len(rest - FREED_AT_ONCE_BYTES).is_ok() {
        rest -= FREED_AT_ONCE_BYTES;
    }
}
