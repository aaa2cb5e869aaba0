//! `client.rack` (KIP-392): refers a consumer to the broker in its zone that serves a partition.
//!
//! It is referred only to a replica that is in sync, and not while [`Referrals`] has a pause for it.
//!
//! Older librdkafka stays with the broker that it was referred to for up to five minutes, even after an error or that
//! broker's death. So a client whose fetches keep failing is referred away, but not during an election: the leader that
//! this broker remembers is then the one that has failed.
//!
//! A broker in the rack cannot wait that long. If it is cut off, it soon leaves the metadata, and franz-go then stays with it
//! without fetching. It refers its clients to a third broker at the first failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lockgate_wire::name::check_zone;
use lockgate_wire::{MonoTime, NodeId, PartitionId, TopicId, proto};

use super::gather::Part;
use super::referrals::{PartitionKey, Referrals, Verdict};
use super::slots::{Key, Slots};
use crate::ToEngine;
use crate::context::Cx;
use crate::errors::{Code, NativeResult};
use crate::handlers::brokers::Brokers;
use crate::handlers::metadata::TOPICS_AT_ONCE;
use crate::handlers::replicas;
use crate::topics;

/// How long the brokers of a topic's partitions are remembered.
const REFRESH_MS: u64 = 5_000;
/// A leader that is known this long after a fetch first failed has not died unnoticed.
const ELECTION_MS: u64 = 2_000;

/// A replica, and the broker through which a client reads from it.
struct Reader {
    broker: i32,
    node: NodeId,
    leads: bool,
}

/// A series of failed fetches of one partition.
struct Outage {
    first: MonoTime,
    last: MonoTime,
}

#[derive(Default)]
pub(super) struct Rack {
    name: String,
    next_refresh: MonoTime,
    /// The ids of the topics that were looked up since the last refresh.
    topics: BTreeSet<u64>,
    /// Their partitions that another broker serves in this rack.
    preferred: BTreeMap<PartitionKey, Vec<Reader>>,
    referrals: Referrals,
    /// The brokers of their partitions' leaders, unless that is this one.
    leaders: BTreeMap<PartitionKey, i32>,
    /// Where an isolated broker refers its clients, since it knows no leader. Any broker forwards their fetches.
    fallback: Option<i32>,
    outages: BTreeMap<PartitionKey, Outage>,
    /// For the partitions that this broker serves in the rack: one that is neither in the rack nor their last known leader.
    third: BTreeMap<PartitionKey, i32>,
    /// Those whose first failure was withheld, so that they can be referred there.
    diverted: BTreeMap<PartitionKey, i32>,
}

impl Rack {
    /// A name that is too long for a zone counts as none.
    pub(super) fn set(&mut self, cx: &Cx, name: String) {
        let name = if check_zone(&name).is_ok() { name } else { String::new() };
        if name != self.name {
            cx.with(|state| state.calls.notify(ToEngine::Zone(name.as_str().into())));
            *self = Self { name, ..Self::default() };
        }
    }

    pub(super) fn is_named(&self) -> bool {
        !self.name.is_empty()
    }

    /// The parts of a response that refers partitions to other brokers. `listed` are those that the request names.
    pub(super) async fn refer(&mut self, cx: &Cx, slots: &Slots, listed: &[Key]) -> BTreeMap<Key, Part> {
        if !self.is_named() {
            return BTreeMap::new();
        }
        let (now, mut keys) = (cx.clock.now(), listed.to_vec());
        let (failing, diverted) = self.take_due(cx, slots);
        if now >= self.next_refresh || !failing.is_empty() || !diverted.is_empty() {
            self.next_refresh = now.plus_ms(REFRESH_MS);
            self.topics.clear();
            self.preferred.clear();
            self.leaders.clear();
            self.referrals.expire(now);
            keys = slots.listed().collect();
            let listed = BTreeSet::from_iter(keys.iter().filter_map(|key| partition_of(slots, *key)));
            self.third.retain(|partition, _| listed.contains(partition));
        }
        // The reads report the cause of an error.
        self.look_up(cx, slots, &keys).await.ok();
        keys.sort_unstable();
        keys.dedup();
        let mut parts = BTreeMap::new();
        let mut reports = Reports::default();
        for key in keys.into_iter().filter(|key| slots.is_listed(*key)) {
            let Some((partition, offset)) = partition_of(slots, key).zip(slots.requested_offset(key)) else { continue };
            let broker = if let Some(third) = diverted.get(&partition) {
                Some(*third)
            } else if failing.contains(&partition) {
                self.leaders.get(&partition).copied().or(self.fallback.filter(|_| cx.with(|state| state.is_isolated)))
            } else {
                self.reader(cx, partition, offset, &mut reports).await
            };
            parts.extend(broker.map(|broker| (key, Part::referral(broker))));
        }
        parts
    }

    /// Takes the listed partitions that have to be referred away: those with a lasting outage, and the diverted ones.
    /// Clients omit a partition while they back off or pause, so the others wait for a request that can carry their referral.
    fn take_due(&mut self, cx: &Cx, slots: &Slots) -> (BTreeSet<PartitionKey>, BTreeMap<PartitionKey, i32>) {
        let (now, is_isolated) = (cx.clock.now(), cx.with(|state| state.is_isolated));
        self.outages.retain(|_, outage| now.ms_since(outage.last) < REFRESH_MS);
        self.diverted.retain(|partition, _| self.outages.contains_key(partition));
        let is_lasting = |outage: &Outage| is_isolated || outage.last.ms_since(outage.first) >= ELECTION_MS;
        if self.diverted.is_empty() && !self.outages.values().any(is_lasting) {
            return Default::default();
        }
        let listed = BTreeSet::from_iter(slots.listed().filter_map(|key| partition_of(slots, key)));
        let failing = self.outages.extract_if(.., |partition, outage| is_lasting(outage) && listed.contains(partition));
        let diverted = self.diverted.extract_if(.., |partition, _| listed.contains(partition));
        (failing.map(|(partition, _)| partition).collect(), diverted.collect())
    }

    /// The broker in the rack that should serve a partition from now on.
    async fn reader(&mut self, cx: &Cx, partition: PartitionKey, offset: u64, reports: &mut Reports) -> Option<i32> {
        let readers = self.preferred.get(&partition)?;
        let now = cx.clock.now();
        let broker = match self.referrals.requested(now, partition, offset) {
            Verdict::Serve => return None,
            Verdict::ReferBack(broker) => Some(broker),
            Verdict::Refer => match readers.iter().find(|reader| reader.leads) {
                Some(reader) => Some(reader.broker),
                None => {
                    let in_sync = reports.in_sync(cx, partition).await;
                    let is_in_sync = |reader: &&Reader| in_sync.is_none_or(|nodes| nodes.contains(&reader.node.0));
                    readers.iter().find(is_in_sync).map(|reader| reader.broker)
                }
            },
        };
        self.referrals.record(now, partition, offset, broker);
        broker
    }

    /// Notes the partitions that this broker could not serve. One that the next response refers elsewhere gets no error.
    pub(super) fn note_failures(&mut self, cx: &Cx, slots: &mut Slots, parts: &mut BTreeMap<Key, Part>) {
        if !self.is_named() {
            return;
        }
        let now = cx.clock.now();
        for (key, part) in parts {
            let Some(partition) = partition_of(slots, *key) else { continue };
            if part.error != Some(Code::NotLeaderOrFollower) {
                if part.bytes > 0 {
                    self.outages.remove(&partition);
                }
            } else if part.bytes == 0
                && !self.outages.contains_key(&partition)
                && let Some(third) = self.third.get(&partition)
            {
                self.diverted.insert(partition, *third);
                // A client that ignores the referral gets the error next time.
                self.outages.insert(partition, Outage { first: now, last: now });
                part.error = None;
                slots.slot(*key).bounds = None;
            } else {
                self.outages.entry(partition).or_insert(Outage { first: now, last: now }).last = now;
            }
        }
    }

    async fn look_up(&mut self, cx: &Cx, slots: &Slots, keys: &[Key]) -> NativeResult<()> {
        let sources = keys.iter().filter(|key| slots.is_listed(**key)).map(|key| slots.source(key.0));
        let unknown = sources.filter(|source| source.topic.is_ok_and(|topic| self.topics.insert(topic.id)));
        let names: Vec<&String> = unknown.map(|source| &source.name).collect();
        if names.is_empty() {
            return Ok(());
        }
        let (namespace, brokers) = (topics::namespace(cx).await?, Brokers::load(cx).await?);
        self.fallback = fallback(&brokers);
        for chunk in names.chunks(TOPICS_AT_ONCE) {
            let topics = chunk.iter().map(|name| namespace.full(name)).collect();
            let response: proto::TopologyOk = cx.call(proto::Topology { topics }).await?;
            for topic in &response.topics {
                for one in &topic.partitions {
                    let partition = (topic.topic_id, one.partition as i32);
                    let readers = readers(cx, &brokers, topic.topic_id, one);
                    self.preferred.extend((!readers.is_empty()).then_some((partition, readers)));
                    let leader = Some(brokers.at(&one.endpoints).id).filter(|id| *id != brokers.own.id);
                    self.leaders.extend(leader.map(|id| (partition, id)));
                    if one.leader_node != 0 {
                        self.third.remove(&partition);
                        let third = leader.and_then(|leader| third(&brokers, &self.name, leader));
                        self.third.extend(third.map(|id| (partition, id)));
                    }
                }
            }
        }
        Ok(())
    }
}

/// The replicas in the zone that the engine has chosen, its choice first. Empty if this broker serves one of them.
fn readers(cx: &Cx, brokers: &Brokers, topic_id: u64, partition: &proto::PartitionTopology) -> Vec<Reader> {
    let view = cx.view();
    let chosen = brokers.at(&partition.read_endpoints);
    let id = PartitionId { topic: TopicId(topic_id), partition: partition.partition };
    let Some(assignment) = view.assignment(id).filter(|_| chosen.id != brokers.own.id) else { return Vec::new() };
    let is_in_zone = |id: i32| brokers.listed(|_| false).any(|broker| broker.id == id && broker.rack == chosen.rack);
    let replicas = assignment.replicas.iter().zip(brokers.of_replicas(&view, assignment, partition));
    let mut readers = Vec::from_iter(replicas.filter(|(_, id)| is_in_zone(*id)).map(|(replica, broker)| Reader {
        broker,
        node: replica.node,
        leads: replica.node.0 == partition.leader_node,
    }));
    if readers.iter().any(|reader| reader.broker == brokers.own.id) {
        return Vec::new();
    }
    readers.sort_by_key(|reader| reader.broker != chosen.id);
    readers
}

/// The leaders' reports on one topic at a time, within one request's wait.
struct Reports {
    topic_id: Option<u64>,
    partitions: Vec<proto::PartitionDescription>,
    wait: Duration,
}

impl Default for Reports {
    fn default() -> Self {
        Self { topic_id: None, partitions: Vec::new(), wait: replicas::REPORT_WAIT }
    }
}

impl Reports {
    /// Empty if the report is late. `None` if it is refused, as it is to a login that may not describe the settings.
    async fn in_sync(&mut self, cx: &Cx, (topic_id, index): PartitionKey) -> Option<&[u32]> {
        if self.topic_id.replace(topic_id) != Some(topic_id) {
            self.partitions = replicas::leader_reports(cx, topic_id, &mut self.wait).await;
        }
        let is_late = self.wait.is_zero() || cx.clock.now() < cx.with(|state| state.requests_reports_from);
        self.partitions.get(index as usize).map(|report| &report.in_sync_nodes[..]).or(is_late.then_some(&[]))
    }
}

/// `None` unless this broker is in the rack.
fn third(brokers: &Brokers, rack: &str, leader: i32) -> Option<i32> {
    let rack = brokers.own.rack.as_deref().filter(|own| *own == rack)?;
    let mut others = brokers.all().filter(|one| one.is_running && one.id != leader);
    others.find(|one| one.rack.as_deref() != Some(rack)).map(|one| one.id)
}

/// Another broker: if possible, one that was last seen running, and in another zone, since a whole zone may be cut off.
fn fallback(brokers: &Brokers) -> Option<i32> {
    let others = brokers.all().filter(|broker| broker.id != brokers.own.id);
    others.min_by_key(|broker| (!broker.is_running, broker.rack == brokers.own.rack)).map(|broker| broker.id)
}

fn partition_of(slots: &Slots, (topic, index): Key) -> Option<PartitionKey> {
    Some((slots.source(topic).topic.ok()?.id, index))
}
