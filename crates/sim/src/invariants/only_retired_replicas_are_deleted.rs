//! A replica's files are deleted only after the catalog has committed that its topic is deleted, that another replica
//! replaces it, or that it is fenced; or after it has left both the assignment and its Raft group. No other check would
//! detect a wrong deletion, because the other replicas repair it.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::Assignment;
use lockgate_wire::{GroupId, LogIndex, NodeId, ReplicaId};

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "only_retired_replicas_are_deleted";

/// The known replicas of all groups.
#[derive(Default)]
pub struct Replicas {
    /// The replicas that each node was assigned. Ids grow.
    placed: BTreeMap<(GroupId, NodeId), BTreeSet<ReplicaId>>,
    /// The voters of each group, according to the replica that has applied the most.
    voters: BTreeMap<GroupId, ((u64, LogIndex), Vec<ReplicaId>)>,
}

impl Replicas {
    /// Some node has a view with this replica. Returns whether it is new and its node had another one before.
    pub fn placed(&mut self, group: GroupId, node: NodeId, replica: ReplicaId) -> bool {
        let placed = self.placed.entry((group, node)).or_default();
        placed.insert(replica) && placed.len() > 1
    }

    /// Records a replica's voters at `position`: the number of recoveries of its group, and its applied index.
    pub fn applied(&mut self, group: GroupId, position: (u64, LogIndex), voters: impl Iterator<Item = ReplicaId>) {
        if self.voters.get(&group).is_none_or(|(known, _)| *known < position) {
            self.voters.insert(group, (position, voters.collect()));
        }
    }

    /// A node removes a partition's files, while the newest catalog has this assignment.
    pub fn check(&self, assignment: &Assignment, node: NodeId) -> Verdict {
        let Assignment { partition, group, .. } = assignment;
        let Some(placed) = self.placed.get(&(*group, node)) else { return Ok(()) };
        let needed = match assignment.replica_on(node) {
            Some(replica) => Some(replica).filter(|replica| placed.first() == Some(replica)),
            None => placed.last().copied().filter(|replica| {
                let votes = self.voters.get(group).is_some_and(|(_, voters)| voters.contains(replica));
                votes && !assignment.is_fenced(*replica)
            }),
        };
        match needed {
            Some(replica) => {
                Err(format!("node {node} removes the files of partition {partition}, but replica {replica} is in use"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::movement::Recovery;

    use super::super::testing_catalog::assignment;
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const NODE: NodeId = NodeId(2);

    #[test]
    fn files_may_be_deleted_only_once_the_replica_is_replaced() {
        let mut replicas = Replicas::default();
        replicas.placed(GROUP, NODE, ReplicaId(5));
        assert!(replicas.check(&assignment(&[(2, 5)]), NODE).is_err());
        replicas.placed(GROUP, NODE, ReplicaId(9));
        assert_eq!(replicas.check(&assignment(&[(2, 9)]), NODE), Ok(()));
    }

    #[test]
    fn a_moved_replica_keeps_its_files_until_it_has_left_its_group_or_is_fenced() {
        let (mut replicas, moved) = (Replicas::default(), assignment(&[(3, 6)]));
        replicas.placed(GROUP, NODE, ReplicaId(5));
        replicas.applied(GROUP, (0, LogIndex(10)), [5, 6].map(ReplicaId).into_iter());
        replicas.applied(GROUP, (0, LogIndex(9)), [ReplicaId(6)].into_iter());
        assert!(replicas.check(&moved, NODE).is_err());
        let fenced =
            Assignment { recovery: Some(Recovery { survivor: 6, fence: 6, ..Recovery::default() }), ..moved.clone() };
        assert_eq!(replicas.check(&fenced, NODE), Ok(()));
        replicas.applied(GROUP, (0, LogIndex(11)), [ReplicaId(6)].into_iter());
        assert_eq!(replicas.check(&moved, NODE), Ok(()));
    }
}
