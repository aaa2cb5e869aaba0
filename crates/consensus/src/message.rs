//! Conversion between the library's messages and the wire's.
//!
//! Messages that the library would forward to a leader (proposals, reads, transfer requests) have no wire form, since
//! replicas never forward them.

use bytes::Bytes;
use lockgate_wire::replication::{Election, Envelope, LogEntry, Message, Position};
use lockgate_wire::{GroupId, LogIndex, MonoTime, ReplicaId, Term};
use raft::eraftpb::{self, EntryType, MessageType, Snapshot, SnapshotMetadata};

use crate::{Configuration, record};

/// The fields that heartbeats and responses carry in addition to the library's.
#[derive(Clone, Copy, Default)]
pub(crate) struct Piggyback {
    /// The send time.
    pub(crate) sent: MonoTime,
    /// The last index that all replicas have.
    pub(crate) everywhere: LogIndex,
    /// Whether this replica's journal has space for publishes.
    pub(crate) has_room: bool,
    /// Whether this replica is eligible to lead.
    pub(crate) would_lead: bool,
    /// The highest commit index that may be announced.
    pub(crate) commit_limit: Option<LogIndex>,
}

/// Converts an outgoing message; `None` for types that are never sent.
pub(crate) fn to_wire(group: GroupId, mut message: eraftpb::Message, piggyback: Piggyback) -> Option<Envelope> {
    let at = |index, term| Position { index: LogIndex(index), term: Term(term) };
    if let Some(limit) = piggyback.commit_limit.filter(|limit| limit.0 < message.commit) {
        // A vote names the committed entry's term too, or no entry.
        (message.commit, message.commit_term) = (if message.commit_term == 0 { limit.0 } else { 0 }, 0);
    }
    let commit = LogIndex(message.commit);
    let body = match message.get_msg_type() {
        MessageType::MsgAppend => {
            let entries: Vec<eraftpb::Entry> = message.take_entries().into();
            let entries = entries.into_iter().map(entry_to_wire).collect();
            Message::Append { after: at(message.index, message.log_term), commit, entries }
        }
        MessageType::MsgAppendResponse if message.reject => {
            let hint = at(message.reject_hint, message.log_term);
            Message::Refused { after: LogIndex(message.index), hint, commit }
        }
        MessageType::MsgAppendResponse => {
            Message::Appended { last: LogIndex(message.index), commit, has_room: piggyback.has_room }
        }
        MessageType::MsgHeartbeat => {
            let Piggyback { sent, everywhere, .. } = piggyback;
            Message::Heartbeat { commit, everywhere, sent }
        }
        MessageType::MsgHeartbeatResponse => {
            let sent = message.context.first_chunk().map_or(0, |sent| u64::from_le_bytes(*sent));
            let Piggyback { has_room, would_lead, .. } = piggyback;
            Message::HeartbeatSeen { commit, sent: MonoTime(sent), has_room, would_lead }
        }
        kind @ (MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) => Message::VoteRequest {
            election: match kind {
                MessageType::MsgRequestPreVote => Election::Pre,
                _ if message.context == raft::CAMPAIGN_TRANSFER => Election::HandOver,
                _ => Election::Real,
            },
            last: at(message.index, message.log_term),
            commit: at(message.commit, message.commit_term),
            priority: message.priority,
        },
        kind @ (MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse) => Message::Vote {
            is_pre: kind == MessageType::MsgRequestPreVoteResponse,
            is_granted: !message.reject,
            commit: at(message.commit, message.commit_term),
        },
        MessageType::MsgSnapshot => {
            let mut snapshot = message.take_snapshot();
            let metadata = snapshot.get_metadata();
            let last = at(metadata.index, metadata.term);
            let configuration = record::members(&Configuration::from_library(metadata.get_conf_state()));
            Message::Snapshot { last, configuration, data: snapshot.take_data() }
        }
        MessageType::MsgTimeoutNow => Message::TakeOver,
        _ => return None,
    };
    let (from, to, term) = (ReplicaId(message.from), ReplicaId(message.to), Term(message.term));
    Some(Envelope { group, from, to, term, message: body })
}

/// Converts an incoming message. A snapshot's configuration must have been [checked](record::decode_members).
pub(crate) fn to_library(envelope: Envelope) -> eraftpb::Message {
    let Envelope { from, to, term, message: body, .. } = envelope;
    let mut message = eraftpb::Message { from: from.0, to: to.0, term: term.0, ..eraftpb::Message::default() };
    let kind = match body {
        Message::Append { after, commit, entries } => {
            (message.index, message.log_term, message.commit) = (after.index.0, after.term.0, commit.0);
            let indices = after.index.0 + 1..;
            let entries: Vec<_> = indices.zip(entries).map(|(index, entry)| entry_to_library(index, entry)).collect();
            message.set_entries(entries.into());
            MessageType::MsgAppend
        }
        Message::Appended { last, commit, .. } => {
            (message.index, message.commit) = (last.0, commit.0);
            MessageType::MsgAppendResponse
        }
        Message::Refused { after, hint, commit } => {
            (message.index, message.commit, message.reject) = (after.0, commit.0, true);
            (message.reject_hint, message.log_term) = (hint.index.0, hint.term.0);
            MessageType::MsgAppendResponse
        }
        Message::Heartbeat { commit, sent, .. } => {
            message.commit = commit.0;
            // The library echoes the context in its response.
            message.context = Bytes::copy_from_slice(&sent.0.to_le_bytes());
            MessageType::MsgHeartbeat
        }
        Message::HeartbeatSeen { commit, .. } => {
            message.commit = commit.0;
            MessageType::MsgHeartbeatResponse
        }
        Message::VoteRequest { election, last, commit, priority } => {
            (message.index, message.log_term) = (last.index.0, last.term.0);
            (message.commit, message.commit_term, message.priority) = (commit.index.0, commit.term.0, priority);
            if election == Election::HandOver {
                message.context = Bytes::from_static(raft::CAMPAIGN_TRANSFER);
            }
            if election == Election::Pre { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote }
        }
        Message::Vote { is_pre, is_granted, commit } => {
            (message.commit, message.commit_term, message.reject) = (commit.index.0, commit.term.0, !is_granted);
            if is_pre { MessageType::MsgRequestPreVoteResponse } else { MessageType::MsgRequestVoteResponse }
        }
        Message::Snapshot { last, configuration, data } => {
            let configuration = record::decode_members(configuration).unwrap_or_default();
            message.set_snapshot(snapshot(last, &configuration, data));
            MessageType::MsgSnapshot
        }
        Message::TakeOver => MessageType::MsgTimeoutNow,
        Message::Rest { .. } | Message::Rests { .. } | Message::Pulse { .. } | Message::PulseSeen { .. } => {
            unreachable!("the host handles quiescence messages")
        }
    };
    message.set_msg_type(kind);
    message
}

/// A snapshot as the library knows it.
pub(crate) fn snapshot(last: Position, configuration: &Configuration, data: Bytes) -> Snapshot {
    let mut metadata = SnapshotMetadata { index: last.index.0, term: last.term.0, ..SnapshotMetadata::default() };
    metadata.set_conf_state(configuration.to_library());
    let mut snapshot = Snapshot { data, ..Snapshot::default() };
    snapshot.set_metadata(metadata);
    snapshot
}

fn entry_to_wire(entry: eraftpb::Entry) -> LogEntry {
    let is_configuration = entry.get_entry_type() != EntryType::EntryNormal;
    LogEntry { term: Term(entry.term), is_configuration, context: entry.context, data: entry.data }
}

fn entry_to_library(index: u64, entry: LogEntry) -> eraftpb::Entry {
    let LogEntry { term, is_configuration, context, data } = entry;
    let entry_type = if is_configuration { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal };
    eraftpb::Entry { entry_type, index, term: term.0, context, data, ..eraftpb::Entry::default() }
}
