//! A restored partition has exactly its point's batches, at their offsets. Only a size limit may delete any, because
//! retention by age is on hold.

use std::collections::BTreeMap;
use std::ops::Range;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{BackupEvent, BackupLog, Event, Facts, Observation, PlacedBatch};

#[derive(Default)]
pub(super) struct RestoresEqualTheirPoint {
    /// By point and partition. A point from before the workload has no entries, and no records.
    offsets: BTreeMap<(String, PartitionId), Range<u64>>,
    /// The batches of all points, by offset.
    batches: BTreeMap<PartitionId, BTreeMap<u64, PlacedBatch>>,
}

impl RestoresEqualTheirPoint {
    fn check(&self, log: &BackupLog, facts: &Facts) -> Verdict {
        let BackupLog { point, partition, offsets, batches } = log;
        let saved = self.offsets.get(&(point.clone(), *partition)).cloned().unwrap_or_default();
        let topic = facts.topic(partition.topic);
        let is_trimmed = topic.expires_per_replica && topic.retention_ms.is_none() && offsets.start > saved.start;
        if offsets.end != saved.end || (offsets.start != saved.start && !is_trimmed) {
            return Err(format!("point {point} has {saved:?} of partition {partition}, and its restore {offsets:?}"));
        }
        let known = self.batches.get(partition).into_iter().flat_map(BTreeMap::values);
        let mut expected = known.filter(|placed| placed.end().min(offsets.end) > placed.offset.max(offsets.start));
        let mut restored = batches.iter();
        loop {
            match (expected.next(), restored.next()) {
                (None, None) => return Ok(()),
                (one, other) if one == other => {}
                (one, other) => {
                    return Err(format!("point {point}, partition {partition}: {one:?} is restored as {other:?}"));
                }
            }
        }
    }
}

impl Invariant for RestoresEqualTheirPoint {
    fn name(&self) -> &'static str {
        "restores_equal_their_point"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Backup(BackupEvent::Stored(log, _)) => {
                self.offsets.insert((log.point.clone(), log.partition), log.offsets.clone());
                let places = log.batches.iter().map(|placed| (placed.offset, *placed));
                self.batches.entry(log.partition).or_default().extend(places);
                Ok(())
            }
            Observation::Backup(BackupEvent::Restored(log)) => self.check(log, facts),
            _ => Ok(()),
        }
    }
}
