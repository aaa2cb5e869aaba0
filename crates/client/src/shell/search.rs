//! Searches a partition on its leader.

use std::ops::Range;

use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, Record, decode, split};
use lockgate_wire::{Offset, proto};

use super::client::Client;
use crate::core::{Resend, Topic};
use crate::error::ClientError;
use crate::record::ReceivedRecord;

/// The result of one [`Client::search`].
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct SearchPage {
    /// The matches, in offset order. There may be none although more follow.
    pub records: Vec<ReceivedRecord>,
    /// The offsets that have yet to be searched, up to the high watermark. It is empty at the end.
    pub remaining: Range<Offset>,
    /// The stored size of the batches that were examined.
    pub scanned_bytes: u64,
    /// Records that were skipped because the broker could not decode their batches.
    pub unreadable_records: u64,
}

impl Client {
    /// Has the broker search a range of offsets for up to `max_records` matches (at most 10,000; 0 means that many).
    /// One call examines about 32 MiB, so repeat it with [`SearchPage::remaining`] until that is empty. Offsets that
    /// are no longer retained are skipped.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the kind `invalid_request` or `forbidden`; [`ClientError::NotFound`],
    /// [`ClientError::Unavailable`], [`ClientError::Corrupt`].
    pub async fn search(
        &self,
        topic: &Topic,
        partition: u32,
        offsets: Range<Offset>,
        query: &proto::SearchQuery,
        max_records: u32,
    ) -> Result<SearchPage, ClientError> {
        let request = proto::Search {
            topic_id: self.id_of(topic)?,
            partition,
            offset: offsets.start.0,
            end_offset: Some(offsets.end.0),
            query: Some(query.clone()),
            max_records,
        };
        let (found, batches): (proto::SearchOk, _) = self.call_with(&request, None, Resend::Safe).await?;
        let mut records = Vec::new();
        for (batch, append_time_ms) in split(batches).zip(found.append_time_ms) {
            let corrupt = |error| ClientError::Corrupt { partition, offset: offsets.start, error };
            let batch = batch.and_then(|batch| decode(batch, MAX_DECOMPRESSED_BYTES)).map_err(corrupt)?;
            for (offset, Record { key, value, headers, timestamp_ms }) in batch.records {
                if found.offsets.binary_search(&offset.0).is_ok() {
                    records.push(ReceivedRecord {
                        partition,
                        offset,
                        timestamp_ms,
                        append_time_ms,
                        key,
                        value,
                        headers,
                    });
                }
            }
        }
        Ok(SearchPage {
            records,
            remaining: Offset(found.next_offset)..offsets.end.min(Offset(found.high_watermark)),
            scanned_bytes: found.scanned_bytes,
            unreadable_records: found.unreadable_records,
        })
    }
}
