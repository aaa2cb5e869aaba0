//! Elastic clusters with uneven disks, regions and labels, whose operator sets constraints and moves replicas.

use lockgate_engine::Input;
use lockgate_engine::node::NodeProfile;
use lockgate_wire::proto::AssignAction::{Cancel, Elect, Release, Set};
use lockgate_wire::{NodeId, proto};

use crate::cluster::stages::Stage;
use crate::cluster::{Cluster, ShardRef, SimEvent};
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::SECOND;

/// Selects the random stream.
const STREAM: u64 = 0x756e_6576_656e;
/// The smallest disk is this many times the most that any node has stored, so that required moves always fit.
const CAPACITY_FACTOR: u64 = 16;
const STORED_BYTES_MIN: u64 = 64 << 10;
const CONSTRAINTS: [(&str, &str); 6] = [
    ("require", "tier=hot"),
    ("require", "tier=hot,region=eu|us"),
    ("require", ""),
    ("prefer_leader", "region=eu"),
    ("prefer_leader", "region=us"),
    ("prefer_leader", ""),
];

#[derive(Clone, Debug)]
pub(super) struct Uneven {
    /// By machine.
    volumes: Vec<Volume>,
    stored_bytes_max: u64,
    rng: Rng,
}

#[derive(Clone, Copy, Debug)]
struct Volume {
    /// In multiples of the smallest.
    size: u64,
    /// What other programs' files take.
    foreign_percent: u64,
}

impl Uneven {
    pub(super) fn draw(seed: u64) -> Option<Self> {
        let mut rng = Rng::new(seed ^ STREAM);
        rng.coin().then_some(Self { volumes: Vec::new(), stored_bytes_max: STORED_BYTES_MIN, rng })
    }

    /// Only limited nodes are ever excluded, since the operator keeps just enough of the others.
    pub(super) fn add_node(&mut self, profile: &mut NodeProfile, is_limited: bool) {
        let rng = &mut self.rng;
        profile.region = (*rng.pick(&["eu", "us"])).into();
        profile.labels.insert("tier".into(), if is_limited { "cold" } else { "hot" }.into());
        self.volumes.push(Volume { size: *rng.pick(&[1, 1, 4]), foreign_percent: *rng.pick(&[0, 0, 40, 73, 79]) });
    }
}

impl Cluster {
    pub(in crate::cluster) fn is_uneven(&self) -> bool {
        self.plan.elastic.as_ref().is_some_and(|elastic| elastic.uneven.is_some())
    }

    pub(in crate::cluster) fn schedule_placement(&mut self) {
        let Some(uneven) = self.plan.elastic.as_mut().and_then(|elastic| elastic.uneven.as_mut()) else { return };
        self.faults.count("uneven clusters");
        self.queue.push(self.now, SimEvent::MeasureDisks);
        for _ in 0..self.plan.chaos / (2 * SECOND) {
            self.queue.push(
                self.now + uneven.rng.below(self.plan.chaos),
                SimEvent::OperatorPlaces { rng: uneven.rng.fork() },
            );
        }
    }

    pub(in crate::cluster) fn measure_disks(&mut self) {
        for node in 0..self.machines.len() {
            let Some(uneven) = self.plan.elastic.as_mut().and_then(|elastic| elastic.uneven.as_mut()) else { return };
            let (machine, Volume { size, foreign_percent }) = (&self.machines[node], uneven.volumes[node]);
            let (stored, process) = (machine.disk.bytes_below("partitions"), machine.process);
            uneven.stored_bytes_max = uneven.stored_bytes_max.max(stored);
            let capacity_bytes = uneven.stored_bytes_max * CAPACITY_FACTOR * size;
            let free_bytes =
                if machine.disk.is_filled() { 0 } else { capacity_bytes * (100 - foreign_percent) / 100 - stored };
            for shard in 0..machine.shards.len() {
                self.deliver(
                    ShardRef { node, process, shard },
                    Input::DiskSpace { capacity_bytes, free_bytes, reserve: Default::default() },
                );
            }
        }
        if self.stage < Stage::Stopping {
            self.queue.push(self.now + SECOND, SimEvent::MeasureDisks);
        }
    }

    pub(in crate::cluster) fn operator_places(&mut self, rng: &mut Rng) {
        if self.stage != Stage::Chaos || !self.should_inject(Source::Operator) {
            return;
        }
        let name = &rng.pick(&self.board.topics).name;
        let Some(topic) = self.catalog.topics().find(|topic| topic.name.ends_with(name.as_str())).cloned() else {
            return;
        };
        let (name, assignment) = (topic.name.clone(), rng.pick(&topic.partitions));
        let others: Vec<NodeId> =
            self.catalog.nodes.keys().copied().filter(|node| assignment.replica_on(*node).is_none()).collect();
        if rng.per_mille(350) {
            let mut nodes: Vec<u32> = self.catalog.nodes.keys().map(|node| node.0).collect();
            nodes.sort_by_cached_key(|_| rng.below(1 << 32));
            nodes.truncate(topic.replication_factor as usize);
            let action = *rng.pick(&[Set, Set, Set, Set, Cancel, Release, Elect]);
            let partitions = vec![proto::ReplicaNodes { partition: assignment.partition.partition, nodes }];
            self.faults.count("assignments");
            self.request(proto::AssignReplicas { topic: name, action: action.into(), partitions });
        } else if others.is_empty() || rng.coin() {
            let (setting, value) = *rng.pick(&CONSTRAINTS);
            self.faults.count("constraint changes");
            self.request(proto::AlterTopic { name, set: [(setting.into(), value.into())].into(), if_version: None });
        } else {
            let (from_node, to_node) = (rng.pick(&assignment.replicas).node.0, rng.pick(&others).0);
            self.request(proto::MoveReplica {
                topic: name,
                partition: assignment.partition.partition,
                from_node,
                to_node,
            });
        }
    }
}
