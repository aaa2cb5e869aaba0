//! Replicas that may have lost a write which they had acknowledged. `group/doubt.rs` has the rules.

use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{GroupId, Term};

use super::Host;
use crate::group::Doubt;
use crate::{DoubtStatus, SKIPPED_TERMS};

impl Host {
    /// Puts a replica in doubt, before it has handled any message. `since` is its term when the write was discarded, and
    /// `wait_ms` how long it may block elections. A replica that does not vote beside others has nobody to ask, and is
    /// left alone.
    pub fn doubt(&mut self, group: GroupId, since: Term, wait_ms: u64) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        let members = &state.records.live.configuration;
        let is_member = members.members().any(|member| member == state.node.replica);
        if let Some(peers) = state.peers.as_mut().filter(|_| is_member && !members.is_only_voter(state.node.replica)) {
            peers.doubt = Some(Box::new(Doubt::new(&state.node, since, wait_ms)));
        }
    }

    /// Changes how long a replica in doubt may block elections.
    pub fn set_doubt_wait(&mut self, group: GroupId, wait_ms: u64) {
        let peers = self.groups.get_mut(&group).and_then(|state| state.peers.as_mut());
        peers.and_then(|peers| peers.doubt.as_mut()).into_iter().for_each(|doubt| doubt.wait_ms = wait_ms);
    }

    /// `None` unless the replica is open and in doubt.
    pub fn doubt_status(&self, group: GroupId) -> Option<DoubtStatus> {
        let state = self.groups.get(&group)?;
        Some(state.peers.as_ref()?.doubt.as_ref()?.status(&state.node, state.configuration()))
    }

    /// Whether the replica has entries that an election without it may have lost, given a committed entry of `term`. A
    /// snapshot must not replace them.
    pub fn was_passed_over(&self, group: GroupId, term: Term) -> bool {
        self.groups.get(&group).is_some_and(|state| state.was_passed_over(term))
    }

    /// Whether a message would replace such entries by uncommitted ones. The caller has to save them first.
    pub fn replaces_passed_over(&self, envelope: &Envelope) -> bool {
        let Envelope { group, to, term, message: Message::Append { after, commit, entries }, .. } = envelope else {
            return false;
        };
        term.0.saturating_sub(after.term.0) >= SKIPPED_TERMS
            && self.groups.get(group).is_some_and(|state| {
                let is_addressed = state.node.replica == *to && term.0 >= state.node.raft.term;
                is_addressed && state.passed_over_from(*term, *after, entries).is_some_and(|index| index > *commit)
            })
    }
}
