//! Balancing the leaders of hot partitions by their traffic, which copies no data.
//!
//! Every change lowers the sum of rate² / weight over all nodes. Other partitions are left out of that sum, so that
//! balancing the leader counts with them does not disturb it.

use std::cmp::Reverse;

use super::draft::Draft;
use super::nodes::Node;

/// A change must save this much more than it adds. Rates fluctuate, so this is wider than the margin for sizes.
const MARGIN: f64 = 1.2;
/// Traffic costs this much more on a private node, because a gateway has to forward it.
const FORWARDING_FACTOR: f64 = 1.5;
const _: () = assert!(FORWARDING_FACTOR > MARGIN, "among equals, a public node takes over");

/// Unless `acts`, it only reports whether there is something to do.
pub(super) fn balance(draft: &mut Draft, acts: bool) {
    let mut hot: Vec<usize> = (0..draft.partitions.len()).filter(|at| draft.partitions[*at].is_hot()).collect();
    hot.sort_by_key(|at| Reverse(draft.partitions[*at].bytes_per_second));
    let mut rates = vec![0; draft.nodes.len()];
    hot.iter().map(|at| &draft.partitions[*at]).for_each(|state| rates[state.leader] += state.bytes_per_second);
    for partition in hot {
        let (nodes, state) = (&draft.nodes, &draft.partitions[partition]);
        let (from, rate) = (state.leader, state.bytes_per_second);
        let may_lead = |to: &usize| *to != from && nodes[*to].is_serving && draft.may_lead(partition, *to);
        let others = draft.members(partition).iter().copied().filter(may_lead);
        let best = others.map(|to| (cost(&nodes[to], rates[to], rate), to)).min_by(|a, b| a.0.total_cmp(&b.0));
        let saved = cost(&nodes[from], rates[from] - rate, rate);
        let Some((_, to)) = best.filter(|(added, _)| nodes[from].is_serving && saved > added * MARGIN) else {
            continue;
        };
        draft.plan.has_uneven_traffic = true;
        if !acts || draft.free_changes() == 0 {
            return;
        }
        rates[from] -= rate;
        rates[to] += rate;
        draft.prefer(partition, to);
    }
}

/// The marginal cost of leading a partition with this rate, on a node that has `other` traffic.
fn cost(node: &Node, other: u64, rate: u64) -> f64 {
    node.per_weight(2.0 * other as f64 + rate as f64) * if node.is_private { FORWARDING_FACTOR } else { 1.0 }
}
