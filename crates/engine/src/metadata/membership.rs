//! The members of the catalog's Raft group: replacing replicas, and keeping the leader on a node that reaches all.

use std::collections::BTreeSet;

use lockgate_catalog::Command;
use lockgate_catalog::view::{CATALOG, ClusterView, catalog_replica_parts};
use lockgate_consensus::Configuration;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::replication::{Election, Envelope, Message};
use lockgate_wire::{NodeId, ReplicaId};

use super::{Context, Metadata};
use crate::cluster::replicate;
use crate::controller::{METADATA_GROUP, METADATA_SHARD};
use crate::core::Core;
use crate::limits::JOURNAL_SLOW_MS;
use crate::partition::members::next_members;

impl Metadata {
    /// Tells the Raft host where the view has the catalog's replicas.
    pub(crate) fn locate_replicas(&self, core: &mut Core, view: &ClusterView) {
        let node = core.node.clone();
        for node in node.peers.iter().flat_map(|peers| peers.nodes.keys()) {
            core.host.locate(METADATA_GROUP, view.catalog_replica(*node), *node);
        }
    }

    /// Takes the next step of a replacement. Returns what the controller has to be told: that this replica lost data,
    /// or that a replacement has become a voter. A step that cannot be taken now is tried again at the next call.
    pub(crate) fn advance_replacement(&self, core: &mut Core, view: &ClusterView) -> Option<Command> {
        let (partition, time) = (CATALOG, core.now.wall);
        let members = self.controller.leads_in().and(core.host.configuration(METADATA_GROUP));
        let members = members.filter(|members| !members.is_joint());
        let joining =
            view.nodes.iter().find(|(_, known)| known.is_joining).map(|(node, _)| view.catalog_replica(*node));
        let joined = joining.filter(|replica| members.is_some_and(|members| members.voters.contains(replica)));
        let next = members
            .and_then(|members| next_members(&members.voters, &members.learners, &wanted_replicas(view, members)));
        if let Some((voters, learners)) = next {
            let _ = core.host.change(METADATA_GROUP, voters, learners);
        }
        if self.controller.is_lost() {
            return Some(Command::ReplaceReplica { partition, replica: self.controller.replica(), time });
        }
        joined.map(|replica| Command::ReplicaJoined { partition, replica, time })
    }

    /// Handles a partial partition, in which a node does not hear the catalog's leader and so gets no updates.
    ///
    /// That node keeps requesting pre-votes, which the others deny. A node that reaches everyone relays the request to
    /// the leader, which transfers the leadership to it if the condition lasts. A node that lacks a link does not
    /// offer: two of those would pass the leadership back and forth.
    pub(crate) fn observe(&mut self, cx: &mut Context<'_>, from: NodeId, envelope: &Envelope) {
        let is_pre_vote = matches!(envelope.message, Message::VoteRequest { election: Election::Pre, .. });
        let leader = cx.remote_leader();
        let Some(peers) = cx.peers.as_mut().filter(|_| is_pre_vote) else { return };
        let [candidate, voter] = [envelope.from, envelope.to].map(|replica| catalog_replica_parts(replica).0);
        if (candidate, voter) == (from, cx.core.node.node) {
            // A node that would give the leadership away at once does not offer to take it.
            let can_write = cx.core.writing_ms() < JOURNAL_SLOW_MS
                && cx.core.room_refusal(JournalKind::Synced, Purpose::Publish).is_none();
            let may_lead = can_write && peers.reach_all() && !self.controller.is_stuck() && !cx.is_stopping;
            if let Some(leader) = leader.filter(|leader| may_lead && *leader != candidate) {
                // The leader's replica ignores a message that is addressed to another.
                peers.send(cx.core, leader, replicate(METADATA_SHARD, std::slice::from_ref(envelope)));
            }
        } else if voter == from
            && let Some(lost) = peers.status(candidate).and_then(|status| Some(status.unreachable?.since))
        {
            self.controller.leave_for_unheard(cx.core, (candidate, lost), envelope.to);
        }
    }
}

/// The replicas that the catalog's group should reach from these members.
pub(crate) fn wanted_replicas(view: &ClusterView, members: &Configuration) -> Vec<ReplicaId> {
    // Membership is in the log; `cluster.nodes` only has addresses. A replaced replica leaves before the next joins.
    let current = members.voters.iter().chain(&members.learners).map(|replica| catalog_replica_parts(*replica).0);
    let joining = view.nodes.iter().filter(|(_, known)| known.is_joining).map(|(node, _)| *node);
    let nodes: BTreeSet<NodeId> = current.chain(joining).collect();
    nodes.into_iter().map(|node| view.catalog_replica(node)).collect()
}
