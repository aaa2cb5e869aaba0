//! The states of nodes, and the feature that enables them.

use lockgate_engine::Features;
use lockgate_wire::Op;

use super::*;

fn state(cluster: &mut Cluster, node: usize) -> NodeState {
    cluster.status(0).nodes[node].state()
}

#[test]
fn a_silent_node_is_dead_after_the_timeout_and_live_once_it_has_registered_again() {
    let mut cluster = founders();
    let node = cluster.add_broker();
    (0..3).for_each(|founder| cluster.cut(founder, node));
    cluster.advance(2_000);
    assert_eq!(state(&mut cluster, node), NodeState::Live);
    cluster.advance(2_000);
    assert_eq!(state(&mut cluster, node), NodeState::Dead);
    assert!(!cluster.status(0).nodes[node].ineligible.is_empty());

    cluster.heal();
    cluster.until(|cluster| state(cluster, node) == NodeState::Live);
    let leader = cluster.status(0).catalog_leader as usize - 1;
    let transitions = cluster.counts(leader).transitions;
    let [live, dead] = [NodeState::Live, NodeState::Dead].map(|state| state as usize);
    assert_eq!((transitions[live][dead], transitions[dead][live]), (1, 1));
}

#[test]
fn a_graceful_shutdown_is_not_counted_as_a_failure() {
    let mut cluster = founders();
    let node = cluster.add_broker();
    cluster.stop(node);
    cluster.advance(5_000);
    assert_eq!(state(&mut cluster, node), NodeState::Left);
    cluster.restart(node);
    cluster.until(|cluster| state(cluster, node) == NodeState::Live);
}

#[test]
fn a_graceful_shutdown_of_the_catalog_leader_is_not_counted_as_a_failure() {
    let mut cluster = founders();
    cluster.advance(10_000);
    let old = cluster.status(0).catalog_leader as usize - 1;
    // Its journals can then end before it learns of its successor.
    cluster.slow_links = (vec![old], 30);
    cluster.stop(old);
    cluster.advance(5_000);
    assert_eq!(cluster.status((old + 1) % 3).nodes[old].state(), NodeState::Left);
}

#[test]
fn a_new_catalog_leader_declares_only_the_silent_node_dead() {
    let mut cluster = founders();
    cluster.advance(10_000);
    let old = cluster.status(0).catalog_leader as usize - 1;
    let other = (old + 1) % 3;
    cluster.kill(old);
    cluster.advance(10_000);
    let status = cluster.status(other);
    let transitions = cluster.counts(status.catalog_leader as usize - 1).transitions;
    assert_eq!((status.nodes[old].state(), transitions.as_flattened().iter().sum::<u64>()), (NodeState::Dead, 1));
}

#[test]
fn nothing_of_membership_is_sent_or_accepted_until_every_founder_supports_it() {
    let mut configs: Vec<_> = (0..3).map(|number| member(number, 3, 1)).collect();
    peers(&mut configs[2]).features = Features { known: 0, used: 0 };
    let mut cluster = Cluster::of(configs);
    cluster.until_ready();
    cluster.advance(10_000);
    let sent =
        |cluster: &Cluster| [Op::NodeHeartbeat, Op::WatchCatalog].map(|op| cluster.peer_ops.contains(&op.number()));
    assert_eq!(sent(&cluster), [false, false]);
    let drain = proto::ChangeNode { node_id: 2, intent: NodeIntent::Drain as i32 };
    for node in 0..2 {
        assert_eq!(cluster.attempt(node, &drain, Bytes::new()).unwrap_err().kind, ErrorKind::NotSupported);
    }
    let joiner = cluster.start_joiner(|_| {});
    cluster.advance(10_000);
    assert_eq!((cluster.node(joiner).ready, cluster.node(joiner).refusal.take()), (0, None));

    cluster.kill(2);
    peers(&mut cluster.down(2).1).features = Features::OWN;
    cluster.restart(2);
    cluster.until_ready();
    assert_eq!((sent(&cluster), cluster.status(0).nodes.len()), ([true, true], 4));
}

#[test]
fn a_long_node_timeout_delays_no_registration() {
    let mut configs: Vec<_> = (0..3).map(|number| member(number, 3, 1)).collect();
    configs.iter_mut().for_each(|config| config.limits.cluster.node_timeout_ms = 600_000);
    let mut cluster = Cluster::of(configs);
    cluster.until_ready();
    let is_eligible = |cluster: &mut Cluster| cluster.status(0).nodes.iter().all(|node| node.ineligible.is_empty());
    cluster.until(is_eligible);
    cluster.stop(2);
    cluster.restart(2);
    cluster.until_ready();
    cluster.until(is_eligible);
}

#[test]
fn lowering_the_node_timeout_declares_no_running_node_dead() {
    let mut cluster = founders();
    for timeout in ["600s", "1s"] {
        cluster.set("cluster.node_timeout", timeout);
        cluster.advance(10_000);
    }
    let leader = cluster.status(0).catalog_leader as usize - 1;
    assert_eq!(cluster.counts(leader).transitions[NodeState::Live as usize][NodeState::Dead as usize], 0);
}
