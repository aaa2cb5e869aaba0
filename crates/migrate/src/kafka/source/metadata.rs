//! The source's brokers and topics, with their configurations.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::{DescribeConfigsRequest, MetadataRequest, MetadataResponse, TopicName};
use lockgate_client::HostPort;
use uuid::Uuid;

use super::Source;
use super::log::Log;
use crate::fault::{Fault, Kind, Result};
use crate::kafka::Selection;
use crate::kafka::codes::check_code;

const TOPIC_RESOURCE: i8 = 2;
const TOPICS_PER_REQUEST: usize = 200;

pub(crate) type Config = DescribeConfigsResourceResult;

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    pub(crate) brokers: Vec<HostPort>,
    /// Some groups have no coordinator, so no broker lists them.
    pub(crate) lacks_coordinators: bool,
    /// Of `__consumer_offsets`, or 0 if the source does not list it.
    pub(crate) offset_partitions: usize,
    /// The selected ones.
    pub(crate) topics: BTreeMap<String, SourceTopic>,
}

pub(crate) struct SourceTopic {
    pub(crate) id: Uuid,
    /// The value of the setting `mirror`: the id as Kafka prints it, or the cluster's id before Kafka 2.8.
    pub(crate) identity: String,
    pub(crate) logs: Vec<Log>,
    pub(crate) configs: Result<Vec<Config>>,
}

pub(crate) async fn survey(source: &Source, selection: &Selection) -> Result<Cluster> {
    let response = request(source).await?;
    let brokers = response.brokers.iter();
    let brokers: BTreeMap<_, _> =
        brokers.map(|one| (one.node_id, HostPort { host: one.host.to_string(), port: one.port as u16 })).collect();
    if brokers.is_empty() {
        return Err(Fault::transient("the source lists no brokers"));
    }
    let id = response.cluster_id.as_deref().unwrap_or_default().to_owned();
    let mut cluster = Cluster { id, brokers: brokers.values().cloned().collect(), ..Cluster::default() };
    let mut contacts = vec![source.contact()];
    for other in source.config.bootstrap.iter().chain(&cluster.brokers) {
        contacts.extend((!contacts.contains(other)).then(|| other.clone()));
    }
    source.contacts.replace(contacts);

    for mut topic in response.topics {
        let (name, id) = (topic.name.unwrap_or_default(), topic.topic_id);
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let logs = Vec::from_iter(topic.partitions.iter().map(|partition| Log {
            topic: TopicName(name.to_string().into()),
            topic_id: id,
            partition: partition.partition_index,
            leader: brokers.get(&partition.leader_id).cloned(),
            leader_epoch: partition.leader_epoch,
        }));
        if name.as_str() == "__consumer_offsets" {
            cluster.lacks_coordinators = logs.iter().any(|log| log.leader.is_none());
            cluster.offset_partitions = logs.len();
        }
        if topic.is_internal || !selection.includes(&name) {
            continue;
        }
        let identity = match id.is_nil() {
            true => format!("cluster:{}", cluster.id),
            false => URL_SAFE_NO_PAD.encode(id.as_bytes()),
        };
        let configs = check_code(topic.error_code, "describe the topic").map(|()| Vec::new());
        cluster.topics.insert(name.to_string(), SourceTopic { id, identity, logs, configs });
    }
    read_configs(source, &mut cluster.topics).await?;
    Ok(cluster)
}

pub(super) async fn request(source: &Source) -> Result<MetadataResponse> {
    let all = |_| MetadataRequest::default().with_topics(None).with_allow_auto_topic_creation(false);
    let mut untried = source.contacts.borrow().len();
    loop {
        untried -= 1;
        match source.call(&source.contact(), 4..=12, all).await {
            Err(fault) if fault.kind == Kind::Transient && untried > 0 => source.contacts.borrow_mut().rotate_left(1),
            // The order is restored, so that a lasting outage keeps its message.
            result => return result.inspect_err(|_| source.contacts.borrow_mut().rotate_left(1)),
        }
    }
}

async fn read_configs(source: &Source, topics: &mut BTreeMap<String, SourceTopic>) -> Result<()> {
    let mut topics = Vec::from_iter(topics.iter_mut().filter(|(_, topic)| topic.configs.is_ok()));
    let resource = DescribeConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_configuration_keys(None);
    for some in topics.chunks_mut(TOPICS_PER_REQUEST) {
        let resources = some.iter().map(|(name, _)| resource.clone().with_resource_name((*name).clone().into()));
        let request = DescribeConfigsRequest::default().with_resources(resources.collect());
        let results = source.call(&source.contact(), 1..=4, |_| request).await?.results;
        let mut results: BTreeMap<_, _> = results.into_iter().map(|one| (one.resource_name.to_string(), one)).collect();
        for (name, topic) in some {
            let result =
                results.remove(*name).ok_or_else(|| Fault::transient("the source omitted the topic's configuration"));
            topic.configs =
                result.and_then(|one| check_code(one.error_code, "describe the configuration").map(|()| one.configs));
        }
    }
    Ok(())
}
