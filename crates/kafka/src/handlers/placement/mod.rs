//! The requests of Kafka's placement tools. They name brokers by id, so each broker needs an id of its own.

pub(crate) mod elections;
pub(crate) mod reassignments;
pub(super) mod throttle;

use std::collections::BTreeSet;

use lockgate_catalog::ClusterView;
use lockgate_wire::{Error, ErrorKind, NodeId, proto};

use super::brokers::Brokers;
use super::operations::Authorized;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome};

/// Checks that the login may place replicas, and that the client's broker ids are node ids. `remedy` is our own command.
pub(super) async fn admit(cx: &Cx, remedy: &str) -> Outcome<()> {
    Authorized::load(cx).await?.check_manages_cluster()?;
    let brokers = Brokers::load(cx).await.map_err(Failure::of_cluster)?;
    let Some(node) = cx.view().lasting_brokers().find(|node| brokers.all().all(|one| one.id != node.0 as i32)) else {
        return Ok(());
    };
    let message = format!(
        "node {node} shares its address with other brokers or has none, so Kafka's tools cannot tell it apart; use {remedy}"
    );
    Err(Failure::new(Code::InvalidRequest, message))
}

pub(super) fn invalid_assignment(message: impl Into<String>) -> Failure {
    Failure::new(Code::InvalidReplicaAssignment, message)
}

/// A partition's list of brokers as the engine takes it.
pub(super) fn nodes(view: &ClusterView, partition: u32, brokers: &[i32]) -> Outcome<proto::ReplicaNodes> {
    let is_unknown = |id: &&i32| !view.nodes.contains_key(&NodeId(id.cast_unsigned()));
    if let Some(id) = brokers.iter().find(is_unknown) {
        return Err(invalid_assignment(format!("partition {partition} is assigned to the unknown broker {id}")));
    }
    if brokers.is_empty() || BTreeSet::from_iter(brokers).len() < brokers.len() {
        return Err(invalid_assignment(format!("partition {partition} needs one or more brokers, each named once")));
    }
    Ok(proto::ReplicaNodes { partition, nodes: brokers.iter().map(|id| id.cast_unsigned()).collect() })
}

/// The assignment of new partitions, which are numbered from `first`. All have the same number of replicas.
pub(super) async fn of_new(cx: &Cx, first: u32, lists: &[Vec<i32>]) -> Outcome<Vec<proto::ReplicaNodes>> {
    if lists.is_empty() {
        return Ok(Vec::new());
    }
    admit(cx, "counts instead of an assignment, and then `lockgate cluster assign`").await.map_err(|failure| {
        if failure.code == Code::InvalidRequest { invalid_assignment(failure.message) } else { failure }
    })?;
    let view = cx.view();
    let assignment =
        (first..).zip(lists).map(|(partition, list)| nodes(&view, partition, list)).collect::<Outcome<_>>()?;
    if lists.iter().any(|list| list.len() != lists[0].len()) {
        return Err(invalid_assignment("the partitions have different numbers of replicas; give each the same"));
    }
    Ok(assignment)
}

/// For a request to the catalog that has an assignment.
pub(super) fn failure(error: Error) -> Failure {
    match error.kind {
        ErrorKind::InvalidRequest | ErrorKind::NotSupported => invalid_assignment(error.message),
        _ => Failure::of_admin(error),
    }
}
