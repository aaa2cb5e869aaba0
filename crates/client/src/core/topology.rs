//! Who leads the partitions, as far as brokers have told.
//!
//! Knows places, not connections: [`brokers`](super::brokers) has the way to each. A partition of which nothing is known is asked for
//! at home. What is told may be old or wrong: then a broker sends the request on, and what it says holds until something newer is
//! told. Nothing older than what is known counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lockgate_wire::{HostPort, MonoTime, PartitionId, TopicId, proto};

use super::ids::Way;
use super::io::MAX_PARTITIONS;
use crate::config::Ack;

/// Maximum redirects that one attempt follows.
pub const MAX_HOPS: usize = 3;
/// Maximum topics whose leaders are cached. Requests for other topics use the control connection and follow redirects.
pub const MAX_KNOWN_TOPICS: usize = 10_000;
/// Maximum topics in one topology request, newest first; equal to the number that a broker reports on.
pub const MAX_ASKED_TOPICS: usize = 1_000;

/// Where a leader is, or who speaks for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Place {
    /// Its node; 0 if that is not known.
    pub(super) node: u32,
    /// Any of them will do.
    pub(super) endpoints: Vec<HostPort>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Topology {
    topics: BTreeMap<TopicId, Known>,
    /// The brokers that were asked for a partition and are not its leader, in this attempt to find it.
    searches: BTreeMap<PartitionId, Vec<Way>>,
    /// The newest version that a broker told.
    version: u64,
    /// The cluster that all this is about.
    cluster: Bytes,
    /// Topics that brokers are asked about at once, if [`MAX_ASKED_TOPICS`] were too many.
    most_asked: Option<usize>,
    /// When it was asked for last because something did not fit.
    pub(super) asked_at: Option<MonoTime>,
}

#[derive(Debug, Default)]
struct Known {
    /// Empty until it was heard.
    name: String,
    version: u64,
    leaders: Vec<Leader>,
    /// 0 = any.
    max_batch_records: u32,
    requires_ack: bool,
}

#[derive(Clone, Debug, Default)]
struct Leader {
    place: Option<Arc<Place>>,
    /// The broker in the client's zone that serves the partition's readers instead.
    zone_reader: Option<Arc<Place>>,
    /// By the word of another broker, which is newer than the version of the topic.
    is_sent_on: bool,
}

impl Topology {
    pub(super) fn leader(&self, partition: PartitionId) -> Option<&Arc<Place>> {
        self.topics.get(&partition.topic)?.leaders.get(partition.partition as usize)?.place.as_ref()
    }

    pub(super) fn zone_reader(&self, partition: PartitionId) -> Option<&Arc<Place>> {
        self.topics.get(&partition.topic)?.leaders.get(partition.partition as usize)?.zone_reader.as_ref()
    }

    /// Lowers a producer's records per batch to what a bounded queue accepts.
    pub(super) fn cap_batch_records(&self, topic: TopicId, wanted: usize) -> usize {
        let limit = self.topics.get(&topic).map(|known| known.max_batch_records).filter(|limit| *limit > 0);
        limit.map_or(wanted, |limit| wanted.min(limit as usize))
    }

    /// Makes a producer wait for responses if the topic has a `min_ack`. The broker raises the level further.
    pub(super) fn raise_ack(&self, topic: TopicId, ack: Ack) -> Ack {
        if ack == Ack::None && self.topics.get(&topic).is_some_and(|known| known.requires_ack) {
            Ack::Leader
        } else {
            ack
        }
    }

    /// Everywhere that a topic's leaders are.
    pub(super) fn places(&self, topic: TopicId) -> impl Iterator<Item = &Place> {
        let leaders = self.topics.get(&topic).into_iter().flat_map(|known| &known.leaders);
        leaders.filter_map(|leader| leader.place.as_deref())
    }

    /// The topics that brokers are asked about.
    pub(super) fn names(&self) -> Vec<String> {
        let newest = self.topics.values().rev().map(|known| &known.name).filter(|name| !name.is_empty());
        // One that was made anew has the name of the one before.
        let names: BTreeSet<&String> = newest.take(self.most_asked()).collect();
        names.into_iter().cloned().collect()
    }

    fn most_asked(&self) -> usize {
        self.most_asked.unwrap_or(MAX_ASKED_TOPICS)
    }

    /// No broker tells of so many partitions at once: it is asked about half of the topics. Tells whether there were any.
    pub(super) fn ask_for_fewer(&mut self) -> bool {
        let asked = self.names().len();
        self.most_asked = Some(asked / 2);
        asked > 0
    }

    #[cfg(test)]
    pub(super) fn known_topics(&self) -> usize {
        self.topics.len()
    }

    /// There is no such topic, or not for this client.
    pub(super) fn forget(&mut self, name: &str) {
        self.topics.retain(|_, known| known.name != name);
    }

    /// The leaders of this topic are of interest.
    pub(super) fn mention(&mut self, topic: TopicId, name: &str) {
        let known = self.known(topic);
        if known.name.is_empty() {
            name.clone_into(&mut known.name);
        }
    }

    /// Whose topics are known; empty while the next broker that answers may be of any.
    pub(super) fn cluster(&self) -> &Bytes {
        &self.cluster
    }

    /// A broker of this cluster was reached. Versions of another one are no measure. Tells whether it was another one before.
    pub(super) fn is_of(&mut self, cluster: &Bytes) -> bool {
        if self.cluster == *cluster {
            return false;
        }
        self.version = 0;
        self.topics.values_mut().for_each(|known| (known.version, known.leaders) = (0, Vec::new()));
        !std::mem::replace(&mut self.cluster, cluster.clone()).is_empty()
    }

    /// Whether what has this version is as new as what is known. Remembers it then.
    pub(super) fn is_current(&mut self, version: u64) -> bool {
        self.version = self.version.max(version);
        self.version == version
    }

    /// What a broker says of a topic; `here` is the place of that broker. Tells whether that is news. What it says by itself is new
    /// whatever the version, what it answers may be from before somebody was sent on.
    pub(super) fn learn(
        &mut self,
        (version, is_push): (u64, bool),
        topic: &proto::TopicTopology,
        here: Option<&Arc<Place>>,
    ) -> bool {
        let known = self.known(TopicId(topic.topic_id));
        let mut is_news = version > known.version;
        known.name.clone_from(&topic.name);
        is_news |= std::mem::replace(&mut known.max_batch_records, topic.max_batch_records) != topic.max_batch_records;
        known.requires_ack = topic.requires_ack;
        known.leaders.resize(topic.partitions.len().min(MAX_PARTITIONS as usize), Leader::default());
        let mut last: Option<Arc<Place>> = None;
        for told in &topic.partitions {
            let Some(leader) = known.leaders.get_mut(told.partition as usize) else { continue };
            // The one before may still know more than nobody.
            if told.leader_node == 0 || (leader.is_sent_on && version == known.version && !is_push) {
                continue;
            }
            let place = match told.endpoints.is_empty() {
                true => here.cloned(),
                false => {
                    let endpoints = super::brokers::addresses(&told.endpoints);
                    let place = Place { node: told.leader_node, endpoints };
                    // Most have one of a few places.
                    last = last.filter(|last| **last == place).or_else(|| Some(Arc::new(place)));
                    last.clone()
                }
            };
            let zone_reader = match (told.read_node, &told.read_endpoints[..]) {
                (0, _) => None,
                (_, []) => here.cloned(),
                (node, endpoints) => Some(Arc::new(Place { node, endpoints: super::brokers::addresses(endpoints) })),
            };
            // Only who was sent there has heard of it. Others may still wait for a leader.
            is_news |= leader.place != place || leader.zone_reader != zone_reader || leader.is_sent_on;
            *leader = Leader { place, zone_reader, is_sent_on: false };
        }
        known.version = version;
        is_news
    }

    /// The broker there is not the leader, and may have said who is. Gives the brokers that were asked in this attempt.
    pub(super) fn asked(&mut self, partition: PartitionId, way: Way) -> &[Way] {
        let asked = self.searches.entry(partition).or_default();
        asked.push(way);
        asked
    }

    /// Another broker says that the leader is there.
    pub(super) fn sent_on(&mut self, partition: PartitionId, place: Place) {
        if partition.partition < MAX_PARTITIONS {
            let leaders = &mut self.known(partition.topic).leaders;
            let at = partition.partition as usize;
            leaders.resize(leaders.len().max(at + 1), Leader::default());
            (leaders[at].place, leaders[at].is_sent_on) = (Some(Arc::new(place)), true);
        }
    }

    /// Somebody named a place where nobody answers: what is told next counts whatever was said before. Of topics that brokers are not
    /// asked about nothing is told: a leader that was there is asked for at home.
    pub(super) fn doubt(&mut self, is_there: impl Fn(&Place) -> bool) {
        let mut asked = self.most_asked();
        for known in self.topics.values_mut().rev() {
            let is_asked = asked > 0 && !known.name.is_empty();
            asked -= usize::from(is_asked);
            for leader in &mut known.leaders {
                leader.is_sent_on = false;
                if !is_asked && leader.place.as_deref().is_some_and(&is_there) {
                    leader.place = None;
                }
            }
        }
    }

    /// The attempt came to its end: the next one may ask everybody again, and what is told next counts.
    pub(super) fn gave_up(&mut self, partition: PartitionId) {
        self.searches.remove(&partition);
        let known = self.topics.get_mut(&partition.topic);
        if let Some(leader) = known.and_then(|known| known.leaders.get_mut(partition.partition as usize)) {
            leader.is_sent_on = false;
        }
    }

    /// The leader answered.
    pub(super) fn found(&mut self, partition: PartitionId) {
        if !self.searches.is_empty() {
            self.searches.remove(&partition);
        }
    }

    fn known(&mut self, topic: TopicId) -> &mut Known {
        if !self.topics.contains_key(&topic) && self.topics.len() >= MAX_KNOWN_TOPICS {
            self.topics.pop_first();
        }
        self.topics.entry(topic).or_default()
    }
}
