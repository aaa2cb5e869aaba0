//! Partitions by node, for choosing the one whose move spreads its topic best.

use std::collections::BTreeMap;
use std::ops::Range;

use super::nodes::Nodes;
use crate::placement::mix;

/// How many suitable partitions are compared for one change.
pub(super) const SAMPLE: usize = 64;

/// A prime above the partition limit: stepping by it visits every position of a list once.
const STRIDE: usize = 1_000_003;

/// The partitions that each node holds, or leads. Both are named by position.
pub(super) struct Index {
    /// As in the view, ascending.
    by_node: Vec<Vec<usize>>,
    /// What the plan adds to the counts, by node and the topic's first partition.
    planned: BTreeMap<(usize, usize), isize>,
}

impl Index {
    pub(super) fn new(nodes: usize) -> Self {
        Self { by_node: vec![Vec::new(); nodes], planned: BTreeMap::new() }
    }

    pub(super) fn push(&mut self, node: usize, partition: usize) {
        self.by_node[node].push(partition);
    }

    /// Records that the plan gives a node a partition of this topic, or takes one.
    pub(super) fn adjust(&mut self, node: usize, topic: &Range<usize>, by: isize) {
        *self.planned.entry((node, topic.start)).or_default() += by;
    }

    /// A node's partitions in a scattered order, so that the first few are a sample of all topics.
    pub(super) fn scattered(&self, node: usize, seed: usize) -> impl Iterator<Item = usize> {
        let all = &self.by_node[node];
        let len = all.len().max(1);
        let (mut at, stride) = ((mix(seed as u64) % len as u64) as usize, STRIDE % len);
        (0..all.len()).map(move |_| {
            at = if at + stride < len { at + stride } else { at + stride - len };
            all[at]
        })
    }

    /// How many partitions of a topic the node has.
    pub(super) fn count(&self, node: usize, topic: &Range<usize>) -> usize {
        let before = |end: usize| self.by_node[node].partition_point(|partition| *partition < end);
        let planned = self.planned.get(&(node, topic.start)).copied().unwrap_or(0);
        (before(topic.end) - before(topic.start)).saturating_add_signed(planned)
    }

    /// How much more evenly a topic is spread if one of its partitions goes from one node to another.
    pub(super) fn gain(&self, nodes: &Nodes, topic: &Range<usize>, from: usize, to: usize) -> i64 {
        nodes[from].cost(self.count(from, topic)) as i64 - nodes[to].cost(self.count(to, topic) + 1) as i64
    }
}
