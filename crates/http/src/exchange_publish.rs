//! Publishes one message to an AMQP exchange, or previews its route, by the rules of the AMQP frontend.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::join_all;
use lockgate_amqp::text::{Draft, Prepared};
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::access::{Grant, IMPERSONATE};
use lockgate_catalog::amqp::{Envelope, Route, authorize_publish, check_publish, route};
use lockgate_catalog::settings::ReadyOverflow;
use lockgate_catalog::{ClusterView, TopicView};
use lockgate_client::{ClientError, Topic};
use lockgate_wire::amqp::{REPLY_QUEUE, vhost_of};
use lockgate_wire::batch::{BatchBuilder, Codec, Record, RecordHeader};
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::queue::{header, is_overflow};
use lockgate_wire::{Error, ErrorKind, amqp_headers, proto};

use crate::body_memory::BodyMemory;
use crate::error::{ApiError, Result};
use crate::publisher::{self, Batching, Item};
use crate::routes::quotas::check_rate_for;
use crate::session::{Session, TIMEOUT};
use crate::{now_ms, random};

/// The copies of a message that are in flight at once, and their size unless there is only one.
const CONCURRENT_COPIES: usize = 128;
const CONCURRENT_BYTES: usize = 8 << 20;

/// Returns whether any queue got the message. Nothing is stored unless it is authorized for all of them, and fits each.
pub(crate) async fn publish(caller: &Session, namespace: &str, draft: Draft<'_>, memory: &BodyMemory) -> Result<bool> {
    let session = caller.for_routing().await?;
    let identity: proto::WhoAmIOk = session.read(proto::WhoAmI {}).await?;
    let grants: Vec<Grant> = identity.grants.iter().filter_map(|grant| Grant::parse(grant).ok()).collect();
    if !identity.is_anonymous && !grants.iter().any(|grant| grant.reaches(namespace)) {
        return Err(forbidden(format!("{} has no grant in vhost '{}'", identity.description, vhost_of(namespace))));
    }
    let exchange = draft.exchange;
    if exchange.is_empty() && draft.routing_key.starts_with(REPLY_QUEUE) {
        return Err(ApiError::invalid("a direct reply cannot be published over HTTP; use an AMQP connection"));
    }
    let message = draft.prepare(user_name(&identity), now_ms())?;
    await_routing_lease(&session, namespace).await?;
    let view = session.api.view()?;
    check_publish(&view, namespace, exchange)?;
    let found = find_route(&view, namespace, exchange, &message)?;
    if !identity.is_anonymous {
        authorize_publish(grants.iter(), namespace, exchange, &found.queues).map_err(forbidden)?;
    }
    let delayed = amqp_headers::delayed(&message.record);
    let (mut copies, mut largest) = (Vec::<(&TopicView, &Record)>::new(), 1);
    for &queue in &found.queues {
        let record = delayed.as_ref().filter(|_| found.delayed.contains(&queue.id)).unwrap_or(&message.record);
        let (bytes, limit) = (BatchBuilder::new(Codec::None).size_with(record), queue.config.max_batch_bytes as usize);
        if bytes > limit {
            return Err(ClientError::RecordTooLarge { bytes, limit }.into());
        }
        largest = bytes.max(largest);
        copies.push((queue.as_ref(), record));
    }
    let Some((first, _)) = copies.first() else { return Ok(false) };
    check_rate_for(&session, &first.name, Quota::PublishRate, Some(largest * copies.len()), memory).await?;
    store_all(&session, &copies, (CONCURRENT_BYTES / largest).clamp(1, CONCURRENT_COPIES)).await.map(|()| true)
}

response! {
    AmqpDestination {
        /// The name that AMQP clients use.
        queue: String,
        /// The full name of its topic.
        topic: String,
        /// The message would wait there for its `x-delay`.
        delayed: bool,
    }
}

/// The queues that would get a message, without any trace of those that the caller may not view.
pub(crate) async fn preview(session: &Session, namespace: &str, draft: Draft<'_>) -> Result<Vec<AmqpDestination>> {
    let exchange = draft.exchange;
    let identity: proto::WhoAmIOk = session.read(proto::WhoAmI {}).await?;
    let message = draft.prepare(user_name(&identity), now_ms())?;
    if !exchange.is_empty() {
        // This checks the permission to view the exchange.
        let named = proto::AmqpExchange { namespace: namespace.into(), name: exchange.into(), ..Default::default() };
        let request = proto::ChangeAmqp { passive: true, ..Change::DeclareExchange(named).into() };
        let _: proto::ChangeAmqpOk = session.read(request).await?;
    }
    let listed = session.amqp().queues(Some(namespace)).await?;
    let visible: BTreeSet<u64> = listed.into_iter().map(|queue| queue.topic_id).collect();
    let view = session.api.view()?;
    let found = find_route(&view, namespace, exchange, &message)?;
    let has_delay = amqp_headers::delayed(&message.record).is_some();
    let shown = found.queues.iter().filter(|queue| visible.contains(&queue.id.0)).map(|queue| AmqpDestination {
        queue: queue.amqp_name().to_owned(),
        topic: queue.name.clone(),
        delayed: has_delay && found.delayed.contains(&queue.id),
    });
    Ok(shown.collect())
}

/// On a routing session, a listing waits until the node has every confirmed binding.
async fn await_routing_lease(session: &Session, namespace: &str) -> Result<()> {
    let request = proto::ListAmqp { namespace: namespace.into(), limit: 1, ..Default::default() };
    session.read::<_, proto::ListAmqpOk>(request).await.map(drop)
}

fn find_route<'v>(view: &'v ClusterView, namespace: &str, exchange: &str, message: &Prepared) -> Result<Route<'v>> {
    let keys: Vec<&str> = message.routing_keys.iter().map(String::as_str).collect();
    let envelope = Envelope { namespace, exchange, routing_keys: &keys, properties: &message.properties };
    Ok(route(view, envelope, || message.headers.clone())?)
}

/// What the `user_id` property has to be. `None`: anything.
fn user_name(identity: &proto::WhoAmIOk) -> Option<&str> {
    if identity.grants.iter().any(|grant| grant == IMPERSONATE) {
        return None;
    }
    let description = identity.description.as_str();
    let name = ["user ", "API key "].into_iter().find_map(|kind| description.strip_prefix(kind));
    Some(if identity.is_anonymous { "guest" } else { name.unwrap_or(description) })
}

/// As in AMQP, a queue that rejects its copy does not keep the others from storing theirs.
async fn store_all(session: &Session, copies: &[(&TopicView, &Record)], concurrency: usize) -> Result<()> {
    let (started, mut results) = (Instant::now(), Vec::new());
    for chunk in copies.chunks(concurrency) {
        if started.elapsed() > TIMEOUT {
            results.push(Err(ApiError::http(503, format!("not all queues were reached within {TIMEOUT:?}"))));
            break;
        }
        let sends: Vec<_> = chunk.iter().map(|&(queue, record)| store(session, queue, record)).collect();
        results.extend(join_all(sends).await);
    }
    let stored = results.iter().filter(|result| result.is_ok()).count();
    let errors = results.into_iter().filter_map(Result::err);
    let Some(mut error) = errors.max_by_key(|error| error.is(ErrorKind::OutcomeUnknown)) else { return Ok(()) };
    if stored > 0 {
        error.error.message.insert_str(0, &format!("{stored} of {} queues stored the message: ", copies.len()));
        error.error.applied = Some(vec![0]);
    }
    Err(error)
}

async fn store(session: &Session, queue: &TopicView, record: &Record) -> Result<()> {
    // The caller need not have the permission to look the queue up.
    let topic = Topic {
        name: queue.name.clone(),
        id: queue.id,
        cluster: Bytes::new(),
        partitions: queue.partitions.len() as u32,
        partitioning_version: queue.partitioning_version,
        max_batch_bytes: queue.config.max_batch_bytes as u32,
        fences: Vec::new(),
    };
    let batching = Batching { seed: random()? as u32, max_records: 0 };
    let mut items = [Item { record: record.clone(), partition: None, position: None }];
    let overflow = match publisher::publish(session, &topic, &mut items, batching).await {
        Err(ClientError::Refused(error)) if is_overflow(&error) => Error { kind: ErrorKind::LimitReached, ..error },
        outcome => return Ok(outcome?),
    };
    if queue.config.ready_overflow == ReadyOverflow::RejectDeadLetter {
        items[0].record.headers.push(RecordHeader { name: header::OVERFLOW.into(), value: Some("1".into()) });
        publisher::publish(session, &topic, &mut items, batching).await?;
    }
    Err(overflow.into())
}

fn forbidden(message: String) -> ApiError {
    ApiError::new(ErrorKind::Forbidden, message)
}
