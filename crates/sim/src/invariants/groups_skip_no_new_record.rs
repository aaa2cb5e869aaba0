//! A group that has committed the end of a log is not beyond a record that is acknowledged after that log got shorter.

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, GroupEvent, Observation};
use crate::time::Time;

#[derive(Default)]
pub(super) struct GroupsSkipNoNewRecord {
    /// The partition, and its era at the last commit.
    committed: Option<(PartitionId, u32)>,
    /// The offset of the first record of a later era, and when it was acknowledged.
    first_new: Option<(u64, Time)>,
}

impl Invariant for GroupsSkipNoNewRecord {
    fn name(&self) -> &'static str {
        "groups_skip_no_new_record"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Group(GroupEvent::EndCommitSent { partition }) => {
                (self.committed, self.first_new) = (Some((partition, facts.era(partition, event.incarnation))), None);
            }
            Observation::Acknowledged { placed, partition, duplicate: false } => {
                let era = facts.era(partition, event.incarnation);
                if self.committed.is_some_and(|(read, committed_in)| read == partition && committed_in < era) {
                    self.first_new.get_or_insert((placed.offset, event.at));
                }
            }
            Observation::Group(GroupEvent::EndSeen { offset, sent_at }) => {
                if let Some((new, _)) = self.first_new.filter(|(new, at)| *new < offset && *at < sent_at) {
                    return Err(format!("the group is at {offset}, and would skip the new record {new}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{TOPIC, acked, after_power_losses, interval_sync_topic};
    use super::super::testing_groups::*;
    use super::{GroupEvent, GroupsSkipNoNewRecord as This, PartitionId};
    use crate::time::MS;

    #[test]
    fn a_group_goes_back_before_a_lost_offset_is_reused() {
        let history = |offset| {
            [
                interval_sync_topic(),
                group(1, GroupEvent::EndCommitSent { partition: PartitionId { topic: TOPIC, partition: 0 } }),
                after_power_losses(1, acked(0, 3, 1, 7)),
                group(3, GroupEvent::EndSeen { offset, sent_at: 2 * MS }),
            ]
        };
        good::<This>(history(3));
        bad::<This>(history(5));
    }
}
