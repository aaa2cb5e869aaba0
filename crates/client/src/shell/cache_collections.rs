//! Reading the hashes, sets, sorted sets, lists and streams that Redis clients store in a cache.

use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, decode_score, pack};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{
    CacheAction, CacheFault, CacheOp, CacheResult, ElementAction, ElementOp, StreamEntry, StreamGroup, StreamOptions,
    StreamResult, ValueType,
};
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
    /// A hash's field, a set's member, a list's element or the id of a stream's entry.
    pub element: Bytes,
    /// Only in a hash.
    pub value: Option<Bytes>,
    /// Only in a sorted set.
    pub score: Option<f64>,
    /// Only in a stream: names and values.
    pub fields: Vec<(Bytes, Bytes)>,
}

/// A position in a collection; the default is its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ElementCursor(pub u64);

/// A part of a collection.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct ElementPage {
    /// Those of a list, a sorted set or a stream are in order.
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
            fields: Vec::new(),
        });
    }
    elements
}

fn decode_stream(result: &CacheResult) -> Result<StreamResult, ClientError> {
    StreamResult::of(result).ok_or_else(|| ClientError::Protocol("the result for a stream is malformed".into()))
}

fn stream_element(entry: &StreamEntry) -> CacheElement {
    let mut parts = Unpack(&entry.fields).map(|part| entry.fields.slice_ref(part));
    let fields = std::iter::from_fn(|| parts.next().zip(parts.next())).collect();
    CacheElement { element: entry.id.unwrap_or_default().to_string().into(), value: None, score: None, fields }
}

impl Cache {
    /// The groups of a Redis stream, by name and without their consumers. A missing key has none.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_request` if the key has another type.
    pub async fn stream_groups(&self, key: impl AsRef<[u8]>) -> Result<Vec<StreamGroup>, ClientError> {
        let (key, list) =
            (Bytes::copy_from_slice(key.as_ref()), ElementOp::new(ElementAction::GroupList, ValueType::Stream));
        let results =
            self.execute(self.partition_of(&key), vec![list.on(key, StreamOptions::default().pack())]).await?;
        Ok(decode_stream(&results[0])?.groups)
    }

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
    /// an ordered collection changes meanwhile, they may skip or repeat entries.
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
            ValueType::Stream => (ElementAction::StreamRange, StreamOptions::default().pack()),
            _ => (ElementAction::Range, Bytes::new()),
        };
        let mut limit = u64::from(limit.clamp(1, MAX_PAGE_ELEMENTS));
        loop {
            let op = ElementOp { offset, limit: Some(limit), with_values: true, ..ElementOp::new(action, value_type) };
            let ops = vec![op.on(key.clone(), arguments.clone())];
            let result = cache.execute(self.partition_of(&key), ops).await?.swap_remove(0);
            match result.fault() {
                CacheFault::None if value_type == ValueType::Stream => {
                    let elements = Vec::from_iter(decode_stream(&result)?.entries.iter().map(stream_element));
                    let next = (elements.len() as u64 == limit).then_some(ElementCursor(offset.saturating_add(limit)));
                    return Ok(ElementPage { elements, next });
                }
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
