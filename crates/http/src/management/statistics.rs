//! The message counts, consumers and rates of queues, from their leaders. An unknown value is never reported as 0.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use lockgate_wire::proto::{self, DescribeWork, ListedAmqpQueue};
use lockgate_wire::{PartitionId, TopicId};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::error::Result;
use crate::routes::activity::gather;
use crate::session::Session;

/// The queues whose leaders are asked at once. It is divided among the lanes, and rounded up.
const CONCURRENCY: usize = 32;
/// The time for the message counts of one response.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) ready: u64,
    pub(crate) leased: u64,
    /// Waiting for a delay, a retry or an earlier message with the same key.
    pub(crate) waiting: u64,
    /// Those of them that were published with a delay, and have not joined the queue.
    scheduled: u64,
    /// Dead letters that are not delivered yet.
    pub(super) dead: u64,
    pub(crate) consumers: u32,
    pub(super) listed_consumers: Vec<proto::ListedConsumer>,
    /// The lowest of the partitions' seals.
    pub(super) sealed_version: u64,
    published: u64,
    /// One per partition. An older leader has none.
    totals: Vec<Option<proto::DeliveryTotals>>,
}

impl Counts {
    pub(super) async fn of(session: &Session, queue: &ListedAmqpQueue, options: DescribeWork) -> Result<Self> {
        let mut counts = Self { sealed_version: u64::MAX, ..Self::default() };
        for partition in 0..queue.partitions {
            let request = DescribeWork { topic_id: queue.topic_id, partition, ..options.clone() };
            let work: proto::DescribeWorkOk = session.read(request).await?;
            counts.ready += work.ready;
            counts.leased += work.leased;
            counts.waiting += work.delayed + work.blocked;
            counts.scheduled += work.scheduled;
            counts.dead += work.dead;
            counts.published += work.high_watermark;
            counts.totals.push(work.totals);
            counts.sealed_version = counts.sealed_version.min(work.sealed_version);
            // A consumer is a member of every partition.
            if work.consumers > counts.consumers {
                (counts.consumers, counts.listed_consumers) = (work.consumers, work.listed_consumers);
            }
        }
        Ok(counts)
    }

    /// By topic id, without the queues whose leaders did not respond in time.
    pub(crate) async fn of_all(
        session: &Session,
        queues: &[ListedAmqpQueue],
        lists_consumers: bool,
    ) -> BTreeMap<u64, Self> {
        let deadline = Instant::now() + TIMEOUT;
        let mut lanes = lanes(session, queues);
        let width = CONCURRENCY.div_ceil(lanes.len().max(1));
        let mut free = Vec::from_iter((0..lanes.len()).flat_map(|lane| std::iter::repeat_n(lane, width)));
        let mut pending = FuturesUnordered::new();
        let mut all = BTreeMap::new();
        loop {
            while let Some(lane) = free.pop() {
                let Some(queue) = lanes[lane].pop() else { continue };
                let options = DescribeWork { lists_consumers, ..Default::default() };
                pending.push(async move { (lane, queue.topic_id, Self::of(session, queue, options).await) });
            }
            let Ok(Some((lane, id, counts))) = timeout_at(deadline, pending.next()).await else { return all };
            free.push(lane);
            all.extend(counts.ok().map(|counts| (id, counts)));
        }
    }

    /// `None` unless every part is known.
    pub(super) fn total<'a>(parts: impl Iterator<Item = Option<&'a Self>>) -> Option<Self> {
        let mut total = Self::default();
        for part in parts {
            let part = part?;
            total.ready += part.ready;
            total.leased += part.leased;
            total.waiting += part.waiting;
            total.scheduled += part.scheduled;
            total.dead += part.dead;
            total.published += part.published;
            total.totals.extend(&part.totals);
            total.consumers += part.consumers;
        }
        Some(total)
    }

    pub(super) fn write_messages(&self, row: &mut Value) {
        row["messages"] = json!(self.ready + self.leased + self.waiting.saturating_sub(self.scheduled) + self.dead);
        row["messages_ready"] = json!(self.ready);
        row["messages_unacknowledged"] = json!(self.leased);
    }

    /// Writes the counters of `message_stats`.
    pub(super) fn write_totals(&self, stats: &mut Value) {
        stats["publish"] = json!(self.published);
        let Some(totals) = self.totals.iter().copied().collect::<Option<Vec<_>>>() else { return };
        let mut write =
            |name: &str, of: fn(&proto::DeliveryTotals) -> u64| stats[name] = totals.iter().map(of).sum::<u64>().into();
        write("deliver", |one| one.pushed);
        write("deliver_no_ack", |one| one.pushed_without_ack);
        write("get", |one| one.pulled);
        write("get_no_ack", |one| one.pulled_without_ack);
        write("deliver_get", |one| one.pushed + one.pushed_without_ack + one.pulled + one.pulled_without_ack);
        write("redeliver", |one| one.redelivered);
        write("ack", |one| one.acknowledged);
    }
}

/// Groups the queues by their leaders, so that those of a slow node, or without a leader, delay only each other.
fn lanes<'a>(session: &Session, queues: &'a [ListedAmqpQueue]) -> Vec<Vec<&'a ListedAmqpQueue>> {
    let mut lanes: BTreeMap<Option<BTreeSet<u32>>, Vec<_>> = BTreeMap::new();
    // A lane is taken from its end.
    for queue in queues.iter().rev() {
        let leaders = (0..queue.partitions).map(|partition| leader(session, queue, partition));
        lanes.entry(leaders.collect()).or_default().push(queue);
    }
    lanes.into_values().collect()
}

pub(super) fn leader(session: &Session, queue: &ListedAmqpQueue, partition: u32) -> Option<u32> {
    session.api.0.node.history().leader(PartitionId { topic: TopicId(queue.topic_id), partition })
}

/// By topic id, without the queues whose leaders did not respond. `None`: a leader has not measured all of its topics,
/// or has more than it can report.
pub(super) async fn rates(session: &Session, queues: &[ListedAmqpQueue]) -> BTreeMap<u64, Option<proto::Activity>> {
    let Ok(gathered) = gather(session, proto::ReadActivity::default()).await else { return BTreeMap::new() };
    let mut rates = BTreeMap::new();
    for queue in queues {
        let leaders = Vec::from_iter((0..queue.partitions).map(|partition| leader(session, queue, partition)));
        if !may_lead(&gathered.unavailable_nodes, &leaders) {
            rates.insert(
                queue.topic_id,
                rate(&gathered.report, queue.topic_id, may_lead(&gathered.partial_nodes, &leaders)),
            );
        }
    }
    rates
}

/// Whether one of the nodes may be among a queue's leaders, some of which may be unknown.
fn may_lead(nodes: &[u32], leaders: &[Option<u32>]) -> bool {
    !nodes.is_empty() && leaders.iter().any(|leader| leader.is_none_or(|node| nodes.contains(&node)))
}

/// A partial report does not say what it lacks, so any topic that seems idle in it may be unmeasured.
fn rate(report: &proto::ReadActivityOk, topic_id: u64, is_partial: bool) -> Option<proto::Activity> {
    let listed = report.topics.get(&topic_id).map(|topic| topic.activity.unwrap_or_default());
    // Reports leave out idle topics.
    let rate = listed.or((!report.is_truncated).then(proto::Activity::default));
    rate.filter(|rate| !is_partial || rate.published_records > 0.0 || rate.delivered_records > 0.0)
}

pub(super) fn message_stats(published: f64, delivered: f64) -> Value {
    json!({ "publish_details": { "rate": published }, "deliver_get_details": { "rate": delivered } })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_report_gives_no_rate_of_zero() {
        let busy = proto::Activity { published_records: 2.0, ..Default::default() };
        let topic = |activity| proto::TopicActivity { activity, ..Default::default() };
        let report =
            proto::ReadActivityOk { topics: [(1, topic(Some(busy))), (2, topic(None))].into(), ..Default::default() };
        let published =
            |is_partial| [1, 2, 3].map(|id| rate(&report, id, is_partial).map(|rate| rate.published_records));
        assert_eq!(published(false), [Some(2.0), Some(0.0), Some(0.0)]);
        assert_eq!(published(true), [Some(2.0), None, None]);
    }
}
