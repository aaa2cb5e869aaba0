//! The client side of Kafka's protocol: framing, and the requests of a Java client with default settings.
//!
//! The `kafka-protocol` crate encodes and decodes, so the frontend's own decoder meets an independent implementation.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use lockgate_wire::batch;

/// `request.timeout.ms`.
pub const REQUEST_TIMEOUT_MS: i32 = 30_000;
/// `session.timeout.ms`.
pub const SESSION_TIMEOUT_MS: i32 = 45_000;
/// `max.poll.interval.ms`, which is also the rebalance timeout.
pub const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// `fetch.max.wait.ms`.
pub const FETCH_WAIT_MS: i32 = 500;

/// Offsets by partition.
pub type Offsets = BTreeMap<i32, i64>;

/// A string of the protocol.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// The versions of a request that the frontend advertises and the encoder knows.
pub fn versions<R: Request>() -> std::ops::RangeInclusive<i16> {
    let (_, min, max) = lockgate_kafka::versions().into_iter().find(|api| api.0 == R::KEY).expect("a supported API");
    min.max(R::VERSIONS.min)..=max.min(R::VERSIONS.max)
}

/// Encodes a request with its length and header.
pub fn encode<R: Request>(request: &R, version: i16, correlation_id: i32) -> Bytes {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(text("sim")));
    let mut body = BytesMut::new();
    header.encode(&mut body, R::header_version(version)).expect("a valid header");
    request.encode(&mut body, version).expect("a valid request");
    [&(body.len() as u32).to_be_bytes()[..], &body].concat().into()
}

/// Takes the first response from the buffer, if it is complete. Panics if it is malformed or out of order.
pub fn decode<R: Request>(buffer: &mut BytesMut, version: i16, correlation_id: i32) -> Option<R::Response> {
    let mut bytes = lockgate_kafka::framing::next_request(buffer, u32::MAX).expect("a valid length")?;
    let header = ResponseHeader::decode(&mut bytes, R::Response::header_version(version)).expect("a valid header");
    assert_eq!(header.correlation_id, correlation_id, "Kafka responses are out of order");
    let response = R::Response::decode(&mut bytes, version).expect("a valid response");
    assert!(bytes.is_empty(), "{} bytes follow the response of API {} version {version}", bytes.len(), R::KEY);
    Some(response)
}

/// Creates a topic with the default replication factor.
pub fn create_topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> CreateTopicsRequest {
    let config = |(name, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(text(name).into())
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(configs.iter().map(config).collect());
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS)
}

/// Describes one topic.
pub fn metadata(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().with_name(Some(text(topic).into()));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

/// Writes one batch to each of these partitions, with `acks=all`.
pub fn produce(topic: &MetadataResponseTopic, batches: impl IntoIterator<Item = (i32, Bytes)>) -> ProduceRequest {
    let partition = |(index, batch)| PartitionProduceData::default().with_index(index).with_records(Some(batch));
    let data = TopicProduceData::default()
        .with_name(topic.name.clone().unwrap_or_default())
        .with_topic_id(topic.topic_id)
        .with_partition_data(batches.into_iter().map(partition).collect());
    ProduceRequest::default().with_acks(-1).with_timeout_ms(REQUEST_TIMEOUT_MS).with_topic_data(vec![data])
}

/// Reads from these offsets.
pub fn fetch(topic: &MetadataResponseTopic, offsets: impl IntoIterator<Item = (i32, i64)>) -> FetchRequest {
    let partition = |(index, offset)| {
        FetchPartition::default().with_partition(index).with_fetch_offset(offset).with_partition_max_bytes(1 << 20)
    };
    let topic = FetchTopic::default()
        .with_topic(topic.name.clone().unwrap_or_default())
        .with_topic_id(topic.topic_id)
        .with_partitions(offsets.into_iter().map(partition).collect());
    let request = FetchRequest::default().with_max_wait_ms(FETCH_WAIT_MS).with_min_bytes(1).with_max_bytes(50 << 20);
    request.with_topics(vec![topic])
}

/// A client's fetch session with one broker, for one topic. After a failed request, start a new one.
#[derive(Default, Debug)]
pub struct FetchSession {
    id: i32,
    epoch: i32,
    offsets: Offsets,
}

impl FetchSession {
    /// Reads from these offsets, and names only those that have changed.
    pub fn request(&mut self, topic: &MetadataResponseTopic, offsets: &Offsets) -> FetchRequest {
        let before = std::mem::replace(&mut self.offsets, offsets.clone());
        let changed = offsets.clone().into_iter().filter(|(index, offset)| before.get(index) != Some(offset));
        let forgotten = ForgottenTopic::default()
            .with_topic(topic.name.clone().unwrap_or_default())
            .with_topic_id(topic.topic_id)
            .with_partitions(before.keys().copied().filter(|index| !offsets.contains_key(index)).collect());
        let request = fetch(topic, changed).with_forgotten_topics_data(vec![forgotten]);
        request.with_session_id(self.id).with_session_epoch(self.epoch)
    }

    /// The broker has responded without an error.
    pub fn advance(&mut self, response: &FetchResponse) {
        assert_ne!(response.session_id, 0, "the broker has declined a fetch session");
        (self.id, self.epoch) = (response.session_id, self.epoch + 1);
    }
}

/// The offsets and values of a fetched partition's records.
pub fn records(partition: &fetch_response::PartitionData) -> Vec<(i64, Bytes)> {
    let batches = batch::split(partition.records.clone().unwrap_or_default());
    let records =
        batches.flat_map(|one| batch::decode(one.expect("a whole batch"), 1 << 26).expect("a valid batch").records);
    records.map(|(offset, record)| (offset.0 as i64, record.value.unwrap_or_default())).collect()
}

/// A member of a classic consumer group that subscribes to one topic.
#[derive(Clone, Debug)]
pub struct Member {
    group: GroupId,
    topic: TopicName,
    /// Empty until the coordinator has issued one.
    pub id: StrBytes,
    /// -1 outside a generation.
    pub generation: i32,
}

impl Member {
    /// A member that has not joined yet.
    pub fn new(group: &str, topic: &str) -> Self {
        Self { group: text(group).into(), topic: text(topic).into(), id: StrBytes::new(), generation: -1 }
    }

    /// Locates its coordinator.
    pub fn find_coordinator(&self) -> FindCoordinatorRequest {
        FindCoordinatorRequest::default().with_coordinator_keys(vec![self.group.0.clone()])
    }

    /// Joins the next generation.
    pub fn join(&self) -> JoinGroupRequest {
        let subscription = ConsumerProtocolSubscription::default().with_topics(vec![self.topic.0.clone()]);
        let protocol = JoinGroupRequestProtocol::default().with_name(text("roundrobin"));
        JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol.with_metadata(embed(&subscription))])
    }

    /// Requests its assignment. The group's leader, which alone learns the members, assigns the partitions in turn.
    pub fn sync(&self, joined: &JoinGroupResponse, partitions: i32) -> SyncGroupRequest {
        let assignments = (0..).zip(&joined.members).map(|(first, member)| {
            let assigned = consumer_protocol_assignment::TopicPartition::default()
                .with_topic(self.topic.clone())
                .with_partitions((first..partitions).step_by(joined.members.len()).collect());
            let assignment = embed(&ConsumerProtocolAssignment::default().with_assigned_partitions(vec![assigned]));
            SyncGroupRequestAssignment::default().with_member_id(member.member_id.clone()).with_assignment(assignment)
        });
        SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assignments.collect())
    }

    /// Keeps its session alive.
    pub fn heartbeat(&self) -> HeartbeatRequest {
        let request = HeartbeatRequest::default().with_group_id(self.group.clone());
        request.with_member_id(self.id.clone()).with_generation_id(self.generation)
    }

    /// Commits these offsets.
    pub fn commit(&self, offsets: &Offsets) -> OffsetCommitRequest {
        let partitions = offsets.iter().map(|(index, offset)| {
            OffsetCommitRequestPartition::default().with_partition_index(*index).with_committed_offset(*offset)
        });
        let topic = OffsetCommitRequestTopic::default().with_name(self.topic.clone());
        OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(vec![topic.with_partitions(partitions.collect())])
    }

    /// Reads the group's offsets of these partitions.
    pub fn fetch_offsets(&self, partitions: Vec<i32>) -> OffsetFetchRequest {
        let topic =
            OffsetFetchRequestTopics::default().with_name(self.topic.clone()).with_partition_indexes(partitions);
        let group = OffsetFetchRequestGroup::default().with_group_id(self.group.clone()).with_topics(Some(vec![topic]));
        OffsetFetchRequest::default().with_groups(vec![group])
    }

    /// Leaves the group.
    pub fn leave(&self) -> LeaveGroupRequest {
        let member = leave_group_request::MemberIdentity::default().with_member_id(self.id.clone());
        LeaveGroupRequest::default().with_group_id(self.group.clone()).with_members(vec![member])
    }
}

/// Encodes a message of the consumer protocol, which starts with its version.
fn embed(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0).expect("a valid message");
    bytes.freeze()
}

/// The partitions that a successful response assigns.
pub fn assigned(response: &SyncGroupResponse) -> Vec<i32> {
    let assignment = ConsumerProtocolAssignment::decode(&mut response.assignment.slice(2..), 0);
    assignment.expect("a valid assignment").assigned_partitions.into_iter().flat_map(|one| one.partitions).collect()
}
