//! What strikes around the processes: the power of all nodes at once, how fast a disk is, what a wall clock shows. It draws from a
//! stream of its own, and changes nothing of what strikes the nodes one by one.

use super::finale::Stage;
use super::{Cluster, Happening};
use crate::history::What;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::world::{Slow, draw_clock_jump};

/// How long a disk is slow at most.
const SLOW_MAX: Time = 15 * SECOND;

impl Cluster {
    pub(super) fn plan_site_fault(&mut self) {
        if let Some(every) = self.plan.faults.site_every {
            let at = self.now + self.site_rng.below(2 * every);
            self.queue.push(at, Happening::SiteFault);
        }
    }

    pub(super) fn site_fault(&mut self) {
        if self.stage != Stage::Stirring {
            return;
        }
        let mut rng = self.site_rng.fork();
        if self.strikes(Source::Site) {
            self.strike_site(&mut rng);
        }
        self.plan_site_fault();
    }

    fn strike_site(&mut self, rng: &mut Rng) {
        let node = rng.below(self.machines.len() as u64) as usize;
        if rng.per_mille(self.plan.faults.outage_per_mille) {
            self.outage(rng);
        } else if rng.per_mille(self.plan.faults.slow_disk_per_mille) {
            self.slow_disk_down(node, rng);
        } else {
            self.faults.count("clock jumps");
            // One that is wrong is set right.
            let is_right = self.machines[node].wall_jump_ms == 0;
            let ahead_ms = if is_right { self.board.clock_jump(draw_clock_jump(rng)) } else { 0 };
            self.tell(node, "CLOCK", &format!(" is {ahead_ms} ms ahead"));
            self.set_clock(node, ahead_ms);
        }
    }

    /// All nodes lose their power at the same moment. Nothing may be lost of it that was acknowledged: a majority has synced that.
    fn outage(&mut self, rng: &mut Rng) {
        self.faults.count("outages");
        for node in 0..self.machines.len() {
            if self.machines[node].is_down() {
                // What its last process wrote and did not sync was in memory until now.
                self.machines[node].disk.power_loss();
                self.tell(node, "POWER LOSS", ", no process runs");
            }
            let down = rng.magnitude(MS..=self.plan.faults.down_max);
            self.crash(node, true, down);
        }
    }

    /// It is as fast as ever when the faults end.
    fn slow_disk_down(&mut self, node: usize, rng: &mut Rng) {
        self.faults.count("slow disks");
        let lasts = rng.magnitude(200 * MS..=SLOW_MAX);
        let until = (self.now + lasts).min(self.stir_ends());
        self.tell(node, "DISK SLOW", &format!(" until {:.6} s", until as f64 / 1e9));
        self.machines[node].slow = Some(Slow::draw(until, rng));
    }

    /// A node's wall clock is so far ahead of the true time from now on. Its process follows that slowly, but
    /// takes the clock as it is for a replica that begins then.
    pub(super) fn set_clock(&mut self, node: usize, ahead_ms: i64) {
        self.machines[node].wall_jump_ms = ahead_ms;
        let wall_ms = self.machines[node].reads_clock(self.now).wall.0;
        self.saw(What::ClockTaken { wall_ms });
        self.look_at_clocks();
    }

    pub(super) fn look_at_clocks(&mut self) {
        let ms = self.machines.iter().map(|machine| machine.wall_skew_ms + machine.wall_jump_ms).max().unwrap_or(0);
        self.saw(What::ClocksAhead { ms });
    }
}
