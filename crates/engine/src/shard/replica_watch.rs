//! The periodic check of all replicas of a shard.

use lockgate_catalog::view::CATALOG;
use lockgate_engine_base::api::mesh::ShardHealth;
use lockgate_engine_base::config::limits::REPLACE_EVERY_MS;
use lockgate_engine_base::runtime::Env;
use lockgate_engine_cluster::cluster::Peers;
use lockgate_engine_cluster::routing::Router;
use lockgate_engine_metadata::{Metadata, advance_replacement};
use lockgate_engine_partition::partition::replicas::{
    CatchUp, LagWatch, LeaderWatch, LeaseWatch, contradiction, dormancy,
};
use lockgate_wire::MonoTime;

use super::cluster_status::ClusterStatus;
use super::partitions::Partitions;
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

    /// A standalone node needs no check.
    pub(super) fn deadline(&self, env: &Env) -> Option<MonoTime> {
        (env.node.peers.is_some() && !env.is_stopping).then_some(self.next_check)
    }

    /// Checks every replica for a leader, for lag and for lost data. That is too much work for every round.
    /// Returns the shard's health for the heartbeats if it has changed.
    pub(super) fn check(
        &mut self,
        cx: &mut Partitions<'_>,
        peers: &mut Peers,
        router: &mut Router,
        metadata: Option<&Metadata>,
        is_ready: bool,
    ) -> Option<ShardHealth> {
        let now = cx.env.now.mono;
        dormancy::follow_woken(cx.env, cx.raft, cx.replicas);
        if self.deadline(cx.env).is_none_or(|at| at > now) {
            return None;
        }
        // Readiness waits for one whole period.
        self.next_check =
            if self.catch_up.is_over() { cx.env.next_period(REPLACE_EVERY_MS) } else { now.plus_ms(REPLACE_EVERY_MS) };
        // A node can announce leaderships and fail before a link to it is up. No link then goes down.
        let gone = peers.unreachable().filter(|node| !peers.has_inbound(*node));
        gone.for_each(|node| router.leaders.lost_if_leading(node));
        if peers.slow_links().next().is_some() {
            dormancy::wake_replicated_leaders(cx.replicas);
        }
        dormancy::follow_quiesced(cx.env, cx.raft, cx.replicas, &router.leaders);
        let health = cx.replicas.health();
        let leaderless = health.leaderless_resignations(cx.raft, &router.leaders);
        let all = || health.resignations(cx.raft);
        router.resignations.announce((cx.env, cx.outbox), peers, leaderless, all);
        // A starting node reports what it waits for, and a failed journal its consequences.
        if is_ready && cx.raft.poison().is_none() {
            let cluster = ClusterStatus { env: cx.env, peers: Some(peers), router, metadata };
            let waiting = cluster.awaiting_leader(cx.replicas);
            self.leader_watch.check(cx.env, cx.outbox, &cx.env.view, &waiting, &cluster.unreachable());
        }
        self.lag_watch.check(cx.env, cx.raft, cx.replicas);
        self.lease_watch.check(cx.env, cx.raft, cx.replicas);
        let awaited = || peers.without_inbound_link(cx.env);
        self.catch_up.check(cx.env, cx.raft, cx.replicas, &router.leaders, awaited);
        cx.replicas.set_aside.check_removal(cx.outbox);
        contradiction::record_state_commits(cx.raft, cx.replicas);
        let mut reports = cx.replicas.replacement_reports(cx.env, cx.raft, wants_space(cx.raft, cx.replicas));
        // A contradicted catalog is replaced only once its copy is durable.
        let metadata = metadata.filter(|_| !cx.replicas.set_aside.is_busy_with(CATALOG));
        reports.extend(
            metadata.and_then(|metadata| advance_replacement(&metadata.controller, cx.env, cx.raft, &cx.env.view)),
        );
        cx.outbox.reports.extend(reports);
        if cx.env.is_drained {
            cx.replicas.shed_leaderships(cx.raft);
        } else {
            cx.replicas.follow_leader_preferences(cx.env, cx.raft);
        }
        let health = cx.replicas.health().heartbeat(cx.env, cx.raft, &self.lag_watch);
        (health != self.health).then(|| {
            self.health = health.clone();
            health
        })
    }
}
