//! Publishing records.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use axum::Json;
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::{TopicKind, TopicView};
use lockgate_client::{ClientError, Record, Topic};
use lockgate_wire::ErrorKind;
use lockgate_wire::batch::{self, BatchBuilder, Codec};
use lockgate_wire::queue::{MAX_DEDUP_ID_BYTES, MAX_TAGS, Schedule, header, parse_priority};
use utoipa_axum::routes;

use super::quotas::check_rate_for;
use super::record::{Header, decode};
use super::{Routes, TopicPath};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Body, Path};
use crate::now_ms;
use crate::publisher::{self, Batching, Item};
use crate::session::Session;

/// The largest request.
const MAX_BODY_BYTES: usize = crate::extract::VALUE_BODY_BYTES;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(publish))
}

body! {
    NewRecord {
        /// Records with the same key go to the same partition.
        key: Option<String>,
        key_base64: Option<String>,
        value: Option<String>,
        value_base64: Option<String>,
        #[serde(default)]
        #[schema(max_items = 10000)]
        headers: Vec<Header>,
        /// Default: chosen by the key, or at random.
        partition: Option<u32>,
        /// Default: now.
        #[schema(minimum = 0)]
        timestamp_ms: Option<i64>,
        /// In a queue: how long until it is delivered.
        delay_ms: Option<u64>,
        /// In a queue: how long until it expires.
        ttl_ms: Option<u64>,
        /// In a queue with `max_priority`: higher ones are delivered first.
        #[schema(maximum = 255)]
        priority: Option<u8>,
        /// Makes the request safe to repeat: within `dedup_window_ms`, only the first record with this id is stored.
        #[schema(min_length = 1, max_length = 1024)]
        dedup_id: Option<String>,
    }
}
body! {
    Publish {
        #[schema(min_items = 1, max_items = 10000)]
        records: Vec<NewRecord>,
    }
}
response! {
    Position {
        partition: u32,
        offset: u64,
        /// Present if the deduplication id was known. The position is then the first record's.
        #[serde(skip_serializing_if = "Option::is_none")]
        duplicate: Option<bool>,
    }
}
response! {
    Published {
        /// One per record, in the request's order.
        items: Vec<Position>,
    }
}

/// Publish records
///
/// The response follows a quorum's acknowledgement. Records keep their order within a partition. After an error,
/// `applied` lists the records that were published; after status 504, others may have been.
#[utoipa::path(post, path = in_topic!("/records"), params(TopicPath), request_body = Publish,
    responses((status = 200, description = "All records were published.", body = Published)))]
async fn publish(
    mut session: Session,
    Path(path): Path<TopicPath>,
    Body(body, memory): Body<Publish, MAX_BODY_BYTES>,
) -> Result<Json<Published>> {
    bounded("the number of records", body.records.len() as u32, 1..=MAX_TAGS as u32)?;
    let topic = session.cached_topic(&path.name()).await?;
    let known = session.api.view()?.topic(topic.id).cloned();
    let convert = |(at, record)| {
        to_item(&topic, known.as_deref(), record).map_err(|mut error| {
            error.error.message.insert_str(0, &format!("record {at}: "));
            error
        })
    };
    let items: Result<Vec<_>> = body.records.into_iter().enumerate().map(convert).collect();
    if items.is_err() {
        // An expired token takes precedence, and the cached topic has not checked for one.
        session.topology(&topic.name).await?;
    }
    let mut items = items?;
    let bytes = items.iter().map(Item::size_alone).sum();
    check_rate_for(&session, &topic.name, Quota::PublishRate, Some(bytes), &memory).await?;
    let max_records = known.map_or(0, |topic| topic.max_batch_records() as usize);
    let batching = Batching { seed: RandomState::new().hash_one(()) as u32, max_records };
    let Err(mut error) = publisher::publish(&session, &topic, &mut items, batching).await.map_err(ApiError::from)
    else {
        let positions = items.iter().filter_map(|item| item.position);
        return Ok(Json(Published {
            items: positions
                .map(|(partition, (offset, is_repeat))| Position {
                    partition,
                    offset,
                    duplicate: is_repeat.then_some(true),
                })
                .collect(),
        }));
    };
    error.error.applied = Some((0..items.len()).filter(|at| items[*at].position.is_some()).collect());
    Err(error)
}

/// Checks everything that can be known in advance, so that a bad record keeps all from being published.
fn to_item(topic: &Topic, known: Option<&TopicView>, new: NewRecord) -> Result<Item> {
    check_options(known, &new)?;
    if let Some(partition) = new.partition.filter(|partition| *partition >= topic.partitions) {
        let message = format!("partition {partition} does not exist; the topic has {}", topic.partitions);
        return Err(ApiError::new(ErrorKind::PartitionNotFound, message));
    }
    if let Some(ms) = new.timestamp_ms.filter(|ms| *ms < 0) {
        return Err(ApiError::invalid(format!("timestamp_ms is {ms}; it must not be negative")));
    }
    let mut record = Record {
        key: decode("the key", new.key, new.key_base64)?,
        value: decode("the value", new.value, new.value_base64)?,
        headers: new.headers.into_iter().map(Header::decode).collect::<Result<_>>()?,
        timestamp_ms: new.timestamp_ms,
    };
    if let Some(ms) = new.delay_ms {
        record = record.with_delay(Duration::from_millis(ms));
    }
    if let Some(ms) = new.ttl_ms {
        record = record.with_ttl(Duration::from_millis(ms));
    }
    if let Some(priority) = new.priority {
        record = record.with_priority(priority);
    }
    if let Some(id) = new.dedup_id {
        record = record.with_dedup_id(id);
    }
    let Record { key, value, headers, timestamp_ms } = record;
    if known.is_some_and(|known| known.kind == TopicKind::Queue) {
        Schedule::check(headers.iter().map(|header| (&header.name[..], header.value.as_deref())))?;
    }
    if known.is_some_and(|known| known.config.max_priority > 0)
        && let Some(priority) = headers.iter().find(|one| one.name == header::PRIORITY)
    {
        parse_priority(priority.value.as_deref())?;
    }
    if known.is_some_and(|known| known.config.dedup_window_ms > 0)
        && let Some(id) = headers.iter().find(|one| one.name == header::DEDUP_ID)
        && let bytes = id.value.as_ref().map_or(0, bytes::Bytes::len)
        && !(1..=MAX_DEDUP_ID_BYTES).contains(&bytes)
    {
        let message = format!("the deduplication id has {bytes} bytes; expected 1 to {MAX_DEDUP_ID_BYTES}");
        return Err(ApiError::new(ErrorKind::BadBatch, message));
    }
    let record = batch::Record { key, value, headers, timestamp_ms: timestamp_ms.unwrap_or_else(now_ms) };
    let bytes = BatchBuilder::new(Codec::None).size_with(&record);
    match topic.max_batch_bytes as usize {
        limit if bytes > limit => Err(ClientError::RecordTooLarge { bytes, limit }.into()),
        _ => Ok(Item { record, partition: new.partition, position: None }),
    }
}

/// Rejects the options that cannot take effect.
fn check_options(topic: Option<&TopicView>, new: &NewRecord) -> Result<()> {
    let problem = match (topic, new.ttl_ms, &new.dedup_id) {
        (Some(topic), ttl, _) if topic.kind != TopicKind::Queue && ttl.or(new.delay_ms).is_some() => {
            format!("delay_ms and ttl_ms require a queue, and {} is not one", topic.name)
        }
        (_, Some(ttl), _) if ttl <= new.delay_ms.unwrap_or(0) => format!(
            "ttl_ms is {ttl}, so the message would expire before it is due; it counts from the publish, so raise it"
        ),
        (Some(topic), ..) if new.priority.is_some() && topic.config.max_priority == 0 => {
            format!("priority requires a queue that was created with max_priority, and {} is not one", topic.name)
        }
        (Some(topic), _, Some(_)) if topic.config.dedup_window_ms == 0 => {
            format!("dedup_id requires a dedup_window_ms above 0 on {}", topic.name)
        }
        _ => return Ok(()),
    };
    Err(ApiError::invalid(problem))
}
