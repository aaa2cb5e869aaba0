//! Reads are monotonic. A request sent after another's response arrived sees no older state: neither the high watermark
//! nor the log start decreases, and acknowledged batches are below the high watermark. Where replicas apply retention
//! independently, another leader may have an earlier log start, but the same leader may not.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, PartitionId};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};
use crate::time::Time;

/// A running maximum, with the time of each increase.
#[derive(Default)]
struct Floor(BTreeMap<Time, u64>);

impl Floor {
    fn raise(&mut self, at: Time, value: u64) {
        if self.0.range(..=at).next_back().is_none_or(|(_, known)| *known < value) {
            self.0.insert(at, value);
        }
    }

    fn known_before(&self, time: Time) -> u64 {
        self.0.range(..time).next_back().map_or(0, |(_, value)| *value)
    }
}

#[derive(Default)]
pub(super) struct HighWatermarkNeverFalls {
    partitions: BTreeMap<(PartitionId, u32), (Floor, Floor)>,
    /// The log start of each replica that applies retention independently.
    replicas: BTreeMap<(PartitionId, NodeId), Floor>,
    /// Nodes whose replicas may have been rebuilt, or that respond for other replicas.
    unreliable_nodes: BTreeSet<NodeId>,
}

impl Invariant for HighWatermarkNeverFalls {
    fn name(&self) -> &'static str {
        "high_watermark_never_falls"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let partitions = &mut self.partitions;
        let key = |partition| (partition, facts.era(partition, event.incarnation));
        match &event.observation {
            Observation::Bounds { partition, sent_at, earliest, high_watermark } => {
                let (first, end) = partitions.entry(key(*partition)).or_default();
                let (is_per_replica, node) =
                    (facts.topic(partition.topic).expires_per_replica, event.incarnation.node());
                let first = if is_per_replica { self.replicas.entry((*partition, node)).or_default() } else { first };
                let may_be_rebuilt = is_per_replica && self.unreliable_nodes.contains(&node);
                let first_known = if may_be_rebuilt { 0 } else { first.known_before(*sent_at) };
                let end_known = end.known_before(*sent_at);
                if *high_watermark < end_known || *earliest < first_known || earliest > high_watermark {
                    return Err(format!(
                        "partition {partition} reports {earliest} to {high_watermark}, but {first_known} to \
                         {end_known} was known before the request"
                    ));
                }
                first.raise(event.at, *earliest);
                end.raise(event.at, *high_watermark);
            }
            Observation::DiskDamaged { node } | Observation::Forwards { node } => {
                self.unreliable_nodes.insert(*node);
            }
            Observation::ReplicaRenewed { partition, node } => drop(self.replicas.remove(&(*partition, *node))),
            Observation::Purged { partition, earliest } => {
                partitions.entry(key(*partition)).or_default().0.raise(event.at, *earliest)
            }
            Observation::Acknowledged { placed, partition, .. } => {
                partitions.entry(key(*partition)).or_default().1.raise(event.at, placed.end())
            }
            Observation::Read { partition, high_watermark, .. }
            | Observation::ReadFiltered { partition, high_watermark, .. } => {
                partitions.entry(key(*partition)).or_default().1.raise(event.at, *high_watermark)
            }
            Observation::Audited { partition, high_watermark, .. } if !facts.is_deleting(partition.topic) => {
                let known = partitions.entry(key(*partition)).or_default().1.known_before(event.at);
                if *high_watermark < known {
                    return Err(format!("partition {partition} ends at {high_watermark}, it reached {known} before"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{NodeId, PartitionId};

    use super::super::testing::*;
    use super::HighWatermarkNeverFalls as This;
    use crate::history::{Event, Incarnation, Observation};
    use crate::time::Time;

    /// A process of this node reports a partition's log start.
    fn log_start(time: Time, (node, process): (u32, u32), earliest: u64) -> Event {
        let partition = PartitionId { topic: TOPIC, partition: 0 };
        let observation = Observation::Bounds { partition, sent_at: time - 1, earliest, high_watermark: 9 };
        at(time, Event { incarnation: Incarnation::of_node(NodeId(node), process), ..plain(observation) })
    }

    #[test]
    fn concurrent_reads_may_complete_out_of_order() {
        good::<This>([at(5, bounds(1, 10)), at(6, bounds(2, 8)), at(9, bounds(7, 10))]);
    }

    #[test]
    fn a_fallen_high_watermark_is_found() {
        bad::<This>([at(5, bounds(1, 10)), at(9, bounds(6, 9))]);
        bad::<This>([at(5, acked(0, 3, 2, 7)), at(9, bounds(6, 4))]);
        bad::<This>([at(5, bounds(1, 10)), at(9, audited(0, 0, &[(0, 9, 1)]))]);
    }

    #[test]
    fn purged_records_that_return_are_found() {
        bad::<This>([at(5, purged(7)), at(9, bounds(6, 9))]);
    }

    #[test]
    fn another_leader_may_start_earlier_but_not_end_earlier() {
        good::<This>([replicated_trimmed_topic(), at(5, purged(7)), at(9, bounds(6, 9))]);
        bad::<This>([replicated_trimmed_topic(), at(5, bounds(1, 10)), at(9, bounds(6, 9))]);
    }

    #[test]
    fn a_replicas_log_start_falls_only_after_disk_damage() {
        let run = |first, second| [replicated_trimmed_topic(), log_start(5, first, 7), log_start(9, second, 6)];
        good::<This>(run((1, 1), (2, 1)));
        bad::<This>(run((1, 1), (1, 1)));
        bad::<This>(run((1, 1), (1, 2)));
        let unreliable_nodes = plain(Observation::DiskDamaged { node: NodeId(1) });
        good::<This>([unreliable_nodes].into_iter().chain(run((1, 1), (1, 2))));
    }

    #[test]
    fn a_power_loss_lowers_it_only_with_interval_sync() {
        let fall = [at(5, bounds(1, 10)), at(6, power_lost()), after_power_losses(1, at(9, bounds(7, 9)))];
        bad::<This>(fall.clone());
        good::<This>([interval_sync_topic()].into_iter().chain(fall));
    }
}
