//! An entry that every follower has acknowledged stands in for a heartbeat.
//!
//! A follower can have an entry of this term only from a message that was sent after the entry was proposed, and any
//! message of the leader makes it withhold its vote. So its match index extends the lease exactly as if it had
//! acknowledged a heartbeat sent at that time. With many moderately busy groups, heartbeats would otherwise be as
//! numerous as appends.

use lockgate_wire::{LogIndex, MonoTime};
use raft::ProgressState;

use super::RaftNode;
use crate::election::HEARTBEAT_TICKS;

/// The longest postponement. Only real heartbeats carry leadership eligibility and let followers release entries.
const POSTPONED_TICKS_MAX: u64 = 3 * HEARTBEAT_TICKS as u64;

/// A leader's last proposal, and the postponement of its next heartbeat.
#[derive(Default)]
pub(super) struct ImplicitHeartbeat {
    /// Its index, with the number and the time of the tick before it.
    proposal: Option<(LogIndex, u64, MonoTime)>,
    postponed_until: u64,
    postponed_ticks: u64,
}

impl ImplicitHeartbeat {
    pub(super) fn proposed(&mut self, index: LogIndex, tick: u64, at: MonoTime) {
        self.proposal = Some((index, tick, at));
    }

    /// Once a postponement has ended and every follower has the last proposal, starts the next postponement. Returns the
    /// time of the heartbeat that all followers have thereby acknowledged.
    pub(super) fn take_acknowledged(&mut self, node: &RaftNode, tick: u64) -> Option<MonoTime> {
        let (index, proposed_in, sent) = self.proposal.take_if(|_| tick >= self.postponed_until)?;
        let mut followers = node.raft.prs().iter().filter(|(id, _)| **id != node.replica.0);
        if !followers.all(|(_, one)| one.matched >= index.0 && one.state == ProgressState::Replicate) {
            return None;
        }
        self.postponed_until = proposed_in + HEARTBEAT_TICKS as u64;
        Some(sent)
    }

    /// Called in each tick in which the heartbeat is due. Returns whether it can wait for another tick.
    pub(super) fn postpones(&mut self, tick: u64) -> bool {
        let postpones = tick < self.postponed_until && self.postponed_ticks < POSTPONED_TICKS_MAX;
        self.postponed_ticks = if postpones { self.postponed_ticks + 1 } else { 0 };
        postpones
    }
}
