//! Records to publish and records received.

use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::batch;
use lockgate_wire::queue::header;
use lockgate_wire::{Offset, WallMs};

use crate::core::milliseconds;

pub use lockgate_wire::batch::RecordHeader;

/// A record to be published.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// Determines the partition, so records with the same key stay in order. Batches of records without a key are
    /// spread across partitions.
    pub key: Option<Bytes>,
    /// The value; null is distinct from empty.
    pub value: Option<Bytes>,
    /// Named values, in order; names may repeat.
    pub headers: Vec<RecordHeader>,
    /// Unix time in milliseconds; `None` means the time of the send.
    pub timestamp_ms: Option<i64>,
}

impl Record {
    /// Creates a record with this value.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// Sets the key.
    pub fn with_key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Appends a header.
    pub fn with_header(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push(RecordHeader { name: name.into(), value: Some(value.into()) });
        self
    }

    /// Delays the first delivery to workers by this long after the append, at most 365 days. Queue topics only.
    pub fn with_delay(self, delay: Duration) -> Self {
        self.with_duration(header::DELAY, delay)
    }

    /// Makes the message expire this long after the append, at most 365 days. Queue topics only.
    pub fn with_ttl(self, ttl: Duration) -> Self {
        self.with_duration(header::TTL, ttl)
    }

    /// Sets the priority. A queue with `max_priority` delivers higher ones first, and other topics ignore it.
    pub fn with_priority(mut self, priority: u8) -> Self {
        self.headers.retain(|known| known.name != header::PRIORITY);
        self.with_header(header::PRIORITY, priority.to_string())
    }

    /// Makes the publish safe to repeat: within the topic's `dedup_window_ms`, a partition stores only the first record
    /// with this id, of 1 to 1 024 bytes. For a record without a key, the id selects the partition.
    pub fn with_dedup_id(mut self, id: impl Into<Bytes>) -> Self {
        self.headers.retain(|known| known.name != header::DEDUP_ID);
        self.with_header(header::DEDUP_ID, id)
    }

    fn with_duration(mut self, name: &'static str, duration: Duration) -> Self {
        self.headers.retain(|header| header.name != name);
        self.with_header(name, milliseconds(duration).to_string())
    }

    pub(crate) fn into_wire(self, now: impl FnOnce() -> WallMs) -> batch::Record {
        let timestamp_ms = self.timestamp_ms.unwrap_or_else(|| now().0);
        batch::Record { key: self.key, value: self.value, headers: self.headers, timestamp_ms }
    }
}

/// A received record. Its bytes share a buffer of up to about 100 KiB with other records, so copy any data that you
/// keep for long.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReceivedRecord {
    /// Its partition.
    pub partition: u32,
    /// Its offset in the partition.
    pub offset: Offset,
    /// Unix time in milliseconds: the producer's timestamp, or the append time if the topic is configured for it; -1
    /// means none.
    pub timestamp_ms: i64,
    /// When the leader appended it, as Unix time in milliseconds.
    pub append_time_ms: i64,
    /// Its key.
    pub key: Option<Bytes>,
    /// Its value; null is distinct from empty.
    pub value: Option<Bytes>,
    /// Its headers, in order.
    pub headers: Vec<RecordHeader>,
}

/// The location of a published record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// Its partition.
    pub partition: u32,
    /// Its offset, or the first record's offset for a whole batch; `None` with [`Ack::None`](crate::Ack::None).
    pub offset: Option<Offset>,
    /// When the leader appended it, as Unix time in milliseconds; `None` with [`Ack::None`](crate::Ack::None).
    pub append_time_ms: Option<i64>,
    /// An earlier attempt had already appended the batch, or a record with the same deduplication id. The offset is that
    /// attempt's.
    pub duplicate: bool,
}
