//! The operator of an elastic cluster: random changes during the chaos stage, and afterwards those that let it
//! converge.

use lockgate_catalog::NodeView;
use lockgate_wire::proto::{self, NodeIntent};
use lockgate_wire::{NodeId, Uid};

use super::{Duty, Scenario};
use crate::cluster::stages::Stage;
use crate::cluster::{Cluster, SimEvent};
use crate::invariants::all_replicas_recover::REPLICAS;
use crate::reduction::Source;
use crate::rng::Rng;

const MOVES: &str = "placement.moves";

impl Cluster {
    /// Plans all changes, and the loss of nodes.
    pub(in crate::cluster) fn schedule_changes(&mut self) {
        let Some(elastic) = &mut self.plan.elastic else { return };
        self.faults.count(elastic.scenario.name());
        let (rng, ends) = (&mut elastic.rng, self.now + self.plan.chaos);
        let mut at = self.now + rng.below(2 * elastic.change_every);
        while at < ends {
            self.queue.push(at, SimEvent::OperatorChanges { rng: rng.fork() });
            at += rng.below(2 * elastic.change_every);
        }
        let earliest = match elastic.scenario {
            Scenario::Death => self.now,
            Scenario::Disaster => ends - self.plan.chaos / 3,
            _ => return,
        };
        self.queue.push(rng.within(earliest..=ends - 1), SimEvent::NodesAreLost { rng: rng.fork() });
    }

    pub(in crate::cluster) fn operator_changes(&mut self, rng: &mut Rng) {
        if self.stage != Stage::Chaos || !self.should_inject(Source::Operator) {
            return;
        }
        if self.machines[0].duty == Duty::Standalone {
            return self.found_cluster();
        }
        let members: Vec<NodeId> = self.catalog.nodes.keys().copied().collect();
        let (member, spares) = (*rng.pick(&members), self.machines_with(Duty::Spare));
        let is_small = self.machines_with(Duty::Member).len() < 3;
        let keeps_every_disk = self.plan.keeps_every_disk();
        match if is_small && rng.coin() { 0 } else { rng.below(16) } {
            0..=3 if !spares.is_empty() => {
                self.faults.count("joins");
                self.join(*rng.pick(&spares));
            }
            0..=6 if self.may_remove(member) => self.change_node(member, NodeIntent::Remove),
            7 => {
                self.faults.count("drains");
                self.change_node(member, NodeIntent::Drain);
            }
            8 | 9 => {
                let drained = self.catalog.nodes.iter().find(|(_, known)| known.is_drained());
                self.change_node(drained.map_or(member, |(id, _)| *id), NodeIntent::Serve);
            }
            10..=12 => {
                // With two replicas every record has to cross one path, and a slow path stays slow.
                let fewest = if self.plan.slow_paths.is_some() { 1 } else { rng.within(1..=2) as u32 };
                let most = if self.scenario() == Some(Scenario::Death) { REPLICAS } else { REPLICAS + 1 };
                // After a disaster, the operator recovers a partition with few replicas or gives it up.
                let may_be_few = keeps_every_disk || self.scenario() == Some(Scenario::Disaster);
                let replication_factor = *rng.pick(&[if may_be_few { fewest } else { most }, REPLICAS, most]);
                self.faults.count("replication changes");
                let name = rng.pick(&self.board.topics).name.clone();
                self.request(proto::ChangeReplication { name, replication_factor });
            }
            13 if self.moves_are_paused() => self.set(MOVES, "running"),
            13 => {
                self.faults.count("cancellations");
                if rng.coin() {
                    self.set(MOVES, "paused");
                }
                self.request(proto::CancelMoves::default());
            }
            14 => {
                let may_be_alone = keeps_every_disk || self.scenario() == Some(Scenario::Disaster);
                self.faults.count("controller changes");
                self.set("cluster.controllers", &rng.within(if may_be_alone { 1..=5 } else { 3..=7 }).to_string());
            }
            _ => self.request(proto::DescribeCluster {}),
        }
    }

    /// Whether clients can still reach the cluster without this node, and enough nodes remain for the scenario.
    fn may_remove(&self, node: NodeId) -> bool {
        let fewest = match self.scenario() {
            Some(Scenario::Death) => REPLICAS as usize + usize::from(self.machines_with(Duty::Lost).is_empty()),
            Some(Scenario::Damage | Scenario::Disaster) => REPLICAS as usize,
            _ => 2,
        };
        let index = node.0 as usize - 1;
        let remains = |other: &usize| *other != index && self.known(*other).is_some();
        !self.plan.layout.is_indispensable(index) && self.full_members().into_iter().filter(remains).count() >= fewest
    }

    /// Takes the next step towards a state in which the cluster can converge.
    pub(in crate::cluster) fn reconcile(&mut self) {
        if !self.operator_requests.is_empty() {
            return;
        }
        if self.plan.elastic.is_none() {
            // A recovery ends all clients, including the one that replaces a lost disk.
            let nodes = if self.incident.is_declared { self.machines.len() } else { 0 };
            return (0..nodes).for_each(|node| self.reconcile_node(node));
        }
        if self.machines[0].duty == Duty::Standalone {
            return self.found_cluster();
        }
        if self.moves_are_paused() {
            self.set(MOVES, "running");
        }
        (0..self.machines.len()).for_each(|node| self.reconcile_node(node));
        let needed = self.catalog.topics().map(|topic| topic.replication_factor).fold(REPLICAS, u32::max);
        if self.full_members().len() < needed as usize {
            let full_nodes = self.plan.elastic.as_ref().map_or(0, |elastic| elastic.full_nodes);
            let is_spare = |node: &usize| self.machines[*node].duty == Duty::Spare && self.known(*node).is_none();
            let is_leaving = |node: &usize| {
                self.machines[*node].duty == Duty::Member && self.known(*node).is_some_and(NodeView::is_being_removed)
            };
            match ((0..full_nodes).find(is_spare), (0..full_nodes).find(is_leaving)) {
                (Some(spare), _) => self.join(spare),
                (None, Some(node)) => self.change_node(NodeId(node as u32 + 1), NodeIntent::Serve),
                // A lost node must be replaced before it can be removed, so its machine gets an empty disk.
                (None, None) => self.replace_lost_machine(),
            }
        }
    }

    fn reconcile_node(&mut self, node: usize) {
        let (id, duty) = (NodeId(node as u32 + 1), self.machines[node].duty);
        let Some(known) = self.known(node) else {
            if duty == Duty::Lost && !self.incident.will_return(node) {
                self.recycle(node);
            }
            return;
        };
        let has_other_disk = ![Uid::default(), self.machines[node].disk_id()].contains(&known.disk);
        // The cluster has to rebuild a dead node's replicas without the operator.
        let awaits_replacement = self.scenario() == Some(Scenario::Death)
            && self.catalog.assignments().any(|assignment| assignment.replica_on(id).is_some());
        match (duty, known.membership.intent()) {
            (Duty::Member, _) if has_other_disk => self.request(proto::ReplaceNode { node_id: id.0 }),
            (Duty::Member, NodeIntent::Drain) => self.change_node(id, NodeIntent::Serve),
            (Duty::Member | Duty::Standalone, _) | (_, NodeIntent::Remove) => {}
            (Duty::Lost, _) if awaits_replacement || self.incident.will_return(node) => {}
            (Duty::Lost | Duty::Leaving | Duty::Spare, _) => self.change_node(id, NodeIntent::Remove),
        }
    }

    fn replace_lost_machine(&mut self) {
        let is_gone = |node: &usize| self.machines[*node].duty == Duty::Lost && !self.incident.will_return(*node);
        let is_gone_or_spare = |node: &usize| is_gone(node) || self.machines[*node].duty == Duty::Spare;
        let mut known = (0..self.machines.len()).filter(|node| self.known(*node).is_some());
        if let Some(node) = known.find(is_gone_or_spare).filter(|_| self.stage == Stage::Recovering) {
            self.recycle(node);
            self.join(node);
        }
    }

    /// The machines that run a node with both roles and no cap, unless it is being removed.
    fn full_members(&self) -> Vec<usize> {
        let full_nodes = self.plan.elastic.as_ref().map_or(0, |elastic| elastic.full_nodes);
        let stays = |node: &usize| *node < full_nodes && !self.known(*node).is_some_and(NodeView::is_being_removed);
        self.machines_with(Duty::Member).into_iter().filter(stays).collect()
    }

    pub(in crate::cluster) fn scenario(&self) -> Option<Scenario> {
        self.plan.elastic.as_ref().map(|elastic| elastic.scenario)
    }

    /// A machine's node in the newest catalog.
    pub(in crate::cluster) fn known(&self, node: usize) -> Option<&NodeView> {
        self.catalog.nodes.get(&NodeId(node as u32 + 1))
    }

    fn moves_are_paused(&self) -> bool {
        self.catalog.settings.values.get(MOVES).is_some_and(|value| value == "paused")
    }

    pub(in crate::cluster) fn change_node(&mut self, node: NodeId, intent: NodeIntent) {
        self.request(proto::ChangeNode { node_id: node.0, intent: intent as i32 });
    }

    fn set(&mut self, name: &str, value: &str) {
        self.request(proto::ChangeSettings { set: [(name.to_owned(), value.to_owned())].into(), if_version: None });
    }
}
