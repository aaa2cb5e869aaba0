//! A bounded cache of open files by path. Idle files are evicted in LRU order.
//!
//! No file is opened, synced or closed under the lock. An entry is removed after a rename or unlink, which also voids
//! the opens of that path that are in progress, so no handle is cached under a name that it has lost.
//!
//! Once a file's last descriptor is closed, the kernel may drop a pending writeback error and let the next sync
//! succeed. A dirty file is therefore synced before it is closed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use rustc_hash::{FxHashMap, FxHashSet};
use rustix::process::{Resource, getrlimit};

/// The maximum number of cached files, excluding those in use, if the descriptor limit permits. Each active partition
/// has one or two. With too few, every write to one partition would wait for the sync of another.
const MAX_OPEN_FILES: usize = 32_768;
/// The minimum, however low the descriptor limit is.
const MIN_OPEN_FILES: usize = 16;
/// The cache may use this fraction (1/N) of the process's descriptors.
const DESCRIPTOR_DIVISOR: u64 = 8;
/// A full cache evicts this fraction (1/N) at once, because finding the oldest files scans all entries.
const EVICTION_DIVISOR: usize = 8;
/// Only the owner may read the broker's files.
const FILE_MODE: u32 = 0o600;

#[derive(Debug)]
pub(super) struct Handles {
    inner: Mutex<Inner>,
    /// Signals the end of an evicted file's sync.
    evicted: Condvar,
    pub(super) max_open: usize,
    read_only: bool,
}

#[derive(Default, Debug)]
struct Inner {
    files: FxHashMap<Box<str>, Open>,
    /// A logical clock, incremented by every access.
    clock: u64,
    /// The paths that threads are opening, by the time at which they began.
    opening: FxHashMap<u64, Box<str>>,
    /// Likewise the evicted files that are being synced, by their last use.
    evicting: FxHashMap<u64, Box<str>>,
    /// Files whose sync failed on eviction. Later explicit syncs of them must fail too.
    failed_syncs: FxHashSet<Box<str>>,
}

#[derive(Debug)]
struct Open {
    file: Arc<File>,
    used: u64,
    /// Written since the last sync began.
    is_dirty: bool,
}

impl Inner {
    /// These paths name other files from now on, if any.
    fn void(&mut self, is_gone: impl Fn(&str) -> bool) {
        self.opening.retain(|_, path| !is_gone(path));
        self.evicting.retain(|_, path| !is_gone(path));
        self.failed_syncs.retain(|path| !is_gone(path));
    }

    /// Evicts up to `count` idle files that are clean or, if there are none, one dirty file.
    fn evict_idle(&mut self, count: usize) -> Vec<(Box<str>, Open)> {
        let synced = self.evict_oldest(count, |open| !open.is_dirty);
        if synced.is_empty() { self.evict_oldest(1, |_| true) } else { synced }
    }

    /// Removes the `count` least recently used idle files that satisfy `is_evictable`.
    fn evict_oldest(&mut self, count: usize, is_evictable: fn(&Open) -> bool) -> Vec<(Box<str>, Open)> {
        let is_idle = |open: &Open| Arc::strong_count(&open.file) == 1 && is_evictable(open);
        let mut uses: Vec<u64> = self.files.values().filter(|open| is_idle(open)).map(|open| open.used).collect();
        let Some(last) = count.min(uses.len()).checked_sub(1) else { return Vec::new() };
        let last = *uses.select_nth_unstable(last).1;
        self.files.extract_if(|_, open| open.used <= last && is_idle(open)).collect()
    }
}

/// The cache size for a process with this descriptor limit.
fn max_open(descriptors: u64) -> usize {
    let most = usize::try_from(descriptors / DESCRIPTOR_DIVISOR).unwrap_or(MAX_OPEN_FILES);
    most.clamp(MIN_OPEN_FILES, MAX_OPEN_FILES)
}

impl Handles {
    /// An empty cache, sized from the process's descriptor limit.
    pub(super) fn new(read_only: bool) -> Self {
        // A node raises its soft limit to the hard limit.
        let max_open = max_open(getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX));
        Self { inner: Mutex::default(), evicted: Condvar::new(), max_open, read_only }
    }

    /// The maximum number of cached files.
    pub(super) fn max_open(&self) -> usize {
        self.max_open
    }

    /// Opens a file for reading and, unless the cache is read-only, for writing. The standard library sets `O_CLOEXEC`.
    pub(super) fn open(&self, path: &str, location: &Path, create: bool) -> io::Result<Arc<File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(!self.read_only).create(create && !self.read_only).truncate(false).mode(FILE_MODE);
        self.open_with(path, || options.open(location))
    }

    fn open_with(&self, path: &str, mut open: impl FnMut() -> io::Result<File>) -> io::Result<Arc<File>> {
        loop {
            let mut inner = self.lock();
            inner.clock += 1;
            let used = inner.clock;
            if let Some(open) = inner.files.get_mut(path) {
                open.used = used;
                return Ok(open.file.clone());
            }
            inner.opening.insert(used, path.into());
            drop(inner);
            let opened = open();
            let mut inner = self.lock();
            let Some(path) = inner.opening.remove(&used).filter(|path| !inner.files.contains_key(path)) else {
                continue;
            };
            let file = Arc::new(opened?);
            let is_full = inner.files.len() >= self.max_open;
            let closed = if is_full { inner.evict_idle(self.max_open.div_ceil(EVICTION_DIVISOR)) } else { Vec::new() };
            inner.files.insert(path, Open { file: file.clone(), used, is_dirty: false });
            let dirty = || closed.iter().filter(|(_, open)| open.is_dirty);
            inner.evicting.extend(dirty().map(|(path, open)| (open.used, path.clone())));
            drop(inner);
            dirty().for_each(|(_, open)| self.sync_evicted(open));
            return Ok(file);
        }
    }

    fn sync_evicted(&self, open: &Open) {
        let has_failed = open.file.sync_data().is_err();
        let mut inner = self.lock();
        let path = inner.evicting.remove(&open.used);
        inner.failed_syncs.extend(path.filter(|_| has_failed));
        drop(inner);
        self.evicted.notify_all();
    }

    /// Marks a file as dirty. The caller must still hold its handle.
    pub(super) fn written(&self, path: &str) {
        self.set_dirty(path, true);
    }

    /// Syncs an open file. Also fails if an earlier sync on eviction failed, since that error was not reported.
    pub(super) fn sync(&self, path: &str, file: &File) -> io::Result<()> {
        // Clear the flag first: the sync may not cover concurrent writes.
        self.set_dirty(path, false);
        file.sync_data()?;
        // The kernel reports a writeback error only once, perhaps to an eviction.
        let inner = self.evicted.wait_while(self.lock(), |inner| inner.evicting.values().any(|one| **one == *path));
        if inner.unwrap_or_else(PoisonError::into_inner).failed_syncs.contains(path) {
            Err(rustix::io::Errno::IO.into())
        } else {
            Ok(())
        }
    }

    fn set_dirty(&self, path: &str, is_dirty: bool) {
        if let Some(open) = self.lock().files.get_mut(path) {
            open.is_dirty = is_dirty;
        }
    }

    /// Adopts a dirty file that the caller has opened itself and no longer needs.
    pub(super) fn keep(&self, path: &str, file: File) {
        let file = Arc::new(file);
        let mut inner = self.lock();
        inner.clock += 1;
        let used = inner.clock;
        let new = || Open { file: file.clone(), used, is_dirty: true };
        inner.files.entry(path.into()).or_insert_with(new).is_dirty = true;
    }

    /// Removes and returns the cached handle. Provided that the file was never renamed, the holder of its last
    /// reference knows that no other thread uses the file.
    pub(super) fn forget(&self, path: &str) -> Option<Arc<File>> {
        let mut inner = self.lock();
        inner.void(|other| other == path);
        Some(inner.files.remove(path)?.file)
    }

    pub(super) fn forget_directory(&self, directory: &str) {
        let is_inside = |path: &str| path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'));
        let mut inner = self.lock();
        inner.void(is_inside);
        let closed = Vec::from_iter(inner.files.extract_if(|path, _| is_inside(path)));
        drop(inner);
        drop(closed);
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.lock().files.len()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No critical section leaves the map inconsistent, so poisoning can be ignored.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_replaced_while_it_is_opened_is_not_cached() {
        let handles = Handles::new(false);
        let mut sizes = 1..;
        let file = handles.open_with("a", || {
            let (file, bytes) = (tempfile::tempfile()?, sizes.next().unwrap());
            if bytes == 1 {
                handles.forget("a");
            }
            file.set_len(bytes).map(|()| file)
        });
        assert_eq!(file.unwrap().metadata().unwrap().len(), 2);
    }

    #[test]
    fn the_logs_of_ten_thousand_partitions_stay_open_with_the_descriptors_that_systemd_gives() {
        assert!(max_open(524_288) >= 2 * 10_000);
        assert_eq!(max_open(1), MIN_OPEN_FILES);
    }
}
