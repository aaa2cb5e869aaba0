//! Snapshots, for followers that need what the log does not have any more. The engine brings them the state apart from all
//! this; here it takes the place of a log.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind};
use lockgate_wire::replication::Position;
use lockgate_wire::{LogIndex, Offset, ReplicaId, Term};
use raft::eraftpb::Snapshot;

use super::Group;
use super::in_flight::InFlight;
use crate::election::SNAPSHOT_TICKS;
use crate::host::Append;
use crate::living::Base;
use crate::record::{self, Installed};
use crate::{Configuration, Event, message};

/// The bytes of a snapshot's data that are ours: the next offset.
pub(crate) const OFFSET_BYTES: usize = 8;

/// A snapshot that took the place of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Restored {
    pub(super) base: Base,
    pub(super) data: Bytes,
}

impl Group {
    /// Tells of a follower that needs what the log does not have any more.
    pub(super) fn tell_of_lagging(&mut self, events: &mut Vec<Event>) {
        let lagging = self.node.mut_store().take_lagging();
        events.extend(lagging.map(|to| Event::SnapshotWanted { group: self.id, to }));
    }

    /// Entries behind `index` stay for a follower that is being brought everything before them.
    pub(crate) fn keep_for(&mut self, index: LogIndex, state_bytes: usize) {
        if let Some(peers) = &mut self.peers {
            peers.leading.kept_until = peers.ticks + SNAPSHOT_TICKS;
            self.node.mut_store().keep_behind(Some(index));
            self.node.mut_store().keep_up_to(state_bytes);
        }
    }

    /// Another replica has all that a snapshot up to `base` needs: it may put that in the place of its log. False if the
    /// log does not go on from there, or from another configuration, or nobody is there who could take it.
    ///
    /// What the engine had at `base` is committed, though after a start this replica may not know that yet.
    pub(crate) fn offer_snapshot(&mut self, to: ReplicaId, base: Base, data: &Bytes) -> bool {
        let (store, living) = (self.node.store(), &self.living);
        let is_here = store.sends_after().max(living.configured_at) <= base.index
            && self.node.raft.raft_log.term(base.index.0) == Ok(base.term.0);
        if !is_here || self.leads.is_none() || self.node.raft.prs().get(to.0).is_none() {
            return false;
        }
        let mut all = BytesMut::with_capacity(OFFSET_BYTES + data.len());
        all.put_u64_le(base.next_offset.0);
        all.put_slice(data);
        let last = Position { index: base.index, term: base.term };
        let snapshot = message::snapshot(last, &living.configuration, all.freeze());
        self.node.mut_store().offer(to, snapshot);
        self.node.raft.send_append(to.0);
        true
    }

    /// Puts a snapshot in the place of the log.
    pub(super) fn install(
        &mut self,
        snapshot: &Snapshot,
        journals: &mut impl Append,
        in_flight: &mut InFlight,
    ) -> Result<(), AppendRefused> {
        let metadata = snapshot.get_metadata();
        let (index, term) = (LogIndex(metadata.index), Term(metadata.term));
        let mut data = snapshot.data.clone();
        let next_offset = Offset(data.get_u64_le());
        let base = Base { index, term, next_offset };
        let configuration = Configuration::from_library(metadata.get_conf_state());
        let installed = Installed { base, written_in: self.written_in, configuration };
        let (group, replica, body) = (self.id, self.replica, record::encode_installed(&installed));
        let draft = Draft { group, replica, kind: RecordKind::SnapshotMark, body };
        in_flight.synced = journals.append(JournalKind::Synced, draft)?;
        in_flight.restored = Some(Box::new(Restored { base, data }));
        self.living.install(installed, in_flight.synced);
        self.node.mut_store().install(index.0, term.0);
        Ok(())
    }

    /// The journals have a snapshot: the log begins behind it.
    pub(super) fn start_behind_snapshot(&mut self) {
        let restored = self.peers.as_ref().and_then(|peers| peers.restored.as_ref());
        if let Some(index) = restored.map(|restored| restored.base.index).filter(|index| *index > self.delivered) {
            self.node.advance_apply_to(index.0);
            self.delivered = index;
        }
    }
}
