//! Large batches are written once: into their partition's segments, ahead of the journal write that refers to them.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::journal::{DueRecord, Sequence};
use lockgate_wire::{GroupId, PartitionId};
use rustc_hash::FxHashMap;

use super::table::Partitions;
use crate::partition::Partition;
use crate::partition::write_ahead::is_run;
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
        let (min, journal) = (raft.device.external_min_bytes(env), &raft.journals.synced);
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
        let entries = entries_to_divert(raft, partition);
        let Some(ahead) = partition.write_ahead(env, raft, entries) else { return };
        raft.journals.synced.externalize(ahead.bodies, ahead.data);
        // Staged entries may stay uncommitted for long, and have to be carried forward then.
        if raft.host.is_sole(group) {
            raft.host.mark_external(group);
        }
        self.partitions.push(partition.id);
    }
}

/// A partition's entries in the next write. With `fsync = interval`, its backlog joins them and shares their syncs.
fn entries_to_divert(raft: &Raft, partition: &Partition) -> Vec<(Sequence, Vec<Bytes>)> {
    let (group, journal) = (partition.replica.group, &raft.journals.synced);
    let own = |record: DueRecord<'_>| {
        (record.is_entry && record.group == group).then(|| (record.sequence, record.body.to_vec()))
    };
    let due: Vec<_> = journal.due().filter_map(own).collect();
    if partition.replica.durability.sync_interval_ms().is_none() || !raft.host.is_sole(group) {
        return due;
    }
    let run: Vec<_> = journal.run().filter_map(own).collect();
    if run.len() > due.len() && is_run(&partition.log, &run) { run } else { due }
}
