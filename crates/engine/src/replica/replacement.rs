//! Replacing replicas that lost data, and the snapshot transfers that refill them.
//!
//! The node reports such a replica to the controller, and the catalog gives it a new id. The partition's leader removes
//! the old member and only then addresses the new one. The journal records that the old one is gone, its files are
//! removed, and the new one starts empty.

use lockgate_catalog::Command;
use lockgate_catalog::view::ClusterView;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{NodeId, PartitionId};

use super::Replicas;
use crate::core::Core;
use crate::output::{About, Level};
use crate::partition::Partition;

impl Replicas {
    /// Reports for the controller: replicas that have to be replaced, and replacements that have caught up.
    pub(crate) fn replacement_reports(&self, core: &Core, journal_wants_space: bool) -> Vec<Command> {
        let (now, time) = (core.now.mono, core.now.wall);
        let report = |replica: &Partition| {
            let partition = replica.id;
            // First, because a leader that needs replacing itself has to wait for that.
            if let Some(replica) = replica.replica.has_had_its_turn(core) {
                return Some(Command::ReplicaJoined { partition, replica, time });
            }
            let own = Some(replica.replica.id).filter(|_| replica.is_to_be_replaced(now, journal_wants_space));
            Some(Command::ReplaceReplica { partition, replica: replica.replica.came_too_late(core).or(own)?, time })
        };
        self.partitions.values().filter_map(report).collect()
    }

    /// A leader has addressed a replica that is not running here. If that is the replacement of the one here, nothing
    /// depends on the old one any more. Each message from the leader advances the replacement by a step. Returns the
    /// partition if its files are being discarded.
    pub(crate) fn addressed_as(
        &mut self,
        core: &mut Core,
        view: &ClusterView,
        envelope: &Envelope,
    ) -> Option<PartitionId> {
        let id = self.partition_of(envelope.group)?;
        let (old, assignment, topic) = (self.partitions.get(&id)?, view.assignment(id)?, view.topic(id.topic)?);
        let is_successor = assignment.replica_on(core.node.node) == Some(envelope.to) && old.replica.id < envelope.to;
        if !is_successor {
            return None;
        }
        if self.discard(core, id)? {
            let message = format!(
                "partition {id} is being rebuilt here, as replica {}: removing local data and copying from peers",
                envelope.to
            );
            core.tell(Level::Warn, About::default().of(id), message);
            self.start_empty(core, topic, assignment, envelope.to);
        }
        Some(id)
    }

    /// Takes the next step in discarding a replica. Returns whether its files are gone; `None` while they are being
    /// written.
    ///
    /// The files go once the journal durably records the removal, or a restart would find some missing. The journal
    /// records a new replica once they are gone, or a restart would take the remains for its files.
    pub(super) fn discard(&mut self, core: &mut Core, id: PartitionId) -> Option<bool> {
        let old = self.partitions.get_mut(&id)?;
        if old.is_writing() || self.written_ahead.partitions.contains(&id) || self.set_aside.is_busy_with(id) {
            return None;
        }
        self.schedule.dirty.insert(id);
        if self.deleted.iter().any(|(waiting, _)| *waiting == id) {
            return Some(false);
        }
        if !old.is_clearing() {
            old.give_way(core);
            core.host.remove(old.replica.group);
            self.deleted.push((id, None));
        }
        Some(old.is_cleared())
    }

    /// Lets lagging partitions request their next chunks, a bounded number per leader.
    pub(crate) fn advance_transfers(&mut self, core: &mut Core) {
        if let Some((id, leader)) = core.pacer.release(&core.node, core.now.mono) {
            core.turns.entry(leader).or_default().wait(id);
        }
        for leader in core.turns.keys().copied().collect::<Vec<_>>() {
            while let Some(id) = self.next_transfer(core, leader) {
                self.with(id, |partition| partition.take_turn(core, leader));
            }
        }
    }

    fn next_transfer(&self, core: &mut Core, leader: NodeId) -> Option<PartitionId> {
        let has_turn = |id: PartitionId| self.partitions.get(&id).is_some_and(|partition| partition.has_turn(leader));
        core.turns.get_mut(&leader)?.give(has_turn)
    }

    /// Whether data may have been lost. The journals then keep all their files.
    pub(crate) fn may_have_lost_data(&self, core: &Core) -> bool {
        self.doubts.is_some() || core.host.suspects().next().is_some()
    }
}
