//! An entry that every follower has acknowledged stands in for a heartbeat.
//!
//! A follower can have an entry of this term only from a message that was sent after the entry was proposed, and any
//! message of the leader makes it withhold its vote. So its match index extends the lease exactly as if it had
//! acknowledged a heartbeat sent at that time. With many moderately busy groups, heartbeats would otherwise be as
//! numerous as appends.

use lockgate_wire::{LogIndex, MonoTime, ReplicaId};
use raft::ProgressState;

use super::Group;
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
}

impl Group {
    /// Called in each tick in which this leader's heartbeat is due. Returns whether it can wait for another tick.
    pub(super) fn postpones_heartbeat(&mut self) -> bool {
        let Some(peers) = self.peers.as_deref_mut() else { return false };
        let (tick, progress) = (peers.ticks, self.node.raft.prs());
        let followers = || progress.iter().filter(|(id, _)| **id != self.replica.0);
        if tick >= peers.leading.implicit.postponed_until
            && let Some((index, proposed_in, sent)) = peers.leading.implicit.proposal.take()
            && followers().all(|(_, one)| one.matched >= index.0 && one.state == ProgressState::Replicate)
        {
            followers().for_each(|(id, _)| peers.record_heartbeat_ack(ReplicaId(*id), sent));
            peers.leading.implicit.postponed_until = proposed_in + HEARTBEAT_TICKS as u64;
        }
        let state = &mut peers.leading.implicit;
        let postpones = tick < state.postponed_until && state.postponed_ticks < POSTPONED_TICKS_MAX;
        state.postponed_ticks = if postpones { state.postponed_ticks + 1 } else { 0 };
        postpones
    }
}
