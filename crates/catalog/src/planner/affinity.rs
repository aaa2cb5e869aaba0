//! `prefer_leader`: gives each partition a replica on a matching node, and makes that its preferred leader.

use std::cmp::Reverse;

use super::constraints::Fit;
use super::draft::{Availability, Draft};
use crate::movement::MoveReason;

/// Returns whether pacing holds back a change.
pub(super) fn plan(draft: &mut Draft) -> bool {
    let mut is_waiting = false;
    for partition in 0..draft.partitions.len() {
        let state = &draft.partitions[partition];
        let is_due = state.availability == Availability::Free
            && draft.fit(partition, state.leader) == Fit::Follower
            && draft.members(partition).iter().all(|node| draft.eviction(partition, *node).is_none());
        if is_due && !advance(draft, partition) {
            draft.partitions[partition].availability = Availability::Busy;
            (draft.plan.has_work, is_waiting) = (true, true);
        }
    }
    is_waiting
}

/// Plans the partition's next step, if it has one. Returns false if that has to wait.
fn advance(draft: &mut Draft, partition: usize) -> bool {
    let nodes = &draft.nodes;
    let matching = draft.members(partition).iter().copied().filter(|node| draft.fit(partition, *node) == Fit::Leader);
    if matching.clone().next().is_none() {
        return draft.partitions[partition].is_pinned || move_replica(draft, partition);
    }
    let serving = matching.filter(|to| nodes[*to].is_serving);
    match serving.min_by_key(|to| nodes[*to].cost(nodes[*to].load.leaders + 1)) {
        Some(_) if draft.free_changes() == 0 => return false,
        Some(to) => draft.prefer(partition, to),
        None => {}
    }
    true
}

fn move_replica(draft: &mut Draft, partition: usize) -> bool {
    let (nodes, config) = (&draft.nodes, draft.partitions[partition].config);
    let targets = || nodes.eligible().filter(|to| draft.fit(partition, *to) == Fit::Leader);
    if !targets().any(|to| source(draft, partition, to).is_some()) {
        draft.report_unplaceable(partition, |_| {
            let selector = config.prefer_leader.as_ref().map(ToString::to_string).unwrap_or_default();
            format!(
                "no eligible node with free disk space matches prefer_leader = {selector}, so another one leads; add \
                 one, or change the setting"
            )
        });
        return true;
    }
    if !draft.members(partition).iter().any(|from| draft.can_send(Some(*from))) {
        return false;
    }
    let moves =
        targets().filter(|to| draft.can_receive(*to)).filter_map(|to| Some((source(draft, partition, to)?, to)));
    let ready = moves.filter(|(from, _)| draft.can_send(Some(*from)));
    let Some((from, to)) = ready.min_by_key(|(_, to)| nodes[*to].cost(nodes[*to].load.replicas + 1)) else {
        return false;
    };
    draft.start(partition, Some(from), Some(to), MoveReason::Constraint);
    true
}

/// The most loaded member whose replica may go to this node.
fn source(draft: &Draft, partition: usize, to: usize) -> Option<usize> {
    let (nodes, size) = (&draft.nodes, draft.partitions[partition].size_bytes);
    let may_move = |from: &usize| {
        nodes[to].space.has_headroom(size, &nodes[*from].space) && draft.keeps_zones_spread(partition, *from, to)
    };
    let sources = draft.members(partition).iter().copied().filter(may_move);
    sources.max_by_key(|from| (nodes[*from].cost(nodes[*from].load.replicas), Reverse(*from)))
}
