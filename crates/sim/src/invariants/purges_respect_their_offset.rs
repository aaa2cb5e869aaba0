//! In a topic that only purges trim, the log start never exceeds the highest requested purge offset.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

#[derive(Default)]
pub(super) struct PurgesRespectTheirOffset {
    /// The highest requested purge offset of each partition.
    wanted: BTreeMap<PartitionId, u64>,
}

impl Invariant for PurgesRespectTheirOffset {
    fn name(&self) -> &'static str {
        "purges_respect_their_offset"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let (partition, earliest) = match event.observation {
            Observation::Purging { partition, before } => {
                let wanted = self.wanted.entry(partition).or_default();
                *wanted = before.max(*wanted);
                return Ok(());
            }
            Observation::Purged { partition, earliest }
            | Observation::Opened { partition, earliest, .. }
            | Observation::Bounds { partition, earliest, .. }
            | Observation::Audited { partition, earliest, .. } => (partition, earliest),
            _ => return Ok(()),
        };
        let wanted = self.wanted.get(&partition).copied().unwrap_or(0);
        if facts.topic(partition.topic).purged && earliest > wanted {
            return Err(format!("partition {partition} starts at {earliest}, but was only purged up to {wanted}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::PurgesRespectTheirOffset as This;

    #[test]
    fn a_purge_may_apply_without_a_response_but_never_beyond_its_offset() {
        good::<This>([purged_topic(), purging(5), purged(5), audited(0, 5, &[])]);
        good::<This>([purged_topic(), purging(5), audited(0, 5, &[])]);
        bad::<This>([purged_topic(), purging(5), audited(0, 6, &[])]);
        bad::<This>([purged_topic(), audited(0, 1, &[])]);
        good::<This>([trimmed_topic(), audited(0, 1, &[])]);
    }
}
