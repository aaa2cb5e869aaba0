//! Barriers and triggers, on the broker's test routes.

use serde_json::Value;

use super::{Broker, wait_until};

/// What a broker has applied. Its metrics and probes are up to date afterwards.
pub(crate) fn progress(broker: &Broker) -> Value {
    let mut response = (0, String::new());
    wait_until("the shards report their progress", || {
        response = broker.get("/test/progress");
        response.0 != 503
    });
    assert_eq!(response.0, 200, "{}", response.1);
    serde_json::from_str(&response.1).unwrap()
}

/// Waits until each broker has applied every catalog change and log entry that any of them has applied by now.
pub(crate) fn barrier<'a>(brokers: impl IntoIterator<Item = &'a Broker>) {
    let (brokers, targets): (Vec<_>, Vec<_>) = brokers.into_iter().map(|broker| (broker, progress(broker))).unzip();
    for broker in brokers {
        wait_until(&format!("{} has applied {targets:?}", broker.client), || {
            let own = progress(broker);
            targets.iter().all(|target| {
                let mut groups = own["applied"].as_object().unwrap().iter();
                own["applied_view"].as_u64() >= target["newest_view"].as_u64()
                    && groups.all(|(group, index)| index.as_u64() >= target["applied"][group].as_u64())
            })
        });
    }
}

/// Flushes and checkpoints every partition, and seals its closed segments.
pub(crate) fn flush(broker: &Broker) {
    assert_eq!(broker.request("POST", "/test/flush").0, 202);
    wait_until("the flush ends", || progress(broker)["flushing"] == false);
}
