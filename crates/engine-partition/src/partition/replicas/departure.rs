//! Replicas that have moved away or were fenced, and leaderships that belong on other nodes.

use lockgate_catalog::view::{Assignment, ClusterView};
use lockgate_consensus::Configuration;
use lockgate_engine_base::api::output::{About, Level};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::replication::Envelope;
use lockgate_wire::{GroupId, NodeId, PartitionId};

use super::Replicas;
use super::assignment::remove_directory;

impl Replicas {
    /// Notes that a local replica is to be deleted. The view must know the replica's id: only then is its absence the
    /// result of a committed removal. A group's only member is always kept, since no other has its data.
    pub(super) fn note_departure(&mut self, raft: &Raft, view: &ClusterView, assignment: &Assignment) {
        let Some(replica) = self.partitions.get(&assignment.partition).map(|partition| &partition.replica) else {
            return;
        };
        let is_only_copy = raft.host.configuration(replica.group) == Some(&Configuration::sole(replica.id));
        if view.has_allocated(replica.id) && (!is_only_copy || assignment.is_fenced(replica.id)) {
            self.departing.insert(assignment.partition);
        }
    }

    /// Advances the deletion of departed replicas. Returns the partitions whose files are being discarded.
    #[inline]
    pub fn discard_departed(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        view: &ClusterView,
    ) -> Vec<PartitionId> {
        let mut discarded = Vec::new();
        if self.departing.is_empty() {
            return discarded;
        }
        for id in std::mem::take(&mut self.departing) {
            let Some(((topic, assignment), old)) =
                view.topic(id.topic).zip(view.assignment(id)).zip(self.partitions.get(&id))
            else {
                continue;
            };
            // Any other new replica on this node takes over the old one's files when its leader addresses it.
            let successor = assignment.replica_on(env.node.node);
            if successor.is_some_and(|new| new <= old.replica.id || !assignment.restarts_with(new)) {
                continue;
            }
            let progress = self.discard(env, outbox, raft, id);
            discarded.extend(progress.map(|_| id));
            if progress != Some(true) {
                self.departing.insert(id);
            } else if let Some(successor) = successor {
                self.start_empty(env, outbox, raft, topic, assignment, successor);
            } else if let Some(partition) = self.partitions.remove(&id) {
                self.groups.remove(&partition.replica.group);
                self.share_tail(env);
                let message = format!("partition {id} has moved to other nodes; its local data is deleted");
                outbox.log_about(Level::Info, About::default().of(id), message);
            }
        }
        discarded
    }

    /// Removes what a crash or a damaged journal has left of replicas that are elsewhere now. The view must be as
    /// recent as any that this node has used.
    pub(super) fn remove_strays(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, view: &ClusterView) {
        let own = env.node.node;
        let is_elsewhere = |assignment: &Assignment| assignment.replica_on(own).is_none();
        let strays = self.leftover.extract_if(.., |id, leftover| {
            // A catalog that was rolled back does not know a later replica, and so has not removed it.
            leftover.replica.is_none_or(|replica| view.has_allocated(replica))
                && view.assignment(*id).is_some_and(|one| is_elsewhere(one))
        });
        strays.for_each(|(id, _)| remove_directory(outbox, id));
        let suspects: Vec<GroupId> = raft.host.suspects().filter(|group| !self.groups.contains_key(group)).collect();
        if suspects.iter().any(|group| group.0 > 0) {
            for assignment in view.assignments().filter(|one| suspects.contains(&one.group)) {
                if is_elsewhere(assignment) {
                    raft.host.remove(assignment.group);
                } else if outbox.locations.of(assignment.partition) != env.shard {
                    raft.host.disown(assignment.group);
                }
            }
        }
    }

    /// Records the fences of this node's replicas in a view that it may have used before it restarted.
    pub fn presume_fences(&mut self, view: &ClusterView) {
        let local = self.partitions.keys().filter_map(|id| view.assignment(*id));
        self.fences.extend(local.filter_map(|assignment| Some((assignment.group, assignment.recovery?))));
    }

    /// Whether a message comes from a replica that a recovery has fenced.
    pub fn is_fenced(&self, envelope: &Envelope) -> bool {
        self.fences.get(&envelope.group).is_some_and(|recovery| recovery.fences(envelope.from))
    }

    /// Transfers every leadership that another replica is willing to take.
    pub fn shed_leaderships(&self, raft: &mut Raft) {
        let led = self.partitions.values().filter(|partition| partition.replica.is_serving());
        led.for_each(|partition| raft.shed_leadership(partition.replica.group, |_| true));
    }

    /// Transfers these partitions' leaderships to fit nodes, within their topics' `prefer_leader`. Keeps the
    /// partitions that have a transfer in progress.
    pub fn yield_leaderships(
        &self,
        env: &Env,
        raft: &mut Raft,
        partitions: &mut Vec<PartitionId>,
        is_better: impl Fn(NodeId) -> bool,
    ) {
        partitions.retain(|id| {
            self.partitions.get(id).map(|one| &one.replica).filter(|one| one.is_serving()).is_some_and(|replica| {
                if !raft.host.is_transferring(replica.group) {
                    let node_of = |other| env.view.assignment(*id)?.node_of(other);
                    raft.shed_leadership(replica.group, |other| {
                        node_of(other).is_some_and(&is_better) && replica.may_yield_to(env, other)
                    });
                    // Availability comes before the topic's leader preference.
                    if !raft.host.is_transferring(replica.group) {
                        raft.shed_leadership(replica.group, |other| node_of(other).is_some_and(&is_better));
                    }
                }
                raft.host.is_transferring(replica.group)
            })
        });
    }

    /// Elections ignore `prefer_leader`, so a winner that does not match it transfers the leadership to one that does.
    pub fn follow_leader_preferences(&self, env: &Env, raft: &mut Raft) {
        for replica in self.partitions.awake().map(|partition| &partition.replica) {
            if replica.is_serving() && !replica.suits_as_leader(env, replica.id) {
                raft.shed_leadership(replica.group, |other| {
                    replica.suits_as_leader(env, other) && replica.may_yield_to(env, other)
                });
            }
        }
    }
}
