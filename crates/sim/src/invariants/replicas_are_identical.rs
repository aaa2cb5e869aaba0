//! Each catalog version is identical on all nodes. After healing, all replicas of a partition have the same log, byte
//! for byte, up to the high watermark. Only the log start may differ, after a purge or where replicas apply retention
//! or evict independently. Their state machines are also identical, so the next leader knows every cursor and producer
//! sequence.

use std::collections::BTreeMap;

use lockgate_wire::{NodeId, PartitionId};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation, StoredBatch, TopicFacts};

#[derive(Default)]
pub(super) struct ReplicasAreIdentical {
    views: BTreeMap<u64, u64>,
    /// Each partition's log start and high watermark, as readers saw them.
    bounds: BTreeMap<PartitionId, (u64, u64)>,
    /// The longest log of each partition, and its node.
    logs: BTreeMap<PartitionId, (NodeId, Vec<StoredBatch>)>,
    /// The state hash of the first node checked for each partition.
    states: BTreeMap<PartitionId, (NodeId, u64)>,
}

impl ReplicasAreIdentical {
    fn stored(
        &mut self,
        node: NodeId,
        partition: PartitionId,
        batches: &[StoredBatch],
        TopicFacts { expires_per_replica, retention_ms, is_tiered, .. }: TopicFacts,
    ) -> Verdict {
        let end_of = |batch: &StoredBatch| batch.offset + u64::from(batch.records);
        let (earliest, read) = self.bounds.get(&partition).copied().unzip();
        let purged = batches.iter().take_while(|batch| earliest.is_some_and(|earliest| end_of(batch) <= earliest));
        let batches = &batches[purged.count()..];
        let end = batches.last().map_or(earliest.unwrap_or_default(), end_of);
        // Only retention or eviction by age also deletes the last segment.
        let has_expired = (is_tiered || (expires_per_replica && retention_ms.is_some())) && batches.is_empty();
        if let Some(read) = read.filter(|read| *read != end && !has_expired) {
            return Err(format!("node {node} has partition {partition} up to {end}, readers got it up to {read}"));
        }
        let known = self.logs.entry(partition).or_insert_with(|| (node, batches.to_vec()));
        let begin = |log: &[StoredBatch]| log.first().map_or(u64::MAX, |batch| batch.offset);
        let both_from = if expires_per_replica || is_tiered { begin(&known.1).max(begin(batches)) } else { 0 };
        let (first, log, here) = (known.0, since(&known.1, both_from), since(batches, both_from));
        if let Some((one, other)) = log.iter().zip(here).find(|(one, other)| one != other) {
            return Err(format!("partition {partition}: node {first} has {one:?} where node {node} has {other:?}"));
        }
        if log.len() != here.len() {
            let (one, other) = (log.len(), here.len());
            return Err(format!("partition {partition}: node {first} has {one} batches, node {node} has {other}"));
        }
        // Compare the next replica with the longest log.
        if begin(batches) < begin(&known.1) {
            *known = (node, batches.to_vec());
        }
        Ok(())
    }
}

fn since(batches: &[StoredBatch], offset: u64) -> &[StoredBatch] {
    &batches[batches.partition_point(|batch| batch.offset < offset)..]
}

impl Invariant for ReplicasAreIdentical {
    fn name(&self) -> &'static str {
        "replicas_are_identical"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match &event.observation {
            Observation::Viewed { version, digest } if self.views.entry(*version).or_insert(*digest) != digest => {
                Err(format!("version {version} of the catalog is not the same on all nodes"))
            }
            Observation::Audited { partition, earliest, high_watermark, .. } => {
                self.bounds.insert(*partition, (*earliest, *high_watermark));
                Ok(())
            }
            Observation::Stored { node, partition, batches, state } => {
                self.stored(*node, *partition, batches, facts.topic(partition.topic))?;
                let (first, known) = *self.states.entry(*partition).or_insert((*node, *state));
                if known != *state {
                    return Err(format!(
                        "partition {partition}: node {node} has different producers or cursors from node {first}"
                    ));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::{LogIndex, NodeId, PartitionId, Term};

    use super::super::testing::*;
    use super::ReplicasAreIdentical as This;
    use crate::history::{Event, Observation, StoredBatch};

    fn viewed(version: u64, digest: u64) -> Event {
        plain(Observation::Viewed { version, digest })
    }

    /// A log of single-record batches with these digests.
    fn stored(node: u32, digests: &[u64]) -> Event {
        let batch = |(offset, digest): (u64, &u64)| StoredBatch {
            offset,
            records: 1,
            index: LogIndex(offset + 2),
            term: Term(1),
            digest: *digest,
        };
        let batches = (0..).zip(digests).map(batch).collect();
        let partition = PartitionId { topic: TOPIC, partition: 0 };
        plain(Observation::Stored { node: NodeId(node), partition, batches, state: 0 })
    }

    /// The same event with another state hash.
    fn beside(other: u64, mut event: Event) -> Event {
        if let Observation::Stored { state, .. } = &mut event.observation {
            *state = other;
        }
        event
    }

    /// Like `stored`, without the first batch.
    fn from_one(node: u32, digests: &[u64]) -> Event {
        let mut event = stored(node, digests);
        let Observation::Stored { batches, .. } = &mut event.observation else { return event };
        batches.remove(0);
        event
    }

    #[test]
    fn a_catalog_version_has_one_digest() {
        good::<This>([viewed(1, 7), viewed(2, 8), viewed(1, 7)]);
        bad::<This>([viewed(1, 7), viewed(2, 8), viewed(1, 8)]);
    }

    #[test]
    fn logs_are_the_same_up_to_the_end_that_was_read() {
        let read = || audited(0, 0, &[(0, 1, 1), (1, 1, 2)]);
        good::<This>([read(), stored(1, &[7, 8]), stored(2, &[7, 8])]);
        bad::<This>([read(), stored(1, &[7, 8]), stored(2, &[7, 9])]);
        bad::<This>([read(), stored(1, &[7, 8]), stored(2, &[7])]);
        bad::<This>([read(), stored(1, &[7]), stored(2, &[7])]);
    }

    #[test]
    fn different_states_with_the_same_log_are_found() {
        let read = || audited(0, 0, &[(0, 1, 1)]);
        good::<This>([read(), beside(5, stored(1, &[7])), beside(5, stored(2, &[7]))]);
        bad::<This>([read(), beside(5, stored(1, &[7])), beside(6, stored(2, &[7]))]);
    }

    #[test]
    fn only_purged_batches_may_be_missing() {
        let read = || audited(0, 1, &[(1, 1, 2)]);
        good::<This>([read(), stored(1, &[7, 8]), from_one(2, &[7, 8])]);
        good::<This>([audited(0, 2, &[]), stored(1, &[7, 8]), stored(2, &[])]);
        bad::<This>([read(), stored(1, &[7, 8]), stored(2, &[])]);
        bad::<This>([audited(0, 0, &[(0, 1, 1), (1, 1, 2)]), stored(1, &[7, 8]), from_one(2, &[7, 8])]);
    }

    #[test]
    fn with_per_replica_retention_the_common_suffix_is_identical() {
        let read = || [replicated_trimmed_topic(), audited(0, 0, &[(0, 1, 1), (1, 1, 2)])];
        let logs = |one, other| read().into_iter().chain([one, other]);
        good::<This>(logs(stored(1, &[7, 8]), from_one(2, &[7, 8])));
        good::<This>(logs(from_one(1, &[7, 8]), stored(2, &[7, 8])));
        bad::<This>(logs(stored(1, &[7, 8]), from_one(2, &[7, 9])));
        bad::<This>(logs(stored(1, &[7, 8]), stored(2, &[7])));
    }

    #[test]
    fn only_retention_by_age_empties_a_log() {
        let logs = |topic| [topic, audited(0, 0, &[(0, 1, 1), (1, 1, 2)]), stored(1, &[7, 8]), stored(2, &[])];
        good::<This>(logs(replicated_topic_with_retention(1)));
        bad::<This>(logs(replicated_trimmed_topic()));
    }

    #[test]
    fn divergent_logs_are_found_after_an_empty_one() {
        let read = || [replicated_topic_with_retention(1), audited(0, 0, &[(0, 1, 1), (1, 1, 2)]), stored(1, &[])];
        let logs = |one, other| read().into_iter().chain([one, other]);
        good::<This>(logs(from_one(2, &[7, 8]), stored(3, &[7, 8])));
        bad::<This>(logs(from_one(2, &[7, 8]), stored(3, &[7, 9])));
    }
}
