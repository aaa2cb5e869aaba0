//! What a disaster recovery may have lost, and which events of the history hold in spite of it.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Event, SettingsEvent, TopicEvent, What};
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

    /// What must still hold of an event from before the recovery.
    pub fn surviving(&self, event: &Event) -> Vec<Event> {
        let lost_from = |partition: &PartitionId| self.partitions.get(partition).map(|from| from.unwrap_or(u64::MAX));
        if let (Some(partition), claims) = event.claims()
            && let Some(from) = lost_from(&partition)
        {
            // A record that was read is as much a promise as one that was acknowledged.
            let kept = claims.iter().filter(|placed| placed.end() <= from);
            let promise = |placed| What::Acknowledged { placed, partition, duplicate: false };
            return kept.map(|placed| Event { what: promise(*placed), ..*event }).collect();
        }
        let holds = match &event.what {
            What::Opened { partition, .. } | What::Bounds { partition, .. } | What::Purged { partition, .. } => {
                lost_from(partition).is_none()
            }
            What::Stamped { partition, offset, .. } => lost_from(partition).is_none_or(|from| *offset < from),
            What::Topic { what: TopicEvent::Done { .. } | TopicEvent::Seen { .. }, .. } => {
                self.catalog.is_none_or(|(_, superseded)| event.at < superseded)
            }
            What::Settings(SettingsEvent::Changed { version, .. } | SettingsEvent::Seen { version, .. }) => {
                self.catalog.is_none_or(|(recovered, _)| *version <= recovered)
            }
            // Their clients are gone, and nothing reads this state again.
            What::Cursor { .. } | What::Work(_) | What::Group(_) | What::Cache(_) => false,
            _ => true,
        };
        if holds { vec![event.clone()] } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Life, Placed};
    use crate::invariants::Judge;

    /// Whether it is acceptable that only the first `left` of three acknowledged records are in partition 0.
    fn accepts(losses: &Losses, left: u32) -> bool {
        let (partition, mut judge) = (PartitionId::default(), Judge::default());
        let event = |what| Event { at: 1, client: 1, life: Life::default(), what };
        let placed = |batch: u32| Placed { offset: batch.into(), records: 1, batch };
        for batch in 0..3 {
            let sent = What::Sent { batch, partition, chain: 1, version: 0 };
            let acknowledged = What::Acknowledged { placed: placed(batch), partition, duplicate: false };
            let events = [sent, acknowledged].map(event);
            events.iter().flat_map(|event| losses.surviving(event)).for_each(|event| judge.observe(&event));
        }
        let batches = (0..left).map(placed).collect();
        judge.observe(&event(What::Audited { partition, earliest: 0, high_watermark: left.into(), batches }));
        judge.finish(2);
        judge.violation().is_none()
    }

    #[test]
    fn records_may_be_lost_only_in_a_recovered_partition_and_from_the_reported_offset() {
        let (mut losses, partition) = (Losses::default(), PartitionId::default());
        losses.reported(partition, 2);
        assert!(accepts(&losses, 3) && !accepts(&losses, 2));
        losses.partition_recovered(partition);
        assert!(!accepts(&losses, 2));
        losses.reported(partition, 2);
        assert!(accepts(&losses, 2) && !accepts(&losses, 1));
    }

    #[test]
    fn only_catalog_changes_after_the_recovered_version_may_be_lost() {
        let mut losses = Losses::default();
        losses.catalog_recovered(7, 100);
        let holds = |at, what| !losses.surviving(&Event { at, client: 1, life: Life::default(), what }).is_empty();
        let changed = |version| What::Settings(SettingsEvent::Changed { from: 0, version, value: 1 });
        assert!(holds(200, changed(7)) && !holds(200, changed(8)));
        let done = || What::Topic { name: "orders".into(), what: TopicEvent::Done { operation: 1, topic: None } };
        assert!(holds(99, done()) && !holds(100, done()));
    }
}
