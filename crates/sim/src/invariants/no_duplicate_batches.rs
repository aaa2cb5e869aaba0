//! A batch has only one offset. An idempotent producer may send it many times; other producers send it once.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{BatchNo, Event, Facts, Observation};

#[derive(Default)]
pub(super) struct NoDuplicateBatches {
    sent_to: BTreeMap<BatchNo, PartitionId>,
    places: BTreeMap<(BatchNo, u32), u64>,
}

impl Invariant for NoDuplicateBatches {
    fn name(&self) -> &'static str {
        "no_duplicate_batches"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        if let Observation::Sent { batch, partition, .. } = event.observation {
            self.sent_to.insert(batch, partition);
        }
        let (Some(partition), claims) = event.claims() else { return Ok(()) };
        let era = facts.era(partition, event.incarnation);
        for claim in claims {
            match self.sent_to.get(&claim.batch) {
                Some(target) if *target == partition => {}
                target => return Err(format!("partition {partition} shows {claim:?}, which was sent to {target:?}")),
            }
            let place = *self.places.entry((claim.batch, era)).or_insert(claim.offset);
            if place != claim.offset {
                return Err(format!("partition {partition}: {claim:?} is also at offset {place}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    #[test]
    fn a_resent_batch_at_one_offset_passes() {
        good::<super::NoDuplicateBatches>([sent(7, 0), sent(7, 0), acked(0, 5, 1, 7), read(0, &[(5, 1, 7)])]);
    }

    #[test]
    fn a_second_offset_is_found() {
        bad::<super::NoDuplicateBatches>([sent(7, 0), sent(7, 0), acked(0, 5, 1, 7), read(0, &[(6, 1, 7)])]);
        bad::<super::NoDuplicateBatches>([sent(7, 0), read(0, &[(5, 1, 7), (6, 1, 7)])]);
    }

    #[test]
    fn a_batch_not_sent_to_the_partition_is_found() {
        bad::<super::NoDuplicateBatches>([read(0, &[(5, 1, 7)])]);
        bad::<super::NoDuplicateBatches>([sent(7, 1), read(0, &[(5, 1, 7)])]);
    }

    #[test]
    fn a_batch_may_move_after_a_power_loss_only_with_interval_sync() {
        let again = [sent(7, 0), acked(0, 5, 1, 7), power_lost(), sent(7, 0), after_power_losses(1, acked(0, 4, 1, 7))];
        bad::<super::NoDuplicateBatches>(again.clone());
        good::<super::NoDuplicateBatches>([interval_sync_topic()].into_iter().chain(again));
    }
}
