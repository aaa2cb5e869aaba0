//! A host with more idle groups than it may wake or hand over at once.

use super::*;
use crate::Eligibility;
use crate::host::quiescence::IDLE_BURST;

fn many_at_rest() -> (Cluster, NodeId, Vec<GroupId>) {
    at_rest_with(4 * IDLE_BURST)
}

/// Three nodes with quiesced groups, and a node with the groups that it leads.
fn at_rest_with(count: usize) -> (Cluster, NodeId, Vec<GroupId>) {
    let groups = Vec::from_iter((1..=count as u64).map(|group| (GroupId(group), Synced)));
    let mut cluster = Cluster::new(0, 3, &groups);
    cluster.run_until("all are quiesced", 20_000, |cluster| {
        let is_at_rest = |node: &Node| node.process.as_ref().unwrap().host.ticking.is_empty();
        cluster.nodes.values().all(is_at_rest)
    });
    let led_by = |node| Vec::from_iter(groups.iter().map(|one| one.0).filter(|id| cluster.leader(*id) == Some(node)));
    let (node, led) = (1..=3).map(NodeId).map(|node| (node, led_by(node))).max_by_key(|(_, led)| led.len()).unwrap();
    assert!(led.len() > IDLE_BURST + 1);
    (cluster, node, led)
}

fn awake(cluster: &mut Cluster, node: NodeId) -> usize {
    cluster.node(node).running().host.ticking.len()
}

#[test]
fn idle_groups_are_handed_over_in_turn_and_busy_ones_at_once() {
    let (mut cluster, node, mut idle) = many_at_rest();
    let busy = idle.pop().unwrap();
    cluster.propose(node, busy).unwrap();
    let host = &mut cluster.node(node).running().host;
    assert!(idle.iter().all(|group| host.transfer_leadership_to_any(*group)));
    assert_eq!(idle.iter().filter(|group| host.is_transferring(**group)).count(), IDLE_BURST);
    assert!(host.transfer_leadership_to_any(busy) && host.is_transferring(busy));

    cluster.pump(node);
    cluster.run_until("others lead, without another call", 1_000, |cluster| {
        idle.iter().chain([&busy]).all(|group| cluster.leader(*group).is_some_and(|leader| leader != node))
    });
}

#[test]
fn a_change_of_eligibility_wakes_all_groups_in_turn() {
    let (mut cluster, node, led) = many_at_rest();
    cluster.node(node).running().host.set_eligibility(Eligibility::Ineligible);
    assert_eq!(awake(&mut cluster, node), IDLE_BURST);
    cluster.pump(node);
    cluster.run_until("others lead", 3_000, |cluster| {
        led.iter().all(|group| cluster.leader(*group).is_some_and(|leader| leader != node))
    });
}

#[test]
fn idle_groups_resign_in_turn() {
    let (mut cluster, node, _) = many_at_rest();
    let others = Vec::from_iter(cluster.nodes.keys().copied().filter(|other| *other != node));
    let now = cluster.nodes[&node].clock(cluster.now);
    cluster.node(node).running().host.resign_for(now.plus_ms(crate::LEASE_MS), &others);
    assert_eq!(awake(&mut cluster, node), IDLE_BURST);
}

#[test]
fn a_node_that_returns_wakes_the_idle_groups_in_turn() {
    const COUNT: usize = 8 * IDLE_BURST;
    let (mut cluster, away, _) = at_rest_with(COUNT);
    let others = Vec::from_iter(cluster.nodes.keys().copied().filter(|other| *other != away));
    let is_at_rest = |cluster: &Cluster, node| cluster.nodes[&node].process.as_ref().unwrap().host.ticking.is_empty();
    cluster.crash(away);
    cluster.run_ms(2_000);
    cluster.run_until("the others quiesce", 20_000, |cluster| others.iter().all(|node| is_at_rest(cluster, *node)));
    cluster.start(away);
    others.iter().for_each(|node| cluster.node(*node).running().host.connected(away));
    for _ in 0..400 {
        cluster.run_ms(10);
        let awake = awake(&mut cluster, others[0]);
        assert!(awake < 3 * COUNT / 4, "{awake}");
    }
    assert!(cluster.nodes.keys().all(|node| is_at_rest(&cluster, *node)));
}
