//! The rates of the publishes that this shard's AMQP connections send to each exchange.

use std::collections::BTreeMap;

use lockgate_wire::proto::ExchangeActivity;

/// The exchanges that one period counts.
const MAX_EXCHANGES: usize = 10_000;

#[derive(Default)]
pub(crate) struct Exchanges {
    /// Messages and their copies for queues, by namespace and name.
    counts: BTreeMap<(String, String), [u64; 2]>,
    /// Those of the last period.
    pub(super) rates: Vec<ExchangeActivity>,
}

impl Exchanges {
    pub(crate) fn count(&mut self, namespace: &str, name: &str, published: u64, routed: u64) {
        let key = (namespace.to_owned(), name.to_owned());
        if self.counts.len() < MAX_EXCHANGES || self.counts.contains_key(&key) {
            let counts = self.counts.entry(key).or_default();
            *counts = [counts[0] + published, counts[1] + routed];
        }
    }

    pub(super) fn end_period(&mut self, duration_ms: u64) {
        let rates = std::mem::take(&mut self.counts).into_iter().map(|((namespace, name), counts)| {
            let [published, routed] = counts.map(|count| count as f64 * 1_000.0 / duration_ms.max(1) as f64);
            ExchangeActivity { namespace, name, published, routed }
        });
        self.rates = rates.collect();
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.rates.len() == MAX_EXCHANGES
    }
}
