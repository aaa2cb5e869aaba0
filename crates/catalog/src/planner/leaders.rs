//! Balancing preferred leaders, which copies no data.
//!
//! A preference can only go to another replica of the partition. If the overloaded node shares no partition with an
//! underloaded one, preferences are passed along a chain of nodes, which a breadth-first search finds. Hot partitions
//! count, but only [traffic](super::traffic) moves their leaders.

use std::cmp::Reverse;

use super::draft::{Availability, Draft};
use super::index::{Index, SAMPLE};
use super::nodes::is_worthwhile;

/// Once a plan has changes and has examined this many partitions, the rest is left to the next plan.
const MAX_EXAMINED: usize = 500_000;

struct Search {
    led: Index,
    /// Nodes from which no chain leads to an underloaded node.
    is_exhausted: Vec<bool>,
    examined: usize,
}

pub(super) fn balance(draft: &mut Draft) {
    let mut led = Index::new(draft.nodes.len());
    draft.partitions.iter().enumerate().for_each(|(at, partition)| led.push(partition.leader, at));
    let is_exhausted = draft.nodes.iter().map(|node| !node.is_serving).collect();
    let mut search = Search { led, is_exhausted, examined: 0 };
    while search.examined < MAX_EXAMINED || draft.plan.changes.is_empty() {
        let sources = (0..draft.nodes.len()).filter(|node| !search.is_exhausted[*node]);
        let Some(from) = sources.max_by_key(|&at| (draft.nodes[at].cost(draft.nodes[at].load.leaders), Reverse(at)))
        else {
            return;
        };
        let chain = search.chain(draft, from);
        // Half a chain would only shift the imbalance.
        if chain.len() > draft.free_changes() + 1 {
            return;
        }
        chain.windows(2).for_each(|link| search.pass(draft, link[1], link[0]));
    }
}

impl Search {
    /// The shortest chain to an underloaded node, from its end back to `from`. Empty: there is none.
    fn chain(&mut self, draft: &Draft, from: usize) -> Vec<usize> {
        let nodes = &draft.nodes;
        let cost = |to: &usize| nodes[*to].cost(nodes[*to].load.leaders + 1);
        let saved = nodes[from].cost(nodes[from].load.leaders);
        let least = nodes.eligible().filter(|to| !self.is_exhausted[*to]).map(|to| cost(&to)).min();
        let Some(least) = least.filter(|least| is_worthwhile(saved, *least)) else {
            self.is_exhausted.fill(true);
            return Vec::new();
        };
        let (mut previous, mut reached, mut next) = (vec![None; nodes.len()], vec![from], 0);
        while let Some(&node) = reached.get(next) {
            next += 1;
            let known = reached.len();
            for partition in self.led.scattered(node, self.examined) {
                self.examined += 1;
                if draft.partitions[partition].availability != Availability::Free
                    || draft.partitions[partition].is_hot()
                {
                    continue;
                }
                let before = reached.len();
                for &to in draft.members(partition) {
                    let is_new = to != from && previous[to].is_none() && !self.is_exhausted[to];
                    if is_new && nodes[to].is_eligible() && draft.may_lead(partition, to) {
                        previous[to] = Some(node);
                        reached.push(to);
                    }
                }
                if reached[before..].iter().any(|to| cost(to) == least) {
                    break;
                }
            }
            let best = reached[known..].iter().copied().min_by_key(cost);
            if let Some(end) = best.filter(|end| is_worthwhile(saved, cost(end))) {
                return std::iter::successors(Some(end), |node| previous[*node]).collect();
            }
        }
        // Later sources are less loaded, so these nodes are of no use to them either.
        reached.into_iter().for_each(|node| self.is_exhausted[node] = true);
        Vec::new()
    }

    /// Passes on the preference whose topic gains most from it.
    fn pass(&mut self, draft: &mut Draft, from: usize, to: usize) {
        let is_shared = |&partition: &usize| {
            draft.members(partition).contains(&to)
                && !draft.partitions[partition].is_hot()
                && draft.may_lead(partition, to)
        };
        let shared = self.led.scattered(from, self.examined).inspect(|_| self.examined += 1).filter(is_shared);
        let gain = |partition: &usize| self.led.gain(&draft.nodes, &draft.partitions[*partition].topic, from, to);
        let partition = shared.take(SAMPLE).max_by_key(gain).expect("the search has followed this link");
        let topic = &draft.partitions[partition].topic;
        self.led.adjust(from, topic, -1);
        self.led.adjust(to, topic, 1);
        draft.prefer(partition, to);
    }
}
