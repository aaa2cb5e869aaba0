//! Records as JSON. Bytes that are UTF-8 appear as text, and others in a field with the suffix `_base64`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lockgate_amqp::text::{self, Delivered};
use lockgate_client::{ReceivedRecord, RecordHeader};
use lockgate_schemas::Part;
use lockgate_wire::{Offset, batch};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::decoding::{Decoded, Item, decode_all};
use crate::Api;
use crate::error::{ApiError, Result};

/// A response takes no further record once it has this many bytes of them.
pub(super) const MAX_RESPONSE_BYTES: usize = 4 << 20;

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    name: String,
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl Header {
    pub(super) fn decode(self) -> Result<RecordHeader> {
        Ok(RecordHeader { name: self.name.into(), value: decode("a header's value", self.value, self.value_base64)? })
    }
}

response! {
    Record {
        partition: u32,
        offset: u64,
        timestamp_ms: i64,
        /// Null if there is none, or if it is in `key_base64`.
        key: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        key_base64: Option<String>,
        /// Null if there is none, or if it is in `value_base64`.
        value: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        value_base64: Option<String>,
        /// The value's whole size.
        value_bytes: usize,
        /// The value was cut to `max_value_bytes`.
        is_truncated: bool,
        headers: Vec<Header>,
        /// Present if it was published over AMQP, or has passed a dead-letter exchange.
        #[serde(skip_serializing_if = "Option::is_none")]
        amqp: Option<AmqpDelivery>,
        /// With `decode`, if the key names a schema and the node has a schema registry.
        #[serde(skip_serializing_if = "Option::is_none")]
        key_decoded: Option<Box<Decoded>>,
        /// The same for the value.
        #[serde(skip_serializing_if = "Option::is_none")]
        value_decoded: Option<Box<Decoded>>,
    }
}
response! {
    /// What an AMQP consumer gets beside the body.
    AmqpDelivery {
        exchange: String,
        routing_key: String,
        /// Named as in RabbitMQ's management API, with the message's own `headers`.
        properties: BTreeMap<String, Value>,
        /// The most recent first: `queue`, `reason`, `count`, `time_ms`, `exchange`, `routing_keys` and
        /// `original_expiration`.
        deaths: Vec<Value>,
    }
}

impl AmqpDelivery {
    fn of(record: &batch::Record) -> Self {
        let Delivered { exchange, routing_key, properties } = Delivered::of(record, "", 0);
        Self { exchange, routing_key, properties: properties.into_iter().collect(), deaths: text::deaths(record) }
    }
}

/// How a request wants its records. The default is whole and undecoded.
#[derive(Clone, Copy, Default)]
pub(super) struct Presentation {
    max_value_bytes: Option<u32>,
    is_decoded: bool,
}

impl Presentation {
    pub(super) fn new(api: &Api, max_value_bytes: Option<u32>, decode: Option<bool>) -> Self {
        Self { max_value_bytes, is_decoded: decode == Some(true) && api.0.settings.schema_registry.is_some() }
    }

    fn max_bytes(self) -> usize {
        self.max_value_bytes.map_or(usize::MAX, |max| max as usize)
    }

    /// Completes the records of a response, each of which comes with the full name of its topic.
    pub(super) async fn decode(self, api: &Api, records: Vec<(&str, &mut Record)>) {
        let mut items = Vec::new();
        for (topic, record) in records {
            let parts = [(&mut record.key_decoded, usize::MAX), (&mut record.value_decoded, self.max_bytes())];
            for (decoded, max_bytes) in parts {
                items.extend(decoded.as_deref_mut().map(|decoded| Item { topic, decoded, max_bytes }));
            }
        }
        decode_all(api, items).await;
    }
}

impl Record {
    pub(super) fn new(partition: u32, offset: Offset, record: batch::Record, presentation: Presentation) -> Self {
        let find = |part| presentation.is_decoded.then(|| Decoded::find(part, &record)).flatten();
        let [key_decoded, value_decoded] = [Part::Key, Part::Value].map(find);
        let amqp = text::is_amqp(&record).then(|| AmqpDelivery::of(&record));
        let value_bytes = record.value.as_ref().map_or(0, Bytes::len);
        let max = presentation.max_bytes();
        let (key, key_base64) = encode(record.key.as_deref());
        let (value, value_base64) = encode(record.value.as_deref().map(|value| prefix(value, max)));
        let header = |header: RecordHeader| {
            let (value, value_base64) = encode(header.value.as_deref());
            Header { name: String::from_utf8_lossy(&header.name).into(), value, value_base64 }
        };
        let (timestamp_ms, headers) = (record.timestamp_ms, record.headers.into_iter().map(header).collect());
        let is_truncated = value_bytes > max;
        Self {
            partition,
            offset: offset.0,
            timestamp_ms,
            key,
            key_base64,
            value,
            value_base64,
            value_bytes,
            is_truncated,
            headers,
            amqp,
            key_decoded,
            value_decoded,
        }
    }

    pub(super) fn received(record: ReceivedRecord, presentation: Presentation) -> Self {
        let ReceivedRecord { partition, offset, timestamp_ms, key, value, headers, .. } = record;
        Self::new(partition, offset, batch::Record { key, value, headers, timestamp_ms }, presentation)
    }

    /// Roughly its size as JSON, plus the bytes that have yet to be decoded.
    pub(super) fn size(&self) -> usize {
        let size = |texts: [&Option<String>; 2]| texts.into_iter().flatten().map(String::len).sum::<usize>() + 32;
        let headers = self.headers.iter().map(|header| header.name.len() + size([&header.value, &header.value_base64]));
        let amqp = self.amqp.as_ref().and_then(|amqp| serde_json::to_vec(amqp).ok()).map_or(0, |json| json.len());
        let pending: usize = self.key_decoded.iter().chain(&self.value_decoded).map(|decoded| decoded.size()).sum();
        let content = size([&self.key, &self.key_base64]) + size([&self.value, &self.value_base64]);
        content + headers.sum::<usize>() + amqp + pending
    }
}

/// At most `max` bytes, without splitting a character of text.
fn prefix(bytes: &[u8], max: usize) -> &[u8] {
    let Some(cut) = bytes.get(..max).filter(|cut| cut.len() < bytes.len()) else { return bytes };
    match std::str::from_utf8(cut) {
        Err(error) if error.error_len().is_none() => &cut[..error.valid_up_to()],
        _ => cut,
    }
}

pub(super) fn encode(bytes: Option<&[u8]>) -> (Option<String>, Option<String>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| STANDARD.encode(bytes))) {
        None => (None, None),
        Some(Ok(text)) => (Some(text.to_owned()), None),
        Some(Err(base64)) => (None, Some(base64)),
    }
}

pub(super) fn decode(what: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(ApiError::invalid(format!("{what} is given both as text and in base64; give one"))),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(ApiError::invalid(format!("{what} is not padded base64: {error}"))),
        },
        (text, None) => Ok(text.map(Bytes::from)),
    }
}
