//! Moving replicas off disks that are above the high watermark, including those that are already full.

use super::constraints::Fit;
use super::draft::Draft;
use super::targets::Targets;
use crate::movement::MoveReason;

/// Returns whether pacing holds back a move.
pub(super) fn plan(draft: &mut Draft) -> bool {
    let (targets, mut is_waiting) = (Targets::new(draft), false);
    let mut sources: Vec<usize> = (0..draft.nodes.len()).filter(|node| draft.nodes[*node].is_running).collect();
    loop {
        let nodes = &draft.nodes;
        let fill = |node: usize| nodes[node].space.fill(0);
        sources.retain(|node| nodes[*node].space.is_filling(0));
        sources.sort_by(|a, b| fill(*a).total_cmp(&fill(*b)));
        let Some(from) = sources.pop() else { return is_waiting };
        let emptier = nodes.eligible().filter(|to| nodes[*to].space.relieves(0, &nodes[from].space));
        let mut shortlist = targets.shortlist(emptier, fill);
        shortlist.sort_by_key(|to| !draft.can_receive(*to));
        match shortlist.into_iter().find_map(|to| Some((choose(draft, from, to)?, to))) {
            Some((partition, to)) if draft.can_send(Some(from)) && draft.can_receive(to) => {
                draft.start(partition, Some(from), Some(to), MoveReason::DiskSpace);
                sources.push(from);
            }
            Some(_) => (draft.plan.has_work, is_waiting) = (true, true),
            None => {}
        }
    }
}

/// The replica whose size is closest to the excess. Pins and `prefer_leader` yield only if no other replica can move.
fn choose(draft: &Draft, from: usize, to: usize) -> Option<usize> {
    let (source, target) = (&draft.nodes[from].space, &draft.nodes[to].space);
    let size = |partition: usize| draft.partitions[partition].size_bytes;
    let is_movable = |&at: &usize| {
        size(at) > 0
            && draft.is_free_for(at, to)
            // A reassignment would move the replica back.
            && draft.partitions[at].assignment.reassignment().is_none()
            && draft.fit(at, to) > Fit::Excluded
            && draft.keeps_zones_spread(at, from, to)
            && target.relieves(size(at), source)
    };
    // By ratio: a replica of three times the excess is of more use than one of a thousandth.
    let distance = |at: usize| size(at).ilog2().abs_diff(source.excess_bytes().max(1).ilog2());
    draft.replicas.scattered(from, 0).filter(is_movable).min_by_key(|at| (!draft.permits(*at, from, to), distance(*at)))
}
