//! Balancing replicas: from the most loaded node to the least loaded one, without crowding a zone or
//! undoing the balance of [sizes](super::sizes).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::draft::{Availability, Draft};
use super::index::SAMPLE;
use super::nodes::{Node, Share, is_worthwhile};
use super::sizes::Scale;
use super::targets::Targets;
use crate::movement::MoveReason;

/// Whether a node has a replica that could go to another one.
#[derive(PartialEq, Eq)]
enum Supply {
    Now,
    /// After the partition's current move.
    Later,
    Never,
}

enum Relief {
    Started,
    Waiting,
    Impossible,
}

pub(super) fn balance(draft: &mut Draft, share: Share) {
    let mut sources: Vec<usize> = (0..draft.nodes.len()).filter(|node| draft.nodes[*node].is_serving).collect();
    let (mut waiting, mut bounds, scale) = (BTreeSet::new(), Targets::new(draft), Scale::new(draft));
    loop {
        sources.sort_by_key(|&at| (draft.nodes[at].cost(draft.nodes[at].load.replicas), Reverse(at)));
        let Some(&from) = sources.last() else { return };
        let peers = peer_group(&draft.nodes[from]);
        match relieve(draft, share, scale, &mut bounds, from, !waiting.contains(&peers)) {
            Relief::Started => continue,
            Relief::Waiting => (_, draft.plan.has_work) = (waiting.insert(peers), true),
            Relief::Impossible => {}
        }
        sources.pop();
    }
}

/// Nodes of one group can stand in for each other as the source or target of a move.
fn peer_group(node: &Node) -> Option<usize> {
    node.has_zone.then_some(node.zone)
}

/// Starts one move from a node. `is_first`: no more loaded node of its group is waiting.
///
/// Moves may overtake those that pacing holds back only if both nodes approach their share. Others could be undone
/// later, which would copy data twice.
fn relieve(draft: &mut Draft, share: Share, scale: Scale, bounds: &mut Targets, from: usize, is_first: bool) -> Relief {
    let nodes = &draft.nodes;
    let cost = |to: &usize| nodes[*to].cost(nodes[*to].load.replicas + 1);
    let saved = nodes[from].cost(nodes[from].load.replicas);
    let mut targets: Vec<usize> = nodes.eligible().filter(|to| is_worthwhile(saved, cost(to))).collect();
    targets.sort_by_key(cost);
    let mut waiting = BTreeSet::new();
    for to in targets {
        let peers = peer_group(&nodes[to]);
        let is_next = is_first && !waiting.contains(&peers);
        let is_direct = share.can_give(&nodes[from]) && share.can_take(&nodes[to]);
        let can_start = draft.can_send(Some(from)) && draft.can_receive(to) && (is_next || is_direct);
        let is_open = bounds.smallest(from, to).is_some_and(|size| scale.tolerates(&nodes[from], &nodes[to], size));
        if !is_open || (!can_start && waiting.contains(&peers)) {
            continue;
        }
        match supply(draft, scale, from, to) {
            Supply::Now if can_start => {
                let partition = choose(draft, scale, from, to).expect("the node has a replica for this target");
                draft.start(partition, Some(from), Some(to), MoveReason::Balance);
                return Relief::Started;
            }
            Supply::Now | Supply::Later => _ = waiting.insert(peers),
            Supply::Never => bounds.note_failure(draft, from, to),
        }
    }
    if waiting.is_empty() { Relief::Impossible } else { Relief::Waiting }
}

fn is_movable(draft: &Draft, scale: Scale, partition: usize, from: usize, to: usize) -> bool {
    !draft.members(partition).contains(&to)
        && draft.permits(partition, from, to)
        && scale.tolerates(&draft.nodes[from], &draft.nodes[to], draft.partitions[partition].size_bytes)
}

fn supply(draft: &Draft, scale: Scale, from: usize, to: usize) -> Supply {
    let mut supply = Supply::Never;
    for partition in draft.replicas.scattered(from, 0).filter(|at| is_movable(draft, scale, *at, from, to)) {
        match draft.partitions[partition].availability {
            Availability::Free => return Supply::Now,
            Availability::Busy => supply = Supply::Later,
            Availability::Degraded => {}
        }
    }
    supply
}

/// Of the replicas whose size also evens out the bytes, the one whose move spreads its topic best. Among equals, a
/// preferred leader goes along if that evens out leaders.
fn choose(draft: &Draft, scale: Scale, from: usize, to: usize) -> Option<usize> {
    let nodes = &draft.nodes;
    let wants_leader = nodes[from].cost(nodes[from].load.leaders) > nodes[to].cost(nodes[to].load.leaders + 1);
    let is_ready = |at: &usize| draft.is_free_for(*at, to) && is_movable(draft, scale, *at, from, to);
    let seed = nodes[from].load.replicas + nodes[to].load.replicas * nodes.len();
    draft.replicas.scattered(from, seed).filter(is_ready).take(SAMPLE).max_by_key(|partition| {
        let state = &draft.partitions[*partition];
        let misfit = scale.misfit(&nodes[from], &nodes[to], state.size_bytes);
        (Reverse(misfit), draft.replicas.gain(nodes, &state.topic, from, to), (state.leader == from) == wants_leader)
    })
}
