//! Large batches are written once: into their partition's segments, ahead of the journal write that refers to them.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_storage::disk::DiskResult;
use lockgate_storage::journal::Sequence;
use lockgate_wire::{GroupId, PartitionId};

use super::Replicas;
use crate::core::Core;

/// The partitions that the journal write in flight also writes to.
#[derive(Default, Debug)]
pub(super) struct WrittenAhead {
    pub(super) partitions: Vec<PartitionId>,
    /// Those deleted meanwhile. Their directories stay until the write has ended.
    pub(super) deleted: Vec<PartitionId>,
}

impl Replicas {
    /// Diverts the large shares of the synced journal's next write to their segments.
    pub(crate) fn write_ahead(&mut self, core: &mut Core) {
        let (min, journal) = (core.node.journal.external_min_bytes, &core.journals.synced);
        if (journal.pending_bytes() as u64) < min {
            return;
        }
        let mut bytes: BTreeMap<GroupId, u64> = BTreeMap::new();
        for record in journal.due().filter(|record| record.is_entry) {
            *bytes.entry(record.group).or_default() += record.body.iter().map(|piece| piece.len() as u64).sum::<u64>();
        }
        for (group, _) in bytes.into_iter().filter(|(_, bytes)| *bytes >= min) {
            self.write_group_ahead(core, group);
        }
    }

    fn write_group_ahead(&mut self, core: &mut Core, group: GroupId) {
        let Some(partition) = self.groups.get(&group).and_then(|id| self.partitions.get_mut(id)) else { return };
        let due = core.journals.synced.due().filter(|record| record.is_entry && record.group == group);
        let entries: Vec<(Sequence, Vec<Bytes>)> = due.map(|record| (record.sequence, record.body.to_vec())).collect();
        let Some(ahead) = partition.write_ahead(core, entries) else { return };
        core.journals.synced.externalize(ahead.bodies, ahead.data);
        // Staged entries may stay uncommitted for long, and have to be carried forward then.
        if core.host.is_sole(group) {
            core.host.mark_external(group);
        }
        self.written_ahead.partitions.push(partition.id);
    }

    /// The synced journal's write has ended.
    pub(crate) fn write_ahead_done(&mut self, core: &Core, result: &DiskResult<()>) {
        let WrittenAhead { partitions, deleted } = std::mem::take(&mut self.written_ahead);
        let is_full = core.journals.synced.is_data_out_of_space(result);
        if result.is_ok() || is_full {
            partitions.into_iter().for_each(|id| self.with(id, |partition| partition.ahead_done(core, !is_full)));
        }
        // The journal still has to record their removal.
        self.deleted.extend(deleted.into_iter().map(|id| (id, None)));
    }
}
