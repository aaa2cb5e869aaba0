//! Promoting and demoting the catalog's voters.

use lockgate_catalog::change::ClusterChange::{self, Demote, Promote};
use lockgate_catalog::node::{NodeIntent, NodeState};
use lockgate_catalog::voters;
use lockgate_wire::NodeId;

use super::harness::{Cluster, TIME, in_zone};

/// The next change while node 1 leads.
fn next(cluster: &Cluster, max: usize) -> Option<ClusterChange> {
    voters::plan(&cluster.view(), &cluster.observations, max, NodeId(1), true)
}

/// Applies changes until there is none, and returns them.
fn settle(cluster: &mut Cluster, max: usize) -> Vec<ClusterChange> {
    let mut changes = Vec::new();
    while let Some(change) = next(cluster, max) {
        match change {
            Promote(node) => cluster.promote(node),
            _ => cluster.change(change.clone()).expect("the change applies"),
        }
        changes.push(change);
        assert!(changes.len() < 20, "the voters do not converge: {changes:?}");
    }
    changes
}

fn settled(nodes: u32, max: usize) -> Cluster {
    let mut cluster = Cluster::of(nodes);
    settle(&mut cluster, max);
    cluster
}

#[test]
fn voters_grow_to_the_largest_odd_number_allowed() {
    for (nodes, max, voters) in [(1, 5, 1), (2, 5, 1), (3, 5, 3), (4, 5, 3), (9, 5, 5), (9, 3, 3), (9, 1, 1)] {
        assert_eq!(settled(nodes, max).voters().len(), voters, "{nodes} nodes, at most {max}");
    }
}

#[test]
fn promotion_prefers_new_zones_and_dedicated_controllers_and_skips_unfit_nodes() {
    let mut cluster = Cluster::of(7);
    (1..)
        .zip(["a", "a", "b", "b", "b", "c", "c"])
        .for_each(|(id, zone)| cluster.restart(id, |node| node.zone = zone.into()));
    cluster.restart(3, |node| node.profile.lacks_controller_role = true);
    cluster.set_intent(4, NodeIntent::Drain).unwrap();
    cluster.restart(7, |node| node.profile.lacks_broker_role = true);
    assert_eq!(settle(&mut cluster, 3), [Promote(7), Promote(5)]);
}

#[test]
fn a_voter_that_has_to_go_is_demoted_after_its_successor_has_joined() {
    let departures: [fn(&mut Cluster); 3] = [
        |cluster| cluster.set_intent(2, NodeIntent::Remove).unwrap(),
        |cluster| cluster.restart(2, |node| node.profile.lacks_controller_role = true),
        |cluster| cluster.expire(2),
    ];
    for depart in departures {
        let mut cluster = settled(4, 5);
        depart(&mut cluster);
        assert_eq!(settle(&mut cluster, 5), [Promote(4), Demote(2)]);
    }
}

#[test]
fn a_restart_or_an_unfinished_membership_change_changes_no_voter() {
    let mut cluster = settled(4, 5);
    cluster.set_state(2, NodeState::Left);
    assert_eq!(next(&cluster, 5), None);
    cluster.expire(2);
    assert_eq!(voters::plan(&cluster.view(), &cluster.observations, 5, NodeId(1), false), None);
}

#[test]
fn a_running_voter_stays_while_the_majority_needs_it() {
    let mut cluster = settled(3, 5);
    cluster.set_state(2, NodeState::Dead);
    cluster.set_intent(3, NodeIntent::Remove).unwrap();
    assert_eq!(next(&cluster, 5), None);
    cluster.restart(2, |_| ());
    assert_eq!(settle(&mut cluster, 5), [Demote(3)]);
}

#[test]
fn a_lower_limit_demotes_voters_that_are_down_first_and_keeps_the_leader() {
    let mut cluster = settled(5, 5);
    cluster.set_state(2, NodeState::Dead);
    assert_eq!((settle(&mut cluster, 1).remove(0), cluster.voters()), (Demote(2), vec![1]));
}

#[test]
fn a_promotion_whose_node_fails_is_given_up_for_another_candidate() {
    let mut cluster = Cluster::of(4);
    cluster.change(Promote(2)).unwrap();
    assert_eq!(next(&cluster, 3), None);
    cluster.set_state(2, NodeState::Dead);
    assert_eq!(settle(&mut cluster, 3), [Demote(2), Promote(3), Promote(4)]);
}

#[test]
fn a_voter_that_is_down_keeps_its_vote_until_it_has_a_successor() {
    for nodes in [3, 5] {
        let mut cluster = settled(nodes, 5);
        cluster.expire(2);
        assert_eq!(next(&cluster, 5), None, "{nodes} nodes");
        cluster.join([9]);
        assert_eq!(settle(&mut cluster, 5), [Promote(9), Demote(2)]);
    }
}

#[test]
fn one_of_three_voters_is_removed_only_after_a_restarting_or_drained_follower_has_succeeded_it() {
    let mut cluster = settled(4, 5);
    cluster.set_state(4, NodeState::Dead);
    cluster.set_intent(2, NodeIntent::Remove).unwrap();
    assert_eq!(next(&cluster, 5), None);
    cluster.restart(4, |_| ());
    cluster.set_intent(4, NodeIntent::Drain).unwrap();
    cluster.begin_shutdown(4, TIME);
    assert_eq!(next(&cluster, 5), None);
    cluster.restart(4, |_| ());
    assert_eq!(settle(&mut cluster, 5), [Promote(4), Demote(2)]);
}

#[test]
fn voters_spread_over_zones_that_are_added_later() {
    for (zones, max, expected) in [
        ("aaabbcc", 5, "aabbc"),
        ("aaaaabbcc", 5, "aabbc"),
        ("aaabc", 3, "abc"),
        ("aaab", 5, "aab"),
        ("aabc", 5, "abc"),
    ] {
        let mut cluster = Cluster::of(1);
        for (id, zone) in (1..).zip(zones.chars()) {
            cluster.register(id, &in_zone(id, &zone.to_string())).unwrap();
            settle(&mut cluster, max);
        }
        let spread: String = cluster.voters().into_iter().map(|voter| cluster.known(voter).zone).collect();
        assert_eq!(spread, expected, "nodes in the zones {zones}");
    }
}
