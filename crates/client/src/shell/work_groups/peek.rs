//! Reads a work group's unsettled messages: lists their offsets, then fetches their records.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, decode, split};
use lockgate_wire::{Offset, proto};

use super::{WorkGroups, checked};
use crate::core::Resend;
use crate::error::ClientError;
use crate::record::ReceivedRecord;
use crate::shell::Partial;

/// Messages per listing; the most that brokers allow.
const PAGE: u32 = 1_000;

/// An unsettled message.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeekedMessage {
    /// Its record.
    pub record: ReceivedRecord,
    /// Its state when it was listed.
    pub state: proto::MessageState,
    /// Its failed attempts.
    pub failures: u32,
}

/// Iterates over unsettled messages by partition and offset. Created by [`WorkGroups::peek`].
pub struct Peek {
    groups: WorkGroups,
    group: String,
    /// The offsets that remain to be listed, by partition.
    ranges: Vec<Range<u64>>,
    unavailable: Vec<u32>,
    chosen: Option<BTreeSet<(u32, Offset)>>,
    partition: u32,
    listed: VecDeque<proto::MessageSummary>,
    fetched: VecDeque<PeekedMessage>,
}

impl Peek {
    pub(super) fn new(groups: WorkGroups, group: &str, stats: &[proto::DescribeWorkOk]) -> Self {
        let ranges = stats.iter().map(|stats| stats.first_unsettled..stats.high_watermark).collect();
        let (listed, fetched) = Default::default();
        Self {
            groups,
            group: group.to_owned(),
            ranges,
            unavailable: Vec::new(),
            chosen: None,
            partition: 0,
            listed,
            fetched,
        }
    }

    pub(super) fn of_available(groups: WorkGroups, group: &str, mut stats: Partial<proto::DescribeWorkOk>) -> Self {
        let partitions = 0..groups.topic.partitions;
        let all = Vec::from_iter(partitions.map(|partition| stats.available.remove(&partition).unwrap_or_default()));
        Self { unavailable: stats.unavailable, ..Self::new(groups, group, &all) }
    }

    /// Leaves out all other messages, and so needs only the partitions of these to be available.
    pub(super) async fn of_chosen(
        groups: WorkGroups,
        group: &str,
        chosen: BTreeSet<(u32, Offset)>,
    ) -> Result<Self, ClientError> {
        let mut stats = vec![proto::DescribeWorkOk::default(); groups.topic.partitions as usize];
        for (partition, stats) in (0..).zip(&mut stats) {
            if chosen.range((partition, Offset(0))..(partition + 1, Offset(0))).next().is_some() {
                *stats = groups.describe(checked(group)?, partition, false).await?;
            }
        }
        Ok(Self { chosen: Some(chosen), ..Self::new(groups, group, &stats) })
    }

    /// The partitions that [`WorkGroups::peek_available`] has left out, in ascending order.
    pub fn unavailable_partitions(&self) -> &[u32] {
        &self.unavailable
    }

    /// Returns the next message, or `None` at the end. Cancel-safe, and can be called again after an error.
    ///
    /// # Errors
    /// As [`WorkGroups`], and [`ClientError::Corrupt`].
    pub async fn next(&mut self) -> Result<Option<PeekedMessage>, ClientError> {
        while self.fetched.is_empty() {
            match (self.listed.front(), self.ranges.get(self.partition as usize)) {
                (Some(first), _) => self.fetch(Offset(first.offset)).await?,
                (None, Some(range)) if range.is_empty() => self.partition += 1,
                (None, Some(range)) => self.list(range.clone()).await?,
                (None, None) => break,
            }
        }
        Ok(self.fetched.pop_front())
    }

    async fn list(&mut self, mut range: Range<u64>) -> Result<(), ClientError> {
        if let Some(chosen) = &self.chosen {
            let mut left = chosen.range((self.partition, Offset(range.start))..(self.partition, Offset(range.end)));
            let Some((_, first)) = left.next() else {
                self.partition += 1;
                return Ok(());
            };
            range.start = first.0;
        }
        let WorkGroups { client, topic } = &self.groups;
        let (topic_id, partition, group) = (client.id_of(topic)?, self.partition, self.group.clone());
        let list = proto::ListMessages { topic_id, partition, group, from: range.start, limit: PAGE };
        let ok: proto::ListMessagesOk = client.call(&list, Resend::Safe).await?;
        self.listed.extend(ok.messages.into_iter().filter(|message| range.contains(&message.offset)));
        let last = self.listed.back().filter(|_| ok.more);
        self.ranges[partition as usize].start = last.map_or(range.end, |last| last.offset + 1);
        if let Some(chosen) = &self.chosen {
            self.listed.retain(|message| chosen.contains(&(partition, Offset(message.offset))));
        }
        Ok(())
    }

    /// Fetches the records of the first listed messages. Skips those that were removed since they were listed.
    async fn fetch(&mut self, from: Offset) -> Result<(), ClientError> {
        let (WorkGroups { client, topic }, partition) = (&self.groups, self.partition);
        let fetched = match client.fetch(topic, partition, from, 0, Duration::ZERO).await {
            Err(ClientError::OffsetOutOfRange { earliest, .. }) if earliest > from => {
                self.listed.retain(|message| message.offset >= earliest.0);
                return Ok(());
            }
            result => result?,
        };
        let corrupt = |error| ClientError::Corrupt { partition, offset: from, error };
        for (index, batch) in split(fetched.batches).enumerate() {
            let batch = batch.and_then(|batch| decode(batch, MAX_DECOMPRESSED_BYTES)).map_err(corrupt)?;
            let append_time_ms = fetched.append_time_ms.get(index).copied().unwrap_or(batch.header.max_timestamp);
            for (offset, record) in batch.records {
                // Compaction has removed these.
                while self.listed.pop_front_if(|listed| listed.offset < offset.0).is_some() {}
                let Some(summary) = self.listed.pop_front_if(|listed| listed.offset == offset.0) else { continue };
                let (timestamp_ms, key, value, headers) =
                    (record.timestamp_ms, record.key, record.value, record.headers);
                let record = ReceivedRecord { partition, offset, timestamp_ms, append_time_ms, key, value, headers };
                self.fetched.push_back(PeekedMessage { record, state: summary.state(), failures: summary.failures });
            }
        }
        // These are transaction markers or aborted records.
        self.listed.retain(|listed| listed.offset >= fetched.next_offset.0);
        if self.listed.front().is_some_and(|first| first.offset == from.0) {
            let problem = format!("offset {from} of partition {partition} was listed, but a fetch did not return it");
            return Err(ClientError::Protocol(problem));
        }
        Ok(())
    }
}
