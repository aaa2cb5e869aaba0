//! Snapshots for followers that need compacted entries. The engine transfers the state out of band; this module only
//! replaces the log.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use lockgate_wire::replication::Position;
use lockgate_wire::{LogIndex, ReplicaId};
use raft::ProgressState;

use super::RaftNode;
use crate::election::SNAPSHOT_TICKS;
use crate::live::{Base, LiveRecords};
use crate::message;

/// The size of this crate's prefix of a snapshot's data: the next offset.
pub(crate) const OFFSET_BYTES: usize = 8;

/// A snapshot that replaced the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Restored {
    pub(super) base: Base,
    pub(super) data: Bytes,
}

/// The snapshots that a leader's followers are receiving.
#[derive(Default)]
pub(super) struct Snapshots {
    /// The tick until which entries are retained for a follower that is receiving a snapshot.
    kept_until: u64,
    /// The tick since which each follower's snapshot message is unacknowledged.
    installing: BTreeMap<ReplicaId, u64>,
}

impl Snapshots {
    pub(super) fn keeps_entries(&self, tick: u64) -> bool {
        tick < self.kept_until
    }

    /// Retains the entries after `index` for a follower that is receiving a snapshot up to it.
    pub(super) fn retain(&mut self, node: &mut RaftNode, index: LogIndex, state_bytes: usize, tick: u64) {
        self.kept_until = tick + SNAPSHOT_TICKS;
        node.mut_store().retain_after(Some(index));
        node.mut_store().keep_up_to(state_bytes);
    }

    /// Releases the entries that no follower needs, and gives up on snapshot messages that have timed out: replication
    /// to a follower pauses until it responds to one. Returns the last index that all replicas have.
    pub(super) fn tick(&mut self, node: &mut RaftNode, tick: u64) -> LogIndex {
        let mut everywhere = LogIndex(u64::MAX);
        let mut lost = Vec::new();
        let since = std::mem::take(&mut self.installing);
        for (id, progress) in node.raft.prs().iter() {
            everywhere = everywhere.min(LogIndex(progress.matched));
            let replica = ReplicaId(*id);
            let since = since.get(&replica).copied().unwrap_or(tick);
            match progress.state {
                ProgressState::Snapshot if since + SNAPSHOT_TICKS <= tick => lost.push(replica),
                ProgressState::Snapshot => drop(self.installing.insert(replica, since)),
                _ => {}
            }
        }
        if !self.keeps_entries(tick) {
            node.mut_store().retain_after(None);
        }
        let applied = node.store().applied();
        node.mut_store().retain(applied, everywhere);
        lost.sort_unstable();
        for replica in lost {
            node.mut_store().withdraw(replica);
            node.unreachable(replica, true);
        }
        everywhere
    }
}

/// Lets a follower that has received the state at `base` install it as a snapshot. Returns false if the log no longer
/// continues from `base`, the configuration has changed since, this replica does not lead, or `to` is no member.
///
/// The engine's state at `base` is committed, although after a restart this replica may not know that yet.
pub(crate) fn offer_snapshot(node: &mut RaftNode, live: &LiveRecords, to: ReplicaId, base: Base, data: &[u8]) -> bool {
    let is_here = node.store().sends_after().max(live.configured_at) <= base.index
        && node.raft.raft_log.term(base.index.0) == Ok(base.term.0);
    if !is_here || !node.is_leader() || !node.has_member(to) {
        return false;
    }
    let last = Position { index: base.index, term: base.term };
    node.mut_store().offer(to, message::snapshot(last, &live.configuration, snapshot_data(base, data)));
    node.raft.send_append(to.0);
    true
}

/// The data of a snapshot message: this crate's prefix, and the engine's `data`.
pub(super) fn snapshot_data(base: Base, data: &[u8]) -> Bytes {
    let mut all = BytesMut::with_capacity(OFFSET_BYTES + data.len());
    all.put_u64_le(base.next_offset.0);
    all.put_slice(data);
    all.freeze()
}
