//! An answer to a question that was asked after another answer came shows no older state: neither the high watermark nor
//! the first retained offset falls, and what was acknowledged is below the high watermark. Where each replica takes away what is
//! old by itself, another leader may begin earlier, and the same one may not.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{NodeId, PartitionId};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, What};
use crate::time::Time;

/// The largest value known at each time at which it grew.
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
    /// Where replicas begin that take away what is old by themselves.
    replicas: BTreeMap<(PartitionId, NodeId), Floor>,
    /// Nodes whose replicas may have begun anew, or that respond for other replicas.
    hurt: BTreeSet<NodeId>,
}

impl Invariant for HighWatermarkNeverFalls {
    fn name(&self) -> &'static str {
        "high_watermark_never_falls"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let partitions = &mut self.partitions;
        let key = |partition| (partition, facts.era(partition, event.life));
        match &event.what {
            What::Bounds { partition, asked, earliest, high_watermark } => {
                let (first, end) = partitions.entry(key(*partition)).or_default();
                let (is_apart, node) = (facts.topic(partition.topic).expires_apart, event.life.node());
                let first = if is_apart { self.replicas.entry((*partition, node)).or_default() } else { first };
                let is_anew = is_apart && self.hurt.contains(&node);
                let first_known = if is_anew { 0 } else { first.known_before(*asked) };
                let end_known = end.known_before(*asked);
                if *high_watermark < end_known || *earliest < first_known || earliest > high_watermark {
                    return Err(format!(
                        "partition {partition} is said to hold {earliest} to {high_watermark}, {first_known} to {end_known} was known before that was asked"
                    ));
                }
                first.raise(event.at, *earliest);
                end.raise(event.at, *high_watermark);
            }
            What::DiskHurt { node } | What::Forwards { node } => {
                self.hurt.insert(*node);
            }
            What::ReplicaRenewed { partition, node } => drop(self.replicas.remove(&(*partition, *node))),
            What::Purged { partition, earliest } => {
                partitions.entry(key(*partition)).or_default().0.raise(event.at, *earliest)
            }
            What::Acknowledged { placed, partition, .. } => {
                partitions.entry(key(*partition)).or_default().1.raise(event.at, placed.end())
            }
            What::Read { partition, high_watermark, .. } | What::ReadFiltered { partition, high_watermark, .. } => {
                partitions.entry(key(*partition)).or_default().1.raise(event.at, *high_watermark)
            }
            What::Audited { partition, high_watermark, .. } if !facts.is_doomed(partition.topic) => {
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
    use crate::history::{Event, Life, What};
    use crate::time::Time;

    /// A process of this node says where a partition begins.
    fn begins(time: Time, (node, process): (u32, u32), earliest: u64) -> Event {
        let partition = PartitionId { topic: TOPIC, partition: 0 };
        let what = What::Bounds { partition, asked: time - 1, earliest, high_watermark: 9 };
        at(time, Event { life: Life::of_node(NodeId(node), process), ..plain(what) })
    }

    #[test]
    fn an_answer_may_be_older_than_one_that_came_after_it_was_asked() {
        good::<This>([at(5, bounds(1, 10)), at(6, bounds(2, 8)), at(9, bounds(7, 10))]);
    }

    #[test]
    fn a_fallen_high_watermark_is_found() {
        bad::<This>([at(5, bounds(1, 10)), at(9, bounds(6, 9))]);
        bad::<This>([at(5, acked(0, 3, 2, 7)), at(9, bounds(6, 4))]);
        bad::<This>([at(5, bounds(1, 10)), at(9, audited(0, 0, &[(0, 9, 1)]))]);
    }

    #[test]
    fn what_was_purged_and_comes_back_is_found() {
        bad::<This>([at(5, purged(7)), at(9, bounds(6, 9))]);
    }

    #[test]
    fn another_leader_may_have_more_of_what_is_old_and_no_less_of_what_is_new() {
        good::<This>([topic_that_expires_apart(), at(5, purged(7)), at(9, bounds(6, 9))]);
        bad::<This>([topic_that_expires_apart(), at(5, bounds(1, 10)), at(9, bounds(6, 9))]);
    }

    #[test]
    fn a_replica_never_begins_earlier_than_it_did_unless_its_disk_lost_something() {
        let run = |first, second| [topic_that_expires_apart(), begins(5, first, 7), begins(9, second, 6)];
        good::<This>(run((1, 1), (2, 1)));
        bad::<This>(run((1, 1), (1, 1)));
        bad::<This>(run((1, 1), (1, 2)));
        let hurt = plain(What::DiskHurt { node: NodeId(1) });
        good::<This>([hurt].into_iter().chain(run((1, 1), (1, 2))));
    }

    #[test]
    fn a_power_loss_lowers_it_only_where_that_is_allowed() {
        let fall = [at(5, bounds(1, 10)), at(6, power_lost()), in_power(1, at(9, bounds(7, 9)))];
        bad::<This>(fall.clone());
        good::<This>([weak_topic()].into_iter().chain(fall));
    }
}
