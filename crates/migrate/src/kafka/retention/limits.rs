//! Measures a mirror against its limits of age and size.

use lockgate_wire::proto::{self, DescribeTopicOk};
use lockgate_wire::value;

use super::size;
use crate::concurrently;
use crate::fault::{Fault, Result};
use crate::kafka::target::{Mirror, Target, mirrored};

/// The least time for which a raised limit keeps the oldest record.
const GRACE_MS_MIN: u64 = 3_600_000;

#[derive(Clone, Copy)]
pub(super) enum Limit {
    AgeMs(u64),
    Bytes(u64),
}

/// A limit that some partition exceeds.
pub(super) struct Excess {
    pub(super) limit: Limit,
    /// A value that keeps every record, with half of the limit to spare.
    pub(super) sufficient: u64,
}

impl Excess {
    pub(super) fn setting(&self) -> &'static str {
        match self.limit {
            Limit::AgeMs(_) => "retention_ms",
            Limit::Bytes(_) => "retention_bytes",
        }
    }

    /// Kafka's name.
    pub(super) fn config(&self) -> String {
        self.setting().replace('_', ".")
    }
}

/// A mirror, as it was described.
pub(super) struct Retained<'a> {
    target: &'a Target,
    topic: DescribeTopicOk,
}

impl<'a> Retained<'a> {
    /// `None` unless the topic is a mirror.
    pub(super) async fn read(target: &'a Target, name: &str) -> Result<Option<Self>> {
        Ok(target.describe(name).await?.filter(|topic| mirrored(topic).is_some()).map(|topic| Self { target, topic }))
    }

    pub(super) fn mirror(&self, partition: u32) -> Mirror<'a> {
        Mirror { target: self.target, topic_id: self.topic.topic_id, partition }
    }

    pub(super) fn setting(&self, name: &str) -> &str {
        self.topic.settings.iter().find(|setting| setting.name == name).map_or("", |setting| &setting.value)
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.setting("cleanup").contains("compact")
    }

    pub(super) async fn excesses(&self) -> Result<Vec<Excess>> {
        let mut excesses = Vec::new();
        if !self.setting("cleanup").contains("delete") {
            return Ok(excesses);
        }
        let partitions = 0..self.topic.partitions.len() as u32;
        let most = |all: Vec<Result<u64>>| all.into_iter().try_fold(0, |most, one| one.map(|one| one.max(most)));
        if let Some(limit) = value::duration_ms(self.setting("retention_ms"))
            && let oldest = most(concurrently(partitions.clone().map(|one| self.age_ms(one, 0))).await)?
            && oldest > limit
        {
            excesses.push(Excess { limit: Limit::AgeMs(limit), sufficient: oldest + GRACE_MS_MIN.max(limit / 2) });
        }
        if let Some(limit) = value::size(self.setting("retention_bytes"))
            && let largest = most(partitions.map(|one| self.size_bytes(one)).collect())?
            && largest > limit
        {
            excesses.push(Excess { limit: Limit::Bytes(limit), sufficient: largest + limit / 2 });
        }
        Ok(excesses)
    }

    /// Whether the limit may remove a record from this offset on.
    pub(super) async fn removes(&self, limit: Limit, partition: u32, offset: u64) -> Result<bool> {
        match limit {
            Limit::AgeMs(limit) => Ok(self.age_ms(partition, offset).await? > limit),
            Limit::Bytes(limit) => {
                size::exceeds(self.mirror(partition), offset, self.size_bytes(partition)?, limit).await
            }
        }
    }

    /// The age by which the first record from this offset on expires, or 0 without one.
    async fn age_ms(&self, partition: u32, offset: u64) -> Result<u64> {
        let request = proto::MeasureLag { topic_id: self.topic.topic_id, partition, offset, may_read: true };
        let lag: proto::MeasureLagOk = self.target.call(&request).await?;
        let has_records = offset.max(lag.earliest_offset) < lag.records_end.unwrap_or(lag.high_watermark);
        Ok(lag.age_ms.filter(|_| has_records).unwrap_or(0))
    }

    fn size_bytes(&self, partition: u32) -> Result<u64> {
        let described = self.topic.partitions.get(partition as usize).filter(|one| one.error.is_none());
        let unknown = || Fault::transient(format!("partition {partition} of {} is unavailable", self.topic.name));
        described.map(|one| one.size_bytes).ok_or_else(unknown)
    }
}
