//! Node and network faults of the chaos stage.

use lockgate_wire::{NodeId, PartitionId};

use super::elastic::Duty;
use super::network::LinkNo;
use super::stages::Stage;
use super::{Cluster, ShardRef, SimEvent};
use crate::history::{ClientNo, Observation};
use crate::oracle::replacer;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::rot;
use crate::time::{MS, SECOND, Time, US};

/// The longest stall of a node or shard.
const FREEZE_MAX: Time = 3_000 * MS;
/// The delay from a voter's crash to the candidate's isolation. The candidate has received the vote by then, but no
/// other node has heard from it as leader.
const ISOLATE_AFTER: Time = 20 * MS;
/// The maximum number of syncs that succeed before the injected failure.
const SYNCS_MAX: u64 = 30;
/// The longest time until the operator kills a process whose disk has failed.
const OPERATOR_DELAY: Time = 5 * SECOND;
/// The maximum free space of a full disk, in bytes.
const LEFT_MAX: u64 = 4 << 20;
/// The longest time for which a disk is full.
const FULL_MAX: Time = 15 * SECOND;

impl Cluster {
    /// Counts an opportunity for a fault from this source. Returns whether to inject it.
    pub(super) fn should_inject(&mut self, source: Source) -> bool {
        self.reduction.should_inject(source, &mut self.opportunities)
    }

    pub(super) fn schedule_node_fault(&mut self) {
        if let Some(every) = self.plan.faults.node_every {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, SimEvent::NodeFault);
        }
    }

    pub(super) fn schedule_network_fault(&mut self) {
        if let Some(every) = self.plan.faults.network_every {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, SimEvent::NetworkFault);
        }
    }

    pub(super) fn node_fault(&mut self) {
        if self.stage != Stage::Chaos {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.should_inject(Source::Node) {
            self.inject_node_fault(&mut rng);
        }
        self.schedule_node_fault();
    }

    fn inject_node_fault(&mut self, rng: &mut Rng) {
        let node = rng.below(self.machines.len() as u64) as usize;
        let down = rng.magnitude(MS..=self.plan.faults.down_max);
        if rng.per_mille(self.plan.faults.freeze_per_mille) {
            let until = self.now + rng.magnitude(10 * MS..=FREEZE_MAX);
            let only = rng.coin().then(|| rng.below(2) as usize);
            self.faults.count("stalls");
            self.trace_node(node, "STANDS STILL", &format!(" until {:.6} s, shard {only:?}", until as f64 / 1e9));
            for (shard, slot) in self.machines[node].shards.iter_mut().enumerate() {
                if only.is_none_or(|only| only == shard) {
                    slot.busy_until = until;
                }
            }
        } else if rng.per_mille(self.plan.faults.stop_per_mille) {
            self.faults.count("graceful shutdowns");
            self.stop(node);
        } else if rng.per_mille(self.plan.faults.sync_error_per_mille) {
            self.fail_sync(node, rng);
        } else if rng.per_mille(self.plan.faults.full_disk_per_mille) {
            self.fill_disk(node, rng);
        } else {
            self.crash(node, rng.per_mille(self.plan.faults.power_per_mille), down);
        }
    }

    /// One sync fails and the next succeeds. Pages that the failed sync left in the cache are lost on power loss.
    fn fail_sync(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("sync errors");
        self.trace_node(node, "SYNC FAILS", "");
        let machine = &mut self.machines[node];
        machine.disk.fail_sync_after(rng.magnitude(0..=SYNCS_MAX));
        (machine.disk_failed, machine.disk_ever_failed) = (true, true);
        self.schedule_operator_kill(node);
    }

    /// Schedules the operator to kill a process whose disk has failed.
    pub(super) fn schedule_operator_kill(&mut self, node: usize) {
        self.machines[node].needs_operator = true;
        let at = self.now + self.trigger_rng.within(100 * MS..=OPERATOR_DELAY);
        let process = self.machines[node].process;
        self.queue.push(at, SimEvent::OperatorKills { node, process });
    }

    pub(super) fn operator_kills(&mut self, node: usize, process: u32) {
        if self.machines[node].process == process {
            let (with_power, down) = (self.trigger_rng.coin(), self.trigger_rng.magnitude(MS..=SECOND));
            self.crash(node, with_power, down);
        }
    }

    fn fill_disk(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("full disks");
        let left = if rng.coin() { 0 } else { rng.magnitude(1..=LEFT_MAX) };
        let until = self.now + rng.magnitude(200 * MS..=FULL_MAX);
        self.trace_node(node, "DISK FULL", &format!(" but for {left} bytes until {:.6} s", until as f64 / 1e9));
        self.machines[node].disk.fill(left);
        self.machines[node].disk_failed = true;
        self.queue.push(until, SimEvent::DiskFreed { node });
    }

    /// The node restarts with an empty disk. The operator requests its replacement before or after the restart.
    pub(super) fn disk_is_lost(&mut self, node: usize) {
        if self.stage != Stage::Chaos {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if !self.should_inject(Source::Site) || self.machines[node].duty != Duty::Member {
            return;
        }
        self.crash(node, true, rng.magnitude(MS..=self.plan.faults.down_max));
        self.faults.count("lost disks");
        self.trace_node(node, "DISK LOST", "");
        self.machines[node].take_empty_disk(&mut rng);
        let (number, id) = (self.clients.len(), NodeId(node as u32 + 1));
        self.record(Observation::DiskDamaged { node: id });
        let requested_at = self.now + rng.magnitude(MS..=OPERATOR_DELAY);
        self.machines[node].replacer = Some(number);
        self.add_client(replacer(number as ClientNo, id, rng, requested_at));
    }

    pub(super) fn network_fault(&mut self) {
        if self.stage != Stage::Chaos {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.should_inject(Source::Link) {
            self.inject_network_fault(&mut rng);
        }
        self.schedule_network_fault();
    }

    fn inject_network_fault(&mut self, rng: &mut Rng) {
        let nodes = self.machines.len();
        let mut until = self.now + rng.magnitude(50 * MS..=self.plan.faults.cut_max);
        let one = rng.below(nodes as u64) as usize;
        let other = (one + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let (name, paths): (_, Vec<_>) = match rng.below(7) {
            0 => ("cuts", vec![(one, other), (other, one)]),
            1 => ("cuts one way", vec![(one, other)]),
            2 => ("isolations", self.paths_of(one)),
            6 if nodes > 2 => {
                self.attack_lease(one, other, rng);
                until = until.max(self.now + 2_000 * MS);
                let third = (0..nodes).find(|node| ![one, other].contains(node)).unwrap_or(one);
                ("lease attacks", vec![(one, third), (third, one)])
            }
            3 => ("isolations one way", (0..nodes).filter(|n| *n != one).map(|n| (one, n)).collect()),
            _ => {
                let links: Vec<LinkNo> = self.links.keys().copied().collect();
                if !links.is_empty() {
                    let link = *rng.pick(&links);
                    self.faults.count("broken connections");
                    self.break_link(link, rng);
                }
                ("", Vec::new())
            }
        };
        if !paths.is_empty() {
            self.faults.count(name);
            let ends = until as f64 / 1e9;
            self.trace_node(one, "CUT", &format!(": {name}, blocking {paths:?} (from 0) until {ends:.6} s"));
            paths.into_iter().for_each(|(from, to)| self.cut(from, to, until));
        }
    }

    /// Decides whether to inject a targeted fault, with probability `per_mille` / 1000.
    pub(super) fn should_target(&mut self, per_mille: u64) -> bool {
        self.stage == Stage::Chaos && self.trigger_rng.per_mille(per_mille) && self.should_inject(Source::Targeted)
    }

    /// Attacks an election: the voter crashes and restarts before the result is known, and other candidates then
    /// request its vote too.
    pub(super) fn schedule_voter_crash(&mut self, voter: ShardRef, candidate: usize) {
        if !self.should_target(self.plan.faults.voter_crash_per_mille) {
            return;
        }
        let dies_at = self.now + self.trigger_rng.magnitude(US..=300 * MS);
        let isolated_from = dies_at + ISOLATE_AFTER;
        let until = isolated_from + self.trigger_rng.magnitude(50 * MS..=2_000 * MS);
        self.queue.push(dies_at, SimEvent::VoterCrash { shard_ref: voter });
        self.queue.push(isolated_from, SimEvent::Isolation { node: candidate, until });
    }

    /// Isolates a leader that has started a leadership transfer, so that it misses the result.
    pub(super) fn isolate_transferring_leader(&mut self, leader: usize) {
        if self.should_target(self.plan.faults.voter_crash_per_mille) {
            self.faults.count("isolated transferring leaders");
            let from = self.now + self.trigger_rng.magnitude(US..=20 * MS);
            self.queue.push(from, SimEvent::Isolation { node: leader, until: from + 1_000 * MS });
        }
    }

    /// Tests the leader lease. One node is cut off from the leader and campaigns, while the voter that the leader
    /// depends on crashes and restarts immediately. That voter must still honour its lease promise.
    fn attack_lease(&mut self, leader: usize, voter: usize, rng: &mut Rng) {
        let dies_at = self.now + rng.within(400 * MS..=1_100 * MS);
        let shard_ref = ShardRef { node: voter, process: self.machines[voter].process, shard: 0 };
        self.queue.push(dies_at, SimEvent::VoterCrash { shard_ref });
        self.queue.push(dies_at, SimEvent::Isolation { node: leader, until: dies_at + 1_000 * MS });
    }

    pub(super) fn crash_voter(&mut self, voter: ShardRef) {
        if self.stage == Stage::Chaos && self.machines[voter.node].process == voter.process {
            self.faults.count("voter crashes");
            let (with_power, down) = (self.trigger_rng.coin(), self.trigger_rng.magnitude(MS..=50 * MS));
            self.crash(voter.node, with_power, down);
        }
    }

    /// A snapshot transfer between these nodes is in flight. Either of them may crash during it.
    pub(super) fn schedule_transfer_crash(&mut self, nodes: [usize; 2]) {
        if self.should_target(self.plan.faults.transfer_crash_per_mille) {
            let node = *self.trigger_rng.pick(&nodes);
            let (at, process) = (self.now + self.trigger_rng.magnitude(US..=300 * MS), self.machines[node].process);
            self.queue.push(at, SimEvent::TransferCrash { node, process });
        }
    }

    pub(super) fn crash_during_transfer(&mut self, node: usize, process: u32) {
        let machine = &self.machines[node];
        if self.stage == Stage::Chaos && machine.process == process && !machine.is_down() {
            self.faults.count("crashes during transfers");
            let (with_power, down) = (self.trigger_rng.coin(), self.trigger_rng.magnitude(MS..=50 * MS));
            self.crash(node, with_power, down);
        }
    }

    pub(super) fn schedule_bit_flip(&mut self) {
        if let (Some(node), Some(every)) = (self.plan.faults.rots, self.plan.faults.rot_every) {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, SimEvent::BitFlip { node });
        }
    }

    pub(super) fn on_bit_flip(&mut self, node: usize) {
        if self.stage != Stage::Chaos {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.should_inject(Source::Rot) {
            self.flip_bit(node, &mut rng);
        }
        self.schedule_bit_flip();
    }

    /// Corrupts a sealed segment of a running node, which a scrub or a reader must detect. Skips topics that delete
    /// records, because damage below the log start need not be reported.
    fn flip_bit(&mut self, node: usize, rng: &mut Rng) {
        let machine = &self.machines[node];
        let is_kept =
            |partition: &PartitionId| self.board.topic(partition.topic).is_some_and(|topic| !topic.facts.trims);
        let partitions: Vec<_> = self.board.partitions().into_iter().filter(is_kept).collect();
        if machine.runs() && !machine.disk_failed && !partitions.is_empty() {
            let directory = format!("partitions/{}", rng.pick(&partitions));
            if let Ok(Some(path)) = rot::flip_bit(&machine.disk, &directory, rng) {
                self.machines[node].is_damaged = true;
                self.record(Observation::DiskDamaged { node: NodeId(node as u32 + 1) });
                self.faults.count("bit flips");
                self.trace_node(node, "ROT", &format!(": a bit of {path}"));
            }
        }
    }

    pub(super) fn isolate(&mut self, node: usize, until: Time) {
        if self.stage == Stage::Chaos {
            self.trace_node(node, "ALONE", &format!(" until {:.6} s", until as f64 / 1e9));
            self.paths_of(node).into_iter().for_each(|(from, to)| self.cut(from, to, until));
        }
    }

    /// The paths between a node and all others, in both directions.
    pub(super) fn paths_of(&self, node: usize) -> Vec<(usize, usize)> {
        let others = (0..self.machines.len()).filter(|other| *other != node);
        others.flat_map(|other| [(node, other), (other, node)]).collect()
    }

    /// Ends all faults. The nodes still have to detect their consequences.
    pub(super) fn end_faults(&mut self) {
        self.cuts.clear();
        for node in 0..self.machines.len() {
            for slot in &mut self.machines[node].shards {
                slot.busy_until = slot.busy_until.min(self.now);
            }
            self.machines[node].disk.free_space();
            self.set_clock(node, 0);
            if self.machines[node].needs_operator {
                self.operator_kills(node, self.machines[node].process);
            }
            self.queue.push(self.now, SimEvent::StartProcess { node });
        }
    }
}
