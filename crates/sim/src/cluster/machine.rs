//! A node's life: it reads its disk, starts its shards, runs, and ends: killed, without power, or in order.

use std::sync::Arc;

use lockgate_engine::{Input, NodeConfig, RecoveredShard, RecoveryError, Shard};
use lockgate_storage::disk::memory::MemoryDisk;
use lockgate_wire::{MonoTime, NodeId, Now, ShardId, Uid, WallMs};

use super::elastic::Duty;
use super::finale::Stage;
use super::plan::SHARDS_MAX;
use super::rounds::Slot;
use super::{Cluster, Happening, Place, WALL_START_MS};
use crate::disk::{DiskSpeed, SimDisk};
use crate::history::What;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::rot;
use crate::time::{Clock, MS, SECOND, Time};
use crate::world::moving::follow;
use crate::world::{Slow, StartError, recover_shards};

/// How much later than its own bound an orderly stop may be done: others take over first, and the disk takes its time.
const STOP_SLACK: Time = 10 * SECOND;
/// How many nanoseconds a clock loses or wins in a millisecond at most: leases allow for a difference of 1 % between two.
const DRIFT_MAX: u64 = MS / 1000 * 83;

/// What a node is doing.
enum State {
    /// No process runs.
    Down,
    /// The disk has been read; the shards start soon.
    Recovering(Vec<RecoveredShard>),
    /// The shards run.
    Running,
    /// The shards run and finish what they took.
    Stopping,
}

/// A node and its disk.
pub(super) struct Machine {
    pub(super) config: Arc<NodeConfig>,
    pub(super) disk: SimDisk,
    pub(super) speed: DiskSpeed,
    pub(super) duty: Duty,
    /// How often it was given an empty disk.
    pub(super) wipes: u8,
    /// Whether a process has served with its present disk.
    pub(super) was_ready: bool,
    /// When its disk is slow, if it ever was.
    pub(super) slow: Option<Slow>,
    /// Processes that have begun.
    pub(super) process: u32,
    pub(super) shards: Vec<Slot>,
    state: State,
    clock: Clock,
    /// How far its wall clock is ahead of the clients' from the beginning of its process…
    pub(super) wall_skew_ms: i64,
    /// …and how far it has jumped.
    pub(super) wall_jump_ms: i64,
    works: u64,
    /// What its disk had before an earlier start, if it is one that rots.
    older: Option<MemoryDisk>,
    /// Its disk has lost something.
    pub(super) is_hurt: bool,
    /// Its disk was full or failed since its process began, or will for the next one. It has lost nothing.
    pub(super) disk_failed: bool,
    /// A sync has failed on its disk at some time.
    pub(super) disk_ever_failed: bool,
    /// Only another process can go on with its disk: somebody has to see that and end this one.
    pub(super) needs_operator: bool,
    /// The client that says that its disk was lost, until it is back.
    pub(super) replacer: Option<usize>,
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
            is_hurt: false,
            disk_failed: false,
            disk_ever_failed: false,
            needs_operator: false,
            replacer: None,
        }
    }

    /// Nothing is or was wrong with its disk.
    pub(super) fn is_sound(&self) -> bool {
        !self.is_hurt && !self.disk_failed
    }

    /// What it had is gone for good: it goes on under the same number.
    pub(super) fn take_empty_disk(&mut self, rng: &mut Rng) {
        let mut config = (*self.config).clone();
        let peers = config.peers.as_mut().expect("it is one of several");
        peers.disk = Uid([u8::MAX - config.node.0 as u8; 16]);
        peers.disk.0[0] = self.wipes;
        peers.starts.clear();
        peers.member.journal_cluster = None;
        (self.wipes, self.was_ready, self.older) = (self.wipes + 1, false, None);
        self.config = Arc::new(config);
        self.disk = SimDisk::new(rng.fork());
        (self.is_hurt, self.disk_failed) = (true, false);
    }

    pub(super) fn disk_id(&self) -> Uid {
        self.config.peers.as_ref().map(|peers| peers.disk).unwrap_or_default()
    }

    /// Its shards run: other nodes reach it.
    pub(super) fn runs(&self) -> bool {
        matches!(self.state, State::Running | State::Stopping) && !self.shards.is_empty()
    }

    /// All shards serve: clients reach it.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.state, State::Running) && self.shards.iter().all(|slot| slot.is_ready)
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(self.state, State::Down)
    }

    /// Both clocks as its process reads them.
    pub(super) fn reads_clock(&self, now: Time) -> Now {
        let wall = WALL_START_MS + (now / MS) as i64 + self.wall_skew_ms + self.wall_jump_ms;
        Now { mono: self.clock.shows(now), wall: WallMs(wall) }
    }

    /// When its clock will show this.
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
    /// A process begins: it reads its disk.
    pub(super) fn begins(&mut self, node: usize) {
        if !self.machines[node].is_down() || !self.machines[node].duty.runs_node() || self.stage >= Stage::Stopping {
            return;
        }
        let machine = &mut self.machines[node];
        machine.process += 1;
        machine.clock = Clock::draw(&mut self.rng, DRIFT_MAX);
        machine.wall_skew_ms = if self.rng.per_mille(100) { self.rng.below(20_000) as i64 - 10_000 } else { 0 };
        let mut config = NodeConfig { incarnation: u64::from(machine.process), ..(*machine.config).clone() };
        self.configure(node, &mut config);
        config.peers.iter_mut().for_each(|peers| peers.starts.insert(0, config.incarnation));
        let machine = &mut self.machines[node];
        machine.config = Arc::new(config);
        let (process, disk_failed) = (machine.process, machine.disk_failed);
        let recovered = self.follow_shard_count(node).and_then(|()| self.read_disk(node));
        // What was to fail in this start fails no more.
        self.machines[node].disk.crash();
        self.tell(node, "START", &format!(", process {process}"));
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) if disk_failed && error.is_of_the_disk => return self.start_is_refused(node, &error.text),
            Err(error) => {
                let text = format!("node {}: {}", node + 1, error.text);
                return self.report("recovery_takes_what_a_crash_leaves", text);
            }
        };
        let is_of_disk = |error: &RecoveryError| disk_failed && error.disk().is_some();
        for (shard, recovered) in recovered.iter().enumerate() {
            let who = Place { node, process, shard }.who();
            self.trace.step(self.now, who, "recovered", &[], format_args!("{:?}", recovered.report));
            let refused = recovered.refused().filter(|(_, error)| !is_of_disk(error));
            let refused = refused.map(|(partition, error)| format!("partition {partition}: {error}"));
            let found = refused.chain(recovered.report.damage.iter().cloned()).next();
            if let Some(text) = found.filter(|_| !self.machines[node].is_hurt) {
                self.judge.report("recovery_takes_what_a_crash_leaves", self.now, format!("node {}: {text}", node + 1));
            }
        }
        // A partition may be refused while the others serve: that is for somebody to see.
        if recovered.iter().flat_map(RecoveredShard::refused).any(|(_, error)| is_of_disk(error)) {
            self.faults.count("refused partitions");
            self.call_operator(node);
        }
        self.machines[node].state = State::Recovering(recovered);
        let at = self.now + self.rng.magnitude(MS..=300 * MS);
        self.queue.push(at, Happening::Starts { node, process });
    }

    /// Gives a node that begins the journals that count. It may be to have another number of shards.
    fn follow_shard_count(&mut self, node: usize) -> Result<(), StartError> {
        let moves = self.stage == Stage::Stirring
            && self.occasion_rng.per_mille(self.plan.faults.move_per_mille)
            && self.strikes(Source::Start);
        let wanted = moves.then(|| self.occasion_rng.within(1..=SHARDS_MAX) as u16);
        let (machine, first) = (&mut self.machines[node], self.plan.nodes[node].shards);
        let mut followed = follow(&machine.disk, &machine.config, first, wanted, |_| {});
        if machine.is_hurt && followed.as_ref().is_err_and(|error| !error.is_of_the_disk) {
            // Where something was lost nothing is moved: whoever runs it leaves the number as it was.
            self.faults.count("refused moves");
            followed = follow(&machine.disk, &machine.config, first, None, |_| {});
        }
        let (config, moved) = followed?;
        machine.config = Arc::new(config);
        if let Some(moved) = moved {
            self.faults.count("other shard counts");
            let shards = machine.config.shards;
            self.tell(node, "MOVED", &format!(" to {shards} shards: {moved:?}"));
        }
        Ok(())
    }

    /// Reads the disk of a node that begins. It may have lost something first.
    fn read_disk(&mut self, node: usize) -> Result<Vec<RecoveredShard>, StartError> {
        let hurt = self.rot(node);
        let recovered = self.machines[node].recover();
        let has_lost_all = recovered.as_ref().is_err_and(|error| error.has_no_journal);
        let Some(path) = hurt.filter(|_| has_lost_all) else { return recovered };
        // That is as good as a lost disk, and the only damage that needs an operator. This one brings it back from a copy.
        self.faults.count("rot refused a start");
        let machine = &self.machines[node];
        let copy = machine.older.as_ref().expect("it was copied before it was hurt");
        rot::put(&machine.disk, copy, &path).expect("a disk can be written to that nobody uses");
        machine.recover()
    }

    /// The disk failed while it was read: the process ends and says so. Somebody starts it again, with the machine if its file
    /// system takes no change any more.
    fn start_is_refused(&mut self, node: usize, why: &str) {
        self.faults.count("refused starts");
        self.tell(node, "REFUSED", &format!(": {why}"));
        let disk = &self.machines[node].disk;
        if disk.is_read_only() {
            disk.power_loss();
        }
        let down = self.rng.magnitude(MS..=2 * SECOND);
        self.end_process(node, false, down);
    }

    /// The disk of a node that begins may have lost something, as others can make up for it. Gives the file that was hurt.
    fn rot(&mut self, node: usize) -> Option<String> {
        if self.stage != Stage::Stirring || self.plan.faults.rots != Some(node) || self.machines[node].disk_failed {
            return None;
        }
        let mut rng = self.occasion_rng.fork();
        let is_hurt = rng.per_mille(self.plan.faults.rot_per_mille) && self.strikes(Source::Rot);
        let machine = &mut self.machines[node];
        let copy = rot::copy(&machine.disk).expect("nothing fails before the start has begun");
        let older = machine.older.take();
        let hurt = is_hurt.then(|| rot::hurt(&machine.disk, (&copy, older.as_ref()), &mut rng));
        machine.older = Some(copy);
        let hurt = hurt?.expect("a disk can be written to that nobody uses")?;
        machine.is_hurt = true;
        self.saw(What::DiskHurt { node: NodeId(node as u32 + 1) });
        self.faults.count("rot");
        self.tell(node, "ROT", &format!(": {}", hurt.what));
        Some(hurt.path)
    }

    pub(super) fn starts(&mut self, node: usize, process: u32) {
        let machine = &mut self.machines[node];
        if machine.process != process || !matches!(machine.state, State::Recovering(_)) {
            return;
        }
        let State::Recovering(recovered) = std::mem::replace(&mut machine.state, State::Running) else { return };
        let now = machine.reads_clock(self.now);
        let mut started = Vec::new();
        for (shard, recovered) in recovered.into_iter().enumerate() {
            let (id, config, mut outputs) = (ShardId(shard as u16), machine.config.clone(), Vec::new());
            let shard = Shard::start(config, id, recovered, self.rng.draw(), now, &mut outputs);
            machine.shards.push(Slot::new(shard));
            started.push(outputs);
        }
        self.saw(What::ClockTaken { wall_ms: now.wall.0 });
        self.look_at_clocks();
        for (shard, outputs) in started.into_iter().enumerate() {
            let place = Place { node, process, shard };
            self.carry_out(place, outputs);
            self.plan_round(place);
        }
    }

    /// The process dies; with its machine, if that loses its power.
    pub(super) fn crash(&mut self, node: usize, with_power: bool, down: Time) {
        if self.machines[node].is_down() {
            return;
        }
        self.faults.count(if with_power { "power losses" } else { "kills" });
        self.tear_what_is_under_way(node);
        if with_power {
            self.machines[node].disk.power_loss();
        }
        self.tell(node, if with_power { "POWER LOSS" } else { "KILL" }, "");
        self.end_process(node, with_power, down);
    }

    fn end_process(&mut self, node: usize, in_silence: bool, down: Time) {
        self.look_at_logs_of(node);
        self.lose_links_of(node, in_silence);
        let machine = &mut self.machines[node];
        machine.state = State::Down;
        machine.shards.clear();
        machine.disk.crash();
        machine.disk_failed = machine.disk.is_filled() || machine.disk.is_read_only();
        machine.needs_operator = false;
        if machine.duty == Duty::Leaving {
            return self.recycle(node);
        }
        // Once the faults are over somebody starts it at once.
        let down = if self.stage > Stage::Stirring { MS } else { down };
        self.queue.push(self.now + down, Happening::Begins { node });
    }

    /// A node is asked to stop in order.
    pub(super) fn stop(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        if !matches!(machine.state, State::Running) {
            return;
        }
        machine.state = State::Stopping;
        let (process, shards) = (machine.process, machine.shards.len());
        let at = self.now + machine.config.limits.drain_ms * MS + STOP_SLACK;
        self.tell(node, "STOP", "");
        (0..shards).for_each(|shard| self.give(Place { node, process, shard }, Input::Stop));
        self.queue.push(at, Happening::StopIsOverdue { node, process });
    }

    pub(super) fn shard_has_stopped(&mut self, place: Place) {
        let machine = &mut self.machines[place.node];
        machine.shards[place.shard].is_stopped = true;
        if machine.shards.iter().all(|slot| slot.is_stopped) {
            self.tell(place.node, "STOPPED", "");
            let down = self.rng.magnitude(MS..=self.plan.faults.down_max);
            self.end_process(place.node, false, down);
        }
    }

    pub(super) fn stop_is_overdue(&mut self, node: usize, process: u32) {
        let machine = &self.machines[node];
        if machine.process == process && !machine.is_down() {
            let late: Vec<_> = (0..machine.shards.len()).filter(|shard| !machine.shards[*shard].is_stopped).collect();
            let text = format!("node {}: shards {late:?} have not stopped", node + 1);
            self.report("an_orderly_stop_ends_in_time", text);
        }
    }

    pub(super) fn shard_is_ready(&mut self, place: Place) {
        let machine = &mut self.machines[place.node];
        machine.shards[place.shard].is_ready = true;
        if machine.is_ready() {
            machine.was_ready = true;
            let replacer = machine.replacer.take();
            self.tell(place.node, "READY", "");
            replacer.into_iter().for_each(|client| self.retire(client));
        }
    }
}
