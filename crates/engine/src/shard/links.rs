//! Keeps a shard's routes, and its peers' knowledge of its leaderships, current.

use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::api::mesh::Message;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_cluster::gateway::Gateway;
use lockgate_engine_cluster::routing::Router;
use lockgate_engine_metadata::Metadata;
use lockgate_engine_partition::partition::replicas::Replicas;
use lockgate_wire::{NodeId, PartitionId, Term, TopicId, proto};

/// The components that follow links and leaderships.
pub(super) struct Links<'a> {
    pub(super) env: &'a Env,
    pub(super) outbox: &'a mut Outbox,
    pub(super) peers: Option<&'a mut Peers>,
    pub(super) router: &'a mut Router,
    pub(super) gateway: &'a mut Gateway,
}

impl Links<'_> {
    /// Lets time pass for the routes. `led` lists what this shard leads.
    pub(super) fn tick(&mut self, led: impl Fn() -> Vec<(PartitionId, Term)>) {
        if let Some(peers) = &mut self.peers {
            self.router.announcer.catch_up(self.outbox, peers, led);
            let has_other_followers = self.router.followers.tick(self.env, peers);
            if self.router.tick_detours(self.env, self.outbox, peers) || has_other_followers {
                self.gateway.routes_changed();
            }
        }
        self.router.tick(self.env, self.outbox);
    }

    pub(super) fn peer_up(&mut self, node: NodeId, led: &[(PartitionId, Term)]) {
        if let Some(peers) = &mut self.peers {
            self.router.announcer.announce(self.outbox, peers, node, led);
        }
        self.router.node_up(node);
        self.refresh_routes();
    }

    pub(super) fn refresh_routes(&mut self) {
        self.router.refresh(self.env, &self.env.view, self.peers.as_deref(), &self.env.view);
        self.gateway.routes_changed();
    }

    pub(super) fn share_detours(&mut self, by: NodeId, mut report: proto::Detours) {
        if self.router.forbidden_region(&self.env.view, by).is_some() {
            report.offers.clear();
        }
        for offer in &mut report.offers {
            for led in std::mem::take(&mut offer.partitions) {
                let partition = PartitionId { topic: TopicId(led.topic_id), partition: led.partition };
                self.leader_is(partition, Term(led.term), NodeId(offer.node_id), true);
            }
        }
        self.router.detours.reported(self.env.now.mono, by, &report);
        self.outbox.broadcast(|| Message::Detours(by, report.clone()));
    }

    /// This shard has become the leader of a partition or the catalog.
    pub(super) fn announce_leadership(&mut self, partition: PartitionId, term: Term) {
        if let Some(peers) = &mut self.peers {
            for node in peers.reachable().collect::<Vec<_>>() {
                self.router.announcer.announce(self.outbox, peers, node, &[(partition, term)]);
            }
        }
        self.leader_is(partition, term, self.env.node.node, true);
    }

    pub(super) fn leader_is(&mut self, partition: PartitionId, term: Term, node: NodeId, broadcast: bool) {
        // An announcement may arrive after the deletion, and nothing would remove it again.
        let is_deleted = self.env.view.deleted_topics().contains(partition.topic.0);
        if !is_deleted && self.router.leader_is(self.outbox, partition, (term, node), broadcast) {
            self.gateway.routes_changed();
        }
    }
}

/// Everything that a shard leads.
pub(super) fn led(replicas: &Replicas, metadata: Option<&Metadata>) -> Vec<(PartitionId, Term)> {
    let catalog = metadata.and_then(|metadata| Some((CATALOG, metadata.controller.leads_in()?)));
    replicas.led().chain(catalog).collect()
}
