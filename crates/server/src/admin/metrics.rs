//! Metric exposition. `/metrics` and its documentation are generated from one [table](METRICS). Per-shard values are
//! summed unless the table specifies otherwise.

mod backup;
mod breakdowns;
mod caches;
mod certificates;
mod cluster;
mod groups;
mod quotas;
mod resources;
mod table;
mod transactions;
mod zones;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use lockgate_engine::{LATENCY_BOUNDS_US, Latencies, TopicMetrics};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use self::backup::BACKUP_METRICS;
use self::breakdowns::{BREAKDOWN_METRICS, Backlogs, Series};
use self::caches::CACHE_METRICS;
use self::certificates::CERTIFICATE_METRICS;
use self::cluster::CLUSTER_METRICS;
use self::groups::GROUP_METRICS;
use self::quotas::QUOTA_METRICS;
use self::resources::RESOURCE_METRICS;
use self::table::BROKER_METRICS;
use self::transactions::TRANSACTION_METRICS;
use self::zones::ZONE_METRICS;
use super::process::Process;
use crate::driver::handshake::Refusal;
use crate::status::{NodeStatus, Published, ShardStatus};

/// Every metric of a node.
pub const METRICS: &[Metric] = &{
    const PARTS: &[&[Metric]] = &[
        BROKER_METRICS,
        GROUP_METRICS,
        TRANSACTION_METRICS,
        ZONE_METRICS,
        CACHE_METRICS,
        QUOTA_METRICS,
        CERTIFICATE_METRICS,
        CLUSTER_METRICS,
        BACKUP_METRICS,
        BREAKDOWN_METRICS,
        RESOURCE_METRICS,
    ];
    const fn count(parts: &[&[Metric]]) -> usize {
        if let [first, rest @ ..] = parts { first.len() + count(rest) } else { 0 }
    }
    let mut all = [BROKER_METRICS[0]; count(PARTS)];
    let (mut rest, mut part) = (all.as_mut_slice(), 0);
    while part < PARTS.len() {
        let (head, tail) = rest.split_at_mut(PARTS[part].len());
        head.copy_from_slice(PARTS[part]);
        (rest, part) = (tail, part + 1);
    }
    all
};

/// The type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetricKind {
    /// Monotonic; its name ends in `_total`.
    Counter,
    /// May increase or decrease.
    Gauge,
    /// Counts observations in buckets.
    Histogram,
}

/// One metric.
#[derive(Clone, Copy)]
pub struct Metric {
    /// The exported name.
    pub name: &'static str,
    /// The metric type.
    pub kind: MetricKind,
    /// The label name, if any. Multiple labels, and their values, are separated by commas.
    pub label: Option<&'static str>,
    /// One sentence.
    pub help: &'static str,
    source: Source,
}

impl Metric {
    /// The names and values of a reading's labels.
    pub(super) fn labels<'a>(&self, values: &'a str) -> impl Iterator<Item = (&'static str, &'a str)> {
        self.label.into_iter().flat_map(|names| names.split(',')).zip(values.split(','))
    }
}

/// Extracts a value from a shard's published metrics.
type Read = fn(&Published) -> u64;
/// Extracts a histogram from a shard's published metrics.
type ReadLatencies = fn(&ShardStatus, &Published) -> Latencies;

/// The source of a metric's values.
#[derive(Clone, Copy)]
enum Source {
    /// A per-shard value, summed.
    Shards(Read),
    /// The minimum over all shards.
    Min(Read),
    /// One value per label value, summed over shards.
    Labelled(&'static [(&'static str, Read)]),
    /// One value per topic, summed over shards.
    Topics(fn(&TopicMetrics) -> u64),
    /// One value per combination of label values, taken from shard 0.
    Series(fn(&Published) -> Vec<(String, u64)>),
    /// One value per combination of label values, computed from all shards.
    Breakdown(fn(&Snapshot) -> Series),
    /// A node-wide value.
    Node(fn(&Snapshot) -> u64),
    /// A node-wide value that may be absent.
    Optional(fn(&Snapshot) -> Option<u64>),
    /// Connections refused during the transport handshake, by reason.
    Refused(&'static [(&'static str, Refusal)]),
    /// A node-wide duration.
    Seconds(fn(&Snapshot) -> Duration),
    /// An info metric: the value is always 1, and the label carries the information.
    Info(fn(&Snapshot) -> &'static str),
    /// One histogram per label value, merged over shards. An unlabelled histogram uses the label value "".
    Latencies(&'static [(&'static str, ReadLatencies)]),
}

/// A point-in-time snapshot of all metric sources.
pub(super) struct Snapshot {
    status: Arc<NodeStatus>,
    shards: Vec<Arc<Published>>,
    process: Process,
    backlogs: Backlogs,
}

/// The value of one time series.
pub(super) enum Reading {
    /// An integer counter or gauge.
    Number(u64),
    /// A duration in seconds.
    Seconds(f64),
    /// A latency histogram.
    Latencies(Latencies),
}

/// Renders all metrics in the OpenMetrics text format.
pub(crate) fn render(status: &Arc<NodeStatus>) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Snapshot::capture(status)));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

/// The table as documentation, in Markdown.
pub fn documentation() -> String {
    let mut text = String::from("| metric | kind | label | meaning |\n|---|---|---|---|\n");
    for Metric { name, kind, label, help, .. } in METRICS {
        let kind = format!("{kind:?}").to_lowercase();
        let label = label.map(|label| format!("`{}`", label.replace(',', "`, `"))).unwrap_or_default();
        text.push_str(&format!("| `{name}` | {kind} | {label} | {help} |\n"));
    }
    text
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("shards", &self.shards.len()).finish_non_exhaustive()
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        METRICS.iter().try_for_each(|metric| self.encode_one(metric, &mut encoder))
    }
}

impl Snapshot {
    pub(super) fn capture(status: &Arc<NodeStatus>) -> Self {
        let shards: Vec<_> = status.shards.iter().map(|shard| shard.published.load_full()).collect();
        let backlogs = Backlogs::of(&shards, &status.history.latest().unwrap_or_default());
        Self { status: status.clone(), shards, backlogs, process: Process::capture() }
    }

    /// Reads a metric's series, keyed by label value ("" if it has no label).
    pub(super) fn read(&self, metric: &Metric) -> Vec<(Cow<'_, str>, Reading)> {
        let shards = |read: Read| self.shards.iter().map(move |shard| read(shard));
        let one = |reading| vec![("", reading)];
        let readings: Vec<(&str, Reading)> = match &metric.source {
            Source::Series(read) => {
                let series = self.shards.first().map(|shard| read(shard)).unwrap_or_default();
                return series.into_iter().map(|(values, number)| (values.into(), Reading::Number(number))).collect();
            }
            Source::Breakdown(read) => {
                return read(self).into_iter().map(|(values, reading)| (values.into(), reading)).collect();
            }
            Source::Shards(read) => one(Reading::Number(shards(*read).sum())),
            Source::Min(read) => one(Reading::Number(shards(*read).min().unwrap_or(0))),
            Source::Node(read) => one(Reading::Number(read(self))),
            Source::Optional(read) => read(self).map(|value| ("", Reading::Number(value))).into_iter().collect(),
            Source::Refused(values) => {
                let by_quic = *self.status.quic_transports.lock().unwrap_or_else(PoisonError::into_inner);
                let refused = |refusal| {
                    self.shards.iter().map(|shard| shard.transports.refused(refusal)).sum::<u64>()
                        + by_quic.refused(refusal)
                };
                values.iter().map(|(value, refusal)| (*value, Reading::Number(refused(*refusal)))).collect()
            }
            Source::Topics(read) => {
                let mut sums = BTreeMap::<&str, u64>::new();
                for (name, topic) in self.shards.iter().flat_map(|shard| &shard.engine.topics) {
                    *sums.entry(name).or_default() += read(topic);
                }
                sums.into_iter().map(|(name, sum)| (name, Reading::Number(sum))).collect()
            }
            Source::Seconds(read) => one(Reading::Seconds(read(self).as_secs_f64())),
            Source::Info(read) => vec![(read(self), Reading::Number(1))],
            Source::Labelled(values) => {
                values.iter().map(|(value, read)| (*value, Reading::Number(shards(*read).sum()))).collect()
            }
            Source::Latencies(values) => {
                values.iter().map(|(value, read)| (*value, Reading::Latencies(self.latencies(*read)))).collect()
            }
        };
        readings.into_iter().map(|(value, reading)| (value.into(), reading)).collect()
    }

    fn latencies(&self, read: ReadLatencies) -> Latencies {
        let mut all = Latencies::default();
        self.status.shards.iter().zip(&self.shards).for_each(|(shard, published)| all.add(&read(shard, published)));
        all
    }

    fn encode_one(&self, metric: &Metric, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let kind = match metric.kind {
            MetricKind::Counter => MetricType::Counter,
            MetricKind::Gauge => MetricType::Gauge,
            MetricKind::Histogram => MetricType::Histogram,
        };
        // The encoder appends the suffix again.
        let name = metric.name.strip_suffix("_total").unwrap_or(metric.name);
        let mut family = encoder.encode_descriptor(name, metric.help, None, kind)?;
        for (value, reading) in self.read(metric) {
            let labels: Vec<(&str, &str)> = metric.labels(&value).collect();
            encode(metric.kind, &reading, family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

fn encode(kind: MetricKind, reading: &Reading, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
    match reading {
        Reading::Number(value) if kind == MetricKind::Counter => ConstCounter::new(*value).encode(encoder),
        Reading::Number(value) => ConstGauge::new(i64::try_from(*value).unwrap_or(i64::MAX)).encode(encoder),
        Reading::Seconds(value) if kind == MetricKind::Counter => ConstCounter::new(*value).encode(encoder),
        Reading::Seconds(value) => ConstGauge::new(*value).encode(encoder),
        Reading::Latencies(latencies) => {
            let bounds = bounds_in_seconds().chain([f64::INFINITY]);
            let buckets: Vec<(f64, u64)> = bounds.zip(latencies.buckets).collect();
            let (sum, count) = (latencies.sum_us as f64 / 1e6, latencies.count());
            encoder.encode_histogram::<[(&str, &str); 0]>(sum, count, &buckets, None)
        }
    }
}

/// The upper bounds of the histogram buckets, excluding `+Inf`.
pub(super) fn bounds_in_seconds() -> impl Iterator<Item = f64> {
    LATENCY_BOUNDS_US.iter().map(|us| *us as f64 / 1e6)
}
