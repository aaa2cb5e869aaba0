//! A plan under construction: the partitions, the loads as the changes so far leave them, and pacing.

use std::ops::Range;

use super::constraints::{Constraints, Fit};
use super::index::Index;
use super::nodes::Nodes;
use super::{FaultyLink, MAX_UNPLACEABLE_LISTED, Observations, Plan, Policy};
use crate::change::{PartitionChange, StartMove, Step};
use crate::limits::MAX_PARTITION_CHANGES;
use crate::load::final_leader;
use crate::movement::MoveReason;
use crate::usage::PartitionUsage;
use crate::{Assignment, ClusterView, TopicConfig, TopicView};

/// From this rate on, a partition's leader is placed by traffic instead of by count.
const HOT_BYTES_PER_SECOND: u64 = 64 << 10;

/// Whether a partition may be changed for the sake of balance.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    Free,
    /// After a change that is in flight, planned or due.
    Busy,
    /// Not while a replica is down, damaged or being rebuilt.
    Degraded,
}

pub(super) struct Partition<'a> {
    pub(super) assignment: &'a Assignment,
    /// The positions of its topic's partitions.
    pub(super) topic: Range<usize>,
    pub(super) replication_factor: usize,
    pub(super) availability: Availability,
    /// Its established replicas on running nodes, without one that is being rebuilt.
    pub(super) voting: usize,
    /// Its preferred leader once its move has completed.
    pub(super) leader: usize,
    pub(super) config: &'a TopicConfig,
    pub(super) size_bytes: u64,
    pub(super) bytes_per_second: u64,
    /// The operator has chosen its nodes, or has moved it lately.
    pub(super) is_pinned: bool,
    rule: usize,
    members: Range<usize>,
}

impl Partition<'_> {
    pub(super) fn is_hot(&self) -> bool {
        self.bytes_per_second >= HOT_BYTES_PER_SECOND
    }

    pub(super) fn has_majority(&self) -> bool {
        2 * self.voting > self.assignment.established()
    }
}

/// Nodes and partitions are named by position.
pub(super) struct Draft<'a> {
    pub(super) plan: Plan,
    pub(super) nodes: Nodes,
    pub(super) partitions: Vec<Partition<'a>>,
    pub(super) replicas: Index,
    pub(super) constraints: Constraints<'a>,
    observations: &'a Observations,
    /// The members of all partitions, in one allocation.
    members: Vec<usize>,
    policy: Policy,
}

impl<'a> Draft<'a> {
    pub(super) fn new(view: &'a ClusterView, policy: Policy, nodes: Nodes, observations: &'a Observations) -> Self {
        let (partitions, replicas) = (Vec::with_capacity(view.partition_count()), Index::new(nodes.len()));
        let members = Vec::with_capacity(nodes.iter().map(|node| node.load.replicas).sum());
        let mut draft = Self {
            plan: Plan::default(),
            constraints: Constraints::default(),
            observations,
            nodes,
            partitions,
            replicas,
            members,
            policy,
        };
        for topic in view.topics() {
            let positions = draft.partitions.len()..draft.partitions.len() + topic.partitions.len();
            let rule = draft.constraints.add(view, &topic.config);
            for assignment in &topic.partitions {
                draft.add(assignment, positions.clone(), topic, rule);
            }
        }
        draft
    }

    fn add(&mut self, assignment: &'a Assignment, topic: Range<usize>, of: &'a TopicView, rule: usize) {
        let replication_factor = assignment.replication_factor(of.replication_factor) as usize;
        let PartitionUsage { size_bytes, bytes_per_second } = self.observations.usage.of(assignment.partition);
        let (first, removing) = (self.members.len(), assignment.movement.and_then(|movement| movement.removing));
        let (mut running, mut voting) = (0, 0);
        for placed in &assignment.replicas {
            let node = self.nodes.position(placed.node);
            if self.nodes[node].is_running && !assignment.is_transient(placed.replica) {
                running += 1;
                voting += usize::from(assignment.joining != Some(placed.replica));
            }
            if removing != Some(placed.replica.0) {
                self.members.push(node);
                self.replicas.push(node, self.partitions.len());
                self.nodes[node].space.bytes += size_bytes;
            } else {
                self.nodes[node].space.leaving_bytes += size_bytes;
            }
        }
        let availability = match assignment.movement {
            _ if voting < assignment.established() => Availability::Degraded,
            Some(_) => Availability::Busy,
            None if self.members[first..].iter().any(|node| self.is_damaged(assignment, *node)) => {
                Availability::Degraded
            }
            None => Availability::Free,
        };
        let (leader, members) = (self.nodes.position(final_leader(assignment)), first..self.members.len());
        let partition = Partition {
            assignment,
            topic,
            replication_factor,
            availability,
            voting,
            leader,
            config: &of.config,
            size_bytes,
            bytes_per_second,
            is_pinned: assignment.manual.is_some()
                || assignment.pinned_until.is_some_and(|until| self.observations.time < until),
            rule,
            members,
        };
        self.plan.under_replicated += usize::from(running < replication_factor);
        self.plan.moves_in_flight += usize::from(assignment.movement.is_some());
        // A move without a majority makes no progress, and must not hold up others.
        if let Some(movement) = assignment.movement {
            for placed in &assignment.replicas {
                let (at, is_leaving) = (self.nodes.position(placed.node), removing == Some(placed.replica.0));
                match partition.has_majority() {
                    true => self.nodes[at].moves += usize::from(is_leaving || placed.node.0 == movement.to),
                    false => self.nodes[at].stuck += usize::from(is_leaving),
                }
            }
        }
        self.partitions.push(partition);
    }

    /// The nodes of a partition once its move has completed. This plan's changes are not included.
    pub(super) fn members(&self, partition: usize) -> &[usize] {
        &self.members[self.partitions[partition].members.clone()]
    }

    /// How many replicas of a partition stay in a zone if the one on `from` leaves.
    pub(super) fn crowd(&self, partition: usize, from: Option<usize>, zone: usize) -> usize {
        let stays = |node: &usize| Some(*node) != from && self.eviction(partition, *node).is_none();
        self.nodes.crowd(self.members(partition).iter().copied().filter(stays), zone)
    }

    pub(super) fn is_damaged(&self, assignment: &Assignment, node: usize) -> bool {
        self.observations.usage.damaged.contains(&(assignment.partition, self.nodes[node].id))
    }

    /// The link for which the partition's move waits.
    pub(super) fn blocking_link(&self, assignment: &Assignment) -> Option<FaultyLink> {
        self.observations.blocked_moves.get(&assignment.partition).copied()
    }

    pub(super) fn fit(&self, partition: usize, node: usize) -> Fit {
        self.constraints.fit(self.partitions[partition].rule, node)
    }

    /// Why a partition cannot keep a replica on a node.
    pub(super) fn eviction(&self, partition: usize, node: usize) -> Option<MoveReason> {
        self.nodes[node].eviction.or((self.fit(partition, node) == Fit::Excluded).then_some(MoveReason::Constraint))
    }

    /// The fit that the target of an optional move must have. It succeeds a source that is the preferred leader.
    pub(super) fn needed_fit(&self, partition: usize, from: usize) -> Fit {
        let leads = self.partitions[partition].leader == from && self.fit(partition, from) == Fit::Leader;
        if leads { Fit::Leader } else { Fit::Follower }
    }

    /// Whether a move to a node without a replica of the partition leaves it spread at least as well.
    pub(super) fn keeps_zones_spread(&self, partition: usize, from: usize, to: usize) -> bool {
        let crowd = |node: usize| self.crowd(partition, Some(from), self.nodes[node].zone);
        !self.nodes[to].has_zone || crowd(to) <= crowd(from)
    }

    /// Whether pins, constraints and zones allow a move for the sake of balance.
    pub(super) fn permits(&self, partition: usize, from: usize, to: usize) -> bool {
        !self.partitions[partition].is_pinned
            && self.fit(partition, to) >= self.needed_fit(partition, from)
            && self.keeps_zones_spread(partition, from, to)
    }

    /// Whether the partition is free, and has no replica on this node.
    pub(super) fn is_free_for(&self, partition: usize, to: usize) -> bool {
        self.partitions[partition].availability == Availability::Free && !self.members(partition).contains(&to)
    }

    /// Whether balancing may make this member the preferred leader.
    pub(super) fn may_lead(&self, partition: usize, to: usize) -> bool {
        let state = &self.partitions[partition];
        state.availability == Availability::Free
            && state.assignment.manual.is_none()
            && self.fit(partition, to) >= self.needed_fit(partition, state.leader)
    }

    /// Whether a node may take part in the two moves of an exchange, once its other moves have completed.
    pub(super) fn may_exchange(&self, node: usize) -> bool {
        self.policy.max_moves_per_node >= 2 && self.nodes[node].is_eligible()
    }

    /// Whether pacing allows that now.
    pub(super) fn can_exchange(&self, node: usize) -> bool {
        self.free_changes() >= 2
            && self.can_receive(node)
            && self.nodes[node].moves + 2 <= self.policy.max_moves_per_node
    }

    /// How many more changes fit into the plan.
    pub(super) fn free_changes(&self) -> usize {
        MAX_PARTITION_CHANGES - self.plan.changes.len()
    }

    /// Whether pacing allows a move from this node now, or one without a source.
    pub(super) fn can_send(&self, from: Option<usize>) -> bool {
        let is_paced = |at: usize| self.nodes[at].is_running && self.nodes[at].moves >= self.policy.max_moves_per_node;
        !self.policy.is_paused && self.free_changes() > 0 && !from.is_some_and(is_paced)
    }

    /// Whether an eligible node can receive a replica now. Those that are leaving it still occupy its disk.
    pub(super) fn can_receive(&self, to: usize) -> bool {
        let node = &self.nodes[to];
        node.moves < self.policy.max_moves_per_node && node.load.held < node.max_replicas
    }

    pub(super) fn push(&mut self, partition: usize, step: Step) {
        let partition = &mut self.partitions[partition];
        partition.availability = Availability::Busy;
        self.plan.changes.push(PartitionChange::new(partition.assignment, step));
    }

    pub(super) fn start(&mut self, partition: usize, from: Option<usize>, to: Option<usize>, reason: MoveReason) {
        let Partition { leader, ref topic, size_bytes, .. } = self.partitions[partition];
        if let Some(from) = from {
            self.nodes[from].load.replicas -= 1;
            self.nodes[from].moves += 1;
            self.nodes[from].space.bytes -= size_bytes;
            self.nodes[from].space.leaving_bytes += size_bytes;
            self.replicas.adjust(from, topic, -1);
        }
        if let Some(to) = to {
            let node = &mut self.nodes[to];
            (node.load.held, node.load.replicas) = (node.load.held + 1, node.load.replicas + 1);
            node.moves += 1;
            node.space.bytes += size_bytes;
            self.replicas.adjust(to, topic, 1);
        }
        if from == Some(leader)
            && let Some(successor) = to.or(self.members(partition).iter().copied().find(|node| *node != leader))
        {
            self.set_leader(partition, successor);
        }
        let [from, to] = [from, to].map(|node| node.map_or(0, |at| self.nodes[at].id.0));
        self.push(partition, Step::Start(StartMove { from, to, reason: reason.into() }));
        self.plan.has_work = true;
    }

    pub(super) fn prefer(&mut self, partition: usize, to: usize) {
        self.set_leader(partition, to);
        self.push(partition, Step::Prefer(self.nodes[to].id.0));
    }

    fn set_leader(&mut self, partition: usize, to: usize) {
        let from = std::mem::replace(&mut self.partitions[partition].leader, to);
        self.nodes[from].load.leaders -= 1;
        self.nodes[to].load.leaders += 1;
    }

    pub(super) fn report_unplaceable(&mut self, partition: usize, reason: impl FnOnce(&Self) -> String) {
        self.plan.unplaceable_count += 1;
        if self.plan.unplaceable.len() < MAX_UNPLACEABLE_LISTED {
            let entry = (self.partitions[partition].assignment.partition, reason(self));
            self.plan.unplaceable.push(entry);
        }
    }
}
