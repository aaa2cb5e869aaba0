//! Takes a replica whose leader contradicts it out of service, has its data [set aside](crate::recovery::set_aside), and only
//! then lets it be rebuilt.

use lockgate_consensus::Damage;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{NodeId, PartitionId, proto};

use super::Replicas;
use crate::partition::Partition;
use crate::recovery::set_aside::{SetAside, Tail};

fn begin(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    set_aside: &mut SetAside,
    partition: &mut Partition,
    reason: String,
) {
    if !partition.replica.is_failed() {
        partition.fail(env, outbox, raft, set_aside.begin(partition.id, reason));
    }
}

/// Handles damage that a partition's Raft group has found.
pub(super) fn damaged(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    set_aside: &mut SetAside,
    partition: &mut Partition,
    damage: Damage,
) {
    if damage.may_have_only_copy() {
        begin(env, outbox, raft, set_aside, partition, damage.to_string());
    } else {
        partition.fail_permanently(env, outbox, raft, damage.to_string());
    }
}

/// A contradiction shows only in entries that are known to be committed. After a crash, segments tell which those are,
/// but a cache has none.
pub fn record_state_commits(raft: &mut Raft, replicas: &Replicas) {
    let stateful = replicas.partitions.awake().filter(|one| one.state.has_data() && one.replica.has_peers());
    stateful.for_each(|one| raft.host.record_commit(one.replica.group, &mut raft.journals));
}

/// Checks a message that the Raft group is about to get.
pub fn check_append(env: &Env, outbox: &mut Outbox, raft: &mut Raft, replicas: &mut Replicas, envelope: &Envelope) {
    let Message::Append { after, .. } = &envelope.message else { return };
    let status = raft.host.status(envelope.group);
    // Nearly every message continues the log instead.
    if !status.is_some_and(|status| after.index < status.applied && envelope.term >= status.term) {
        return;
    }
    let Some(id) = replicas.partition_of(envelope.group) else { return };
    let Some(partition) = replicas.partitions.get_mut(&id).filter(|one| one.replica.id == envelope.to) else { return };
    if let Some(reason) = partition.applied().check_append(envelope).filter(|_| !partition.receiver.is_unfinished()) {
        begin(env, outbox, raft, &mut replicas.set_aside, partition, reason);
    }
}

/// Copies the entries that a message replaces. Returns whether the copy is durable.
pub fn keep_tail(env: &Env, raft: &Raft, replicas: &mut Replicas, envelope: &Envelope) -> bool {
    let Some(partition) = replicas.partition_of(envelope.group).and_then(|id| replicas.partitions.get(&id)) else {
        return false;
    };
    replicas.set_aside.keep_tail(env, partition.id, envelope.term, || Tail::unapplied(raft, partition.applied()))
}

/// Checks a chunk of a snapshot transfer that a partition is about to get.
pub(super) fn check_chunk(
    env: &Env,
    outbox: &mut Outbox,
    raft: &mut Raft,
    replicas: &mut Replicas,
    id: PartitionId,
    from: NodeId,
    chunk: &proto::CopyLogOk,
) {
    let Some(partition) =
        replicas.partitions.get_mut(&id).filter(|one| one.receiver.awaits_chunk(&one.replica, from, chunk))
    else {
        return;
    };
    let applied = partition.applied();
    if let Some(reason) = applied.check_chunk(chunk).or_else(|| applied.check_passed_over(&raft.host, chunk)) {
        begin(env, outbox, raft, &mut replicas.set_aside, partition, reason);
    }
}

/// Hands over the files of the replicas that have stopped writing. Returns those partitions.
#[inline]
pub fn advance(env: &Env, outbox: &mut Outbox, raft: &mut Raft, replicas: &mut Replicas) -> Vec<PartitionId> {
    let mut emptied = replicas.set_aside.waiting();
    emptied.retain(|id| {
        let Some(partition) = replicas.partitions.get_mut(id) else { return false };
        replicas.schedule.dirty.insert(*id);
        if !partition.files.checkpoints.save_state(raft, &partition.replica, &partition.state)
            || partition.files.is_writing()
        {
            return false;
        }
        replicas.set_aside.keep_replica(env, raft, *id, partition.applied());
        partition.release_files(env, outbox, raft);
        true
    });
    replicas.set_aside.run(env, outbox, raft);
    emptied
}

/// The data of a partition is safe.
pub fn rebuild(env: &Env, outbox: &mut Outbox, raft: &mut Raft, partition: &mut Partition) {
    raft.host.retire_as_lost(partition.replica.group);
    partition.fail_permanently(
        env,
        outbox,
        raft,
        "its data is set aside, and it has to be rebuilt from the leader".into(),
    );
}
