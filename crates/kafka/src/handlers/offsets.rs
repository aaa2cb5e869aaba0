//! ListOffsets and DeleteRecords.

use kafka_protocol::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::{DeleteRecordsResponse, ListOffsetsResponse};
use lockgate_wire::op::Body as Native;
use lockgate_wire::proto;
use lockgate_wire::typed::Request;

use crate::context::Cx;
use crate::errors::{Failure, Outcome, Result, code};
use crate::reader::{ByTopic, Reader};
use crate::response::{Body, encode, topic_name};
use crate::topics;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Sends a request to each partition, all of a topic at once. `request` gets a topic id, a partition and its value.
async fn for_partitions<B: Into<Request>, A: Native>(
    cx: &Cx,
    requested: ByTopic<i64>,
    request: impl Fn(u64, u32, i64) -> B,
) -> ByTopic<(i64, Outcome<A>)> {
    let mut outcomes = Vec::new();
    for (name, partitions) in requested {
        let (topic, mut results) = (topics::find(cx, &name).await, Vec::new());
        let call = |index, value| topic.clone().map(|topic| (topic, cx.call(request(topic.id, index as u32, value))));
        let calls: Vec<_> = partitions.into_iter().map(|(index, value)| (index, value, call(index, value))).collect();
        for (index, value, call) in calls {
            let result = match call {
                Ok((topic, call)) => match call.await {
                    Err(error) => Err(topics::revise(cx, &name, topic, error).await),
                    ok => ok,
                },
                Err(error) => Err(error),
            };
            results.push((index, (value, result.map_err(Failure::of_read))));
        }
        outcomes.push((name, results));
    }
    outcomes
}

pub(crate) async fn list_offsets(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (_replica, _isolation_level) = (request.i32()?, request.since(2, Reader::i8)?);
    let requested =
        request.topics(|partition| partition.since(4, Reader::i32).and_then(|_leader_epoch| partition.i64()))?;
    let list = |topic_id, partition, time: i64| proto::ListOffsets {
        topic_id,
        partition,
        timestamp_ms: (time >= 0).then_some(time),
    };
    let partition = |(index, (time, outcome)): (i32, (i64, Outcome<proto::ListOffsetsOk>))| {
        let (offset, timestamp) = outcome.as_ref().map_or((None, None), |ok| match time {
            LATEST => (Some(ok.high_watermark), None),
            EARLIEST => (Some(ok.earliest_offset), None),
            _ => (ok.offset, ok.timestamp_ms),
        });
        ListOffsetsPartitionResponse::default()
            .with_partition_index(index)
            .with_error_code(code(&outcome))
            .with_offset(offset.map_or(-1, |offset| offset as i64))
            .with_timestamp(timestamp.unwrap_or(-1))
    };
    let topics = for_partitions(cx, requested, list).await.into_iter().map(|(name, partitions)| {
        ListOffsetsTopicResponse::default()
            .with_name(topic_name(name))
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    encode(&ListOffsetsResponse::default().with_topics(topics.collect()), request.version)
}

pub(crate) async fn delete_records(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let purge = |topic_id, partition, offset: i64| proto::Purge {
        topic_id,
        partition,
        before: (offset != LATEST).then_some(offset as u64),
    };
    let partition = |(index, (_, outcome)): (i32, (i64, Outcome<proto::PurgeOk>))| {
        DeleteRecordsPartitionResult::default()
            .with_partition_index(index)
            .with_error_code(code(&outcome))
            .with_low_watermark(outcome.map_or(-1, |ok| ok.earliest_offset as i64))
    };
    let topics = for_partitions(cx, request.topics(Reader::i64)?, purge).await.into_iter().map(|(name, partitions)| {
        DeleteRecordsTopicResult::default()
            .with_name(topic_name(name))
            .with_partitions(partitions.into_iter().map(partition).collect())
    });
    encode(&DeleteRecordsResponse::default().with_topics(topics.collect()), request.version)
}
