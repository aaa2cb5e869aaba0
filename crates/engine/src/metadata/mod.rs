//! The node's part in the catalog: its replica, its registration, and requests for the controller. Lives on shard 0.

mod bootstrap;
mod membership;
pub(crate) mod queries;
mod refresh;
mod registration;

use std::collections::BTreeSet;

use lockgate_catalog::Command;
use lockgate_catalog::features::GROUPS;
use lockgate_catalog::view::{CATALOG, ClusterView, catalog_replica_parts};
use lockgate_consensus::Event;
use lockgate_wire::{Error, ErrorKind, MonoTime, NodeId, OutFrame, PartitionId, proto};

pub(crate) use self::membership::wanted_replicas;
pub(crate) use self::refresh::{Refresh, in_doubt};
use self::registration::Registration;
use crate::api::{ControllerRequest, Fence, Origin, groups_not_enabled};
use crate::cluster::Peers;
use crate::controller::{Controller, METADATA_GROUP, OF_NODE};
use crate::core::Core;
use crate::output::Level;
use crate::routing::Leaders;

/// See the module.
pub(crate) struct Metadata {
    pub(crate) controller: Controller,
    registration: Registration,
}

/// What the component borrows from its shard.
pub(crate) struct Context<'a> {
    pub(crate) core: &'a mut Core,
    pub(crate) view: &'a ClusterView,
    pub(crate) peers: Option<&'a mut Peers>,
    pub(crate) leaders: &'a Leaders,
    pub(crate) is_stopping: bool,
}

impl Context<'_> {
    /// The catalog's leader, if that is another node.
    fn remote_leader(&self) -> Option<NodeId> {
        self.leaders.of(CATALOG).filter(|leader| *leader != self.core.node.node)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        node == self.core.node.node || self.peers.as_ref().is_some_and(|peers| peers.shards_of(node).is_some())
    }

    fn unreachable(&self) -> BTreeSet<NodeId> {
        self.view.nodes.keys().copied().filter(|node| !self.is_reachable(*node)).collect()
    }

    /// The nodes on which a new partition would accept no publishes: unreachable, or with a full, failed or stalled
    /// disk.
    fn unusable(&self) -> BTreeSet<NodeId> {
        let followers = self.core.host.followers(METADATA_GROUP).filter(|other| other.is_away || !other.would_lead);
        self.unreachable().into_iter().chain(followers.map(|other| catalog_replica_parts(other.replica).0)).collect()
    }
}

impl Metadata {
    /// Handles a client's request here, or relays it to the catalog's leader.
    pub(crate) fn request(&mut self, cx: &mut Context<'_>, origin: Origin, request: ControllerRequest) {
        match (cx.remote_leader(), &mut cx.peers) {
            (Some(leader), Some(peers)) if self.controller.leads_in().is_none() => {
                self.controller.ask(cx.core, peers, leader, origin, request);
            }
            _ => self.handle(cx, origin, request),
        }
    }

    /// Handles a request here. One that a peer relayed was authorized there.
    pub(crate) fn handle(&mut self, cx: &mut Context<'_>, origin: Origin, request: ControllerRequest) {
        // A message from the node that is still in flight could claim the disk that is being given up.
        if let ControllerRequest::ReplaceNode(node) = request
            && (cx.is_reachable(node) || cx.peers.as_ref().is_some_and(|peers| peers.has_inbound(node)))
        {
            let message = format!(
                "node {node} is running with its data; stop it first if that data is to be discarded (a node that \
                 lost only some data rebuilds it automatically)"
            );
            return cx.core.refuse(origin, &Error::new(ErrorKind::InvalidRequest, message));
        }
        if request.needs_groups() && !cx.core.has_features(GROUPS) && self.controller.leads_in().is_some() {
            let is_imminent = cx.core.node.finalizes_features()
                && cx.peers.as_ref().is_some_and(|peers| peers.first_without(GROUPS).is_none() && peers.reach_all());
            let kind = if is_imminent { ErrorKind::Recovering } else { ErrorKind::NotSupported };
            return cx.core.refuse(origin, &groups_not_enabled(kind));
        }
        let places = matches!(
            request,
            ControllerRequest::OpenGroups | ControllerRequest::CreateTopic(_) | ControllerRequest::AddPartitions { .. }
        );
        // Replicas never move, so a client that has seen all nodes ready must get a topic that uses them all.
        if places && self.controller.lacks_word_of_node() {
            let message = "a node is joining or rejoining the cluster; retry shortly";
            return cx.core.refuse(origin, &Error::new(ErrorKind::Recovering, message));
        }
        let avoided = if places { cx.unusable() } else { cx.unreachable() };
        self.controller.handle(cx.core, origin, request, avoided);
    }

    /// Sends the controller a report about this node. There is no response: the result shows in the catalog.
    pub(crate) fn report(&mut self, cx: &mut Context<'_>, command: &Command) {
        let (leader, unreachable) = (cx.remote_leader(), cx.unreachable());
        let Some(peers) = &mut cx.peers else { return };
        match leader {
            Some(leader) => {
                let request = proto::AskController { op: 0, body: command.encode(), access_version: 0 };
                peers.send(cx.core, leader, OutFrame::request(OF_NODE, &request));
            }
            None => self.controller.take_of_node(cx.core, command, unreachable),
        }
    }

    /// Reports a fence to the controller. The partition repeats a report that is lost.
    pub(crate) fn report_fence(&mut self, cx: &mut Context<'_>, partition: PartitionId, fence: Fence) {
        match (cx.remote_leader(), &mut cx.peers) {
            (Some(leader), Some(peers)) => {
                let (topic_id, partition) = (partition.topic.0, partition.partition);
                let body = proto::Fenced { topic_id, partition, version: fence.version, offset: fence.offset.0 };
                peers.send(cx.core, leader, OutFrame::push(&body));
            }
            _ => self.controller.fenced(partition, fence),
        }
    }

    /// Handles an event of the catalog's Raft group.
    pub(crate) fn event(&mut self, core: &mut Core, peers: Option<&mut Peers>, event: Event) {
        let controller = &mut self.controller;
        match event {
            Event::Persisted { .. } | Event::Resumed { .. } => {}
            Event::Committed { entries, .. } => {
                if let (Some(peers), Some(last)) = (peers, entries.last())
                    && peers.applied((last.index, last.term))
                {
                    controller.show_again();
                }
                if let Err(why) = controller.committed(core, entries) {
                    controller.stepped_down(core);
                    core.log(Level::Error, format!("the catalog has stopped, so topics cannot be changed: {why}"));
                }
            }
            // It transfers the leadership.
            Event::Serving { .. } if controller.is_stuck() => {}
            Event::Serving { term, .. } => controller.serving(core, term),
            Event::SteppedDown { .. } => controller.stepped_down(core),
            Event::SnapshotWanted { to, .. } => controller.offer_snapshot(core, to),
            Event::Restored { base, data, .. } => {
                if let Some(peers) = peers {
                    peers.applied((base.index, base.term));
                }
                controller.restored(core, base, &data);
            }
            Event::Damaged { damage, .. } => {
                controller.lose(core);
                core.log(Level::Error, format!("this node's catalog replica cannot be trusted: {damage}"));
            }
        }
    }

    /// Bootstraps the catalog, finalizes features and registers this node, as far as each is due.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        self.bootstrap(cx);
        let is_leader = self.controller.leads_in().is_some();
        let commands = [self.registration.finalization(cx, is_leader), self.registration.due(cx)];
        commands.iter().flatten().for_each(|command| self.report(cx, command));
    }

    pub(crate) fn deadline(&self, core: &Core, view: &ClusterView, is_stopping: bool) -> Option<MonoTime> {
        let registration = self.registration.deadline(core, view).filter(|_| !is_stopping);
        registration.into_iter().chain(self.controller.deadline()).min()
    }

    pub(crate) fn impairment(&self) -> Option<String> {
        let message = "the local catalog is stalled at a change that this build does not support: upgrade this node";
        self.controller.is_stuck().then(|| message.to_owned())
    }
}
