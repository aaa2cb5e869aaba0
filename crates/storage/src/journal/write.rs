//! A planned journal write, and its execution.

use bytes::Bytes;

use super::{JournalKind, Sequence};
use crate::disk::{Disk, DiskResult, Path, parent};

/// One write of a journal. One that opens a file, has external data or is not synced is the only one in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalWrite {
    /// Which journal.
    pub kind: JournalKind,
    /// External data that its records refer to. Each is made durable, in order, before any other step.
    pub data: Vec<DataWrite>,
    /// The file.
    pub path: Path,
    /// Set if a prepared file must first be turned into this one.
    pub open: Option<OpenFile>,
    /// Where in the file, a multiple of the block size.
    pub offset: u64,
    /// The bytes, in order.
    pub pieces: Vec<Bytes>,
    /// How many bytes: a multiple of the block size.
    pub bytes: usize,
    /// Whether the bytes must be durable before the write counts as finished.
    pub sync: bool,
    /// The last record in it, or before it if it holds none.
    pub last: Sequence,
}

/// How a prepared file becomes a journal file: write the header into `free`, sync, rename to the write's path, sync the
/// directory. No data follows the header until all of that is done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenFile {
    /// The prepared file.
    pub free: Path,
    /// The header, one block.
    pub header: Bytes,
}

/// Bytes that are appended to a file outside the journal, and are durable before the journal refers to them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataWrite {
    /// The file.
    pub path: Path,
    /// The offset: usually block-aligned, at or beyond the file's end. Otherwise a file worker may write the same bytes
    /// concurrently.
    pub offset: u64,
    /// The bytes, in order. If empty, the file is only synced.
    pub pieces: Vec<Bytes>,
    /// How many bytes: a multiple of the block size if the offset is one.
    pub bytes: usize,
    /// Whether the file's earlier bytes are already durable.
    pub is_prefix_durable: bool,
    /// The file's name may not be durable yet.
    pub is_new: bool,
}

impl DataWrite {
    /// Executes the write. Other implementations must be equivalent; with `is_prefix_durable` they may sync only these
    /// bytes.
    pub fn execute(&self, disk: &dyn Disk) -> DiskResult<()> {
        if !self.pieces.is_empty() {
            disk.write(&self.path, self.offset, &self.pieces)?;
        }
        disk.sync(&self.path)?;
        if self.is_new { disk.sync_directory(parent(&self.path)) } else { Ok(()) }
    }
}

impl JournalWrite {
    /// Executes the write. Other implementations (direct I/O in the server) must take the same steps in the same order.
    pub fn execute(&self, disk: &dyn Disk) -> DiskResult<()> {
        self.data.iter().try_for_each(|data| data.execute(disk))?;
        if let Some(open) = &self.open {
            disk.write(&open.free, 0, std::slice::from_ref(&open.header))?;
            disk.sync(&open.free)?;
            disk.rename(&open.free, &self.path)?;
            disk.sync_directory(parent(&self.path))?;
        }
        disk.write(&self.path, self.offset, &self.pieces)?;
        if self.sync { disk.sync(&self.path) } else { Ok(()) }
    }
}
