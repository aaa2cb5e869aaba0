//! Replicas that lost something take it in anew from the others.
//!
//! The node tells the controller of them, and the catalog gives each another id. The partition's leader lets the old one go, and only
//! then calls the new one: the journal says that the old one is gone, what is left of it is removed, and then the new one begins with nothing.

use std::collections::BTreeSet;

use lockgate_catalog::Command;
use lockgate_catalog::view::{CATALOG, catalog_replica_parts};
use lockgate_consensus::Configuration;
use lockgate_wire::replication::{Envelope, Message as Said};
use lockgate_wire::{MonoTime, NodeId, PartitionId, ReplicaId, WallMs};

use super::Shard;
use crate::controller::{METADATA_GROUP, METADATA_SHARD};
use crate::limits::REPLACE_EVERY_MS;
use crate::mesh::Message;
use crate::output::{About, Level};
use crate::partition::Partition;
use crate::partition::members::next_members;

impl Shard {
    /// Tells the controller of replicas that have to be replaced, and of those that were.
    pub(super) fn look_for_lost_replicas(&mut self) {
        let now = self.core.now.mono;
        if self.replacement_deadline().is_none_or(|at| at > now) {
            return;
        }
        self.next_replacement = now.plus_ms(REPLACE_EVERY_MS);
        self.look_for_leaders();
        self.look_for_what_was_missed();
        let (core, time, wants_room) = (&self.core, self.core.now.wall, self.wants_room());
        let command = |(id, partition): (&PartitionId, &Partition)| {
            let partition_id = *id;
            // First, as a leader that is to be replaced itself has its turn only after that.
            if let Some(replica) = partition.has_had_its_turn(core) {
                return Some(Command::ReplicaJoined { partition: partition_id, replica, time });
            }
            let own = Some(partition.replica()).filter(|_| partition.is_to_be_replaced(now, wants_room));
            let replica = partition.came_too_late(core).or(own)?;
            Some(Command::ReplaceReplica { partition: partition_id, replica, time })
        };
        let partitions = self.partitions.iter().filter_map(command);
        let catalog = self.catalog_to_replace(time).or_else(|| self.catalog_that_joined(time));
        let commands: Vec<Command> = partitions.chain(catalog).collect();
        self.follow_catalogs_replicas();
        for command in commands {
            if self.core.shard == METADATA_SHARD {
                self.tell_controller(&command);
            } else {
                self.send_mesh(METADATA_SHARD, Message::OfNode(command));
            }
        }
    }

    /// When that is looked at next.
    pub(super) fn replacement_deadline(&self) -> Option<MonoTime> {
        (self.peers.is_some() && self.stopping.is_none()).then_some(self.next_replacement)
    }

    fn catalog_to_replace(&self, time: WallMs) -> Option<Command> {
        let lost = self.controller.as_ref().filter(|controller| controller.is_lost())?;
        Some(Command::ReplaceReplica { partition: CATALOG, replica: lost.replica(), time })
    }

    /// Says where the catalog's replicas are, as the view has them.
    pub(super) fn locate_catalog(&mut self) {
        if self.core.shard == METADATA_SHARD {
            for (replica, node) in self.catalogs_replicas() {
                self.core.host.locate(METADATA_GROUP, replica, node);
            }
        }
    }

    /// The replicas that the catalog shall have, and where.
    fn catalogs_replicas(&self) -> Vec<(ReplicaId, NodeId)> {
        let nodes = self.core.node.peers.iter().flat_map(|peers| peers.nodes.keys());
        nodes.map(|node| (self.view.catalog_replica(*node), *node)).collect()
    }

    /// Brings the catalog's group there, a change at a time, if it is led here. What cannot be made now is tried again at the next
    /// look.
    fn follow_catalogs_replicas(&mut self) {
        let Some(members) = self.catalogs_members() else { return };
        let wanted = self.wanted_in_catalog(members);
        if let Some((voters, learners)) = next_members(&members.voters, &members.learners, &wanted) {
            let _ = self.core.host.change(METADATA_GROUP, voters, learners);
        }
    }

    /// The replicas that the catalog's group shall come to from these members.
    pub(super) fn wanted_in_catalog(&self, members: &Configuration) -> Vec<ReplicaId> {
        // Who takes part is in the log; `cluster.nodes` only says where nodes are. Who is replaced leaves before the next one joins.
        let all = members.voters.iter().chain(&members.learners).map(|replica| catalog_replica_parts(*replica).0);
        let joining = self.view.nodes.iter().filter(|(_, known)| known.is_joining).map(|(node, _)| *node);
        let nodes: BTreeSet<NodeId> = all.chain(joining).collect();
        nodes.into_iter().map(|node| self.view.catalog_replica(node)).collect()
    }

    /// The one that took the place of another one, once it votes.
    fn catalog_that_joined(&self, time: WallMs) -> Option<Command> {
        let members = self.catalogs_members()?;
        let (node, _) = self.view.nodes.iter().find(|(_, known)| known.is_joining)?;
        let replica = self.view.catalog_replica(*node);
        members.voters.contains(&replica).then_some(Command::ReplicaJoined { partition: CATALOG, replica, time })
    }

    /// Who takes part, if the catalog is led here and no change is under way.
    fn catalogs_members(&self) -> Option<&Configuration> {
        self.controller.as_ref()?.leads_in()?;
        self.core.host.configuration(METADATA_GROUP).filter(|members| !members.is_joint())
    }

    /// The catalog's leader called this node's first replica, or the one that takes the place of the one here.
    fn begin_catalog_anew(&mut self, replica: ReplicaId) {
        if self.waits_for_catalog()
            && let Some(controller) = self.controller.as_mut().filter(|known| known.replica() == replica)
        {
            // With a disk that it had before, this node may have voted and confirmed entries under that id.
            controller.lose(&mut self.core);
            self.core.host.suspect(METADATA_GROUP, replica);
            let message =
                "the cluster has begun without this node: its catalog comes from the others; nothing needs to be done";
            return self.core.log(Level::Info, message);
        }
        let is_here = catalog_replica_parts(replica).0 == self.core.node.node;
        let Some(controller) = self.controller.as_mut().filter(|known| is_here && known.replica() < replica) else {
            return;
        };
        // The leader calls again.
        if !controller.begin_anew(&mut self.core, replica) {
            return;
        }
        self.core
            .log(Level::Warn, "the catalog begins anew here: what the others have is copied, what was here is removed");
        self.core.host.remove(METADATA_GROUP);
        if let Err(error) = self.join_catalog(replica) {
            self.core.log(Level::Error, format!("the catalog cannot begin anew: {error}"));
        }
    }

    /// A group's leader may call the replica that takes the place of the one here. Then nothing depends on that one any more.
    pub(super) fn heed_call(&mut self, envelope: &Envelope) {
        let is_leaders =
            matches!(envelope.message, Said::Append { .. } | Said::Heartbeat { .. } | Said::Snapshot { .. });
        if !is_leaders || self.core.host.replica(envelope.group) == Some(envelope.to) {
            return;
        }
        if envelope.group == METADATA_GROUP {
            return self.begin_catalog_anew(envelope.to);
        }
        let Some(id) = self.groups.get(&envelope.group).copied() else { return };
        let Some((partition, assignment)) = self.partitions.get(&id).zip(self.view.assignment(id).cloned()) else {
            return;
        };
        let is_next =
            assignment.replica_on(self.core.node.node) == Some(envelope.to) && partition.replica() < envelope.to;
        // The leader calls again.
        if !is_next || partition.is_writing() || self.written_ahead.has(id) {
            return;
        }
        let Some(topic) = self.view.topic(id.topic).cloned() else { return };
        self.scrubbing.forget(id);
        self.dirty.insert(id);
        // The files of the old one go when the journal durably says that it is gone: a start would miss some of them otherwise. The journal hears
        // of the new one when they are gone: a start would take what is left of them for that one's.
        let waits = self.deleted.iter().any(|(waiting, _)| *waiting == id);
        let Some(old) = self.partitions.get_mut(&id).filter(|_| !waits) else { return };
        if !old.is_clearing() {
            old.give_way(&mut self.core);
            self.core.host.remove(envelope.group);
            return self.deleted.push((id, None));
        }
        if !old.is_cleared() {
            return;
        }
        let message = format!(
            "partition {id} begins anew here, as replica {}: what the others have is copied, what was here is removed",
            envelope.to
        );
        self.core.tell(Level::Warn, About::default().of(id), message);
        self.begin(&topic, &assignment, envelope.to);
    }
}
