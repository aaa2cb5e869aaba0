//! A client's counters since its creation. All are monotonic except the gauges at the end.

use lockgate_wire::proto::HelloOutcome;

/// A client's counters and gauges.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Connections that completed the Hello handshake.
    pub connections: u64,
    /// Established connections that were lost.
    pub disconnections: u64,
    /// Connections that resumed their session.
    pub sessions_resumed: u64,
    /// Connections that resumed their session on a restarted broker.
    pub sessions_resumed_after_restart: u64,
    /// Connections that started a new session because the broker no longer knew the previous one.
    pub sessions_not_resumed: u64,
    /// Requests sent, including retries.
    pub requests: u64,
    /// Requests and batches retried.
    pub retries: u64,
    /// Requests redirected to the partition's leader.
    pub redirects: u64,
    /// Records whose batch was acknowledged (or, with ack none, handed to the connection).
    pub records_acknowledged: u64,
    /// Bytes of these batches.
    pub bytes_acknowledged: u64,
    /// Records that failed and were definitely not applied.
    pub records_refused: u64,
    /// Records whose outcome is unknown.
    pub records_unknown: u64,
    /// Bytes of batches that were delivered to readers.
    pub bytes_delivered: u64,
    /// Subscriptions that were lost and requested again.
    pub subscriptions_lost: u64,
    /// Responses that arrived after their caller stopped waiting.
    pub late_answers: u64,
    /// Gauge: calls in flight.
    pub calls_open: u64,
    /// Gauge: bytes of unacknowledged records across all producers.
    pub bytes_buffered: u64,
}

impl Stats {
    /// A connection is there, with this session.
    pub(super) fn opened(&mut self, outcome: HelloOutcome) {
        self.connections += 1;
        match outcome {
            HelloOutcome::New => {}
            HelloOutcome::Resumed => self.sessions_resumed += 1,
            HelloOutcome::ResumedAfterRestart => self.sessions_resumed_after_restart += 1,
            HelloOutcome::ResumeNotFound | HelloOutcome::ResumeRejected => self.sessions_not_resumed += 1,
        }
    }
}
