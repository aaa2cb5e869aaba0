//! A replica's files are removed only after the catalog has committed that its topic is deleted, or that another replica takes its place.
//! Nothing else would show a wrong removal: the others make up for it.

use std::collections::BTreeMap;

use lockgate_wire::{NodeId, PartitionId, ReplicaId};

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "only_the_given_up_is_removed";

/// The first replica that each node had of each partition.
#[derive(Default)]
pub struct FirstReplicas(BTreeMap<(PartitionId, NodeId), ReplicaId>);

impl FirstReplicas {
    /// Some node has a view with this replica. Ids grow.
    pub fn placed(&mut self, partition: PartitionId, node: NodeId, replica: ReplicaId) {
        let first = self.0.entry((partition, node)).or_insert(replica);
        *first = replica.min(*first);
    }

    /// A node removes a partition's files, while the newest catalog has this replica there.
    pub fn check(&self, partition: PartitionId, node: NodeId, placed: ReplicaId) -> Verdict {
        if self.0.get(&(partition, node)) == Some(&placed) {
            return Err(format!(
                "node {node} removes the files of partition {partition}, whose replica {placed} it is"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_may_go_once_another_replica_has_the_place_and_not_before() {
        let (mut first, partition, node) = (FirstReplicas::default(), PartitionId::default(), NodeId(2));
        first.placed(partition, node, ReplicaId(5));
        assert!(first.check(partition, node, ReplicaId(5)).is_err());
        first.placed(partition, node, ReplicaId(9));
        assert_eq!(first.check(partition, node, ReplicaId(9)), Ok(()));
    }
}
