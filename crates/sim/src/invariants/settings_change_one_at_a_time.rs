//! A conditional settings change applies to the version that it names, or not at all. An acknowledged change survives
//! crashes and power losses. Each version has the same value everywhere.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation, SettingsEvent};
use crate::time::Time;

#[derive(Default)]
pub(super) struct SettingsChangeOneAtATime {
    values: BTreeMap<u64, u64>,
    /// The versions that an acknowledged change was applied to.
    changed: BTreeSet<u64>,
    /// The time and resulting version of each acknowledged change.
    acknowledged: Vec<(Time, u64)>,
}

impl SettingsChangeOneAtATime {
    fn has_value(&mut self, version: u64, value: u64) -> Verdict {
        let known = *self.values.entry(version).or_insert(value);
        if known == value { Ok(()) } else { Err(format!("version {version} has the values {known} and {value}")) }
    }
}

impl Invariant for SettingsChangeOneAtATime {
    fn name(&self) -> &'static str {
        "settings_change_one_at_a_time"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Settings(SettingsEvent::Changed { from, version, value }) => {
                if version <= from {
                    return Err(format!("a change of version {from} made version {version}"));
                }
                if !self.changed.insert(from) {
                    return Err(format!("version {from} was changed twice"));
                }
                self.acknowledged.push((event.at, version));
                self.has_value(version, value)
            }
            Observation::Settings(SettingsEvent::Seen { sent_at, version, value }) => {
                let newest =
                    self.acknowledged.iter().filter(|(at, _)| *at < sent_at).map(|(_, version)| *version).max();
                if let Some(newest) = newest.filter(|newest| *newest > version) {
                    return Err(format!("version {version} was read after {newest} was acknowledged"));
                }
                self.has_value(version, value)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::SettingsChangeOneAtATime as This;
    use crate::history::{Event, Observation, SettingsEvent};

    fn changed(time: u64, from: u64, version: u64, value: u64) -> Event {
        at(time, plain(Observation::Settings(SettingsEvent::Changed { from, version, value })))
    }
    fn seen(time: u64, version: u64, value: u64) -> Event {
        at(time, plain(Observation::Settings(SettingsEvent::Seen { sent_at: time - 1, version, value })))
    }

    #[test]
    fn changes_one_after_another_are_seen_as_they_were_made() {
        good::<This>([seen(2, 0, 1), changed(3, 0, 5, 7), seen(6, 5, 7), seen(8, 6, 9), changed(9, 6, 8, 7)]);
    }

    #[test]
    fn two_changes_of_one_version_a_lost_one_and_a_value_that_differs_are_found() {
        bad::<This>([changed(1, 0, 5, 7), changed(2, 0, 6, 8)]);
        bad::<This>([changed(1, 5, 5, 7)]);
        bad::<This>([changed(1, 0, 5, 7), seen(9, 4, 1)]);
        bad::<This>([changed(1, 0, 5, 7), seen(9, 5, 8)]);
    }
}
