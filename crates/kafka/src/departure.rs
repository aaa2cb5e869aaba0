//! When a shutdown closes a connection. Behind one address, a client has no other way to learn that it must reconnect.
//!
//! KafkaJS stops its consumer if a close interrupts a FindCoordinator, which it sends right after the errors that a shutdown
//! causes. So the close replaces the response to a consumer's request, and follows only a producer's.

use kafka_protocol::messages::ApiKey;

#[derive(Default)]
pub(crate) struct Departure {
    is_announced: bool,
    last_request: Option<ApiKey>,
}

impl Departure {
    pub(crate) fn announce(&mut self) {
        self.is_announced = true;
    }

    pub(crate) fn received(&mut self, request: &[u8]) {
        self.last_request = request.first_chunk().and_then(|key| ApiKey::try_from(i16::from_be_bytes(*key)).ok());
    }

    /// Whether to close a connection that owes this many responses.
    pub(crate) fn is_due(&self, unanswered: usize) -> bool {
        use ApiKey::{Fetch, Heartbeat, JoinGroup, Metadata, OffsetCommit, OffsetFetch, Produce, SyncGroup};
        match self.last_request.filter(|_| self.is_announced) {
            // Without its response, a producer might store the records again.
            Some(Produce) => unanswered == 0,
            // Clients repeat these safely on their next connection.
            Some(Fetch | Metadata | Heartbeat | JoinGroup | SyncGroup | OffsetCommit | OffsetFetch) => unanswered == 1,
            _ => false,
        }
    }
}
