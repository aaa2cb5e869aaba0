//! Pushes metrics to a collector, using OTLP over HTTP with JSON encoding.
//!
//! A failed export is counted but not retried: values are cumulative, so the next export supersedes it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockgate_engine::Latencies;
use lockgate_http::outbound;
use lockgate_wire::NodeId;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::metrics::{METRICS, Metric, MetricKind, Reading, Snapshot, bounds_in_seconds};
use crate::config::Telemetry;
use crate::status::NodeStatus;

/// The deadline of one export.
const TIMEOUT: Duration = Duration::from_secs(10);
/// OTLP's `AGGREGATION_TEMPORALITY_CUMULATIVE`.
const CUMULATIVE: u8 = 2;

/// Exports periodically until `ended`, and then once more, because no later export can report the shutdown's metrics.
pub(super) async fn report(telemetry: Telemetry, status: Arc<NodeStatus>, mut ended: oneshot::Receiver<()>) {
    let start = now();
    let mut due = interval(telemetry.every);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut is_delivered, mut is_last) = (true, false);
    while !is_last {
        tokio::select! {
            _ = due.tick() => {}
            _ = &mut ended => is_last = true,
        }
        let body = encode(&Snapshot::capture(&status), telemetry.node, (start, now()));
        let sent = timeout(TIMEOUT, send(&telemetry.collector, body)).await;
        let sent = sent.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")));
        let collector = &telemetry.collector;
        match &sent {
            Err(why) if is_delivered => tracing::warn!("cannot export metrics to collector {collector}: {why}"),
            Ok(()) if !is_delivered => tracing::info!("metrics export to collector {collector} has resumed"),
            _ => {}
        }
        is_delivered = sent.is_ok();
        status.exports_failed.fetch_add(u64::from(!is_delivered), Ordering::Relaxed);
    }
}

async fn send(collector: &str, body: Value) -> Result<(), String> {
    match outbound::post_directly(&format!("http://{collector}/v1/metrics"), body.to_string()).await? {
        status if status.is_success() => Ok(()),
        status => Err(format!("it responded with {status}")),
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Encodes all metrics as an `ExportMetricsServiceRequest` that covers the period from `from` to `until`.
fn encode(snapshot: &Snapshot, node: NodeId, (from, until): (Duration, Duration)) -> Value {
    let time = json!({ "startTimeUnixNano": nanos(from), "timeUnixNano": nanos(until) });
    let metrics: Vec<Value> = METRICS.iter().map(|metric| encode_one(metric, snapshot, &time)).collect();
    let resource = [
        attribute("service.name", "lockgate"),
        attribute("service.version", crate::version::get()),
        attribute("service.instance.id", &node.to_string()),
    ];
    json!({ "resourceMetrics": [{
        "resource": { "attributes": resource },
        "scopeMetrics": [{ "scope": { "name": "lockgate" }, "metrics": metrics }],
    }] })
}

fn encode_one(metric: &Metric, snapshot: &Snapshot, time: &Value) -> Value {
    let points = snapshot.read(metric).into_iter().map(|(value, reading)| {
        let mut point = match reading {
            Reading::Number(number) => json!({ "asInt": number.to_string() }),
            Reading::Seconds(seconds) => json!({ "asDouble": seconds }),
            Reading::Latencies(latencies) => histogram(&latencies),
        };
        point["attributes"] = metric.labels(&value).map(|(label, value)| attribute(label, value)).collect();
        for (name, moment) in time.as_object().into_iter().flatten() {
            point[name] = moment.clone();
        }
        point
    });
    let points: Value = points.collect();
    let name = metric.name;
    let unit = match name.strip_suffix("_total").unwrap_or(name) {
        name if name.ends_with("_seconds") => "s",
        name if name.ends_with("_bytes") => "By",
        // Not "1": Prometheus's OTLP translator would append `_ratio` to the name of a gauge.
        _ => "",
    };
    let (kind, data) = match metric.kind {
        MetricKind::Counter => {
            ("sum", json!({ "dataPoints": points, "isMonotonic": true, "aggregationTemporality": CUMULATIVE }))
        }
        MetricKind::Gauge => ("gauge", json!({ "dataPoints": points })),
        MetricKind::Histogram => ("histogram", json!({ "dataPoints": points, "aggregationTemporality": CUMULATIVE })),
    };
    json!({ "name": name, "description": metric.help, "unit": unit, kind: data })
}

fn histogram(latencies: &Latencies) -> Value {
    json!({
        "count": latencies.count().to_string(),
        "sum": latencies.sum_us as f64 / 1e6,
        "bucketCounts": latencies.buckets.iter().map(u64::to_string).collect::<Vec<_>>(),
        "explicitBounds": bounds_in_seconds().collect::<Vec<_>>(),
    })
}

fn attribute(name: &str, value: &str) -> Value {
    json!({ "key": name, "value": { "stringValue": value } })
}

/// OTLP's JSON encoding represents 64-bit integers as strings.
fn nanos(time: Duration) -> String {
    time.as_nanos().to_string()
}
