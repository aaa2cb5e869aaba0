//! Schedules and injects node and network faults.

use super::World;
use super::events::{SimEvent, Toward};
use super::stages::Stage;
use crate::reduction::Source;
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};
use crate::trace::Origin;

/// The longest time until the operator kills a process whose storage has failed.
const OPERATOR_DELAY: Time = 3 * SECOND;
/// The maximum number of syncs that succeed before the injected failure.
const SYNCS_MAX: u64 = 30;

impl World {
    /// Counts an opportunity for a fault from this source. Returns the fault's own random stream if it must be
    /// injected.
    pub(super) fn should_inject(&mut self, source: Source) -> Option<Rng> {
        let chance = self.fault_rng.fork();
        self.reduction.should_inject(source, &mut self.opportunities).then_some(chance)
    }

    pub(super) fn schedule_network_fault(&mut self) {
        if let Some(mean) = self.plan.faults.network_every {
            let at = self.now + self.fault_rng.within(1..=2 * mean);
            self.queue.push(at, SimEvent::NetworkFault);
        }
    }

    pub(super) fn schedule_node_fault(&mut self) {
        if let Some(mean) = self.plan.faults.node_every {
            let at = self.now + self.fault_rng.within(1..=2 * mean);
            self.queue.push(at, SimEvent::NodeFault);
        }
    }

    /// Resets, silences or stalls a connection, or pauses a client's reading.
    pub(super) fn network_fault(&mut self) {
        if self.stage != Stage::Chaos {
            return;
        }
        self.schedule_network_fault();
        let Some(mut rng) = self.should_inject(Source::Link) else { return };
        let links: Vec<_> = self.links.keys().copied().collect();
        if links.is_empty() {
            return;
        }
        let number = *rng.pick(&links);
        let kind = rng.below(6);
        let name = ["cuts", "cuts", "dead links", "deaf links", "link stalls", "client pauses"][kind as usize];
        self.trace.step(self.now, Origin::World, "FAULT", &[number, kind], format_args!("{name}: c{number}"));
        self.faults.count(name);
        let (first, second) = (rng.magnitude(MS..=SECOND), rng.magnitude(MS..=SECOND));
        let stall_until = self.now + rng.magnitude(MS..=10 * SECOND);
        let Some(link) = self.links.get_mut(&number) else { return };
        match kind {
            // A reset: each side detects it after its own delay.
            0 | 1 => {
                link.to_node.die();
                link.to_client.die();
                self.queue.push(self.now + first, SimEvent::DetectsLoss { link: number, side: Toward::Node });
                self.queue.push(self.now + second, SimEvent::DetectsLoss { link: number, side: Toward::Client });
            }
            // Open but dead, in one or both directions. Only a timeout detects it.
            2 => {
                link.to_node.die();
                link.to_client.die();
            }
            3 => {
                if rng.coin() {
                    link.to_node.die()
                } else {
                    link.to_client.die()
                }
            }
            4 => {
                link.to_node.stall_until(stall_until);
                link.to_client.stall_until(stall_until);
                self.queue.push(stall_until, SimEvent::Arrives { link: number, toward: Toward::Node });
                self.queue.push(stall_until, SimEvent::Arrives { link: number, toward: Toward::Client });
            }
            _ => {
                let client = link.client;
                self.pause_client(client);
            }
        }
    }

    pub(super) fn node_fault(&mut self) {
        if self.stage != Stage::Chaos {
            return;
        }
        self.schedule_node_fault();
        let Some(mut rng) = self.should_inject(Source::Node) else { return };
        if !self.node.is_running() {
            return;
        }
        let faults = &self.plan.faults;
        let parts = [faults.stop_per_mille, faults.write_error_per_mille, faults.sync_error_per_mille];
        let mut draw = rng.below(1000);
        let kind = parts.iter().position(|part| {
            let is_it = draw < *part;
            draw = draw.saturating_sub(*part);
            is_it
        });
        match kind {
            Some(0) => {
                self.faults.count("stops");
                self.stop();
            }
            Some(1) => {
                self.record_fault("write errors");
                self.disk.fail_next_write();
                self.schedule_operator_kill(&mut rng);
            }
            Some(_) => {
                self.record_fault("sync errors");
                self.disk.fail_sync_after(rng.magnitude(0..=SYNCS_MAX));
                self.schedule_operator_kill(&mut rng);
                // A power loss discards the pages that the failed sync left in the cache.
                if rng.coin() {
                    let at = self.now + OPERATOR_DELAY + rng.magnitude(MS..=OPERATOR_DELAY);
                    self.queue.push(at, SimEvent::Crash { with_power: true });
                }
            }
            None => {
                let with_power = rng.per_mille(faults.power_per_mille);
                self.crash(with_power);
            }
        }
    }

    /// Counts and traces a fault.
    pub(super) fn record_fault(&mut self, name: &'static str) {
        self.faults.count(name);
        self.trace.step(self.now, Origin::World, "FAULT", &[], format_args!("{name}"));
    }

    /// Schedules the operator to kill a process whose storage has failed.
    pub(super) fn schedule_operator_kill(&mut self, rng: &mut Rng) {
        let at = self.now + rng.magnitude(MS..=OPERATOR_DELAY);
        self.queue.push(at, SimEvent::NodeIsKilled { process: self.node.incarnation.process });
    }

    /// Kills the process, or cuts the machine's power whether or not a process is running.
    pub(super) fn machine_fails(&mut self, with_power: bool) {
        if self.stage != Stage::Chaos {
            return;
        }
        match (self.node.is_running(), with_power) {
            (true, _) => self.crash(with_power),
            (false, true) => self.lose_power(),
            (false, false) => {}
        }
    }

    pub(super) fn next_crash_is_power_loss(&mut self) -> bool {
        self.fault_rng.per_mille(self.plan.faults.power_per_mille)
    }

    /// May schedule the starting process to crash after a random number of steps. Over many seeds, this covers every
    /// step.
    pub(super) fn schedule_crash_by_steps(&mut self) {
        self.steps_to_fault = None;
        if self.stage == Stage::Chaos
            && self.plan.faults.node_every.is_some()
            && let Some(mut rng) = self.should_inject(Source::Steps)
            && rng.per_mille(self.plan.faults.by_steps_per_mille)
        {
            self.steps_to_fault = Some(rng.magnitude(1..=20_000));
        }
    }

    /// A journal write has ended before an earlier one. May crash the node soon, while that one can still be torn.
    pub(super) fn schedule_crash_after_reordering(&mut self) {
        if self.stage == Stage::Chaos
            && self.plan.faults.node_every.is_some()
            && self.rng.per_mille(30)
            && let Some(mut rng) = self.should_inject(Source::Steps)
        {
            self.faults.count("crashes after reordered writes");
            self.steps_to_fault = Some(rng.magnitude(1..=100));
        }
    }

    /// A replica's move has taken a step.
    pub(super) fn schedule_crash_during_move(&mut self) {
        if self.stage == Stage::Chaos
            && let Some(mut rng) = self.should_inject(Source::Steps)
        {
            self.faults.count("crashes during shard moves");
            self.steps_to_fault = Some(rng.magnitude(1..=50) - 1);
        }
    }

    pub(super) fn count_down_to_fault(&mut self) {
        match &mut self.steps_to_fault {
            None => {}
            Some(0) => {
                self.steps_to_fault = None;
                if self.stage == Stage::Chaos && self.node.is_running() {
                    let with_power = self.next_crash_is_power_loss();
                    self.crash(with_power);
                }
            }
            Some(steps) => *steps -= 1,
        }
    }
}
