//! One page of a key listing.

use bytes::Bytes;
use lockgate_wire::cache::RESPONSE_BYTES;
use lockgate_wire::proto::{CacheKey, ScanCache, ScanCacheOk};

use crate::service::cache::state::Table;

/// Bounds the work of a request whose prefix matches few keys.
const MAX_EXAMINED: usize = 8_192;

/// The cursor is a hash, so a page ends only between hashes. Crafted collisions beyond twice the bounds are skipped.
pub(super) fn scan(table: &Table, request: &ScanCache, time: i64) -> ScanCacheOk {
    let mut response = ScanCacheOk { total_keys: table.len(), total_bytes: table.bytes(), ..ScanCacheOk::default() };
    if request.limit == 0 {
        return response;
    }
    let (mut bytes, mut previous) = (0, None);
    for (examined, item) in table.items_from(request.cursor).enumerate() {
        let is_beyond = |factor| bytes >= factor * RESPONSE_BYTES || examined >= factor * MAX_EXAMINED;
        if previous != Some(item.hash) && (response.keys.len() >= request.limit as usize || is_beyond(1)) {
            response.next = Some(item.hash);
            break;
        }
        if is_beyond(2) {
            response.next = item.hash.checked_add(1);
            break;
        }
        previous = Some(item.hash);
        if item.expires > time && item.key().starts_with(&request.prefix) {
            let (key, value_bytes) = (Bytes::copy_from_slice(item.key()), item.value().len() as u32);
            bytes += key.len();
            response.keys.push(CacheKey { key, version: item.version(), value_bytes, ttl_ms: item.ttl_ms(time) });
        }
    }
    response
}
