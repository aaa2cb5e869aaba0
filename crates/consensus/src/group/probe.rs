//! Backoff for repeated probes.
//!
//! A leader that does not know where a follower's log ends sends one append and waits. The library repeats it on every
//! heartbeat response: ten times a second, even while the first copy is in flight, and forever if the follower drops it
//! for lack of space.

use std::collections::BTreeMap;

use lockgate_wire::{MonoTime, ReplicaId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::RaftNode;
use super::leadership::weight;

/// The backoff after a lost probe is one millisecond per this many bytes, so small entries are resent with the next
/// heartbeat.
const BACKOFF_BYTES_PER_MS: u64 = 1_000;
/// The longest backoff.
const BACKOFF_MS_MAX: u64 = 10_000;

/// Entries sent to a follower in the probe state.
struct Probe {
    /// The first entry's index.
    first: u64,
    /// The total bytes of all probes that started at that index.
    bytes: u64,
    /// When the last of them was sent.
    sent: MonoTime,
    /// When the first heartbeat after it was sent.
    heartbeat: Option<MonoTime>,
}

/// The last probe that a leader sent to each follower whose log end is unknown.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<ReplicaId, Probe>);

impl Probes {
    /// Records the probes among a leader's outgoing messages.
    pub(super) fn note(&mut self, node: &RaftNode, messages: &[Message], now: MonoTime) {
        let probes = &mut self.0;
        for message in messages {
            let to = ReplicaId(message.to);
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                if let Some(probe) = probes.get_mut(&to) {
                    probe.heartbeat.get_or_insert(now);
                }
                continue;
            }
            let Some(first) = message.entries.first().map(|entry| entry.index) else { continue };
            let progress = node.raft.prs().get(message.to);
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
    pub(super) fn holds(&self, node: &mut RaftNode, replica: ReplicaId, acked: MonoTime, now: MonoTime) -> bool {
        let Some(progress) = node.raft.mut_prs().get_mut(replica.0) else { return false };
        let waits = progress.state == ProgressState::Probe && progress.paused;
        let probe = self.0.get(&replica).filter(|probe| waits && probe.first == progress.next_idx);
        let Some(probe) = probe else { return false };
        // A response to the probe would have arrived before this one.
        let was_lost = probe.heartbeat.is_some_and(|sent| sent <= acked);
        let backoff_ms = (probe.bytes / BACKOFF_BYTES_PER_MS).min(BACKOFF_MS_MAX);
        let holds = !was_lost || now < probe.sent.plus_ms(backoff_ms);
        progress.recent_active |= holds;
        holds
    }

    /// Resets the backoff, because the transport lost the last probe or the follower has space again.
    pub(super) fn forget(&mut self, replica: ReplicaId) {
        self.0.remove(&replica);
    }

    /// Forgets former members.
    pub(super) fn keep(&mut self, is_kept: impl Fn(ReplicaId) -> bool) {
        self.0.retain(|replica, _| is_kept(*replica));
    }
}
