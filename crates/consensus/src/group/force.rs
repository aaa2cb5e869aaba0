//! Disaster recovery: a replica continues alone, without the consent of a majority.
//!
//! Both methods imitate a leader of a much later term. So the journal gets only ordinary records, a crash leaves an
//! ordinary state, and later members can replay the log like any other.

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::replication::{Envelope, LogEntry, Message, Position};
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

use super::Group;
use crate::{Base, Configuration, TERM_MAX, message, record};

/// The imitated leader. Responses to it are dropped as undeliverable.
const FAKE_LEADER: ReplicaId = ReplicaId(u64::MAX);

impl Group {
    /// The last entry of the log.
    pub(crate) fn last_position(&self) -> Position {
        let (index, term) = self.end();
        Position { index: LogIndex(index), term: Term(term) }
    }

    /// Takes one step towards being the only member: commits the whole log, or appends the next configuration.
    pub(crate) fn force_sole(&mut self, skipped_terms: u64) {
        let (after, term) = (self.last_position(), Term(self.node.raft.term + skipped_terms));
        let current = self.configuration();
        if self.is_retired || !self.is_settled() || term >= TERM_MAX || *current == Configuration::sole(self.replica) {
            return;
        }
        let next = if current.is_joint() {
            current.leave_joint()
        } else {
            current.next_towards(vec![self.replica], Vec::new())
        };
        // Entries that are not applied yet may change the configuration, so they go first.
        let entry = (self.delivered == after.index).then(|| LogEntry {
            term,
            is_configuration: true,
            context: Bytes::new(),
            data: record::members(&next),
        });
        let commit = LogIndex(after.index.0 + u64::from(entry.is_some()));
        let message = Message::Append { after, commit, entries: entry.into_iter().collect() };
        let (before, envelope) =
            (self.end(), Envelope { group: self.id, from: FAKE_LEADER, to: self.replica, term, message });
        self.peers.get_or_insert_default();
        drop(self.node.step(message::to_library(envelope)));
        self.stepped(before);
    }
}

/// A snapshot that makes an empty replica its group's only member, with the engine's `data` as its state at `base`.
pub fn bootstrap_snapshot(group: GroupId, replica: ReplicaId, base: Base, data: &[u8]) -> Envelope {
    let mut all = BytesMut::new();
    all.put_u64_le(base.next_offset.0);
    all.put_slice(data);
    let (last, configuration) = (Position { index: base.index, term: base.term }, Configuration::sole(replica));
    let message = Message::Snapshot { last, configuration: record::members(&configuration), data: all.freeze() };
    Envelope { group, from: FAKE_LEADER, to: replica, term: base.term, message }
}
