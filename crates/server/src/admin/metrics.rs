//! Metrics as text. `/metrics` and its documentation are made from one [table](METRICS). Shards are merged: a number is
//! their sum.

mod caches;
mod cluster;
mod groups;
mod table;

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

use super::process::Process;
use crate::driver::way_in::Refusal;
use crate::status::{NodeStatus, Published, ShardStatus};
pub use table::METRICS;

/// What a metric is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MetricKind {
    /// Only grows; its name ends in `_total`.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts by size.
    Histogram,
}

/// One metric.
#[derive(Clone, Copy)]
pub struct Metric {
    /// Its name as it is shown.
    pub name: &'static str,
    /// What it is.
    pub kind: MetricKind,
    /// Its label, if it has one. Several labels, and their values, are separated by commas.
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

/// Takes one number out of a shard's.
type Read = fn(&Published) -> u64;
/// Takes one histogram out of a shard's.
type ReadLatencies = fn(&ShardStatus, &Published) -> Latencies;

/// Where a metric's numbers come from.
#[derive(Clone, Copy)]
enum Source {
    /// A number of each shard, summed.
    Shards(Read),
    /// The least over the shards.
    Least(Read),
    /// A number per value of the label, summed over shards.
    Labelled(&'static [(&'static str, Read)]),
    /// A number per topic, summed over shards.
    Topics(fn(&TopicMetrics) -> u64),
    /// A number per combination of label values that shard 0 has.
    Series(fn(&Published) -> Vec<(String, u64)>),
    /// A number of the node.
    Node(fn(&Snapshot) -> u64),
    /// One that not every node has.
    OfSome(fn(&Snapshot) -> Option<u64>),
    /// Connections that were refused before they spoke in frames, by reason.
    Refused(&'static [(&'static str, Refusal)]),
    /// Seconds of the node.
    Seconds(fn(&Snapshot) -> Duration),
    /// The value 1, with this value of the label: for what a node is and not for how much of it there is.
    Is(fn(&Snapshot) -> &'static str),
    /// A histogram per value of the label, over all shards; one without a label has the value "".
    Latencies(&'static [(&'static str, ReadLatencies)]),
}

/// All numbers, as of one moment.
pub(super) struct Snapshot {
    status: Arc<NodeStatus>,
    shards: Vec<Arc<Published>>,
    process: Process,
}

/// What a metric says.
pub(super) enum Reading {
    /// So many.
    Number(u64),
    /// So long.
    Seconds(f64),
    /// So many of each size.
    Latencies(Latencies),
}

/// All metrics in the text format.
pub(crate) fn render(status: &Arc<NodeStatus>) -> Result<String, std::fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Snapshot::look(status)));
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
    pub(super) fn look(status: &Arc<NodeStatus>) -> Self {
        let shards = status.shards.iter().map(|shard| shard.published.load_full()).collect();
        Self { status: status.clone(), shards, process: Process::look() }
    }

    /// What a metric says, by the value of its label; "" without one.
    pub(super) fn read(&self, metric: &Metric) -> Vec<(Cow<'_, str>, Reading)> {
        let shards = |read: Read| self.shards.iter().map(move |shard| read(shard));
        let one = |reading| vec![("", reading)];
        let readings: Vec<(&str, Reading)> = match &metric.source {
            Source::Series(read) => {
                let series = self.shards.first().map(|shard| read(shard)).unwrap_or_default();
                return series.into_iter().map(|(values, number)| (values.into(), Reading::Number(number))).collect();
            }
            Source::Shards(read) => one(Reading::Number(shards(*read).sum())),
            Source::Least(read) => one(Reading::Number(shards(*read).min().unwrap_or(0))),
            Source::Node(read) => one(Reading::Number(read(self))),
            Source::OfSome(read) => read(self).map(|value| ("", Reading::Number(value))).into_iter().collect(),
            Source::Refused(values) => {
                let by_quic = *self.status.quic_ways_in.lock().unwrap_or_else(PoisonError::into_inner);
                let refused = |refusal| {
                    self.shards.iter().map(|shard| shard.ways_in.refused(refusal)).sum::<u64>()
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
            Source::Is(read) => vec![(read(self), Reading::Number(1))],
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
        // The library's encoder puts the ending back.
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

/// Where the buckets of histograms end, but the last.
pub(super) fn bounds_in_seconds() -> impl Iterator<Item = f64> {
    LATENCY_BOUNDS_US.iter().map(|us| *us as f64 / 1e6)
}
