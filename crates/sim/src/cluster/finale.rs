//! The stages of a run: the topics are made, oracles work while faults strike, everything heals within a bound, everything is
//! read back, all nodes stop in order, and what they have on their disks is compared. Some clusters are restarted node by node before
//! that, and everything is read back once more.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_engine::{METADATA_DIRECTORY, catalog_view};
use lockgate_storage::checkpoint;
use lockgate_storage::disk::{Disk, DiskResult};
use lockgate_storage::segment::inspect;
use lockgate_wire::{NodeId, PartitionId};

use super::elastic::Duty;
use super::machine::Machine;
use super::outputs::viewed;
use super::{Cluster, Happening};
use crate::disk::SimDisk;
use crate::history::{ClientNo, StoredBatch, What};
use crate::invariants::{Verdict, bounds_hold, every_replica_is_back, the_cluster_converges};
use crate::oracle::{
    CACHE_WORKLOAD, GROUPS_WORKLOAD, audit_of, cache_oracles, changed_in, crew, group_oracles, user, witness,
};
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::{Who, fingerprint};

/// How long a cluster may take from its first start to having its topics: whoever makes them may rest for seconds between two, and after a
/// refusal.
const FOUNDING_BOUND: Time = 60 * SECOND;
/// How long the operator may take to recover a cluster and to restore its replicas.
const RECOVERY_BOUND: Time = 120 * SECOND;
/// How long it may take once no fault strikes until every partition takes a publish.
const SERVING_BOUND: Time = 20 * SECOND;
/// How long it may take until everybody has all answers: a client may wait for one on a dead connection.
const SETTLING_BOUND: Time = 90 * SECOND;
/// A publish is taken for the last one when no other has come for so long.
const LAST_PUBLISH: Time = SECOND;
/// How long reading everything back may take.
const AUDIT_BOUND: Time = 20 * SECOND;
/// How long followers have to get what is left.
const REST: Time = 3 * SECOND;
/// How long damage may take to be found, and what was lost to be taken in anew.
const MENDING: Time = 15 * SECOND;
/// How long it may take until no shard holds anything for clients any more: some of their connections died in silence.
const DRAINING_BOUND: Time = 90 * SECOND;
/// How long it may take until all nodes have been restarted in turn: of five, each may take its time to stop.
const ROLLING_BOUND: Time = 120 * SECOND;
/// Nodes are restarted no faster than this.
const ROLL_EVERY: Time = 2 * SECOND;
/// Users who write and read meanwhile.
const USERS: usize = 2;
/// How long all nodes may take to stop.
const STOPPING_BOUND: Time = 40 * SECOND;
/// How much longer it may take where a node has to be back first, or where there was a rush.
const MORE: Time = 40 * SECOND;
/// How often it is looked whether a stage is over.
const LOOK_EVERY: Time = SECOND / 4;

/// Selects the random stream of the group workload. The value leaves the workload out of the regression seeds that predate it.
const GROUPS_STREAM: u64 = 0x6772_6f75_064c_9600;

/// What a frame begins with: its checksum and how it was written. That may differ from node to node.
const VARIES_BYTES: usize = 8;

/// Where a run stands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The topics are made; no fault strikes.
    Founding,
    /// Oracles work, faults strike.
    Stirring,
    /// No faults and no load: the operator recovers what has lost its majority.
    Recovering,
    /// No faults: every partition has to take a publish.
    Healing,
    /// What was begun ends.
    Settling,
    /// Everything is read back.
    Auditing,
    /// Nobody wants anything.
    Resting,
    /// All nodes are restarted in order, one after the other, under users. Then it goes on with settling.
    Rolling,
    /// All nodes stop in order.
    Stopping,
    /// Done.
    Over,
}

impl Stage {
    /// `rolls`: the nodes are yet to be restarted one after the other.
    fn next(self, rolls: bool) -> Self {
        match self {
            Self::Founding => Self::Stirring,
            Self::Stirring | Self::Recovering => Self::Healing,
            Self::Healing | Self::Rolling => Self::Settling,
            Self::Settling => Self::Auditing,
            Self::Auditing => Self::Resting,
            Self::Resting if rolls => Self::Rolling,
            Self::Resting => Self::Stopping,
            Self::Stopping | Self::Over => Self::Over,
        }
    }

    /// How long it may take.
    fn bound(self) -> Time {
        match self {
            Self::Founding => FOUNDING_BOUND,
            Self::Stirring | Self::Over => Time::MAX,
            Self::Recovering => RECOVERY_BOUND,
            Self::Healing => SERVING_BOUND,
            Self::Settling => SETTLING_BOUND,
            Self::Auditing => AUDIT_BOUND,
            Self::Resting => DRAINING_BOUND,
            Self::Rolling => ROLLING_BOUND,
            Self::Stopping => STOPPING_BOUND,
        }
    }
}

impl Cluster {
    /// Looks whether a stage is over.
    pub(super) fn look(&mut self) {
        let lasts = self.now - self.stage_began;
        if self.stage == Stage::Founding && self.all_are_ready() {
            // With all nodes there, every topic has as many replicas as it may.
            self.plan_wake(0);
        }
        let responses = self.collect_responses();
        if (Stage::Healing..Stage::Stopping).contains(&self.stage) {
            self.tidy_up();
        }
        let waits = self.clients.iter().any(|client| client.waits_for().is_some());
        let is_done = match self.stage {
            Stage::Founding => !self.board.topics.is_empty(),
            Stage::Stirring => self.now >= self.stir_ends(),
            Stage::Recovering => self.recover(lasts, &responses),
            Stage::Healing => !self.witnesses_wait(),
            Stage::Settling | Stage::Auditing => !waits && !self.is_publishing() && self.all_are_ready(),
            Stage::Resting => self.has_rested(lasts),
            Stage::Rolling => self.roll_on(lasts),
            Stage::Stopping => self.machines.iter().all(|node| node.is_down()),
            Stage::Over => return,
        };
        if is_done {
            if self.stage == Stage::Recovering {
                self.accept_losses();
            }
            let recovers = self.stage == Stage::Stirring && self.incident.is_declared;
            self.enter(if recovers { Stage::Recovering } else { self.stage.next(self.plan.rolling.is_some()) });
        } else if lasts > self.bound() {
            let (invariant, text) = self.find_obstacle();
            if !(Stage::Healing..=Stage::Resting).contains(&self.stage) || !self.may_have_lost_majority() {
                return self.report(invariant, text);
            }
            (self.incident.is_declared, self.incident.stall) = (true, Some((invariant, text)));
            self.enter(Stage::Recovering);
        }
        self.queue.push(self.now + LOOK_EVERY, Happening::Look);
    }

    fn enter(&mut self, stage: Stage) {
        (self.stage, self.stage_began, self.views.settled) = (stage, self.now, None);
        self.trace.step(self.now, Who::World, "STAGE", &[stage as u64], format_args!("{stage:?}"));
        self.stage_begins();
    }

    fn all_are_ready(&self) -> bool {
        self.machines.iter().all(|machine| machine.is_ready() || !machine.duty.runs_node())
    }

    /// Whether the cluster is whole and idle, and has kept its placement for a while.
    fn has_rested(&mut self, lasts: Time) -> bool {
        let is_mended = lasts >= if self.is_hurt() { MENDING } else { 0 };
        if !is_mended || !self.errands.is_empty() || self.look_for_replicas().is_err() {
            return false;
        }
        let since = self.views.settled.get_or_insert_with(|| (self.catalog.clone(), self.now)).1;
        self.now >= since + REST && self.find_leftover().is_none()
    }

    /// How long the stage may take. Where nobody stands in for a node, one that was just asked to stop has to be back before all is served. And
    /// what came in a rush has to get over the slowest connections, to other nodes and to whoever reads it back.
    fn bound(&self) -> Time {
        let had_rush = self.rush.is_some();
        let takes_longer = match self.stage {
            Stage::Healing => had_rush || !self.plan.replicas.is_empty() || self.plan.elastic.is_some(),
            Stage::Settling | Stage::Auditing => had_rush,
            _ => false,
        };
        self.stage.bound() + if takes_longer { MORE } else { 0 }
    }

    /// When work and faults end, from their beginning on: as planned, or earlier by a reduction.
    pub(super) fn stir_ends(&self) -> Time {
        let planned = self.stage_began + self.plan.stir;
        self.reduction.stir_ms.map_or(planned, |stir| stir.saturating_mul(MS).clamp(self.stage_began, planned))
    }

    fn stage_begins(&mut self) {
        match self.stage {
            Stage::Stirring => {
                self.retire(0);
                if !self.plan.replicas.is_empty() {
                    self.faults.count("topics with few replicas");
                }
                if self.plan.evicts_producers {
                    self.faults.count("evicting clusters");
                }
                self.plan.layout.name.into_iter().for_each(|layout| self.faults.count(layout));
                let first = self.clients.len() as ClientNo;
                let nodes = self.machines.len() as u32;
                let crew = crew(&mut self.board, nodes, first, self.now, &mut self.rng);
                crew.into_iter().for_each(|actor| self.add_client(actor));
                self.add_group_oracles();
                self.crew = first as usize..self.clients.len();
                for client in self.crew.clone() {
                    // With nothing left of its work it stays away.
                    if !self.reduction.has(Source::Client(client as ClientNo)) {
                        self.retire(client);
                    }
                }
                self.plan_node_fault();
                self.plan_network_fault();
                self.plan_site_fault();
                self.plan_rot();
                self.plan_ways();
                self.plan_rushes();
                self.plan_changes();
                if let Some((node, after)) = self.plan.faults.loses_disk {
                    self.queue.push(self.now + after, Happening::DiskIsLost { node });
                }
            }
            Stage::Recovering => {
                self.stirred.get_or_insert(self.now);
                (0..self.clients.len()).for_each(|client| self.retire(client));
                self.end_faults();
            }
            Stage::Healing => {
                self.stirred.get_or_insert(self.now);
                self.end_faults();
                self.first_witness = self.clients.len();
                for partition in self.board.partitions() {
                    let (number, rng) = (self.clients.len() as ClientNo, self.rng.fork());
                    let witness = witness(number, partition, &mut self.board, rng, self.now);
                    self.add_client(witness);
                }
            }
            Stage::Auditing => {
                for partition in self.board.partitions() {
                    let (number, rng) = (self.clients.len() as ClientNo, self.rng.fork());
                    let auditor = audit_of(number, partition, &mut self.board, rng, self.now);
                    self.add_client(auditor);
                }
            }
            Stage::Resting => {
                (0..self.clients.len()).for_each(|client| self.retire(client));
                if self.plan.rolling.is_some() && !self.strikes(Source::Rolling) {
                    self.plan.rolling = None;
                }
            }
            Stage::Rolling => {
                self.faults.count("rolling restarts");
                let few =
                    self.catalog.topics().filter(|topic| topic.replication_factor < every_replica_is_back::REPLICAS);
                self.board.replicas.extend(few.map(|topic| (topic.name.clone(), topic.replication_factor)));
                if let Some(mut rng) = self.plan.rolling.take() {
                    for _ in 0..USERS {
                        let (number, nodes) = (self.clients.len() as ClientNo, self.machines.len() as u32);
                        self.add_client(user(number, nodes, rng.fork()));
                    }
                }
            }
            Stage::Stopping => {
                self.views.last_settled = self.catalog.clone();
                (0..self.machines.len()).for_each(|node| self.stop(node));
            }
            Stage::Over => {
                self.compare_disks();
                self.compare_group_states();
            }
            Stage::Founding | Stage::Settling => {}
        }
    }

    fn add_group_oracles(&mut self) {
        let oracles = group_oracles(&mut Rng::new(self.seed ^ GROUPS_STREAM), self.clients.len() as ClientNo, self.now);
        if !oracles.is_empty() {
            self.faults.count(GROUPS_WORKLOAD);
        }
        oracles.into_iter().for_each(|actor| self.add_client(actor));
        let oracles = cache_oracles(self.seed, self.clients.len() as ClientNo, self.now);
        if !oracles.is_empty() {
            self.faults.count(CACHE_WORKLOAD);
        }
        oracles.into_iter().for_each(|actor| self.add_client(actor));
    }

    /// Restarts the next node, as those do who run a cluster: once all are ready and no replica lags. True: all were.
    fn roll_on(&mut self, lasts: Time) -> bool {
        let is_due = lasts >= ROLL_EVERY * (self.rolled as Time + 1);
        if !is_due || !self.all_are_ready() || self.look_for_replicas().is_err() {
            return false;
        }
        if self.rolled < self.machines.len() {
            self.stop(self.rolled);
            self.rolled += 1;
            return false;
        }
        true
    }

    /// Whether publishes are still on their way. No client waits for those at level `none`.
    fn is_publishing(&mut self) -> bool {
        let mut shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        self.now < self.published_at + LAST_PUBLISH
            || shards.any(|slot| slot.shard.metrics().publish_in_flight_bytes > 0)
    }

    pub(super) fn is_hurt(&self) -> bool {
        self.machines.iter().any(|machine| machine.is_hurt)
    }

    fn witnesses_wait(&self) -> bool {
        self.clients[self.first_witness..].iter().any(|client| client.waits_for().is_some())
    }

    /// What some shard still holds with nothing to do.
    fn find_leftover(&mut self) -> Option<String> {
        let mut shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        shards.find_map(|slot| bounds_hold::check_drained(&slot.shard.metrics()).err())
    }

    /// Whether all that was lost was taken in anew, and everybody knows who leads what.
    pub(super) fn look_for_replicas(&mut self) -> Verdict {
        self.look_for_convergence()?;
        let shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        let shards: Vec<_> = shards.map(|slot| slot.shard.metrics()).collect();
        let topics = self.catalog.topics().map(|topic| match self.board.replicas_of(&topic.name) {
            _ if self.plan.elastic.is_some() => (topic.partitions.len(), topic.replication_factor),
            0 => (topic.partitions.len(), every_replica_is_back::REPLICAS),
            few => (topic.partitions.len(), few),
        });
        every_replica_is_back::check(&shards, self.catalog.voters().count() as u64, &topics.collect::<Vec<_>>())
    }

    /// The invariant that keeps the stage from ending, and how.
    fn find_obstacle(&mut self) -> (&'static str, String) {
        if self.stage == Stage::Resting
            && let Some(text) = self.find_leftover()
        {
            return (bounds_hold::NAME, format!("with nothing to do: {text}"));
        }
        if matches!(self.stage, Stage::Recovering | Stage::Resting | Stage::Rolling) {
            if let Err(text) = self.look_for_convergence() {
                return (the_cluster_converges::NAME, text);
            }
            if let Err(text) = self.look_for_replicas() {
                return (every_replica_is_back::NAME, text);
            }
        }
        let waiting: Vec<_> = self.clients.iter().filter_map(|client| client.waits_for()).collect();
        let ready: Vec<_> = self.machines.iter().map(|machine| machine.is_ready()).collect();
        let (stage, since) = (self.stage, self.stage_began as f64 / 1e9);
        let text = format!("{stage:?} since {since:.1} s, nodes ready: {ready:?}, {waiting:?}");
        ("everything_heals_in_time", text)
    }

    /// What each node has of each partition, and of the catalog.
    fn compare_disks(&mut self) {
        let (mut catalogs, settled) = (BTreeMap::new(), self.views.last_settled.clone());
        for node in self.machines_with(Duty::Member) {
            let id = NodeId(node as u32 + 1);
            let machine = &self.machines[node];
            match catalog_view(&machine.disk, &machine.config) {
                Ok(view) => {
                    self.saw(viewed(view.clone()));
                    changed_in(&view, self.now).into_iter().for_each(|what| self.saw(what));
                    // The catalog records the shutdowns, and a node that has stopped misses the later ones.
                    let state = read_state(&self.machines[node].disk, METADATA_DIRECTORY).ok();
                    let differs = settled.is_voter(id)
                        && (state.is_none() || *catalogs.entry(view.version).or_insert(state) != state);
                    if view.version < settled.version || differs {
                        let text = format!(
                            "node {id} ends with version {} of the catalog and the snapshot {state:?}; it had {}, and others have {catalogs:?}",
                            view.version, settled.version
                        );
                        return self.report("every_node_has_the_same", text);
                    }
                }
                Err(error) => {
                    return self.report("every_node_has_the_same", format!("the catalog of node {id}: {error}"));
                }
            }
            let is_here = |partition: &PartitionId| {
                settled.assignment(*partition).is_some_and(|placed| placed.replica_on(id).is_some())
            };
            for partition in self.board.partitions().into_iter().filter(is_here) {
                let disk = &self.machines[node].disk;
                let state = read_state(disk, &directory_of(partition));
                match read_log(disk, partition).and_then(|batches| Ok((batches, state?))) {
                    Ok((batches, state)) => self.saw(What::Stored { node: id, partition, batches, state }),
                    Err(error) => self.report("every_node_has_the_same", format!("node {id}: {error}")),
                }
            }
        }
    }

    /// Compares checkpoints at equal log indexes only, because timers of queues and groups write entries until the shutdown.
    fn compare_group_states(&mut self) {
        for partition in self.board.group_partitions() {
            let newest =
                |machine: &Machine| checkpoint::load_newest(&machine.disk, &directory_of(partition)).ok()?.checkpoint;
            let states: BTreeSet<_> = self
                .machines
                .iter()
                .filter_map(newest)
                .map(|(header, chunks)| (header.index, chunks.concat::<u8>()))
                .collect();
            if !states.iter().is_sorted_by(|one, other| one.0 < other.0) {
                self.report(
                    "every_node_has_the_same",
                    format!("replicas of partition {partition} differ at the same index"),
                );
            }
        }
    }
}

/// A hash of what a replica remembers beside its log. An orderly stop writes that to a checkpoint.
fn read_state(disk: &SimDisk, directory: &str) -> DiskResult<u64> {
    let newest = checkpoint::load_newest(disk, directory)?.checkpoint;
    Ok(fingerprint(&newest.map(|(_, chunks)| chunks.concat::<u8>()).unwrap_or_default()))
}

pub(super) fn directory_of(partition: PartitionId) -> String {
    format!("partitions/{partition}")
}

/// The batches of a partition's segments, in their order.
fn read_log(disk: &SimDisk, partition: PartitionId) -> DiskResult<Vec<StoredBatch>> {
    let directory = directory_of(partition);
    let mut logs: Vec<_> = match disk.list(&directory) {
        Ok(entries) => entries.into_iter().filter(|entry| inspect::log_base(&entry.name).is_some()).collect(),
        Err(error) if error.is_missing() => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    logs.sort_unstable_by_key(|entry| inspect::log_base(&entry.name));
    let mut batches = Vec::new();
    for log in logs {
        let path = format!("{directory}/{}", log.name);
        let mut frames = Vec::new();
        inspect::frames(disk, &path, &mut |frame| frames.push(frame))?;
        for frame in frames {
            let bytes = disk.read(&path, frame.position, frame.bytes as usize)?;
            batches.push(StoredBatch {
                offset: frame.base_offset.0,
                records: frame.count,
                index: frame.index,
                term: frame.term,
                print: fingerprint(&bytes[VARIES_BYTES..]),
            });
        }
    }
    Ok(batches)
}
