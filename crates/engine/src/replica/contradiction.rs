//! Takes a replica whose leader contradicts it out of service, has its data [set aside](crate::set_aside), and only then
//! lets it be rebuilt.

use lockgate_consensus::Damage;
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{NodeId, PartitionId, proto};

use super::Replicas;
use crate::core::Core;
use crate::partition::Partition;
use crate::set_aside::SetAside;

fn begin(core: &mut Core, set_aside: &mut SetAside, partition: &mut Partition, reason: String) {
    if !partition.replica.is_failed() {
        partition.fail(core, set_aside.begin(partition.id, reason));
    }
}

/// Handles damage that a partition's Raft group has found.
pub(super) fn damaged(core: &mut Core, set_aside: &mut SetAside, partition: &mut Partition, damage: Damage) {
    match damage {
        Damage::Overwritten { .. } => begin(core, set_aside, partition, damage.to_string()),
        _ => partition.fail_for_good(core, damage.to_string()),
    }
}

/// A contradiction shows only in entries that are known to be committed. After a crash, segments tell which those are,
/// but a cache has none.
pub(crate) fn record_cache_commits(core: &mut Core, replicas: &Replicas) {
    let caches =
        replicas.partitions.values().filter(|one| one.applied().state.cache.version > 0 && one.replica.has_peers());
    caches.for_each(|cache| core.host.record_commit(cache.replica.group, &mut core.journals));
}

/// Checks a message that the Raft group is about to get.
pub(crate) fn check_append(core: &mut Core, replicas: &mut Replicas, envelope: &Envelope) {
    let Message::Append { after, .. } = &envelope.message else { return };
    let status = core.host.status(envelope.group);
    // Nearly every message continues the log instead.
    if !status.is_some_and(|status| after.index < status.applied && envelope.term >= status.term) {
        return;
    }
    let Some(id) = replicas.partition_of(envelope.group) else { return };
    let Some(partition) = replicas.partitions.get_mut(&id).filter(|one| one.replica.id == envelope.to) else { return };
    if let Some(reason) = partition.applied().check_append(envelope).filter(|_| !partition.is_ahead_of_raft()) {
        begin(core, &mut replicas.set_aside, partition, reason);
    }
}

/// Checks a chunk of a snapshot transfer that a partition is about to get.
pub(crate) fn check_chunk(
    core: &mut Core,
    replicas: &mut Replicas,
    id: PartitionId,
    from: NodeId,
    chunk: &proto::CopyLogOk,
) {
    let Some(partition) = replicas.partitions.get_mut(&id).filter(|one| one.awaits_chunk(from, chunk)) else { return };
    if let Some(reason) = partition.applied().check_chunk(chunk) {
        begin(core, &mut replicas.set_aside, partition, reason);
    }
}

/// Hands over the files of the replicas that have stopped writing. Returns those partitions.
pub(crate) fn advance(core: &mut Core, replicas: &mut Replicas) -> Vec<PartitionId> {
    let mut emptied = replicas.set_aside.waiting();
    emptied.retain(|id| {
        let Some(partition) = replicas.partitions.get_mut(id) else { return false };
        replicas.schedule.dirty.insert(*id);
        if !partition.save_state(core) || partition.is_writing() || replicas.written_ahead.partitions.contains(id) {
            return false;
        }
        replicas.set_aside.keep_replica(core, *id, partition.applied());
        partition.release_files(core);
        true
    });
    replicas.set_aside.run(core);
    emptied
}

/// The data of a partition is safe.
pub(crate) fn rebuild(core: &mut Core, partition: &mut Partition) {
    core.host.retire_as_lost(partition.replica.group);
    partition.fail_for_good(core, "its data is set aside, and it has to be rebuilt from the leader".into());
}
