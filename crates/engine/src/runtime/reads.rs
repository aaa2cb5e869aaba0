//! The reads that a scan of a log needs.

use std::sync::Arc;

use lockgate_backup::format::{Manifest, Query};
use lockgate_storage::disk::FileOp;

/// See the module.
pub(crate) enum Read {
    File(FileOp),
    Remote(RemoteRead),
}

/// A read of the first frames that meet a query. Its result is their encoding, which is empty if there are none.
#[derive(Clone, Debug)]
pub(crate) struct RemoteRead {
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) query: Query,
    pub(crate) max_bytes: usize,
    /// How much of the result the reader uses, if it reads the rest again.
    pub(crate) used_bytes: Option<usize>,
}
