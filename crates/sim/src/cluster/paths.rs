//! Path faults that break no connection: a throttled path between two nodes, where large frames take seconds, and a
//! library client that can reach all nodes but one. Each kind occurs in some clusters and uses its own random stream,
//! so it does not perturb the others.

use std::ops::RangeInclusive;

use super::stages::Stage;
use super::{Cluster, SimEvent};
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{SECOND, Time};

/// The bandwidth of a slow path.
const BYTES_PER_SECOND: RangeInclusive<u64> = 500_000..=5_000_000;
/// The duration of a slow path or a client block in the chaos stage.
const DURATION: RangeInclusive<Time> = SECOND / 2..=12 * SECOND;
/// The mean pause between two such periods.
const PAUSE: Time = 4 * SECOND;

impl Cluster {
    /// Schedules all path faults of the chaos stage.
    pub(super) fn schedule_path_faults(&mut self) {
        let (nodes, from, to) = (self.machines.len(), self.now, self.now + self.plan.chaos);
        if let Some(mut rng) = self.plan.slow_paths.clone() {
            // The last slow path is permanent: healing, rebuilding replicas and restarts must not depend on fast paths.
            let last = (self.chaos_end(), Time::MAX);
            for (at, until) in draw_periods(from, to, &mut rng).into_iter().chain([last]) {
                let one = rng.below(nodes as u64) as usize;
                let path = (one, (one + 1 + rng.below(nodes as u64 - 1) as usize) % nodes);
                let bytes_per_second = rng.magnitude(BYTES_PER_SECOND);
                self.queue.push(at, SimEvent::ThrottlePath { path, bytes_per_second, until });
            }
        }
        if let Some(mut rng) = self.plan.client_blocks.clone() {
            let clients = 0..self.clients.len();
            let users: Vec<usize> = clients.filter(|client| self.clients[*client].actor.uses_library()).collect();
            for (at, until) in draw_periods(from, to, &mut rng) {
                let (client, node) = (*rng.pick(&users), rng.below(nodes as u64) as usize);
                self.queue.push(at, SimEvent::BlockClient { client, node, until });
            }
        }
    }

    pub(super) fn throttle_path(&mut self, path: (usize, usize), bytes_per_second: u64, until: Time) {
        if self.stage == Stage::Chaos && self.should_inject(Source::NetworkPath) {
            self.faults.count("slow paths");
            let (to, ends) = (path.1 + 1, until as f64 / 1e9);
            self.trace_node(
                path.0,
                "SLOW WAY",
                &format!(" to node {to}, {bytes_per_second} bytes/s until {ends:.6} s"),
            );
            self.slow_paths.insert(path, (until, bytes_per_second));
        }
    }

    pub(super) fn on_block_client(&mut self, client: usize, node: usize, until: Time) {
        if self.stage == Stage::Chaos && self.should_inject(Source::NetworkPath) {
            // A reduction may end the faults earlier than planned.
            let until = until.min(self.chaos_end()).max(self.now);
            self.faults.count("blocked clients");
            self.trace_node(node, "SHUTS OUT", &format!(" client {client} until {:.6} s", until as f64 / 1e9));
            self.block_client(client, node, until);
        }
    }
}

/// Draws (start, end) periods that do not overlap, and end by `to`.
pub(super) fn draw_periods(from: Time, to: Time, rng: &mut Rng) -> Vec<(Time, Time)> {
    let (mut periods, mut at) = (Vec::new(), from + rng.below(2 * PAUSE));
    while at < to {
        let until = (at + rng.magnitude(DURATION)).min(to);
        periods.push((at, until));
        at = until + rng.below(2 * PAUSE);
    }
    periods
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_do_not_overlap_or_outlast_the_faults() {
        for seed in 0..50 {
            let periods = draw_periods(SECOND, 41 * SECOND, &mut Rng::new(seed));
            assert!(periods.len() > 1, "seed {seed}: {periods:?}");
            assert!(periods.iter().all(|(at, until)| at < until && *until <= 41 * SECOND), "seed {seed}: {periods:?}");
            assert!(periods.windows(2).all(|pair| pair[0].1 <= pair[1].0), "seed {seed}: {periods:?}");
        }
    }
}
