//! Placing new partitions by the planner's rules, so that it has no reason to move them.

use std::cmp::Reverse;
use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, NodeId};

use super::{mix, partition_key};
use crate::planner::Observations;
use crate::planner::nodes::{Nodes, is_worthwhile};
use crate::{Assignment, ClusterView, TopicConfig};

/// Nodes of a later tier are used only if the earlier ones do not suffice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Serving,
    /// Drained or shutting down: it still counts towards a majority.
    Running,
    Down,
}

/// What matters more than load, most important first. Lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    tier: Tier,
    misses_preference: bool,
    /// The partition's other replicas in the zone.
    crowd: usize,
    is_filling: bool,
}

/// One way to place a replica or a preferred leader. Nodes are named by position.
struct Choice {
    node: usize,
    rank: Rank,
    cost: u64,
    /// The cost within the topic.
    topic_cost: u64,
    tie_break: (u64, Reverse<u64>),
}

struct Placer {
    nodes: Nodes,
    /// The nodes that may hold replicas.
    brokers: Vec<usize>,
    tiers: Vec<Tier>,
    should_lead: Vec<bool>,
    is_filling: Vec<bool>,
    topic_replicas: Vec<usize>,
    topic_leaders: Vec<usize>,
}

/// The nodes of `count` partitions that follow the `existing` ones, the preferred leader first.
pub(super) fn place(
    view: &ClusterView,
    name: &str,
    config: Option<&TopicConfig>,
    existing: &[Arc<Assignment>],
    count: usize,
    replication_factor: usize,
) -> Result<Vec<Vec<NodeId>>, Error> {
    let mut placer = Placer::new(view, config, existing);
    let (needed, capacity) = (count * replication_factor, placer.capacity(count));
    if capacity < needed {
        let message = format!(
            "{count} partitions need {needed} replicas, but node.max_replicas leaves capacity for {capacity}; raise \
             it, add nodes or delete topics"
        );
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(capacity as u64));
    }
    let key = |number: usize| partition_key(name, (existing.len() + number) as u32);
    Ok((0..count).map(|number| placer.place(key(number), count - number, replication_factor)).collect())
}

impl Placer {
    fn new(view: &ClusterView, config: Option<&TopicConfig>, existing: &[Arc<Assignment>]) -> Self {
        let nodes = Nodes::new(view, &Observations::default());
        let tiers = nodes.iter().map(|node| match node.is_running && !view.away.contains(&node.id) {
            true if node.is_serving => Tier::Serving,
            true => Tier::Running,
            false => Tier::Down,
        });
        let (mut topic_replicas, mut topic_leaders) = (vec![0; nodes.len()], vec![0; nodes.len()]);
        for assignment in existing {
            assignment.target().for_each(|placed| topic_replicas[nodes.position(placed.node)] += 1);
            topic_leaders[nodes.position(assignment.preferred_leader)] += 1;
        }
        let allowed =
            view.nodes.values().enumerate().filter(|(_, known)| config.is_none_or(|topic| known.may_hold(topic)));
        let brokers = allowed.map(|(at, _)| at).filter(|at| nodes[*at].eviction.is_none()).collect();
        let should_lead =
            view.nodes.values().map(|known| config.is_none_or(|topic| known.should_lead(topic))).collect();
        let is_filling = view.nodes.keys().map(|node| view.filling.contains(node)).collect();
        Self { tiers: tiers.collect(), nodes, brokers, should_lead, is_filling, topic_replicas, topic_leaders }
    }

    fn free(&self, node: usize) -> usize {
        self.nodes[node].max_replicas.saturating_sub(self.nodes[node].load.held)
    }

    /// How many replicas of so many partitions fit, with at most one of each on a node.
    fn capacity(&self, partitions: usize) -> usize {
        self.brokers.iter().map(|node| self.free(*node).min(partitions)).sum()
    }

    /// Places the first of the `remaining` partitions.
    fn place(&mut self, key: u64, remaining: usize, replication_factor: usize) -> Vec<NodeId> {
        // A node that is too full for all remaining partitions is used only as far as the later ones still fit.
        let mut spare = self.capacity(remaining - 1) - (remaining - 1) * replication_factor;
        let mut placed: Vec<usize> = Vec::new();
        for _ in 0..replication_factor {
            let fits = |node: &usize| self.free(*node) >= if spare == 0 { remaining } else { 1 };
            let candidates = self.brokers.iter().copied().filter(|node| !placed.contains(node)).filter(fits);
            let at = choose(candidates.map(|node| self.as_replica(node, &placed, key)));
            spare -= usize::from(self.free(at) < remaining);
            let load = &mut self.nodes[at].load;
            (load.held, load.replicas) = (load.held + 1, load.replicas + 1);
            self.topic_replicas[at] += 1;
            placed.push(at);
        }
        let leader = choose(placed.iter().map(|node| self.as_leader(*node, key)));
        self.nodes[leader].load.leaders += 1;
        self.topic_leaders[leader] += 1;
        placed.sort_by_key(|node| *node != leader);
        placed.into_iter().map(|node| self.nodes[node].id).collect()
    }

    fn as_replica(&self, at: usize, placed: &[usize], key: u64) -> Choice {
        let node = &self.nodes[at];
        // Among equals, the first replica goes to a node that lacks leaders.
        let leaders = if placed.is_empty() { node.cost(node.load.leaders + 1) } else { 0 };
        Choice {
            node: at,
            rank: Rank {
                tier: self.tiers[at],
                misses_preference: placed.is_empty() && !self.should_lead[at],
                crowd: self.nodes.crowd(placed.iter().copied(), node.zone),
                is_filling: self.is_filling[at],
            },
            cost: node.cost(node.load.replicas + 1),
            topic_cost: node.cost(self.topic_replicas[at] + 1),
            tie_break: (leaders, Reverse(mix(key ^ u64::from(node.id.0)))),
        }
    }

    fn as_leader(&self, at: usize, key: u64) -> Choice {
        let node = &self.nodes[at];
        Choice {
            node: at,
            rank: Rank { tier: self.tiers[at], misses_preference: !self.should_lead[at], crowd: 0, is_filling: false },
            cost: node.cost(node.load.leaders + 1),
            topic_cost: node.cost(self.topic_leaders[at] + 1),
            tie_break: (0, Reverse(mix(key ^ u64::from(node.id.0)))),
        }
    }
}

/// The node that spreads the topic best, among those from which the planner would not move it to the least loaded one.
fn choose(choices: impl Iterator<Item = Choice> + Clone) -> usize {
    let best = choices.clone().map(|choice| (choice.rank, choice.cost)).min();
    let stays =
        |choice: &Choice| best.is_some_and(|(rank, cost)| choice.rank == rank && !is_worthwhile(choice.cost, cost));
    let chosen = choices.filter(stays).min_by_key(|choice| (choice.topic_cost, choice.cost, choice.tie_break));
    chosen.expect("the capacity was checked").node
}
