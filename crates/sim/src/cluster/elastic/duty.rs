//! Which machines run a node: spares join, removed nodes become spares, and lost ones stay down.

use std::sync::Arc;

use lockgate_engine::NodeConfig;
use lockgate_wire::{HostPort, NodeId, Uid};

use super::Scenario;
use crate::cluster::{Cluster, SimEvent};
use crate::invariants::the_cluster_converges;
use crate::time::{MS, SECOND};

/// The cluster id of a standalone node, which the cluster that it founds does not share.
const STANDALONE_ID: Uid = Uid([5; 16]);

/// The use of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::cluster) enum Duty {
    /// Its process is restarted whenever it ends.
    Member,
    /// It runs alone until the operator makes it a founder.
    Standalone,
    /// Its node was removed, and is shutting down.
    Leaving,
    /// It has an empty disk and can join.
    Spare,
    /// It is down until further notice, with its disk.
    Lost,
}

impl Duty {
    pub(in crate::cluster) fn runs_node(self) -> bool {
        matches!(self, Self::Member | Self::Standalone)
    }
}

impl Cluster {
    pub(in crate::cluster) fn assign_duties(&mut self) {
        let Some(elastic) = &self.plan.elastic else { return };
        self.machines[elastic.founders..].iter_mut().for_each(|machine| machine.duty = Duty::Spare);
        if elastic.scenario == Scenario::Standalone {
            let machine = &mut self.machines[0];
            machine.duty = Duty::Standalone;
            machine.config = Arc::new(NodeConfig { cluster: STANDALONE_ID, peers: None, ..(*machine.config).clone() });
        }
    }

    /// The indexes of the machines with this duty.
    pub(in crate::cluster) fn machines_with(&self, duty: Duty) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| self.machines[*node].duty == duty).collect()
    }

    /// Adjusts the configuration of a starting node.
    pub(in crate::cluster) fn configure(&mut self, node: usize, config: &mut NodeConfig) {
        let Some(elastic) = &mut self.plan.elastic else { return };
        let (machine, planned, rng) = (&self.machines[node], &self.plan.nodes[node], &mut elastic.rng);
        if machine.duty == Duty::Member && config.peers.is_none() {
            (config.cluster, config.peers) = (planned.cluster, planned.peers.clone());
            config.peers.iter_mut().for_each(|peers| peers.member.journal_cluster = Some(STANDALONE_ID));
        }
        let Some(peers) = &mut config.peers else { return };
        // A founder's list is of no use to an empty disk once other founders have left. Others may drop it at any time.
        let has_grown = self.catalog.nodes.len() > elastic.founders && machine.was_ready;
        if machine.wipes > 0 || (has_grown && rng.per_mille(100)) {
            peers.nodes.clear();
        }
        if peers.nodes.is_empty() {
            let mut ids: Vec<usize> = (1..=self.machines.len()).filter(|id| *id != node + 1 || rng.coin()).collect();
            let first = rng.below(ids.len() as u64) as usize;
            ids.rotate_left(first);
            peers.member.seeds = ids.iter().map(|id| HostPort { host: format!("n{id}"), port: 7401 }).collect();
        }
    }

    /// Restarts the standalone node as the founder of a cluster.
    pub(super) fn found_cluster(&mut self) {
        self.trace_node(0, "FOUNDS", "");
        self.machines[0].duty = Duty::Member;
        if self.trigger_rng.coin() { self.stop(0) } else { self.crash(0, false, MS) }
    }

    pub(super) fn join(&mut self, node: usize) {
        self.trace_node(node, "JOINS", "");
        self.machines[node].duty = Duty::Member;
        self.queue.push(self.now, SimEvent::StartProcess { node });
    }

    /// Wipes a machine whose node is no longer in the cluster, so that its id can be used again.
    pub(in crate::cluster) fn recycle(&mut self, node: usize) {
        self.trace_node(node, "SPARE", "");
        self.views.last.forget(NodeId(node as u32 + 1));
        let machine = &mut self.machines[node];
        machine.take_empty_disk(&mut self.trigger_rng);
        (machine.duty, machine.is_damaged) = (Duty::Spare, false);
        machine.replacer.take().into_iter().for_each(|client| self.retire(client));
    }

    pub(super) fn lose(&mut self, node: usize) {
        self.crash(node, true, MS);
        self.trace_node(node, "LOST", "");
        self.machines[node].duty = Duty::Lost;
    }

    /// A node reports that it was removed.
    pub(in crate::cluster) fn node_is_removed(&mut self, node: usize, reason: &str) {
        let id = NodeId(node as u32 + 1);
        if !self.catalog.is_removed(id, &self.machines[node].disk_id().0) && self.catalog.epoch == 0 {
            return self.report(the_cluster_converges::NAME, format!("node {id} was not removed, but says: {reason}"));
        }
        if self.machines[node].duty == Duty::Member {
            self.faults.count("removed nodes");
            self.machines[node].duty = Duty::Leaving;
            self.stop(node);
        }
    }

    /// A node refuses to start. That is expected of an empty disk while some member still knows the id's former one.
    pub(in crate::cluster) fn node_is_rejected(&mut self, node: usize, reason: String) {
        let machine = &self.machines[node];
        if self.plan.elastic.is_none() || machine.wipes == 0 || (machine.was_ready && self.catalog.epoch == 0) {
            return self.report("healthy_nodes_log_no_errors", reason);
        }
        self.trace_node(node, "REJECTED", &format!(": {reason}"));
        let process = self.machines[node].process;
        self.queue.push(self.now + SECOND / 2, SimEvent::OperatorKills { node, process });
    }
}
