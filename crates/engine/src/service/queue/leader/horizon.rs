//! The replicated bound on what may have been delivered.
//!
//! Most deliveries are not logged. So the leader commits a horizon well ahead of them, and stays below it. The next
//! leader sets `redelivered` on everything below the horizon, and not on a backlog that no worker has reached.

use lockgate_wire::MonoTime;

use super::changes::{Changes, Decision};

/// How far the horizon is set ahead of the index. It moves again at half that distance, so deliveries never wait.
const AHEAD: u64 = 65_536;
/// How long a group has no members before the horizon is pulled back.
const IDLE_MS: u64 = 1_000;

pub(super) struct Horizon {
    /// Deliveries stay below it.
    pub(super) limit: u64,
    /// An earlier leader may have delivered the messages below it.
    pub(super) inherited: u64,
    /// The offset after the highest delivery of any leader.
    delivered: u64,
    pub(super) is_moving: bool,
    last_used: MonoTime,
}

impl Horizon {
    pub(super) fn new(committed: u64, end: u64, now: MonoTime) -> Self {
        let inherited = committed.min(end);
        Self { limit: committed, inherited, delivered: inherited, is_moving: false, last_used: now }
    }

    pub(super) fn delivering(&mut self, offset: u64) {
        self.delivered = self.delivered.max(offset + 1);
    }

    /// Moves the horizon if that is due, and returns when to call again. `indexed` is `None` without members.
    pub(super) fn run(&mut self, changes: &mut Changes, indexed: Option<u64>, now: MonoTime) -> Option<MonoTime> {
        if indexed.is_some() {
            self.last_used = now;
        }
        let idle_at = self.last_used.plus_ms(IDLE_MS);
        let target = match indexed {
            _ if self.is_moving => return None,
            Some(indexed) if indexed + AHEAD / 2 > self.limit => indexed + AHEAD,
            None if self.limit > self.delivered && now < idle_at => return Some(idle_at),
            None if self.limit > self.delivered => self.delivered,
            _ => return None,
        };
        (self.limit, self.is_moving) = (self.limit.min(target), true);
        changes.push(Decision::Horizon, target);
        None
    }

    pub(super) fn applied(&mut self, horizon: u64) {
        (self.limit, self.is_moving) = (horizon, false);
    }
}
