//! Caches. Keys travel in the query or the body, since a path cannot carry arbitrary bytes.

use std::time::Duration;

use axum::Json;
use bytes::Bytes;
use lockgate_catalog::access::quota::Quota;
use lockgate_client::{Cache, CacheEntry, CacheStats, CacheValue, Condition, ElementCursor, KeyCursor, PutOptions};
use lockgate_wire::elements::format_score;
use lockgate_wire::name::shown;
use lockgate_wire::proto::ValueType;
use lockgate_wire::{Error, ErrorKind};
use utoipa_axum::routes;

use super::quotas::{check_rate, check_rate_for};
use super::reading::{PARTITION_TIMEOUT, if_any_responded, unless_unavailable};
use super::record::{decode, encode};
use super::{PAGE, Routes, TopicPath};
use crate::body_memory::BodyMemory;
use crate::error::{ApiError, Result, bounded};
use crate::extract::{BODY_BYTES, Body, Path, Query};
use crate::session::Session;

const MAX_BODY_BYTES: usize = crate::extract::VALUE_BODY_BYTES;
const MAX_KEYS: usize = 100;
/// JavaScript could not read such a time back exactly.
const TOO_LONG_MS: u64 = 1 << 53;
/// Keys that are read at once, and the values that one response may have.
const KEYS_AT_ONCE: usize = 8;
const MAX_VALUES_BYTES: usize = lockgate_wire::cache::MAX_ITEM_BYTES;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(describe_cache))
        .routes(routes!(list_cache_keys))
        .routes(routes!(get_cache_entry, put_cache_entry, delete_cache_entry))
        .routes(routes!(get_cache_entries))
        .routes(routes!(list_cache_elements))
        .routes(routes!(increment_cache_entry))
        .routes(routes!(touch_cache_entry))
}

parameters! { KeyQuery in Query { key: Option<String>, key_base64: Option<String>, } }
parameters! {
    Counting in Query {
        /// Leave out unavailable partitions instead of failing.
        partial: Option<bool>,
    }
}
parameters! { Deletion in Query { key: Option<String>, key_base64: Option<String>, if_version: Option<u64>, } }
parameters! {
    Listing in Query {
        prefix: Option<String>,
        /// The `next` of the previous page.
        cursor: Option<String>,
        /// Approximate. Default: 100.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
        /// Leave out unavailable partitions instead of failing.
        partial: Option<bool>,
    }
}
parameters! {
    ElementListing in Query {
        key: Option<String>,
        key_base64: Option<String>,
        /// The `next` of the previous page.
        cursor: Option<String>,
        /// Approximate. Default: 100.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
    }
}
body! {
    CachePut {
        key: Option<String>,
        key_base64: Option<String>,
        value: Option<String>,
        value_base64: Option<String>,
        /// Default: the topic's `ttl_ms`.
        #[schema(minimum = 1)]
        ttl_ms: Option<u64>,
        #[serde(default)]
        if_absent: bool,
        if_version: Option<u64>,
    }
}
body! {
    /// At most 100 keys.
    CacheGet {
        #[serde(default)]
        keys: Vec<String>,
        #[serde(default)]
        keys_base64: Vec<String>,
    }
}
body! {
    CacheIncrement {
        key: Option<String>,
        key_base64: Option<String>,
        /// Default: 1.
        by: Option<i64>,
        /// Applies if this creates the key.
        #[schema(minimum = 1)]
        ttl_ms: Option<u64>,
    }
}
body! {
    CacheTouch {
        key: Option<String>,
        key_base64: Option<String>,
        /// Without it, the key no longer expires.
        #[schema(minimum = 1)]
        ttl_ms: Option<u64>,
    }
}
response! { CachePartition { partition: u32, keys: u64, bytes: u64, } }
response! {
    CacheTotals {
        keys: u64,
        bytes: u64,
        partitions: Vec<CachePartition>,
        /// Unless this is empty, the totals are only lower bounds.
        unavailable_partitions: Vec<u32>,
    }
}
response! {
    CacheItem {
        /// Null if it is in `key_base64`.
        key: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_base64: Option<String>,
        /// Null in a listing, for a collection, or if it is in `value_base64`.
        value: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        value_bytes: usize,
        version: u64,
        /// Null if the key does not expire.
        ttl_ms: Option<u64>,
        /// Only for a collection: `hash`, `set`, `zset`, `list` or `stream`.
        #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
        value_type: Option<&'static str>,
        /// The length of a collection.
        #[serde(skip_serializing_if = "Option::is_none")]
        elements: Option<u64>,
    }
}
response! {
    CacheElement {
        /// A hash's field, a set's member, a list's element or an entry's id. Null if it is in `element_base64`.
        element: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        element_base64: Option<String>,
        /// Only in a hash.
        #[serde(skip_serializing_if = "Option::is_none")]
        value: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        /// Only in a sorted set: a decimal number, `inf` or `-inf`.
        #[serde(skip_serializing_if = "Option::is_none")]
        score: Option<String>,
        /// Only in a stream.
        #[serde(skip_serializing_if = "Option::is_none")]
        fields: Option<Vec<CacheField>>,
    }
}
response! {
    CacheElements {
        /// `hash`, `set`, `zset`, `list` or `stream`.
        #[serde(rename = "type")]
        value_type: &'static str,
        /// The length of the whole collection.
        elements: u64,
        items: Vec<CacheElement>,
        next: Option<String>,
        /// Only for a stream.
        #[serde(skip_serializing_if = "Option::is_none")]
        groups: Option<Vec<CacheStreamGroup>>,
    }
}
response! {
    CacheField {
        name: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        name_base64: Option<String>,
        value: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
    }
}
response! {
    CacheStreamGroup {
        name: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        name_base64: Option<String>,
        consumers: u64,
        /// The entries that are delivered and not acknowledged.
        pending: u64,
        unread: u64,
    }
}
response! {
    CacheKeys {
        items: Vec<CacheItem>,
        next: Option<String>,
        /// The listing lacks keys unless this is empty on every page.
        unavailable_partitions: Vec<u32>,
    }
}
response! { CacheItems { items: Vec<Option<CacheItem>>, } }
response! { CacheVersion { version: u64, } }
response! { CacheDeleted { existed: bool, } }
response! { CacheSum { value: i64, version: u64, } }

impl CacheItem {
    fn new(key: &[u8], CacheEntry { value, version, ttl, .. }: CacheEntry) -> Self {
        let (value_bytes, ttl_ms) = (value.len(), ttl.map(|ttl| ttl.as_millis() as u64));
        let ((key, key_base64), (value, value_base64)) = (encode(Some(key)), encode(Some(&value)));
        Self { key, key_base64, value, value_base64, value_bytes, version, ttl_ms, value_type: None, elements: None }
    }

    fn of_any_type(key: &[u8], found: CacheValue) -> Self {
        let value_type = collection_type(found.value_type);
        let (key, key_base64) = encode(Some(key));
        let (value, value_base64) = encode(value_type.is_none().then_some(&found.value[..]));
        Self {
            key,
            key_base64,
            value,
            value_base64,
            value_bytes: found.value_bytes as usize,
            version: found.version,
            ttl_ms: found.ttl.map(|ttl| ttl.as_millis() as u64),
            value_type,
            elements: value_type.map(|_| found.elements),
        }
    }
}

pub(super) fn collection_type(value_type: ValueType) -> Option<&'static str> {
    (value_type != ValueType::String).then_some(value_type.name())
}

fn required(name: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes> {
    decode(&format!("the {name}"), text, base64)?
        .ok_or_else(|| ApiError::invalid(format!("give {name} or {name}_base64")))
}

fn ttl(ttl_ms: Option<u64>) -> Result<Option<Duration>> {
    match ttl_ms {
        Some(ms @ (0 | TOO_LONG_MS..)) => {
            Err(ApiError::invalid(format!("ttl_ms is {ms}; it must be at least 1 and below {TOO_LONG_MS}, or omitted")))
        }
        ttl_ms => Ok(ttl_ms.map(Duration::from_millis)),
    }
}

fn not_found(key: &[u8]) -> ApiError {
    ApiError::new(ErrorKind::KeyNotFound, format!("key `{}` does not exist", shown(&String::from_utf8_lossy(key))))
}

pub(super) fn invalid_position(text: &str) -> ApiError {
    ApiError::invalid(format!("invalid position `{}`; use the `next` of the previous response", shown(text)))
}

/// The totals of the partitions that respond, and the numbers of the others.
async fn available_stats(cache: &Cache) -> Result<(Vec<CacheStats>, Vec<u32>)> {
    Ok(match if_any_responded(cache.available_stats().await)? {
        Some(stats) => (stats.available.into_values().collect(), stats.unavailable),
        None => (Vec::new(), (0..cache.topic().partitions).collect()),
    })
}

/// Count a cache's keys and bytes
#[utoipa::path(get, path = in_topic!("/cache"), params(TopicPath, Counting),
    responses((status = 200, description = "In total and per partition.", body = CacheTotals)))]
async fn describe_cache(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(counting): Query<Counting>,
) -> Result<Json<CacheTotals>> {
    let cache = session.cache(&path.name()).await?;
    let (all, unavailable_partitions) = if counting.partial == Some(true) {
        available_stats(&cache).await?
    } else {
        (cache.stats().await?, Vec::new())
    };
    let partitions =
        all.iter().map(|one| CachePartition { partition: one.partition, keys: one.keys, bytes: one.bytes });
    let (keys, bytes) = (all.iter().map(|one| one.keys).sum(), all.iter().map(|one| one.bytes).sum());
    Ok(Json(CacheTotals { keys, bytes, partitions: partitions.collect(), unavailable_partitions }))
}

/// List keys
#[utoipa::path(get, path = in_topic!("/cache/keys"), params(TopicPath, Listing),
    responses((status = 200, description = "Unordered. A page can be empty before the end.", body = CacheKeys)))]
async fn list_cache_keys(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(listing): Query<Listing>,
) -> Result<Json<CacheKeys>> {
    let limit = bounded("limit", listing.limit.unwrap_or(100), 1..=PAGE)?;
    let from = KeyCursor(listing.cursor.map_or(Ok(0), |text| text.parse().map_err(|_| invalid_position(&text)))?);
    let cache = session.cache(&path.name()).await?;
    let prefix = listing.prefix.unwrap_or_default();
    let whole = async { cache.keys(&prefix, from, limit).await.map_err(ApiError::from) };
    // Only a page that runs into an unavailable partition pays for asking all of them.
    let whole = match listing.partial {
        Some(true) => unless_unavailable(PARTITION_TIMEOUT, whole).await?,
        _ => Some(whole.await?),
    };
    let (page, unavailable_partitions) = match whole {
        Some(page) => (page, Vec::new()),
        None => {
            let (_, unavailable) = available_stats(&cache).await?;
            (cache.keys_except(&prefix, from, limit, &unavailable).await?, unavailable)
        }
    };
    let items = page.keys.into_iter().map(|one| {
        let ((key, key_base64), value_bytes) = (encode(Some(&one.key)), one.value_bytes as usize);
        let value_type = collection_type(one.value_type());
        CacheItem {
            key,
            key_base64,
            value: None,
            value_base64: None,
            value_bytes,
            version: one.version,
            ttl_ms: one.ttl_ms,
            value_type,
            elements: value_type.map(|_| one.elements),
        }
    });
    Ok(Json(CacheKeys {
        items: items.collect(),
        next: page.next.map(|next| next.0.to_string()),
        unavailable_partitions,
    }))
}

/// Get a key
#[utoipa::path(get, path = in_topic!("/cache/entry"), params(TopicPath, KeyQuery),
    responses((status = 200, description = "The key exists.", body = CacheItem)))]
async fn get_cache_entry(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(query): Query<KeyQuery>,
) -> Result<Json<CacheItem>> {
    let key = required("key", query.key, query.key_base64)?;
    check_rate_for(&session, &path.name(), Quota::ReadRate, Some(key.len()), &BodyMemory::default()).await?;
    let entry = session.cache(&path.name()).await?.get(&key).await?.ok_or_else(|| not_found(&key))?;
    Ok(Json(CacheItem::new(&key, entry)))
}

/// Store a value
#[utoipa::path(put, path = in_topic!("/cache/entry"), params(TopicPath), request_body = CachePut,
    responses((status = 200, description = "Stored.", body = CacheVersion)))]
async fn put_cache_entry(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(put, memory): Body<CachePut, MAX_BODY_BYTES>,
) -> Result<Json<CacheVersion>> {
    let (key, value) = (required("key", put.key, put.key_base64)?, required("value", put.value, put.value_base64)?);
    let condition = match (put.if_absent, put.if_version) {
        (true, Some(_)) => return Err(ApiError::invalid("if_absent and if_version exclude each other; give one")),
        (true, None) => Condition::IfAbsent,
        (false, version) => version.map_or(Condition::Always, Condition::IfVersion),
    };
    check_rate_for(&session, &path.name(), Quota::PublishRate, Some(key.len() + value.len()), &memory).await?;
    let options = PutOptions { ttl: ttl(put.ttl_ms)?, condition };
    Ok(Json(CacheVersion { version: session.cache(&path.name()).await?.put_with(key, value, options).await? }))
}

/// Delete a key
#[utoipa::path(delete, path = in_topic!("/cache/entry"), params(TopicPath, Deletion),
    responses((status = 200, description = "It does not exist now.", body = CacheDeleted)))]
async fn delete_cache_entry(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(query): Query<Deletion>,
) -> Result<Json<CacheDeleted>> {
    let key = required("key", query.key, query.key_base64)?;
    let condition = query.if_version.map_or(Condition::Always, Condition::IfVersion);
    Ok(Json(CacheDeleted { existed: session.cache(&path.name()).await?.delete_if(key, condition).await? }))
}

/// Get several keys
#[utoipa::path(post, path = in_topic!("/cache/get"), params(TopicPath), request_body = CacheGet,
    responses((status = 200, description = "For `keys`, then `keys_base64`; null for a missing key.", body = CacheItems)))]
async fn get_cache_entries(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(get, _): Body<CacheGet, BODY_BYTES, MAX_KEYS>,
) -> Result<Json<CacheItems>> {
    bounded("the number of keys", (get.keys.len() + get.keys_base64.len()) as u32, 0..=MAX_KEYS as u32)?;
    let binary = get.keys_base64.into_iter().map(|key| required("key", None, Some(key)));
    let keys = get.keys.into_iter().map(|key| Ok(key.into())).chain(binary).collect::<Result<Vec<Bytes>>>()?;
    check_rate(&session, &path.name(), Quota::ReadRate).await?;
    let (cache, mut items, mut bytes) = (session.cache(&path.name()).await?, Vec::new(), 0);
    for keys in keys.chunks(KEYS_AT_ONCE) {
        let entries = cache.inspect(keys.to_vec()).await?;
        bytes += entries.iter().flatten().map(|entry| entry.value.len()).sum::<usize>();
        if bytes > MAX_VALUES_BYTES {
            let message = format!("the values exceed {MAX_VALUES_BYTES} bytes; request fewer keys");
            return Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(MAX_VALUES_BYTES as u64).into());
        }
        items
            .extend(keys.iter().zip(entries).map(|(key, entry)| entry.map(|entry| CacheItem::of_any_type(key, entry))));
    }
    Ok(Json(CacheItems { items }))
}

/// List the entries of a hash, set, sorted set, list or stream
#[utoipa::path(get, path = in_topic!("/cache/elements"), params(TopicPath, ElementListing),
    responses((status = 200, description = "In order for a list, a sorted set or a stream.", body = CacheElements)))]
async fn list_cache_elements(
    session: Session,
    Path(path): Path<TopicPath>,
    Query(query): Query<ElementListing>,
) -> Result<Json<CacheElements>> {
    let key = required("key", query.key, query.key_base64)?;
    let limit = bounded("limit", query.limit.unwrap_or(100), 1..=PAGE)?;
    let from = ElementCursor(query.cursor.map_or(Ok(0), |text| text.parse().map_err(|_| invalid_position(&text)))?);
    check_rate(&session, &path.name(), Quota::ReadRate).await?;
    let cache = session.cache(&path.name()).await?;
    let found = cache.inspect([key.clone()]).await?.pop().flatten().ok_or_else(|| not_found(&key))?;
    let Some(value_type) = collection_type(found.value_type) else {
        let key = shown(&String::from_utf8_lossy(&key));
        return Err(ApiError::invalid(format!("key `{key}` holds a string; read it from cache/entry")));
    };
    let is_stream = found.value_type == ValueType::Stream;
    let groups = if is_stream { cache.stream_groups(key.clone()).await? } else { Vec::new() };
    let groups = groups.into_iter().map(|one| {
        let (name, name_base64) = encode(Some(&one.name[..]));
        CacheStreamGroup {
            name,
            name_base64,
            consumers: one.consumer_count,
            pending: one.pending_count,
            unread: one.unread,
        }
    });
    let groups = is_stream.then(|| groups.collect());
    let page = cache.elements(key, found.value_type, from, limit).await?;
    let items = page.elements.into_iter().map(|one| {
        let (element, element_base64) = encode(Some(&one.element[..]));
        let (value, value_base64) = encode(one.value.as_deref());
        let fields = one.fields.iter().map(|(name, value)| {
            let [(name, name_base64), (value, value_base64)] = [name, value].map(|part| encode(Some(&part[..])));
            CacheField { name, name_base64, value, value_base64 }
        });
        let fields = is_stream.then(|| fields.collect());
        CacheElement { element, element_base64, value, value_base64, score: one.score.map(format_score), fields }
    });
    let next = page.next.map(|next| next.0.to_string());
    Ok(Json(CacheElements { value_type, elements: found.elements, items: items.collect(), next, groups }))
}

/// Add to an integer
#[utoipa::path(post, path = in_topic!("/cache/incr"), params(TopicPath), request_body = CacheIncrement,
    responses((status = 200, description = "A missing key counted as 0.", body = CacheSum)))]
async fn increment_cache_entry(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(incr, _): Body<CacheIncrement>,
) -> Result<Json<CacheSum>> {
    let (key, ttl) = (required("key", incr.key, incr.key_base64)?, ttl(incr.ttl_ms)?);
    check_rate_for(&session, &path.name(), Quota::PublishRate, Some(key.len()), &BodyMemory::default()).await?;
    let (value, version) = session.cache(&path.name()).await?.incr(key, incr.by.unwrap_or(1), ttl).await?;
    Ok(Json(CacheSum { value, version }))
}

/// Change a key's time to live
#[utoipa::path(post, path = in_topic!("/cache/touch"), params(TopicPath), request_body = CacheTouch,
    responses((status = 200, description = "Changed.", body = CacheVersion)))]
async fn touch_cache_entry(
    session: Session,
    Path(path): Path<TopicPath>,
    Body(touch, _): Body<CacheTouch>,
) -> Result<Json<CacheVersion>> {
    let (key, ttl) = (required("key", touch.key, touch.key_base64)?, ttl(touch.ttl_ms)?);
    let version = session.cache(&path.name()).await?.touch(&key, ttl).await?.ok_or_else(|| not_found(&key))?;
    Ok(Json(CacheVersion { version }))
}
