//! Large batches are written once: into their partition's segments, ahead of the journal write that refers to them.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::journal::Sequence;
use lockgate_wire::{GroupId, PartitionId};
use rustc_hash::FxHashMap;

use super::table::Partitions;
use crate::partition::Partition;
use crate::runtime::{Env, Raft};

/// The partitions that the journal write in flight also writes to.
#[derive(Default, Debug)]
pub(super) struct WrittenAhead {
    pub(super) partitions: Vec<PartitionId>,
    /// Those deleted meanwhile. Their directories stay until the write has ended.
    pub(super) deleted: Vec<PartitionId>,
}

impl WrittenAhead {
    /// Diverts the large shares of the synced journal's next write to their segments.
    pub(super) fn divert(
        &mut self,
        env: &Env,
        raft: &mut Raft,
        partitions: &mut Partitions,
        groups: &FxHashMap<GroupId, PartitionId>,
    ) {
        let (min, journal) = (env.node.journal.external_min_bytes, &raft.journals.synced);
        if (journal.pending_bytes() as u64) < min {
            return;
        }
        let mut bytes: BTreeMap<GroupId, u64> = BTreeMap::new();
        for record in journal.due().filter(|record| record.is_entry) {
            *bytes.entry(record.group).or_default() += record.body.iter().map(|piece| piece.len() as u64).sum::<u64>();
        }
        for (group, _) in bytes.into_iter().filter(|(_, bytes)| *bytes >= min) {
            if let Some(partition) = groups.get(&group).and_then(|id| partitions.get_mut(id)) {
                self.divert_partition(env, raft, partition);
            }
        }
    }

    fn divert_partition(&mut self, env: &Env, raft: &mut Raft, partition: &mut Partition) {
        let group = partition.replica.group;
        let due = raft.journals.synced.due().filter(|record| record.is_entry && record.group == group);
        let entries: Vec<(Sequence, Vec<Bytes>)> = due.map(|record| (record.sequence, record.body.to_vec())).collect();
        let Some(ahead) = partition.write_ahead(env, raft, entries) else { return };
        raft.journals.synced.externalize(ahead.bodies, ahead.data);
        // Staged entries may stay uncommitted for long, and have to be carried forward then.
        if raft.host.is_sole(group) {
            raft.host.mark_external(group);
        }
        self.partitions.push(partition.id);
    }
}
