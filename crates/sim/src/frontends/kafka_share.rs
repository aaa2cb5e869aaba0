//! The requests of a share consumer of one topic's first partition.

use bytes::Bytes;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{GroupId, ShareFetchRequest, ShareGroupHeartbeatRequest, fetch_response};

use super::kafka::{self, text};

/// The types of acknowledgements, with the protocol's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ack {
    /// The record is processed.
    Accept = 1,
    /// It should be delivered again.
    Release = 2,
    /// It is dead.
    Reject = 3,
}

/// A member of a share group, with its share session.
#[derive(Clone, Debug)]
pub struct ShareMember {
    group: GroupId,
    id: String,
    topic: MetadataResponseTopic,
    /// That of its next fetch. 0 opens a session, and -1 closes it.
    pub session_epoch: i32,
}

impl ShareMember {
    /// A member that has no session yet.
    pub fn new(group: &str, id: &str, topic: MetadataResponseTopic) -> Self {
        Self { group: GroupId(text(group)), id: id.into(), topic, session_epoch: 0 }
    }

    /// Epoch 0 joins, and -1 leaves.
    pub fn heartbeat(&self, epoch: i32) -> ShareGroupHeartbeatRequest {
        ShareGroupHeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(text(&self.id))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names((epoch == 0).then(|| Vec::from_iter(self.topic.name.clone())))
    }

    /// The session's next fetch, which acknowledges these offsets.
    pub fn fetch(&mut self, max_records: i32, acks: &[(i64, Ack)]) -> ShareFetchRequest {
        let batches = acks.iter().map(|&(offset, ack)| {
            let batch = AcknowledgementBatch::default().with_first_offset(offset).with_last_offset(offset);
            batch.with_acknowledge_types(vec![ack as i8])
        });
        let partition = FetchPartition::default().with_acknowledgement_batches(batches.collect());
        self.session_epoch += 1;
        ShareFetchRequest::default()
            .with_group_id(Some(self.group.clone()))
            .with_member_id(Some(text(&self.id)))
            .with_share_session_epoch(self.session_epoch - 1)
            .with_max_wait_ms(500)
            .with_max_bytes(64 << 10)
            .with_max_records(max_records)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(self.topic.topic_id).with_partitions(vec![partition]),
            ])
    }
}

/// The offset, delivery count and value of each acquired record.
pub fn acquired(partition: &PartitionData) -> Vec<(i64, i16, Bytes)> {
    let records = kafka::records(&fetch_response::PartitionData::default().with_records(partition.records.clone()));
    let runs = partition.acquired_records.iter();
    let counts =
        Vec::from_iter(runs.flat_map(|run| (run.first_offset..=run.last_offset).map(|at| (at, run.delivery_count))));
    assert!(counts.iter().map(|one| one.0).eq(records.iter().map(|one| one.0)), "exactly the records are acquired");
    counts.into_iter().zip(records).map(|((offset, count), (_, value))| (offset, count, value)).collect()
}
