//! Metrics for a collector that is not asked to come for them: OTLP over HTTP, in its JSON form.
//!
//! A report that is not taken is counted and not sent again: the next one has all numbers anew, as they only grow.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::{Request, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use lockgate_engine::Latencies;
use lockgate_wire::NodeId;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::metrics::{METRICS, Metric, MetricKind, Reading, Snapshot, bounds_in_seconds};
use crate::status::NodeStatus;

/// How long a collector may take for a report.
const TIMEOUT: Duration = Duration::from_secs(10);
/// What OTLP calls numbers that count from a start on.
const CUMULATIVE: u8 = 2;

/// Who is told, and how often.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Telemetry {
    /// Host and port of the collector.
    pub collector: String,
    /// The time between two reports.
    pub every: Duration,
    /// Who reports.
    pub node: NodeId,
}

/// Reports until `ended`, and then once more: nobody else tells how the node's stop went.
pub(super) async fn report(telemetry: Telemetry, status: Arc<NodeStatus>, mut ended: oneshot::Receiver<()>) {
    let start = now();
    let mut due = interval(telemetry.every);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut is_taken, mut is_last) = (true, false);
    while !is_last {
        tokio::select! {
            _ = due.tick() => {}
            _ = &mut ended => is_last = true,
        }
        let body = encode(&Snapshot::look(&status), telemetry.node, (start, now()));
        let sent = timeout(TIMEOUT, send(&telemetry.collector, body)).await;
        let sent = sent.unwrap_or_else(|_| Err(format!("no response within {TIMEOUT:?}")));
        let collector = &telemetry.collector;
        match &sent {
            Err(why) if is_taken => tracing::warn!("cannot export metrics to collector {collector}: {why}"),
            Ok(()) if !is_taken => tracing::info!("metrics export to collector {collector} has resumed"),
            _ => {}
        }
        is_taken = sent.is_ok();
        status.reports_failed.fetch_add(u64::from(!is_taken), Ordering::Relaxed);
    }
}

async fn send(collector: &str, body: Value) -> Result<(), String> {
    let stream = TcpStream::connect(collector).await.map_err(|error| error.to_string())?;
    let (mut requests, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let request = Request::post("/v1/metrics")
        .header(header::HOST, collector)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body.to_string()))
        .map_err(|error| error.to_string())?;
    let mut response = pin!(requests.send_request(request));
    let response = tokio::select! {
        response = &mut response => response,
        // After `Connection: close` the connection ends first. It has delivered the response, or its error, by then.
        _ = connection => response.await,
    };
    match response.map_err(|error| error.to_string())?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("it responded with {status}")),
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// All metrics as an `ExportMetricsServiceRequest`, of the time between `from` and `until`.
fn encode(snapshot: &Snapshot, node: NodeId, (from, until): (Duration, Duration)) -> Value {
    let time = json!({ "startTimeUnixNano": nanos(from), "timeUnixNano": nanos(until) });
    let metrics: Vec<Value> = METRICS.iter().map(|metric| encode_one(metric, snapshot, &time)).collect();
    let resource = [
        attribute("service.name", "lockgate"),
        attribute("service.version", env!("CARGO_PKG_VERSION")),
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

/// 64-bit numbers are text in this form.
fn nanos(time: Duration) -> String {
    time.as_nanos().to_string()
}
