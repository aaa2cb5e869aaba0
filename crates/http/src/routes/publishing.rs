//! Publishing records.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use axum::Json;
use lockgate_client::{ClientError, Record, Topic};
use lockgate_wire::ErrorKind;
use lockgate_wire::batch::{self, BatchBuilder, Codec};
use lockgate_wire::queue::MAX_TAGS;
use utoipa_axum::routes;

use super::record::{Header, decode};
use super::{Routes, TopicPath};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Body, Path};
use crate::now_ms;
use crate::publisher::{self, Batching, Item};
use crate::session::Session;

/// The largest request.
const MAX_BODY_BYTES: usize = 16 << 20;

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
    }
}
body! {
    Publish {
        #[schema(min_items = 1, max_items = 10000)]
        records: Vec<NewRecord>,
    }
}
response! { Position { partition: u32, offset: u64, } }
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
    Body(body, _memory): Body<Publish, MAX_BODY_BYTES>,
) -> Result<Json<Published>> {
    bounded("the number of records", body.records.len() as u32, 1..=MAX_TAGS as u32)?;
    let topic = session.cached_topic(&path.name()).await?;
    let convert = |(at, record)| {
        to_item(&topic, record).map_err(|mut error| {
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
    let max_records = session.api.view()?.topic(topic.id).map_or(0, |topic| topic.max_batch_records() as usize);
    let batching = Batching { seed: RandomState::new().hash_one(()) as u32, max_records };
    let Err(mut error) = publisher::publish(&session, &topic, &mut items, batching).await.map_err(ApiError::from)
    else {
        let positions = items.iter().filter_map(|item| item.position);
        return Ok(Json(Published {
            items: positions.map(|(partition, offset)| Position { partition, offset }).collect(),
        }));
    };
    error.error.applied = Some((0..items.len()).filter(|at| items[*at].position.is_some()).collect());
    Err(error)
}

/// Checks everything that can be known in advance, so that a bad record keeps all from being published.
fn to_item(topic: &Topic, new: NewRecord) -> Result<Item> {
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
    let Record { key, value, headers, timestamp_ms } = record;
    let record = batch::Record { key, value, headers, timestamp_ms: timestamp_ms.unwrap_or_else(now_ms) };
    let bytes = BatchBuilder::new(Codec::None).size_with(&record);
    match topic.max_batch_bytes as usize {
        limit if bytes > limit => Err(ClientError::RecordTooLarge { bytes, limit }.into()),
        _ => Ok(Item { record, partition: new.partition, position: None }),
    }
}
