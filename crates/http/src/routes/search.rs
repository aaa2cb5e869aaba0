//! Searches a topic on its partitions' leaders. A request does a bounded part, and keeps no state.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use axum::Json;
use futures_util::stream::{self, StreamExt};
use lockgate_catalog::access::quota::Quota;
use lockgate_client::{SearchPage, Topic};
use lockgate_wire::name::shown;
use lockgate_wire::search::Matcher;
use lockgate_wire::{Offset, proto};
use utoipa_axum::routes;

use super::quotas::{check_rate, probe_rate};
use super::reading::{CONCURRENCY, if_available_within};
use super::record::{MAX_RESPONSE_BYTES, Presentation, Record, decode};
use super::{PAGE, Routes, TopicPath};
use crate::error::{ApiError, Result, bounded};
use crate::extract::{Path, Query};
use crate::json::text;
use crate::session::Session;

/// A request starts no further native search after this time.
const DURATION: Duration = Duration::from_millis(500);

/// The offsets that have yet to be searched, by partition.
type Remaining = BTreeMap<u32, Range<Offset>>;

/// Longer than an election, because a partition that misses it is left out of the whole search.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(search_records))
}

parameters! {
    Search in Query {
        /// The whole key.
        key: Option<String>,
        key_base64: Option<String>,
        /// Text in the key, the value or a header's value. It is case-sensitive.
        contains: Option<String>,
        /// `NAME=PATTERN`, in which `*` matches any text and `?` any byte. Repeatable.
        #[serde(default)]
        header: Vec<String>,
        /// The earliest timestamp.
        since_ms: Option<i64>,
        /// Only timestamps before this one.
        until_ms: Option<i64>,
        /// Only this partition.
        partition: Option<u32>,
        /// The `next` of the previous response.
        after: Option<String>,
        /// Default: 100.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
        /// Cuts longer values.
        max_value_bytes: Option<u32>,
        /// Adds `key_decoded` and `value_decoded` through the node's schema registry. Default: false.
        decode: Option<bool>,
    }
}

response! {
    #[derive(Default)]
    SearchResults {
        /// Ordered by partition and offset. There may be none although more follow.
        items: Vec<Record>,
        /// Null once the search has reached the records that were the newest at its start.
        next: Option<String>,
        /// The offsets that this request has covered.
        searched_records: u64,
        remaining_records: u64,
        /// The stored size of the batches that this request has examined.
        scanned_bytes: u64,
        /// Skipped, because their batches cannot be decoded.
        unreadable_records: u64,
        /// The rest of the search leaves these out.
        unavailable_partitions: Vec<u32>,
    }
}

impl Search {
    fn query(&self) -> Result<proto::SearchQuery> {
        let mut headers = BTreeMap::new();
        for header in &self.header {
            if header
                .split_once('=')
                .is_none_or(|(name, pattern)| headers.insert(name.into(), pattern.into()).is_some())
            {
                let message = format!("invalid header `{}`; expected NAME=PATTERN, once per name", shown(header));
                return Err(ApiError::invalid(message));
            }
        }
        let key = decode("the key", self.key.clone(), self.key_base64.clone())?;
        let contains = self.contains.clone().unwrap_or_default().into();
        let query = proto::SearchQuery { key, contains, headers, since_ms: self.since_ms, until_ms: self.until_ms };
        Matcher::new(&query)?;
        Ok(query)
    }
}

/// Search records by key, text, headers and time
///
/// A record has to meet all conditions. Each request searches for about half a second; repeat it with `after` set to
/// the response's `next` until that is null. To cancel the search, stop repeating it.
#[utoipa::path(get, path = in_topic!("/records/search"), params(TopicPath, Search),
    responses((status = 200, description = "Up to the limit, or about 4 MiB.", body = SearchResults)))]
async fn search_records(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(search): Query<Search>,
) -> Result<Json<SearchResults>> {
    let (limit, query) = (bounded("limit", search.limit.unwrap_or(100), 1..=PAGE)?, search.query()?);
    let (topic, mut results) = (session.topology(&path.name()).await?, SearchResults::default());
    check_rate(&session, &topic.name, Quota::ReadRate).await?;
    let mut remaining = match &search.after {
        Some(after) => parse_remaining(after, &topic)?,
        None => locate(&session, &topic, search.partition, &mut results.unavailable_partitions).await?,
    };
    let presentation = Presentation::new(&session.api, search.max_value_bytes, search.decode);
    let (started, mut bytes) = (Instant::now(), 0);
    while results.items.len() < limit as usize
        && bytes < MAX_RESPONSE_BYTES
        && started.elapsed() < DURATION
        && (results.scanned_bytes == 0 || probe_rate(&session, &topic.name, Quota::ReadRate, None).await.is_ok())
        && let Some((partition, offsets)) = remaining.pop_first()
    {
        let page = session.search(&topic, partition, offsets.clone(), &query, limit - results.items.len() as u32).await;
        let SearchPage { records, remaining: mut rest, scanned_bytes, unreadable_records, .. } =
            match page.map_err(ApiError::from) {
                Err(error) if error.is_transient() => {
                    results.unavailable_partitions.push(partition);
                    continue;
                }
                page => page?,
            };
        for record in records {
            if bytes >= MAX_RESPONSE_BYTES {
                rest.start = record.offset;
                break;
            }
            let record = Record::received(record, presentation);
            bytes += record.size();
            results.items.push(record);
        }
        results.searched_records += length(&(offsets.start..rest.start.min(rest.end)));
        results.scanned_bytes += scanned_bytes;
        results.unreadable_records += unreadable_records;
        remaining.extend((!rest.is_empty()).then_some((partition, rest)));
    }
    results.remaining_records = remaining.values().map(length).fold(0, u64::saturating_add);
    let next = remaining.iter().map(|(partition, Range { start, end })| format!("{partition}.{start}.{end}"));
    results.next = text(next.collect::<Vec<_>>().join("-"));
    let records = results.items.iter_mut().map(|record| (topic.name.as_str(), record));
    presentation.decode(&session.api, records.collect()).await;
    Ok(Json(results))
}

fn length(offsets: &Range<Offset>) -> u64 {
    offsets.end.0.saturating_sub(offsets.start.0)
}

async fn locate(session: &Session, topic: &Topic, only: Option<u32>, unavailable: &mut Vec<u32>) -> Result<Remaining> {
    let partitions: Vec<u32> = only.map_or_else(|| (0..topic.partitions).collect(), |one| vec![one]);
    let (count, mut remaining) = (partitions.len(), Remaining::new());
    let bounds = stream::iter(partitions).map(|partition| async move {
        (
            partition,
            if_available_within(LOCATE_TIMEOUT, count, async { Ok(session.bounds(topic, partition, None).await?) })
                .await,
        )
    });
    for (partition, bounds) in bounds.buffered(CONCURRENCY).collect::<Vec<_>>().await {
        match bounds?.map(|bounds| bounds.earliest..bounds.stable_offset) {
            Some(offsets) => remaining.extend((!offsets.is_empty()).then_some((partition, offsets))),
            None => unavailable.push(partition),
        }
    }
    Ok(remaining)
}

fn parse_remaining(text: &str, topic: &Topic) -> Result<Remaining> {
    let parse = |entry: &str| {
        let (partition, offsets) = entry.split_once('.')?;
        let (start, end) = offsets.split_once('.')?;
        let partition = partition.parse().ok().filter(|partition| *partition < topic.partitions)?;
        Some((partition, Offset(start.parse().ok()?)..Offset(end.parse().ok()?)))
    };
    let invalid =
        || ApiError::invalid(format!("invalid after `{}`; expected the `next` of a search of this topic", shown(text)));
    text.split('-').map(parse).collect::<Option<_>>().ok_or_else(invalid)
}
