//! `client.rack` (KIP-392): refers a consumer to the broker in its zone that serves a partition.
//!
//! A client that comes back has met an error there, or cannot reach that broker. It is served here for a while before it
//! is referred again. The exception is one that returns promptly with a later offset: kafka-python does after each response.
//!
//! Older librdkafka stays with the broker that it was referred to for up to five minutes, even after an error or that
//! broker's death. So a client whose fetches keep failing is referred away, but not during an election: the leader that
//! this broker remembers is then the one that has failed.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::name::check_zone;
use lockgate_wire::{MonoTime, NodeId, proto};

use super::gather::Part;
use super::slots::{Key, Slots};
use crate::ToEngine;
use crate::context::Cx;
use crate::errors::{Code, NativeResult};
use crate::handlers::brokers::Brokers;
use crate::handlers::metadata::TOPICS_AT_ONCE;
use crate::topics;

/// How long the brokers of a topic's partitions are remembered.
const REFRESH_MS: u64 = 5_000;
/// The pause between two referrals of one partition.
const REFER_AGAIN_MS: u64 = 30_000;

/// A client that returns sooner than this, with a later offset, has been served by the other broker.
const PROMPT_MS: u64 = 1_000;

/// A leader that is known this long after a fetch first failed has not died unnoticed.
const ELECTION_MS: u64 = 2_000;

/// A topic's id and a partition.
type PartitionKey = (u64, i32);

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
    preferred: BTreeMap<PartitionKey, i32>,
    /// When, and at which offset.
    referred_at: BTreeMap<PartitionKey, (MonoTime, u64)>,
    /// The brokers of their partitions' leaders, unless that is this one.
    leaders: BTreeMap<PartitionKey, i32>,
    /// Where an isolated broker refers its clients, since it knows no leader. Any broker forwards their fetches.
    fallback: Option<i32>,
    outages: BTreeMap<PartitionKey, Outage>,
}

impl Rack {
    /// A name that is too long for a zone counts as none.
    pub(super) fn set(&mut self, cx: &Cx, name: String) {
        let name = if check_zone(&name).is_ok() { name } else { String::new() };
        if name != self.name {
            cx.calls.notify(ToEngine::Zone(name.as_str().into()));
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
        let is_lasting =
            |outage: &mut Outage| cx.is_isolated.get() || outage.last.ms_since(outage.first) >= ELECTION_MS;
        let failing = BTreeMap::from_iter(self.outages.extract_if(.., |_, outage| is_lasting(outage)));
        if now >= self.next_refresh || !failing.is_empty() {
            self.next_refresh = now.plus_ms(REFRESH_MS);
            self.topics.clear();
            self.preferred.clear();
            self.leaders.clear();
            self.outages.retain(|_, outage| now.ms_since(outage.last) < REFRESH_MS);
            self.referred_at.retain(|_, (at, _)| now.ms_since(*at) < REFER_AGAIN_MS);
            keys = slots.listed().collect();
        }
        // The reads report the cause of an error.
        self.look_up(cx, slots, &keys).await.ok();
        let refer = |key: Key| {
            let partition = partition_of(slots, key)?;
            if failing.contains_key(&partition) {
                let fallback = self.fallback.filter(|_| cx.is_isolated.get());
                return Some((key, Part::referral(self.leaders.get(&partition).copied().or(fallback)?)));
            }
            let (broker, offset) = (*self.preferred.get(&partition)?, slots.requested_offset(key)?);
            if let Some((at, referred_offset)) = self.referred_at.get_mut(&partition)
                && !(now.ms_since(*at) < PROMPT_MS && offset > *referred_offset)
            {
                // Its further progress is this broker's doing.
                *referred_offset = u64::MAX;
                return None;
            }
            self.referred_at.insert(partition, (now, offset));
            Some((key, Part::referral(broker)))
        };
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().filter(|key| slots.is_listed(*key)).filter_map(refer).collect()
    }

    /// Notes the partitions that this broker could not serve.
    pub(super) fn note_failures(&mut self, cx: &Cx, slots: &Slots, parts: &BTreeMap<Key, Part>) {
        if !self.is_named() {
            return;
        }
        let now = cx.clock.now();
        for (partition, part) in parts.iter().filter_map(|(key, part)| Some((partition_of(slots, *key)?, part))) {
            if part.error == Some(Code::NotLeaderOrFollower) {
                self.outages.entry(partition).or_insert(Outage { first: now, last: now }).last = now;
            } else if part.bytes > 0 {
                self.outages.remove(&partition);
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
        self.fallback = fallback(cx, &brokers);
        for chunk in names.chunks(TOPICS_AT_ONCE) {
            let topics = chunk.iter().map(|name| namespace.full(name)).collect();
            let response: proto::TopologyOk = cx.call(proto::Topology { topics }).await?;
            for topic in &response.topics {
                for one in &topic.partitions {
                    let other = |endpoints: &[String]| {
                        let broker = Some(brokers.at(endpoints).id).filter(|id| *id != brokers.own.id)?;
                        Some(((topic.topic_id, one.partition as i32), broker))
                    };
                    self.preferred.extend(other(&one.read_endpoints));
                    self.leaders.extend(other(&one.endpoints));
                }
            }
        }
        Ok(())
    }
}

/// Another broker: if possible, one that was last seen running, and in another zone, since a whole zone may be cut off.
fn fallback(cx: &Cx, brokers: &Brokers) -> Option<i32> {
    let view = cx.view();
    let zone = brokers.own.rack(cx);
    let is_down = |id: i32| view.nodes.get(&NodeId(id as u32)).is_some_and(|node| !node.is_running());
    let others = brokers.all().filter(|broker| broker.id != brokers.own.id);
    others.min_by_key(|broker| (is_down(broker.id), broker.rack(cx) == zone)).map(|broker| broker.id)
}

fn partition_of(slots: &Slots, (topic, index): Key) -> Option<PartitionKey> {
    Some((slots.source(topic).topic.ok()?.id, index))
}
