//! The metrics by group and topic, by shard and by owner, and those of the node's resources.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_engine::{ClusterView, GroupTopic, Lag, OpenTransactions, OwnerMetrics, QueueDepth, Resources};

use super::MetricKind::{self, Counter, Gauge};
use super::Reading::{self, Number, Seconds};
use super::{Metric, Snapshot, Source};
use crate::status::Published;

/// Readings by their label values.
pub(super) type Series = Vec<(String, Reading)>;

/// The largest backlogs of a node, within `metrics.max_series`, by their label values.
pub(super) struct Backlogs {
    lags: Vec<(String, Lag)>,
    queues: Vec<(String, QueueDepth)>,
    transactions: Vec<(String, OpenTransactions)>,
    omitted: u64,
}

impl Backlogs {
    pub(super) fn of(shards: &[Arc<Published>], view: &ClusterView) -> Self {
        let (mut lags, mut queues) = (BTreeMap::new(), BTreeMap::<_, QueueDepth>::new());
        let mut transactions = BTreeMap::<_, OpenTransactions>::new();
        let (mut max, mut unmeasured) = (0, 0);
        for sample in shards.iter().map(|shard| &shard.engine.sample) {
            lags.extend(sample.lags.iter().map(|(key, lag)| (key, *lag)));
            sample.queues.iter().for_each(|(key, depth)| queues.entry(key).or_default().add(depth));
            sample.transactions.iter().for_each(|(topic, open)| transactions.entry(*topic).or_default().add(open));
            (max, unmeasured) = (max.max(sample.max_series), unmeasured + sample.unmeasured + sample.omitted_queues);
        }
        let omitted: usize =
            [lags.len(), queues.len(), transactions.len()].iter().map(|len| len.saturating_sub(max)).sum();
        let mut transactions: Vec<(String, OpenTransactions)> = transactions
            .into_iter()
            .filter_map(|(topic, open)| Some((view.topic(topic)?.name.to_string(), open)))
            .collect();
        transactions.sort_by_key(|(_, open)| Reverse((open.overdue, open.oldest_age_ms)));
        transactions.truncate(max);
        let mut queues = Vec::from_iter(queues);
        queues.sort_by_key(|(_, depth)| Reverse(depth.rank()));
        queues.truncate(max);
        Self {
            omitted: unmeasured + omitted as u64,
            transactions,
            lags: labelled(view, Lag::select(lags, max)),
            queues: labelled(view, queues),
        }
    }
}

fn labelled<T>(view: &ClusterView, series: Vec<(&GroupTopic, T)>) -> Vec<(String, T)> {
    series
        .into_iter()
        .filter_map(|((group, topic), value)| Some((format!("{group},{}", view.topic(*topic)?.name), value)))
        .collect()
}

fn each<T>(series: &[(String, T)], read: fn(&T) -> Reading) -> Series {
    series.iter().map(|(labels, value)| (labels.clone(), read(value))).collect()
}

fn shards(snapshot: &Snapshot, read: fn(&Published) -> Reading) -> Series {
    snapshot.shards.iter().enumerate().map(|(number, shard)| (number.to_string(), read(shard))).collect()
}

fn owners(snapshot: &Snapshot, read: fn(&OwnerMetrics) -> u64) -> Series {
    let mut sums = BTreeMap::new();
    for (node, owner) in snapshot.shards.iter().flat_map(|shard| &shard.engine.forward.owners) {
        *sums.entry(node).or_default() += read(owner);
    }
    sums.into_iter().map(|(node, sum)| (node.to_string(), Number(sum))).collect()
}

/// `None` before the first sample.
fn resources(snapshot: &Snapshot) -> Option<Resources> {
    Some(snapshot.shards.first()?.engine.sample.resources).filter(|resources| *resources != Resources::default())
}

fn seconds(ms: u64) -> Reading {
    Seconds(ms as f64 / 1e3)
}

pub(super) const fn by(
    label: &'static str,
    kind: MetricKind,
    name: &'static str,
    help: &'static str,
    read: fn(&Snapshot) -> Series,
) -> Metric {
    Metric { name, kind, label: Some(label), help, source: Source::Breakdown(read) }
}

const fn gauge(name: &'static str, help: &'static str, read: fn(&Snapshot) -> Option<u64>) -> Metric {
    Metric { name, kind: Gauge, label: None, help, source: Source::Optional(read) }
}

const GROUP: &str = "group,topic";

pub(super) const BREAKDOWN_METRICS: &[Metric] = &[
    by(
        GROUP,
        Gauge,
        "lockgate_group_lag",
        "Retained records from a consumer group's committed offsets on; exported by its coordinator.",
        |s| each(&s.backlogs.lags, |lag| Number(lag.records)),
    ),
    by(GROUP, Gauge, "lockgate_group_lag_seconds", "Time since the oldest of those records was appended.", |s| {
        each(&s.backlogs.lags, |lag| seconds(lag.age_ms))
    }),
    by(
        GROUP,
        Gauge,
        "lockgate_queue_ready",
        "A work group's messages that wait for a worker, in the partitions led here.",
        |s| each(&s.backlogs.queues, |depth| Number(depth.ready)),
    ),
    by(GROUP, Gauge, "lockgate_queue_unsettled", "Its messages in any state.", |s| {
        each(&s.backlogs.queues, |depth| Number(depth.unsettled))
    }),
    by(
        GROUP,
        Gauge,
        "lockgate_queue_oldest_age_seconds",
        "Time since its oldest unsettled message was published, even a delayed one.",
        |s| each(&s.backlogs.queues, |depth| seconds(depth.oldest_age_ms)),
    ),
    by(GROUP, Gauge, "lockgate_queue_ready_age_seconds", "Time since its next ready message became due.", |s| {
        each(&s.backlogs.queues, |depth| seconds(depth.ready_age_ms))
    }),
    by(
        GROUP,
        Counter,
        "lockgate_queue_dead_letters_total",
        "Its messages that were moved to the dead-letter topic.",
        |s| each(&s.backlogs.queues, |depth| Number(depth.dead_letters)),
    ),
    by(
        GROUP,
        Counter,
        "lockgate_queue_failed_total",
        "Its messages that failed permanently, with or without a dead-letter topic.",
        |s| each(&s.backlogs.queues, |depth| Number(depth.failed)),
    ),
    by(
        "topic",
        Gauge,
        "lockgate_transactions_open",
        "Open Kafka transactions in the partitions led here, once per partition; absent without any.",
        |s| each(&s.backlogs.transactions, |open| Number(open.open)),
    ),
    by("topic", Gauge, "lockgate_transactions_overdue", "Those that are more than a minute past their timeout.", |s| {
        each(&s.backlogs.transactions, |open| Number(open.overdue))
    }),
    by(
        "topic",
        Gauge,
        "lockgate_transaction_oldest_age_seconds",
        "Time since the oldest open transaction reached its partition.",
        |s| each(&s.backlogs.transactions, |open| seconds(open.oldest_age_ms)),
    ),
    gauge(
        "lockgate_metrics_omitted_series",
        "Pairs of a group and a topic, and topics with open transactions, that are not exported; see metrics.max_series.",
        |s| Some(s.backlogs.omitted),
    ),
    super::table::counter("lockgate_search_bytes_total", "Bytes of batches that record searches examined.", |p| {
        p.engine.reads.searched_bytes
    }),
    by(
        "shard",
        Counter,
        "lockgate_shard_busy_seconds_total",
        "Time that a shard spent in rounds. At a rate near 1, it is saturated.",
        |s| shards(s, |p| Seconds(p.io.round_times.sum_us as f64 / 1e6)),
    ),
    by("shard", Gauge, "lockgate_shard_connections", "A shard's client connections.", |s| {
        shards(s, |p| Number(p.engine.connection.open))
    }),
    by("shard", Gauge, "lockgate_shard_leaders", "Partitions that a shard leads.", |s| {
        shards(s, |p| Number(p.engine.partition.serving))
    }),
    by("shard", Counter, "lockgate_shard_publish_bytes_total", "Bytes published to them.", |s| {
        shards(s, |p| Number(p.engine.publish.bytes.iter().sum()))
    }),
    by("shard", Counter, "lockgate_shard_delivery_bytes_total", "Bytes delivered or fetched from them.", |s| {
        shards(s, |p| Number(p.engine.reads.delivered_bytes))
    }),
    by(
        "owner",
        Gauge,
        "lockgate_forward_owner_sessions",
        "This gateway's upstream sessions, by the owner's node id.",
        |s| owners(s, |owner| owner.sessions),
    ),
    by("owner", Counter, "lockgate_forward_owner_sent_bytes_total", "Bytes forwarded to an owner.", |s| {
        owners(s, |owner| owner.bytes_sent)
    }),
    by("owner", Counter, "lockgate_forward_owner_received_bytes_total", "Bytes relayed from an owner.", |s| {
        owners(s, |owner| owner.bytes_received)
    }),
    gauge("lockgate_volume_bytes", "Capacity of the data directory's volume.", |s| Some(resources(s)?.volume_bytes)),
    gauge("lockgate_volume_free_bytes", "Space available on it.", |s| Some(resources(s)?.volume_free_bytes)),
    gauge("lockgate_memory_limit_bytes", "Memory of the machine or the control group at startup.", |s| {
        Some(resources(s)?.memory_limit_bytes)
    }),
];
