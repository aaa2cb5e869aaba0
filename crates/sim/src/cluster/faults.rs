//! What strikes nodes and the network between them, while it may.

use lockgate_wire::{NodeId, PartitionId};

use super::elastic::Duty;
use super::finale::Stage;
use super::network::LinkNo;
use super::{Cluster, Happening, Place};
use crate::history::{ClientNo, What};
use crate::oracle::replacer;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::rot;
use crate::time::{MS, SECOND, Time, US};

/// Longest time for which a node or a shard stands still.
const FREEZE_MAX: Time = 3_000 * MS;
/// How much later than its voter's death a candidate is alone: it has heard of the vote, and nobody has heard of the candidate.
const ALONE_AFTER: Time = 20 * MS;
/// Syncs that succeed before the one that fails, at most.
const SYNCS_MAX: u64 = 30;
/// How soon after a disk failed somebody ends the process that it failed.
const OPERATOR_DELAY: Time = 5 * SECOND;
/// Bytes that a full disk has left at most.
const LEFT_MAX: u64 = 4 << 20;
/// How long a disk is full at most.
const FULL_MAX: Time = 15 * SECOND;

impl Cluster {
    /// The next occasion for a fault of this kind. True: it is to strike.
    pub(super) fn strikes(&mut self, source: Source) -> bool {
        self.reduction.strikes(source, &mut self.struck)
    }

    pub(super) fn plan_node_fault(&mut self) {
        if let Some(every) = self.plan.faults.node_every {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, Happening::NodeFault);
        }
    }

    pub(super) fn plan_network_fault(&mut self) {
        if let Some(every) = self.plan.faults.network_every {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, Happening::NetworkFault);
        }
    }

    pub(super) fn node_fault(&mut self) {
        if self.stage != Stage::Stirring {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.strikes(Source::Node) {
            self.strike_node(&mut rng);
        }
        self.plan_node_fault();
    }

    fn strike_node(&mut self, rng: &mut Rng) {
        let node = rng.below(self.machines.len() as u64) as usize;
        let down = rng.magnitude(MS..=self.plan.faults.down_max);
        if rng.per_mille(self.plan.faults.freeze_per_mille) {
            let until = self.now + rng.magnitude(10 * MS..=FREEZE_MAX);
            let only = rng.coin().then(|| rng.below(2) as usize);
            self.faults.count("standstills");
            self.tell(node, "STANDS STILL", &format!(" until {:.6} s, shard {only:?}", until as f64 / 1e9));
            for (shard, slot) in self.machines[node].shards.iter_mut().enumerate() {
                if only.is_none_or(|only| only == shard) {
                    slot.busy_until = until;
                }
            }
        } else if rng.per_mille(self.plan.faults.stop_per_mille) {
            self.faults.count("orderly stops");
            self.stop(node);
        } else if rng.per_mille(self.plan.faults.sync_error_per_mille) {
            self.fail_sync(node, rng);
        } else if rng.per_mille(self.plan.faults.full_disk_per_mille) {
            self.fill_disk(node, rng);
        } else {
            self.crash(node, rng.per_mille(self.plan.faults.power_per_mille), down);
        }
    }

    /// A sync fails once, and the next one succeeds. What the failed one left in memory is gone with the power.
    fn fail_sync(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("sync errors");
        self.tell(node, "SYNC FAILS", "");
        let machine = &mut self.machines[node];
        machine.disk.fail_sync_after(rng.magnitude(0..=SYNCS_MAX));
        (machine.disk_failed, machine.disk_ever_failed) = (true, true);
        self.call_operator(node);
    }

    /// Somebody will see that a node's disk failed, and end the process.
    pub(super) fn call_operator(&mut self, node: usize) {
        self.machines[node].needs_operator = true;
        let at = self.now + self.occasion_rng.within(100 * MS..=OPERATOR_DELAY);
        let process = self.machines[node].process;
        self.queue.push(at, Happening::OperatorCalls { node, process });
    }

    pub(super) fn operator_calls(&mut self, node: usize, process: u32) {
        if self.machines[node].process == process {
            let (with_power, down) = (self.occasion_rng.coin(), self.occasion_rng.magnitude(MS..=SECOND));
            self.crash(node, with_power, down);
        }
    }

    fn fill_disk(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("full disks");
        let left = if rng.coin() { 0 } else { rng.magnitude(1..=LEFT_MAX) };
        let until = self.now + rng.magnitude(200 * MS..=FULL_MAX);
        self.tell(node, "DISK FULL", &format!(" but for {left} bytes until {:.6} s", until as f64 / 1e9));
        self.machines[node].disk.fill(left);
        self.machines[node].disk_failed = true;
        self.queue.push(until, Happening::DiskHasRoom { node });
    }

    /// The node comes back with an empty disk, and somebody says so, before or after that.
    pub(super) fn disk_is_lost(&mut self, node: usize) {
        if self.stage != Stage::Stirring {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if !self.strikes(Source::Site) || self.machines[node].duty != Duty::Member {
            return;
        }
        self.crash(node, true, rng.magnitude(MS..=self.plan.faults.down_max));
        self.faults.count("lost disks");
        self.tell(node, "DISK LOST", "");
        self.machines[node].take_empty_disk(&mut rng);
        let (number, id) = (self.clients.len(), NodeId(node as u32 + 1));
        self.saw(What::DiskHurt { node: id });
        let said_at = self.now + rng.magnitude(MS..=OPERATOR_DELAY);
        self.machines[node].replacer = Some(number);
        self.add_client(replacer(number as ClientNo, id, rng, said_at));
    }

    pub(super) fn network_fault(&mut self) {
        if self.stage != Stage::Stirring {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.strikes(Source::Link) {
            self.strike_network(&mut rng);
        }
        self.plan_network_fault();
    }

    fn strike_network(&mut self, rng: &mut Rng) {
        let nodes = self.machines.len();
        let mut until = self.now + rng.magnitude(50 * MS..=self.plan.faults.cut_max);
        let one = rng.below(nodes as u64) as usize;
        let other = (one + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let (what, ways): (_, Vec<_>) = match rng.below(7) {
            0 => ("cuts", vec![(one, other), (other, one)]),
            1 => ("cuts one way", vec![(one, other)]),
            2 => ("isolations", self.ways_of(one)),
            6 if nodes > 2 => {
                self.tempt(one, other, rng);
                until = until.max(self.now + 2_000 * MS);
                let third = (0..nodes).find(|node| ![one, other].contains(node)).unwrap_or(one);
                ("temptations", vec![(one, third), (third, one)])
            }
            3 => ("isolations one way", (0..nodes).filter(|n| *n != one).map(|n| (one, n)).collect()),
            _ => {
                let links: Vec<LinkNo> = self.links.keys().copied().collect();
                if !links.is_empty() {
                    let link = *rng.pick(&links);
                    self.faults.count("hurt connections");
                    self.hurt_link(link, rng);
                }
                ("", Vec::new())
            }
        };
        if !ways.is_empty() {
            self.faults.count(what);
            let ends = until as f64 / 1e9;
            self.tell(one, "CUT", &format!(": {what}, nobody gets over {ways:?} (from 0) until {ends:.6} s"));
            ways.into_iter().for_each(|(from, to)| self.cut(from, to, until));
        }
    }

    /// The run gives the occasion for a fault, which strikes so many times in a thousand.
    fn is_ambush(&mut self, per_mille: u64) -> bool {
        self.stage == Stage::Stirring && self.occasion_rng.per_mille(per_mille) && self.strikes(Source::Ambush)
    }

    /// In an election most can go wrong: a voter dies and is back before anybody has heard who was elected, and others ask it too.
    pub(super) fn plan_ambush(&mut self, voter: Place, candidate: usize) {
        if !self.is_ambush(self.plan.faults.ambush_per_mille) {
            return;
        }
        let dies_at = self.now + self.occasion_rng.magnitude(US..=300 * MS);
        let alone_from = dies_at + ALONE_AFTER;
        let until = alone_from + self.occasion_rng.magnitude(50 * MS..=2_000 * MS);
        self.queue.push(dies_at, Happening::VoterDies { place: voter });
        self.queue.push(alone_from, Happening::Isolation { node: candidate, until });
    }

    /// A leader that has asked another one to take over does not hear that it did.
    pub(super) fn plan_desertion(&mut self, leader: usize) {
        if self.is_ambush(self.plan.faults.ambush_per_mille) {
            self.faults.count("desertions");
            let from = self.now + self.occasion_rng.magnitude(US..=20 * MS);
            self.queue.push(from, Happening::Isolation { node: leader, until: from + 1_000 * MS });
        }
    }

    /// One node does not hear the leader and asks for votes. The voter on which the leader relies dies and is back at once: it has to keep
    /// its promise.
    fn tempt(&mut self, leader: usize, voter: usize, rng: &mut Rng) {
        let dies_at = self.now + rng.within(400 * MS..=1_100 * MS);
        let place = Place { node: voter, process: self.machines[voter].process, shard: 0 };
        self.queue.push(dies_at, Happening::VoterDies { place });
        self.queue.push(dies_at, Happening::Isolation { node: leader, until: dies_at + 1_000 * MS });
    }

    pub(super) fn voter_dies(&mut self, voter: Place) {
        if self.stage == Stage::Stirring && self.machines[voter.node].process == voter.process {
            self.faults.count("ambushes");
            let (with_power, down) = (self.occasion_rng.coin(), self.occasion_rng.magnitude(MS..=50 * MS));
            self.crash(voter.node, with_power, down);
        }
    }

    /// Something is on its way from one of these nodes to the other, which takes it in anew: either may die in the middle.
    pub(super) fn plan_broken_copy(&mut self, nodes: [usize; 2]) {
        if self.is_ambush(self.plan.faults.copy_per_mille) {
            let node = *self.occasion_rng.pick(&nodes);
            let (at, process) = (self.now + self.occasion_rng.magnitude(US..=300 * MS), self.machines[node].process);
            self.queue.push(at, Happening::CopyBreaks { node, process });
        }
    }

    pub(super) fn copy_breaks(&mut self, node: usize, process: u32) {
        let machine = &self.machines[node];
        if self.stage == Stage::Stirring && machine.process == process && !machine.is_down() {
            self.faults.count("broken copies");
            let (with_power, down) = (self.occasion_rng.coin(), self.occasion_rng.magnitude(MS..=50 * MS));
            self.crash(node, with_power, down);
        }
    }

    pub(super) fn plan_rot(&mut self) {
        if let (Some(node), Some(every)) = (self.plan.faults.rots, self.plan.faults.rot_every) {
            let at = self.now + self.fault_rng.below(2 * every);
            self.queue.push(at, Happening::BitTurns { node });
        }
    }

    pub(super) fn bit_turns(&mut self, node: usize) {
        if self.stage != Stage::Stirring {
            return;
        }
        let mut rng = self.fault_rng.fork();
        if self.strikes(Source::Rot) {
            self.turn_bit(node, &mut rng);
        }
        self.plan_rot();
    }

    /// A sealed segment is hurt while its node runs: a scrub or a reader has to find that. Not where records are deleted: of damage below
    /// a log's start nobody needs to know.
    fn turn_bit(&mut self, node: usize, rng: &mut Rng) {
        let machine = &self.machines[node];
        let is_kept =
            |partition: &PartitionId| self.board.topic(partition.topic).is_some_and(|topic| !topic.facts.trims);
        let partitions: Vec<_> = self.board.partitions().into_iter().filter(is_kept).collect();
        if machine.runs() && !machine.disk_failed && !partitions.is_empty() {
            let directory = format!("partitions/{}", rng.pick(&partitions));
            if let Ok(Some(path)) = rot::turn_bit(&machine.disk, &directory, rng) {
                self.machines[node].is_hurt = true;
                self.saw(What::DiskHurt { node: NodeId(node as u32 + 1) });
                self.faults.count("turned bits");
                self.tell(node, "ROT", &format!(": a bit of {path}"));
            }
        }
    }

    pub(super) fn isolate(&mut self, node: usize, until: Time) {
        if self.stage == Stage::Stirring {
            self.tell(node, "ALONE", &format!(" until {:.6} s", until as f64 / 1e9));
            self.ways_of(node).into_iter().for_each(|(from, to)| self.cut(from, to, until));
        }
    }

    /// The ways from a node to all others and back.
    fn ways_of(&self, node: usize) -> Vec<(usize, usize)> {
        let others = (0..self.machines.len()).filter(|other| *other != node);
        others.flat_map(|other| [(node, other), (other, node)]).collect()
    }

    /// Nothing is wrong any more, but for what has to be noticed.
    pub(super) fn end_faults(&mut self) {
        self.cuts.clear();
        for node in 0..self.machines.len() {
            for slot in &mut self.machines[node].shards {
                slot.busy_until = slot.busy_until.min(self.now);
            }
            self.machines[node].disk.make_room();
            self.set_clock(node, 0);
            if self.machines[node].needs_operator {
                self.operator_calls(node, self.machines[node].process);
            }
            self.queue.push(self.now, Happening::Begins { node });
        }
    }
}
