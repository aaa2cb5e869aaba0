//! Records as JSON. Bytes that are UTF-8 appear as text, and others in a field with the suffix `_base64`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use lockgate_amqp::text::{self, Delivered};
use lockgate_client::{ReceivedRecord, RecordHeader};
use lockgate_wire::{Offset, batch};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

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

impl Record {
    pub(super) fn new(partition: u32, offset: Offset, record: batch::Record, max_value_bytes: Option<u32>) -> Self {
        let amqp = text::is_amqp(&record).then(|| AmqpDelivery::of(&record));
        let value_bytes = record.value.as_ref().map_or(0, Bytes::len);
        let max = max_value_bytes.map_or(usize::MAX, |max| max as usize);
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
        }
    }

    pub(super) fn received(record: ReceivedRecord, max_value_bytes: Option<u32>) -> Self {
        let ReceivedRecord { partition, offset, timestamp_ms, key, value, headers, .. } = record;
        Self::new(partition, offset, batch::Record { key, value, headers, timestamp_ms }, max_value_bytes)
    }

    /// Roughly its size as JSON.
    pub(super) fn size(&self) -> usize {
        let size = |texts: [&Option<String>; 2]| texts.into_iter().flatten().map(String::len).sum::<usize>() + 32;
        let headers = self.headers.iter().map(|header| header.name.len() + size([&header.value, &header.value_base64]));
        let amqp = self.amqp.as_ref().and_then(|amqp| serde_json::to_vec(amqp).ok()).map_or(0, |json| json.len());
        size([&self.key, &self.key_base64]) + size([&self.value, &self.value_base64]) + headers.sum::<usize>() + amqp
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
