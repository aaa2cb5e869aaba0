//! Append times in a partition's log never decrease, regardless of the broker's wall clock.

use std::collections::BTreeMap;

use lockgate_wire::PartitionId;

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation};

/// The append times by offset, for each partition and era.
#[derive(Default)]
pub(super) struct AppendTimesNeverFall(BTreeMap<(PartitionId, u32), BTreeMap<u64, i64>>);

impl Invariant for AppendTimesNeverFall {
    fn name(&self) -> &'static str {
        "append_times_never_fall"
    }

    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict {
        let Observation::Stamped { partition, offset, append_time_ms } = &event.observation else { return Ok(()) };
        let times = self.0.entry((*partition, facts.era(*partition, event.incarnation))).or_default();
        let before = times.range(..offset).next_back().filter(|(_, time)| *time > append_time_ms);
        let same = times.get_key_value(offset).filter(|(_, time)| *time != append_time_ms);
        let after = times.range(offset..).next().filter(|(_, time)| *time < append_time_ms);
        if let Some((other, time)) = before.or(same).or(after) {
            return Err(format!(
                "partition {partition}: offset {offset} was appended at {append_time_ms}, offset {other} at {time}"
            ));
        }
        times.insert(*offset, *append_time_ms);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::AppendTimesNeverFall;

    #[test]
    fn non_decreasing_times_pass_in_any_observation_order() {
        good::<AppendTimesNeverFall>([stamped(0, 5), stamped(7, 9), stamped(3, 5), stamped(7, 9)]);
    }

    #[test]
    fn a_time_that_falls_is_found_from_both_sides() {
        bad::<AppendTimesNeverFall>([stamped(0, 5), stamped(3, 4)]);
        bad::<AppendTimesNeverFall>([stamped(3, 4), stamped(0, 5)]);
        bad::<AppendTimesNeverFall>([stamped(3, 4), stamped(3, 5)]);
    }

    #[test]
    fn a_power_loss_may_reset_times_only_with_interval_sync() {
        good::<AppendTimesNeverFall>([
            interval_sync_topic(),
            stamped(0, 5),
            power_lost(),
            after_power_losses(1, stamped(0, 4)),
        ]);
        bad::<AppendTimesNeverFall>([stamped(0, 5), power_lost(), after_power_losses(1, stamped(0, 4))]);
    }
}
