//! Bounds the search for a move's target, which would otherwise examine every replica for every pair of nodes.

use std::collections::BTreeMap;

use super::draft::{Availability, Draft};

/// How many nodes of a class are tried.
const TRIED_PER_CLASS: usize = 4;

/// Nodes that neither zones nor constraints tell apart form a class.
pub(super) struct Targets {
    /// For each node, the first one of its class.
    classes: Vec<usize>,
    /// By source and class, the size of the smallest replica that may move. `None`: no replica may.
    smallest: BTreeMap<(usize, usize), Option<u64>>,
}

impl Targets {
    pub(super) fn new(draft: &Draft) -> Self {
        let mut first = BTreeMap::new();
        let classes = draft.nodes.iter().enumerate().map(|(at, node)| {
            *first.entry((node.has_zone.then_some(node.zone), draft.constraints.profile(at))).or_insert(at)
        });
        Self { classes: classes.collect(), smallest: BTreeMap::new() }
    }

    /// The least loaded few of each class, in ascending order.
    pub(super) fn shortlist(&self, nodes: impl Iterator<Item = usize>, load: impl Fn(usize) -> f64) -> Vec<usize> {
        let (mut nodes, mut listed) = (nodes.collect::<Vec<_>>(), vec![0; self.classes.len()]);
        nodes.sort_by(|a, b| load(*a).total_cmp(&load(*b)));
        nodes.retain(|node| {
            listed[self.classes[*node]] += 1;
            listed[self.classes[*node]] <= TRIED_PER_CLASS
        });
        nodes
    }

    /// A lower bound for the size of a replica that balancing may move between two nodes. `None`: there is none.
    pub(super) fn smallest(&self, from: usize, to: usize) -> Option<u64> {
        self.smallest.get(&(from, self.classes[to])).copied().unwrap_or(Some(0))
    }

    /// Tightens that bound for the target's whole class, after a search has found nothing.
    pub(super) fn note_failure(&mut self, draft: &Draft, from: usize, to: usize) {
        self.smallest.entry((from, self.classes[to])).or_insert_with(|| {
            let permitted = draft.replicas.scattered(from, 0).filter(|at| draft.permits(*at, from, to));
            let states = permitted.map(|at| &draft.partitions[at]);
            states.filter(|state| state.availability != Availability::Degraded).map(|state| state.size_bytes).min()
        });
    }
}
