//! What replicas have committed, looked at again and again while a run goes on: in the end one of several logs may have taken the others'
//! place. For the same reason each removal of a log is looked at.

use lockgate_engine::limits::RECOVERY_TERMS;
use lockgate_wire::NodeId;
use lockgate_wire::replication::Envelope;

use super::finale::directory_of;
use super::{Cluster, Happening};
use crate::invariants::{committed_logs_agree, fenced_replicas_stay_out, only_the_given_up_is_removed};
use crate::time::{MS, Time};

/// How often it is looked at.
const LOOK_EVERY: Time = 50 * MS;

impl Cluster {
    pub(super) fn look_at_logs(&mut self) {
        (0..self.machines.len()).for_each(|node| self.look_at_logs_of(node));
        self.queue.push(self.now + LOOK_EVERY, Happening::LookAtLogs);
    }

    /// Looks at all replicas of a node that runs.
    pub(super) fn look_at_logs_of(&mut self, node: usize) {
        let mut verdict = Ok(());
        for shard in self.machines[node].shards.iter().map(|slot| &slot.shard) {
            for (group, status, term) in shard.group_statuses() {
                let Some((replica, voters)) = shard.group_voters(group) else { continue };
                self.fences.reached(group, replica, status.term);
                // A recovery may commit entries that the fenced majority has overwritten.
                let era = status.term.0 / RECOVERY_TERMS;
                let positions = [status.applied, status.committed, status.last];
                verdict = verdict.and(self.committed.entry(era).or_default().check(group, positions, term));
                self.replicas.applied(group, (era, status.applied), voters);
            }
        }
        self.hold(committed_logs_agree::NAME, verdict.map_err(|text| format!("node {}: {text}", node + 1)));
    }

    /// A node sends these messages to other replicas.
    pub(super) fn look_at_fences(&mut self, envelopes: &[Envelope]) {
        for envelope in envelopes {
            let is_fenced = |replica| self.views.is_fenced(&self.catalog, envelope.group, replica);
            let verdict = self.fences.check(envelope, is_fenced);
            self.hold(fenced_replicas_stay_out::NAME, verdict);
        }
    }

    /// A node begins to remove a directory.
    pub(super) fn look_at_removal(&mut self, node: usize, path: &str) {
        let catalog = self.catalog.clone();
        if let Some(assignment) = catalog.assignments().find(|assignment| directory_of(assignment.partition) == path) {
            (0..self.machines.len()).for_each(|node| self.look_at_logs_of(node));
            self.hold(only_the_given_up_is_removed::NAME, self.replicas.check(assignment, NodeId(node as u32 + 1)));
        }
    }
}
