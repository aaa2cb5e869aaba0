//! Where a partition starts and ends, given its Kafka transactions.

use lockgate_wire::{Offset, proto};

use super::client::Client;
use crate::core::{Resend, Topic};
use crate::error::ClientError;

/// The result of [`Client::bounds`]. Without transactions, its three ends are equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Bounds {
    /// The earliest retained offset.
    pub earliest: Offset,
    /// The end of the log, including open transactions.
    pub high_watermark: Offset,
    /// Where readers wait: the start of the first open transaction, or else the high watermark.
    pub stable_offset: Offset,
    /// Only transaction markers and aborted records follow this offset.
    pub records_end: Offset,
    /// If a time was requested: the offset and timestamp of the first readable record at or after it.
    pub at: Option<(Offset, i64)>,
}

impl Bounds {
    /// Returns the retained offsets that a reader at this position has yet to pass, up to the last record.
    pub fn lag(&self, position: Offset) -> u64 {
        self.records_end.0.saturating_sub(position.max(self.earliest).0)
    }

    /// Returns the position `count` offsets before the end of the readable records, or the earliest one.
    pub fn last(&self, count: u64) -> Offset {
        Offset(self.stable_offset.min(self.records_end).0.saturating_sub(count)).max(self.earliest)
    }
}

impl Client {
    /// Like [`list_offsets`](Self::list_offsets), with the ends that Kafka transactions set for readers.
    ///
    /// # Errors
    /// [`ClientError::NotFound`], [`ClientError::Unavailable`].
    pub async fn bounds(
        &self,
        topic: &Topic,
        partition: u32,
        timestamp_ms: Option<i64>,
    ) -> Result<Bounds, ClientError> {
        let topic_id = self.id_of(topic)?;
        self.request_bounds(proto::ListOffsets { topic_id, partition, timestamp_ms, ..Default::default() }).await
    }

    /// Like [`bounds`](Self::bounds), for a caller that will not read the records. Any grant on the topic is enough.
    pub(super) async fn monitor_bounds(
        &self,
        topic: &Topic,
        partition: u32,
        timestamp_ms: Option<i64>,
    ) -> Result<Bounds, ClientError> {
        let topic_id = self.id_of(topic)?;
        let request = proto::ListOffsets { topic_id, partition, timestamp_ms, is_monitor: true, ..Default::default() };
        self.request_bounds(request).await
    }

    async fn request_bounds(&self, request: proto::ListOffsets) -> Result<Bounds, ClientError> {
        let ok: proto::ListOffsetsOk = self.call(&request, Resend::Safe).await?;
        Ok(Bounds {
            earliest: Offset(ok.earliest_offset),
            high_watermark: Offset(ok.high_watermark),
            stable_offset: Offset(ok.stable_offset.unwrap_or(ok.high_watermark)),
            records_end: Offset(ok.records_end.unwrap_or(ok.high_watermark)),
            at: ok.offset.zip(ok.timestamp_ms).map(|(offset, timestamp)| (Offset(offset), timestamp)),
        })
    }
}
