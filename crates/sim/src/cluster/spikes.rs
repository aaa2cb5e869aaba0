//! Load spikes: for a moment, all clients bound to one partition send as much as they can without waiting for
//! responses. Clusters with spikes have small limits. Spikes use their own random stream, so they do not perturb the
//! others.

use std::ops::RangeInclusive;

use lockgate_wire::PartitionId;

use super::stages::Stage;
use super::{Cluster, SimEvent};
use crate::history::ClientNo;
use crate::oracle::ClientInput;
use crate::reduction::Source;
use crate::time::{MS, Time};

/// The number of spikes in the chaos stage.
const SPIKES: RangeInclusive<u64> = 1..=3;
/// The duration of a spike. It is short because all of its data is replicated, and read several times.
const DURATION: RangeInclusive<Time> = 10 * MS..=200 * MS;

impl Cluster {
    /// Schedules all spikes.
    pub(super) fn schedule_spikes(&mut self) {
        let Some(mut rng) = self.plan.spikes.clone() else { return };
        let partitions = self.board.partitions();
        for _ in 0..rng.within(SPIKES) {
            let (partition, at) = (*rng.pick(&partitions), self.now + rng.below(self.plan.chaos));
            let until = at + rng.magnitude(DURATION);
            self.queue.push(at, SimEvent::StartSpike { partition, until });
        }
    }

    pub(super) fn start_spike(&mut self, partition: PartitionId, until: Time) {
        if self.stage != Stage::Chaos || !self.should_inject(Source::LoadSpike) {
            return;
        }
        self.faults.count("load spikes");
        self.spike = Some((partition, until));
        for client in 0..self.clients.len() {
            if self.is_in_spike(client) {
                self.notify_client(client, ClientInput::SpikeStarts);
            }
        }
    }

    /// Whether a client must send at its maximum rate.
    pub(super) fn is_in_spike(&self, client: usize) -> bool {
        let bound = self.board.bound_partitions.get(&(client as ClientNo));
        self.spike.is_some_and(|(partition, until)| self.now < until && bound == Some(&partition))
    }
}
