//! `client.rack` (KIP-392): refers a consumer to the broker in its zone that serves a partition.
//!
//! A client that comes back has met an error there, or cannot reach that broker. It is served here for a while before it
//! is referred again.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::name::check_zone;
use lockgate_wire::{MonoTime, proto};

use super::gather::Part;
use super::slots::{Key, Slots};
use crate::ToEngine;
use crate::context::Cx;
use crate::errors::NativeResult;
use crate::handlers::brokers::Brokers;
use crate::handlers::metadata::TOPICS_AT_ONCE;
use crate::topics;

/// How long the brokers of a topic's partitions are remembered.
const REFRESH_MS: u64 = 5_000;
/// The pause between two referrals of one partition.
const REFER_AGAIN_MS: u64 = 30_000;

/// A topic's id and a partition.
type PartitionKey = (u64, i32);

#[derive(Default)]
pub(super) struct Rack {
    name: String,
    next_refresh: MonoTime,
    /// The ids of the topics that were looked up since the last refresh.
    topics: BTreeSet<u64>,
    /// Their partitions that another broker serves in this rack.
    preferred: BTreeMap<PartitionKey, i32>,
    referred_at: BTreeMap<PartitionKey, MonoTime>,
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
        if now >= self.next_refresh {
            self.next_refresh = now.plus_ms(REFRESH_MS);
            self.topics.clear();
            self.preferred.clear();
            self.referred_at.retain(|_, at| now.ms_since(*at) < REFER_AGAIN_MS);
            keys = slots.listed().collect();
        }
        // The reads report the cause of an error.
        self.look_up(cx, slots, &keys).await.ok();
        let refer = |key: Key| {
            let partition = (slots.source(key.0).topic.ok()?.id, key.1);
            let broker = self.preferred.remove(&partition).filter(|_| !self.referred_at.contains_key(&partition))?;
            self.referred_at.insert(partition, now);
            Some((key, Part::referral(broker)))
        };
        keys.into_iter().filter(|key| slots.is_listed(*key)).filter_map(refer).collect()
    }

    async fn look_up(&mut self, cx: &Cx, slots: &Slots, keys: &[Key]) -> NativeResult<()> {
        let sources = keys.iter().filter(|key| slots.is_listed(**key)).map(|key| slots.source(key.0));
        let unknown = sources.filter(|source| source.topic.is_ok_and(|topic| self.topics.insert(topic.id)));
        let names: Vec<&String> = unknown.map(|source| &source.name).collect();
        if names.is_empty() {
            return Ok(());
        }
        let (namespace, brokers) = (topics::namespace(cx).await?, Brokers::load(cx).await?);
        for chunk in names.chunks(TOPICS_AT_ONCE) {
            let topics = chunk.iter().map(|name| namespace.full(name)).collect();
            let response: proto::TopologyOk = cx.call(proto::Topology { topics }).await?;
            for topic in &response.topics {
                let readers = topic.partitions.iter().map(|one| (one.partition, brokers.at(&one.read_endpoints).id));
                let others = readers.filter(|(_, broker)| *broker != brokers.own.id);
                self.preferred.extend(others.map(|(partition, broker)| ((topic.topic_id, partition as i32), broker)));
            }
        }
        Ok(())
    }
}
