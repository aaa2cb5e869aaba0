//! A catalog with a controller's loop around it. Every plan is checked against the planner's safety rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_catalog::change::{
    ClusterChange, Founders, IntentChange, PartitionChange, Registration, ReplicationChange, StartMove, StateChange,
    Step,
};
use lockgate_catalog::limits::MAX_PARTITION_CHANGES;
use lockgate_catalog::movement::MoveReason;
use lockgate_catalog::node::{NodeIntent, NodeProfile, NodeState};
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::planner::{self, Observations, Plan, Policy};
use lockgate_catalog::view::CATALOG;
use lockgate_catalog::{Assignment, Catalog, ClusterView, Command, NodeView, TopicKind, TopicLimits};
use lockgate_wire::{Error, LogIndex, NodeId, Uid, WallMs};

pub(crate) const TIME: WallMs = WallMs(1_000);

pub(crate) struct Cluster {
    pub(crate) catalog: Catalog,
    pub(crate) policy: Policy,
    pub(crate) observations: Observations,
    /// The moves that plans have started.
    pub(crate) started: Vec<StartMove>,
}

/// A node's first registration.
pub(crate) fn node(id: u32) -> NodeView {
    let profile = NodeProfile { peer_address: format!("node{id}:7000"), ..NodeProfile::default() };
    NodeView { disk: Uid(u128::from(id).to_le_bytes()), incarnation: 1, start: 1, profile, ..NodeView::default() }
}

pub(crate) fn in_zone(id: u32, zone: &str) -> NodeView {
    NodeView { zone: zone.into(), ..node(id) }
}

pub(crate) fn start(from: u32, to: u32) -> Step {
    Step::Start(StartMove { from, to, reason: MoveReason::Balance.into() })
}

pub(crate) fn nodes_of(assignment: &Assignment) -> Vec<u32> {
    assignment.replicas.iter().map(|placed| placed.node.0).collect()
}

impl Cluster {
    /// Nodes 1 to `count`, of which node 1 is the only founder.
    pub(crate) fn of(count: u32) -> Self {
        let mut cluster = Self::without_membership();
        cluster.change(ClusterChange::Enable(Founders { nodes: vec![1] })).expect("enabled");
        cluster.join(1..=count);
        cluster
    }

    pub(crate) fn without_membership() -> Self {
        let policy = Policy { balances: true, is_paused: false, max_moves_per_node: 4 };
        let (catalog, observations, started) = Default::default();
        let mut cluster = Self { catalog, policy, observations, started };
        let init = Command::InitCluster { cluster_id: Uid([7; 16]), node: NodeId(1), defaults_version: 0, time: TIME };
        cluster.apply(&init).expect("initialised");
        cluster
    }

    pub(crate) fn view(&self) -> ClusterView {
        self.catalog.view()
    }

    /// Applies a command in its stored form. A refusal must change nothing.
    pub(crate) fn apply(&mut self, command: &Command) -> Result<(), Error> {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
        let before = self.view();
        let result = self.catalog.apply(LogIndex(self.catalog.applied().0 + 1), command);
        assert!(result.is_ok() || self.view() == before, "a refused command changed the view");
        result.map(drop)
    }

    pub(crate) fn change(&mut self, change: ClusterChange) -> Result<(), Error> {
        self.apply(&Command::ChangeCluster { change, time: TIME })
    }

    pub(crate) fn register(&mut self, id: u32, own: &NodeView) -> Result<(), Error> {
        self.change(ClusterChange::Register(Box::new(Registration::new(NodeId(id), own))))
    }

    pub(crate) fn join(&mut self, ids: impl IntoIterator<Item = u32>) {
        ids.into_iter().for_each(|id| self.register(id, &node(id)).expect("registered"));
    }

    pub(crate) fn known(&self, id: u32) -> NodeView {
        self.view().nodes[&NodeId(id)].clone()
    }

    /// Restarts a node with a changed configuration.
    pub(crate) fn restart(&mut self, id: u32, configure: impl FnOnce(&mut NodeView)) {
        let mut own = NodeView { disk: node(id).disk, ..self.known(id) };
        own.incarnation += 1;
        configure(&mut own);
        self.register(id, &own).expect("registered");
        self.observations.expired.remove(&NodeId(id));
    }

    pub(crate) fn set_state(&mut self, node: u32, state: NodeState) {
        let change =
            StateChange { node, incarnation: self.known(node).incarnation, state: state.into(), is_stopping: false };
        self.change(ClusterChange::State(change)).expect("the node exists");
    }

    pub(crate) fn begin_shutdown(&mut self, node: u32, time: WallMs) {
        let (incarnation, state) = (self.known(node).incarnation, NodeState::Draining.into());
        let change = ClusterChange::State(StateChange { node, incarnation, state, is_stopping: true });
        self.apply(&Command::ChangeCluster { change, time }).expect("the node exists");
    }

    pub(crate) fn expire(&mut self, node: u32) {
        self.set_state(node, NodeState::Dead);
        self.observations.expired.insert(NodeId(node));
    }

    pub(crate) fn set_intent(&mut self, node: u32, intent: NodeIntent) -> Result<(), Error> {
        self.change(ClusterChange::Intent(IntentChange { node, intent: intent.into() }))
    }

    pub(crate) fn voters(&self) -> Vec<u32> {
        self.view().voters().map(|node| node.0).collect()
    }

    /// Promotes a node, which catches up at once.
    pub(crate) fn promote(&mut self, node: u32) {
        self.change(ClusterChange::Promote(node)).expect("promoted");
        let replica = self.view().catalog_replica(NodeId(node));
        self.apply(&Command::ReplicaJoined { partition: CATALOG, replica, time: TIME }).expect("joined");
    }

    pub(crate) fn create(&mut self, name: &str, partitions: u32, replication_factor: u32) -> Result<(), Error> {
        let (name, kind, settings) = (name.into(), TopicKind::Stream, BTreeMap::new());
        let topic = NewTopic { name, kind, partitions, replication_factor, settings };
        self.apply(&plan::create_topic(&self.view(), &TopicLimits::WIDEST, topic, TIME)?)
    }

    pub(crate) fn alter(&mut self, name: &str, setting: &str, value: &str) -> Result<(), Error> {
        let set = [(setting.into(), value.into())].into();
        self.apply(&plan::alter_topic(&self.view(), &TopicLimits::WIDEST, name, set, None, TIME)?)
    }

    /// Creates a topic whose partitions are on the given nodes.
    pub(crate) fn create_on(&mut self, name: &str, placement: &[&[u32]]) {
        let command = Command::CreateTopic {
            name: name.into(),
            kind: TopicKind::Stream,
            partitions: placement.len() as u32,
            replication_factor: placement[0].len() as u32,
            settings: BTreeMap::new(),
            placement: placement.iter().map(|nodes| nodes.iter().copied().map(NodeId).collect()).collect(),
            time: TIME,
            is_manual: false,
        };
        self.apply(&command).expect("created");
    }

    /// Changes the replication factor of the first topic.
    pub(crate) fn set_replication(&mut self, replication_factor: u32) -> Result<(), Error> {
        let topic = self.view().topics().next().map_or(0, |topic| topic.id.0);
        self.change(ClusterChange::Replication(ReplicationChange { topic, replication_factor }))
    }

    /// The first partition of the first topic.
    pub(crate) fn first(&self) -> Arc<Assignment> {
        self.view().assignments().next().expect("a topic exists").clone()
    }

    pub(crate) fn step(&mut self, step: Step) -> Result<(), Error> {
        self.change(ClusterChange::of_partitions([PartitionChange::new(&self.first(), step)]))
    }

    /// Declares the first partition's replica on a node lost.
    pub(crate) fn lose_replica(&mut self, node: u32) -> Result<(), Error> {
        let (partition, replica) = (self.first().partition, self.first().replica_on(NodeId(node)).expect("held"));
        self.apply(&Command::ReplaceReplica { partition, replica, time: TIME })
    }

    pub(crate) fn replicas(&self) -> Vec<usize> {
        let view = self.view();
        view.nodes.keys().map(|node| view.load(*node).held).collect()
    }

    pub(crate) fn leaders(&self) -> Vec<usize> {
        let view = self.view();
        view.nodes.keys().map(|node| view.load(*node).leaders).collect()
    }

    pub(crate) fn plan(&self) -> Plan {
        planner::plan(&self.view(), &self.policy, &self.observations)
    }

    /// Plans, and commits the changes.
    pub(crate) fn run_plan(&mut self) -> Plan {
        let (before, plan) = (self.view(), self.plan());
        if plan.changes.is_empty() {
            return plan;
        }
        assert!(plan.changes.len() <= MAX_PARTITION_CHANGES);
        let partitions: BTreeSet<_> = plan.changes.iter().map(PartitionChange::partition).collect();
        assert_eq!(partitions.len(), plan.changes.len(), "a partition has two changes");
        self.change(ClusterChange::of_partitions(plan.changes.clone())).expect("the plan applies");
        let after = self.view();
        for change in &plan.changes {
            assert!(change.applies_to(&after).is_none(), "{change:?} was skipped");
            let assignment = change.applies_to(&before).expect("planned for this view");
            match change.step {
                Some(Step::Start(start)) => self.check_move(&before, &after, assignment, start),
                Some(Step::Prefer(to)) => assert!(self.is_eligible(&before, to), "{change:?}"),
                _ => {}
            }
        }
        plan
    }

    fn is_eligible(&self, view: &ClusterView, node: u32) -> bool {
        planner::ineligibility(view, &self.observations, NodeId(node), 0).is_empty()
    }

    fn check_move(&mut self, before: &ClusterView, after: &ClusterView, assignment: &Assignment, start: StartMove) {
        assert!(!self.policy.is_paused);
        let running = |nodes: &[u32]| nodes.iter().filter(|node| before.nodes[&NodeId(**node)].is_running()).count();
        let mut nodes = nodes_of(assignment);
        assert!(2 * running(&nodes) > nodes.len(), "{start:?} starts without a majority");
        nodes.retain(|node| *node != start.from);
        if start.to != 0 {
            let max = before.nodes[&NodeId(start.to)].profile.max_replicas as usize;
            assert!(self.is_eligible(before, start.to) && (max == 0 || after.load(NodeId(start.to)).held <= max));
            nodes.push(start.to);
        }
        assert!(2 * running(&nodes) > nodes.len(), "{start:?} leaves no majority");
        self.started.push(start);
    }

    /// Completes the current phase of the selected moves that can make progress. Returns how many can.
    pub(crate) fn advance(&mut self, mut selects: impl FnMut() -> bool) -> usize {
        let view = self.view();
        let can_advance = |assignment: &&Arc<Assignment>| {
            let established = assignment.replicas.iter().filter(|placed| !assignment.is_transient(placed.replica));
            assignment.movement.is_some()
                && 2 * established.filter(|placed| view.nodes[&placed.node].is_running()).count()
                    > assignment.established()
        };
        let ready: Vec<_> = view.assignments().filter(can_advance).collect();
        let steps: Vec<_> =
            ready.iter().filter(|_| selects()).map(|at| PartitionChange::new(at, Step::Advance(()))).collect();
        for steps in steps.chunks(MAX_PARTITION_CHANGES) {
            self.change(ClusterChange::of_partitions(steps.to_vec())).expect("the moves advance");
        }
        ready.len()
    }

    /// Plans and advances moves, at uneven speeds, until nothing is left to do. Returns the last plan.
    pub(crate) fn settle(&mut self) -> Plan {
        let mut dice = 1_u32;
        for _ in 0..5_000 {
            let plan = self.run_plan();
            let moving = self.advance(|| {
                dice = dice.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                dice >> 30 != 0
            });
            if plan.changes.is_empty() && moving == 0 {
                self.check_snapshot();
                return plan;
            }
        }
        panic!("the planner does not converge: {:?}", self.plan());
    }

    /// A restored view counts its loads from scratch, so this also checks the incremental counts.
    pub(crate) fn check_snapshot(&self) {
        assert!(Catalog::restore(&self.catalog.snapshot()).as_ref() == Ok(&self.catalog), "the snapshot differs");
    }
}

/// Every count is within 10 % of the mean, or within 1.
#[track_caller]
pub(crate) fn assert_even(counts: &[usize]) {
    let (total, nodes) = (counts.iter().sum::<usize>(), counts.len());
    assert!(counts.iter().all(|count| (count * nodes).abs_diff(total) <= nodes.max(total / 10)), "{counts:?}");
}
