//! A planned journal write, and its execution.

use bytes::Bytes;

use super::{JournalKind, Sequence};
use crate::disk::{Disk, DiskResult, Path, parent};

/// One write of a journal. One that opens a file or is not synced is the only one in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalWrite {
    /// Which journal.
    pub kind: JournalKind,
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

impl JournalWrite {
    /// Executes the write. Other implementations (direct I/O in the server) must take the same steps in the same order.
    pub fn execute(&self, disk: &dyn Disk) -> DiskResult<()> {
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
