//! Fault conditions that last for a while and end by themselves, at the latest with the chaos stage.

use super::World;
use super::events::SimEvent;
use super::stages::Stage;
use crate::history::Observation;
use crate::oracle::ClientInput;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::Origin;

/// The longest duration of a condition.
const DURATION_MAX: Time = 30 * SECOND;
/// The longest load spike.
const SPIKE_MAX: Time = SECOND;
/// The maximum free space of a full disk, in bytes.
const LEFT_MAX: u64 = 4 << 20;
/// The maximum number of crashes while the disk is full.
const CRASHES_MAX: u64 = 2;
/// The largest wall-clock jump.
const JUMP_MAX_MS: u64 = 6 * 3_600_000;
/// The slowdown factor of a slow disk.
const SLOWER_BY: u64 = 100;

/// A temporary slowdown of a disk.
#[derive(Clone, Copy)]
pub(crate) struct Slow {
    /// The end of the slowdown.
    until: Time,
    /// The share of operations that hang until then.
    hangs_per_mille: u64,
}

impl Slow {
    /// Draws a slowdown that ends at `until`.
    pub(crate) fn draw(until: Time, rng: &mut Rng) -> Self {
        Self { until, hangs_per_mille: *rng.pick(&[0, 20, 200]) }
    }

    /// The duration of an operation that starts at `begins` and normally takes `usual`. The extra delay ends with the
    /// slowdown at the latest, and the usual duration follows it.
    pub(crate) fn slowed(self, usual: Time, begins: Time, rng: &mut Rng) -> Time {
        let left = self.until.saturating_sub(begins);
        let hangs = rng.per_mille(self.hangs_per_mille);
        usual + if hangs { left } else { (usual * SLOWER_BY).min(left) }
    }
}

/// How far a wall clock is ahead of the true time after a jump, in milliseconds.
pub(crate) fn draw_clock_jump(rng: &mut Rng) -> i64 {
    let jump = rng.magnitude(SECOND / MS..=JUMP_MAX_MS) as i64;
    if rng.coin() { jump } else { -jump }
}

/// A lasting fault condition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Condition {
    /// Foreign files fill the disk.
    FullDisk,
    /// Disk operations take a hundred times as long, and some hang until the condition ends.
    SlowDisk,
    /// The machine's wall clock is hours ahead or behind.
    WrongClock,
    /// Segment and checkpoint writes fail, but journal writes succeed. Ends with the process.
    RefusedFiles,
    /// Producers send at their maximum rate, without waiting for responses.
    LoadSpike,
}

/// All conditions.
pub(super) const CONDITIONS: [Condition; 5] =
    [Condition::FullDisk, Condition::SlowDisk, Condition::WrongClock, Condition::RefusedFiles, Condition::LoadSpike];

impl Condition {
    /// Its source in a reduction.
    fn source(self) -> Source {
        match self {
            Self::FullDisk => Source::FullDisk,
            Self::SlowDisk => Source::SlowDisk,
            Self::WrongClock => Source::WrongClock,
            Self::RefusedFiles => Source::RefusedFiles,
            Self::LoadSpike => Source::LoadSpike,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::FullDisk => "full disks",
            Self::SlowDisk => "slow disks",
            Self::WrongClock => "clock jumps",
            Self::RefusedFiles => "refused files",
            Self::LoadSpike => "load spikes",
        }
    }
}

impl World {
    pub(super) fn schedule_condition(&mut self, condition: Condition) {
        if let Some(mean) = self.plan.faults.conditions_every.get(&condition).copied() {
            let at = self.now + self.fault_rng.within(1..=2 * mean);
            self.queue.push(at, SimEvent::ConditionStarts { condition });
        }
    }

    pub(super) fn condition_starts(&mut self, condition: Condition) {
        if self.stage != Stage::Chaos {
            return;
        }
        self.schedule_condition(condition);
        let Some(mut rng) = self.should_inject(condition.source()) else { return };
        if self.conditions.contains(&condition) {
            return;
        }
        self.conditions.insert(condition);
        self.record_fault(condition.name());
        let lasts_max = if condition == Condition::LoadSpike { SPIKE_MAX } else { DURATION_MAX };
        let lasts = rng.magnitude(200 * MS..=lasts_max);
        self.queue.push(self.now + lasts, SimEvent::ConditionEnds { condition });
        match condition {
            Condition::FullDisk => self.fill_disk(lasts, &mut rng),
            Condition::SlowDisk => self.slow_disk_down(lasts, &mut rng),
            Condition::RefusedFiles => self.disk.refuse_files(self.node.is_running()),
            Condition::LoadSpike => {
                // Skips the clients that the reduction omits.
                let there = (0..self.workload_clients).filter(|client| self.reduction.has(Source::Client(*client)));
                let there: Vec<u32> = there.collect();
                there.into_iter().for_each(|client| self.notify_client(client as usize, ClientInput::SpikeStarts));
            }
            Condition::WrongClock => self.set_clock(self.board.clock_jump(draw_clock_jump(&mut rng))),
        }
    }

    fn fill_disk(&mut self, lasts: Time, rng: &mut Rng) {
        self.disk.fill(if rng.coin() { 0 } else { rng.magnitude(1..=LEFT_MAX) });
        for _ in 0..rng.within(0..=CRASHES_MAX) {
            let with_power = rng.per_mille(self.plan.faults.power_per_mille);
            self.queue.push(self.now + rng.within(1..=lasts), SimEvent::Crash { with_power });
        }
    }

    fn slow_disk_down(&mut self, lasts: Time, rng: &mut Rng) {
        let until = self.now + lasts;
        self.slow = Some(Slow::draw(until, rng));
        self.record(Observation::DiskIsSlow { until });
    }

    /// The duration of a disk operation that starts now and normally takes `usual`.
    pub(super) fn slowed(&mut self, usual: Time) -> Time {
        self.slow.map_or(usual, |slow| slow.slowed(usual, self.now, &mut self.rng))
    }

    pub(super) fn condition_ends(&mut self, condition: Condition) {
        if !self.conditions.remove(&condition) {
            return;
        }
        self.trace.step(self.now, Origin::World, "ENDS", &[], format_args!("{}", condition.name()));
        match condition {
            Condition::FullDisk => self.disk.free_space(),
            Condition::SlowDisk => self.slow = None,
            Condition::WrongClock => self.set_clock(0),
            Condition::RefusedFiles => self.disk.refuse_files(false),
            Condition::LoadSpike => {}
        }
    }

    /// Whether producers must send at their maximum rate.
    pub(super) fn is_spike(&self) -> bool {
        self.conditions.contains(&Condition::LoadSpike)
    }

    /// Ends all conditions.
    pub(super) fn end_conditions(&mut self) {
        CONDITIONS.into_iter().for_each(|condition| self.condition_ends(condition));
    }
}
