//! Following a cache's changes with long polls.

use std::time::Duration;

use axum::Json;
use bytes::Bytes;
use futures_util::future::select_all;
use lockgate_client::Cache;
use lockgate_wire::proto::{CacheEventKind, WatchCacheOk};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::caches::{collection_type, invalid_position};
use super::record::{MAX_RESPONSE_BYTES, encode};
use super::{MAX_WAIT_MS, Routes, TopicPath};
use crate::error::{Result, bounded};
use crate::extract::{Path, Query};
use crate::session::Session;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(follow_cache_changes))
}

parameters! {
    Following in Query {
        prefix: Option<String>,
        /// The `next` of the previous response. Without it, the response has only the current position.
        after: Option<String>,
        #[param(maximum = 30000)]
        wait_ms: Option<u32>,
    }
}
response! {
    CacheChange {
        kind: CacheChangeKind,
        partition: u32,
        key: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_base64: Option<String>,
        /// Only for `put`.
        value: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        version: u64,
        /// Only for a collection: `hash`, `set`, `zset`, `list` or `stream`.
        #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
        value_type: Option<&'static str>,
    }
}
response! { CacheChanges { items: Vec<CacheChange>, next: String, } }

/// `resync`: changes of the partition were missed.
#[derive(Clone, Copy, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CacheChangeKind {
    Put,
    Delete,
    Expire,
    Evict,
    Touch,
    Resync,
}

impl CacheChange {
    fn new(kind: CacheChangeKind, (partition, version): (u32, u64), key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        let ((key, key_base64), (value, value_base64)) = (encode(key), encode(value));
        Self { kind, partition, key, key_base64, value, value_base64, version, value_type: None }
    }
}

/// Follow a cache's changes
#[utoipa::path(get, path = in_topic!("/cache/changes"), params(TopicPath, Following),
    responses((status = 200, description = "In order per partition.", body = CacheChanges)))]
async fn follow_cache_changes(
    mut session: Session,
    Path(path): Path<TopicPath>,
    Query(query): Query<Following>,
) -> Result<Json<CacheChanges>> {
    let wait = Duration::from_millis(bounded("wait_ms", query.wait_ms.unwrap_or(0), 0..=MAX_WAIT_MS)?.into());
    let (cache, prefix) = (session.cache(&path.name()).await?, Bytes::from(query.prefix.unwrap_or_default()));
    let mut follower = Follower::new(&cache, query.after.as_deref())?;
    for partition in 0..cache.topic().partitions {
        if follower.bytes < MAX_RESPONSE_BYTES {
            let after = follower.positions[partition as usize];
            follower.take(partition, cache.changes(partition, prefix.clone(), after, Duration::ZERO).await?);
        }
    }
    if follower.items.is_empty() && query.after.is_some() && !wait.is_zero() {
        // The other partitions' polls are still in flight afterwards.
        session.is_reusable = false;
        let polls = (0..)
            .zip(&follower.positions)
            .map(|(partition, after)| Box::pin(cache.changes(partition, prefix.clone(), *after, wait)));
        let (response, partition, _) = select_all(polls.collect::<Vec<_>>()).await;
        follower.take(partition as u32, response?);
    }
    let next = follower.positions.iter().flatten().map(u64::to_string).collect::<Vec<_>>().join(".");
    Ok(Json(CacheChanges { items: follower.items, next }))
}

/// One request's progress through the partitions' changes.
struct Follower {
    positions: Vec<Option<u64>>,
    items: Vec<CacheChange>,
    bytes: usize,
}

impl Follower {
    fn new(cache: &Cache, after: Option<&str>) -> Result<Self> {
        let count = cache.topic().partitions as usize;
        let parse = |text: &str| {
            let positions: Vec<Option<u64>> =
                text.splitn(count + 1, '.').map(|position| position.parse().ok()).collect();
            let is_valid = positions.len() == count && positions.iter().all(Option::is_some);
            if is_valid { Ok(positions) } else { Err(invalid_position(text)) }
        };
        Ok(Self { positions: after.map_or(Ok(vec![None; count]), parse)?, items: Vec::new(), bytes: 0 })
    }

    fn take(&mut self, partition: u32, WatchCacheOk { events, position, resync }: WatchCacheOk) {
        self.positions[partition as usize] = Some(position);
        self.items.extend(resync.then(|| CacheChange::new(CacheChangeKind::Resync, (partition, position), None, None)));
        for event in events {
            let kind = match event.kind() {
                CacheEventKind::Put => CacheChangeKind::Put,
                CacheEventKind::Delete => CacheChangeKind::Delete,
                CacheEventKind::Expire => CacheChangeKind::Expire,
                CacheEventKind::Evict => CacheChangeKind::Evict,
                CacheEventKind::Touch => CacheChangeKind::Touch,
            };
            let value = (kind == CacheChangeKind::Put).then_some(&event.value[..]);
            let change = CacheChange::new(kind, (partition, event.version), Some(&event.key), value);
            self.items.push(CacheChange { value_type: collection_type(event.value_type()), ..change });
            self.bytes += event.key.len() + event.value.len() + size_of::<CacheChange>();
        }
    }
}
