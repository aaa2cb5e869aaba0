//! The data that a disaster recovery may have lost, and the history events that must hold nevertheless.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Event, Observation, SettingsEvent, TopicEvent};
use crate::time::Time;

/// The recoveries of a run.
#[derive(Default, Debug)]
pub struct Losses {
    /// Each recovered partition, with the offset from which its leader reports a possible loss.
    partitions: BTreeMap<PartitionId, Option<u64>>,
    /// The version from which the catalog was recovered, and when a later one first appeared.
    catalog: Option<(u64, Time)>,
}

impl Losses {
    /// Whether nothing was recovered.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.catalog.is_none()
    }

    /// The catalog has recorded a recovery of this partition.
    pub fn partition_recovered(&mut self, partition: PartitionId) {
        self.partitions.insert(partition, None);
    }

    /// The catalog continues from this version, which was the newest until `superseded`.
    pub fn catalog_recovered(&mut self, version: u64, superseded: Time) {
        self.catalog = Some((version, superseded));
    }

    /// A leader reports a possible loss. That excuses nothing in a partition that was not recovered.
    pub fn reported(&mut self, partition: PartitionId, from: u64) {
        self.partitions.entry(partition).and_modify(|known| *known = Some(from));
    }

    /// Whether the partition was recovered, and its leader has not reported a possible loss yet.
    pub fn is_unreported(&self, partition: PartitionId) -> bool {
        self.partitions.get(&partition) == Some(&None)
    }

    /// The parts of an event from before the recovery that must still hold.
    pub fn surviving(&self, event: &Event) -> Vec<Event> {
        let lost_from = |partition: &PartitionId| self.partitions.get(partition).map(|from| from.unwrap_or(u64::MAX));
        if let (Some(partition), claims) = event.claims()
            && let Some(from) = lost_from(&partition)
        {
            // A record that was read is as much a promise as one that was acknowledged.
            let kept = claims.iter().filter(|placed| placed.end() <= from);
            let promise = |placed| Observation::Acknowledged { placed, partition, duplicate: false };
            return kept.map(|placed| Event { observation: promise(*placed), ..*event }).collect();
        }
        let holds = match &event.observation {
            Observation::Opened { partition, .. }
            | Observation::Bounds { partition, .. }
            | Observation::Purged { partition, .. } => lost_from(partition).is_none(),
            Observation::Stamped { partition, offset, .. } => lost_from(partition).is_none_or(|from| *offset < from),
            Observation::Topic { observation: TopicEvent::Done { .. } | TopicEvent::Seen { .. }, .. } => {
                self.catalog.is_none_or(|(_, superseded)| event.at < superseded)
            }
            Observation::Settings(SettingsEvent::Changed { version, .. } | SettingsEvent::Seen { version, .. }) => {
                self.catalog.is_none_or(|(recovered, _)| *version <= recovered)
            }
            // Their clients are gone, and nothing reads this state again.
            Observation::Cursor { .. }
            | Observation::Work(_)
            | Observation::Group(_)
            | Observation::MixedGroup(_)
            | Observation::Backup(_)
            | Observation::Cache(_)
            | Observation::Transfer(_)
            | Observation::Kafka(..)
            | Observation::KafkaTransaction(_)
            | Observation::Counter(..)
            | Observation::Redis(_)
            | Observation::Amqp(_)
            | Observation::Accounting(_)
            | Observation::Table(_) => false,
            _ => true,
        };
        if holds { vec![event.clone()] } else { Vec::new() }
    }
}
