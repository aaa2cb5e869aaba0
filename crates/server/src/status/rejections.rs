//! Detects that clients reject a reloaded certificate, as when they do not trust its CA yet.
//!
//! Anybody who reaches the port can send such an alert, so alerts count only for a limited time after a reload.

use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use lockgate_wire::proto::Severity;
use rustls::ServerConfig;

use super::NodeStatus;
use crate::driver::handshake::Refusal;

/// How long after a reload a rejection is attributed to it.
const WATCH_PERIOD: Duration = Duration::from_secs(3_600);
/// How long a rejection is reported. Clients and load balancers retry sooner.
const REPORT_PERIOD: Duration = Duration::from_secs(15);

const PROBLEM: &str = "clients reject the reloaded certificate in tls.cert_file; make the load balancer and every \
                       client trust its CA, check its names, or put the previous certificate back";

/// What the samples of the client port's certificate have shown.
#[derive(Default, Debug)]
pub(super) struct Rejections {
    /// The TLS configuration at the last sample. Each reload replaces it.
    config: Option<Arc<ServerConfig>>,
    /// The rejections since startup, at the last sample.
    count: u64,
    reloaded_at: Option<Instant>,
    /// The last sample since that reload with new rejections.
    rejected_at: Option<Instant>,
}

impl Rejections {
    /// Returns whether there is a problem to report.
    fn sample(&mut self, now: Instant, is_reloaded: bool, count: u64) -> bool {
        // The rejections in the period of a reload may be of the previous certificate.
        if is_reloaded {
            self.reloaded_at = Some(now);
            self.rejected_at = None;
        } else if count > self.count && self.reloaded_at.is_some_and(|at| now.duration_since(at) < WATCH_PERIOD) {
            self.rejected_at = Some(now);
        }
        self.count = count;
        self.rejected_at.is_some_and(|at| now.duration_since(at) < REPORT_PERIOD)
    }
}

impl NodeStatus {
    /// The problems of the node's certificates. Shard 0 calls it once per sample.
    pub(crate) fn sample_certificate_problems(&self) -> Vec<(Severity, String)> {
        let mut problems = self.certificates.problems();
        let Some(config) = self.certificates.clients.as_ref().map(|one| one.current()) else { return problems };
        let count = self.certificate_rejections();
        let mut rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        let is_reloaded = rejections.config.as_ref().is_some_and(|before| !Arc::ptr_eq(before, &config));
        rejections.config = Some(config);
        if rejections.sample(Instant::now(), is_reloaded, count) {
            problems.push((Severity::Warning, PROBLEM.to_owned()));
        }
        problems
    }

    fn certificate_rejections(&self) -> u64 {
        let by_quic = *self.quic_transports.lock().unwrap_or_else(PoisonError::into_inner);
        let by_shards = self.shards.iter().map(|shard| shard.published.load().transports);
        by_shards.chain([by_quic]).map(|transports| transports.refused(Refusal::Certificate)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_count_only_for_a_while_after_a_reload() {
        let start = Instant::now();
        let mut rejections = Rejections::default();
        assert!(!rejections.sample(start, false, 1));
        assert!(!rejections.sample(start, true, 2));
        assert!(rejections.sample(start + WATCH_PERIOD / 2, false, 3));
        assert!(!rejections.sample(start + WATCH_PERIOD, false, 4));
    }

    #[test]
    fn the_report_ends_with_the_rejections_or_with_a_reload() {
        let start = Instant::now();
        let mut rejections = Rejections::default();
        assert!(!rejections.sample(start, true, 0));
        assert!(rejections.sample(start, false, 1));
        assert!(rejections.sample(start + REPORT_PERIOD / 2, false, 1));
        assert!(!rejections.sample(start + REPORT_PERIOD, false, 1));
        assert!(rejections.sample(start + REPORT_PERIOD, false, 2));
        assert!(!rejections.sample(start + REPORT_PERIOD, true, 3));
    }
}
