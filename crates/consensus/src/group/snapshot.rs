//! Snapshots for followers that need compacted entries. The engine transfers the state out of band; this module only
//! replaces the log.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lockgate_storage::journal::{AppendRefused, Draft, JournalKind, RecordKind};
use lockgate_wire::replication::Position;
use lockgate_wire::{LogIndex, Offset, ReplicaId, Term};
use raft::eraftpb::Snapshot;

use super::Group;
use super::in_flight::InFlight;
use crate::election::SNAPSHOT_TICKS;
use crate::host::Append;
use crate::live::Base;
use crate::record::{self, Installed};
use crate::{Configuration, Event, message};

/// The size of this crate's prefix of a snapshot's data: the next offset.
pub(crate) const OFFSET_BYTES: usize = 8;

/// A snapshot that replaced the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Restored {
    pub(super) base: Base,
    pub(super) data: Bytes,
}

impl Group {
    /// Reports a follower that needs compacted entries.
    pub(super) fn report_lagging(&mut self, events: &mut Vec<Event>) {
        let lagging = self.node.mut_store().take_lagging();
        events.extend(lagging.map(|to| Event::SnapshotNeeded { group: self.id, to }));
    }

    pub(crate) fn tolerate_lag(&mut self, bytes: usize) {
        self.node.mut_store().tolerate_lag(bytes);
    }

    /// Retains the entries after `index` for a follower that is receiving a snapshot up to it.
    pub(crate) fn retain_for_snapshot(&mut self, index: LogIndex, state_bytes: usize) {
        if let Some(peers) = &mut self.peers {
            peers.leading.kept_until = peers.ticks + SNAPSHOT_TICKS;
            self.node.mut_store().retain_after(Some(index));
            self.node.mut_store().keep_up_to(state_bytes);
        }
    }

    /// Lets a follower that has received the state at `base` install it as a snapshot. Returns false if the log no
    /// longer continues from `base`, the configuration has changed since, this replica does not lead, or `to` is no
    /// member.
    ///
    /// The engine's state at `base` is committed, although after a restart this replica may not know that yet.
    pub(crate) fn offer_snapshot(&mut self, to: ReplicaId, base: Base, data: &Bytes) -> bool {
        let (store, live) = (self.node.store(), &self.live);
        let is_here = store.sends_after().max(live.configured_at) <= base.index
            && self.node.raft.raft_log.term(base.index.0) == Ok(base.term.0);
        if !is_here || self.leads.is_none() || self.node.raft.prs().get(to.0).is_none() {
            return false;
        }
        let mut all = BytesMut::with_capacity(OFFSET_BYTES + data.len());
        all.put_u64_le(base.next_offset.0);
        all.put_slice(data);
        let last = Position { index: base.index, term: base.term };
        let snapshot = message::snapshot(last, &live.configuration, all.freeze());
        self.node.mut_store().offer(to, snapshot);
        self.node.raft.send_append(to.0);
        true
    }

    /// Replaces the log with a snapshot.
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
        self.live.install(installed, in_flight.synced);
        self.node.mut_store().install(index.0, term.0);
        Ok(())
    }

    /// Advances the applied index to a snapshot that has become durable.
    pub(super) fn advance_to_snapshot(&mut self) {
        let restored = self.peers.as_ref().and_then(|peers| peers.restored.as_ref());
        if let Some(index) = restored.map(|restored| restored.base.index).filter(|index| *index > self.delivered) {
            self.node.advance_apply_to(index.0);
            self.delivered = index;
        }
    }
}
