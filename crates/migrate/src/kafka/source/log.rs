//! Reads the offsets and batches of the source's partitions.

use std::collections::BTreeMap;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest, TopicName};
use lockgate_client::HostPort;
use uuid::Uuid;

use super::Source;
use super::chunk::Chunk;
use crate::fault::{Fault, Result};
use crate::kafka::codes::check_code;
use crate::{concurrently, unix_ms};

/// A larger batch comes alone.
const FETCH_BYTES: i32 = 1 << 20;
const FETCH_WAIT_MS: i32 = 500;
/// A quota or a read from remote storage can leave a response empty.
const FETCH_ATTEMPTS: usize = 4;
const PARTITIONS_PER_REQUEST: usize = 1_000;
const CONSUMER: BrokerId = BrokerId(-1);
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// A partition of the source, under one leader.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Log {
    pub(crate) topic: TopicName,
    pub(super) topic_id: Uuid,
    pub(crate) partition: i32,
    pub(super) leader: Option<HostPort>,
    pub(super) leader_epoch: i32,
}

#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Bounds {
    pub(crate) start: u64,
    /// The start of the first open transaction, or the end.
    pub(crate) stable: u64,
    pub(crate) end: u64,
    /// A time before they were read.
    pub(crate) seen_ms: i64,
}

fn omitted() -> Fault {
    Fault::transient("the source's response omits the partition")
}

impl Log {
    pub(crate) fn leader(&self) -> Result<&HostPort> {
        self.leader.as_ref().ok_or_else(|| Fault::transient("it has no leader in the source"))
    }

    pub(crate) async fn bounds(&self, source: &Source) -> Result<Bounds> {
        bounds(source, &[self]).await.remove(0)
    }

    /// The committed records from an offset below the stable one. The chunk covers at least that offset.
    pub(crate) async fn fetch(&self, source: &Source, offset: u64) -> Result<Chunk> {
        for _ in 0..FETCH_ATTEMPTS {
            let versions = 4..=if self.topic_id.is_nil() { 12 } else { 13 };
            let response = source.call(self.leader()?, versions, |version| self.fetch_request(version, offset)).await?;
            check_code(response.error_code, "fetch records")?;
            let Some(data) = response.responses.into_iter().flat_map(|topic| topic.partitions).next() else { continue };
            check_code(data.error_code, "fetch records")?;
            let aborted = data.aborted_transactions.iter().flatten().map(|one| (one.first_offset, one.producer_id.0));
            let chunk = Chunk::of(offset, data.records.unwrap_or_default(), aborted.collect())?;
            if !chunk.offsets.is_empty() {
                return Ok(chunk);
            }
        }
        Err(Fault::transient(format!("the source returns no records at offset {offset}")))
    }

    fn fetch_request(&self, version: i16, offset: u64) -> FetchRequest {
        let partition = FetchPartition::default()
            .with_partition(self.partition)
            .with_current_leader_epoch(if version >= 9 { self.leader_epoch } else { -1 })
            .with_fetch_offset(offset as i64)
            .with_partition_max_bytes(FETCH_BYTES);
        let topic = FetchTopic::default().with_partitions(vec![partition]);
        let topic =
            if version >= 13 { topic.with_topic_id(self.topic_id) } else { topic.with_topic(self.topic.clone()) };
        FetchRequest::default()
            .with_max_wait_ms(FETCH_WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_isolation_level(READ_COMMITTED)
            .with_topics(vec![topic])
    }

    /// Where the records of a leader epoch end, if the source knows.
    pub(crate) async fn end_of_epoch(&self, source: &Source, epoch: i32) -> Result<Option<u64>> {
        let partition = OffsetForLeaderPartition::default()
            .with_partition(self.partition)
            .with_current_leader_epoch(self.leader_epoch)
            .with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default().with_topic(self.topic.clone()).with_partitions(vec![partition]);
        let request = OffsetForLeaderEpochRequest::default().with_replica_id(CONSUMER).with_topics(vec![topic]);
        // Earlier versions are only for brokers.
        let Some(response) = source.call_if_supported(self.leader()?, 3..=4, |_| request).await? else {
            return Ok(None);
        };
        let found = response.topics.into_iter().flat_map(|topic| topic.partitions).next().ok_or_else(omitted)?;
        check_code(found.error_code, "look up a leader epoch")?;
        Ok(u64::try_from(found.end_offset).ok())
    }
}

/// The bounds of these logs, which are ordered by topic.
pub(crate) async fn bounds(source: &Source, logs: &[&Log]) -> Vec<Result<Bounds>> {
    let mut by_leader = BTreeMap::<_, Vec<usize>>::new();
    for (index, log) in logs.iter().enumerate() {
        by_leader.entry(log.leader.as_ref().map(ToString::to_string)).or_default().push(index);
    }
    let requests = by_leader.values().flat_map(|led| led.chunks(PARTITIONS_PER_REQUEST)).map(async |indexes| {
        let led = Vec::from_iter(indexes.iter().map(|index| logs[*index]));
        let found = bounds_at_leader(source, &led).await.unwrap_or_else(|fault| vec![Err(fault); led.len()]);
        indexes.iter().zip(found)
    });
    BTreeMap::from_iter(concurrently(requests).await.into_iter().flatten()).into_values().collect()
}

async fn bounds_at_leader(source: &Source, logs: &[&Log]) -> Result<Vec<Result<Bounds>>> {
    let seen_ms = unix_ms();
    // Offsets only grow, so reading them in this order keeps them in order.
    let starts = list_offsets(source, logs, EARLIEST, READ_UNCOMMITTED).await?;
    let stables = list_offsets(source, logs, LATEST, READ_COMMITTED).await?;
    let ends = list_offsets(source, logs, LATEST, READ_UNCOMMITTED).await?;
    let all = starts.into_iter().zip(stables).zip(ends);
    Ok(all.map(|((start, stable), end)| Ok(Bounds { start: start?, stable: stable?, end: end?, seen_ms })).collect())
}

async fn list_offsets(source: &Source, logs: &[&Log], timestamp: i64, isolation: i8) -> Result<Vec<Result<u64>>> {
    let topics = logs.chunk_by(|one, next| one.topic == next.topic).map(|logs| {
        let partitions = logs.iter().map(|log| {
            let partition = ListOffsetsPartition::default().with_partition_index(log.partition);
            partition.with_current_leader_epoch(log.leader_epoch).with_timestamp(timestamp)
        });
        ListOffsetsTopic::default().with_name(logs[0].topic.clone()).with_partitions(partitions.collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id(CONSUMER).with_isolation_level(isolation);
    let response = source.call(logs[0].leader()?, 2..=7, |_| request.with_topics(topics.collect())).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        found.extend(topic.partitions.iter().map(|one| ((&topic.name, one.partition_index), one)));
    }
    let offset = |log: &&Log| {
        let one = found.get(&(&log.topic, log.partition)).ok_or_else(omitted)?;
        check_code(one.error_code, "list offsets")?;
        u64::try_from(one.offset).map_err(|_| omitted())
    };
    Ok(logs.iter().map(offset).collect())
}
