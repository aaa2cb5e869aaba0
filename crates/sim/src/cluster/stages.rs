//! The stages of a run: create the topics, work under faults, heal within a time limit, read everything back, shut down
//! gracefully, and compare the disks. Some clusters do a rolling restart and a second audit before the shutdown.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_engine::{METADATA_DIRECTORY, catalog_view};
use lockgate_storage::checkpoint;
use lockgate_storage::disk::{Disk, DiskResult};
use lockgate_storage::segment::inspect;
use lockgate_wire::{MonoTime, Now};
use lockgate_wire::{NodeId, PartitionId};

use super::elastic::Duty;
use super::lasting::{Lasting, WORKERS};
use super::machine::Machine;
use super::outage::Outage;
use super::outputs::viewed;
use super::plan::Plan;
use super::{Cluster, SimEvent, protocols};
use crate::disk::SimDisk;
use crate::history::{ClientNo, Observation, StoredBatch};
use crate::invariants::{
    all_replicas_recover, backups_resume, bounds_hold, no_temporary_queue_is_left, the_cluster_converges,
};
use crate::oracle::{
    CACHE_WORKLOAD, GROUPS_WORKLOAD, KAFKA_WORKLOAD, REDIS_WORKLOAD, TABLE_WORKLOAD, TRANSACTIONS_WORKLOAD, audit_of,
    cache_oracles, canary, changed_in, cluster_oracles, group_oracles, kafka_oracles, library_worker, quota_lifter,
    redis_oracles, table_oracle, transaction_oracles, user,
};
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::{Origin, fingerprint};

/// The time limit from the first start until all topics exist. The topic creator may pause for seconds between topics
/// and after a rejection.
const SETUP_BOUND: Time = 60 * SECOND;
/// How long the operator may take to recover a cluster and to restore its replicas.
const RECOVERY_BOUND: Time = 120 * SECOND;
/// The time limit from the end of the faults until every partition accepts a publish.
const SERVING_BOUND: Time = 20 * SECOND;
/// The time limit for clients to get all their responses. A client may be waiting on a dead connection.
const SETTLING_BOUND: Time = 90 * SECOND;
/// Publishing counts as finished after this long without a publish.
const LAST_PUBLISH: Time = SECOND;
/// The time limit for reading everything back.
const AUDIT_BOUND: Time = 20 * SECOND;
/// The time that followers get to catch up.
const CATCH_UP: Time = 3 * SECOND;
/// How long placement must not change in a cluster that balances sizes, which starts only after a delay.
const BALANCE_QUIET: Time = 15 * SECOND;
/// The time allowed for detecting damage and replicating the lost data again.
const REPAIR_TIME: Time = 15 * SECOND;
/// The time limit for shards to release all client state. Some connections died silently.
const DRAINING_BOUND: Time = 90 * SECOND;
/// The time limit for the rolling restart. Each of five nodes may be slow to shut down.
const ROLLING_BOUND: Time = 120 * SECOND;
/// The minimum interval between the restarts of two nodes.
const ROLL_EVERY: Time = 2 * SECOND;
/// The number of library clients that write and read during the rolling restart.
const USERS: usize = 2;
/// The time limit for all nodes to shut down.
const STOPPING_BOUND: Time = 40 * SECOND;
/// Extends a time limit if a node has to restart first, or after a load spike.
const EXTENSION: Time = 40 * SECOND;
/// The interval between checks for the end of a stage.
const CHECK_INTERVAL: Time = SECOND / 4;

/// Selects the random stream of the group workload. The value leaves the workload out of the regression seeds that
/// predate it.
pub(super) const GROUPS_STREAM: u64 = 0x6772_6f75_064c_9600;

/// The length of a frame's prefix: its checksum and how it was written, which may differ between nodes.
const VARIES_BYTES: usize = 8;

/// The stage of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The topics are created, without faults.
    Setup,
    /// Oracles work under faults.
    Chaos,
    /// No faults and no load: the operator recovers groups that have lost their majority.
    Recovering,
    /// No faults: every partition must accept a publish.
    Healing,
    /// Requests in flight complete.
    Settling,
    /// Everything is read back.
    Auditing,
    /// No clients are active.
    Idle,
    /// A rolling restart under load. The run then returns to `Settling`.
    Rolling,
    /// A lasting fault under load. The run then returns to `Settling`.
    Lasting,
    /// All nodes shut down gracefully.
    Stopping,
    /// Done.
    Over,
}

impl Stage {
    fn next(self, plan: &Plan) -> Self {
        match self {
            Self::Setup => Self::Chaos,
            Self::Chaos | Self::Recovering => Self::Healing,
            Self::Healing | Self::Rolling | Self::Lasting => Self::Settling,
            Self::Settling => Self::Auditing,
            Self::Auditing => Self::Idle,
            Self::Idle if plan.rolling.is_some() => Self::Rolling,
            Self::Idle if plan.lasting.is_some() => Self::Lasting,
            Self::Idle => Self::Stopping,
            Self::Stopping | Self::Over => Self::Over,
        }
    }

    /// The stage's time limit.
    fn bound(self) -> Time {
        match self {
            Self::Setup => SETUP_BOUND,
            Self::Chaos | Self::Over => Time::MAX,
            Self::Recovering => RECOVERY_BOUND,
            Self::Healing => SERVING_BOUND,
            Self::Settling => SETTLING_BOUND,
            Self::Auditing => AUDIT_BOUND,
            Self::Idle => DRAINING_BOUND,
            Self::Rolling | Self::Lasting => ROLLING_BOUND,
            Self::Stopping => STOPPING_BOUND,
        }
    }
}

impl Cluster {
    /// Checks whether the current stage is complete or overdue.
    pub(super) fn check_stage(&mut self) {
        let elapsed = self.now - self.stage_started_at;
        if self.stage == Stage::Setup && self.all_are_ready() {
            // Waits for all nodes, so that every topic gets its full replication factor.
            self.schedule_wake(0);
        }
        let responses = self.collect_responses();
        if (Stage::Healing..Stage::Stopping).contains(&self.stage) && self.lasting_fault().is_none() {
            self.reconcile();
        }
        let waits = self.clients.iter().any(|client| client.pending_work().is_some());
        let is_done = match self.stage {
            Stage::Setup => !self.board.topics.is_empty(),
            Stage::Chaos => self.now >= self.chaos_end(),
            Stage::Recovering => self.recover(elapsed, &responses),
            Stage::Healing => !self.has_pending_canaries(),
            Stage::Settling | Stage::Auditing => !waits && !self.is_publishing() && self.all_are_ready(),
            Stage::Idle => self.is_stable_and_idle(elapsed) && self.check_backups_resume().is_ok(),
            Stage::Rolling => self.advance_rolling_restart(elapsed),
            Stage::Lasting => {
                self.lasting = self.lasting.take().and_then(|mut lasting| (!lasting.advance(self)).then_some(lasting));
                self.lasting.is_none()
            }
            Stage::Stopping => {
                if let Some(outage) = self.outage {
                    self.outage = outage.advance(self);
                    self.stop_remaining_nodes();
                }
                self.machines.iter().all(|node| node.is_down())
            }
            Stage::Over => return,
        };
        if is_done {
            if self.stage == Stage::Recovering {
                self.accept_losses();
            }
            let recovers = self.stage == Stage::Chaos && self.incident.is_declared;
            self.enter(if recovers { Stage::Recovering } else { self.stage.next(&self.plan) });
        } else if elapsed > self.bound() {
            let (invariant, text) = self.find_obstacle();
            if !(Stage::Healing..=Stage::Idle).contains(&self.stage) || !self.may_have_lost_majority() {
                return self.report(invariant, text);
            }
            (self.incident.is_declared, self.incident.stall) = (true, Some((invariant, text)));
            self.enter(Stage::Recovering);
        }
        self.queue.push(self.now + CHECK_INTERVAL, SimEvent::CheckStage);
    }

    fn enter(&mut self, stage: Stage) {
        (self.stage, self.stage_started_at, self.views.settled) = (stage, self.now, None);
        self.trace.step(self.now, Origin::World, "STAGE", &[stage as u64], format_args!("{stage:?}"));
        self.start_stage();
    }

    fn all_are_ready(&self) -> bool {
        self.machines.iter().all(|machine| machine.is_ready() || !machine.duty.runs_node())
    }

    /// Whether the cluster is fully replicated and idle, and has kept its placement for a while.
    fn is_stable_and_idle(&mut self, elapsed: Time) -> bool {
        let had_repair_time = elapsed >= if self.is_damaged() { REPAIR_TIME } else { 0 };
        if !had_repair_time || !self.operator_requests.is_empty() || self.check_replicas().is_err() {
            return false;
        }
        if protocols::check_temporary_queues(self).is_err() {
            return false;
        }
        let since = self.views.settled.get_or_insert_with(|| (self.catalog.clone(), self.now)).1;
        let quiet = if self.is_uneven() { BALANCE_QUIET } else { CATCH_UP };
        self.now >= since + quiet && self.find_leftover().is_none()
    }

    /// The time limit of the current stage. It is longer if a partition may depend on a node that was just told to shut
    /// down and has to restart first. It is also longer after a load spike, whose data must cross the slowest
    /// connections to followers and readers. The same holds for the many small objects of a store.
    fn bound(&self) -> Time {
        let had_spike = self.spike.is_some();
        let has_slow_disk =
            || self.faults.contains("slow disks") || self.machines.iter().any(|one| one.speed.is_slow());
        let takes_longer = match self.stage {
            // After a lost disk, every quorum may need a snapshot transfer to the same slow disk.
            Stage::Healing if self.plan.faults.loses_disk.is_some() && has_slow_disk() => true,
            Stage::Healing => had_spike || !self.plan.replicas.is_empty() || self.plan.elastic.is_some(),
            Stage::Settling | Stage::Auditing => had_spike || self.store.is_some(),
            _ => false,
        };
        let bound = self.stage.bound() + self.refill_time() + if takes_longer { EXTENSION } else { 0 };
        let clients = self.clients.iter().filter(|_| self.stage == Stage::Settling);
        // Clients that had settled by the bound become busy again whenever a leader returns to its preferred replica.
        let allowance = if (self.now - self.stage_started_at).saturating_sub(bound) > SECOND {
            clients.map(|one| one.actor.settling_allowance()).max()
        } else {
            clients.filter(|one| one.pending_work().is_some()).map(|one| one.actor.settling_allowance()).min()
        };
        bound + allowance.unwrap_or(0)
    }

    /// The end of the chaos stage, valid during that stage: as planned, or earlier under a reduction.
    pub(super) fn chaos_end(&self) -> Time {
        let planned = self.stage_started_at + self.plan.chaos;
        self.reduction.chaos_ms.map_or(planned, |chaos| chaos.saturating_mul(MS).clamp(self.stage_started_at, planned))
    }

    fn start_stage(&mut self) {
        match self.stage {
            Stage::Chaos => {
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
                let workload_clients = cluster_oracles(&mut self.board, nodes, first, self.now, &mut self.rng);
                workload_clients.into_iter().for_each(|actor| self.add_client(actor));
                self.add_group_oracles();
                if let Some(mut rng) = self.plan.workers.take() {
                    self.faults.count("library workers");
                    self.add_workers(&mut rng);
                }
                self.start_store_workload();
                self.add_transaction_oracles();
                protocols::add_oracles(self);
                self.workload_clients = first as usize..self.clients.len();
                for client in self.workload_clients.clone() {
                    // A client that the reduction omits entirely never connects.
                    if !self.reduction.has(Source::Client(client as ClientNo)) {
                        self.retire(client);
                    }
                }
                self.schedule_node_fault();
                self.schedule_network_fault();
                self.schedule_site_fault();
                self.schedule_bit_flip();
                self.schedule_path_faults();
                self.schedule_spikes();
                self.schedule_changes();
                self.schedule_placement();
                if let Some((node, after)) = self.plan.faults.loses_disk {
                    self.queue.push(self.now + after, SimEvent::DiskIsLost { node });
                }
            }
            Stage::Recovering => {
                self.chaos_ended_at.get_or_insert(self.now);
                (0..self.clients.len()).for_each(|client| self.retire(client));
                self.end_faults();
            }
            Stage::Healing => {
                self.chaos_ended_at.get_or_insert(self.now);
                self.end_faults();
                self.first_canary = self.clients.len();
                for partition in self.board.partitions() {
                    let (number, rng) = (self.clients.len() as ClientNo, self.rng.fork());
                    let canary = canary(number, partition, &mut self.board, rng, self.now);
                    self.add_client(canary);
                }
            }
            Stage::Auditing => {
                for partition in self.board.partitions() {
                    let (number, rng) = (self.clients.len() as ClientNo, self.rng.fork());
                    let auditor = audit_of(number, partition, &mut self.board, rng, self.now);
                    self.add_client(auditor);
                }
            }
            Stage::Idle => {
                (0..self.clients.len()).for_each(|client| self.retire(client));
                protocols::expire_subscribers(self);
                if self.plan.rolling.is_some() && !self.should_inject(Source::Rolling) {
                    self.plan.rolling = None;
                }
                if self.plan.lasting.is_some() && !self.should_inject(Source::Lasting) {
                    self.plan.lasting = None;
                }
            }
            Stage::Rolling => {
                self.faults.count("rolling restarts");
                let mut rng = self.plan.rolling.take().expect("the plan has selected this stage");
                let seeds: Vec<String> = (1..=self.machines.len()).map(|node| format!("n{node}:7400")).collect();
                (0..USERS).for_each(|_| self.add_user(seeds.clone(), rng.fork()));
                protocols::add_channel_oracles(self);
            }
            Stage::Lasting => {
                let mut rng = self.plan.lasting.take().expect("the plan has selected this stage");
                self.add_user(self.plan.layout.public_addresses(), rng.fork());
                self.add_workers(&mut rng);
                self.lasting = Some(Lasting::start(self, rng));
            }
            Stage::Stopping => {
                self.views.last_settled = self.catalog.clone();
                self.outage = Outage::start(self);
                self.stop_remaining_nodes();
            }
            Stage::Over => {
                self.compare_disks();
                self.compare_group_states();
            }
            // The recovery has retired the client that would have done this.
            Stage::Settling if self.incident.is_declared => {
                let lifter = quota_lifter(self.clients.len() as ClientNo, &self.catalog, &mut self.rng, self.now);
                lifter.into_iter().for_each(|actor| self.add_client(actor));
            }
            Stage::Setup | Stage::Settling => {}
        }
    }

    fn stop_remaining_nodes(&mut self) {
        if self.outage.is_none() {
            self.stage_started_at = self.now;
            (0..self.machines.len()).for_each(|node| self.stop(node));
        }
    }

    /// Adds a library client of a topic that can lose a replica.
    fn add_user(&mut self, seeds: Vec<String>, rng: Rng) {
        let few = self.catalog.topics().filter(|topic| topic.replication_factor < all_replicas_recover::REPLICAS);
        self.board.replicas.extend(few.map(|topic| (topic.name.clone(), topic.replication_factor)));
        self.add_client(user(self.clients.len() as ClientNo, seeds, rng));
    }

    fn add_workers(&mut self, rng: &mut Rng) {
        self.board.jobs = Default::default();
        let (seeds, now) =
            (self.plan.layout.public_addresses(), Now { mono: MonoTime(self.now), wall: Default::default() });
        for _ in 0..WORKERS {
            self.add_client(library_worker(self.clients.len() as ClientNo, &seeds, rng.fork(), now));
        }
    }

    fn add_group_oracles(&mut self) {
        let oracles = group_oracles(&mut Rng::new(self.seed ^ GROUPS_STREAM), self.clients.len() as ClientNo, self.now);
        if !oracles.is_empty() {
            self.faults.count(GROUPS_WORKLOAD);
        }
        oracles.into_iter().for_each(|actor| self.add_client(actor));
        let mut oracles = cache_oracles(self.seed, self.clients.len() as ClientNo, self.now);
        if !oracles.is_empty() {
            self.faults.count(CACHE_WORKLOAD);
            self.faults.count(REDIS_WORKLOAD);
            oracles.extend(redis_oracles(self.seed, (self.clients.len() + oracles.len()) as ClientNo));
        }
        let table = table_oracle(self.seed, (self.clients.len() + oracles.len()) as ClientNo, self.now);
        oracles.extend(table.inspect(|_| self.faults.count(TABLE_WORKLOAD)));
        let kafka = kafka_oracles(self.seed, (self.clients.len() + oracles.len()) as ClientNo, &self.board);
        if !kafka.is_empty() {
            self.faults.count(KAFKA_WORKLOAD);
        }
        oracles.extend(kafka);
        oracles.into_iter().for_each(|actor| self.add_client(actor));
    }

    fn add_transaction_oracles(&mut self) {
        let oracles = transaction_oracles(self.seed, self.clients.len() as ClientNo, self.now);
        if !oracles.is_empty() {
            self.faults.count(TRANSACTIONS_WORKLOAD);
        }
        oracles.into_iter().for_each(|actor| self.add_client(actor));
    }

    /// Restarts the next node once all are ready and no replica lags, as an operator would. Returns whether the rolling
    /// restart is complete.
    fn advance_rolling_restart(&mut self, elapsed: Time) -> bool {
        let is_due = elapsed >= ROLL_EVERY * (self.rolled as Time + 1);
        if !is_due || !self.all_are_ready() || self.check_replicas().is_err() {
            return false;
        }
        if self.rolled < self.machines.len() {
            self.stop(self.rolled);
            self.rolled += 1;
            return false;
        }
        true
    }

    /// Whether publishes are still in flight. No client waits for those at level `none`.
    fn is_publishing(&mut self) -> bool {
        let mut shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        self.now < self.published_at + LAST_PUBLISH
            || shards.any(|slot| slot.shard.metrics().publish.in_flight_bytes > 0)
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.machines.iter().any(|machine| machine.is_damaged)
    }

    fn has_pending_canaries(&self) -> bool {
        self.clients[self.first_canary..].iter().any(|client| client.pending_work().is_some())
    }

    /// Describes a resource that an idle shard still holds.
    fn find_leftover(&mut self) -> Option<String> {
        let mut shards = self.machines.iter_mut().flat_map(|machine| &mut machine.shards);
        shards.find_map(|slot| bounds_hold::check_drained(&slot.shard.metrics()).err())
    }

    /// The invariant that keeps the stage from ending, with a description.
    fn find_obstacle(&mut self) -> (&'static str, String) {
        if self.stage == Stage::Idle
            && let Err(text) = protocols::check_temporary_queues(self)
        {
            return (no_temporary_queue_is_left::NAME, text);
        }
        if self.stage == Stage::Idle
            && let Some(text) = self.find_leftover()
        {
            return (bounds_hold::NAME, format!("while idle: {text}"));
        }
        if matches!(self.stage, Stage::Recovering | Stage::Idle | Stage::Rolling | Stage::Lasting) {
            if let Err(text) = self.check_convergence() {
                return (the_cluster_converges::NAME, text);
            }
            if let Err(text) = self.check_replicas() {
                return (all_replicas_recover::NAME, text);
            }
        }
        if self.stage == Stage::Idle
            && let Err(text) = self.check_backups_resume()
        {
            return (backups_resume::NAME, text);
        }
        let waiting: Vec<_> = self.clients.iter().filter_map(|client| client.pending_work()).collect();
        let ready: Vec<_> = self.machines.iter().map(|machine| machine.is_ready()).collect();
        let (stage, since) = (self.stage, self.stage_started_at as f64 / 1e9);
        let text = format!("{stage:?} since {since:.1} s, nodes ready: {ready:?}, {waiting:?}");
        ("everything_heals_in_time", text)
    }

    /// Compares each node's stored partitions and catalog.
    fn compare_disks(&mut self) {
        let (mut catalogs, settled) = (BTreeMap::new(), self.views.last_settled.clone());
        for node in self.machines_with(Duty::Member) {
            let id = NodeId(node as u32 + 1);
            let machine = &self.machines[node];
            match catalog_view(&machine.disk, &machine.config) {
                Ok(view) => {
                    self.record(viewed(view.clone()));
                    changed_in(&view, self.now).into_iter().for_each(|observation| self.record(observation));
                    // The catalog records the shutdowns, and a node that has stopped misses the later ones.
                    let state = read_state(&self.machines[node].disk, METADATA_DIRECTORY).ok();
                    // A snapshot also has its log index, and an entry need not change the version.
                    let newest = checkpoint::load_newest(&self.machines[node].disk, METADATA_DIRECTORY).ok();
                    let position = (view.version, newest.and_then(|newest| newest.indices.last().copied()));
                    let differs = settled.is_voter(id)
                        && (state.is_none() || *catalogs.entry(position).or_insert(state) != state);
                    if view.version < settled.version || differs {
                        let text = format!(
                            "node {id} ends with version {} of the catalog and the snapshot {state:?}; it had {}, and \
                             others have {catalogs:?}",
                            view.version, settled.version
                        );
                        return self.report("replicas_are_identical", text);
                    }
                }
                Err(error) => {
                    return self.report("replicas_are_identical", format!("the catalog of node {id}: {error}"));
                }
            }
            if self.machines[node].is_unflushed {
                continue;
            }
            let is_here = |partition: &PartitionId| {
                settled.assignment(*partition).is_some_and(|placed| placed.replica_on(id).is_some())
            };
            for partition in self.board.partitions().into_iter().filter(is_here) {
                let disk = &self.machines[node].disk;
                let state =
                    if self.changes_when_idle(partition) { Ok(0) } else { read_state(disk, &directory_of(partition)) };
                match read_log(disk, partition).and_then(|batches| Ok((batches, state?))) {
                    Ok((batches, state)) => {
                        let facts = self.board.topic(partition.topic).map(|topic| topic.facts);
                        let keeps_all = facts.is_some_and(|facts| facts.is_tiered && !facts.trims);
                        if keeps_all && batches.first().is_none_or(|first| first.offset > 0) {
                            self.faults.count("evicted logs");
                        }
                        self.record(Observation::Stored { node: id, partition, batches, state });
                    }
                    Err(error) => self.report("replicas_are_identical", format!("node {id}: {error}")),
                }
            }
        }
    }

    /// Whether the partition's state changes with time alone: producers are evicted, or retention trims its manifest.
    fn changes_when_idle(&self, partition: PartitionId) -> bool {
        self.plan.evicts_producers
            || (self.store.is_some()
                && self.board.topic(partition.topic).is_some_and(|topic| topic.facts.expires_per_replica))
    }

    /// Compares checkpoints at equal log indexes only, because timers, retention and eviction write until the shutdown.
    fn compare_group_states(&mut self) {
        let mut partitions = self.board.group_partitions();
        partitions.extend(self.board.partitions().into_iter().filter(|partition| self.changes_when_idle(*partition)));
        for partition in partitions {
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
                    "replicas_are_identical",
                    format!("replicas of partition {partition} differ at the same index"),
                );
            }
        }
    }
}

/// Hashes a replica's state machine, which a graceful shutdown writes to a checkpoint.
fn read_state(disk: &SimDisk, directory: &str) -> DiskResult<u64> {
    let newest = checkpoint::load_newest(disk, directory)?.checkpoint;
    Ok(fingerprint(&newest.map(|(_, chunks)| chunks.concat::<u8>()).unwrap_or_default()))
}

pub(super) fn directory_of(partition: PartitionId) -> String {
    format!("partitions/{partition}")
}

/// The batches in a partition's segments, in log order.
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
                digest: fingerprint(&bytes[VARIES_BYTES..]),
            });
        }
    }
    Ok(batches)
}
