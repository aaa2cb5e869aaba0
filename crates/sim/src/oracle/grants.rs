//! Changes the guest's permissions, and tracks which permissions the guest may observe.

use lockgate_wire::{Error, ErrorKind, Frame, proto};

use super::Role;
use super::client::{Io, Phase};
use super::topic_creator::is_transient;
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The name and password of the user whose permissions change.
pub(super) const GUEST: (&str, &str) = ("guest", "a guest's password");

/// The guest's permissions on all topics.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Permissions {
    /// Write records.
    pub publish: bool,
    /// Read records.
    pub subscribe: bool,
}

#[derive(Debug)]
struct Change {
    to: Permissions,
    /// The process that received the request.
    process: u32,
    done: Option<Time>,
    is_refused: bool,
}

/// The changes of the guest's permissions, in request order. Shared on the board.
#[derive(Default, Debug)]
pub struct GrantHistory {
    changes: Vec<Change>,
    /// Whether the guest is known to exist.
    pub guest_exists: bool,
}

impl GrantHistory {
    fn record_change(&mut self, to: Permissions, process: u32) {
        self.changes.push(Change { to, process, done: None, is_refused: false });
    }

    /// All permissions that the guest may have had at any time from `since` on. A change without a response may be
    /// applied for as long as its process lives.
    pub fn possible(&self, since: Time) -> Vec<Permissions> {
        let settled = self.changes.iter().rposition(|change| change.done.is_some_and(|done| done < since));
        let base = settled.map_or(Permissions::default(), |at| self.changes[at].to);
        let is_open = |(at, change): &(usize, &Change)| match settled {
            Some(settled) if *at <= settled => change.done.is_none() && change.process >= self.changes[settled].process,
            _ => true,
        };
        let open = self.changes.iter().enumerate().filter(|(_, change)| !change.is_refused).filter(is_open);
        open.map(|(_, change)| change.to).chain([base]).collect()
    }
}

/// The oracle that creates the guest and changes its permissions.
pub(super) struct GrantAdmin {
    is_in_flight: bool,
    pace: Time,
}

impl GrantAdmin {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self { is_in_flight: false, pace: rng.magnitude(SECOND / 5..=8 * SECOND) }
    }
}

impl Role for GrantAdmin {
    fn act(&mut self, io: &mut Io<'_>) {
        io.act_within(self.pace / 50..=2 * self.pace);
        if self.is_in_flight || io.phase == Phase::Settle {
            return;
        }
        self.is_in_flight = true;
        if !io.board.grants.guest_exists {
            io.request(&proto::CreateUser { name: GUEST.0.into(), password: GUEST.1.into(), grants: Vec::new() });
            return;
        }
        let to = Permissions { publish: io.rng.coin(), subscribe: io.rng.coin() };
        let process = io.incarnation().process;
        io.board.grants.record_change(to, process);
        // Every other change withholds a permission by a Deny rule instead of revoking its grant.
        let denies = io.board.grants.changes.len().is_multiple_of(2);
        let all = [
            ("publish:topic:*", to.publish || denies),
            ("subscribe:topic:steady-*", to.subscribe || denies),
            ("deny-publish:topic:*", !to.publish && denies),
            ("deny-subscribe:topic:*", !to.subscribe && denies),
        ];
        let those =
            |wanted| all.iter().filter(|(_, may)| *may == wanted).map(|(grant, _)| (*grant).to_owned()).collect();
        let kind = proto::PrincipalKind::User as i32;
        io.request(&proto::ChangeGrants { kind, name: GUEST.0.into(), grant: those(true), revoke: those(false) });
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        self.is_in_flight = false;
        let now = io.now;
        let grants = &mut io.board.grants;
        match response {
            Ok(_) if !grants.guest_exists => grants.guest_exists = true,
            Ok(_) => grants.changes.iter_mut().last().expect("a change was requested").done = Some(now),
            Err(error) if error.kind == ErrorKind::PrincipalExists && !grants.guest_exists => {
                grants.guest_exists = true
            }
            // Deny rules need a feature that a new cluster has yet to finalize.
            Err(error) if is_transient(&error) || error.kind == ErrorKind::NotSupported => {
                let is_refused = error.advice() != proto::Advice::Unknown;
                if let Some(change) = grants.changes.last_mut().filter(|change| change.done.is_none()) {
                    change.is_refused |= is_refused;
                }
            }
            Err(error) => io.unexpected(format!("a change of permissions was refused: {error}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        self.is_in_flight.then(|| "a change of permissions".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Permissions = Permissions { publish: false, subscribe: false };
    const PUBLISH: Permissions = Permissions { publish: true, subscribe: false };
    const SUBSCRIBE: Permissions = Permissions { publish: false, subscribe: true };

    #[test]
    fn acknowledged_changes_apply_and_pending_ones_may() {
        let mut grants = GrantHistory::default();
        assert_eq!(grants.possible(5), [NOTHING]);
        grants.record_change(PUBLISH, 1);
        assert_eq!(grants.possible(5), [PUBLISH, NOTHING]);
        grants.changes[0].done = Some(7);
        assert_eq!(grants.possible(7), [PUBLISH, NOTHING], "at that moment either");
        assert_eq!(grants.possible(8), [PUBLISH]);
    }

    #[test]
    fn a_pending_change_cannot_apply_after_its_process_has_ended() {
        let mut grants = GrantHistory::default();
        grants.record_change(PUBLISH, 1);
        grants.record_change(SUBSCRIBE, 1);
        grants.changes[1].done = Some(7);
        assert_eq!(grants.possible(8), [PUBLISH, SUBSCRIBE], "its frame may still be in flight");
        grants.record_change(NOTHING, 2);
        grants.changes[2].done = Some(9);
        assert_eq!(grants.possible(10), [NOTHING]);
    }
}
