//! The life cycle of a node: recovery, shard start, and the end by kill, power loss or graceful shutdown.

use std::sync::Arc;

use lockgate_engine::{Input, NodeConfig, RecoveredShard, RecoveryError, Shard};
use lockgate_storage::disk::memory::MemoryDisk;
use lockgate_translators::Engine;
use lockgate_wire::{MonoTime, NodeId, Now, ShardId, Uid, WallMs};

use super::elastic::Duty;
use super::plan::SHARDS_MAX;
use super::rounds::Slot;
use super::stages::Stage;
use super::{Cluster, ShardRef, SimEvent, protocols};
use crate::disk::{DiskSpeed, SimDisk};
use crate::frontends::{Frontends, Process};
use crate::history::Observation;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::rot;
use crate::time::{Clock, MS, SECOND, Time, WALL_START_MS};
use crate::world::resharding::follow;
use crate::world::{Slow, StartError, recover_shards};

/// How far a graceful shutdown may exceed its own limit, to allow for leadership transfers and disk latency.
const STOP_SLACK: Time = 10 * SECOND;
/// The maximum clock drift in nanoseconds per millisecond (8.3 %), which leader leases must tolerate.
const DRIFT_MAX: u64 = MS / 1000 * 83;

/// The state of a node.
enum State {
    /// No process runs.
    Down,
    /// The disk has been recovered, and the shards are about to start.
    Recovering(Vec<RecoveredShard>),
    /// The shards run.
    Running,
    /// The shards are draining.
    Stopping,
}

/// A node and its disk.
pub(super) struct Machine {
    pub(super) config: Arc<NodeConfig>,
    pub(super) disk: SimDisk,
    pub(super) speed: DiskSpeed,
    pub(super) duty: Duty,
    /// The number of times that its disk was replaced by an empty one.
    pub(super) wipes: u8,
    /// Whether a process has served with its present disk.
    pub(super) was_ready: bool,
    /// The latest slowdown of its disk.
    pub(super) slow: Option<Slow>,
    /// The number of processes started.
    pub(super) process: u32,
    pub(super) shards: Vec<Slot>,
    state: State,
    clock: Clock,
    /// How far its wall clock is ahead of the clients', fixed when the process starts.
    pub(super) wall_skew_ms: i64,
    /// The additional offset from a clock jump.
    pub(super) wall_jump_ms: i64,
    works: u64,
    /// Its disk's contents before an earlier start, if this is the disk that gets corrupted.
    older: Option<MemoryDisk>,
    /// Its final shutdown reached the drain timeout, so its partitions' files are behind its journal.
    pub(super) is_unflushed: bool,
    /// Its disk has lost data.
    pub(super) is_damaged: bool,
    /// Its disk has been full or has failed during this process, or will for the next one. No data was lost.
    pub(super) disk_failed: bool,
    /// A sync has failed on its disk at some time.
    pub(super) disk_ever_failed: bool,
    /// Only a new process can use the disk again, so the operator must kill this one.
    pub(super) needs_operator: bool,
    /// The client that requests the replacement of its lost disk, until the node is ready again.
    pub(super) replacer: Option<usize>,
    /// The partitions whose removal a crash has interrupted, as its log names them.
    pub(super) interrupted_removals: std::collections::BTreeSet<String>,
}

impl Machine {
    pub(super) fn new(config: NodeConfig, rng: &mut Rng) -> Self {
        Self {
            config: Arc::new(config),
            disk: SimDisk::new(rng.fork()),
            speed: DiskSpeed::draw(rng),
            duty: Duty::Member,
            wipes: 0,
            was_ready: false,
            slow: None,
            process: 0,
            shards: Vec::new(),
            state: State::Down,
            clock: Clock::default(),
            wall_skew_ms: 0,
            wall_jump_ms: 0,
            works: 0,
            older: None,
            is_unflushed: false,
            is_damaged: false,
            disk_failed: false,
            disk_ever_failed: false,
            needs_operator: false,
            replacer: None,
            interrupted_removals: Default::default(),
        }
    }

    /// Whether its disk is free of damage and failures.
    pub(super) fn is_healthy(&self) -> bool {
        !self.is_damaged && !self.disk_failed
    }

    /// Replaces the disk with an empty one. The node keeps its id.
    pub(super) fn take_empty_disk(&mut self, rng: &mut Rng) {
        let mut config = (*self.config).clone();
        let peers = config.peers.as_mut().expect("the node is a cluster member");
        peers.disk = Uid([u8::MAX - config.node.0 as u8; 16]);
        peers.disk.0[0] = self.wipes;
        peers.starts.clear();
        peers.member.journal_cluster = None;
        (self.wipes, self.was_ready, self.older) = (self.wipes + 1, false, None);
        self.config = Arc::new(config);
        self.disk = SimDisk::new(rng.fork());
        (self.is_damaged, self.disk_failed) = (true, false);
    }

    pub(super) fn disk_id(&self) -> Uid {
        self.config.peers.as_ref().map(|peers| peers.disk).unwrap_or_default()
    }

    /// Whether its shards are running, so that peers can connect.
    pub(super) fn runs(&self) -> bool {
        matches!(self.state, State::Running | State::Stopping) && !self.shards.is_empty()
    }

    /// Whether all shards are serving, so that clients can connect.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.state, State::Running) && self.shards.iter().all(|slot| slot.is_ready)
    }

    pub(super) fn leads(&self, group: lockgate_wire::GroupId, now: Time) -> bool {
        self.shards.iter().any(|slot| slot.shard.probe().has_leader_lease(group, self.clock.reading(now)))
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, State::Down)
    }

    /// The process's monotonic and wall clock readings.
    pub(super) fn read_clock(&self, now: Time) -> Now {
        let wall = WALL_START_MS + (now / MS) as i64 + self.wall_skew_ms + self.wall_jump_ms;
        Now { mono: self.clock.reading(now), wall: WallMs(wall) }
    }

    /// The simulated time at which its monotonic clock reaches `mono`.
    pub(super) fn time_of(&self, mono: MonoTime) -> Time {
        self.clock.time_of(mono)
    }

    fn recover(&self) -> Result<Vec<RecoveredShard>, StartError> {
        recover_shards(&self.disk, &self.config)
    }

    pub(super) fn next_work(&mut self) -> u64 {
        self.works += 1;
        self.works
    }
}

impl Cluster {
    /// Starts a process, which recovers its disk.
    pub(super) fn start_process(&mut self, node: usize) {
        if !self.machines[node].is_down() || !self.machines[node].duty.runs_node() || self.stage >= Stage::Stopping {
            return;
        }
        let machine = &mut self.machines[node];
        machine.process += 1;
        machine.clock = Clock::draw(&mut self.rng, DRIFT_MAX);
        machine.wall_skew_ms = if self.rng.per_mille(100) { self.rng.below(20_000) as i64 - 10_000 } else { 0 };
        let mut config = NodeConfig { incarnation: u64::from(machine.process), ..(*machine.config).clone() };
        self.configure(node, &mut config);
        config.limits.backup.site = self.next_site();
        config.peers.iter_mut().for_each(|peers| peers.starts.insert(0, config.incarnation));
        let machine = &mut self.machines[node];
        machine.config = Arc::new(config);
        let (process, disk_failed) = (machine.process, machine.disk_failed);
        let recovered = self.follow_shard_count(node).and_then(|()| self.read_disk(node));
        // Disarms any failure that was injected for this start.
        self.machines[node].disk.crash();
        self.trace_node(node, "START", &format!(", process {process}"));
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) if disk_failed && error.is_disk_error => return self.start_is_refused(node, &error.text),
            Err(error) => {
                let text = format!("node {}: {}", node + 1, error.text);
                return self.report("crash_recovery_succeeds", text);
            }
        };
        let is_of_disk = |error: &RecoveryError| disk_failed && error.disk().is_some();
        for (shard, recovered) in recovered.iter().enumerate() {
            let origin = ShardRef { node, process, shard }.origin();
            self.trace.step(self.now, origin, "recovered", &[], format_args!("{:?}", recovered.report));
            let refused = recovered.refused().filter(|(_, error)| !is_of_disk(error));
            let refused = refused.map(|(partition, error)| format!("partition {partition}: {error}"));
            let found = refused.chain(recovered.report.damage.iter().cloned()).next();
            if let Some(text) = found.filter(|_| !self.machines[node].is_damaged) {
                self.checker.report("crash_recovery_succeeds", self.now, format!("node {}: {text}", node + 1));
            }
        }
        // One partition may fail to open while the others serve. That needs an operator.
        if recovered.iter().flat_map(RecoveredShard::refused).any(|(_, error)| is_of_disk(error)) {
            self.faults.count("refused partitions");
            self.schedule_operator_kill(node);
        }
        self.machines[node].state = State::Recovering(recovered);
        let at = self.now + self.rng.magnitude(MS..=300 * MS);
        self.queue.push(at, SimEvent::StartShards { node, process });
    }

    /// Selects the current journal set of a starting node, and sometimes reshards it.
    fn follow_shard_count(&mut self, node: usize) -> Result<(), StartError> {
        let reshards = self.stage == Stage::Chaos
            && self.trigger_rng.per_mille(self.plan.faults.reshard_per_mille)
            && self.should_inject(Source::Start);
        let wanted = reshards.then(|| self.trigger_rng.within(1..=SHARDS_MAX) as u16);
        let (machine, first) = (&mut self.machines[node], self.plan.nodes[node].shards);
        let mut followed = follow(&machine.disk, &machine.config, first, wanted, |_| {});
        if machine.is_damaged && followed.as_ref().is_err_and(|error| !error.is_disk_error) {
            // A damaged disk cannot be resharded, so the operator keeps the shard count.
            self.faults.count("refused reshardings");
            followed = follow(&machine.disk, &machine.config, first, None, |_| {});
        }
        let (config, moved) = followed?;
        machine.config = Arc::new(config);
        if let Some(moved) = moved {
            self.faults.count("other shard counts");
            let shards = machine.config.shards;
            self.trace_node(node, "MOVED", &format!(" to {shards} shards: {moved:?}"));
        }
        Ok(())
    }

    /// Recovers the disk of a starting node, possibly after corrupting it.
    fn read_disk(&mut self, node: usize) -> Result<Vec<RecoveredShard>, StartError> {
        let damage = self.rot(node);
        let recovered = self.machines[node].recover();
        let has_lost_all = recovered.as_ref().is_err_and(|error| error.has_no_journal);
        let Some(path) = damage.filter(|_| has_lost_all) else { return recovered };
        // This equals a lost disk, and is the only damage that needs an operator, who restores the file from a backup.
        self.faults.count("rot refused a start");
        let machine = &self.machines[node];
        let copy = machine.older.as_ref().expect("the disk was copied before it was damaged");
        rot::put(&machine.disk, copy, &path).expect("an unused disk is writable");
        machine.recover()
    }

    /// The disk failed during recovery, and the process exits with an error. The operator restarts it, and reboots the
    /// machine if the file system has become read-only.
    fn start_is_refused(&mut self, node: usize, why: &str) {
        self.faults.count("refused starts");
        self.trace_node(node, "REFUSED", &format!(": {why}"));
        let disk = &self.machines[node].disk;
        if disk.is_read_only() {
            disk.power_loss();
        }
        let down = self.rng.magnitude(MS..=2 * SECOND);
        self.end_process(node, false, down);
    }

    /// May corrupt the disk of a starting node, since other replicas can repair it. Returns the damaged file.
    fn rot(&mut self, node: usize) -> Option<String> {
        if self.stage != Stage::Chaos || self.plan.faults.rots != Some(node) || self.machines[node].disk_failed {
            return None;
        }
        let mut rng = self.trigger_rng.fork();
        let is_damaged = rng.per_mille(self.plan.faults.rot_per_mille) && self.should_inject(Source::Rot);
        let machine = &mut self.machines[node];
        let copy = rot::copy(&machine.disk).expect("no failure is armed before the start");
        let older = machine.older.take();
        let damage = is_damaged.then(|| rot::corrupt(&machine.disk, (&copy, older.as_ref()), &mut rng));
        machine.older = Some(copy);
        let damage = damage?.expect("an unused disk is writable")?;
        machine.is_damaged = true;
        self.record(Observation::DiskDamaged { node: NodeId(node as u32 + 1) });
        self.faults.count("rot");
        self.trace_node(node, "ROT", &format!(": {}", damage.description));
        Some(damage.path)
    }

    pub(super) fn start_shards(&mut self, node: usize, process: u32) {
        let machine = &mut self.machines[node];
        if machine.process != process || !matches!(machine.state, State::Recovering(_)) {
            return;
        }
        let State::Recovering(recovered) = std::mem::replace(&mut machine.state, State::Running) else { return };
        let now = machine.read_clock(self.now);
        let mut started = Vec::new();
        let shared = Process::new(machine.config.node);
        for (shard, recovered) in recovered.into_iter().enumerate() {
            let (id, config, mut outputs) = (ShardId(shard as u16), machine.config.clone(), Vec::new());
            let mut shard = Shard::start(config, id, recovered, self.rng.draw(), now, &mut outputs)
                .with_interpreter(crate::oracle::metered_interpreter());
            let mut frontends = Frontends::new(shared.clone());
            frontends.run(&mut Engine { shard: &mut shard, now, out: &mut outputs });
            machine.shards.push(Slot::new(
                shard,
                frontends,
                crate::shard_moves::ShardMoves::new(self.seed, self.now + u64::from(id.0)),
            ));
            started.push(outputs);
        }
        self.record(Observation::ClockAdopted { wall_ms: now.wall.0 });
        self.record_clocks();
        for (shard, outputs) in started.into_iter().enumerate() {
            let shard_ref = ShardRef { node, process, shard };
            self.execute_outputs(shard_ref, outputs);
            self.schedule_round(shard_ref);
        }
    }

    /// Kills the process, with a power loss if `with_power` is set.
    pub(super) fn crash(&mut self, node: usize, with_power: bool, down: Time) {
        if self.machines[node].is_down() {
            return;
        }
        self.faults.count(if with_power { "power losses" } else { "kills" });
        self.tear_in_flight_io(node);
        if with_power {
            self.machines[node].disk.power_loss();
        }
        self.trace_node(node, if with_power { "POWER LOSS" } else { "KILL" }, "");
        self.end_process(node, with_power, down);
    }

    fn end_process(&mut self, node: usize, is_silent: bool, down: Time) {
        self.check_logs_of(node);
        protocols::record_drops(self, node);
        self.lose_links_of(node, is_silent);
        let machine = &mut self.machines[node];
        machine.state = State::Down;
        machine.shards.clear();
        machine.disk.crash();
        machine.disk_failed = machine.disk.is_filled() || machine.disk.is_read_only();
        machine.needs_operator = false;
        if machine.duty == Duty::Leaving {
            return self.recycle(node);
        }
        // After the faults have ended, the process is restarted immediately.
        let down = if self.stage > Stage::Chaos { MS } else { down };
        self.queue.push(self.now + down, SimEvent::StartProcess { node });
    }

    /// Starts a graceful shutdown.
    pub(super) fn stop(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if !matches!(machine.state, State::Running) {
            return;
        }
        machine.state = State::Stopping;
        let (process, shards) = (machine.process, machine.shards.len());
        let at = self.now + machine.config.limits.drain_ms * MS + STOP_SLACK;
        self.trace_node(node, "STOP", "");
        (0..shards).for_each(|shard| self.deliver(ShardRef { node, process, shard }, Input::Stop));
        self.queue.push(at, SimEvent::StopIsOverdue { node, process });
    }

    pub(super) fn shard_has_stopped(&mut self, shard_ref: ShardRef) {
        let machine = &mut self.machines[shard_ref.node];
        machine.shards[shard_ref.shard].is_stopped = true;
        if machine.shards.iter().all(|slot| slot.is_stopped) {
            self.trace_node(shard_ref.node, "STOPPED", "");
            let down = self.rng.magnitude(MS..=self.plan.faults.down_max);
            self.end_process(shard_ref.node, false, down);
        }
    }

    pub(super) fn stop_is_overdue(&mut self, node: usize, process: u32) {
        let machine = &self.machines[node];
        if machine.process == process && !machine.is_down() {
            let late: Vec<_> = (0..machine.shards.len()).filter(|shard| !machine.shards[*shard].is_stopped).collect();
            let text = format!("node {}: shards {late:?} have not stopped", node + 1);
            self.report("graceful_shutdown_ends_in_time", text);
        }
    }

    pub(super) fn shard_is_ready(&mut self, shard_ref: ShardRef) {
        let machine = &mut self.machines[shard_ref.node];
        machine.shards[shard_ref.shard].is_ready = true;
        if machine.is_ready() {
            machine.was_ready = true;
            let replacer = machine.replacer.take();
            self.trace_node(shard_ref.node, "READY", "");
            replacer.into_iter().for_each(|client| self.retire(client));
        }
    }
}
