//! Retention by age deletes nothing that is younger than the retention time, by the log's clock. That clock starts from
//! the broker's wall clock when a process starts or becomes leader, and follows later jumps only at a bounded rate. In
//! a cluster, every clock change is reported, and the log's clock is never ahead of all wall clocks.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{BackupEvent, Event, Facts, Observation};
use crate::time::{MS, Time};

/// The maximum rate of the log's clock while it follows a jump.
const RATE: i64 = 2;
/// The tolerance on top of that rate.
const SLACK_MS: i64 = 2_000;
/// The rounding error of a difference between two times in whole milliseconds.
const ROUNDING_MS: i64 = 1;

#[derive(Default)]
pub(super) struct RetentionRespectsAge {
    /// Append times by offset.
    stamped: BTreeMap<PartitionId, BTreeMap<u64, (Time, i64)>>,
    /// When a process adopted its wall clock, and the clock's reading.
    adopted: Vec<(Time, i64)>,
}

impl Invariant for RetentionRespectsAge {
    fn name(&self) -> &'static str {
        "retention_respects_age"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::ClockAdopted { wall_ms } => self.adopted.push((event.at, *wall_ms)),
            Observation::Stamped { partition, offset, append_time_ms } => {
                self.stamped.entry(*partition).or_default().insert(*offset, (event.at, *append_time_ms));
            }
            Observation::Bounds { partition, earliest, .. } | Observation::Audited { partition, earliest, .. } => {
                return self.check(*partition, *earliest, event.at, facts);
            }
            Observation::Backup(BackupEvent::Stored(log, _)) => {
                return self.check(log.partition, log.offsets.start, event.at, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

impl RetentionRespectsAge {
    fn check(&self, partition: PartitionId, earliest: u64, at: Time, facts: &Facts) -> Verdict {
        let topic = facts.topic(partition.topic);
        // A topic with interval sync may have lost the batch and reused its offset.
        let Some(retention_ms) = topic.retention_ms.filter(|_| topic.interval.is_none()) else { return Ok(()) };
        let gone = self.stamped.get(&partition).and_then(|times| times.range(..earliest).next_back());
        let Some((offset, (_, append_time_ms))) = gone else { return Ok(()) };
        // Independent retention implies a cluster.
        let (rate, slack_ms) = if topic.expires_per_replica { (1, ROUNDING_MS) } else { (RATE, SLACK_MS) };
        let shown =
            |(adopted, wall_ms): &(Time, i64)| wall_ms + rate * (at.saturating_sub(*adopted) / MS) as i64 + slack_ms;
        let latest = self.adopted.iter().map(shown).max().unwrap_or(i64::MIN);
        if latest.saturating_sub(*append_time_ms) >= retention_ms {
            return Ok(());
        }
        Err(format!(
            "partition {partition} starts at {earliest}: offset {offset}, appended at {append_time_ms}, is gone; the \
             topic keeps {retention_ms} ms, and no clock was beyond {latest}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::RetentionRespectsAge;
    use crate::history::{Event, Observation};
    use crate::time::SECOND;

    fn run(clock: i64, after: u64, earliest: u64) -> [Event; 5] {
        let end = at(after * SECOND, audited(0, earliest, &[]));
        let adopted = |wall_ms| plain(Observation::ClockAdopted { wall_ms });
        [topic_with_retention(60_000), adopted(1_000), stamped(4, 1_000), adopted(clock), end]
    }

    #[test]
    fn records_that_are_old_by_an_adopted_clock_may_expire() {
        good::<RetentionRespectsAge>(run(61_000, 1, 5));
        good::<RetentionRespectsAge>(run(1_000, 30, 5));
        good::<RetentionRespectsAge>(run(1_000, 1, 4));
    }

    #[test]
    fn records_that_are_young_by_every_clock_must_stay() {
        bad::<RetentionRespectsAge>(run(50_000, 1, 5));
        bad::<RetentionRespectsAge>(run(1_000, 20, 5));
    }

    #[test]
    fn in_a_cluster_the_log_clock_gets_no_slack() {
        let run = |clock, after| {
            let [_, rest @ ..] = run(clock, after, 5);
            [replicated_topic_with_retention(60_000)].into_iter().chain(rest)
        };
        good::<RetentionRespectsAge>(run(1_000, 60));
        good::<RetentionRespectsAge>(run(31_000, 30));
        bad::<RetentionRespectsAge>(run(1_000, 59));
        bad::<RetentionRespectsAge>(run(31_000, 29));
    }
}
