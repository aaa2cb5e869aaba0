//! Backoff for repeated probes.
//!
//! A leader that does not know where a follower's log ends sends one append and waits. The library repeats it on every
//! heartbeat response: ten times a second, even while the first copy is in flight, and forever if the follower drops it
//! for lack of space.

use lockgate_wire::{MonoTime, ReplicaId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::{Group, weight};

/// The backoff after a lost probe is one millisecond per this many bytes, so small entries are resent with the next
/// heartbeat.
const BACKOFF_BYTES_PER_MS: u64 = 1_000;
/// The longest backoff.
const BACKOFF_MS_MAX: u64 = 10_000;

/// Entries sent to a follower in the probe state.
pub(super) struct Probe {
    /// The first entry's index.
    first: u64,
    /// The total bytes of all probes that started at that index.
    bytes: u64,
    /// When the last of them was sent.
    sent: MonoTime,
    /// When the first heartbeat after it was sent.
    heartbeat: Option<MonoTime>,
}

impl Group {
    /// Records the probes among a leader's outgoing messages.
    pub(super) fn note_probes(&mut self, messages: &[Message]) {
        let Some(peers) = self.peers.as_deref_mut().filter(|_| self.leads.is_some()) else { return };
        let (now, probes) = (peers.now, &mut peers.leading.probes);
        for message in messages {
            let to = ReplicaId(message.to);
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                if let Some(probe) = probes.get_mut(&to) {
                    probe.heartbeat.get_or_insert(now);
                }
                continue;
            }
            let Some(first) = message.entries.first().map(|entry| entry.index) else { continue };
            let progress = self.node.raft.prs().get(message.to);
            if progress.is_none_or(|progress| progress.state != ProgressState::Probe) {
                continue;
            }
            let bytes: usize = message.entries.iter().map(|entry| weight(&entry.context, &entry.data)).sum();
            let before = probes.get(&to).filter(|probe| probe.first == first).map_or(0, |probe| probe.bytes);
            probes.insert(to, Probe { first, bytes: before + bytes as u64, sent: now, heartbeat: None });
        }
    }

    /// Whether it is too early to repeat the probe to a follower that acknowledged the heartbeat sent at `acked`. If
    /// so, the response must not reach the library, and only marks the follower as active.
    pub(super) fn holds_probe(&mut self, replica: ReplicaId, acked: MonoTime) -> bool {
        let Some(peers) = &self.peers else { return false };
        let Some(progress) = self.node.raft.mut_prs().get_mut(replica.0) else { return false };
        let waits = progress.state == ProgressState::Probe && progress.paused;
        let probe = peers.leading.probes.get(&replica).filter(|probe| waits && probe.first == progress.next_idx);
        let Some(probe) = probe else { return false };
        // A response to the probe would have arrived before this one.
        let was_lost = probe.heartbeat.is_some_and(|sent| sent <= acked);
        let backoff_ms = (probe.bytes / BACKOFF_BYTES_PER_MS).min(BACKOFF_MS_MAX);
        let holds = !was_lost || peers.now < probe.sent.plus_ms(backoff_ms);
        progress.recent_active |= holds;
        holds
    }

    /// Resets the backoff, because the transport and not the follower lost the last probe.
    pub(super) fn forget_probe(&mut self, replica: ReplicaId) {
        if let Some(peers) = &mut self.peers {
            peers.leading.probes.remove(&replica);
        }
    }
}
