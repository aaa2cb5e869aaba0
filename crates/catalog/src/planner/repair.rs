//! Required moves: those that restore the replication factor, empty a node, or enforce `require`, caps and zones.

use std::cmp::Reverse;

use super::FaultyLink;
use super::constraints::Fit;
use super::draft::{Availability, Draft};
use super::nodes::Share;
use crate::change::Step;
use crate::movement::MoveReason;

/// What is wrong with a partition, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    TooFew,
    NodeFailure,
    NodeRemoval,
    Constraint,
    TooMany,
    Zones,
}

/// Why a move that is due does not start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// It starts when others have completed or the pause ends.
    Pacing,
    NoTarget,
    NoMajority,
    /// The replica on this node is being rebuilt.
    Rebuilding(usize),
}

struct Repair<'a, 'b> {
    draft: &'b mut Draft<'a>,
    share: Share,
    eligible: Vec<usize>,
    /// The eligible nodes that can receive a replica now.
    ready: Vec<usize>,
    /// The eligible nodes, grouped by zone.
    zones: Vec<Vec<usize>>,
    is_waiting: bool,
}

/// Plans the required moves and cancellations. Returns whether pacing holds back any.
pub(super) fn plan(draft: &mut Draft, share: Share) -> bool {
    let (eligible, ready, zones) = Default::default();
    let mut repair = Repair { draft, share, eligible, ready, zones, is_waiting: false };
    repair.list_targets();
    let (mut needs, zones_matter) = (Vec::new(), repair.draft.nodes.zones_matter());
    for partition in 0..repair.draft.partitions.len() {
        if repair.draft.partitions[partition].assignment.movement.is_some() {
            repair.supervise(partition);
        } else if let Some(need) = repair.need(partition, zones_matter) {
            needs.push((need, repair.draft.partitions[partition].voting, partition));
        }
    }
    needs.sort_unstable();
    let (urgent, zones) = needs.split_at(needs.partition_point(|(need, ..)| *need < Need::Zones));
    urgent.iter().for_each(|&(need, _, partition)| repair.meet(need, partition));
    (0..repair.draft.nodes.len()).for_each(|node| repair.enforce_cap(node));
    zones.iter().for_each(|&(need, _, partition)| repair.meet(need, partition));
    repair.is_waiting
}

impl Repair<'_, '_> {
    fn list_targets(&mut self) {
        let nodes = &self.draft.nodes;
        let eligible: Vec<usize> = nodes.eligible().collect();
        self.ready = eligible.iter().copied().filter(|node| self.draft.can_receive(*node)).collect();
        if eligible != self.eligible {
            let mut by_zone = eligible.clone();
            by_zone.sort_by_key(|node| nodes[*node].zone);
            self.zones = by_zone.chunk_by(|a, b| nodes[*a].zone == nodes[*b].zone).map(<[usize]>::to_vec).collect();
            self.eligible = eligible;
        }
    }

    /// Cancels a move whose target is gone, excluded or out of space, and reports one that cannot complete.
    fn supervise(&mut self, partition: usize) {
        let (nodes, assignment) = (&self.draft.nodes, self.draft.partitions[partition].assignment);
        let target = assignment.adding().and_then(|replica| assignment.node_of(replica));
        let has_data = self.draft.partitions[partition].size_bytes > 0;
        let is_unfit = |to: usize| {
            !nodes[to].is_running
                || self.draft.eviction(partition, to).is_some()
                || (has_data && nodes[to].space.fill(0) > 1.0)
        };
        if target.is_some_and(|node| is_unfit(nodes.position(node))) {
            if self.draft.free_changes() > 0 {
                self.draft.push(partition, Step::Cancel(()));
            }
        } else if !self.draft.partitions[partition].has_majority() {
            self.report(partition, None, Obstacle::NoMajority);
        } else if let Some(FaultyLink { leader, target, is_cut }) = self.draft.blocking_link(assignment) {
            let fault = if is_cut { "is down" } else { "has round trips that take longer than a leader lease" };
            self.draft.report_unplaceable(partition, |_| {
                format!(
                    "its move to node {target} waits, because the link to its leader on node {leader} {fault}; repair \
                     the link"
                )
            });
        }
    }

    fn need(&self, partition: usize, zones_matter: bool) -> Option<Need> {
        let (members, wanted) = (self.draft.members(partition), self.draft.partitions[partition].replication_factor);
        let assignment = self.draft.partitions[partition].assignment;
        let evicted = members.iter().filter_map(|node| self.draft.eviction(partition, *node)).map(|why| match why {
            MoveReason::NodeFailure => Need::NodeFailure,
            MoveReason::Constraint => Need::Constraint,
            _ => Need::NodeRemoval,
        });
        if members.len() < wanted {
            Some(Need::TooFew)
        } else if let Some(need) = evicted.min() {
            Some(need)
        } else if members.len() > wanted && assignment.reassignment().is_none() {
            Some(Need::TooMany)
        } else {
            (zones_matter && assignment.manual.is_none() && self.crowded_source(partition).is_some())
                .then_some(Need::Zones)
        }
    }

    fn meet(&mut self, need: Need, partition: usize) {
        let (nodes, state) = (&self.draft.nodes, &self.draft.partitions[partition]);
        let has_surplus = self.draft.members(partition).len() > state.replication_factor;
        let rebuilding = self.rebuilding(partition).filter(|node| nodes[*node].eviction.is_some());
        let (from, reason) = match need {
            // A replica that is being rebuilt on an evicted node would block the partition for good.
            Need::TooFew if rebuilding.is_none() => (None, MoveReason::ReplicationFactor),
            Need::Zones => match self.crowded_source(partition) {
                Some(from) => (Some(from), MoveReason::Zones),
                None => return,
            },
            _ => {
                let from = rebuilding.or_else(|| self.most_dispensable(partition, has_surplus));
                let eviction = from.and_then(|from| self.draft.eviction(partition, from));
                (from, eviction.unwrap_or(MoveReason::ReplicationFactor))
            }
        };
        if let Err(obstacle) = self.try_move(partition, from, !has_surplus, reason) {
            self.report(partition, from, obstacle);
        }
    }

    fn rebuilding(&self, partition: usize) -> Option<usize> {
        let assignment = self.draft.partitions[partition].assignment;
        assignment.node_of(assignment.joining?).map(|node| self.draft.nodes.position(node))
    }

    /// The replica to give up first. Without a replacement, the others must keep their majority.
    fn most_dispensable(&self, partition: usize, is_dropped: bool) -> Option<usize> {
        let (state, members) = (&self.draft.partitions[partition], self.draft.members(partition));
        let can_spare_a_vote = !is_dropped || 2 * state.voting.saturating_sub(1) > members.len() - 1;
        members.iter().copied().max_by_key(|&at| {
            let node = &self.draft.nodes[at];
            let is_evicted = self.draft.eviction(partition, at).is_some();
            // An intact replica that has to leave is moved later, and must not be dropped in place of a damaged one.
            let is_damaged = self.draft.is_damaged(state.assignment, at);
            let standing =
                (can_spare_a_vote || !node.is_running, is_dropped && is_damaged, is_evicted, !node.is_running);
            let flaws = (
                is_damaged,
                self.draft.needed_fit(partition, at) < Fit::Leader || state.config.prefer_leader.is_none(),
            );
            let crowd = self.draft.crowd(partition, Some(at), node.zone);
            let is_ready = is_evicted && self.draft.can_send(Some(at));
            let load = (node.load.replicas > node.max_replicas, node.cost(node.load.replicas));
            (standing, flaws, is_ready, crowd, load, at != state.leader)
        })
    }

    /// A replica for which an eligible node offers a zone with fewer replicas of the partition.
    fn crowded_source(&self, partition: usize) -> Option<usize> {
        if self.draft.partitions[partition].availability != Availability::Free {
            return None;
        }
        let nodes = &self.draft.nodes;
        let is_crowded = |&from: &usize| {
            let crowd = self.draft.crowd(partition, Some(from), nodes[from].zone);
            let fit = self.draft.needed_fit(partition, from);
            crowd > 0 && self.least_crowd(partition, Some(from), fit).is_some_and(|least| least < crowd)
        };
        let sources = self.draft.members(partition).iter().copied().filter(|from| nodes[*from].is_serving);
        sources.filter(is_crowded).max_by_key(|from| (nodes[*from].cost(nodes[*from].load.replicas), Reverse(*from)))
    }

    /// Whether an eligible node can take a replica of the partition.
    fn can_take(&self, partition: usize, to: usize, fit: Fit) -> bool {
        self.draft.fit(partition, to) >= fit
            && !self.draft.members(partition).contains(&to)
            && self.draft.nodes[to].space.fits(self.draft.partitions[partition].size_bytes)
    }

    /// The fewest replicas of the partition in any zone that could take one. `None`: no node can.
    fn least_crowd(&self, partition: usize, from: Option<usize>, fit: Fit) -> Option<usize> {
        let mut least = None;
        for zone in self.zones.iter().filter(|zone| zone.iter().any(|node| self.can_take(partition, *node, fit))) {
            match self.draft.crowd(partition, from, self.draft.nodes[zone[0]].zone) {
                0 => return Some(0),
                crowd => least = Some(crowd.min(least.unwrap_or(crowd))),
            }
        }
        least
    }

    /// Moves replicas off a serving node until it is within its cap.
    fn enforce_cap(&mut self, from: usize) {
        let node = &self.draft.nodes[from];
        let mut excess = node.load.replicas.saturating_sub(node.max_replicas);
        if excess == 0 || !node.is_serving {
            return;
        }
        let mut stuck = Vec::new();
        for partition in self.draft.replicas.scattered(from, 0).collect::<Vec<_>>() {
            let state = &self.draft.partitions[partition];
            let is_busy = state.availability == Availability::Busy || state.assignment.movement.is_some();
            if excess == 0 || is_busy || self.need(partition, false).is_some() {
                continue;
            }
            match self.try_move(partition, Some(from), true, MoveReason::Capacity) {
                Ok(()) => excess -= 1,
                Err(Obstacle::Pacing) => {
                    self.report(partition, Some(from), Obstacle::Pacing);
                    excess -= 1;
                }
                Err(obstacle) => stuck.push((partition, obstacle)),
            }
        }
        stuck.into_iter().take(excess).for_each(|(partition, obstacle)| self.report(partition, Some(from), obstacle));
    }

    fn try_move(
        &mut self,
        partition: usize,
        from: Option<usize>,
        adds: bool,
        reason: MoveReason,
    ) -> Result<(), Obstacle> {
        if !self.draft.partitions[partition].has_majority() {
            return Err(Obstacle::NoMajority);
        }
        let is_given_up = |node: usize| from == Some(node) && self.draft.nodes[node].eviction.is_some();
        if let Some(node) = self.rebuilding(partition).filter(|node| !is_given_up(*node)) {
            return Err(Obstacle::Rebuilding(node));
        }
        // Only a move that can wait keeps to `prefer_leader`.
        let fit = from
            .filter(|_| reason == MoveReason::Zones)
            .map_or(Fit::Follower, |from| self.draft.needed_fit(partition, from));
        let crowd = adds.then(|| self.least_crowd(partition, from, fit).ok_or(Obstacle::NoTarget)).transpose()?;
        if !self.draft.can_send(from) {
            return Err(Obstacle::Pacing);
        }

        let to = crowd.map(|crowd| self.target(partition, from, crowd, fit).ok_or(Obstacle::Pacing)).transpose()?;
        self.draft.start(partition, from, to, reason);
        self.list_targets();
        Ok(())
    }

    /// The least loaded node that can receive the replica now, in a zone with `crowd` replicas of the partition.
    fn target(&self, partition: usize, from: Option<usize>, crowd: usize, fit: Fit) -> Option<usize> {
        let (nodes, size) = (&self.draft.nodes, self.draft.partitions[partition].size_bytes);
        let is_urgent = from.is_none_or(|from| !nodes[from].is_running);
        let fits = |to: &usize| {
            self.can_take(partition, *to, fit) && self.draft.crowd(partition, from, nodes[*to].zone) == crowd
        };
        let ideal = from.map_or(fit, |from| self.draft.needed_fit(partition, from));
        let cost = |to: usize| {
            (
                nodes[to].space.is_filling(size),
                self.draft.fit(partition, to) < ideal,
                nodes[to].cost(nodes[to].load.replicas + 1),
            )
        };
        let least = self.ready.iter().copied().filter(fits).map(cost).min()?;
        let topic = &self.draft.partitions[partition].topic;
        let cheapest = self.ready.iter().copied().filter(|to| cost(*to) == least).filter(fits);
        let to = cheapest.min_by_key(|to| self.draft.replicas.count(*to, topic))?;
        // Unless redundancy is at stake, waiting for a better target is cheaper than moving the replica twice.
        let is_best = || !self.eligible.iter().any(|other| cost(*other) < least && fits(other));
        (is_urgent || self.share.can_take(&nodes[to]) || is_best()).then_some(to)
    }

    fn report(&mut self, partition: usize, from: Option<usize>, obstacle: Obstacle) {
        match obstacle {
            Obstacle::Pacing => {
                self.draft.partitions[partition].availability = Availability::Busy;
                (self.draft.plan.has_work, self.is_waiting) = (true, true);
            }
            Obstacle::Rebuilding(node) if self.draft.nodes[node].is_running => self.draft.plan.has_work = true,
            Obstacle::Rebuilding(node) => self.draft.report_unplaceable(partition, |draft| {
                let node = draft.nodes[node].id;
                format!("its replica on node {node} must be rebuilt first, but the node is down; start or remove it")
            }),
            Obstacle::NoTarget => self.draft.report_unplaceable(partition, |draft| no_target(draft, partition, from)),
            Obstacle::NoMajority => self.draft.report_unplaceable(partition, |draft| no_majority(draft, partition)),
        }
    }
}

fn no_target(draft: &Draft, partition: usize, from: Option<usize>) -> String {
    let (members, wanted) = (draft.members(partition), draft.partitions[partition].replication_factor);
    let need = match from {
        Some(from) => format!("its replica on node {} has to move", draft.nodes[from].id),
        None => format!("it has {} of {wanted} replicas", members.len()),
    };
    let state = &draft.partitions[partition];
    let is_candidate =
        |at: &usize| draft.nodes[*at].is_serving && !members.contains(at) && draft.fit(partition, *at) > Fit::Excluded;
    let mut candidates = (0..draft.nodes.len()).filter(is_candidate);
    if candidates.clone().any(|at| draft.nodes[at].is_eligible()) {
        format!(
            "{need}, but no eligible node has disk space for its {} bytes; free some or add a node",
            state.size_bytes
        )
    } else if candidates.next().is_some() {
        format!(
            "{need}, but every node that could take one has reached node.max_replicas or what its memory allows; raise that or add a node"
        )
    } else if let Some(selector) = &state.config.require {
        format!("{need}, but no other eligible node matches require = {selector}; add one, or change the setting")
    } else {
        format!(
            "{need}, but no other node is eligible (see `lockgate node list`); add a node, bring one back, or lower the \
             replication factor"
        )
    }
}

fn no_majority(draft: &Draft, partition: usize) -> String {
    let state = &draft.partitions[partition];
    let remedy = match state.voting {
        0 => "restart it empty with `lockgate cluster recover --give-up --topic T --partition P`",
        _ => "run `lockgate cluster recover`",
    };
    format!(
        "{} of its {} replicas are available, and a move needs a majority; start the nodes that are down or, if their \
         data is lost, {remedy}",
        state.voting,
        state.assignment.established()
    )
}
