//! A partition is assigned to a consumer group member only after the previous owner has released it or timed out.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, GroupEvent, Instance, Observation};
use crate::time::Time;

#[derive(Default)]
pub(super) struct OneOwnerPerPartition {
    /// Each partition's owner, and until when it may read.
    owners: BTreeMap<u32, (Instance, Time)>,
}

impl Invariant for OneOwnerPerPartition {
    fn name(&self) -> &'static str {
        "one_owner_per_partition"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match &event.observation {
            // A response that arrives after its session timeout grants nothing.
            Observation::Group(GroupEvent::Assigned { instance, partitions, until, .. }) if event.at < *until => {
                for partition in partitions {
                    let previous = self.owners.insert(*partition, (*instance, *until));
                    if let Some((other, _)) = previous.filter(|(other, until)| other != instance && event.at < *until) {
                        return Err(format!("partition {partition} is assigned to {instance} while {other} reads it"));
                    }
                }
            }
            Observation::Group(GroupEvent::Released { instance, partitions }) => {
                self.owners.retain(|partition, (owner, _)| owner != instance || !partitions.contains(partition));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing_groups::*;
    use super::OneOwnerPerPartition as This;
    use crate::history::GroupEvent;

    #[test]
    fn the_next_owner_follows_a_release_or_a_timeout() {
        let released = |instance| group(20, GroupEvent::Released { instance, partitions: vec![0] });
        bad::<This>([assigned(0, 10, 1), assigned(20, 30, 2)]);
        bad::<This>([assigned(0, 10, 1), released(3), assigned(20, 30, 2)]);
        good::<This>([assigned(0, 10, 1), released(1), assigned(20, 30, 2)]);
        good::<This>([assigned(0, 10, 1), assigned(20, 30, 1), assigned(110, 120, 2)]);
        good::<This>([assigned(100, 110, 2), assigned(0, 120, 1)]);
    }
}
