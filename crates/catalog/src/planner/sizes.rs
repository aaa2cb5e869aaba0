//! Balancing stored bytes, by single moves or else by exchanging a large replica for a smaller one.
//!
//! Bytes and replica counts can pull in opposite directions. Both passes therefore lower one sum over all nodes,
//! `((bytes / mean replica size)² + COUNT_WEIGHT × replicas²) / weight`, so neither can undo the other for ever.

use super::draft::Draft;
use super::nodes::Node;
use super::targets::Targets;
use crate::movement::MoveReason;

const COUNT_WEIGHT: f64 = 1.0 / 32.0;
/// Balancing starts when two nodes' bytes per weight have this ratio, and continues down to the next one.
const START_RATIO: f64 = 1.12;
const STOP_RATIO: f64 = 1.06;
/// A move must save this much more than it adds, or it would only reverse the imbalance.
const MARGIN: f64 = 1.03;
/// Differences below this part of the smallest disk start no balancing, up to [`IGNORED_BYTES_MAX`].
const IGNORED_DIVISOR: u64 = 100;
const IGNORED_BYTES_MAX: u64 = 8 << 20;
/// A transfer of less than this part of the mean replica size is not worth a move.
const SMALLEST_PART: f64 = 1.0 / 16.0;
/// How many replicas of each node are compared for an exchange.
const EXCHANGE_SAMPLE: usize = 16;

/// Relates bytes to replica counts.
#[derive(Clone, Copy)]
pub(super) struct Scale {
    /// The mean replica size. It has a floor, so that counts decide in a cluster that is nearly empty.
    unit_bytes: f64,
    ignored_bytes: f64,
}

/// A move, with the replica that goes the other way in an exchange.
struct Transfer {
    to: usize,
    partition: usize,
    returned: Option<usize>,
}

impl Scale {
    pub(super) fn new(draft: &Draft) -> Self {
        let brokers = draft.nodes.iter().filter(|node| node.eviction.is_none());
        let capacities = brokers.map(|node| node.space.capacity_bytes / IGNORED_DIVISOR).filter(|bytes| *bytes > 0);
        let ignored_bytes = capacities.fold(IGNORED_BYTES_MAX, u64::min) as f64;
        let bytes: f64 = draft.nodes.iter().map(|node| node.space.bytes as f64).sum();
        let replicas: usize = draft.nodes.iter().map(|node| node.load.replicas).sum();
        Self { unit_bytes: (bytes / replicas.max(1) as f64).max(ignored_bytes / 4.0), ignored_bytes }
    }

    /// By how much a transfer of bytes alone lowers the sum.
    fn byte_gain(self, from: &Node, to: &Node, size: u64) -> f64 {
        let (saved, added) = marginal_costs(from, to, size);
        (saved - added) * size as f64 / (self.unit_bytes * self.unit_bytes)
    }

    /// By how much the move of a replica does, at least. Better counts are worth half, which leaves a dead band between
    /// a move for the counts and its reversal for the bytes.
    fn gain(self, from: &Node, to: &Node, size: u64) -> f64 {
        let counts = from.cost(from.load.replicas) as f64 - to.cost(to.load.replicas + 1) as f64;
        self.byte_gain(from, to, size) + COUNT_WEIGHT * counts.min(counts / 2.0)
    }

    /// Whether balancing may move a replica of this size.
    pub(super) fn tolerates(self, from: &Node, to: &Node, size: u64) -> bool {
        self.gain(from, to, size) > 0.0 && to.space.has_headroom(size, &from.space)
    }

    /// How far a size is from the one with which two nodes' counts and bytes become even together, in coarse steps.
    pub(super) fn misfit(self, from: &Node, to: &Node, size: u64) -> u64 {
        let [more, fewer] = [from, to].map(|node| node.per_weight(node.load.replicas as f64));
        let ideal = (level(from) - level(to)).max(0.0) / (more - fewer).max(1.0);
        ((size as f64 - ideal).abs() / self.unit_bytes) as u64
    }

    fn is_worthwhile(self, from: &Node, to: &Node, size: u64) -> bool {
        let (saved, added) = marginal_costs(from, to, size);
        size as f64 >= self.unit_bytes * SMALLEST_PART && saved > added * MARGIN
    }
}

fn level(node: &Node) -> f64 {
    node.per_weight(node.space.bytes as f64)
}

/// What each transferred byte takes from the source's bytes² / weight, and adds to the target's.
fn marginal_costs(from: &Node, to: &Node, size: u64) -> (f64, f64) {
    (2.0 * level(from) - from.per_weight(size as f64), 2.0 * level(to) + to.per_weight(size as f64))
}

/// Unless `acts`, it only reports whether there is something to do.
pub(super) fn balance(draft: &mut Draft, acts: bool) {
    let (scale, mut targets) = (Scale::new(draft), Targets::new(draft));
    let mut sources: Vec<usize> = (0..draft.nodes.len()).filter(|node| draft.nodes[*node].is_serving).collect();
    loop {
        sources.sort_by(|a, b| level(&draft.nodes[*a]).total_cmp(&level(&draft.nodes[*b])));
        let Some(from) = sources.pop() else { return };
        let found = search(draft, scale, &mut targets, from, acts);
        let Some(Transfer { to, partition, returned }) = found else { continue };
        (draft.plan.has_uneven_sizes, draft.plan.has_work) = (true, true);
        if !acts {
            return;
        }
        let can_return = returned.is_none() || (draft.can_exchange(from) && draft.can_exchange(to));
        if draft.can_send(Some(from)) && draft.can_receive(to) && can_return {
            draft.start(partition, Some(from), Some(to), MoveReason::Size);
            returned.into_iter().for_each(|other| draft.start(other, Some(to), Some(from), MoveReason::Size));
            sources.push(from);
        }
    }
}

fn search(draft: &Draft, scale: Scale, targets: &mut Targets, from: usize, has_started: bool) -> Option<Transfer> {
    let (ratio, ignored_bytes) =
        if has_started { (STOP_RATIO, scale.ignored_bytes / 4.0) } else { (START_RATIO, scale.ignored_bytes) };
    let (nodes, source) = (&draft.nodes, &draft.nodes[from]);
    let ceiling = (level(source) / ratio).min(level(source) - source.per_weight(ignored_bytes));
    let is_lighter = |to: &usize| {
        level(&nodes[*to]) < ceiling && nodes[*to].space.has_headroom(scale.ignored_bytes as u64, &source.space)
    };
    let shortlist = targets.shortlist(nodes.eligible().filter(is_lighter), |to| level(&nodes[to]));
    for &to in &shortlist {
        if let Some(partition) = targets.smallest(from, to).and_then(|_| best_move(draft, scale, from, to)) {
            return Some(Transfer { to, partition, returned: None });
        }
        targets.note_failure(draft, from, to);
    }
    let mut open = shortlist.into_iter().filter(|to| draft.may_exchange(from) && targets.smallest(from, *to).is_some());
    open.find_map(|to| best_exchange(draft, scale, from, to))
}

/// The replicas that may move now, with their sizes.
fn movable(draft: &Draft, from: usize, to: usize) -> impl Iterator<Item = (usize, u64)> {
    let is_movable = move |at: &usize| draft.is_free_for(*at, to) && draft.permits(*at, from, to);
    draft.replicas.scattered(from, 0).filter(is_movable).map(|at| (at, draft.partitions[at].size_bytes))
}

fn best_move(draft: &Draft, scale: Scale, from: usize, to: usize) -> Option<usize> {
    let (source, target) = (&draft.nodes[from], &draft.nodes[to]);
    let useful = movable(draft, from, to)
        .filter(|(_, size)| scale.is_worthwhile(source, target, *size) && scale.tolerates(source, target, *size));
    let gains = useful.map(|(partition, size)| (scale.gain(source, target, size), partition));
    gains.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, partition)| partition)
}

fn best_exchange(draft: &Draft, scale: Scale, from: usize, to: usize) -> Option<Transfer> {
    let (source, target) = (&draft.nodes[from], &draft.nodes[to]);
    let returnable = movable(draft, to, from).filter(|(_, size)| source.space.fits(*size));
    let returnable: Vec<_> = returnable.take(EXCHANGE_SAMPLE).collect();
    let sendable = movable(draft, from, to).filter(|(_, size)| *size > 0 && target.space.fits(*size));
    let (mut best, mut best_gain) = (None, 0.0);
    for (partition, size) in sendable.take(EXCHANGE_SAMPLE) {
        for &(other, other_size) in &returnable {
            let net = size.saturating_sub(other_size);
            let gain = scale.byte_gain(source, target, net);
            // Two replicas of nearly one size would be copied for almost nothing.
            let is_useful = net as f64 >= size as f64 * SMALLEST_PART && scale.is_worthwhile(source, target, net);
            if gain > best_gain && is_useful && target.space.has_headroom(net, &source.space) {
                (best, best_gain) = (Some(Transfer { to, partition, returned: Some(other) }), gain);
            }
        }
    }
    best
}
