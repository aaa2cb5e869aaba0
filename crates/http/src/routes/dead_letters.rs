//! A topic's dead letters: listing them, and moving them back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use axum::Json;
use lockgate_catalog::access::quota::Quota;
use lockgate_client::{DeadLetters, PeekedMessage, Redrive, RedriveReport};
use lockgate_wire::queue::{DEFAULT_GROUP, death_id, header};
use lockgate_wire::{ErrorKind, Offset};
use utoipa_axum::routes;

use super::quotas::check_rate;
use super::work_groups::{Messages, Peek, peek};
use super::{Routes, TopicPath};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Body, Path, Query};
use crate::session::Session;

/// The most dead letters that one request moves.
const MAX_REDRIVEN: u32 = 100_000;
const MAX_BODY_BYTES: usize = 1 << 20;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_dead_letters)).routes(routes!(redrive))
}

/// A topic's full name, and its dead letters.
async fn locate(session: &Session, path: &TopicPath) -> Result<(String, DeadLetters)> {
    let source = session.work_groups(&path.name()).await?;
    Ok((source.topic().name.clone(), source.dead_letters().await?))
}

/// List a topic's dead letters
///
/// They are the messages from this topic that the group `default` of its dead-letter topics has not settled. Their
/// `lockgate-dead-*` headers say why they died. The queues behind its dead-letter exchange count as dead-letter topics,
/// and a letter that is in several of them is listed once.
#[utoipa::path(get, path = in_topic!("/dead-letters"), params(TopicPath, Peek),
    responses((status = 200, description = "Empty if it has no dead-letter topic.", body = Messages)))]
async fn list_dead_letters(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(query): Query<Peek>,
) -> Result<Json<Messages>> {
    let (source, letters) = locate(&session, &path).await?;
    check_rate(&session, &source, Quota::ReadRate).await?;
    let listed = Mutex::new(BTreeSet::new());
    let is_first_copy = |id: &str| listed.lock().unwrap_or_else(PoisonError::into_inner).insert(id.to_owned());
    let mut all = Messages { items: Vec::new(), more: false, unavailable_partitions: BTreeMap::new() };
    for target in letters.topics() {
        if query.partial == Some(true) && letters.unavailable_topics().contains(target) {
            let partitions = session.topology(target).await?.partitions;
            all.unavailable_partitions.insert(target.clone(), (0..partitions).collect());
            continue;
        }
        let is_own = |message: &PeekedMessage| {
            letters.contains(target, &message.record) && death_id(&message.record.headers).is_none_or(is_first_copy)
        };
        let limit = query.limit.unwrap_or(100).saturating_sub(all.items.len() as u32);
        if all.more || (limit == 0 && !all.items.is_empty()) {
            all.more = true;
            break;
        }
        let query = Peek { limit: Some(limit), ..query };
        if let Some(found) = unless_missing(peek(&session, (target, DEFAULT_GROUP), query, is_own).await)? {
            all.items.extend(found.items);
            all.more = found.more;
            all.unavailable_partitions.extend(found.unavailable_partitions);
        }
    }
    Ok(Json(all.decoded(&session, query.presentation(&session)).await))
}

/// A dead-letter topic need not exist yet.
fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is(ErrorKind::TopicNotFound) => Ok(None),
        result => result.map(Some),
    }
}

body! {
    /// A dead letter, as the listing names it.
    DeadLetterPosition {
        /// Required if there are several dead-letter topics, or several queues behind the dead-letter exchange.
        topic: Option<String>,
        partition: u32,
        offset: u64,
    }
}

body! {
    RedriveSelection {
        /// Only these.
        #[schema(max_items = 1000)]
        messages: Option<Vec<DeadLetterPosition>>,
        /// Only those that died in this work group.
        group: Option<String>,
        /// Only those with this `lockgate-dead-reason`.
        reason: Option<String>,
        /// Default: 100000.
        #[schema(minimum = 1, maximum = 100000)]
        max: Option<u32>,
    }
}
response! {
    Redriven {
        redriven: u64,
        /// Left in place, because they are leased, no longer fit the topic, or their group is gone.
        skipped: u64,
    }
}

/// Move a topic's dead letters back to it
///
/// Each returns to the group in which it died, with a fresh attempt count. An interrupted redrive loses no
/// message, and repeating it within the topic's `dedup_window_ms` duplicates none. A letter from behind a dead-letter
/// exchange gets its original exchange and routing keys back. If several queues hold it, choose one in `messages`.
#[utoipa::path(post, path = in_topic!("/dead-letters/redrive"), params(TopicPath), request_body = RedriveSelection,
    responses((status = 200, description = "How many.", body = Redriven)))]
async fn redrive(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(only, _memory): Body<RedriveSelection, MAX_BODY_BYTES>,
) -> Result<Json<Redriven>> {
    let max = bounded("max", only.max.unwrap_or(MAX_REDRIVEN), 1..=MAX_REDRIVEN)?;
    let (source, letters) = locate(&session, &path).await?;
    let targets = letters.topics();
    if targets.is_empty() {
        return Err(ApiError::invalid(format!(
            "topic {source} has no dead-letter topic, and no visible queue behind a dead-letter exchange; see its \
             settings dead_letter and dead_letter_exchange"
        )));
    }
    bounded("the number of messages", only.messages.as_ref().map_or(0, Vec::len) as u32, 0..=super::PAGE)?;
    let is_known =
        |one: &DeadLetterPosition| one.topic.as_ref().map_or(targets.len() == 1, |topic| targets.contains(topic));
    if let Some(at) = only.messages.iter().flatten().position(|one| !is_known(one)) {
        return Err(ApiError::invalid(format!(
            "the topic of message {at} must be one of {}",
            Vec::from_iter(targets.clone()).join(", ")
        )));
    }
    let mut redrive = Redrive::default();
    redrive.max = Some(max.into());
    redrive.filter.extend(only.group.map(|group| (header::DEAD_GROUP.into(), group)));
    redrive.filter.extend(only.reason.map(|reason| (header::DEAD_REASON.into(), reason)));
    let Some(chosen) = only.messages else {
        let moved = letters.redrive(&redrive).await.map_err(ApiError::from);
        let RedriveReport { redriven, skipped, .. } = unless_missing(moved)?.unwrap_or_default();
        return Ok(Json(Redriven { redriven, skipped }));
    };
    let mut sum = Redriven { redriven: 0, skipped: 0 };
    for target in targets {
        redrive.max = Some(u64::from(max) - sum.redriven);
        let is_here = |one: &&DeadLetterPosition| one.topic.as_ref().is_none_or(|topic| topic == target);
        redrive.messages = Some(chosen.iter().filter(is_here).map(|one| (one.partition, Offset(one.offset))).collect());
        let moved = letters.redrive_from(target, &redrive).await.map_err(ApiError::from);
        let RedriveReport { redriven, skipped, .. } = unless_missing(moved)?.unwrap_or_default();
        sum = Redriven { redriven: sum.redriven + redriven, skipped: sum.skipped + skipped };
    }
    Ok(Json(sum))
}
