//! Heartbeats that change no log and no role bypass the library's readies.
//!
//! With many moderately busy groups, these are most of all messages, and a ready costs several times what they need. The
//! messages and their effects are those of the ordinary path, which takes every other case.

use std::collections::BTreeMap;

use lockgate_storage::journal::JournalKind;
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{LogIndex, NodeId, ReplicaId};
use raft::eraftpb::MessageType;
use raft::{ProgressState, StateRole};

use super::Group;
use crate::host::Append;

/// Outgoing messages, by node.
pub(crate) type Outgoing = BTreeMap<NodeId, Vec<Envelope>>;

/// Whether each journal had space for publishes at the end of the last round.
#[derive(Clone, Copy, Default)]
pub(crate) struct Space {
    synced: bool,
    buffered: bool,
}

impl Space {
    pub(crate) fn of(journals: &impl Append) -> Self {
        Self { synced: journals.has_space(JournalKind::Synced), buffered: journals.has_space(JournalKind::Buffered) }
    }
}

impl Group {
    /// Whether a visit would find nothing to do, and a new message would overtake no other.
    fn is_steady(&self) -> bool {
        !(self.scheduled || self.is_quiesced || self.is_retired)
            && self.durability == self.wanted
            && self.written_in.0 == self.node.raft.term
            && self.is_settled()
            && self.peers.as_deref().is_some_and(|peers| {
                peers.outbox.is_empty() && peers.takeover.is_none() && peers.leading.transfer.is_none()
            })
    }

    /// Sends the library's pending messages if they are only heartbeats.
    pub(super) fn send_steady_heartbeats(&mut self, outgoing: &mut Outgoing) {
        let is_routed_heartbeat = |message: &raft::eraftpb::Message| {
            message.get_msg_type() == MessageType::MsgHeartbeat && self.node_of(ReplicaId(message.to)).is_some()
        };
        if self.leads.is_none() || !self.is_steady() || !self.node.raft.msgs.iter().all(is_routed_heartbeat) {
            return;
        }
        let messages = std::mem::take(&mut self.node.raft.msgs);
        self.note_probes(&messages);
        let peers = self.peers.as_deref().expect("a steady group has peers");
        for message in &messages {
            let (to, commit) = (ReplicaId(message.to), LogIndex(message.commit));
            let commit = self.commit_limit().map_or(commit, |limit| commit.min(limit));
            let heartbeat = Message::Heartbeat { commit, everywhere: peers.everywhere, sent: peers.now };
            let node = peers.node_of(to).expect("each heartbeat has a route");
            outgoing.entry(node).or_default().push(self.envelope_to(to, heartbeat));
        }
    }

    /// Returns whether the message was handled. If not, it has had no effect.
    pub(crate) fn step_steady(
        &mut self,
        node: NodeId,
        envelope: &mut Envelope,
        space: Space,
        outgoing: &mut Outgoing,
    ) -> bool {
        let (raft, from) = (&self.node.raft, envelope.from);
        let committed = LogIndex(raft.raft_log.committed);
        let has_no_news = match envelope.message {
            Message::Heartbeat { commit, .. } => {
                raft.state == StateRole::Follower && raft.leader_id == from.0 && commit <= committed
            }
            Message::HeartbeatSeen { .. } if self.leads.is_some() => raft.prs().get(from.0).is_some_and(|progress| {
                progress.state == ProgressState::Replicate && progress.matched == raft.raft_log.last_index()
            }),
            _ => false,
        };
        let is_current = (envelope.to, envelope.term.0) == (self.replica, raft.term);
        if !(has_no_news && is_current && raft.msgs.is_empty() && self.node_of(from) == Some(node) && self.is_steady())
        {
            return false;
        }
        assert!(matches!(self.admit(envelope), Ok(true)), "group {}: a steady heartbeat was refused", self.id);
        if let Message::Heartbeat { sent, .. } = envelope.message {
            self.node.raft.election_elapsed = 0;
            let has_room = if self.durability == JournalKind::Synced { space.synced } else { space.buffered };
            let seen = Message::HeartbeatSeen { commit: committed, sent, has_room, would_lead: self.would_lead() };
            outgoing.entry(node).or_default().push(self.envelope_to(from, seen));
        } else if let Message::HeartbeatSeen { commit, .. } = envelope.message {
            let progress = self.node.raft.mut_prs().get_mut(from.0).expect("the follower has caught up");
            progress.update_committed(commit.0);
            progress.recent_active = true;
        }
        true
    }
}
