//! A shard's rates, sizes and backlogs by topic and group, with an hour of history in memory.
//!
//! The server asks for a sample at multiples of the interval, so the periods of all shards and nodes line up.

pub(crate) mod catalog_limits;
mod exchanges;
mod period;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lockgate_catalog::access::{Action, Principal};
use lockgate_catalog::amqp::Listed;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::metrics::{Sample, Traffic};
use lockgate_wire::proto::{ActivityWindow, GroupLag, ReadActivity, ReadActivityOk, RedisError};
use lockgate_wire::{MonoTime, TopicId, WallMs};
use prost::Message;

use self::exchanges::Exchanges;
use self::period::Period;

/// The periods of each window.
const PERIODS: usize = 61;
const MINUTE_MS: i64 = 60_000;

pub(crate) type ListClients = fn(&str, usize, MonoTime) -> Vec<String>;
pub(crate) type UnblockClient = fn(&str, lockgate_wire::proto::UnblockClient) -> bool;

/// A shard's latest sample and the periods of its history.
#[derive(Default)]
pub(crate) struct Monitor {
    pub(crate) sample: Arc<Sample>,
    /// The node's; only shard 0 has them.
    pub(crate) redis_errors: Vec<RedisError>,
    pub(crate) redis_clients: Option<ListClients>,
    pub(crate) unblock_client: Option<UnblockClient>,
    pub(crate) exchanges: Exchanges,
    /// The topics of partitions that have left for another shard. Their counters stay part of the node's sums.
    pub(crate) moved_topics: BTreeSet<TopicId>,
    sampled_at: Option<MonoTime>,
    /// The last period, without a limit on its series.
    current: Period,
    recent: VecDeque<Period>,
    minutes: VecDeque<Period>,
}

impl Monitor {
    /// Ends a period. The traffic and the sample's dead letters are those since the previous call.
    pub(crate) fn record(
        &mut self,
        now: MonoTime,
        time: WallMs,
        mut sample: Sample,
        traffic: BTreeMap<TopicId, Traffic>,
    ) {
        for (key, before) in &self.sample.queues {
            if before.dead_letters + before.failed > 0 && self.moved_topics.contains(&key.1) {
                sample.queues.entry(key.clone()).or_default();
            }
        }
        for (key, depth) in &mut sample.queues {
            if let Some(before) = self.sample.queues.get(key) {
                depth.dead_letters += before.dead_letters;
                depth.failed += before.failed;
            }
        }
        self.sample = Arc::new(sample);
        let Some(start) = self.sampled_at.replace(now) else { return };
        self.exchanges.end_period(now.ms_since(start));
        self.current = Period::new(now.ms_since(start), &self.sample, traffic);
        let minute = (time.0 - 1).div_euclid(MINUTE_MS) * MINUTE_MS;
        for (periods, time_ms) in [(&mut self.recent, time.0), (&mut self.minutes, minute)] {
            // The wall clock may have been set back.
            periods.retain(|period| period.time_ms <= time_ms);
            let earlier = periods.pop_back_if(|period| period.time_ms == time_ms).unwrap_or_default();
            periods.push_back(earlier.followed_by(&self.current, time_ms, self.sample.max_series));
            periods.drain(..periods.len().saturating_sub(PERIODS));
        }
    }

    /// This shard's part of the response.
    pub(crate) fn report(&self, request: &ReadActivity) -> ReadActivityOk {
        let periods = match request.window() {
            ActivityWindow::Now => return self.listing(),
            ActivityWindow::Recent => &self.recent,
            ActivityWindow::Hour => &self.minutes,
        };
        let topics: BTreeSet<TopicId> = request.topic_ids.iter().copied().map(TopicId).collect();
        let group: Arc<str> = request.group.as_str().into();
        let history = periods.iter().filter_map(|period| Some((period.time_ms, period.select(&group, &topics)?)));
        let sampled_ms = periods.back().map(|period| period.time_ms);
        ReadActivityOk { history: history.collect(), sampled_ms, ..ReadActivityOk::default() }
    }

    fn listing(&self) -> ReadActivityOk {
        let is_truncated = self.sample.unmeasured > 0 || self.exchanges.is_truncated();
        let mut report =
            ReadActivityOk { is_truncated, exchanges: self.exchanges.rates.clone(), ..ReadActivityOk::default() };
        // Rates and backlogs are known only from the second sample on.
        report.is_partial = self.recent.is_empty() || self.sample.is_partial || !self.sample.leaderless.is_empty();
        for (id, size) in &self.sample.sizes {
            let topic = report.topics.entry(id.0).or_default();
            (topic.size_bytes, topic.replica_bytes) = (size.led_bytes, size.replica_bytes);
        }
        for (id, activity) in self.current.topics() {
            report.topics.entry(id.0).or_default().activity = Some(activity);
        }
        report.groups.extend(self.sample.lags.iter().map(|((group, topic), lag)| GroupLag {
            group: group.to_string(),
            topic_id: topic.0,
            records: lag.records,
            age_ms: lag.age_ms,
        }));
        report
    }
}

/// Marks the points of a node's history that lack the share of one of its shards.
pub(crate) fn mark_partial(report: &mut ReadActivityOk, shards: u32) {
    report.history.values_mut().for_each(|point| point.is_partial |= (1..shards).contains(&point.shards));
}

/// Removes the topics and exchanges that a principal may not view, and the groups that read any of them.
pub(crate) fn redact(report: &mut ReadActivityOk, view: &ClusterView, principal: &Principal) {
    let is_visible = |id| view.topic(TopicId(id)).is_some_and(|topic| principal.rights_on(topic).allow(Action::View));
    report.topics.retain(|id, _| is_visible(*id));
    report.exchanges.retain(|one| principal.may_view_amqp(&one.namespace, Listed::Exchange(&one.name)));
    let hidden = report.groups.iter().filter(|lag| !is_visible(lag.topic_id));
    let hidden: BTreeSet<String> = hidden.map(|lag| lag.group.clone()).collect();
    report.groups.retain(|lag| !hidden.contains(&lag.group));
}

/// Shortens a report to about `max_bytes`. A group keeps all of its topics or none, which [`redact`] relies on.
pub(crate) fn truncate(report: &mut ReadActivityOk, max_bytes: usize) {
    const FRAMING_BYTES: usize = 16;
    let entries = report.groups.len() + report.topics.len() + report.exchanges.len();
    let mut bytes = 0;
    let mut fits = |entry: usize, max| {
        bytes += entry + FRAMING_BYTES;
        bytes <= max
    };
    if let Some(at) = report.groups.iter().position(|lag| !fits(lag.encoded_len(), max_bytes / 2)) {
        let split = report.groups.split_off(at).swap_remove(0).group;
        report.groups.retain(|lag| lag.group != split);
    }
    report.topics.retain(|_, topic| fits(topic.encoded_len(), max_bytes));
    report.exchanges.retain(|exchange| fits(exchange.encoded_len(), max_bytes));
    report.is_truncated |= report.groups.len() + report.topics.len() + report.exchanges.len() < entries;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Topic N receives N records per second.
    fn run(monitor: &mut Monitor, seconds: u64, max_series: usize) {
        for ms in (0..=seconds * 1_000).step_by(5_000) {
            let traffic = [1, 2].map(|id| (TopicId(id), Traffic { published_records: 5 * id, ..Traffic::default() }));
            let sample = Sample { max_series, ..Sample::default() };
            monitor.record(MonoTime(0).plus_ms(ms), WallMs(ms as i64), sample, traffic.into());
        }
    }

    fn rates(monitor: &Monitor, window: ActivityWindow, topic_ids: &[u64]) -> Vec<f64> {
        let request = ReadActivity { window: window as i32, topic_ids: topic_ids.into(), ..ReadActivity::default() };
        monitor.report(&request).history.values().map(|point| point.published_records).collect()
    }

    #[test]
    fn the_listing_is_partial_until_a_period_ends_with_a_complete_sample() {
        let mut monitor = Monitor::default();
        assert!(monitor.listing().is_partial);
        let listings = [false, true, false].map(|is_partial| {
            monitor.record(MonoTime(0), WallMs(0), Sample { is_partial, ..Sample::default() }, BTreeMap::new());
            monitor.listing().is_partial
        });
        assert_eq!(listings, [true, true, false]);
    }

    #[test]
    fn the_history_covers_an_hour_and_no_more() {
        let mut monitor = Monitor::default();
        run(&mut monitor, 7_215, 10);
        assert_eq!(rates(&monitor, ActivityWindow::Hour, &[2, 2]), [2.0; PERIODS]);
        assert_eq!(rates(&monitor, ActivityWindow::Recent, &[]), [3.0; PERIODS]);
        assert_eq!(monitor.minutes[PERIODS - 1].time_ms - monitor.minutes[0].time_ms, 3_600_000);
    }

    #[test]
    fn a_point_that_lacks_a_shard_or_a_topic_is_partial() {
        let mut whole = Monitor::default();
        let mut truncated = Monitor::default();
        run(&mut whole, 60, 2);
        run(&mut truncated, 60, 1);
        for (topic_ids, is_partial) in [(vec![1], true), (vec![1, 2], true), (vec![2], false), (vec![], false)] {
            let request = ReadActivity { window: ActivityWindow::Hour as i32, topic_ids, ..ReadActivity::default() };
            let mut sum = whole.report(&request);
            sum.add(truncated.report(&request));
            mark_partial(&mut sum, 2);
            assert_eq!(sum.history[&0].is_partial, is_partial, "{request:?}");
        }
    }

    #[test]
    fn beyond_the_limit_the_busiest_topics_and_the_total_are_kept() {
        let mut monitor = Monitor::default();
        run(&mut monitor, 60, 1);
        let of = |topics| rates(&monitor, ActivityWindow::Hour, topics);
        assert_eq!((of(&[1]), of(&[2]), of(&[])), (vec![], vec![2.0], vec![3.0]));
        let mut listing = monitor.listing();
        assert_eq!(listing.topics.len(), 2);
        truncate(&mut listing, 40);
        assert_eq!((listing.topics.len(), listing.is_truncated), (1, true));
    }
}
