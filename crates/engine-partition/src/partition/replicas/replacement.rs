//! Replacing replicas that lost data, and the snapshot transfers that refill them.
//!
//! The node reports such a replica to the controller, and the catalog gives it a new id. The partition's leader removes
//! the old member and only then addresses the new one. The journal records that the old one is gone, its files are
//! removed, and the new one starts empty.

use bytes::Bytes;
use lockgate_catalog::Command;
use lockgate_catalog::view::ClusterView;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_log::replica::Phase;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{NodeId, PartitionId, ReplicaId, proto};

use super::Replicas;
use super::contradiction::check_chunk;
use crate::partition::Partition;

impl Replicas {
    /// Reports for the controller: replicas that have to be replaced, and replacements that have caught up.
    pub fn replacement_reports(&self, env: &Env, raft: &Raft, journal_wants_space: bool) -> Vec<Command> {
        let now = env.now.mono;
        let time = env.now.wall;
        let report = |replica: &Partition| {
            let partition = replica.id;
            // First, because a leader that needs replacing itself has to wait for that.
            if let Some(replica) = replica.replica.joined_replacement(env, raft) {
                return Some(Command::ReplicaJoined { partition, replica, time });
            }
            let own = replica.is_to_be_replaced(now, journal_wants_space).then_some(replica.replica.id);
            Some(Command::ReplaceReplica {
                partition,
                replica: replica.replica.came_too_late(env, raft).or(own)?,
                time,
            })
        };
        self.partitions.awake().filter_map(report).collect()
    }

    /// A leader has addressed a replica that is not running here. If that is the replacement of the one here, nothing
    /// depends on the old one any more. Each message from the leader advances the replacement by a step. Returns the
    /// partition if its files are being discarded.
    pub fn addressed_as(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
        envelope: &Envelope,
    ) -> Option<PartitionId> {
        let id = self.partition_of(envelope.group)?;
        let old = self.partitions.get(&id)?;
        let assignment = view.assignment(id)?;
        let topic = view.topic(id.topic)?;
        let is_successor = assignment.replica_on(env.node.node) == Some(envelope.to) && old.replica.id < envelope.to;
        if !is_successor {
            return None;
        }
        if self.discard(env, outbox, raft, id)? {
            let message = format!(
                "partition {id} is being rebuilt here, as replica {}: removing local data and copying from peers",
                envelope.to
            );
            outbox.log_about(Level::Warn, About::default().of(id), message);
            self.start_empty(env, outbox, raft, topic, assignment, envelope.to);
        }
        Some(id)
    }

    /// Takes the next step in discarding a replica. Returns whether its files are gone; `None` while they are being
    /// written.
    ///
    /// The files go once the journal durably records the removal, or a restart would find some missing. The journal
    /// records a new replica once they are gone, or a restart would take the remains for its files.
    pub(super) fn discard(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, id: PartitionId) -> Option<bool> {
        let old = self.partitions.get_mut(&id)?;
        if old.files.is_writing() || self.set_aside.is_busy_with(id) {
            return None;
        }
        self.schedule.dirty.insert(id);
        if self.deleted.iter().any(|(waiting, _)| *waiting == id) {
            return Some(false);
        }
        if !old.files.is_clearing() {
            old.give_way(env, outbox, raft);
            raft.host.remove(old.replica.group);
            self.deleted.push((id, None));
        }
        Some(old.files.is_cleared())
    }

    /// Whether data may have been lost. The journals then keep all their files.
    #[inline]
    pub fn may_have_lost_data(&self, raft: &Raft) -> bool {
        self.suspect_groups.is_some() || raft.host.suspects().next().is_some()
    }

    /// A leader reports that a replica needs a snapshot transfer.
    pub fn lagging(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        id: PartitionId,
        leader: NodeId,
        replica: ReplicaId,
    ) {
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        self.schedule.dirty.insert(id);
        if partition.start_transfer(env, outbox, raft, leader, replica) {
            self.transfers.log_start(env, outbox, id, leader);
        }
    }

    /// Lets lagging partitions request their next chunks, a bounded number per leader. Moves are also paced.
    #[inline]
    pub fn advance_transfers(&mut self, env: &Env, outbox: &mut Outbox) {
        if self.transfers.is_unused() && outbox.chunk_requests.is_empty() {
            return;
        }
        for leader in self.transfers.collect(env, outbox) {
            while let Some(id) = self
                .transfers
                .next(leader, |id| self.partitions.get(&id).is_some_and(|one| one.receiver.has_turn(leader)))
            {
                let Some(Partition { receiver, replica, log, .. }) = self.partitions.get_mut(&id) else { continue };
                self.schedule.dirty.insert(id);
                if receiver.is_waiting_for(leader)
                    && (!replica.is_moving_here() || self.transfers.pacer.admit(&env.node, env.now.mono, id, leader))
                {
                    receiver.request_chunk(env, outbox, replica, log, None);
                }
            }
        }
    }

    /// A chunk of a snapshot transfer has arrived.
    pub fn chunk_received(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        from: NodeId,
        chunk: proto::CopyLogOk,
        payload: Bytes,
    ) {
        let id = PartitionId { topic: chunk.topic_id.into(), partition: chunk.partition };
        check_chunk(env, outbox, raft, self, id, from, &chunk);
        let Some(partition) = self.partitions.get_mut(&id) else { return };
        self.schedule.dirty.insert(id);
        if !partition.receiver.awaits_chunk(&partition.replica, from, &chunk) {
            return;
        }
        if partition.replica.phase != Phase::Following {
            return partition.receiver.end();
        }
        if partition.replica.is_moving_here() {
            self.transfers.pacer.received(&env.node, payload.len());
            outbox.metrics.cluster.moved_bytes += payload.len() as u64;
        }
        partition.take_chunk(env, outbox, raft, from, chunk, payload);
    }

    /// A leader has rejected a chunk request.
    pub fn source_lost(&mut self, id: PartitionId, leader: NodeId) {
        self.with(id, |partition| partition.receiver.lost_source(leader));
    }
}
