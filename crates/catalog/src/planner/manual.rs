//! The operator's moves. They follow the planner's rules, apart from balance and the limit on concurrent moves.

use lockgate_wire::{NodeId, PartitionId};

use super::constraints::Fit;
use super::draft::Draft;
use super::nodes::Nodes;
use super::{Observations, Policy, ineligibility};
use crate::ClusterView;

/// Checks that a replica may move now. The error gives the reason and the remedy.
pub fn check_move(
    view: &ClusterView,
    policy: &Policy,
    observations: &Observations,
    partition: PartitionId,
    from: NodeId,
    to: NodeId,
) -> Result<(), String> {
    let draft = Draft::new(view, *policy, Nodes::new(view, observations), observations);
    let at =
        draft.partitions.iter().position(|state| state.assignment.partition == partition).ok_or("it was deleted")?;
    let (state, assignment) = (&draft.partitions[at], draft.partitions[at].assignment);
    if assignment.movement.is_some() || assignment.joining.is_some() || assignment.reassignment().is_some() {
        return Err("one of its replicas is being moved or rebuilt; retry when that has completed".into());
    }
    if assignment.replica_on(from).is_none() || assignment.replica_on(to).is_some() {
        let nodes: Vec<String> = assignment.replicas.iter().map(|placed| placed.node.to_string()).collect();
        return Err(format!("its replicas are on the nodes {}; move one of them to another node", nodes.join(", ")));
    }
    let obstacles = ineligibility(view, observations, to, view.load(to).held);
    if !obstacles.is_empty() {
        return Err(format!("node {to} is not eligible: {}; choose another", obstacles.join(", ")));
    }
    let [source, target] = [from, to].map(|node| draft.nodes.position(node));
    if let Some(selector) = state.config.require.as_ref().filter(|_| draft.fit(at, target) == Fit::Excluded) {
        return Err(format!("node {to} does not match require = {selector}; choose another, or change the setting"));
    }
    if draft.nodes[source].is_serving && !draft.keeps_zones_spread(at, source, target) {
        let zone = &view.nodes[&to].zone;
        return Err(format!("it would be spread less evenly over the zones; choose a node outside zone {zone}"));
    }
    let space = &draft.nodes[target].space;
    if !space.fits(state.size_bytes) {
        let (size, free, reserve) = (state.size_bytes, space.free_bytes(), space.reserve_bytes());
        return Err(format!(
            "it has {size} bytes, and node {to} has {free} bytes of disk space left, of which {reserve} are reserved; \
             choose another"
        ));
    }
    if !state.has_majority() {
        return Err("a move needs a majority of its replicas; start the nodes that are down".into());
    }
    if policy.is_paused {
        return Err("moves are paused; run `lockgate cluster moves resume`".into());
    }
    Ok(())
}
