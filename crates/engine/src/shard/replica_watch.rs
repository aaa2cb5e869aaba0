//! The periodic check of all replicas of a shard.

use lockgate_catalog::view::CATALOG;
use lockgate_wire::{MonoTime, NodeId, PartitionId};

use super::Core;
use crate::api::mesh::{Message, ShardHealth};
use crate::cluster::Peers;
use crate::config::limits::REPLACE_EVERY_MS;
use crate::config::placement::METADATA_SHARD;
use crate::metadata::advance_replacement;
use crate::partition::replicas::{CatchUp, LagWatch, LeaderWatch, LeaseWatch, contradiction};
use crate::store::wants_space;

/// What the last checks found.
#[derive(Default)]
pub(super) struct ReplicaWatch {
    next_check: MonoTime,
    pub(super) leader_watch: LeaderWatch,
    pub(super) lag_watch: LagWatch,
    pub(super) lease_watch: LeaseWatch,
    pub(super) catch_up: CatchUp,
    /// What shard 0 was last told for the heartbeats.
    health: ShardHealth,
}

impl ReplicaWatch {
    pub(super) fn check_soon(&mut self) {
        self.next_check = MonoTime(0);
    }

    pub(super) fn deadline(&self, core: &Core) -> Option<MonoTime> {
        (core.peers.is_some() && !core.env.is_stopping).then_some(self.next_check)
    }

    /// Checks every replica for a leader, for lag and for lost data. That is too much work for every round.
    pub(super) fn check(&mut self, core: &mut Core, is_ready: bool) {
        let now = core.env.now.mono;
        if self.deadline(core).is_none_or(|at| at > now) {
            return;
        }
        self.next_check = now.plus_ms(REPLACE_EVERY_MS);
        // A node can announce leaderships and fail before a link to it is up. No link then goes down.
        if let Some(peers) = &mut core.peers {
            let gone = peers.unreachable().filter(|node| !peers.has_inbound(*node));
            gone.for_each(|node| core.router.leaders.lost_if_leading(node));
            let health = core.replicas.health();
            let leaderless = health.resignations(&core.raft, |id| core.router.leaders.of(id).is_none());
            let all = || health.resignations(&core.raft, |_| true);
            core.router.resignations.announce((&core.env, &mut core.outbox), peers, leaderless, all);
        }
        // A starting node reports what it waits for, and a failed journal its consequences.
        if is_ready && core.raft.poison().is_none() {
            let (waiting, unreachable) = (awaiting_leader(core), unreachable(core));
            self.leader_watch.check(&core.env, &mut core.outbox, &core.view, &waiting, &unreachable);
        }
        self.lag_watch.check(&core.env, &core.raft, &core.replicas);
        self.lease_watch.check(&core.env, &core.raft, &core.replicas);
        let awaited = || core.peers.as_ref()?.without_inbound_link(&core.env);
        self.catch_up.check(&core.env, &core.raft, &core.replicas, awaited);
        core.replicas.set_aside.check_removal(&mut core.outbox);
        contradiction::record_state_commits(&mut core.raft, &core.replicas);
        let mut reports =
            core.replicas.replacement_reports(&core.env, &core.raft, wants_space(&core.raft, &core.replicas));
        // A contradicted catalog is replaced only once its copy is durable.
        let metadata = core.metadata.as_ref().filter(|_| !core.replicas.set_aside.is_busy_with(CATALOG));
        reports.extend(
            metadata
                .and_then(|metadata| advance_replacement(&metadata.controller, &core.env, &mut core.raft, &core.view)),
        );
        core.outbox.reports.extend(reports);
        if core.env.is_drained {
            core.replicas.shed_leaderships(&mut core.raft);
        } else {
            core.replicas.follow_leader_preferences(&core.env, &mut core.raft);
        }
        let health = core.replicas.health().heartbeat(&core.env, &core.raft, &self.lag_watch);
        if health != self.health {
            self.health = health.clone();
            core.notify(METADATA_SHARD, Message::Health(health));
        }
    }
}

pub(super) fn is_catalog_leaderless(core: &Core) -> bool {
    let Some(metadata) = core.metadata.as_ref().filter(|_| core.peers.is_some()) else { return false };
    core.router.leaders.of(CATALOG).is_none_or(|leader| metadata.has_resigned(&core.env, leader))
}

pub(super) fn awaiting_leader(core: &Core) -> Vec<PartitionId> {
    let catalog = is_catalog_leaderless(core).then_some(CATALOG);
    core.replicas.health().awaiting_leader(&core.router.leaders).chain(catalog).collect()
}

pub(super) fn unreachable(core: &Core) -> Vec<NodeId> {
    core.peers.iter().flat_map(Peers::unreachable).collect()
}
