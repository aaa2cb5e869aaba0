//! The active controller's reconciliation loop. It proposes what the pure planners decide, one batch at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::change::{ClusterChange, ReplicationChange};
use lockgate_catalog::limits::DEFAULT_REPLICATION_FACTOR;
use lockgate_catalog::planner::{self, Observations, Plan, Policy};
use lockgate_catalog::view::{ClusterView, NodeView, catalog_replica_parts};
use lockgate_catalog::voters;
use lockgate_consensus::Configuration;
use lockgate_engine_base::config::limits::{
    PIN_STEP_MS, PLAN_EVERY_MS, PLAN_PARTITIONS_PER_MS, UNEVEN_SIZES_MS, UNEVEN_TRAFFIC_MS,
};
use lockgate_engine_base::config::placement::METADATA_GROUP;
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{MonoTime, NodeId, Term, WallMs, proto};

use super::Context;
use super::controller::Controller;
use super::debounce::Debounce;
use super::liveness::Liveness;
use super::membership::wanted_replicas;
use super::usage::UsageReports;

/// The state of one term of leadership.
pub(super) struct Planner {
    pub(super) term: Term,
    pub(super) liveness: Liveness,
    pub(super) usage: UsageReports,
    sizes: Debounce,
    traffic: Debounce,
    /// The nodes at the last plan. An imbalance that follows a change of them is no fluctuation.
    nodes: Arc<BTreeMap<NodeId, NodeView>>,
    next_check: MonoTime,
    next_plan: MonoTime,
    next_step: MonoTime,
    /// What the plan was made from.
    inputs: Option<(u64, Policy, Observations)>,
    pub(super) plan: Plan,
    /// Whether a change of the nodes is due or in progress.
    is_changing_nodes: bool,
    /// The members of the catalog's group, and since when.
    members: (Configuration, MonoTime),
}

impl Planner {
    pub(super) fn new(term: Term, now: MonoTime) -> Self {
        Self {
            term,
            liveness: Liveness::new(now),
            usage: UsageReports::default(),
            sizes: Debounce::new(UNEVEN_SIZES_MS),
            traffic: Debounce::new(UNEVEN_TRAFFIC_MS),
            nodes: Arc::default(),
            next_check: now,
            next_plan: now,
            next_step: now,
            inputs: None,
            plan: Plan::default(),
            is_changing_nodes: true,
            members: (Configuration::default(), now),
        }
    }

    pub(super) fn receive(&mut self, now: MonoTime, from: NodeId, mut heartbeat: proto::NodeHeartbeat) {
        heartbeat.usage.take().into_iter().for_each(|report| self.usage.receive(from, report));
        self.liveness.receive(now, from, heartbeat);
    }

    /// Completes the observations of liveness.
    pub(super) fn with_usage(&self, env: &Env, observations: Observations) -> Observations {
        Observations {
            usage: self.usage.current().clone(),
            evens_sizes: self.sizes.is_due(env.now.mono),
            evens_traffic: self.traffic.is_due(env.now.mono),
            time: WallMs(env.now.wall.0 / PIN_STEP_MS * PIN_STEP_MS),
            ..observations
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>, controller: &mut Controller) {
        let env = cx.env;
        let outbox = &mut *cx.outbox;
        let raft = &mut *cx.raft;
        let now = env.now.mono;
        self.liveness.begin_round(env);
        if let Some(members) = raft.host.configuration(METADATA_GROUP).filter(|members| **members != self.members.0) {
            self.members = (members.clone(), now);
        }
        if now < self.next_check {
            return;
        }
        self.next_check = now.plus_ms(PLAN_EVERY_MS);
        if controller.is_reconciling() || controller.may_be_behind(env, raft) {
            return;
        }
        let view = controller.catalog().view();
        let observations = self.liveness.observations(env, &view);
        let mut changes = self.liveness.transitions(env, &view, cx.peers.as_deref());
        if changes.is_empty() {
            changes.extend(
                self.change_nodes(env, raft, &view, &observations)
                    .or_else(|| resize_groups_topic(&view))
                    .or_else(|| shrink_exclusive_queue(&view)),
            );
        }
        if changes.is_empty() {
            let blocked_moves = self.liveness.blocked_moves(now, &view, cx.leaders);
            changes.extend(self.place(env, &view, Observations { blocked_moves, ..observations }));
        }
        for change in changes {
            if controller.reconcile(env, raft, change).is_err() {
                outbox.metrics.cluster.plan_failures += 1;
                self.inputs = None;
            }
        }
    }

    /// Whether the catalog's group should try the next step towards the view's voters.
    pub(super) fn is_step_due(&mut self, env: &Env) -> bool {
        let is_due = self.is_changing_nodes && self.next_step <= env.now.mono;
        if is_due {
            self.next_step = env.now.mono.plus_ms(PLAN_EVERY_MS);
        }
        is_due
    }

    /// Promotes or demotes a voter, or deletes a node that holds nothing any more.
    fn change_nodes(
        &mut self,
        env: &Env,
        raft: &Raft,
        view: &ClusterView,
        observations: &Observations,
    ) -> Option<ClusterChange> {
        let (members, _) = &self.members;
        let mut wanted = wanted_replicas(view, members);
        wanted.sort_unstable();
        let is_steady =
            view.has_database || (self.is_confirmed(raft) && members.learners.is_empty() && members.voters == wanted);
        let max = env.node.limits.cluster.controllers as usize;
        let is_left_out = |node: &NodeId| self.is_outside_quorum(raft, view, *node);
        let removed: BTreeSet<NodeId> =
            view.nodes.iter().filter(|(_, known)| known.is_being_removed()).map(|(node, _)| *node).collect();
        let is_empty = |node: &NodeId| view.assignments().all(|assignment| assignment.replica_on(*node).is_none());
        let change = voters::plan(view, observations, max, env.node.node, is_steady).or_else(|| {
            removed.iter().copied().filter(is_left_out).find(is_empty).map(|node| ClusterChange::Delete(node.0))
        });
        self.is_changing_nodes =
            change.is_some() || !is_steady || view.nodes.values().any(|known| known.is_joining) || !removed.is_empty();
        change
    }

    fn place(&mut self, env: &Env, view: &ClusterView, observations: Observations) -> Option<ClusterChange> {
        let now = env.now.mono;
        if now < self.next_plan {
            return None;
        }
        if !Arc::ptr_eq(&std::mem::replace(&mut self.nodes, view.nodes.clone()), &view.nodes) {
            self.sizes.reset_backoff();
            self.traffic.reset_backoff();
        }
        self.usage.merge(now, view);
        let inputs = (view.version, policy(env), self.with_usage(env, observations));
        if self.inputs.as_ref() == Some(&inputs) {
            return None;
        }
        self.next_plan = now.plus_ms(view.partition_count() as u64 / PLAN_PARTITIONS_PER_MS);
        self.plan = planner::plan(view, &inputs.1, &inputs.2);
        self.sizes.observe(now, self.plan.has_uneven_sizes, self.plan.has_work || self.plan.moves_in_flight > 0);
        self.traffic.observe(now, self.plan.has_uneven_traffic, false);
        self.inputs = Some(inputs);
        (!self.plan.changes.is_empty()).then(|| ClusterChange::of_partitions(self.plan.changes.iter().copied()))
    }

    /// Whether a majority has responded to a heartbeat that told it of the current members.
    fn is_confirmed(&self, raft: &Raft) -> bool {
        let (members, since) = &self.members;
        raft.host.configuration(METADATA_GROUP) == Some(members)
            && !members.is_joint()
            && raft.host.leadership_confirmed_at(METADATA_GROUP).is_some_and(|at| at > *since)
    }

    /// Whether no election needs a replica of the catalog on this node, so that it may delete one.
    pub(super) fn is_outside_quorum(&self, raft: &Raft, view: &ClusterView, node: NodeId) -> bool {
        let is_member = self.members.0.members().any(|replica| catalog_replica_parts(replica).0 == node);
        view.has_database || (self.is_confirmed(raft) && !is_member && !view.is_voter(node))
    }

    /// Whether nothing is in flight or due, by a plan for this view.
    pub(super) fn is_settled(&self, env: &Env, view: &ClusterView) -> bool {
        let is_fresh =
            self.inputs.as_ref().is_some_and(|(version, used, _)| (*version, *used) == (view.version, policy(env)));
        let Plan { changes, has_work, moves_in_flight, .. } = &self.plan;
        let is_fresh = is_fresh && self.liveness.has_heard_all(env.now.mono, view);
        is_fresh && changes.is_empty() && !has_work && *moves_in_flight == 0 && !self.is_changing_nodes
    }

    #[inline]
    pub(super) fn deadline(&self) -> MonoTime {
        self.next_check
    }
}

pub(super) fn policy(env: &Env) -> Policy {
    let limits = &env.node.limits.cluster;
    let max_moves_per_node = limits.max_moves_per_node as usize;
    Policy { balances: limits.balances, is_paused: limits.moves_paused, max_moves_per_node }
}

/// An exclusive queue must not hold up the removal of a broker.
fn shrink_exclusive_queue(view: &ClusterView) -> Option<ClusterChange> {
    let brokers = Some(view.lasting_brokers().count() as u32).filter(|count| *count < DEFAULT_REPLICATION_FACTOR)?;
    let mut queues = view.nodes.keys().flat_map(|node| view.amqp.queues_on(*node)).filter_map(|(_, id)| view.topic(id));
    let queue = queues.find(|queue| queue.replication_factor > brokers.max(1))?;
    Some(ClusterChange::Replication(ReplicationChange { topic: queue.id.0, replication_factor: 1 }))
}

/// Users cannot alter the system topic, so it follows the number of brokers.
fn resize_groups_topic(view: &ClusterView) -> Option<ClusterChange> {
    let topic = view.topic_by_name(GROUPS_TOPIC)?;
    let replication_factor = (view.lasting_brokers().count() as u32).clamp(1, DEFAULT_REPLICATION_FACTOR);
    let change = ReplicationChange { topic: topic.id.0, replication_factor };
    (topic.replication_factor != replication_factor).then_some(ClusterChange::Replication(change))
}
