//! The order and pace of a host's leadership transfers.
//!
//! A shutdown, a drain or a slow disk concerns all groups of a host. Thousands of elections at once would overload the
//! other hosts, and the transfers of the busy groups would time out. So busy groups go at once, and idle ones in turn.

use indexmap::IndexMap;
use lockgate_wire::{GroupId, ReplicaId};
use rustc_hash::FxBuildHasher;

use super::Host;
use super::quiescence::{IDLE_BURST, IDLE_PER_TICK};
use crate::ChangeError;
use crate::group::Group;

/// The idle groups that give up their leadership.
#[derive(Default)]
pub(super) struct Handovers {
    /// Each one that begins adds one, and each tick subtracts [`IDLE_PER_TICK`].
    recent: usize,
    /// The transfers that wait for their turn, oldest first, each with its target if it has one.
    waiting: IndexMap<GroupId, Option<ReplicaId>, FxBuildHasher>,
}

impl Host {
    /// Starts a leadership transfer to another voter. For at most 100 ms, proposals are rejected with
    /// [`crate::ProposeError::TransferInProgress`]. If the transfer times out, [`crate::Event::TransferAborted`]
    /// follows. The transfer of an idle group may start later, and then fails without notice.
    pub fn transfer_leadership(&mut self, group: GroupId, to: ReplicaId) -> Result<(), ChangeError> {
        self.transfer_in_turn(group, Some(to))
    }

    /// Transfers leadership to the best available voter. Returns true if a transfer is now in progress or waiting.
    pub fn transfer_leadership_to_any(&mut self, group: GroupId) -> bool {
        self.transfer_in_turn(group, None).is_ok()
    }

    /// Forgets the transfers that are waiting for their turn.
    pub fn cancel_waiting_transfers(&mut self) {
        self.handovers.waiting = IndexMap::default();
    }

    /// Starts the transfers whose turn has come.
    pub(super) fn tick_handovers(&mut self) {
        let Handovers { recent, waiting } = &mut self.handovers;
        *recent = recent.saturating_sub(IDLE_PER_TICK);
        if waiting.is_empty() {
            return;
        }
        let due = Vec::from_iter(waiting.drain(..waiting.len().min(IDLE_BURST.saturating_sub(*recent))));
        if waiting.is_empty() {
            waiting.shrink_to_fit();
        }
        for (group, to) in due {
            // The caller retries a transfer that is skipped or fails.
            if self.is_leader(group) && self.is_willing(group, to) {
                let _ = self.transfer_in_turn(group, to);
            }
        }
    }

    /// Whether a group is led here, and nothing waits for its handover.
    fn leads_idle_group(&self, group: GroupId) -> bool {
        let is_idle =
            |state: &Group| state.leads_idle_log() && !state.is_transferring() && !state.has_forfeited_lease();
        !self.poisoned && self.groups.get(&group).is_some_and(is_idle)
    }

    /// Whether the target of a transfer, if it has one, can be expected to take over.
    fn is_willing(&self, group: GroupId, to: Option<ReplicaId>) -> bool {
        to.is_none_or(|to| self.followers(group).any(|one| one.replica == to && one.is_in_sync && one.would_lead))
    }

    fn transfer_in_turn(&mut self, group: GroupId, to: Option<ReplicaId>) -> Result<(), ChangeError> {
        let is_idle = self.leads_idle_group(group);
        if is_idle && self.handovers.recent >= IDLE_BURST && self.is_willing(group, to) {
            // The first target stays, unless any will do.
            let target = self.handovers.waiting.entry(group).or_insert(to);
            *target = to.and(*target);
            return Ok(());
        }
        // A failed attempt wakes the group too.
        let wakes = self.is_quiesced(group);
        let result = self.with(group, |state| match to {
            Some(to) => state.transfer_leadership(to),
            None => state.transfer_leadership_to_any().then_some(()).ok_or(ChangeError::NotServing),
        });
        let result = result.unwrap_or(Err(ChangeError::NotServing));
        self.handovers.recent += usize::from(is_idle && (wakes || result.is_ok()));
        result
    }
}
