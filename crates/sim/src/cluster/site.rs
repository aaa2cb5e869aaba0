//! Infrastructure faults: power outages of all nodes, slow disks and wall-clock jumps. They use their own random
//! stream, so they do not perturb the faults of single nodes.

use super::stages::Stage;
use super::{Cluster, SimEvent};
use crate::history::Observation;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::world::{Slow, draw_clock_jump};

/// The longest time for which a disk is slow.
const SLOW_MAX: Time = 15 * SECOND;

impl Cluster {
    pub(super) fn schedule_site_fault(&mut self) {
        if let Some(every) = self.plan.faults.site_every {
            let at = self.now + self.site_rng.below(2 * every);
            self.queue.push(at, SimEvent::SiteFault);
        }
    }

    pub(super) fn site_fault(&mut self) {
        if self.stage != Stage::Chaos {
            return;
        }
        let mut rng = self.site_rng.fork();
        if self.should_inject(Source::Site) {
            self.inject_site_fault(&mut rng);
        }
        self.schedule_site_fault();
    }

    fn inject_site_fault(&mut self, rng: &mut Rng) {
        let node = rng.below(self.machines.len() as u64) as usize;
        if rng.per_mille(self.plan.faults.outage_per_mille) {
            self.outage(rng);
        } else if rng.per_mille(self.plan.faults.slow_disk_per_mille) {
            self.slow_disk_down(node, rng);
        } else {
            self.faults.count("clock jumps");
            // A clock that is already wrong is corrected.
            let is_right = self.machines[node].wall_jump_ms == 0;
            let ahead_ms = if is_right { self.board.clock_jump(draw_clock_jump(rng)) } else { 0 };
            self.trace_node(node, "CLOCK", &format!(" is {ahead_ms} ms ahead"));
            self.set_clock(node, ahead_ms);
        }
    }

    /// All nodes lose power at once. No acknowledged data may be lost, because a majority has synced it.
    fn outage(&mut self, rng: &mut Rng) {
        self.faults.count("outages");
        for node in 0..self.machines.len() {
            if self.machines[node].is_down() {
                // The unsynced writes of its last process were still in the page cache.
                self.machines[node].disk.power_loss();
                self.trace_node(node, "POWER LOSS", ", no process runs");
            }
            let down = rng.magnitude(MS..=self.plan.faults.down_max);
            self.crash(node, true, down);
        }
    }

    /// Slows a disk down, at most until the faults end.
    fn slow_disk_down(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("slow disks");
        let lasts = rng.magnitude(200 * MS..=SLOW_MAX);
        let until = (self.now + lasts).min(self.chaos_end());
        self.trace_node(node, "DISK SLOW", &format!(" until {:.6} s", until as f64 / 1e9));
        self.machines[node].slow = Some(Slow::draw(until, rng));
    }

    /// Sets a node's wall clock `ahead_ms` ahead of the true time. Its process slews towards it, but uses it unchanged
    /// for a replica that starts now.
    pub(super) fn set_clock(&mut self, node: usize, ahead_ms: i64) {
        self.machines[node].wall_jump_ms = ahead_ms;
        self.store.iter_mut().for_each(|store| store.clock_jumps(node, ahead_ms));
        let wall_ms = self.machines[node].read_clock(self.now).wall.0;
        self.record(Observation::ClockAdopted { wall_ms });
        self.record_clocks();
    }

    pub(super) fn record_clocks(&mut self) {
        let ms = self.machines.iter().map(|machine| machine.wall_skew_ms + machine.wall_jump_ms).max().unwrap_or(0);
        self.record(Observation::ClocksAhead { ms });
    }
}
