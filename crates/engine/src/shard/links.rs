//! What a shard does when a link to another node or a leadership changes.

use lockgate_catalog::view::CATALOG;
use lockgate_wire::{MonoTime, NodeId, PartitionId, Term, proto};

use super::{Core, rpc};
use crate::api::mesh::Message;
use crate::api::output::Output;
use crate::cluster::PeerEvent;
use crate::metadata::{Leadership, Metadata};
use crate::partition::replicas::Replicas;

/// Lets time pass for the routes and for the catalog's leadership.
pub(super) fn tick(core: &mut Core) {
    if let Some(peers) = &mut core.peers {
        core.router.announcer.catch_up(&mut core.outbox, peers, || led(&core.replicas, core.metadata.as_ref()));
        let has_other_followers = core.router.followers.tick(&core.env, peers);
        if core.router.tick_detours(&core.env, &mut core.outbox, peers) || has_other_followers {
            core.gateway.routes_changed();
        }
    }
    core.router.tick(&core.env, &mut core.outbox);
    core.with_metadata(Metadata::tick);
    if let Some(until) = core.metadata.as_mut().and_then(|metadata| metadata.renew_view_lease(&core.env)) {
        core.outbox.broadcast(|| Message::ViewLease(until));
        extend_view_lease(core, until);
    }
    while let Some(change) = core.metadata.as_mut().and_then(Metadata::leadership_change) {
        match change {
            Leadership::Began(term) => announce_leadership(core, CATALOG, term),
            Leadership::Ended(term) => core.router.leaders.stepped_down(CATALOG, term),
        }
    }
}

pub(super) fn peer_up(core: &mut Core, node: NodeId) {
    core.raft.host.connected(node);
    core.replicas.link_changed(node);
    if let Some(peers) = &mut core.peers {
        core.router.announcer.announce(&mut core.outbox, peers, node, &led(&core.replicas, core.metadata.as_ref()));
    }
    core.router.node_up(node);
    refresh_routes(core);
}

pub(super) fn peer_down(core: &mut Core, node: NodeId) {
    core.raft.host.disconnected(node);
    core.router.leaders.lost(node);
    rpc::fail_all_to(core, node);
    core.inspections.node_lost(&mut core.outbox, node);
    core.replicas.link_changed(node);
    core.with_metadata(|metadata, cx| metadata.peer_event(cx, PeerEvent::Down(node)));
    core.router.descriptions.node_lost(&mut core.outbox, &core.view, node);
    refresh_routes(core);
}

pub(super) fn refresh_routes(core: &mut Core) {
    core.router.refresh(&core.env, &core.view, core.peers.as_ref(), &core.view);
    core.gateway.routes_changed();
}

pub(super) fn share_detours(core: &mut Core, by: NodeId, mut report: proto::Detours) {
    if core.router.forbidden_region(&core.view, by).is_some() {
        report.offers.clear();
    }
    for offer in &mut report.offers {
        for led in std::mem::take(&mut offer.partitions) {
            let partition = PartitionId { topic: lockgate_wire::TopicId(led.topic_id), partition: led.partition };
            leader_is(core, partition, (Term(led.term), NodeId(offer.node_id)), true);
        }
    }
    core.router.detours.reported(core.env.now.mono, by, &report);
    core.outbox.broadcast(|| Message::Detours(by, report.clone()));
}

pub(super) fn extend_view_lease(core: &mut Core, until: MonoTime) {
    if std::mem::replace(&mut core.env.view_lease_end, until) <= core.env.now.mono {
        core.replicas.wake(|_| true);
    }
}

/// This shard has become the leader of a partition or the catalog.
pub(super) fn announce_leadership(core: &mut Core, partition: PartitionId, term: Term) {
    let Some(peers) = &mut core.peers else {
        let own = Output::Leaders(vec![(partition, term, Some(core.env.node.node))]);
        return core.outbox.outputs.extend((partition != CATALOG).then_some(own));
    };
    for node in peers.reachable().collect::<Vec<_>>() {
        core.router.announcer.announce(&mut core.outbox, peers, node, &[(partition, term)]);
    }
    leader_is(core, partition, (term, core.env.node.node), true);
}

pub(super) fn leader_is(core: &mut Core, partition: PartitionId, leader: (Term, NodeId), broadcast: bool) {
    if core.router.leader_is(&mut core.outbox, partition, leader, broadcast) {
        core.gateway.routes_changed();
    }
}

/// Everything that a shard leads.
fn led(replicas: &Replicas, metadata: Option<&Metadata>) -> Vec<(PartitionId, Term)> {
    let catalog = metadata.and_then(|metadata| Some((CATALOG, metadata.controller.leads_in()?)));
    replicas.led().chain(catalog).collect()
}
