//! After healing, every acknowledged batch is at the offset that its response gave. Retention may delete old batches. A
//! power loss may discard a batch only in a topic with interval sync, and only if the batch is younger than the
//! interval, or was unsynced when its journal failed or its process was killed and no start has recovered it since.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::disk::SLOWEST;
use crate::history::{BatchNo, Event, Facts, Incarnation, Observation, PlacedBatch};
use crate::time::{SECOND, Time};

/// How far a sync may exceed its interval on a normal disk, given its own latency and that of earlier syncs.
const SYNC_SLACK: Time = 2 * SLOWEST + SECOND;

struct Acknowledgement {
    at: Time,
    incarnation: Incarnation,
    partition: PartitionId,
    placed: PlacedBatch,
}

#[derive(Default)]
pub(super) struct AcknowledgedIsReadOnce {
    sent: BTreeMap<BatchNo, u32>,
    acknowledged: BTreeMap<(BatchNo, u32), Acknowledgement>,
    audits: BTreeMap<PartitionId, (u64, BTreeMap<u64, PlacedBatch>)>,
}

impl Invariant for AcknowledgedIsReadOnce {
    fn name(&self) -> &'static str {
        "acknowledged_is_read_once_at_its_offset"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Sent { batch, .. } => *self.sent.entry(*batch).or_default() += 1,
            Observation::Acknowledged { placed, partition, duplicate } => {
                if *duplicate && self.sent.get(&placed.batch) == Some(&1) {
                    return Err(format!("batch {} was sent once but acknowledged as a duplicate", placed.batch));
                }
                let era = facts.era(*partition, event.incarnation);
                let this = Acknowledgement {
                    at: event.at,
                    incarnation: event.incarnation,
                    partition: *partition,
                    placed: *placed,
                };
                let first = self.acknowledged.entry((placed.batch, era)).or_insert(this);
                if first.placed != *placed {
                    return Err(format!(
                        "partition {partition}: acknowledged as {:?}, then as {placed:?}",
                        first.placed
                    ));
                }
            }
            Observation::Audited { partition, earliest, high_watermark, batches } => {
                let places = batches.iter().map(|placed| (placed.offset, *placed)).collect();
                // The last response may come from a new leader with an earlier log start, but the audit began at the
                // first leader's.
                let read_from = batches.first().map_or(*high_watermark, |first| first.offset);
                let is_per_replica = facts.topic(partition.topic).expires_per_replica;
                let earliest = if is_per_replica { read_from.max(*earliest) } else { *earliest };
                self.audits.insert(*partition, (earliest, places));
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, facts: &Facts) -> Verdict {
        self.acknowledged.values().try_for_each(|acknowledgement| self.check(acknowledgement, facts))
    }
}

impl AcknowledgedIsReadOnce {
    fn check(&self, acknowledgement: &Acknowledgement, facts: &Facts) -> Verdict {
        let Acknowledgement { at, incarnation, partition, placed } = acknowledgement;
        let topic = facts.topic(partition.topic);
        if facts.is_deleting(partition.topic) || may_be_lost(acknowledgement, facts) {
            return Ok(());
        }
        let Some((earliest, places)) = self.audits.get(partition) else {
            return Err(format!("partition {partition} was never audited"));
        };
        if placed.offset < *earliest && topic.trims {
            return Ok(());
        }
        match places.get(&placed.offset) {
            Some(there) if there == placed => Ok(()),
            there => Err(format!(
                "partition {partition}: {placed:?} was acknowledged at {:.6} s by process {}, now there is {there:?} \
                 (earliest {earliest})",
                *at as f64 / 1e9,
                incarnation.process
            )),
        }
    }
}

/// Whether a power loss preceded the sync that the topic's interval guarantees. If that sync failed or the process died
/// first, the next start takes its place.
fn may_be_lost(acknowledgement: &Acknowledgement, facts: &Facts) -> bool {
    let Acknowledgement { at, incarnation, partition, .. } = acknowledgement;
    let Some(interval) = facts.topic(partition.topic).interval else { return false };
    let durable_at = facts.durable_at(*partition, *incarnation, facts.done_by(*at, interval + SYNC_SLACK));
    facts.power_loss_after(*incarnation).is_some_and(|lost| lost < durable_at)
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Event, Incarnation, Observation};
    use crate::time::SECOND;

    #[test]
    fn a_batch_at_its_acknowledged_offset_passes() {
        good::<super::AcknowledgedIsReadOnce>([sent(7, 0), acked(0, 2, 1, 7), audited(0, 0, &[(0, 2, 6), (2, 1, 7)])]);
    }

    #[test]
    fn an_acknowledged_batch_that_is_lost_moved_or_replaced_is_found() {
        for left in [&[][..], &[(3, 1, 7)], &[(2, 1, 8)], &[(2, 2, 7)]] {
            bad::<super::AcknowledgedIsReadOnce>([sent(7, 0), acked(0, 2, 1, 7), audited(0, 0, left)]);
        }
        bad::<super::AcknowledgedIsReadOnce>([sent(7, 0), acked(0, 2, 1, 7)]);
    }

    #[test]
    fn a_repeated_acknowledgement_must_match_the_first() {
        bad::<super::AcknowledgedIsReadOnce>([
            sent(7, 0),
            sent(7, 0),
            acked(0, 2, 1, 7),
            acked(0, 3, 1, 7),
            audited(0, 0, &[(2, 1, 7)]),
        ]);
    }

    #[test]
    fn a_power_loss_discards_only_batches_within_the_sync_interval() {
        let run = |lost_at| {
            [
                interval_sync_topic(),
                sent(7, 0),
                acked(0, 0, 1, 7),
                at(lost_at, power_lost()),
                after_power_losses(1, audited(0, 0, &[])),
            ]
        };
        good::<super::AcknowledgedIsReadOnce>(run(SECOND));
        bad::<super::AcknowledgedIsReadOnce>(run(60 * SECOND));
        bad::<super::AcknowledgedIsReadOnce>([
            sent(7, 0),
            acked(0, 0, 1, 7),
            at(SECOND, power_lost()),
            audited(0, 0, &[]),
        ]);
        bad::<super::AcknowledgedIsReadOnce>([
            interval_sync_topic(),
            sent(7, 0),
            acked(0, 0, 1, 7),
            crashed(),
            audited(0, 0, &[]),
        ]);
    }

    #[test]
    fn a_failed_sync_leaves_batches_volatile_until_the_next_start() {
        let run = |events: &[Event]| {
            let begin = [interval_sync_topic(), sent(7, 0), at(SECOND, acked(0, 0, 1, 7))];
            let end = after_power_losses(1, audited(0, 0, &[]));
            begin.into_iter().chain(events.iter().cloned()).chain([end]).collect::<Vec<_>>()
        };
        let stopped = |time| at(time, journal_stopped(0));
        let recovered = |time| at(time, plain(Observation::Recovered));
        let lost = |time| at(time, power_lost());
        good::<super::AcknowledgedIsReadOnce>(run(&[stopped(2 * SECOND), lost(60 * SECOND)]));
        good::<super::AcknowledgedIsReadOnce>(run(&[stopped(2 * SECOND), lost(60 * SECOND), recovered(61 * SECOND)]));
        // A start has made the batch durable.
        bad::<super::AcknowledgedIsReadOnce>(run(&[stopped(2 * SECOND), recovered(50 * SECOND), lost(60 * SECOND)]));
        // The batch was synced earlier.
        bad::<super::AcknowledgedIsReadOnce>(run(&[stopped(30 * SECOND), lost(60 * SECOND)]));
        // The journal of another shard or another process does not count.
        bad::<super::AcknowledgedIsReadOnce>(run(&[at(2 * SECOND, journal_stopped(1)), lost(60 * SECOND)]));
        let other = Event { incarnation: Incarnation { process: 3, power_losses: 0 }, ..stopped(2 * SECOND) };
        bad::<super::AcknowledgedIsReadOnce>(run(&[other, lost(60 * SECOND)]));
    }

    #[test]
    fn a_kill_leaves_unsynced_batches_volatile_until_the_next_start() {
        let run = |events: &[Event]| {
            let begin = [interval_sync_topic(), sent(7, 0), at(SECOND, acked(0, 0, 1, 7))];
            let end = after_power_losses(1, audited(0, 0, &[]));
            begin.into_iter().chain(events.iter().cloned()).chain([end]).collect::<Vec<_>>()
        };
        let (killed, lost) = (|time| at(time, crashed()), at(60 * SECOND, power_lost()));
        good::<super::AcknowledgedIsReadOnce>(run(&[killed(2 * SECOND), lost.clone()]));
        // A start has made the batch durable.
        bad::<super::AcknowledgedIsReadOnce>(run(&[
            killed(2 * SECOND),
            at(50 * SECOND, plain(Observation::Recovered)),
            lost.clone(),
        ]));
        // The batch was synced earlier.
        bad::<super::AcknowledgedIsReadOnce>(run(&[killed(30 * SECOND), lost]));
    }

    #[test]
    fn the_time_in_which_the_disk_is_slow_does_not_count() {
        let run = |lost: u64| {
            let begin = [interval_sync_topic(), sent(7, 0), at(SECOND, acked(0, 0, 1, 7))];
            let slow = at(2 * SECOND, plain(Observation::DiskIsSlow { until: 40 * SECOND }));
            let end = [slow, at(lost * SECOND, power_lost()), after_power_losses(1, audited(0, 0, &[]))];
            begin.into_iter().chain(end).collect::<Vec<_>>()
        };
        good::<super::AcknowledgedIsReadOnce>(run(40));
        bad::<super::AcknowledgedIsReadOnce>(run(60));
    }

    #[test]
    fn a_leader_with_an_earlier_log_start_may_finish_the_audit() {
        let run = |topic, left: &[_]| {
            let acked = [acked(0, 0, 1, 7), acked(0, 1, 1, 8), acked(0, 2, 1, 9)];
            [topic].into_iter().chain(acked).chain([audited(0, 0, left)])
        };
        good::<super::AcknowledgedIsReadOnce>(run(replicated_trimmed_topic(), &[(1, 1, 8), (2, 1, 9)]));
        bad::<super::AcknowledgedIsReadOnce>(run(replicated_trimmed_topic(), &[(0, 1, 7), (2, 1, 9)]));
        bad::<super::AcknowledgedIsReadOnce>(run(replicated_trimmed_topic(), &[(0, 1, 7), (1, 1, 8)]));
        bad::<super::AcknowledgedIsReadOnce>(run(trimmed_topic(), &[(1, 1, 8), (2, 1, 9)]));
    }

    #[test]
    fn only_topics_with_retention_may_drop_old_batches() {
        good::<super::AcknowledgedIsReadOnce>([trimmed_topic(), sent(7, 0), acked(0, 0, 1, 7), audited(0, 5, &[])]);
        bad::<super::AcknowledgedIsReadOnce>([sent(7, 0), acked(0, 0, 1, 7), audited(0, 5, &[])]);
    }
}
