//! Disaster recovery: a replica continues alone, without the consent of a majority.
//!
//! Both functions imitate a leader of a much later term. So the journal gets only ordinary records, a crash leaves an
//! ordinary state, and later members can replay the log like any other.

use bytes::Bytes;
use lockgate_wire::replication::{Envelope, LogEntry, Message, Position};
use lockgate_wire::{GroupId, LogIndex, ReplicaId, Term};

use super::RaftNode;
use super::snapshot::snapshot_data;
use crate::{Base, Configuration, TERM_MAX, record};

/// The imitated leader. Responses to it are dropped as undeliverable.
const FAKE_LEADER: ReplicaId = ReplicaId(u64::MAX);

/// The next message on the way to being the only member: it commits the whole log, or appends the next configuration.
pub(super) fn next_step(node: &RaftNode, current: &Configuration, skipped_terms: u64) -> Option<Envelope> {
    let after = node.end();
    let term = Term(node.raft.term + skipped_terms);
    if term >= TERM_MAX || *current == Configuration::sole(node.replica) {
        return None;
    }
    let next =
        if current.is_joint() { current.leave_joint() } else { current.next_towards(vec![node.replica], Vec::new()) };
    // Entries that are not applied yet may change the configuration, so they go first.
    let entry = (node.delivered == after.index).then(|| LogEntry {
        term,
        is_configuration: true,
        context: Bytes::new(),
        data: record::members(&next),
    });
    let commit = LogIndex(after.index.0 + u64::from(entry.is_some()));
    let message = Message::Append { after, commit, entries: entry.into_iter().collect() };
    Some(Envelope { group: node.group, from: FAKE_LEADER, to: node.replica, term, message })
}

/// A snapshot that makes an empty replica its group's only member, with the engine's `data` as its state at `base`.
pub fn bootstrap_snapshot(group: GroupId, replica: ReplicaId, base: Base, data: &[u8]) -> Envelope {
    let (last, configuration) = (Position { index: base.index, term: base.term }, Configuration::sole(replica));
    let message =
        Message::Snapshot { last, configuration: record::members(&configuration), data: snapshot_data(base, data) };
    Envelope { group, from: FAKE_LEADER, to: replica, term: base.term, message }
}
