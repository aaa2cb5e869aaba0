//! A shard's requests to object stores, and what it knows about its own store.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_wire::PartitionId;

use crate::api::output::ObjectToken;

/// The objects that a shard uploads at a time, which bounds their memory.
const UPLOADS_MAX: usize = 8;
/// Those of them that no point waits for.
const CONTINUOUS_UPLOADS_MAX: usize = 6;

/// The component that waits for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ObjectOwner {
    /// The check of the archive's marker.
    Marker,
    /// The catalog leader's backup coordinator.
    Coordinator,
    /// A partition's leader, which uploads or restores.
    Partition(PartitionId),
    /// The reads of tiered streams.
    Reads,
}

/// The requests in flight. Their owners bound their number.
#[derive(Default)]
pub(crate) struct ObjectRequests {
    /// Each with the bytes that it uploads.
    in_flight: BTreeMap<ObjectToken, (ObjectOwner, u64)>,
    last: u64,
}

impl ObjectRequests {
    pub(super) fn start(&mut self, owner: ObjectOwner, bytes: u64) -> ObjectToken {
        self.last += 1;
        self.in_flight.insert(ObjectToken(self.last), (owner, bytes));
        ObjectToken(self.last)
    }

    pub(crate) fn complete(&mut self, token: ObjectToken) -> Option<(ObjectOwner, u64)> {
        self.in_flight.remove(&token)
    }
}

/// What a shard's partitions share for their uploads.
#[derive(Default)]
pub(crate) struct Uploads {
    /// The archive whose marker this shard has found in its store.
    pub(crate) verified: Option<u64>,
    /// The shard is shutting down.
    pub(crate) is_stopped: bool,
    slots: Arc<()>,
}

/// The right to one upload.
pub(crate) struct UploadSlot {
    _count: Arc<()>,
}

impl Uploads {
    /// `is_awaited`: a point waits for the upload.
    pub(crate) fn slot(&self, is_awaited: bool) -> Option<UploadSlot> {
        let max = if is_awaited { UPLOADS_MAX } else { CONTINUOUS_UPLOADS_MAX };
        (Arc::strong_count(&self.slots) <= max).then(|| UploadSlot { _count: self.slots.clone() })
    }
}
