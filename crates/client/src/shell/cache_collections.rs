//! Reading the hashes, sets, sorted sets and lists that Redis clients store in a cache.

use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, decode_score, pack};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{CacheAction, CacheFault, CacheOp, CacheResult, ElementAction, ElementOp, ValueType};
use lockgate_wire::{Error, ErrorKind};

use super::Cache;
use crate::error::ClientError;

const MAX_PAGE_ELEMENTS: u32 = 1000;

/// A key of any type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CacheValue {
    /// Its type.
    pub value_type: ValueType,
    /// The value of a string; empty for a collection.
    pub value: Bytes,
    /// The size of the string or the collection.
    pub value_bytes: u32,
    /// The number of elements in a collection; 0 for a string.
    pub elements: u64,
    /// Grows with every change of the key, and is never reused.
    pub version: u64,
    /// The remaining time to live, if the key has one.
    pub ttl: Option<Duration>,
}

/// An entry of a collection.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct CacheElement {
    /// A hash's field, a set's member or a list's element.
    pub element: Bytes,
    /// Only in a hash.
    pub value: Option<Bytes>,
    /// Only in a sorted set.
    pub score: Option<f64>,
}

/// A position in a collection; the default is its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ElementCursor(pub u64);

/// A part of a collection.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ElementPage {
    /// Those of a list or a sorted set are in order.
    pub elements: Vec<CacheElement>,
    /// `None` at the end.
    pub next: Option<ElementCursor>,
}

fn value_of(result: CacheResult, elements: u64) -> Option<CacheValue> {
    let value_type = result.value_type();
    let CacheResult { existed, value, value_bytes, version, ttl_ms, .. } = result;
    let ttl = ttl_ms.map(Duration::from_millis);
    existed.then_some(CacheValue { value_type, value, value_bytes, elements, version, ttl })
}

fn unpack(packed: &Bytes, value_type: ValueType) -> Vec<CacheElement> {
    let (mut parts, mut elements) = (Unpack(packed), Vec::new());
    while let Some(element) = parts.next() {
        let second = if value_type.has_values() { parts.next() } else { None };
        elements.push(CacheElement {
            element: packed.slice_ref(element),
            value: second.filter(|_| value_type == ValueType::Hash).map(|value| packed.slice_ref(value)),
            score: second.filter(|_| value_type == ValueType::SortedSet).map(decode_score),
        });
    }
    elements
}

impl Cache {
    /// Like [`Self::get_many`], but describes a collection instead of failing.
    pub async fn inspect<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<CacheValue>>, ClientError> {
        let keys: Vec<Bytes> = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        let (cache, mut values) = (self.accepting_faults(), Vec::new());
        let results = cache.read_many(keys.clone()).await?;
        for (key, result) in keys.into_iter().zip(results) {
            values.push(match result.fault() {
                CacheFault::None => value_of(result, 0),
                _ => cache.describe(key, result.value_type()).await?,
            });
        }
        Ok(values)
    }

    /// Also reads the value, since a string may have replaced the collection.
    async fn describe(&self, key: Bytes, value_type: ValueType) -> Result<Option<CacheValue>, ClientError> {
        let about = CacheOp::new(CacheAction::Get, key.clone());
        let count = ElementOp::new(ElementAction::Count, value_type).on(key.clone(), Bytes::new());
        let ops = vec![CacheOp { return_value: true, ..about.clone() }, about, count];
        match &self.execute(self.partition_of(&key), ops).await?[..] {
            [string, ..] if string.fault() == CacheFault::None => Ok(value_of(string.clone(), 0)),
            [_, about, count] => Ok(value_of(about.clone(), count.number.unwrap_or(0).unsigned_abs())),
            _ => Err(ClientError::Protocol("the Cache response has the wrong number of results".into())),
        }
    }

    /// Returns about `limit` entries of a collection, 1 to 1000. A missing key is empty. The pages are no snapshot: if
    /// a list or a sorted set changes meanwhile, they may skip or repeat entries.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_request` if the key has another type.
    pub async fn elements(
        &self,
        key: impl AsRef<[u8]>,
        value_type: ValueType,
        ElementCursor(offset): ElementCursor,
        limit: u32,
    ) -> Result<ElementPage, ClientError> {
        let (cache, key) = (self.accepting_faults(), Bytes::copy_from_slice(key.as_ref()));
        let refused = |kind, problem: String| {
            let message = format!("key `{}` {problem}", shown(&String::from_utf8_lossy(&key)));
            ClientError::Refused(Error::new(kind, message))
        };
        let (action, arguments) = match value_type {
            ValueType::String => return Err(ClientError::InvalidArgument("a string has no elements".into())),
            ValueType::Hash | ValueType::Set => (ElementAction::Scan, pack(["*"])),
            _ => (ElementAction::Range, Bytes::new()),
        };
        let mut limit = u64::from(limit.clamp(1, MAX_PAGE_ELEMENTS));
        loop {
            let op = ElementOp { offset, limit: Some(limit), with_values: true, ..ElementOp::new(action, value_type) };
            let ops = vec![op.on(key.clone(), arguments.clone())];
            let result = cache.execute(self.partition_of(&key), ops).await?.swap_remove(0);
            match result.fault() {
                CacheFault::None => {
                    let number = result.number.unwrap_or(0).unsigned_abs();
                    let next = match action {
                        ElementAction::Scan => (number != 0).then_some(number),
                        _ => (number == limit).then_some(offset.saturating_add(number)),
                    };
                    let elements = unpack(&result.value, value_type);
                    return Ok(ElementPage { elements, next: next.map(ElementCursor) });
                }
                CacheFault::WrongType => {
                    let problem = format!("holds a {}, not a {}", result.value_type().name(), value_type.name());
                    return Err(refused(ErrorKind::InvalidRequest, problem));
                }
                _ if limit > 1 => limit = limit.div_ceil(8),
                _ => {
                    return Err(refused(ErrorKind::RequestTooLarge, "has an element that is too large to read".into()));
                }
            }
        }
    }
}
