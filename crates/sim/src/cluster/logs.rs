//! What replicas have committed, looked at again and again while a run goes on: in the end one of several logs may have taken the others'
//! place. For the same reason each removal of a log is looked at.

use lockgate_engine::ClusterView;
use lockgate_wire::NodeId;

use super::finale::directory_of;
use super::{Cluster, Happening};
use crate::invariants::{committed_logs_agree, only_the_given_up_is_removed};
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
        let (shards, committed) = (&self.machines[node].shards, &mut self.committed);
        let broken = shards.iter().flat_map(|slot| slot.shard.group_statuses()).find_map(|(group, status, term)| {
            committed.check(group, [status.applied, status.committed, status.last], term).err()
        });
        if let Some(text) = broken {
            self.report(committed_logs_agree::NAME, format!("node {}: {text}", node + 1));
        }
    }

    pub(super) fn note_replicas(&mut self, view: &ClusterView) {
        for assignment in view.assignments() {
            for placed in &assignment.replicas {
                self.first_replicas.placed(assignment.partition, placed.node, placed.replica);
            }
        }
    }

    /// A node begins to remove a directory.
    pub(super) fn look_at_removal(&mut self, node: usize, path: &str) {
        let node = NodeId(node as u32 + 1);
        let assignment = self.catalog.assignments().find(|assignment| directory_of(assignment.partition) == path);
        if let Some(assignment) = assignment
            && let Some(placed) = assignment.replica_on(node)
            && let Err(text) = self.first_replicas.check(assignment.partition, node, placed)
        {
            self.report(only_the_given_up_is_removed::NAME, text);
        }
    }
}
