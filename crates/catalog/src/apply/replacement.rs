//! A replica that lost something is replaced by another one on the same node. Its group changes with it as soon as its leader gets
//! there; nothing of the old one is needed for that.

use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, Generation, NodeId, PartitionId, ReplicaId, Uid};

use super::movement::cancel;
use crate::ids::Ids;
use crate::view::{CATALOG, catalog_replica_parts};
use crate::{Assignment, Catalog, NodeView, Outcome, TopicView};

/// The most topics that one refusal names.
const NAMED_MAX: usize = 50;

impl Catalog {
    pub(crate) fn replace_replica(&mut self, partition: PartitionId, replica: ReplicaId) -> Result<Outcome, Error> {
        let refuse = |why: &str| Err(refusal(partition, replica, why));
        let mut next = self.assignment_of(partition, replica)?;
        // Either replica of a move is dispensable. Another one is rebuilt first, and the move is planned again.
        if next.is_transient(replica) {
            // A report on the copy phase that is still in flight must not complete the removal.
            next.generation.0 += u64::from(next.adding().is_some());
            cancel(&mut next);
            self.put_assignment(next);
            return Ok(Outcome::ReplicaReplaced);
        }
        if next.established() < 3 {
            return refuse("the remaining replicas do not form a majority that has its data");
        }
        if next.joining.is_some_and(|joining| joining != replica) {
            return refuse(
                "another replica of the partition is being replaced; this one must wait until that completes",
            );
        }
        let mut ids = self.ids;
        let id = ids.replica()?;
        self.ids = ids;
        replace(&mut next, replica, id);
        self.put_assignment(next);
        Ok(Outcome::ReplicaReplaced)
    }

    /// Said again, or of one that is lost again meanwhile, it changes nothing.
    pub(crate) fn replica_joined(&mut self, partition: PartitionId, replica: ReplicaId) -> Outcome {
        if let Ok(mut next) = self.assignment_of(partition, replica)
            && next.joining.take_if(|joining| *joining == replica).is_some()
        {
            self.put_assignment(next);
        }
        Outcome::ReplicaReplaced
    }

    pub(crate) fn replace_catalog_replica(&mut self, replica: ReplicaId) -> Result<Outcome, Error> {
        let is_replaced = |(node, known): (&NodeId, &NodeView)| {
            let current = self.view.catalog_replica(*node);
            known.is_joining && catalog_replica_parts(replica).0 == *node && replica < current
        };
        if self.view.nodes.iter().any(is_replaced) {
            // The node says it until it is called.
            return Ok(Outcome::ReplicaReplaced);
        }
        let (node, known) = self.node_with(replica)?;
        self.check_catalog_lives_without(node).map_err(|why| refusal(CATALOG, replica, &why))?;
        let next = NodeView { catalog_since: self.applied, is_joining: true, ..known.clone() };
        Arc::make_mut(&mut self.view.nodes).insert(node, next);
        Ok(Outcome::ReplicaReplaced)
    }

    /// As [`Catalog::replica_joined`].
    pub(crate) fn catalog_replica_joined(&mut self, replica: ReplicaId) -> Outcome {
        if let Ok((node, known)) = self.node_with(replica) {
            let next = NodeView { is_joining: false, ..known.clone() };
            Arc::make_mut(&mut self.view.nodes).insert(node, next);
        }
        Outcome::ReplicaReplaced
    }

    /// What the node had is gone: none of its replicas is what it was, and it may come with another disk.
    pub(crate) fn replace_node(&mut self, node: NodeId) -> Result<Outcome, Error> {
        let Some(known) = self.view.nodes.get(&node) else {
            return Err(refusal_of_node(node, "the node does not exist or was never ready"));
        };
        self.check_catalog_lives_without(node).map_err(|why| refusal_of_node(node, &why))?;
        self.check_topics_live_without(node).map_err(|why| refusal_of_node(node, &why))?;
        let next = NodeView {
            disk: Uid::default(),
            incarnation: 0,
            start: 0,
            catalog_since: self.applied,
            is_joining: !known.membership.is_follower,
            ..known.clone()
        };
        let mut ids = self.ids;
        let mut changed = Vec::new();
        for topic in self.view.topics() {
            changed.extend(without_node(topic, node, &mut ids, self.applied.0)?);
        }
        self.ids = ids;
        changed.into_iter().for_each(|topic| self.view.put_topic(topic));
        Arc::make_mut(&mut self.view.nodes).insert(node, next);
        Ok(Outcome::NodeReplaced)
    }

    /// Why the catalog has to keep its replica on a node, if it has to.
    fn check_catalog_lives_without(&self, node: NodeId) -> Result<(), String> {
        if !self.view.is_voter(node) {
            return Ok(());
        }
        let mut others = self.view.nodes.iter().filter(|(other, _)| **other != node);
        // A new voter that has not caught up was never part of a majority.
        if self.view.voters().count() < 3 && !self.view.nodes[&node].is_joining {
            return Err("the remaining catalog replicas do not form a majority".into());
        }
        match others.find(|(_, other)| other.is_joining) {
            Some((other, _)) => {
                Err(format!("node {other} is still catching up on the catalog; retry when it has finished"))
            }
            None => Ok(()),
        }
    }

    /// The same of topics. All are named, as each of them has to go before the node can be replaced.
    fn check_topics_live_without(&self, node: NodeId) -> Result<(), String> {
        let needed = self.view.topics().filter(|topic| needs(topic, node)).map(|topic| topic.name.as_str());
        let needed: Vec<&str> = needed.collect();
        if needed.is_empty() {
            return Ok(());
        }
        let (named, others) = needed.split_at(needed.len().min(NAMED_MAX));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        Err(format!(
            "the remaining replicas do not form a majority for some partitions of the topics {}{more}; if the node's \
             data is lost, run `lockgate cluster recover` first, with --give-up for partitions that have no other \
             replica, or delete these topics first",
            named.join(", ")
        ))
    }

    fn node_with(&self, replica: ReplicaId) -> Result<(NodeId, &NodeView), Error> {
        let (node, _) = catalog_replica_parts(replica);
        let known = self
            .view
            .nodes
            .get(&node)
            .filter(|_| self.view.is_voter(node) && self.view.catalog_replica(node) == replica);
        let why = || {
            format!(
                "node {node} already has a different replica; if that is also lost, run `lockgate node replace {node}`"
            )
        };
        Ok((node, known.ok_or_else(|| refusal(CATALOG, replica, &why()))?))
    }

    fn assignment_of(&self, partition: PartitionId, replica: ReplicaId) -> Result<Assignment, Error> {
        let assignment = self.view.assignment(partition);
        let assignment = assignment.filter(|placed| placed.replicas.iter().any(|placed| placed.replica == replica));
        assignment
            .map(|assignment| Assignment::clone(assignment))
            .ok_or_else(|| refusal(partition, replica, "the partition no longer has this replica"))
    }

    /// Release 0.6.0 knows the first leader only while its replica exists, and every node has to know the same.
    pub(super) fn forget_first_leader(&self, next: &mut Assignment) {
        let has_founder = next.replicas.iter().any(|placed| next.founders.first() == Some(&placed.replica));
        if !has_founder && !self.view.has_features(crate::features::LEVEL_1) {
            next.first_leader = lockgate_wire::NodeId(0);
        }
    }

    pub(super) fn put_assignment(&mut self, mut next: Assignment) {
        self.forget_first_leader(&mut next);
        let id = next.partition;
        let topic = self.view.topic(id.topic).expect("its assignment was just looked up");
        let mut changed = TopicView::clone(topic);
        changed.partitions[id.partition as usize] = Arc::new(next);
        changed.version = self.applied.0;
        self.view.put_topic(changed);
    }
}

fn replace(assignment: &mut Assignment, lost: ReplicaId, id: ReplicaId) {
    cancel(assignment);
    let is_leaving = assignment.leaving() == Some(lost);
    assignment.movement.iter_mut().filter(|_| is_leaving).for_each(|movement| movement.removing = Some(id.0));
    assignment.replicas.iter_mut().filter(|placed| placed.replica == lost).for_each(|placed| placed.replica = id);
    assignment.joining = (!is_leaving).then_some(id).or(assignment.joining.filter(|joining| *joining != lost));
    assignment.generation = Generation(assignment.generation.0 + 1);
}

/// Whether the node has a replica without which a partition has no majority.
fn needs(topic: &TopicView, node: NodeId) -> bool {
    topic.partitions.iter().any(|placed| {
        placed.established() < 3 && placed.replica_on(node).is_some_and(|replica| !placed.is_transient(replica))
    })
}

/// The topic with other replicas on the node, if it has any there.
fn without_node(topic: &TopicView, node: NodeId, ids: &mut Ids, version: u64) -> Result<Option<TopicView>, Error> {
    let mut changed = None;
    for (number, assignment) in topic.partitions.iter().enumerate() {
        let Some(lost) = assignment.replica_on(node) else { continue };
        if assignment.joining.is_some_and(|joining| joining != lost) {
            let why = format!(
                "another node is still catching up on partition {number} of {}; retry when it has finished. If it is \
                 waiting for this node, delete the topic first",
                topic.name
            );
            return Err(refusal_of_node(node, &why));
        }
        let mut next = Assignment::clone(assignment);
        replace(&mut next, lost, ids.replica()?);
        let changed = changed.get_or_insert_with(|| TopicView { version, ..topic.clone() });
        changed.partitions[number] = Arc::new(next);
    }
    Ok(changed)
}

fn refusal(partition: PartitionId, replica: ReplicaId, why: &str) -> Error {
    let what = if partition == CATALOG { "the catalog".to_owned() } else { format!("partition {partition}") };
    let message = format!("replica {replica} of {what} cannot be replaced now: {why}");
    Error::new(ErrorKind::InvalidRequest, message)
}

fn refusal_of_node(node: NodeId, why: &str) -> Error {
    Error::new(ErrorKind::InvalidRequest, format!("node {node} cannot be replaced: {why}"))
}
