//! The views that nodes publish, and whether the newest one has converged.

use std::sync::Arc;

use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::view::{CATALOG, catalog_replica_parts};
use lockgate_engine::ClusterView;
use lockgate_storage::disk::Disk;
use lockgate_wire::{GroupId, NodeId, ReplicaId};

use super::Cluster;
use super::elastic::Duty;
use super::outputs::viewed;
use super::stages::Stage;
use super::stages::directory_of;
use crate::history::Observation;
use crate::invariants::follower_views_never_go_back::{self, LastViews, Published};
use crate::invariants::{
    Verdict, all_replicas_recover, assignments_stay_in_place, constraints_are_never_broken,
    exclusive_queues_end_with_their_replicas, only_eligible_nodes_get_replicas, partitions_stay_within_quotas,
    pins_stop_balancing, queues_follow_their_policies, restores_keep_their_names, the_cluster_converges,
};
use crate::time::{SECOND, Time};

/// The catalog's Raft group.
pub(super) const CATALOG_GROUP: GroupId = GroupId(CATALOG.topic.0);

/// The history of published views.
#[derive(Default)]
pub(super) struct Views {
    pub(super) last: LastViews,
    /// Each version that has been the newest, and when it appeared.
    appeared: Vec<(u64, Time)>,
    /// The first view that had converged in the idle stage, and when.
    pub(super) settled: Option<(Arc<ClusterView>, Time)>,
    /// The newest view before the final shutdown.
    pub(super) last_settled: Arc<ClusterView>,
    /// The index of the command that recovered the catalog is above this; 0: there was none.
    fence: u64,
}

impl Views {
    /// Whether the newest catalog has fenced this replica.
    pub(super) fn is_fenced(&self, view: &ClusterView, group: GroupId, replica: ReplicaId) -> bool {
        if group == CATALOG_GROUP {
            return view.epoch > 0 && catalog_replica_parts(replica).1.0 <= self.fence;
        }
        view.assignments().any(|assignment| assignment.group == group && assignment.is_fenced(replica))
    }
}

impl Cluster {
    pub(super) fn check_view(&mut self, node: usize, view: &Arc<ClusterView>) {
        let id = NodeId(node as u32 + 1);
        // A restarted node uses the newest access rules in its log before it has applied them.
        if view.presumed.is_none() || view.access.version <= view.version {
            self.record(viewed(ClusterView::clone(view)));
        }
        if view.epoch > self.catalog.epoch {
            self.catalog_is_recovered(id);
        }
        if view.version > self.catalog.version {
            self.catalog_advances(view);
        }
        let machine = &self.machines[node];
        let votes = machine.shards[0].shard.probe().group_statuses().any(|(group, ..)| group == CATALOG_GROUP);
        let is_durable = !votes && !machine.is_damaged && !view.is_voter(id);
        let published = Published { process: machine.process, version: view.version, is_durable };
        let verdict = self.views.last.check(id, published);
        self.enforce(follower_views_never_go_back::NAME, verdict);
    }

    fn catalog_is_recovered(&mut self, survivor: NodeId) {
        self.faults.count("catalog recoveries");
        let version = self.views.last.version(survivor);
        let superseded = self.views.appeared.iter().find(|(other, _)| *other > version);
        self.incident.losses.catalog_recovered(version, superseded.map_or(Time::MAX, |(_, at)| *at));
        self.views.fence = self.catalog.version;
        self.fences.recovered(CATALOG_GROUP);
        self.schedule_survivor_crash(survivor);
    }

    fn catalog_advances(&mut self, view: &Arc<ClusterView>) {
        let before = std::mem::replace(&mut self.catalog, view.clone());
        self.board.catalog = view.clone();
        self.views.appeared.push((view.version, self.now));
        self.enforce(partitions_stay_within_quotas::NAME, partitions_stay_within_quotas::check(view));
        self.enforce(queues_follow_their_policies::NAME, queues_follow_their_policies::check(view));
        if view.epoch == before.epoch {
            self.enforce(restores_keep_their_names::NAME, restores_keep_their_names::check(&before, view));
            self.enforce(constraints_are_never_broken::NAME, constraints_are_never_broken::check(&before, view));
            self.enforce(
                exclusive_queues_end_with_their_replicas::NAME,
                exclusive_queues_end_with_their_replicas::check(&before, view),
            );
            self.enforce(
                only_eligible_nodes_get_replicas::NAME,
                only_eligible_nodes_get_replicas::check(&before, view),
            );
            self.enforce(assignments_stay_in_place::NAME, assignments_stay_in_place::check(&before, view));
        }
        self.enforce(pins_stop_balancing::NAME, view.assignments().try_for_each(|one| pins_stop_balancing::check(one)));
        // Retention changes the sizes even of an idle cluster, which only has to become quiet within the stage.
        // Points never stop, and do not count. One of their entries changes only the version.
        let is_backup = (view.backups != before.backups || view.archive().is_some())
            && the_cluster_converges::check_unchanged(&before, view).is_ok();
        if self.is_uneven() && !is_backup {
            self.views.settled = None;
        }
        if view.backups.last_point != before.backups.last_point {
            self.point_completes();
        }
        if let Some((settled, _)) = &self.views.settled {
            self.enforce(the_cluster_converges::NAME, the_cluster_converges::check_unchanged(settled, view));
        }
        for assignment in view.assignments() {
            let (partition, earlier) = (assignment.partition, before.assignment(assignment.partition));
            for placed in &assignment.replicas {
                if self.replicas.placed(assignment.group, placed.node, placed.replica) {
                    self.record(Observation::ReplicaRenewed { partition, node: placed.node });
                }
            }
            if let Some(movement) = assignment.movement
                && earlier.is_some_and(|earlier| earlier.movement.is_none())
            {
                self.faults.count(match movement.reason() {
                    MoveReason::Constraint => "constraint replica moves",
                    MoveReason::DiskSpace => "disk space replica moves",
                    MoveReason::Size => "size replica moves",
                    MoveReason::Operator => "manual replica moves",
                    _ => "replica moves",
                });
            }
            if assignment.recovery != earlier.and_then(|earlier| earlier.recovery) {
                let is_given_up = assignment.recovery.is_some_and(|recovery| recovery.given_up_in.is_some());
                self.faults.count(if is_given_up { "partitions given up" } else { "partition recoveries" });
                self.incident.losses.partition_recovered(partition);
                self.fences.recovered(assignment.group);
                self.schedule_survivor_crash(assignment.preferred_leader);
            }
        }
    }

    /// Extends the idle stage. A node that returns empty gets its replicas back one at a time, which takes seconds each
    /// on a slow disk.
    pub(super) fn refill_time(&self) -> Time {
        if self.stage == Stage::Idle { self.catalog.assignments().count() as Time * SECOND } else { 0 }
    }

    /// Checks that all lost replicas have been rebuilt and that every node knows all leaders.
    pub(super) fn check_replicas(&mut self) -> Verdict {
        self.check_convergence()?;
        let shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        let shards: Vec<_> = shards.map(|slot| slot.shard.metrics()).collect();
        let partitions = self.catalog.topics().flat_map(|topic| topic.partitions.iter().map(move |one| (topic, one)));
        let counts = partitions.map(|(topic, assignment)| match self.board.replicas_of(&topic.name) {
            // An assigned partition has its own number of replicas.
            _ if self.plan.elastic.is_some() => (1, assignment.replication_factor(topic.replication_factor)),
            0 => (1, all_replicas_recover::REPLICAS),
            few => (1, few),
        });
        all_replicas_recover::check(&shards, self.catalog.voters().count() as u64, &counts.collect::<Vec<_>>())
    }

    /// Whether the catalog has converged, every node has it, and no node keeps the data of a replica that moved away.
    pub(super) fn check_convergence(&self) -> Verdict {
        let (view, members) = (&self.catalog, self.machines_with(Duty::Member));
        let running: Vec<NodeId> = members.iter().map(|node| NodeId(*node as u32 + 1)).collect();
        let mut limits = self.plan.nodes[0].limits.cluster;
        let controllers = view.settings.values.get("cluster.controllers").and_then(|value| value.parse().ok());
        limits.controllers = controllers.unwrap_or(limits.controllers);
        // Only the controller has the measurements that balance depends on.
        limits.balances &= !self.is_uneven();
        the_cluster_converges::check(view, &running, &limits)?;
        for (node, id) in members.into_iter().zip(running) {
            let version = self.views.last.version(id);
            if version != view.version {
                return Err(format!("node {id} has version {version} of the catalog, not {}", view.version));
            }
            let elsewhere = view.assignments().filter(|assignment| assignment.replica_on(id).is_none());
            let mut directories = elsewhere.map(|assignment| directory_of(assignment.partition));
            if let Some(directory) = directories.find(|directory| self.machines[node].disk.list(directory).is_ok()) {
                return Err(format!("node {id} keeps {directory} without having a replica"));
            }
        }
        Ok(())
    }
}
