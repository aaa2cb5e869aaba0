//! This node as the HTTP API sees it.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lockgate_engine::{MemoryCharge, RequestReservation};
use lockgate_http::{History, LocalConnection, Node, Reserve, SessionClient};
use tokio::sync::watch;

use crate::accept::Admission;
use crate::status::{NodeStatus, Phase};

pub(super) struct ApiNode {
    status: Arc<NodeStatus>,
    /// Set once the node accepts clients.
    pub(super) admission: OnceLock<Arc<Admission>>,
    pub(super) ports: OnceLock<Vec<u16>>,
}

impl ApiNode {
    pub(super) fn new(status: Arc<NodeStatus>) -> Self {
        Self { status, admission: OnceLock::new(), ports: OnceLock::new() }
    }
}

impl Node for ApiNode {
    fn open_session(&self, client: SessionClient) -> io::Result<Box<dyn LocalConnection>> {
        let admission = self.admission.get().ok_or_else(|| io::Error::other("the node is starting"))?;
        Ok(Box::new(admission.admit_local(client)?))
    }

    fn request_memory(&self) -> Reserve {
        let mut reservation = self.status.pools().map(RequestReservation::new);
        Box::new(move |bytes| reservation.as_mut().is_none_or(|reservation| reservation.admits(bytes, bytes)))
    }

    fn response_allowance(&self) -> usize {
        self.status.connection_memory.get().map_or(usize::MAX, MemoryCharge::allowance)
    }

    fn hold_response(&self, body: Bytes) -> (Bytes, bool) {
        let Some(memory) = self.status.connection_memory.get() else { return (body, true) };
        // These responses are never evicted, so they must not push other connections to the limit.
        let fits = memory.total_bytes() < memory.max_bytes() / 8 * 7;
        (Bytes::from_owner(Charged { _charge: memory.another(body.len()), body }), fits)
    }

    fn is_ready(&self) -> bool {
        matches!(self.status.phase(), Phase::Ready)
            && self.status.unreadiness().is_none()
            && self.status.shards.iter().all(|shard| shard.published.load().catching_up.is_none())
    }

    fn ports(&self) -> Vec<u16> {
        self.ports.get().cloned().unwrap_or_default()
    }

    fn history(&self) -> &History {
        &self.status.history
    }

    fn draining(&self) -> watch::Receiver<bool> {
        self.status.is_draining.subscribe()
    }
}

struct Charged {
    body: Bytes,
    _charge: MemoryCharge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
