//! The thread that carries out one journal's writes, one at a time.
//!
//! The synced journal is written past the page cache, each write durable when it returns (`O_DIRECT|O_DSYNC`), where the
//! file system takes that; elsewhere by a plain write and fdatasync. Of the buffered journal, only what is large goes past the
//! page cache, where it would cost more than the device takes for it. The meaning is [`JournalWrite::execute`]'s; a test
//! compares them. What a write has for other files goes the same way, in parts and synced once if it is much.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_storage::disk::{Disk, DiskError, DiskResult, Path, parent};
use lockgate_storage::journal::{DataWrite, JournalWrite};
use rustix::fs::OFlags;

use super::parts::{PART_BYTES, PartsWriter};
use crate::cpus::Placement;
use crate::data_dir::LOCK_FILE;
use crate::disk::aligned::{ALIGNMENT, AlignedBuffer};
use crate::disk::{DIRECT_DSYNC, RealDisk, error, is_unlinked, write_all_at};

/// From this size on a write of the buffered journal goes past the page cache.
const LARGE_BYTES: usize = 256 * 1024;
/// How long a write waits for what it takes to open a file, and how often it looks. Longer than that others had better lead.
const OPEN_PATIENCE: Duration = Duration::from_secs(10);
const OPEN_RETRY: Duration = Duration::from_millis(10);

/// How a write reaches the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteMode {
    /// `O_DIRECT|O_DSYNC`: past the page cache, durable on return.
    Direct,
    /// `O_DIRECT`: past the page cache, durable after a sync.
    PastCache,
    /// Through the page cache, with fdatasync where a write must be durable.
    Buffered,
}

impl WriteMode {
    fn flags(self) -> OFlags {
        match self {
            Self::Direct => DURABLE,
            Self::PastCache => OFlags::DIRECT,
            Self::Buffered => OFlags::empty(),
        }
    }
}

impl std::fmt::Display for WriteMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Direct => "O_DIRECT|O_DSYNC",
            Self::PastCache => "O_DIRECT and fdatasync",
            Self::Buffered => "write and fdatasync",
        })
    }
}

/// The file that the probe writes; removed again.
const PROBE_FILE: &str = "probe";

/// Tries which way the file system of the data directory takes.
pub(crate) fn probe(disk: &RealDisk) -> DiskResult<WriteMode> {
    let written = open(disk, PROBE_FILE, DURABLE, OpenOptions::new().create(true)).and_then(|file| {
        let written = file.write_all_at(AlignedBuffer::default().fill(&[], ALIGNMENT), 0);
        written.map_err(|e| error("write", PROBE_FILE, &e))
    });
    // Opening with O_DIRECT may fail before or after the file is made.
    disk.remove(PROBE_FILE).or_else(|e| if e.is_missing() { Ok(()) } else { Err(e) })?;
    let is_direct = match written {
        // What is found on a full disk counts when there is room again: a file that is there has to do.
        Err(error) if error.is_full() => open(disk, LOCK_FILE, DURABLE, &mut OpenOptions::new()).is_ok(),
        written => written.is_ok(),
    };
    Ok(if is_direct { WriteMode::Direct } else { WriteMode::Buffered })
}

/// Past the page cache, durable on return.
const DURABLE: OFlags = OFlags::from_bits_retain(DIRECT_DSYNC.cast_unsigned());

/// Opens a file for writing, and for what the options say besides.
fn open(disk: &RealDisk, path: &str, flags: OFlags, options: &mut OpenOptions) -> DiskResult<File> {
    let place = disk.locate("open", path)?;
    options.write(true).truncate(false).mode(0o600).custom_flags(flags.bits() as i32);
    patiently(|| options.open(&place).map_err(|e| error("open", path, &e)))
}

/// Tries again while the process or the machine lacks what it takes to open a file. That says nothing of the disk, and a write
/// that fails stops the journal for good.
fn patiently<T>(mut attempt: impl FnMut() -> DiskResult<T>) -> DiskResult<T> {
    let end = Instant::now() + OPEN_PATIENCE;
    loop {
        match attempt() {
            Err(error) if error.stage == "open" && error.is_want_of_means() && Instant::now() < end => {
                sleep(OPEN_RETRY);
            }
            done => return done,
        }
    }
}

/// How data for another file become durable past the page cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DataWay {
    /// The write is durable on return, and nothing else has to be.
    Alone,
    /// A sync behind the write makes it durable, with what the file has before it.
    WithWhatIsBefore,
    /// Written in parts, all of which one sync makes durable, with what the file has before them.
    InParts,
}

impl DataWay {
    fn of(data: &DataWrite) -> Self {
        match data {
            _ if data.bytes > PART_BYTES => Self::InParts,
            _ if data.is_whole => Self::Alone,
            _ => Self::WithWhatIsBefore,
        }
    }

    /// How the file is opened. Where a sync follows, the write itself makes nothing durable: it would also report what became of
    /// earlier bytes, and want of room for those is a failed sync, not a write that can be taken back.
    fn flags(self) -> OFlags {
        if self.syncs() { OFlags::DIRECT } else { DURABLE }
    }

    /// Whether a sync ends it.
    fn syncs(self) -> bool {
        self != Self::Alone
    }
}

/// A journal's file in use, and the buffer that its writes pass through.
pub(crate) struct JournalFiles {
    disk: Arc<RealDisk>,
    mode: WriteMode,
    /// For writes of [`LARGE_BYTES`] and more.
    large: WriteMode,
    buffer: AlignedBuffer,
    /// For large writes to other files past the page cache.
    parts: Option<PartsWriter>,
    current: Option<(Path, File)>,
    /// The same file, for large writes if they go another way.
    current_large: Option<(Path, File)>,
}

impl JournalFiles {
    /// How ordinary writes go, and large ones. With a thread that copies, if all go past the page cache.
    pub(crate) fn start(
        disk: Arc<RealDisk>,
        (mode, large): (WriteMode, WriteMode),
        placement: &Placement,
        copier: String,
    ) -> io::Result<Self> {
        let parts = (mode == WriteMode::Direct).then(|| PartsWriter::start(placement, copier)).transpose()?;
        let buffer = AlignedBuffer::default();
        Ok(Self { disk, mode, large, buffer, parts, current: None, current_large: None })
    }

    /// Carries out one write.
    pub(crate) fn execute(&mut self, write: &JournalWrite) -> DiskResult<()> {
        for data in &write.data {
            self.put_data(data)?;
        }
        if let Some(next) = &write.open {
            // The file before may be removed now, and its room is free only when nobody has it open.
            self.current_large = None;
            // What was written there is synced later, by somebody else.
            if self.mode == WriteMode::Buffered
                && !write.sync
                && let Some((path, file)) = self.current.take()
            {
                self.disk.keep(&path, file);
            }
            let file = self.open(&next.free, self.mode, write.sync)?;
            self.put((&next.free, &file, self.mode), 0, std::slice::from_ref(&next.header), next.header.len(), true)?;
            self.disk.rename(&next.free, &write.path)?;
            patiently(|| self.disk.sync_directory(parent(&write.path)))?;
            self.current = Some((write.path.clone(), file));
        }
        let mode = if write.bytes >= LARGE_BYTES { self.large } else { self.mode };
        let file = match self.held(mode).take() {
            Some((path, file)) if path == write.path => file,
            _ => self.open(&write.path, mode, write.sync)?,
        };
        self.put((&write.path, &file, mode), write.offset, &write.pieces, write.bytes, write.sync)?;
        self.check_is_there(&write.path, &file)?;
        *self.held(mode) = Some((write.path.clone(), file));
        Ok(())
    }

    /// Somebody may have removed the file, alone or with the whole data directory. Writes would succeed all the same, and be lost once it
    /// is closed. Some file systems do not count names: there this one is looked for.
    fn check_is_there(&self, path: &Path, file: &File) -> DiskResult<()> {
        if is_unlinked(file) {
            self.disk.size(path).map_err(|e| DiskError { stage: "write", ..e })?;
        }
        Ok(())
    }

    /// The file that is open for such writes.
    fn held(&mut self, mode: WriteMode) -> &mut Option<(Path, File)> {
        if mode == self.mode { &mut self.current } else { &mut self.current_large }
    }

    /// What is not synced here is handed over to the disk later, and whoever gets it there may read it.
    fn open(&self, path: &Path, mode: WriteMode, sync: bool) -> DiskResult<File> {
        open(&self.disk, path, mode.flags(), OpenOptions::new().read(!sync))
    }

    /// What the write refers to, at the end of another file. Past the page cache it shares no block with what is there, so
    /// that nobody who reads that can have a block of it in memory.
    fn put_data(&mut self, data: &DataWrite) -> DiskResult<()> {
        let is_in_blocks = data.bytes.is_multiple_of(ALIGNMENT) && data.offset.is_multiple_of(ALIGNMENT as u64);
        let parts = self.parts.as_ref().filter(|_| !data.pieces.is_empty() && is_in_blocks);
        let Some(parts) = parts else { return patiently(|| data.execute(&*self.disk)) };
        let way = DataWay::of(data);
        let file = open(&self.disk, &data.path, way.flags(), OpenOptions::new().create(true))?;
        let written = if way == DataWay::InParts {
            parts.write(data.offset, &data.pieces, data.bytes, |part, offset| file.write_all_at(part, offset))
        } else {
            file.write_all_at(self.buffer.fill(&data.pieces, data.bytes), data.offset)
        };
        written.map_err(|e| error("write", &data.path, &e))?;
        if way.syncs() {
            self.disk.sync_file(&data.path, &file)?;
        }
        if data.is_new { patiently(|| self.disk.sync_directory(parent(&data.path))) } else { Ok(()) }
    }

    /// The pieces, and zeros up to `len`, at `offset`.
    fn put(
        &mut self,
        (path, file, mode): (&str, &File, WriteMode),
        offset: u64,
        pieces: &[Bytes],
        len: usize,
        sync: bool,
    ) -> DiskResult<()> {
        let written = if mode == WriteMode::Buffered {
            let used: usize = pieces.iter().map(Bytes::len).sum();
            let padding = Bytes::from_static(&[0; ALIGNMENT]).slice(..len - used);
            let padded: Vec<Bytes> = pieces.iter().cloned().chain([padding]).collect();
            write_all_at(file, offset, &padded)
        } else {
            file.write_all_at(self.buffer.fill(pieces, len), offset)
        };
        written.map_err(|e| error("write", path, &e))?;
        let is_durable = !sync || mode == WriteMode::Direct;
        if is_durable { Ok(()) } else { file.sync_data().map_err(|e| error("sync", path, &e)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn want_of_descriptors_is_waited_out_and_nothing_else_is() {
        let failure = |stage, errno| DiskError { stage, path: "f".into(), errno, message: String::new() };
        let mut missing = vec![failure("open", DiskError::ENFILE), failure("open", DiskError::EMFILE)];
        assert_eq!(patiently(|| missing.pop().map_or(Ok(()), Err)), Ok(()));
        for (stage, errno) in [("open", DiskError::ENOENT), ("sync", DiskError::ENOMEM)] {
            let mut results = vec![Ok(()), Err(failure(stage, errno))];
            assert_eq!(patiently(|| results.pop().unwrap()), Err(failure(stage, errno)), "it may not be done again");
        }
    }

    #[test]
    fn every_way_for_data_ends_durable() {
        for (bytes, is_whole) in
            [(PART_BYTES, true), (PART_BYTES, false), (2 * PART_BYTES, true), (2 * PART_BYTES, false)]
        {
            let data = DataWrite { path: "f".into(), offset: 0, pieces: Vec::new(), bytes, is_whole, is_new: false };
            let way = DataWay::of(&data);
            assert_ne!(way.flags().contains(DURABLE), way.syncs(), "{way:?}: the write itself, by one of both");
            assert!(is_whole || way.syncs(), "{way:?}: what is before it");
        }
    }
}
