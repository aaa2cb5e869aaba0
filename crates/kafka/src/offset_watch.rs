//! Wakes a librdkafka producer that hangs in `send_offsets_to_transaction`.
//!
//! After it has lost its connection to the only broker that it knows, librdkafka can wait for a group coordinator that it
//! has already discarded (its issue 5511). It looks for the coordinator again once any connection changes its state. Such a
//! producer falls silent after AddOffsetsToTxn, so the broker then closes that connection. The transaction stays open.

use kafka_protocol::messages::ApiKey;
use lockgate_wire::MonoTime;

/// It adds to the 3 s that librdkafka takes to find its brokers again.
const MIN_SILENCE_MS: u64 = 1_000;
/// The time to reconnect.
const MARGIN_MS: u64 = 250;
/// However late an application has committed before.
const MAX_SILENCE_MS: u64 = 30_000;

/// See the module.
pub(crate) struct OffsetWatch {
    silence_ms: u64,
    /// Since when a transaction with offsets has not ended.
    added_at: Option<MonoTime>,
    /// Set until the first transaction has offsets or ends.
    opened_at: Option<MonoTime>,
}

impl OffsetWatch {
    pub(crate) fn new(now: MonoTime) -> Self {
        Self { silence_ms: MIN_SILENCE_MS, added_at: None, opened_at: Some(now) }
    }

    /// A request has started. An application that takes its time to commit gets longer from now on.
    pub(crate) fn started(&mut self, api: ApiKey, now: MonoTime) {
        // A producer that hangs still adds partitions and sends records.
        if !matches!(api, ApiKey::InitProducerId | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn) {
            return;
        }
        // Such a transaction began on an earlier connection, which was probably closed for its silence.
        let continued_at = self.opened_at.take().filter(|_| api == ApiKey::EndTxn);
        let continued_ms = continued_at.map(|at| MIN_SILENCE_MS + now.ms_since(at) + MARGIN_MS);
        let needed_ms = self.added_at.take().map(|at| 2 * now.ms_since(at)).or(continued_ms);
        self.silence_ms = self.silence_ms.max(needed_ms.unwrap_or(0)).min(MAX_SILENCE_MS);
    }

    /// AddOffsetsToTxn has its response.
    pub(crate) fn added(&mut self, now: MonoTime) {
        self.added_at = Some(now);
    }

    /// When the connection is closed.
    pub(crate) fn deadline(&self) -> Option<MonoTime> {
        self.added_at.map(|at| at.plus_ms(self.silence_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> MonoTime {
        MonoTime::default().plus_ms(ms)
    }

    #[test]
    fn only_a_commit_ends_the_watch() {
        let mut watch = OffsetWatch::new(at(0));
        watch.started(ApiKey::AddOffsetsToTxn, at(60_000));
        watch.added(at(60_000));
        watch.started(ApiKey::AddPartitionsToTxn, at(60_001));
        assert_eq!(watch.deadline(), Some(at(61_000)));
        watch.started(ApiKey::EndTxn, at(60_010));
        assert_eq!(watch.deadline(), None);
    }

    #[test]
    fn a_slow_application_is_disconnected_only_once() {
        let mut watch = OffsetWatch::new(at(0));
        watch.started(ApiKey::ApiVersions, at(0));
        watch.started(ApiKey::AddPartitionsToTxn, at(3_000));
        watch.started(ApiKey::EndTxn, at(3_500));
        watch.started(ApiKey::AddOffsetsToTxn, at(10_000));
        watch.added(at(10_000));
        assert!(watch.deadline() > Some(at(14_500)));
    }
}
