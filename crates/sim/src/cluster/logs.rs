//! Samples the replicas' commit positions throughout the run, because one log may have overwritten a divergent one by
//! the end. Every deletion of a log is checked for the same reason.

use lockgate_engine::limits::RECOVERY_TERMS;
use lockgate_wire::NodeId;
use lockgate_wire::replication::Envelope;

use super::stages::directory_of;
use super::{Cluster, SimEvent};
use crate::invariants::{
    committed_logs_agree, fenced_replicas_stay_out, leader_leases_never_overlap, only_retired_replicas_are_deleted,
};
use crate::time::{MS, Time};

/// The sampling interval.
const CHECK_INTERVAL: Time = 50 * MS;

impl Cluster {
    pub(super) fn check_logs(&mut self) {
        (0..self.machines.len()).for_each(|node| self.check_logs_of(node));
        self.check_leader_leases();
        self.queue.push(self.now + CHECK_INTERVAL, SimEvent::CheckLogs);
    }

    fn check_leader_leases(&mut self) {
        let mut leases = Vec::new();
        for machine in &self.machines {
            for shard in machine.shards.iter().map(|slot| &slot.shard) {
                let now = machine.read_clock(self.now).mono;
                let held =
                    shard.probe().group_statuses().filter(|(group, ..)| shard.probe().has_leader_lease(*group, now));
                leases.extend(held.map(|(group, status, _)| (group, status.term)));
            }
        }
        self.enforce(leader_leases_never_overlap::NAME, leader_leases_never_overlap::check(leases));
    }

    /// Checks all replicas of a running node.
    pub(super) fn check_logs_of(&mut self, node: usize) {
        let mut verdict = Ok(());
        for shard in self.machines[node].shards.iter().map(|slot| &slot.shard) {
            for (group, status, term) in shard.probe().group_statuses() {
                let Some((replica, voters)) = shard.probe().group_voters(group) else { continue };
                self.fences.reached(group, replica, status.term);
                // A recovery may commit entries that the fenced majority has overwritten.
                let era = status.term.0 / RECOVERY_TERMS;
                let positions = [status.applied, status.committed, status.last];
                verdict = verdict.and(self.committed.entry(era).or_default().check(group, positions, term));
                self.replicas.applied(group, (era, status.applied), voters);
            }
        }
        self.enforce(committed_logs_agree::NAME, verdict.map_err(|text| format!("node {}: {text}", node + 1)));
    }

    /// Checks the Raft messages that a node sends against the fences.
    pub(super) fn check_fences(&mut self, envelopes: &[Envelope]) {
        for envelope in envelopes {
            let is_fenced = |replica| self.views.is_fenced(&self.catalog, envelope.group, replica);
            let verdict = self.fences.check(envelope, is_fenced);
            self.enforce(fenced_replicas_stay_out::NAME, verdict);
        }
    }

    /// Checks a directory removal that a node is starting.
    pub(super) fn check_removal(&mut self, node: usize, path: &str) {
        let catalog = self.catalog.clone();
        if let Some(assignment) = catalog.assignments().find(|assignment| directory_of(assignment.partition) == path) {
            (0..self.machines.len()).for_each(|node| self.check_logs_of(node));
            self.enforce(
                only_retired_replicas_are_deleted::NAME,
                self.replicas.check(assignment, NodeId(node as u32 + 1)),
            );
        }
    }
}
