//! Changes a cluster setting by compare-and-set, concurrently with other clients, and reads it back.

use std::collections::BTreeMap;

use lockgate_engine::ClusterView;
use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::Role;
use super::board::Part;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::history::{Observation, SettingsEvent};
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The setting under test: a limit that no oracle approaches.
const NAME: &str = "limits.topics_per_request";

#[derive(Clone, Copy, Debug)]
enum Request {
    List { at: Time },
    Change { from: u64, value: u64 },
}

pub(super) struct SettingsKeeper {
    /// The newest version that it has read.
    version: Option<u64>,
    in_flight: Option<Request>,
    pace: Time,
}

impl SettingsKeeper {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { version: None, in_flight: None, pace: rng.magnitude(SECOND / 2..=8 * SECOND) }
    }

    fn listed(&mut self, io: &mut Io<'_>, sent_at: Time, response: &proto::ListSettingsOk) {
        let setting = response.settings.iter().find(|setting| setting.name == NAME);
        let Some(value) = setting.and_then(|setting| setting.value.parse().ok()) else {
            return io.unexpected(format!("a list of settings without a readable {NAME}: {setting:?}"));
        };
        self.version = Some(response.version);
        io.record(Observation::Settings(SettingsEvent::Seen { sent_at, version: response.version, value }));
    }
}

/// The value of the setting in this catalog, if it was ever changed.
pub(super) fn setting_in(view: &ClusterView, now: Time) -> Option<Observation> {
    let value = view.settings.values.get(NAME)?.parse().ok()?;
    Some(Observation::Settings(SettingsEvent::Seen { sent_at: now, version: view.settings.version, value }))
}

impl Role for SettingsKeeper {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(self.pace / 50..=2 * self.pace);
        if self.in_flight.is_some() || io.phase != Phase::Chaos {
            return;
        }
        self.in_flight = Some(match self.version.take() {
            Some(from) => {
                let value = io.rng.within(1_000..=100_000);
                let set = BTreeMap::from([(NAME.to_owned(), value.to_string())]);
                io.request(&proto::ChangeSettings { set, if_version: Some(from) });
                Request::Change { from, value }
            }
            None => {
                io.request(&proto::ListSettings {});
                // A lagging node may return any earlier value.
                Request::List { at: if io.is_current(Part::Settings) { io.now } else { 0 } }
            }
        });
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        match (self.in_flight.take(), response) {
            (None, _) => {}
            (Some(Request::List { at }), Ok(frame)) => match frame.message() {
                Ok(response) => self.listed(io, at, &response),
                Err(error) => io.unexpected(error.to_string()),
            },
            (Some(Request::Change { from, value }), Ok(frame)) => {
                let version = frame.message::<proto::ChangeSettingsOk>().unwrap_or_default().version;
                io.catalog_changed(Part::Settings);
                io.record(Observation::Settings(SettingsEvent::Changed { from, version, value }));
            }
            // Another client won the race, or the response to an earlier change was lost.
            (Some(Request::Change { .. }), Err(error)) if error.kind == ErrorKind::VersionMismatch => {}
            (Some(_), Err(error)) if is_transient(&error) => {}
            (Some(request), Err(error)) => io.unexpected(format!("{request:?} was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.in_flight = None;
    }

    fn pending_work(&self) -> Option<String> {
        self.in_flight.as_ref().map(|pending| format!("{pending:?}"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::history::{Event, Incarnation};
    use crate::invariants::Checker;

    #[test]
    fn a_catalog_that_has_lost_a_change_is_found() {
        let mut view = ClusterView::default();
        let settings = Arc::make_mut(&mut view.settings);
        (settings.version, settings.values) = (4, [(NAME.to_owned(), "1500".to_owned())].into());
        let run = |version| {
            let changed = Observation::Settings(SettingsEvent::Changed { from: 0, version, value: 1_500 });
            let events = [(1, changed)].into_iter().chain(setting_in(&view, 2).map(|observation| (2, observation)));
            let mut checker = Checker::default();
            events.for_each(|(at, observation)| {
                checker.observe(&Event { at, client: 1, incarnation: Incarnation::default(), observation })
            });
            checker.violation().map(|found| found.invariant)
        };
        assert_eq!(run(4), None);
        assert_eq!(run(5), Some("settings_change_one_at_a_time"));
    }
}
