//! The memory of request bodies, within the API's own limit and the node's pool.

use lockgate_wire::ErrorKind;
use tokio::sync::OwnedSemaphorePermit;

use crate::Api;
use crate::error::{ApiError, Result};

/// A smaller amount is not recorded.
const SMALL_BYTES: usize = 64 << 10;

/// Grows a reservation in the node's memory to the given size, and returns whether that was possible. Dropping it
/// releases the memory.
pub type Reserve = Box<dyn FnMut(usize) -> bool + Send + Sync>;

/// One body's text and parsed items.
#[derive(Default)]
pub(crate) struct BodyMemory {
    bytes: usize,
    permits: Vec<OwnedSemaphorePermit>,
    pool: Option<Reserve>,
}

impl BodyMemory {
    pub(crate) fn add(&mut self, api: &Api, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes <= SMALL_BYTES {
            return Ok(());
        }
        let missing = self.bytes - self.permits.iter().map(OwnedSemaphorePermit::num_permits).sum::<usize>();
        let permit = api.0.body_bytes.clone().try_acquire_many_owned(missing as u32).ok();
        let reserve = self.pool.get_or_insert_with(|| api.0.node.request_memory());
        let overloaded = || ApiError::new(ErrorKind::Overloaded, "too many large requests; retry shortly");
        self.permits.push(permit.filter(|_| reserve(self.bytes)).ok_or_else(overloaded)?);
        Ok(())
    }

    pub(crate) fn is_small(&self) -> bool {
        self.permits.is_empty()
    }
}
