//! Quiescence.

use std::collections::VecDeque;

use super::*;
use crate::group::Group;

mod away;
mod many;

const GROUPS: [GroupId; 6] = [GroupId(1), GroupId(2), GroupId(3), GroupId(4), GroupId(5), GroupId(6)];

/// Three nodes with quiesced, non-empty groups.
fn at_rest(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 3, &GROUPS.map(|group| (group, Synced)));
    for group in GROUPS {
        let leader = cluster.wait_for_leader(group);
        cluster.propose(leader, group).expect("it leads");
    }
    cluster.run_ms(4_000);
    cluster
}

impl Cluster {
    /// The per-group and coalesced heartbeats sent in a second.
    fn heartbeats_in_a_second(&mut self) -> [u64; 2] {
        let before = self.checker.heartbeats;
        self.run_ms(1_000);
        [0, 1].map(|at| self.checker.heartbeats[at] - before[at])
    }
}

#[test]
fn one_heartbeat_between_two_nodes_stands_for_all_groups_that_rest() {
    for seed in 0..10 {
        let mut cluster = at_rest(seed);
        let [of_groups, of_all] = cluster.heartbeats_in_a_second();
        assert!(of_groups == 0 && (10..=66).contains(&of_all), "seed {seed}: {of_groups} and {of_all}");
        for group in GROUPS {
            let leader = cluster.leader(group).expect("its lease goes on");
            let proposed = cluster.propose(leader, group).expect("it takes proposals at once");
            cluster.run_until("it is committed", 50, |cluster| cluster.checker.has(group, proposed));
        }
        assert!(cluster.heartbeats_in_a_second()[0] > 0);
    }
}

#[test]
fn a_group_without_proposals_quiesces_within_a_few_heartbeats_of_its_election() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(seed, 3, &[(GROUPS[0], Synced)]);
        let leader = cluster.wait_for_leader(GROUPS[0]);
        cluster.run_until("it quiesces", 500, |cluster| cluster.is_quiesced(leader, GROUPS[0]));
    }
}

impl Cluster {
    /// Runs while the messages on a link take `delay_ms` longer, or are lost. The group must keep its lease.
    fn run_with_link(&mut self, ms: u64, group: GroupId, link: SlowLink) {
        let SlowLink { from, to, delay_ms, loses } = link;
        let mut in_flight = VecDeque::new();
        self.held.insert((from, to), Vec::new());
        for _ in 0..ms {
            self.run_ms(1);
            in_flight.push_back(std::mem::take(self.held.get_mut(&(from, to)).unwrap()));
            for frame in in_flight.drain(..in_flight.len().saturating_sub(delay_ms)).flatten() {
                if !replication::decode(frame.clone()).unwrap().iter().any(|one| loses(&one.message)) {
                    self.arrives(from, to, frame);
                }
            }
            assert_eq!(self.leader(group), Some(to), "delay {delay_ms}");
        }
    }
}

struct SlowLink {
    from: NodeId,
    to: NodeId,
    delay_ms: usize,
    loses: fn(&Message) -> bool,
}

/// A group that has woken, its leader, and its followers.
fn woken_group(seed: u64) -> (Cluster, GroupId, NodeId, Vec<NodeId>) {
    let mut cluster = at_rest(seed);
    let (leader, group) = one_of_several(&cluster);
    let followers = Vec::from_iter(cluster.nodes.keys().copied().filter(|node| *node != leader));
    cluster.run_ms(seed * 20);
    cluster.wake(leader, group);
    (cluster, group, leader, followers)
}

/// The same while one follower has agreed to quiesce, and the agreements of the other are lost.
fn half_quiesced_group(seed: u64) -> (Cluster, GroupId, NodeId, Vec<NodeId>) {
    let (mut cluster, group, leader, followers) = woken_group(seed);
    let loses = |message: &Message| matches!(message, Message::Rests { .. });
    cluster.run_with_link(1_500, group, SlowLink { from: followers[0], to: leader, delay_ms: 0, loses });
    assert!(!cluster.is_quiesced(leader, group) && cluster.is_quiesced(followers[1], group), "seed {seed}");
    (cluster, group, leader, followers)
}

#[test]
fn a_group_quiesces_whatever_the_round_trip_to_a_follower() {
    for (seed, delay_ms) in (0..5).flat_map(|seed| [30, 50, 70, 90, 150].map(|delay_ms| (seed, delay_ms))) {
        let (mut cluster, group, leader, followers) = woken_group(seed);
        cluster.run_with_link(2_000, group, SlowLink { from: followers[0], to: leader, delay_ms, loses: |_| false });
        assert!(cluster.nodes.keys().all(|node| cluster.is_quiesced(*node, group)), "seed {seed}, delay {delay_ms}");
    }
}

#[test]
fn a_leader_that_steps_down_wakes_the_followers_that_have_agreed() {
    for seed in 0..5 {
        let (mut cluster, group, leader, followers) = half_quiesced_group(seed);
        cluster.node(leader).running().host.with(group, Group::resign);
        cluster.run_until("it wakes", 150, |cluster| !cluster.is_quiesced(followers[1], group));
    }
}

#[test]
fn a_leader_learns_that_a_follower_avoids_leadership_between_two_requests_to_quiesce() {
    for seed in 0..5 {
        let (mut cluster, group, leader, followers) = half_quiesced_group(seed);
        cluster.node(followers[1]).running().host.set_avoids_leadership(group, true);
        cluster.heal();
        cluster.run_ms(1_000);
        let host = &cluster.node(leader).running().host;
        assert_eq!(host.followers(group).filter(|follower| !follower.would_lead).count(), 1, "seed {seed}");
    }
}

#[test]
fn groups_rest_again_after_connections_broke_though_nothing_is_written() {
    for seed in 0..3 {
        let mut cluster = at_rest(seed);
        let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
        for node in &nodes {
            for other in nodes.iter().filter(|other| *other != node) {
                cluster.node(*node).running().host.disconnected(*other);
            }
            cluster.pump(*node);
        }
        assert!(cluster.heartbeats_in_a_second()[0] > 0, "seed {seed}: they were roused");
        cluster.run_ms(4_000);
        assert_eq!(cluster.heartbeats_in_a_second()[0], 0, "seed {seed}");
    }
}

#[test]
fn when_a_node_dies_others_lead_what_rested_there_within_a_second() {
    for seed in 0..10 {
        let mut cluster = at_rest(seed);
        let dead = cluster.leader(GROUPS[0]).unwrap();
        cluster.crash(dead);
        cluster.run_until("successors", 1_000, |cluster| {
            GROUPS.iter().all(|group| cluster.leader(*group).is_some_and(|leader| leader != dead))
        });
    }
}

#[test]
fn while_one_follower_hears_nothing_the_other_keeps_its_promise_and_nobody_else_leads() {
    for seed in 0..10 {
        let mut cluster = at_rest(seed);
        let leader = cluster.leader(GROUPS[0]).unwrap();
        let deaf = cluster.nodes.keys().copied().find(|node| *node != leader).unwrap();
        cluster.cut(leader, deaf);
        for _ in 0..300 {
            cluster.run_ms(10);
            // At most one has a lease, which this asserts.
            for group in GROUPS {
                cluster.leader(group);
            }
        }
        cluster.heal();
        cluster
            .run_until("leaders again", 2_000, |cluster| GROUPS.iter().all(|group| cluster.leader(*group).is_some()));
    }
}

#[test]
fn a_leader_hears_of_followers_that_were_roused_before_it_relies_on_them() {
    let group = GROUPS[0];
    for seed in 0..10 {
        let mut cluster = at_rest(seed);
        let leader = cluster.leader(group).unwrap();
        let others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != leader).collect();
        for other in &others {
            cluster.node(*other).running().host.prefer(group, None);
            cluster.pump(*other);
        }
        for _ in 0..1_500 {
            cluster.run_ms(1);
            let role = |node: &NodeId| cluster.nodes[node].process.as_ref().unwrap().host.status(group).unwrap().role;
            if others.iter().any(|other| role(other) == Role::Candidate) {
                // If they elect another leader, the old one does not learn of it.
                for other in &others {
                    cluster.held.entry((*other, leader)).or_default();
                }
            }
            assert_eq!(cluster.leader(group), Some(leader), "seed {seed}");
        }
    }
}

impl Cluster {
    fn is_quiesced(&self, node: NodeId, group: GroupId) -> bool {
        self.nodes[&node].process.as_ref().unwrap().host.groups[&group].is_quiesced
    }

    /// Wakes a group on one node only.
    fn wake(&mut self, node: NodeId, group: GroupId) {
        self.node(node).running().host.prefer(group, None);
        self.pump(node);
    }
}

/// A group whose leader also leads another, quiesced one.
fn one_of_several(cluster: &Cluster) -> (NodeId, GroupId) {
    let leaders: Vec<_> = GROUPS.iter().map(|group| (cluster.leader(*group).unwrap(), *group)).collect();
    let is_one =
        |(leader, group): &&(NodeId, GroupId)| leaders.iter().any(|(it, other)| it == leader && other != group);
    *leaders.iter().find(is_one).expect("there are more groups than nodes")
}

#[test]
fn a_leader_does_not_count_who_was_roused_while_it_waited_for_others_to_agree() {
    for seed in 0..100 {
        let woken = || {
            let mut cluster = at_rest(seed);
            let (leader, group) = one_of_several(&cluster);
            cluster.propose(leader, group).expect("it leads");
            cluster.run_ms(100);
            (cluster, leader, group)
        };
        // A first run finds when they are asked to quiesce.
        let (mut cluster, leader, group) = woken();
        let others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|node| *node != leader).collect();
        let (quick, slow) = (others[0], others[1]);
        let began = cluster.now;
        cluster.run_until("one agrees", 3_000, |cluster| cluster.is_quiesced(quick, group));
        let asked_after_ms = (cluster.now - began) / MS;

        let (mut cluster, ..) = woken();
        cluster.run_ms(asked_after_ms - 10);
        cluster.held.insert((slow, leader), Vec::new());
        cluster.run_until("one agrees", 1_500, |cluster| cluster.is_quiesced(quick, group));
        cluster.wake(quick, group);
        // Run until the leader has the wake notice from a coalesced response, ideally before its next heartbeat.
        cluster.run_ms(10 + seed % 80);
        cluster.heal();
        cluster.run_ms(300);
        assert!(!cluster.is_quiesced(leader, group) || cluster.is_quiesced(quick, group), "seed {seed}");
    }
}

#[test]
fn a_leader_that_leaves_a_group_that_rests_is_missed_though_it_leads_others() {
    for seed in 0..10 {
        let mut cluster = at_rest(seed);
        let (leader, left) = one_of_several(&cluster);
        // It has just accepted an entry, and several faults coincide.
        let payload = cluster.checker.payload(0);
        let host = &mut cluster.node(leader).running().host;
        host.propose(left, data("stamp"), payload).expect("it leads");
        (0..2).for_each(|_| host.withdraw(left));
        cluster.pump(leader);
        let has_another = |cluster: &Cluster| cluster.leader(left).is_some_and(|node| node != leader);
        cluster.run_until("a successor", 2_000, has_another);
    }
}

#[test]
fn a_group_whose_leader_left_it_does_not_rest_for_ever_though_others_do() {
    for seed in 0..3 {
        let mut cluster = at_rest(seed);
        let (leader, left) = one_of_several(&cluster);
        cluster.node(leader).running().host.withdraw(left);
        // Its last message is lost.
        cluster.node(leader).advance();
        cluster.node(leader).running().host.take_messages();
        cluster.run_ms(95_000);
        let successor = cluster.leader(left);
        assert!(successor.is_some_and(|node| node != leader), "seed {seed}: {successor:?}");
    }
}
