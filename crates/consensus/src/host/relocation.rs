//! Moves a running replica between two hosts of one node. Its peers notice only a slow write.
//!
//! The new host copies the live records into its own journal. Until the engine has durably decided for that copy, the
//! old host keeps its records, and the new one confirms no write. So either copy has every promise of the replica.

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind, Sequence};
use lockgate_wire::{GroupId, LogIndex, ReplicaId};

use super::{Append, Host, schedule, suspects_of};
use crate::Event;
use crate::group::Group;
use crate::record::MOVED_MARK;

/// A replica between two hosts.
pub struct MovingGroup(GroupId, Box<Group>);

impl Host {
    /// Keeps up to this many bytes of a group's entries in memory, so that it can leave after its next checkpoint.
    pub fn keep_tail(&mut self, group: GroupId, bytes: usize) {
        if let Some(live) = self.groups.get_mut(&group).map(|state| &mut state.records.live) {
            live.moving_bytes_max = bytes;
            live.applied(LogIndex(0));
        }
    }

    /// Changes the tag that recovery returns for a group, once the returned record of the synced journal is durable.
    /// `None`: the group is not open, or the journal has failed.
    pub fn retag(&mut self, group: GroupId, tag: Bytes, journals: &mut impl Append) -> Option<Sequence> {
        self.groups.get_mut(&group).filter(|_| !self.poisoned)?.records.retag(tag, journals).ok()
    }

    /// The bytes that another host would have to write for a group. `None`: it cannot leave now.
    pub fn departure_bytes(&self, group: GroupId) -> Option<u64> {
        self.groups.get(&group).filter(|_| !self.poisoned)?.departure_bytes(self.confirmed)
    }

    /// Takes out a group. Its records stay live until [`Host::disown`].
    ///
    /// # Panics
    /// If it [cannot leave](Host::departure_bytes).
    pub fn depart(&mut self, group: GroupId) -> MovingGroup {
        assert!(self.departure_bytes(group).is_some(), "group {group} cannot leave its host");
        MovingGroup(group, Box::new(self.take_out(group).expect("the group is open")))
    }

    /// Closes a group, and [holds](Host::hold) its records.
    pub fn close(&mut self, group: GroupId) {
        self.take_out(group);
    }

    fn take_out(&mut self, group: GroupId) -> Option<Group> {
        self.wake(group);
        self.ticking.remove(&group);
        let state = self.groups.remove(&group)?;
        // A kept tail stays, so that it can be carried forward if the new host fails.
        self.hold_live(group, state.node.replica, state.records.live.clone());
        Some(state)
    }

    /// Runs a group of another host, provisionally. Returns the last record of its copy in the synced journal, unless
    /// that has failed.
    pub fn arrive(
        &mut self,
        MovingGroup(group, mut state): MovingGroup,
        journals: &mut impl Append,
    ) -> Option<Sequence> {
        assert!(self.replica(group).is_none(), "group {group} arrives before it has left");
        let copied = self.write_moved(journals).and_then(|()| state.arrive(journals)).ok().filter(|_| !self.poisoned);
        if copied.is_none() {
            self.poison();
            self.stepped_down.extend(state.node.step_down().map(|term| Event::SteppedDown { group, term }));
        }
        self.add(*state, group);
        copied
    }

    /// Reports that a restart would find an arrived group here.
    pub fn confirm_arrival(&mut self, group: GroupId) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.readies.is_provisional = false;
            state.settle(self.confirmed);
            schedule(&mut self.scheduled, state, group);
        }
    }

    /// Voids the records of a group that is held or suspect here, because another host has it.
    pub fn disown(&mut self, group: GroupId) {
        let held = self.held.remove(&group).map(|(replica, _)| (group, replica));
        self.moved.extend(held.into_iter().chain(self.suspects.extract_if(suspects_of(group), |_| true)));
    }

    /// The same for a replica that recovery has not returned.
    pub fn disown_replica(&mut self, group: GroupId, replica: ReplicaId) {
        self.moved.push((group, replica));
    }

    pub(super) fn write_moved(&mut self, journals: &mut impl Append) -> Result<(), AppendRefused> {
        self.moved.drain(..).try_for_each(|(group, replica)| {
            let body = vec![Bytes::from_static(MOVED_MARK)];
            journals
                .append(JournalKind::Synced, Draft { group, replica, kind: RecordKind::CheckpointMark, body })
                .map(drop)
        })
    }
}
