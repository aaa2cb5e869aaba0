//! What the catalog leader knows from heartbeats. Only its own clock decides, and only state changes are logged.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_catalog::change::{ClusterChange, StateChange};
use lockgate_catalog::features::LEVEL_1;
use lockgate_catalog::node::NodeState;
use lockgate_catalog::planner::{FaultyLink, Observations};
use lockgate_catalog::view::{Assignment, ClusterView, NodeView};
use lockgate_engine_base::config::limits::{REPLACE_GRACE_MS, STALLED_AFTER_MS};
use lockgate_engine_base::runtime::{Env, Leaders};
use lockgate_engine_cluster::cluster::Peers;
use lockgate_wire::{MonoTime, NodeId, PartitionId, TopicId, proto};

/// The node timeouts for which a node stays live while only this leader is cut off from it. The catalog's leadership
/// moves within that time, if a voter reaches all nodes.
const CUT_OFF_TIMEOUTS: u64 = 3;
/// The same while it is connected in both directions. Its heartbeats then wait behind its Raft entries.
const BACKLOG_TIMEOUTS: u64 = 20;

/// The state of one term of leadership.
pub(super) struct Liveness {
    /// No silence counts from before this: the term's start, or the end of a stall of this node.
    since: MonoTime,
    last_round: MonoTime,
    heard: BTreeMap<NodeId, (MonoTime, proto::NodeHeartbeat)>,
    /// Since when each node has reported each replica as leaderless, without a break.
    leaderless_since: BTreeMap<NodeId, BTreeMap<u64, MonoTime>>,
}

/// The replicas that report having no leader, and whether they have for [`STALLED_AFTER_MS`].
pub(super) type Leaderless = BTreeMap<PartitionId, BTreeMap<NodeId, (proto::LeaderlessReplica, bool)>>;

impl Liveness {
    pub(super) fn new(now: MonoTime) -> Self {
        Self { since: now, last_round: now, heard: BTreeMap::new(), leaderless_since: BTreeMap::new() }
    }

    /// Heartbeats may be waiting unread while this node is stalled, so every node gets a new grace period after that.
    pub(super) fn begin_round(&mut self, env: &Env) {
        let now = env.now.mono;
        if now.ms_since(std::mem::replace(&mut self.last_round, now)) >= env.node.limits.cluster.node_timeout_ms / 2 {
            self.since = now;
        }
    }

    pub(super) fn receive(&mut self, now: MonoTime, from: NodeId, heartbeat: proto::NodeHeartbeat) {
        let before = self.leaderless_since.remove(&from).unwrap_or_default();
        let since = |one: &proto::LeaderlessReplica| (one.replica, before.get(&one.replica).copied().unwrap_or(now));
        self.leaderless_since.insert(from, heartbeat.leaderless.iter().map(since).collect());
        self.heard.insert(from, (now, heartbeat));
    }

    /// A node's last heartbeat with its age, unless that is from an earlier incarnation than the registered one.
    pub(super) fn last(&self, now: MonoTime, node: NodeId, known: &NodeView) -> Option<(u64, &proto::NodeHeartbeat)> {
        let (at, heartbeat) = self.heard.get(&node).filter(|(_, last)| last.incarnation >= known.incarnation)?;
        Some((now.ms_since(*at), heartbeat))
    }

    pub(super) fn silence_ms(&self, now: MonoTime, node: NodeId, known: &NodeView) -> u64 {
        self.last(now, node, known).map_or(u64::MAX, |(age_ms, _)| age_ms).min(now.ms_since(self.since))
    }

    /// Whether every running node has sent this leader a heartbeat.
    pub(super) fn has_heard_all(&self, now: MonoTime, view: &ClusterView) -> bool {
        view.nodes.iter().all(|(node, known)| !known.is_running() || self.last(now, *node, known).is_some())
    }

    /// Whether this node has no link to `node`, and most other nodes have recently reported one.
    fn only_others_reach(&self, env: &Env, node: NodeId) -> bool {
        let recent_ms = env.node.limits.cluster.heartbeat_response_ms();
        let recent = self.heard.iter().filter(|(_, (at, _))| env.now.mono.ms_since(*at) < recent_ms);
        let cut_off: Vec<NodeId> = recent
            .clone()
            .filter(|(_, (_, last))| last.cannot_reach.contains(&node.0))
            .map(|(from, _)| *from)
            .collect();
        cut_off.contains(&env.node.node) && 2 * cut_off.len() <= recent.count()
    }

    /// The partitions whose leaders report a replica that stays out of sync, although all their nodes are running.
    pub(super) fn out_of_sync(&self, now: MonoTime, view: &ClusterView) -> u32 {
        let running = view.nodes.iter().filter(|(_, known)| known.is_running());
        running.filter_map(|(node, known)| self.last(now, *node, known)).map(|(_, last)| last.out_of_sync).sum()
    }

    /// How many replicas each node has memory for, as far as that is known.
    pub(super) fn replica_capacities(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let all = self.heard.iter().map(|(node, (_, last))| (*node, last.replica_capacity));
        all.filter(|(_, capacity)| *capacity > 0)
    }

    /// The state changes that are due.
    pub(super) fn transitions(&mut self, env: &Env, view: &ClusterView, peers: Option<&Peers>) -> Vec<ClusterChange> {
        let now = env.now.mono;
        let timeout_ms = env.node.limits.cluster.node_timeout_ms;
        self.heard.retain(|node, (at, _)| view.nodes.contains_key(node) || now.ms_since(*at) < timeout_ms);
        self.leaderless_since.retain(|node, _| self.heard.contains_key(node));
        let change = |(node, known): (&NodeId, &NodeView)| {
            let last = self.last(now, *node, known).filter(|(_, last)| last.incarnation == known.incarnation);
            let has_announced_stop = last.is_some_and(|(_, last)| last.is_stopping);
            let is_draining = known.is_drained() || has_announced_stop;
            let is_stopping = has_announced_stop && view.has_features(LEVEL_1);
            let silence_ms = self.silence_ms(now, *node, known);
            let timeouts = || {
                if peers.is_some_and(|peers| peers.is_connected_both_ways(*node)) {
                    BACKLOG_TIMEOUTS
                } else if self.only_others_reach(env, *node) {
                    CUT_OFF_TIMEOUTS
                } else {
                    1
                }
            };
            let is_silent = silence_ms >= timeout_ms && silence_ms >= timeouts() * timeout_ms;
            let state = match (known.membership.state(), is_silent) {
                (NodeState::Live, _) if is_draining => NodeState::Draining,
                (NodeState::Live, true) => NodeState::Dead,
                (NodeState::Draining, true) => NodeState::Left,
                (NodeState::Draining, false) if is_stopping && !known.is_stopping() => NodeState::Draining,
                _ => return None,
            };
            Some(ClusterChange::State(StateChange {
                node: node.0,
                incarnation: known.incarnation,
                state: state as i32,
                is_stopping,
            }))
        };
        view.nodes.iter().filter_map(change).collect()
    }

    /// What placement needs to know besides the view.
    pub(super) fn observations(&self, env: &Env, view: &ClusterView) -> Observations {
        let now = env.now;
        let limits = &env.node.limits.cluster;
        let running = view.nodes.iter().filter(|(_, known)| known.is_running());
        let mut unreachable_for: BTreeMap<u32, usize> = BTreeMap::new();
        for (_, last) in running.clone().filter_map(|(node, known)| self.last(now.mono, *node, known)) {
            last.cannot_reach.iter().for_each(|node| *unreachable_for.entry(*node).or_default() += 1);
        }
        let others = running.clone().count().saturating_sub(1);
        let impairment = |(node, known): (&NodeId, &NodeView)| {
            let cut_off = unreachable_for.get(&node.0).copied().unwrap_or(0);
            let reason = match self.last(now.mono, *node, known) {
                _ if self.silence_ms(now.mono, *node, known) >= limits.node_timeout_ms / 2 => {
                    "its heartbeats are overdue".to_owned()
                }
                None => "the catalog leader is waiting for its first heartbeat".to_owned(),
                Some((_, last)) if !last.impairment.is_empty() => last.impairment.clone(),
                _ if 2 * cut_off > others => format!("{cut_off} of {others} other running nodes cannot reach it"),
                _ => return None,
            };
            Some((*node, reason))
        };
        let has_waited = now.mono.ms_since(self.since) >= limits.replace_after_ms.min(REPLACE_GRACE_MS);
        let is_expired = |node: NodeId, known: &NodeView| {
            let down_ms = u64::try_from(now.wall.0.saturating_sub(known.membership.since_ms)).unwrap_or(0);
            // The controller that recorded the death may have had a clock that was ahead.
            let seen_ms =
                self.silence_ms(now.mono, node, known).saturating_sub(BACKLOG_TIMEOUTS * limits.node_timeout_ms);
            has_waited && !known.is_running() && down_ms.max(seen_ms) >= limits.replace_after_ms
        };
        let expired: BTreeSet<NodeId> =
            view.nodes.iter().filter(|(node, known)| is_expired(**node, known)).map(|(node, _)| *node).collect();
        let capacities = self.replica_capacities().filter(|_| env.limits_replicas());
        let capacities = capacities.map(|(node, capacity)| (node, capacity as usize)).collect();
        Observations {
            impaired: running.filter_map(impairment).collect(),
            expired,
            capacities,
            ..Observations::default()
        }
    }

    /// The partitions whose move waits for the link between their leader and its target.
    pub(super) fn blocked_moves(
        &self,
        now: MonoTime,
        view: &ClusterView,
        leaders: &Leaders,
    ) -> BTreeMap<PartitionId, FaultyLink> {
        let running = view.nodes.iter().filter(|(_, known)| known.is_running());
        let reports = running.filter_map(|(node, known)| Some((node.0, self.last(now, *node, known)?.1)));
        let links = |peers: fn(&proto::NodeHeartbeat) -> &[u32]| -> BTreeSet<(u32, u32)> {
            let pairs = reports.clone().flat_map(|(node, last)| peers(last).iter().map(move |peer| (node, *peer)));
            pairs.flat_map(|(node, peer)| [(node, peer), (peer, node)]).collect()
        };
        let cut = links(|last| &last.cannot_reach);
        let slow = links(|last| &last.slow_links);
        // The scan below visits idle partitions too.
        if (cut.is_empty() && slow.is_empty()) || !view.has_unsettled_partitions() {
            return BTreeMap::new();
        }
        let blocked = view.assignments().filter_map(|assignment| {
            let target = NodeId(assignment.movement?.to);
            let leader = leaders.last_of(assignment.partition)?;
            // After the copy, only a leader that has to leave still needs the target.
            let needs_target = assignment.adding().is_some() || assignment.leaving() == assignment.replica_on(leader);
            let is_cut = cut.contains(&(leader.0, target.0));
            let is_faulty = is_cut || slow.contains(&(leader.0, target.0));
            (needs_target && is_faulty).then_some((assignment.partition, FaultyLink { leader, target, is_cut }))
        });
        blocked.collect()
    }

    pub(super) fn leaderless(&self, now: MonoTime, view: &ClusterView) -> Leaderless {
        let mut all = Leaderless::new();
        for (node, known) in view.nodes.iter().filter(|(_, known)| known.is_running()) {
            for replica in self.last(now, *node, known).iter().flat_map(|(_, last)| &last.leaderless) {
                let partition = PartitionId { topic: TopicId(replica.topic_id), partition: replica.partition };
                let since = self.leaderless_since.get(node).and_then(|since| since.get(&replica.replica));
                let is_lasting = since.is_some_and(|since| now.ms_since(*since) >= STALLED_AFTER_MS);
                all.entry(partition).or_default().insert(*node, (*replica, is_lasting));
            }
        }
        all
    }
}

/// The survivors of a partition that cannot elect a leader, the most complete first. `None`: it has a leader, or may get one.
pub(super) fn survivors(
    view: &ClusterView,
    reports: &Leaderless,
    assignment: &Assignment,
) -> Option<Vec<proto::Survivor>> {
    let mut members = 0;
    let mut survivors = Vec::new();
    let mut has_lasted = true;
    let mut may_have_leader = false;
    // A leaving replica may not count for the quorum.
    let mut may_be_fewer = false;
    for placed in &assignment.replicas {
        let report = reports.get(&assignment.partition).and_then(|reports| reports.get(&placed.node));
        let is_running = view.nodes.get(&placed.node).is_some_and(NodeView::is_running);
        // A learner does not campaign, so it reports nothing.
        let may_be_learner = [assignment.adding(), assignment.joining].contains(&Some(placed.replica));
        let has_reported = report.is_some_and(|(report, _)| report.replica == placed.replica.0);
        members += usize::from(has_reported || assignment.adding() != Some(placed.replica));
        match report {
            Some((report, is_lasting)) if !report.is_lost && report.replica == placed.replica.0 => {
                has_lasted &= is_lasting;
                survivors.push((report.last.unwrap_or_default(), placed.node));
            }
            Some(_) if assignment.leaving() == Some(placed.replica) => may_be_fewer = true,
            None if is_running && assignment.leaving() == Some(placed.replica) => may_have_leader = true,
            None if is_running && !may_be_learner => return None,
            _ => {}
        }
    }
    survivors.sort_by_key(|(last, node)| (std::cmp::Reverse((last.term, last.index)), *node));
    let describe = |(last, node): &(proto::LogPoint, NodeId)| proto::Survivor {
        node_id: node.0,
        high_watermark: last.next_offset,
    };
    // The group may have voters that the assignment does not show: during a move, or if a catalog recovery has lost one.
    let has_lasted = has_lasted && !survivors.is_empty() && (members > 1 || view.epoch > 0);
    let is_stalled = (2 * survivors.len() + usize::from(may_be_fewer) <= members && !may_have_leader) || has_lasted;
    is_stalled.then(|| survivors.iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use lockgate_catalog::view::ReplicaPlacement;
    use lockgate_wire::{Generation, GroupId, ReplicaId};

    use super::*;

    #[test]
    fn a_sole_replica_can_be_stalled_by_a_voter_that_a_catalog_recovery_has_lost() {
        let node = NodeId(2);
        let assignment = Assignment {
            partition: PartitionId { topic: TopicId(1), partition: 0 },
            group: GroupId(1),
            generation: Generation(1),
            replicas: vec![ReplicaPlacement { node, replica: ReplicaId(70) }],
            founders: Vec::new(),
            first_leader: node,
            joining: None,
            preferred_leader: node,
            movement: None,
            recovery: None,
            pinned_until: None,
            manual: None,
        };
        let mut view = ClusterView::default();
        view.epoch = 1;
        for is_lasting in [false, true] {
            let report = proto::LeaderlessReplica { replica: 70, ..Default::default() };
            let reports = [(assignment.partition, [(node, (report, is_lasting))].into())].into();
            assert_eq!(survivors(&view, &reports, &assignment).map(|all| all.len()), is_lasting.then_some(1));
        }
    }
}
