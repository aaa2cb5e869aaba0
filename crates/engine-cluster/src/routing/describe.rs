//! DescribeTopic: a fan-out to the leader of every partition, on other shards and other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::settings;
use lockgate_catalog::view::{ClusterView, TopicView};
use lockgate_engine_base::admission::find_topic;
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::api::{Origin, undescribed};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::GATHERS;
use lockgate_engine_base::runtime::{Env, Leaders, Movable, Outbox};
use lockgate_wire::{Error, ErrorKind, NodeId, OutFrame, PartitionId, proto};

use super::Router;
use crate::cluster::Peers;

/// The descriptions that a shard is collecting.
#[derive(Default)]
pub struct Descriptions {
    gathers: BTreeMap<u64, Gather>,
    last_gather: u64,
    /// Requests to other nodes, by request id: the node, the gather and the partition.
    remote: BTreeMap<u64, (NodeId, u64, PartitionId)>,
    last_request: u64,
}

struct Gather {
    origin: Origin,
    topic: Arc<TopicView>,
    /// The last epoch that this node knows of each partition. It stands in where no leader reports one.
    known_epochs: Vec<u32>,
    partitions: Vec<proto::PartitionDescription>,
}

impl Router {
    /// Starts a gather. Returns its id with each partition that this shard has to describe itself.
    pub fn describe(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        (view, mut peers): (&ClusterView, Option<&mut Peers>),
        origin: Origin,
        name: &str,
    ) -> Result<Vec<(u64, PartitionId)>, Error> {
        let topic = find_topic(view, name)?;
        let gather = self.descriptions.start(origin, topic, &self.leaders)?;
        let mut local = Vec::new();
        for assignment in &topic.partitions {
            let partition = assignment.partition;
            let remote = self.leader(assignment).filter(|leader| *leader != env.node.node);
            match remote.zip(peers.as_deref_mut()) {
                Some((leader, peers)) => self.descriptions.request(outbox, (view, peers), leader, (gather, partition)),
                None if outbox.is_local(partition) => local.push((gather, partition)),
                None => outbox.send_to(Movable::Partition(partition), Message::Describe { gather, partition }),
            }
        }
        Ok(local)
    }
}

impl Descriptions {
    fn start(&mut self, origin: Origin, topic: &Arc<TopicView>, leaders: &Leaders) -> Result<u64, Error> {
        if self.gathers.len() >= GATHERS {
            let message =
                format!("the shard is at its limit of {GATHERS} concurrent topic descriptions; retry shortly");
            return Err(Error::new(ErrorKind::Overloaded, message).with_limit(GATHERS as u64));
        }
        self.last_gather += 1;
        let known_epochs = topic.partitions.iter().map(|one| leaders.term_of(one.partition).0 as u32).collect();
        let gather = Gather { origin, topic: topic.clone(), known_epochs, partitions: Vec::new() };
        self.gathers.insert(self.last_gather, gather);
        Ok(self.last_gather)
    }

    fn request(
        &mut self,
        outbox: &mut Outbox,
        (view, peers): (&ClusterView, &mut Peers),
        leader: NodeId,
        (gather, id): (u64, PartitionId),
    ) {
        self.last_request += 1;
        let request = proto::DescribePartition { topic_id: id.topic.0, partition: id.partition };
        if peers.send(outbox, leader, OutFrame::request(self.last_request, &request)) {
            self.remote.insert(self.last_request, (leader, gather, id));
        } else {
            self.add(outbox, gather, undescribed(view, id, &unreachable(leader)));
        }
    }

    /// Another node has responded.
    pub fn responded(
        &mut self,
        outbox: &mut Outbox,
        view: &ClusterView,
        request_id: u64,
        result: Result<proto::PartitionDescription, Error>,
    ) {
        if let Some((_, gather, id)) = self.remote.remove(&request_id) {
            self.add(outbox, gather, result.unwrap_or_else(|error| undescribed(view, id, &error)));
        }
    }

    /// A node will not respond any more.
    pub fn node_lost(&mut self, outbox: &mut Outbox, view: &ClusterView, node: NodeId) {
        for (_, (_, gather, id)) in
            self.remote.extract_if(.., |_, (requested, ..)| *requested == node).collect::<Vec<_>>()
        {
            self.add(outbox, gather, undescribed(view, id, &unreachable(node)));
        }
    }

    /// Adds one partition's description. The last one completes the request.
    pub fn add(&mut self, outbox: &mut Outbox, id: u64, mut description: proto::PartitionDescription) {
        let Some(gather) = self.gathers.get_mut(&id) else {
            return impossible("a partition was described for no request");
        };
        if description.leader_node == 0
            && let Some(epoch) = gather.known_epochs.get(description.partition as usize)
        {
            description.leader_epoch = *epoch;
        }
        gather.partitions.push(description);
        if gather.partitions.len() == gather.topic.partitions.len()
            && let Some(Gather { origin, topic, mut partitions, .. }) = self.gathers.remove(&id)
        {
            partitions.sort_by_key(|description| description.partition);
            outbox.respond(origin, describe_topic(&topic, partitions));
        }
    }
}

fn unreachable(node: NodeId) -> Error {
    Error::new(ErrorKind::LeaderUnknown, format!("its leader, node {node}, is unreachable from this broker"))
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
        durability: settings::durability_words(&topic.config, topic.min_replicas()),
        may_be_stale: false,
    }
}
