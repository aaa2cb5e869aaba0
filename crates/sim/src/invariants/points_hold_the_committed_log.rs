//! A point has the batches that clients see at the same offsets, including every one that was acknowledged before its
//! time. Its log starts later than 0 only after a purge or by retention, which `retention_respects_age` checks.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{BackupEvent, BackupLog, Event, Facts, Observation, PlacedBatch};
use crate::time::Time;

/// The invariant's name.
pub const NAME: &str = "points_hold_the_committed_log";

/// Batches by offset.
type Places = BTreeMap<u64, PlacedBatch>;

#[derive(Default)]
pub(super) struct PointsHoldTheCommittedLog(BTreeMap<PartitionId, Log>);

#[derive(Default)]
struct Log {
    /// What clients have seen.
    claimed: Places,
    /// What points have.
    stored: Places,
    /// The time and the end offset of each acknowledgement.
    acknowledged: Vec<(Time, u64)>,
    /// The highest offset of any purge request.
    purged: u64,
}

impl Log {
    fn add_point(&mut self, log: &BackupLog, time: Time, facts: &Facts) -> Verdict {
        let BackupLog { point, partition, offsets, batches } = log;
        for placed in batches {
            if let Some(other) = conflict(&self.claimed, placed).or(conflict(&self.stored, placed)) {
                return Err(format!("point {point}, partition {partition}: {placed:?} where the log has {other:?}"));
            }
            self.stored.insert(placed.offset, *placed);
        }
        let due = self.acknowledged.iter().filter(|(at, _)| *at < time).map(|(_, end)| *end).max().unwrap_or(0);
        if offsets.end < due {
            let seconds = time as f64 / 1e9;
            return Err(format!(
                "point {point} has {offsets:?} of partition {partition}, but offsets up to {due} were acknowledged \
                 before {seconds:.3} s"
            ));
        }
        if offsets.start > self.purged && !facts.topic(partition.topic).expires_per_replica {
            return Err(format!("point {point} has {offsets:?} of partition {partition}, and lacks retained records"));
        }
        Ok(())
    }
}

/// Another batch that overlaps this one.
fn conflict(places: &Places, placed: &PlacedBatch) -> Option<PlacedBatch> {
    let (_, last) = places.range(..placed.end()).next_back()?;
    (last.end() > placed.offset && last != placed).then_some(*last)
}

impl Invariant for PointsHoldTheCommittedLog {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Backup(BackupEvent::Stored(log, time)) => {
                return self.0.entry(log.partition).or_default().add_point(log, *time, facts);
            }
            Observation::Acknowledged { placed, partition, .. } => {
                self.0.entry(*partition).or_default().acknowledged.push((event.at, placed.end()));
            }
            Observation::Purging { partition, before } => {
                let log = self.0.entry(*partition).or_default();
                log.purged = log.purged.max(*before);
            }
            _ => {}
        }
        let (Some(partition), claims) = event.claims() else { return Ok(()) };
        let log = self.0.entry(partition).or_default();
        for placed in claims {
            if let Some(other) = conflict(&log.stored, placed) {
                return Err(format!("partition {partition}: a point has {other:?} where the log has {placed:?}"));
            }
            log.claimed.insert(placed.offset, *placed);
        }
        Ok(())
    }
}
