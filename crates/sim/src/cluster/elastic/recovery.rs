//! The loss of nodes, and disaster recovery. The load ends before the operator recovers anything. Afterwards the
//! history is checked again, without the data that the cluster reports as possibly lost.

use std::collections::BTreeMap;

use lockgate_wire::{Frame, NodeId, Op, PartitionId, TopicId, proto};

use super::{Duty, Scenario};
use crate::cluster::stages::Stage;
use crate::cluster::{Cluster, SimEvent};
use crate::history::Losses;
use crate::invariants::Checker;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// How long the operator gives the remaining nodes to restart and to elect leaders.
const ELECTION_WAIT: Time = 8 * SECOND;
/// The longest time for which a survivor is cut off before the others are lost, so that it lags.
const LAG_MAX: Time = 2 * SECOND;
/// The longest time between the catalog having a leader and the return of the lost nodes.
const RETURN_MAX: Time = 8 * SECOND;
/// Of a thousand recovery requests, how many are followed by a crash of the survivor.
const CRASH_PER_MILLE: u64 = 150;

/// The state of a disaster and of its recovery.
#[derive(Default)]
pub(in crate::cluster) struct Incident {
    /// Whether a majority may be gone, so that the run has a recovery stage.
    pub(in crate::cluster) is_declared: bool,
    /// The violation to report if there is nothing to recover, where a stall was the reason for the stage.
    pub(in crate::cluster) stall: Option<(&'static str, String)>,
    /// The lost machines that come back, and whether they keep their disks.
    returning: BTreeMap<usize, bool>,
    returns_at: Option<Time>,
    pub(in crate::cluster) losses: Losses,
}

impl Incident {
    pub(super) fn will_return(&self, node: usize) -> bool {
        self.returning.contains_key(&node)
    }
}

impl Cluster {
    /// Chooses one node to die, or two for a disaster.
    pub(in crate::cluster) fn nodes_are_lost(&mut self, rng: &mut Rng) {
        if self.stage != Stage::Chaos || !self.should_inject(Source::Operator) {
            return;
        }
        let mut members = self.machines_with(Duty::Member);
        members.retain(|node| self.known(*node).is_some());
        let mut victims = members.clone();
        victims.retain(|node| !self.plan.layout.is_indispensable(*node));
        victims.sort_by_cached_key(|node| (!self.catalog.is_voter(NodeId(*node as u32 + 1)) && rng.coin(), rng.draw()));
        if self.scenario() == Some(Scenario::Death) {
            self.faults.count("dead nodes");
            return victims.first().into_iter().for_each(|node| self.lose(*node));
        }
        victims.truncate(2);
        members.retain(|node| !victims.contains(node));
        let until = self.now + rng.below(LAG_MAX);
        self.isolate(*rng.pick(&members), until);
        self.queue.push(until, SimEvent::Disaster { victims, rng: rng.fork() });
    }

    pub(in crate::cluster) fn disaster(&mut self, victims: &[usize], rng: &mut Rng) {
        if self.stage != Stage::Chaos {
            return;
        }
        self.faults.count("disasters");
        self.incident.is_declared = true;
        let all_keep_disks = rng.per_mille(400);
        for node in victims.iter().copied() {
            if self.machines[node].duty == Duty::Member {
                self.lose(node);
                if all_keep_disks || rng.per_mille(700) {
                    self.incident.returning.insert(node, all_keep_disks || rng.per_mille(200));
                }
            }
        }
    }

    /// Whether a stall can be the known one: a second disk failed while the replicas of the first were being rebuilt.
    pub(in crate::cluster) fn may_have_lost_majority(&self) -> bool {
        let failed = self.machines.iter().filter(|machine| machine.is_damaged || machine.disk_ever_failed);
        !self.incident.is_declared && self.is_damaged() && failed.count() > 1
    }

    /// Takes the next step of the recovery. Returns whether it is complete.
    pub(in crate::cluster) fn recover(&mut self, elapsed: Time, responses: &[Frame]) -> bool {
        responses.iter().for_each(|response| self.act_on(response));
        if self.incident.returns_at.is_some_and(|at| at <= self.now) {
            for (node, keeps_disk) in std::mem::take(&mut self.incident.returning) {
                if !keeps_disk {
                    self.recycle(node);
                }
                self.join(node);
            }
        }
        if elapsed < ELECTION_WAIT || !self.operator_requests.is_empty() {
            return false;
        }
        if self.incident.returns_at.is_some() {
            self.reconcile();
        }
        if self.check_replicas().is_err() {
            self.request(proto::DescribeCluster {});
            return false;
        }
        let is_unreported = |partition: &PartitionId| self.incident.losses.is_unreported(*partition);
        let Some(partition) = self.board.partitions().into_iter().find(is_unreported) else { return true };
        let name = self.board.topic(partition.topic).map(|topic| topic.name.clone()).unwrap_or_default();
        self.request(proto::DescribeTopic { name });
        false
    }

    fn act_on(&mut self, response: &Frame) {
        match response.op() {
            Some(Op::DescribeCluster) => self.recover_stalled(response.message().expect("a description")),
            Some(Op::DescribeTopic) => {
                let topic: proto::DescribeTopicOk = response.message().expect("a description");
                for described in topic.partitions {
                    let partition = PartitionId { topic: TopicId(topic.topic_id), partition: described.partition };
                    if let Some(loss) = described.last_possible_loss {
                        self.incident.losses.reported(partition, loss.from_offset);
                    }
                }
            }
            _ => {}
        }
    }

    fn recover_stalled(&mut self, cluster: proto::DescribeClusterOk) {
        if cluster.catalog_leader == 0 {
            // Only the first recovery is necessary, and a second one elsewhere could split the cluster.
            if self.catalog.epoch == 0 && self.incident.returns_at.is_none() {
                // Like the CLI, it tries every node. The one with the newest copy may relay its descriptions.
                self.request(proto::RecoverCatalog { dry_run: false });
            }
            return;
        }
        if self.incident.returns_at.is_none() {
            self.incident.returns_at = Some(self.now + self.trigger_rng.below(RETURN_MAX));
        }
        for proto::StalledPartition { topic, partition, generation, survivors, .. } in cluster.stalled_partitions {
            let (node_id, give_up) = (survivors.first().map_or(0, |best| best.node_id), survivors.is_empty());
            self.request(proto::RecoverPartition { topic, partition, generation, node_id, give_up });
        }
    }

    /// A survivor may crash while it takes over.
    pub(in crate::cluster) fn schedule_survivor_crash(&mut self, node: NodeId) {
        let node = node.0 as usize - 1;
        if self.trigger_rng.per_mille(CRASH_PER_MILLE) {
            let (at, process) = (self.now + self.trigger_rng.magnitude(1..=200 * MS), self.machines[node].process);
            self.queue.push(at, SimEvent::OperatorKills { node, process });
        }
    }

    /// Checks the history again without the reported losses, and continues with that checker.
    pub(in crate::cluster) fn accept_losses(&mut self) {
        let losses = &self.incident.losses;
        if let Some((invariant, text)) = self.incident.stall.take().filter(|_| losses.is_empty()) {
            return self.report(invariant, text);
        }
        self.checker = Checker::default();
        for event in self.history.iter().flat_map(|event| losses.surviving(event)) {
            self.checker.observe(&event);
        }
        self.board.reset_after_recovery();
    }
}
