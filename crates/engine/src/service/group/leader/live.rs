//! A group that has members or a change in flight, under either protocol.

use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime};

use super::classic::ClassicRoster;
use super::membership::Roster;
use crate::api::Departures;
use crate::api::Origin;
use crate::runtime::Env;
use crate::runtime::Outbox;
use crate::service::leader::Leader;

pub(super) struct LiveGroup {
    pub(super) visit_at: Option<MonoTime>,
    pub(super) protocol: Protocol,
}

pub(super) enum Protocol {
    Native(Roster),
    Classic(ClassicRoster),
}

/// Evaluates an expression that both kinds of roster support.
macro_rules! either {
    ($protocol:expr, $roster:ident => $expression:expr) => {
        match $protocol {
            Protocol::Native($roster) => $expression,
            Protocol::Classic($roster) => $expression,
        }
    };
}

pub(super) fn changing_protocol(name: &str) -> Error {
    Error::new(ErrorKind::Recovering, format!("the last members of group {name} are leaving; retry shortly"))
}

impl LiveGroup {
    /// Stored members decide the protocol.
    pub(super) fn new(cx: &Leader<'_>, name: &str, is_classic: bool) -> Self {
        let stored = cx.state.groups.get(name).filter(|group| !group.members.is_empty());
        let protocol = match stored.map_or(is_classic, |group| group.is_classic()) {
            true => Protocol::Classic(ClassicRoster::new(cx, name)),
            false => Protocol::Native(Roster::new(cx, name)),
        };
        Self { visit_at: None, protocol }
    }

    pub(super) fn native(&mut self, name: &str) -> Result<&mut Roster, Error> {
        match &mut self.protocol {
            Protocol::Native(roster) => Ok(roster),
            Protocol::Classic(roster) if roster.members() == 0 => Err(changing_protocol(name)),
            Protocol::Classic(_) => {
                let message =
                    format!("group {name} has Kafka clients as members; stop them first, or use another group");
                Err(Error::new(ErrorKind::GroupNotEmpty, message))
            }
        }
    }

    /// Whether it is rebalancing although the replicated state may not show that.
    pub(super) fn is_rebalancing(&self) -> bool {
        matches!(&self.protocol, Protocol::Classic(roster) if roster.is_rebalancing())
    }

    /// The size of a classic group's members, whose metadata and assignments are opaque.
    pub(super) fn classic_bytes(&self) -> usize {
        if let Protocol::Classic(roster) = &self.protocol { roster.bytes } else { 0 }
    }

    /// Subscribed partitions that no member may read. Unknown for a classic group.
    pub(super) fn unowned(&self) -> usize {
        if let Protocol::Native(roster) = &self.protocol { roster.unowned } else { 0 }
    }

    pub(super) fn view_changed(&mut self) {
        either!(&mut self.protocol, roster => roster.needs_plan = true);
    }

    pub(super) fn members(&self) -> usize {
        either!(&self.protocol, roster => roster.members())
    }

    pub(super) fn is_unused(&self) -> bool {
        either!(&self.protocol, roster => roster.is_unused())
    }

    pub(super) fn has_requests(&self) -> bool {
        either!(&self.protocol, roster => roster.has_requests())
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        either!(&self.protocol, roster => roster.deadline())
    }

    pub(super) fn run(&mut self, cx: &mut Leader<'_>) -> bool {
        either!(&mut self.protocol, roster => roster.run(cx))
    }

    pub(super) fn applied(&mut self, outbox: &mut Outbox, index: LogIndex) {
        match &mut self.protocol {
            Protocol::Native(roster) => roster.applied(outbox, index),
            Protocol::Classic(roster) => roster.applied(index),
        }
    }

    pub(super) fn stop_waiting(&mut self, outbox: &mut Outbox, matches: impl Fn(&Origin) -> bool) {
        either!(&mut self.protocol, roster => roster.stop_waiting(outbox, matches));
    }

    /// Kafka clients bring session timeouts that cover a reconnect.
    pub(super) fn await_interrupted(&mut self, env: &Env, departures: &Departures) {
        if let Protocol::Native(roster) = &mut self.protocol {
            roster.await_interrupted(env, departures);
        }
    }

    pub(super) fn reject_heartbeats(&mut self, outbox: &mut Outbox, error: &Error) {
        either!(&mut self.protocol, roster => roster.reject_heartbeats(outbox, error));
    }

    pub(super) fn end(self, outbox: &mut Outbox, error: &Error, unknown: &Error) {
        either!(self.protocol, roster => roster.end(outbox, error, unknown));
    }
}
