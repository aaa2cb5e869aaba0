//! Publishing to an exchange, and getting messages from a queue.

use std::collections::BTreeMap;

use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lockgate_amqp::text::{Delivered, Draft};
use lockgate_catalog::access::quota::Quota;
use lockgate_client::ClientError;
use lockgate_client::core::Resend;
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, Record, decode};
use lockgate_wire::proto::{self, ListedAmqpQueue, SettleAction};
use lockgate_wire::{ErrorKind, Offset};
use serde_json::{Value, json};

use super::call::{Call, ok};
use super::fields::{integer, object, text, unexpected};
use super::{exchanges, queues};
use crate::error::{Result, malformed};
use crate::routes::quotas::check_rate;
use crate::session::{Session, TIMEOUT};
use crate::{exchange_publish, random};

const MAX_MESSAGES: i32 = 1_000;
/// A response takes no further message once it has this size.
const MAX_BYTES: usize = 8 << 20;

pub(super) async fn publish(call: &Call, vhost: &str, exchange: &str) -> Result<Response> {
    let payload = text(&call.body, "payload", None)?;
    let body = match text(&call.body, "payload_encoding", None)? {
        "string" => Bytes::copy_from_slice(payload.as_bytes()),
        "base64" => {
            STANDARD.decode(payload.replace(['\r', '\n'], "")).map_err(|error| malformed("payload", error))?.into()
        }
        other => return Err(unexpected("payload_encoding", &other.into(), "string or base64").into()),
    };
    let properties = object("properties", &call.body["properties"])?;
    let routing_key = text(&call.body, "routing_key", None)?;
    let draft = Draft { exchange: exchanges::name_in_path(exchange), routing_key, properties: &properties, body };
    let routed = exchange_publish::publish(&call.session, &call.namespace(vhost)?, draft, &call.memory).await?;
    Ok(ok(json!({ "routed": routed })))
}

struct Leased {
    tag: u64,
    record: Record,
    failures: u32,
    redelivered: bool,
    /// The ready messages after it in its partition.
    remaining: u64,
}

pub(super) async fn get(call: &Call, vhost: &str, name: &str) -> Result<Response> {
    const MODES: &str = "ack_requeue_true, reject_requeue_true, ack_requeue_false or reject_requeue_false";
    let action = match call.body["ackmode"].as_str() {
        Some("ack_requeue_true" | "reject_requeue_true") => SettleAction::Requeue,
        Some("ack_requeue_false") => SettleAction::Ack,
        Some("reject_requeue_false") => SettleAction::Fail,
        _ => return Err(unexpected("ackmode", &call.body["ackmode"], MODES).into()),
    };
    let allows_text = match call.body["encoding"].as_str() {
        Some("auto") => true,
        Some("base64") => false,
        _ => return Err(unexpected("encoding", &call.body["encoding"], "auto or base64").into()),
    };
    let count = integer(&call.body, "count", 1..=MAX_MESSAGES, None)? as usize;
    let max_payload_bytes = integer(&call.body, "truncate", 0..=i32::MAX, Some(i32::MAX))? as usize;
    let queue = queues::usable(call, vhost, name).await?;
    check_rate(&call.session, &queue.topic, Quota::ReadRate).await?;

    let (member, mut leased, mut rows) = (random()?, BTreeMap::new(), Vec::new());
    let mut outcome = lease(&call.session, &queue, member, count, &mut leased).await;
    for (partition, messages) in leased {
        let tags = messages.iter().map(|message| message.tag).collect();
        let settle = proto::Settle {
            topic_id: queue.topic_id,
            partition,
            member,
            action: action as i32,
            tags,
            ..Default::default()
        };
        match call.session.change::<_, proto::SettleOk>(settle).await {
            // After an unknown outcome the messages may be gone, so the caller has to get them.
            Err(error) if !error.is(ErrorKind::OutcomeUnknown) => outcome = Err(error),
            _ => rows.extend(messages.iter().map(|message| describe(message, name, max_payload_bytes, allows_text))),
        }
    }
    if rows.is_empty() {
        outcome?;
    }
    Ok(ok(rows.into()))
}

/// Adds up to `count` messages to `leased`, by partition. They have to be settled even after an error.
async fn lease(
    session: &Session,
    queue: &ListedAmqpQueue,
    member: u64,
    mut count: usize,
    leased: &mut BTreeMap<u32, Vec<Leased>>,
) -> Result<()> {
    let mut free_bytes = session.api.0.node.response_allowance().clamp(1, MAX_BYTES);
    let mut partition = 0;
    while partition < queue.partitions && count > 0 && free_bytes > 0 {
        let request =
            proto::Lease { topic_id: queue.topic_id, partition, member, max_messages: 1, ..Default::default() };
        let (proto::LeaseOk { leases, ready }, batch) = session.request(&request, TIMEOUT, Resend::Safe).await?;
        let Some(leases) = leases.filter(|leases| !leases.offsets.is_empty()) else {
            partition += 1;
            continue;
        };
        count -= 1;
        let corrupt = |error| ClientError::Corrupt { partition, offset: Offset(leases.offsets[0]), error };
        let batch_bytes = batch.len();
        for (_, record) in decode(batch, MAX_DECOMPRESSED_BYTES).map_err(corrupt)?.records {
            free_bytes = free_bytes.saturating_sub(batch_bytes.max(record.value.as_ref().map_or(0, Bytes::len)));
            leased.entry(partition).or_default().push(Leased {
                tag: leases.first_tag,
                record,
                failures: leases.attempts.first().map_or(0, |attempt| attempt.saturating_sub(1)),
                redelivered: leases.redelivered.contains(&true),
                remaining: ready,
            });
        }
    }
    Ok(())
}

fn describe(message: &Leased, queue: &str, max_payload_bytes: usize, allows_text: bool) -> Value {
    let Delivered { exchange, routing_key, properties } = Delivered::of(&message.record, queue, message.failures);
    let body = message.record.value.as_deref().unwrap_or_default();
    let shown = &body[..body.len().min(max_payload_bytes)];
    let (payload, encoding) = match std::str::from_utf8(shown) {
        Ok(text) if allows_text => (text.to_owned(), "string"),
        _ => (STANDARD.encode(shown), "base64"),
    };
    // RabbitMQ's form of no properties.
    let properties = if properties.is_empty() { json!([]) } else { Value::Object(properties) };
    json!({
        "exchange": exchange, "routing_key": routing_key, "properties": properties, "redelivered": message.redelivered,
        "message_count": message.remaining, "payload": payload, "payload_bytes": body.len(),
        "payload_encoding": encoding,
    })
}
