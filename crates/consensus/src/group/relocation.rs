//! What ties a group to its host's journals and ticks.

use bytes::Bytes;
use lockgate_storage::journal::{AppendRefused, JournalKind, Sequence};

use super::{Confirmed, Group};
use crate::host::Append;

impl Group {
    /// The bytes that another host would have to write, if the group can leave this one.
    pub(crate) fn departure_bytes(&self, confirmed: Confirmed) -> Option<u64> {
        let can_leave = !self.is_retired
            && !self.is_provisional
            && self.wanted == JournalKind::Synced
            && self.may_leave_buffered(confirmed)
            && self.node.raft.raft_log.unstable_snapshot().is_none()
            && self.in_flight.iter().all(|ready| ready.restored.is_none());
        self.live.complete_tail_bytes(self.log().last()).filter(|_| can_leave)
    }

    /// Writes the bootstrap record again, with another tag.
    pub(crate) fn retag(&mut self, tag: Bytes, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        self.live.tag = tag;
        let earlier = std::mem::take(&mut self.live.bootstrap);
        self.write_bootstrap(journals).inspect_err(|_| self.live.bootstrap = earlier)
    }

    /// Continues on another host. The writes in flight are part of its copy, whose last record is returned.
    pub(crate) fn arrive(&mut self, journals: &mut impl Append) -> Result<Sequence, AppendRefused> {
        self.is_provisional = true;
        self.durability = JournalKind::Synced;
        self.last_buffered = Sequence(0);
        self.scheduled = false;
        self.ticks = false;
        self.cancel_quiesce_request();
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.saturating_sub(1);
        self.peers.iter_mut().for_each(|peers| peers.discount_tick());
        let last = self.live.copy_to((self.id, self.replica), journals)?;
        self.in_flight.iter_mut().for_each(|ready| (ready.synced, ready.buffered) = (last, Sequence(0)));
        Ok(last)
    }
}
