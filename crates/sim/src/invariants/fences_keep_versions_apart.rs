//! In each partition, a fence separates the batches sent under older partitioning versions from those sent under newer
//! ones. A reader that has reached all fences of an expansion therefore has everything sent before it. All nodes report
//! the same fences.

use std::collections::BTreeMap;

use lockgate_wire::{PartitionId, TopicId};

use super::{Invariant, Verdict};
use crate::history::{BatchNo, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct FencesKeepVersionsApart {
    /// The oldest and the newest version that each batch was sent under.
    sent: BTreeMap<BatchNo, (u32, u32)>,
    /// The observed offset of each batch.
    places: BTreeMap<(PartitionId, BatchNo), u64>,
    /// The offset at which each version starts in each partition that already existed.
    fences: BTreeMap<(TopicId, u32), Vec<u64>>,
}

impl Invariant for FencesKeepVersionsApart {
    fn name(&self) -> &'static str {
        "fences_keep_versions_apart"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Sent { batch, version, .. } if *version > 0 => {
                let (oldest, newest) = self.sent.entry(*batch).or_insert((*version, *version));
                (*oldest, *newest) = ((*oldest).min(*version), (*newest).max(*version));
            }
            Observation::Expanded { topic, version, fences } => {
                let known = self.fences.entry((*topic, *version)).or_insert_with(|| fences.clone());
                if known != fences {
                    return Err(format!("version {version} of topic {topic} begins at {known:?} and at {fences:?}"));
                }
            }
            _ => {}
        }
        if let (Some(partition), claims) = event.claims() {
            self.places.extend(claims.iter().map(|placed| ((partition, placed.batch), placed.offset)));
        }
        Ok(())
    }

    fn finish(&mut self, facts: &Facts) -> Verdict {
        // After a power loss, a topic with interval sync may have a different batch at that offset.
        let lasts = |partition: &PartitionId| facts.topic(partition.topic).interval.is_none();
        for ((partition, batch), offset) in self.places.iter().filter(|((partition, _), _)| lasts(partition)) {
            let Some((oldest, newest)) = self.sent.get(batch) else { continue };
            let growths = self.fences.range((partition.topic, 0)..=(partition.topic, u32::MAX));
            for ((_, version), fences) in growths {
                let Some(fence) = fences.get(partition.partition as usize) else { continue };
                let is_behind = offset >= fence;
                if (newest < version && is_behind) || (oldest >= version && !is_behind) {
                    return Err(format!(
                        "partition {partition}: batch {batch} of version {oldest} to {newest} is at {offset}, and \
                         version {version} begins at {fence}"
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::PartitionId;

    use super::super::testing::*;
    use super::FencesKeepVersionsApart as This;
    use crate::history::{BatchNo, Event, Observation};

    fn sent_under(version: u32, batch: BatchNo) -> Event {
        let partition = PartitionId { topic: TOPIC, partition: 0 };
        plain(Observation::Sent { batch, partition, chain: 1, version })
    }

    /// Version 2 starts at `fence` in partition 0, the only existing one.
    fn expanded(fence: u64) -> Event {
        plain(Observation::Expanded { topic: TOPIC, version: 2, fences: vec![fence] })
    }

    #[test]
    fn older_versions_precede_the_fence_and_newer_ones_follow_it() {
        let sent = || [sent_under(1, 7), sent_under(2, 8)];
        let run = |events: [Event; 2]| sent().into_iter().chain(events).collect::<Vec<_>>();
        good::<This>(run([expanded(5), read(0, &[(4, 1, 7), (5, 1, 8)])]));
        bad::<This>(run([expanded(5), read(0, &[(5, 1, 7)])]));
        bad::<This>(run([expanded(5), read(0, &[(4, 1, 8)])]));
        // The same holds if the fence is reported later. A new partition has no fence.
        bad::<This>(run([acked(0, 5, 1, 7), expanded(5)]));
        good::<This>(run([acked(1, 5, 1, 7), expanded(5)]));
    }

    #[test]
    fn a_batch_resent_under_a_newer_version_may_be_on_either_side() {
        for offset in [4, 5] {
            good::<This>([sent_under(1, 7), sent_under(2, 7), expanded(5), acked(0, offset, 1, 7)]);
        }
    }

    #[test]
    fn a_fence_that_moves_is_found() {
        good::<This>([expanded(5), expanded(5)]);
        bad::<This>([expanded(5), expanded(6)]);
    }
}
