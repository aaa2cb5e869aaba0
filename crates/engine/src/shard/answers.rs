//! Questions that are answered from the view: where a topic's partitions are, what there is, and what a topic looks like, for
//! which its partitions are asked too.

use std::sync::Arc;

use lockgate_catalog::access::{Action, PrincipalKind};
use lockgate_catalog::settings;
use lockgate_catalog::view::{Assignment, Growth, TopicView};
use lockgate_wire::name::TopicName;
use lockgate_wire::{ConnectionId, Error, ErrorKind, NodeId, OutFrame, PartitionId, TopicId, proto};
use prost::Message as _;

use super::Shard;
use crate::leaders::IF_NOBODY_LEADS;
use crate::limits::{GATHERS, LEADERS_TOLD_BYTES};
use crate::mesh::{Message, Origin};
use crate::route::shard_of;

/// A topic's description while its partitions answer.
pub(super) struct Gather {
    origin: Origin,
    topic: Arc<TopicView>,
    partitions: Vec<proto::PartitionDescription>,
}

impl Shard {
    pub(super) fn topology(&mut self, connection: ConnectionId, names: &[String]) -> Result<proto::TopologyOk, Error> {
        let brokers = self.brokers(connection);
        let max = self.core.node.limits.listing_bytes();
        self.sessions.make_room_to_follow(connection, names.len(), &self.view);
        let (mut topics, mut bytes) = (Vec::with_capacity(names.len()), 0);
        for name in names {
            let topic = self.topic_topology(connection, name);
            bytes += topic.encoded_len();
            if bytes > max {
                let message = format!(
                    "the partitions of {} topics take more than {max} bytes; ask for fewer at once",
                    names.len()
                );
                return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(max as u64));
            }
            topics.push(topic);
        }
        Ok(proto::TopologyOk { version: self.view.version, brokers, topics })
    }

    fn topic_topology(&mut self, connection: ConnectionId, name: &str) -> proto::TopicTopology {
        let speaker = self.sessions.get_mut(connection).map(|connection| &connection.speaker);
        let allowed = TopicName::parse(name)
            .and_then(|name| speaker.map_or(Ok(()), |speaker| speaker.check_name(&name, Action::View)));
        self.core.metrics.access_forbidden +=
            u64::from(matches!(&allowed, Err(error) if error.kind == ErrorKind::Forbidden));
        let topic = match allowed.and_then(|()| self.find(name)) {
            Ok(topic) => topic,
            Err(error) => {
                return proto::TopicTopology { name: name.into(), error: Some(error.to_proto()), ..Default::default() };
            }
        };
        let topic = topic.clone();
        if self.peers.is_some() {
            self.sessions.follows(connection, topic.id);
        }
        self.topology_of(connection, &topic)
    }

    /// Every broker, and where the clients of this connection's listener reach it.
    fn brokers(&mut self, connection: ConnectionId) -> Vec<proto::Broker> {
        let own = self.core.node.node;
        let here = proto::Broker { node_id: own.0, endpoints: self.sessions.endpoints(connection) };
        let others: Vec<NodeId> = self.view.nodes.keys().copied().filter(|node| *node != own).collect();
        let others = others.into_iter().map(|node| (node, self.endpoints_of(connection, node)));
        // Whoever has no address for these clients is none of their brokers.
        let others = others.filter(|(_, endpoints)| !endpoints.is_empty());
        let others = others.map(|(node, endpoints)| proto::Broker { node_id: node.0, endpoints });
        std::iter::once(here).chain(others).collect()
    }

    /// A topic as clients go by it: with the partitions that take publishes.
    pub(super) fn topology_of(&mut self, connection: ConnectionId, topic: &TopicView) -> proto::TopicTopology {
        let partition = |assignment: &Arc<Assignment>| {
            let leader = match assignment.replicas[..] {
                [sole] => Some(sole.node),
                _ => self.leaders.of(assignment.partition),
            };
            let elsewhere = leader.filter(|leader| *leader != self.core.node.node);
            proto::PartitionTopology {
                partition: assignment.partition.partition,
                leader_node: leader.map_or(0, |leader| leader.0),
                generation: assignment.generation.0,
                endpoints: elsewhere.map_or(Vec::new(), |leader| self.endpoints_of(connection, leader)),
            }
        };
        let partitions = topic.open_partitions().iter().map(partition).collect();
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
            partitions,
            growths: topic.growths.iter().filter(|growth| !growth.fences.is_empty()).map(growth).collect(),
        }
    }

    /// Tells clients of topics of which a partition has another leader: who follows many in parts that each fit a frame. When a node is
    /// lost, thousands of partitions have one, each at another moment, and all clients may follow them. So each round tells some of them, and
    /// who has to wait for that is told once of all that came meanwhile.
    pub(super) fn tell_of_new_leaders(&mut self) {
        let topics = std::mem::take(&mut self.new_leaders);
        if !topics.is_empty() {
            self.sessions.note_new_leaders(&topics);
        }
        let (max, mut told) = (self.core.node.limits.listing_bytes(), 0);
        while told < LEADERS_TOLD_BYTES
            && let Some((connection, topics)) = self.sessions.next_untold()
        {
            let Some(speaker) = self.sessions.get_mut(connection).map(|connection| &connection.speaker) else {
                continue;
            };
            // It may have lost the permissions with which it asked for them.
            let is_seen = |topic: &&Arc<TopicView>| speaker.rights_by_name(&topic.name).allow(Action::View);
            let topics = topics.iter().filter_map(|topic| self.view.topic(*topic)).filter(is_seen);
            let topics: Vec<_> = topics.cloned().collect();
            if topics.is_empty() {
                continue;
            }
            let (mut part, mut bytes) = (Vec::new(), 0);
            for topic in topics {
                let topic = self.topology_of(connection, &topic);
                let size = topic.encoded_len();
                told += size;
                if bytes > 0 && bytes + size > max {
                    self.send_topology(connection, std::mem::take(&mut part));
                    bytes = 0;
                }
                bytes += size;
                part.push(topic);
            }
            self.send_topology(connection, part);
        }
    }

    fn send_topology(&mut self, connection: ConnectionId, topics: Vec<proto::TopicTopology>) {
        let brokers = self.brokers(connection);
        let update = proto::TopologyUpdate { version: self.view.version, brokers, topics };
        self.sessions.send(&mut self.core, connection, OutFrame::push(&update));
    }

    /// Sends a client a topic's partitions, if it was not sent this version of them.
    pub(super) fn tell_of_partitions(&mut self, connection: ConnectionId, topic: TopicId) {
        let Some(topic) = self.view.topic(topic).cloned() else { return };
        if self.sessions.is_news(connection, topic.id, topic.partitioning_version) {
            let push = OutFrame::push(&proto::PartitionsAdded { topic: Some(self.topology_of(connection, &topic)) });
            self.sessions.send(&mut self.core, connection, push);
        }
    }

    fn find(&self, name: &str) -> Result<&Arc<TopicView>, Error> {
        let name = TopicName::parse(name)?.to_string();
        self.view.topic_by_name(&name).ok_or_else(|| {
            Error::new(
                ErrorKind::TopicNotFound,
                format!("there is no topic {name}; create it with: lockgate topic create {name}"),
            )
        })
    }

    /// Only those with which the speaker may do something.
    pub(super) fn list_topics(&mut self, connection: ConnectionId, after: &str, limit: usize) -> proto::ListTopicsOk {
        let Some(speaker) = self.sessions.get_mut(connection).map(|connection| &connection.speaker) else {
            return proto::ListTopicsOk::default();
        };
        let is_seen = |topic: &&Arc<TopicView>| speaker.rights_by_name(&topic.name).allow(Action::View);
        let mut topics = self.view.topics_after(after).filter(is_seen);
        let page = topics.by_ref().take(limit).map(|topic| proto::TopicSummary {
            name: topic.name.clone(),
            topic_id: topic.id.0,
            kind: topic.kind as i32,
            partitions: topic.partitions.len() as u32,
            replication_factor: topic.replication_factor,
        });
        let page = page.collect();
        proto::ListTopicsOk { topics: page, more: topics.next().is_some() }
    }

    /// A page ends early when their grants fill it.
    pub(super) fn list_principals(&self, kind: PrincipalKind, after: &str, limit: usize) -> proto::ListPrincipalsOk {
        let max = self.core.node.limits.listing_bytes();
        let (mut page, mut bytes) = (proto::ListPrincipalsOk::default(), 0);
        for principal in self.view.access.after(kind, after) {
            let item = proto::Principal {
                name: principal.name.clone(),
                created_ms: principal.created.0,
                grants: principal.grants.iter().map(ToString::to_string).collect(),
            };
            bytes += item.encoded_len();
            if page.principals.len() == limit || bytes > max {
                page.more = true;
                break;
            }
            page.principals.push(item);
        }
        page
    }

    pub(super) fn describe(&mut self, origin: Origin, name: &str) -> Result<(), Error> {
        let topic = self.find(name)?.clone();
        if self.gathers.len() >= GATHERS {
            let message =
                format!("the shard describes {GATHERS} topics at the moment, the most it may; try again soon");
            return Err(Error::new(ErrorKind::Overloaded, message).with_limit(GATHERS as u64));
        }
        let gather = self.next_gather;
        self.next_gather += 1;
        self.gathers.insert(gather, Gather { origin, topic: topic.clone(), partitions: Vec::new() });
        for assignment in &topic.partitions {
            let partition = assignment.partition;
            if self.describe_elsewhere(gather, partition) {
                continue;
            }
            let shard = shard_of(partition, self.core.node.shards);
            if shard == self.core.shard {
                let description = self.describe_partition(partition);
                self.described(gather, description);
            } else {
                self.send_mesh(shard, Message::Describe { gather, partition });
            }
        }
        Ok(())
    }

    /// Asks the node that leads a partition, if another one does.
    fn describe_elsewhere(&mut self, gather: u64, id: PartitionId) -> bool {
        let own = self.core.node.node;
        let Some(assignment) = self.view.assignment(id).filter(|_| self.peers.is_some()) else { return false };
        let leader = match assignment.replicas[..] {
            [sole] => Some(sole.node),
            _ => self.leaders.of(id),
        };
        let (Some(leader), Some(peers)) = (leader.filter(|leader| *leader != own), &mut self.peers) else {
            return false;
        };
        self.last_question += 1;
        let question = proto::DescribePartition { topic_id: id.topic.0, partition: id.partition };
        let is_asked = peers.tell(&mut self.core, leader, OutFrame::request(self.last_question, &question));
        if is_asked {
            self.questions.insert(self.last_question, (leader, gather, id));
        } else {
            let description = self.not_described(id, unreachable(leader));
            self.described(gather, description);
        }
        true
    }

    /// The node that leads a partition has described it.
    pub(super) fn described_elsewhere(&mut self, question: u64, answer: Result<proto::PartitionDescription, Error>) {
        let Some((_, gather, id)) = self.questions.remove(&question) else { return };
        let description = answer.unwrap_or_else(|error| self.not_described(id, error));
        self.described(gather, description);
    }

    /// A node that was asked will not answer any more.
    pub(super) fn describing_ends(&mut self, node: NodeId) {
        let lost: Vec<_> = self.questions.extract_if(.., |_, (asked, ..)| *asked == node).collect();
        for (_, (_, gather, id)) in lost {
            let description = self.not_described(id, unreachable(node));
            self.described(gather, description);
        }
    }

    pub(super) fn describe_partition(&self, id: PartitionId) -> proto::PartitionDescription {
        let own = self.core.node.node;
        match self.partitions.get(&id) {
            Some(partition) => partition.describe(&self.core),
            None if self.view.assignment(id).is_some_and(|assignment| assignment.replica_on(own).is_none()) => {
                let message = format!("partition {id} has no leader that this broker knows; {IF_NOBODY_LEADS}");
                self.not_described(id, Error::new(ErrorKind::LeaderUnknown, message))
            }
            None => self.not_described(id, Error::new(ErrorKind::Recovering, format!("partition {id} is not open"))),
        }
    }

    /// Of a partition that nobody describes it is said where its replicas are: there somebody has to look.
    fn not_described(&self, id: PartitionId, error: Error) -> proto::PartitionDescription {
        let placed = self.view.assignment(id).into_iter().flat_map(|assignment| &assignment.replicas);
        proto::PartitionDescription {
            partition: id.partition,
            replica_nodes: placed.map(|placed| placed.node.0).collect(),
            error: Some(error.to_proto()),
            ..Default::default()
        }
    }

    pub(super) fn described(&mut self, id: u64, description: proto::PartitionDescription) {
        let Some(gather) = self.gathers.get_mut(&id) else { return };
        gather.partitions.push(description);
        if gather.partitions.len() < gather.topic.partitions.len() {
            return;
        }
        let Some(Gather { origin, topic, mut partitions }) = self.gathers.remove(&id) else { return };
        partitions.sort_by_key(|description| description.partition);
        let body = describe_topic(&topic, partitions);
        self.sessions.respond(&mut self.core, origin, &body);
    }
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::LeaderUnknown, format!("node {node}, which leads it, cannot be reached from here"))
}

fn describe_topic(topic: &TopicView, partitions: Vec<proto::PartitionDescription>) -> proto::DescribeTopicOk {
    let setting = |setting: settings::SettingView| proto::Setting {
        name: setting.name.into(),
        value: setting.value,
        origin: setting.origin as i32,
        bounds: setting.bounds,
        description: setting.description.into(),
    };
    proto::DescribeTopicOk {
        name: topic.name.clone(),
        topic_id: topic.id.0,
        kind: topic.kind as i32,
        version: topic.version,
        partitioning_version: topic.partitioning_version,
        replication_factor: topic.replication_factor,
        created_ms: topic.created.0,
        settings: settings::describe(topic.kind, &topic.config).into_iter().map(setting).collect(),
        partitions,
        durability: settings::durability_words(&topic.config, topic.replication_factor),
    }
}
