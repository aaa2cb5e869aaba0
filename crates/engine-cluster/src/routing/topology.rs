//! Topologies for clients: responses, and the updates that are pushed when routes change.

use std::sync::Arc;

use lockgate_catalog::settings::{MinAck, MultiPartition};
use lockgate_catalog::view::{Assignment, ClusterView, Growth, TopicView};
use lockgate_engine_base::admission::{check_open, find_topic};
use lockgate_engine_base::api::{Push, SessionKey};
use lockgate_engine_base::config::limits::TOPOLOGY_PUSH_BYTES;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_session::session::{BROKER_LIST, Listener, Session, Sessions};
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, NodeId, TopicId, proto};
use prost::Message as _;

use super::followers::{has_follower_reads, reader_among};
use super::{Router, addresses};

impl Router {
    /// The response to Topology. A native session follows these topics from now on. Frontends route through this shard,
    /// and have no use for updates.
    pub fn topology(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        view: &ClusterView,
        session: &mut Session,
        names: &[String],
    ) -> Result<proto::TopologyOk, Error> {
        let max = env.node.limits.listing_bytes();
        let follows = !session.is_typed;
        session.interests.reserve(names.len(), view);
        session.interests.follows_brokers = follows;
        self.has_zoned_clients |= session.client.zone.is_some();
        let mut topics = Vec::with_capacity(names.len());
        let mut bytes = 0;
        for name in names {
            let permitted = TopicName::parse(name).and_then(|name| match name.as_str() {
                // It only locates the coordinators.
                GROUPS_TOPIC => Ok(()),
                _ => session.identity.check_visible(view, &name),
            });
            let topic = match permitted.and_then(|()| check_open(view, find_topic(view, name)?)) {
                Ok(topic) => {
                    if follows && env.node.peers.is_some() {
                        session.interests.follow(topic.id);
                    }
                    self.topic_topology(env, session, topic)
                }
                Err(error) => {
                    outbox.metrics.requests.access_forbidden += u64::from(error.kind == ErrorKind::Forbidden);
                    proto::TopicTopology { name: name.into(), error: Some(error.to_proto()), ..Default::default() }
                }
            };
            bytes += topic.encoded_len();
            if bytes > max {
                let count = names.len();
                let message =
                    format!("the partitions of {count} topics exceed {max} bytes; request fewer topics at once");
                return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(max as u64));
            }
            topics.push(topic);
        }
        Ok(proto::TopologyOk { version: view.version, brokers: self.brokers(view, &session.listener), topics })
    }

    /// This broker, and every other that has an address for the listener's clients.
    fn brokers(&self, view: &ClusterView, listener: &Listener) -> Vec<proto::Broker> {
        let own = self.node.node;
        let here = proto::Broker { node_id: own.0, endpoints: listener.endpoints.to_vec() };
        let others = view.nodes.iter().filter(|(node, known)| {
            **node != own
                && self.forbidden_region(view, **node).is_none()
                && !(known.is_private && self.is_forced(view))
        });
        let others = others.map(|(node, _)| proto::Broker {
            node_id: node.0,
            endpoints: addresses(view, *node, &listener.name).to_vec(),
        });
        std::iter::once(here).chain(others.filter(|broker| !broker.endpoints.is_empty())).collect()
    }

    /// The public brokers of a zone that a listener's clients can address without reaching another zone.
    fn brokers_in(&self, view: &ClusterView, zone: &str, listener: &str) -> Vec<NodeId> {
        let elsewhere = view.nodes.iter().filter(|(_, known)| known.zone != zone);
        let foreign: Vec<&String> = elsewhere.flat_map(|(node, _)| addresses(view, *node, listener)).collect();
        let is_addressable = |node: NodeId| {
            let own = addresses(view, node, listener);
            !own.is_empty() && own.iter().all(|address| !foreign.contains(&address))
        };
        let is_there = |node: &NodeId| view.nodes.get(node).is_some_and(|known| known.zone == zone);
        let gateways = self.gateways.iter().copied().filter(is_there);
        gateways.filter(|node| is_addressable(*node) && self.forbidden_region(view, *node).is_none()).collect()
    }

    /// A topic with the partitions that accept publishes.
    fn topic_topology(&self, env: &Env, session: &Session, topic: &TopicView) -> proto::TopicTopology {
        let view = &*env.view;
        let listener = &session.listener;
        let zone = session.client.zone.as_deref().filter(|_| has_follower_reads(env, topic));
        let in_zone = zone.map(|zone| self.brokers_in(view, zone, &listener.name)).unwrap_or_default();
        let partition = |assignment: &Arc<Assignment>| {
            let id = assignment.partition;
            let leader = self.routed_leader(assignment);
            let endpoints = leader.map(|leader| self.client_address(view, id, leader, &listener.name));
            let reader = leader.and_then(|leader| reader_among(view, assignment, leader, &in_zone));
            let foreign_reader = reader.filter(|node| *node != self.node.node);
            proto::PartitionTopology {
                read_node: reader.map_or(0, |node| node.0),
                read_endpoints: foreign_reader
                    .map(|node| addresses(view, node, &listener.name).to_vec())
                    .unwrap_or_default(),
                partition: id.partition,
                leader_node: leader.map_or(0, |leader| leader.0),
                leader_epoch: self.leaders.term_of(id).0 as u32,
                generation: assignment.generation.0,
                endpoints: endpoints.unwrap_or_default().to_vec(),
            }
        };
        let growth = |growth: &Growth| proto::Growth {
            version: growth.version,
            fences: growth.fences.iter().map(|fence| fence.0).collect(),
        };
        proto::TopicTopology {
            name: topic.name.clone(),
            error: None,
            topic_id: topic.id.0,
            kind: topic.kind as i32,
            partitioning_version: topic.partitioning_version,
            max_batch_bytes: u32::try_from(topic.config.max_batch_bytes).unwrap_or(u32::MAX),
            partitions: topic.open_partitions().iter().map(partition).collect(),
            growths: topic.growths.iter().filter(|growth| !growth.fences.is_empty()).map(growth).collect(),
            max_batch_records: topic.max_batch_records(),
            hash_tags: topic.config.hash_tags,
            splits_transactions: topic.config.multi_partition == MultiPartition::Split,
            requires_ack: topic.config.min_ack != MinAck::None,
        }
    }

    /// Pushes changed topics to their followers. Losing a node changes thousands of leaders, each at another moment,
    /// so a round sends a bounded amount, and a session that has to wait gets one update for all changes.
    #[inline]
    pub fn push_updates(&mut self, env: &Env, view: &ClusterView, sessions: &mut Sessions) {
        if !self.changed.is_empty() {
            self.updates.invalidate(sessions, &std::mem::take(&mut self.changed));
        }
        let max = env.node.limits.listing_bytes();
        let mut sent = 0;
        while sent < TOPOLOGY_PUSH_BYTES
            && let Some((key, topics)) = self.updates.pop(sessions)
            && let Some(session) = sessions.get(key)
        {
            // It may have lost the permission since it requested them.
            let is_visible = |topic: &&Arc<TopicView>| topic.is_system() || session.identity.may_view(topic);
            let mut frames = Vec::<Vec<_>>::new();
            let mut bytes = 0;
            for topic in topics.iter().filter_map(|topic| view.topic(*topic)).filter(is_visible) {
                let topic = self.topic_topology(env, session, topic);
                let size = topic.encoded_len();
                sent += size;
                match frames.last_mut().filter(|_| bytes + size <= max) {
                    Some(frame) => {
                        frame.push(topic);
                        bytes += size;
                    }
                    None => {
                        frames.push(vec![topic]);
                        bytes = size;
                    }
                }
            }
            let brokers = self.brokers(view, &session.listener);
            if frames.is_empty() && topics.contains(&BROKER_LIST) {
                sent += brokers.iter().map(|broker| broker.encoded_len()).sum::<usize>();
                frames.push(Vec::new());
            }
            for topics in frames {
                let update = proto::TopologyUpdate { version: view.version, brokers: brokers.clone(), topics };
                sessions.push(key, Push::TopologyUpdate(update));
            }
        }
    }

    /// Sends a client a topic's partitions, once per partitioning version. A gateway does this for its own clients.
    pub fn push_partitions(&self, env: &Env, sessions: &mut Sessions, key: SessionKey, topic: TopicId) {
        let Some((topic, session)) = env.view.topic(topic).zip(sessions.get_mut(key)) else { return };
        if !key.is_forwarded() && session.interests.learn_partitioning(topic.id, topic.partitioning_version) {
            let topic = Some(self.topic_topology(env, session, topic));
            sessions.push(key, Push::PartitionsAdded(Box::new(proto::PartitionsAdded { topic })));
        }
    }

    /// Tells the subscribers of every topic that has more partitions than it had `before`.
    pub fn push_expansions(&self, env: &Env, before: &ClusterView, sessions: &mut Sessions) {
        let is_expanded = |topic: &&Arc<TopicView>| {
            before.topic(topic.id).is_some_and(|old| old.partitioning_version < topic.partitioning_version)
        };
        for topic in env.view.changed_topics(before).filter(is_expanded) {
            let readers = sessions.iter_mut().filter(|(_, session)| session.subscriptions.reads(topic.id));
            for key in readers.map(|(key, _)| key).collect::<Vec<_>>() {
                self.push_partitions(env, sessions, key, topic.id);
            }
        }
    }
}
