//! Leasing, settling and extending a work group's messages.
//!
//! Each lease request acts as a new member of the group, unless it names a worker of an exclusive one. A receipt holds
//! the member's id and the delivery tag, so any node can settle it.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use lockgate_catalog::access::quota::Quota;
use lockgate_client::core::Resend;
use lockgate_client::{ClientError, Topic};
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, decode};
use lockgate_wire::name::shown;
use lockgate_wire::partitioner::fingerprint;
use lockgate_wire::queue::{MAX_TAGS, error_text};
use lockgate_wire::{ErrorKind, Offset, proto};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use utoipa_axum::routes;

use super::quotas::check_rate;
use super::reading::{CONCURRENCY, if_available};
use super::record::{MAX_RESPONSE_BYTES, Presentation, Record};
use super::{GroupPath, MAX_WAIT_MS, PAGE, Routes};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Body, Path};
use crate::random;
use crate::session::{Session, TIMEOUT};

/// The largest request with receipts.
const MAX_BODY_BYTES: usize = 1 << 20;
/// How long the partitions may take to end their waits.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long some partitions are waited on, if there are too many for all at once.
const TURN: Duration = Duration::from_millis(500);

/// The shortest interval between waits. Two requests of one worker end each other's.
const WAIT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(lease)).routes(routes!(settle)).routes(routes!(extend))
}

#[derive(Clone, Copy)]
struct Receipt {
    topic_id: u64,
    partition: u32,
    member: u64,
    tag: u64,
}

impl Receipt {
    fn encode(self) -> String {
        let mut bytes = Vec::new();
        bytes.put_u64(self.topic_id);
        bytes.put_u32(self.partition);
        bytes.put_u64(self.member);
        bytes.put_u64(self.tag);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn parse(text: &str) -> Result<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok().filter(|bytes| bytes.len() == 28);
        let bytes = bytes.ok_or_else(|| ApiError::invalid(format!("`{}` is not a receipt of a lease", shown(text))))?;
        let mut bytes = &bytes[..];
        Ok(Self {
            topic_id: bytes.get_u64(),
            partition: bytes.get_u32(),
            member: bytes.get_u64(),
            tag: bytes.get_u64(),
        })
    }
}

body! {
    Lease {
        /// Default: 1.
        #[schema(minimum = 1, maximum = 1000)]
        max_messages: Option<u32>,
        /// How long to wait if no message is ready. Default: 0.
        #[schema(maximum = 30000)]
        wait_ms: Option<u32>,
        /// A name that only this worker uses, the same in all its requests. In an exclusive group, it keeps the worker
        /// active between requests. Without it, a partition is reserved only until this request's leases end.
        worker: Option<String>,
    }
}
response! {
    LeasedMessage {
        /// Settles or extends the lease, through any node. Keep it secret.
        receipt: String,
        /// Earlier failures plus 1.
        attempt: u32,
        /// It may have been delivered before.
        redelivered: bool,
        /// The message is delivered again unless it is settled or extended within this time.
        lease_ms: u32,
        /// Grows with every delivery of the message and, with key ordering, of its key. Null during an upgrade.
        fencing: Option<u64>,
        #[serde(skip)]
        is_isolated: bool,
        #[serde(flatten)]
        record: Record,
    }
}
response! { LeasedMessages { items: Vec<LeasedMessage>, } }

/// Lease messages
///
/// A queue has the group `default`.
#[utoipa::path(post, path = in_topic!("/groups/{group}/lease"), params(GroupPath), request_body = Lease,
    responses((status = 200, description = "Empty if no message became ready.", body = LeasedMessages)))]
async fn lease(
    mut session: Session,
    Path(path): Path<GroupPath>,
    Body(lease, _): Body<Lease>,
) -> Result<Json<LeasedMessages>> {
    let max_messages = bounded("max_messages", lease.max_messages.unwrap_or(1), 1..=PAGE)?;
    let wait = Duration::from_millis(bounded("wait_ms", lease.wait_ms.unwrap_or(0), 0..=MAX_WAIT_MS)?.into());
    let topic = session.topology(&path.name()).await?;
    check_rate(&session, &topic.name, Quota::ReadRate).await?;
    let named = named_member(&session, &topic, &path.group, lease.worker)?;
    let request = proto::Lease {
        topic_id: topic.id.0,
        group: path.group,
        member: named.map_or_else(random, Ok)?,
        max_messages,
        is_named: named.is_some(),
        spans_partitions: max_messages > 1 && topic.partitions > 1,
        ..Default::default()
    };
    let mut partitions: Vec<u32> = (0..topic.partitions).collect();
    partitions.rotate_left(random()? as usize % topic.partitions.max(1) as usize);
    // A task outlives this handler, and so can return the messages of a client that has disconnected.
    let (mut caller, response) = oneshot::channel();
    tokio::spawn(async move {
        let mut leasing = Leasing { session: &session, request, partitions, messages: Vec::new(), is_waiting: false };
        let outcome = leasing.run(Instant::now() + wait, &mut caller).await;
        let Leasing { request, mut messages, is_waiting, .. } = leasing;
        // A message that may crash the worker goes alone, so that no other one is blamed.
        messages.sort_by_key(|message| !message.is_isolated);
        let max_messages = if messages.first().is_some_and(|first| first.is_isolated) { 1 } else { max_messages };
        let max_bytes = MAX_RESPONSE_BYTES.min(session.api.0.node.response_allowance());
        let (mut kept, mut bytes) = (0, 0);
        while kept < messages.len().min(max_messages as usize) && bytes < max_bytes {
            (bytes, kept) = (bytes + messages[kept].record.size(), kept + 1);
        }
        let mut surplus = messages.split_off(kept);
        if let Err(Ok(undelivered)) =
            caller.send(if messages.is_empty() { outcome.map(|()| messages) } else { Ok(messages) })
        {
            surplus.extend(undelivered);
        }
        let receipts = surplus.into_iter().map(|message| message.receipt).collect();
        // If this fails, the leases expire.
        let (topic_id, group) = (request.topic_id, request.group);
        let requeue = proto::Settle {
            topic_id,
            group,
            action: SettleAction::Requeue.into(),
            is_unstarted: true,
            ..Default::default()
        };
        drop(settle_all(&session, &requeue, receipts).await);
        session.is_reusable = !is_waiting;
        drop(session);
    });
    let items = response.await.map_err(|_| ApiError::new(ErrorKind::Internal, "the lease request was aborted"))??;
    Ok(Json(LeasedMessages { items }))
}

/// The member id of a named worker of an exclusive group. Unnamed workers must not share an id: they would count as one
/// member, and hold leases at the same time.
fn named_member(session: &Session, topic: &Topic, group: &str, worker: Option<String>) -> Result<Option<u64>> {
    let Some(worker) = worker else { return Ok(None) };
    let view = session.api.view()?;
    if !view
        .topic(topic.id)
        .is_some_and(|topic| topic.work_group(group).is_ok_and(|group| group.config(topic).exclusive))
    {
        return Ok(None);
    }
    if worker.is_empty() {
        let message = format!("work group {group} is exclusive; set `worker` to a name that only this worker uses");
        return Err(ApiError::invalid(message));
    }
    Ok(Some(fingerprint(worker.as_bytes()) as u64 | 1))
}

/// One lease request's search through the partitions.
struct Leasing<'a> {
    session: &'a Session,
    request: proto::Lease,
    partitions: Vec<u32>,
    messages: Vec<LeasedMessage>,
    /// A native request may still be waiting in the session.
    is_waiting: bool,
}

type Caller = oneshot::Sender<Result<Vec<LeasedMessage>>>;

impl Leasing<'_> {
    async fn run(&mut self, deadline: Instant, caller: &mut Caller) -> Result<()> {
        // A search that an unavailable partition has cut short continues on all partitions at once.
        let is_complete = self.take_ready().await?;
        let deadline = if is_complete { deadline } else { deadline.max(Instant::now() + WAIT_INTERVAL) };
        let has_turns = self.partitions.len() > CONCURRENCY;
        while self.messages.is_empty() && Instant::now() < deadline && !caller.is_closed() {
            let next = deadline.min(Instant::now() + WAIT_INTERVAL);
            let left = deadline - Instant::now();
            self.wait(if has_turns { left.min(TURN) } else { left }, caller).await?;
            if self.messages.is_empty() {
                sleep_until(next).await;
            }
            self.partitions.rotate_left(if has_turns { CONCURRENCY } else { 0 });
        }
        Ok(())
    }

    /// Asks one partition after the other, so that no more is leased than was requested. Returns whether all that
    /// it asked were available.
    async fn take_ready(&mut self) -> Result<bool> {
        let (mut is_any_available, mut is_any_unavailable, deadline) = (false, false, Instant::now() + CANCEL_TIMEOUT);
        for &partition in &self.partitions {
            let max_messages = self.request.max_messages.saturating_sub(self.messages.len() as u32);
            let bytes: usize = self.messages.iter().map(|message| message.record.size()).sum();
            // Partitions without a leader must not add up their timeouts. Otherwise the search continues until it finds
            // a message, however many partitions are empty.
            let may_end = !self.messages.is_empty() || (is_any_available && is_any_unavailable);
            if max_messages == 0 || bytes >= MAX_RESPONSE_BYTES || (may_end && Instant::now() > deadline) {
                break;
            }
            if Instant::now() > deadline + TIMEOUT || self.messages.iter().any(|message| message.is_isolated) {
                break;
            }
            let request = proto::Lease {
                partition,
                max_messages,
                holds_others: !self.messages.is_empty(),
                ..self.request.clone()
            };
            let leased = if_available(self.partitions.len(), lease_from(self.session, request)).await?;
            is_any_available |= leased.is_some();
            is_any_unavailable |= leased.is_none();
            self.messages.extend(leased.into_iter().flatten());
        }
        if is_any_available {
            Ok(!is_any_unavailable)
        } else {
            Err(ApiError::http(503, "no partition of the topic is available"))
        }
    }

    /// Waits on several partitions until one has a message, then ends the other waits.
    async fn wait(&mut self, time: Duration, caller: &mut Caller) -> Result<()> {
        let (session, partitions) = (self.session, &self.partitions[..self.partitions.len().min(CONCURRENCY)]);
        let (max_wait_ms, max_bytes) =
            (time.as_millis() as u32 + 1, (MAX_RESPONSE_BYTES / 4 / partitions.len()) as u32);
        let start = |request: proto::Lease| async move { (request.partition, lease_from(session, request).await) };
        let request = |partition| proto::Lease {
            partition,
            max_wait_ms: max_wait_ms.min(MAX_WAIT_MS),
            max_bytes,
            ..self.request.clone()
        };
        let mut pending: FuturesUnordered<_> = partitions.iter().map(|partition| start(request(*partition))).collect();
        let (mut waiting, mut outcome, end) = (partitions.to_vec(), Ok(()), Instant::now() + time + CANCEL_TIMEOUT);
        while self.messages.is_empty() && outcome.is_ok() {
            tokio::select! {
                next = pending.next() => {
                    let Some((partition, leased)) = next else { break };
                    waiting.retain(|other| *other != partition);
                    outcome = match leased {
                        // The other partitions may still deliver.
                        Err(error) if error.is_transient() && partitions.len() > 1 => Ok(()),
                        leased => leased.map(|messages| self.messages.extend(messages)),
                    };
                }
                error = session.api.drained() => outcome = Err(error),
                () = caller.closed() => break,
                () = sleep_until(end) => break,
            }
        }
        // A member's newer request ends its waiting one.
        pending.extend(
            waiting
                .into_iter()
                .map(|partition| start(proto::Lease { max_messages: 1, max_wait_ms: 0, ..request(partition) })),
        );
        let end = Instant::now() + CANCEL_TIMEOUT;
        while let Ok(Some((_, leased))) = tokio::time::timeout_at(end, pending.next()).await {
            self.messages.extend(leased.into_iter().flatten());
        }
        self.is_waiting |= !pending.is_empty();
        outcome
    }
}

async fn lease_from(session: &Session, request: proto::Lease) -> Result<Vec<LeasedMessage>> {
    let timeout = TIMEOUT + Duration::from_millis(request.max_wait_ms.into());
    // A lease whose response was lost expires, so a retry loses nothing.
    let (proto::LeaseOk { leases, .. }, batch) = session.request(&request, timeout, Resend::Safe).await?;
    let Some(leases) = leases.filter(|leases| !leases.offsets.is_empty()) else { return Ok(Vec::new()) };
    let proto::Lease { topic_id, partition, member, .. } = request;
    let corrupt = |error| ClientError::Corrupt { partition, offset: Offset(leases.offsets[0]), error };
    let records = decode(batch, MAX_DECOMPRESSED_BYTES).map_err(corrupt)?.records;
    let details = leases.offsets.iter().zip(&leases.attempts).zip(&leases.redelivered).zip(leases.first_tag..);
    let messages =
        records.into_iter().zip(details).map(|((_, record), (((offset, attempt), redelivered), tag))| LeasedMessage {
            receipt: Receipt { topic_id, partition, member, tag }.encode(),
            attempt: *attempt,
            redelivered: *redelivered,
            lease_ms: leases.lease_ms,
            fencing: (leases.first_fencing > 0).then(|| leases.first_fencing + (tag - leases.first_tag)),
            is_isolated: leases.is_isolated,
            record: Record::new(partition, Offset(*offset), record, Presentation::default()),
        });
    Ok(messages.collect())
}

enumeration! {
    /// `ack`: done. `requeue`: ready again at once. `retry`: a failure, and ready again after a backoff. `fail`: dead.
    SettleAction { Ack, Requeue, Retry, Fail }
}
body! {
    Settle {
        #[schema(min_items = 1, max_items = 10000)]
        receipts: Vec<String>,
        /// Default: `ack`.
        action: Option<SettleAction>,
        /// With `retry`: replaces the backoff.
        delay_ms: Option<u64>,
        /// With `retry` or `fail`: if the message dies, its dead letter has the first 1024 bytes of this.
        error: Option<String>,
    }
}
body! {
    Extend {
        #[schema(min_items = 1, max_items = 10000)]
        receipts: Vec<String>,
        /// From now. Default: the group's `lease_ms`.
        #[schema(maximum = 43200000)]
        lease_ms: Option<u32>,
    }
}
response! {
    StaleReceipts {
        /// Receipts that changed nothing, because their leases have expired or were settled.
        stale: Vec<String>,
    }
}

/// Settle leased messages
#[utoipa::path(post, path = in_topic!("/groups/{group}/settle"), params(GroupPath), request_body = Settle,
    responses((status = 200, description = "The change is committed.", body = StaleReceipts)))]
async fn settle(
    session: Session,
    Path(path): Path<GroupPath>,
    Body(settle, _memory): Body<Settle, MAX_BODY_BYTES>,
) -> Result<Json<StaleReceipts>> {
    let topic = session.topology(&path.name()).await?;
    let action = settle.action.unwrap_or(SettleAction::Ack);
    let (delay_ms, error) = (settle.delay_ms, error_text(&settle.error.unwrap_or_default()).to_owned());
    let request = proto::Settle {
        topic_id: topic.id.0,
        group: path.group,
        action: action.into(),
        delay_ms,
        error,
        ..Default::default()
    };
    settle_all(&session, &request, settle.receipts).await.map(Json)
}

async fn settle_all(session: &Session, common: &proto::Settle, receipts: Vec<String>) -> Result<StaleReceipts> {
    by_member(common.topic_id, receipts, |partition, member, tags| async move {
        let request = proto::Settle { partition, member, tags, ..common.clone() };
        session.change(request).await.map(|proto::SettleOk { stale_tags }| stale_tags)
    })
    .await
}

/// Extend leases
#[utoipa::path(post, path = in_topic!("/groups/{group}/extend"), params(GroupPath), request_body = Extend,
    responses((status = 200, description = "The deadlines have moved.", body = StaleReceipts)))]
async fn extend(
    session: Session,
    Path(path): Path<GroupPath>,
    Body(extend, _memory): Body<Extend, MAX_BODY_BYTES>,
) -> Result<Json<StaleReceipts>> {
    let (topic_id, lease_ms) = (session.topology(&path.name()).await?.id.0, extend.lease_ms.unwrap_or_default());
    let (session, group) = (&session, &path.group);
    let stale = by_member(topic_id, extend.receipts, |partition, member, tags| async move {
        let request = proto::Extend { topic_id, partition, group: group.clone(), member, tags, lease_ms, state: None };
        session.read(request).await.map(|proto::ExtendOk { stale_tags }| stale_tags)
    });
    stale.await.map(Json)
}

/// Sends one request for each partition and member among the receipts. `send` returns the stale tags.
async fn by_member<F: Future<Output = Result<Vec<u64>>>>(
    topic_id: u64,
    receipts: Vec<String>,
    send: impl Fn(u32, u64, Vec<u64>) -> F,
) -> Result<StaleReceipts> {
    bounded("the number of receipts", receipts.len() as u32, 1..=MAX_TAGS as u32)?;
    let mut members: BTreeMap<(u32, u64), BTreeMap<u64, usize>> = BTreeMap::new();
    for (at, text) in receipts.iter().enumerate() {
        let receipt = Receipt::parse(text)?;
        if receipt.topic_id != topic_id {
            return Err(ApiError::invalid(format!("receipt {at} belongs to another topic, or to a deleted one")));
        }
        members.entry((receipt.partition, receipt.member)).or_default().insert(receipt.tag, at);
    }
    let requests =
        members.iter().map(|(&(partition, member), tags)| send(partition, member, tags.keys().copied().collect()));
    let outcomes = join_all(requests.collect::<Vec<_>>()).await;
    let (mut stale, mut applied, mut failure) = (Vec::new(), Vec::new(), None::<ApiError>);
    for (mut tags, outcome) in members.into_values().zip(outcomes) {
        match outcome {
            Ok(stale_tags) => {
                stale.extend(stale_tags.iter().filter_map(|tag| tags.remove(tag)).map(|at| receipts[at].clone()));
                applied.extend(tags.into_values());
            }
            Err(error) if failure.is_none() || error.is(ErrorKind::OutcomeUnknown) => failure = Some(error),
            Err(_) => {}
        }
    }
    let Some(mut error) = failure else { return Ok(StaleReceipts { stale }) };
    applied.sort_unstable();
    error.error.applied = Some(applied);
    Err(error)
}
