//! The marker of a node that was removed from its cluster. Without it, the node would start from its stored view and
//! serve clients until it reaches a member.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use lockgate_storage::disk::FileOp;

use super::{DataDir, DataDirError};

const FILE: &str = "removed";
const MAX_FILE_BYTES: u64 = 4096;

impl DataDir {
    /// Prevents further starts. A failure is only logged, because the cluster rejects the node regardless.
    pub(crate) fn record_removal(&self, reason: &str) {
        let marker = FileOp::Replace { path: FILE.into(), pieces: vec![Bytes::from(format!("{reason}\n"))] };
        if let Err(error) = marker.execute(&*self.disk) {
            tracing::warn!("cannot record the removal in the data directory: {error}");
        }
    }
}

pub(super) fn check(directory: &Path) -> Result<(), DataDirError> {
    let path = directory.join(FILE);
    match File::open(&path).and_then(|file| lockgate_wire::text::read(file, MAX_FILE_BYTES)) {
        Ok(reason) => Err(DataDirError::Removed { path: directory.into(), reason: reason.trim().to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DataDirError::Io { stage: "reading", path, error }),
    }
}
