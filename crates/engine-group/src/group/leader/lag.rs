//! Measures the lag of a coordinator's groups, by asking the leaders of the partitions that they read.
//!
//! A pass first probes every committed offset from the leaders' memory. A few of the records whose age is still unknown
//! are then read from disk. An age is remembered for as long as a group stays at its offset, so a stopped group costs
//! one read. A partition that does not respond counts with its last known end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use lockgate_catalog::features::MONITORING;
use lockgate_engine_base::api::metrics::{GroupTopic, Lag, Sample};
use lockgate_engine_base::api::{Outcome, Response};
use lockgate_engine_base::runtime::Ticket;
use lockgate_wire::{MonoTime, PartitionId, TopicId, proto};

use crate::group::Leader;
use crate::group::state::Group;

/// The positions of one pass. Groups with members go first, and then recently active ones.
const MAX_POSITIONS: usize = 65_536;
/// A pass with more positions is repeated less often.
const POSITIONS_PER_SAMPLE: usize = 4_096;
const MAX_IN_FLIGHT: usize = 64;
/// The disk reads of one pass.
const MAX_READS: usize = 16;

/// A partition and a committed offset.
type Position = (PartitionId, u64);

/// The probes of the current measuring pass, and the lags and record ages that earlier passes have found.
#[derive(Default)]
pub(super) struct LagMeter {
    /// The positions of the current pass.
    positions: BTreeMap<GroupTopic, Vec<Position>>,
    unsent: BTreeSet<Position>,
    in_flight: BTreeMap<Ticket, Position>,
    is_reading: bool,
    passes: usize,
    samples_to_skip: usize,
    /// The retained offsets.
    bounds: BTreeMap<PartitionId, Range<u64>>,
    /// The age of the record at a position, and when it had that age.
    ages: BTreeMap<Position, (u64, MonoTime)>,
    lags: BTreeMap<GroupTopic, Lag>,
    unmeasured: u64,
    /// A pass has ended, and has known the end of every partition.
    is_complete: bool,
}

impl LagMeter {
    /// Reports the last pass, and starts another if that is due.
    pub(super) fn sample(&mut self, cx: &mut Leader<'_>, sample: &mut Sample) {
        sample.lags.extend(self.lags.clone());
        sample.unmeasured += self.unmeasured;
        sample.is_partial |= !self.is_complete && !cx.state.by_name.is_empty();
        if self.samples_to_skip > 0 {
            self.samples_to_skip -= 1;
        } else if self.in_flight.is_empty() && cx.env.has_features(MONITORING) {
            self.plan(cx);
            self.advance(cx);
        }
    }

    pub(super) fn responded(&mut self, cx: &mut Leader<'_>, ticket: Ticket, outcome: &Outcome) {
        let Some((partition, offset)) = self.in_flight.remove(&ticket) else { return };
        if let Ok(Response::MeasureLag(found)) = outcome {
            self.bounds.insert(partition, found.earliest_offset..found.records_end.unwrap_or(found.high_watermark));
            let position = (partition, offset.max(found.earliest_offset));
            self.ages.extend(found.age_ms.map(|age_ms| (position, (age_ms, cx.now()))));
        }
        self.advance(cx);
    }

    fn plan(&mut self, cx: &Leader<'_>) {
        (self.is_reading, self.unmeasured, self.passes) = (false, 0, self.passes + 1);
        let mut groups = Vec::from_iter(cx.state.by_name.iter());
        groups.sort_by_cached_key(|(_, group)| idle_ms(group, cx.time));
        let mut count = 0;
        for (name, group) in groups {
            let topics = group.topics().into_iter().filter_map(|id| cx.env.view.topic(TopicId(id)));
            let topics: Vec<_> = topics.filter(|topic| !topic.is_system()).collect();
            let added: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
            if count + added > MAX_POSITIONS {
                self.unmeasured += topics.len() as u64;
                continue;
            }
            count += added;
            let name: Arc<str> = name.as_str().into();
            for topic in topics {
                let ids =
                    (0..topic.partitions.len() as u32).map(|partition| PartitionId { topic: topic.id, partition });
                // Without a commit, a Kafka client may have started at either end.
                let start = (!group.is_classic() && !group.is_consumer()).then_some(0);
                let positions = ids.filter_map(|id| Some((id, group.position(id).or(start)?)));
                self.positions.insert((name.clone(), topic.id), positions.collect());
            }
        }
        self.unsent = self.positions.values().flatten().copied().collect();
        self.bounds.retain(|id, _| self.unsent.range((*id, 0)..=(*id, u64::MAX)).next().is_some());
        self.samples_to_skip = count.saturating_sub(1) / POSITIONS_PER_SAMPLE;
    }

    fn advance(&mut self, cx: &mut Leader<'_>) {
        if self.unsent.is_empty() && self.in_flight.is_empty() && !self.is_reading {
            (self.unsent, self.is_reading) = (self.choose_reads(), true);
        }
        while self.in_flight.len() < MAX_IN_FLIGHT
            && let Some((to, offset)) = self.unsent.pop_first()
        {
            let probe =
                proto::MeasureLag { topic_id: to.topic.0, partition: to.partition, offset, may_read: self.is_reading };
            self.in_flight.insert(cx.outbox.leader_rpc.send(cx.env.now.mono, (cx.id, to), probe.into()), (to, offset));
        }
        if self.in_flight.is_empty() {
            self.finish(cx);
        }
    }

    /// The first unread record and the number of unread ones, for each position that has any.
    fn unread(&self, positions: &[Position]) -> impl Iterator<Item = (Position, u64)> {
        positions.iter().filter_map(|(partition, committed)| {
            let bounds = self.bounds.get(partition)?;
            let first = bounds.start.max(*committed);
            (first < bounds.end).then(|| ((*partition, first), bounds.end - first))
        })
    }

    /// Each series gets a read for its longest backlog before any gets a second one, and the series take turns.
    fn choose_reads(&self) -> BTreeSet<Position> {
        let unknown = self.positions.values().map(|positions| {
            let mut unknown: Vec<_> = self.unread(positions).filter(|(at, _)| !self.ages.contains_key(at)).collect();
            unknown.sort_by_key(|(_, records)| Reverse(*records));
            unknown
        });
        let mut series: Vec<_> = unknown.filter(|unknown| !unknown.is_empty()).collect();
        let first = self.passes * MAX_READS % series.len().max(1);
        series.rotate_left(first);
        let by_rank = (0..MAX_READS).flat_map(|rank| series.iter().filter_map(move |unknown| unknown.get(rank)));
        by_rank.take(MAX_READS).map(|(position, _)| *position).collect()
    }

    fn finish(&mut self, cx: &Leader<'_>) {
        let now = cx.now();
        let mut lags = BTreeMap::new();
        let mut ages = BTreeMap::new();
        self.is_complete = self.positions.values().flatten().all(|(partition, _)| self.bounds.contains_key(partition));
        for (key, positions) in std::mem::take(&mut self.positions) {
            let mut records = 0;
            let mut oldest = None;
            for (position, count) in self.unread(&positions) {
                records += count;
                if let Some(&(age_ms, at)) = self.ages.get(&position) {
                    oldest = oldest.max(Some(age_ms + now.ms_since(at)));
                    ages.insert(position, (age_ms, at));
                }
            }
            let previous = self.lags.get(&key).filter(|_| records > 0).map_or(0, |lag| lag.age_ms);
            if positions.iter().any(|(partition, _)| self.bounds.contains_key(partition)) {
                let idle_ms = cx.state.by_name.get(&*key.0).and_then(|group| idle_ms(group, cx.time));
                lags.insert(key, Lag { records, idle_ms, age_ms: oldest.unwrap_or(previous) });
            }
        }
        (self.lags, self.ages) = (lags, ages);
    }
}

/// See [`Lag::idle_ms`].
fn idle_ms(group: &Group, time: i64) -> Option<u64> {
    let committed_ms = || group.offsets.iter().map(|(_, offset)| offset.committed_ms).max().unwrap_or(0);
    group.members.is_empty().then(|| time.saturating_sub(committed_ms()).max(0).cast_unsigned())
}
