//! The classic races, one each.

use super::*;
use crate::election::{ELECTION_TICKS_MAX, TICK_MS};

const GROUP: GroupId = GroupId(1);

fn three(seed: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(seed, 3, &[(GROUP, Synced)]);
    let leader = cluster.wait_for_leader(GROUP);
    (cluster, leader)
}

impl Cluster {
    fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|other| *other != id).collect()
    }

    fn term(&self, node: NodeId) -> Term {
        self.nodes[&node].process.as_ref().unwrap().host.status(GROUP).unwrap().term
    }

    fn commit(&mut self, leader: NodeId) -> Proposed {
        let proposed = self.propose(leader, GROUP).expect("it leads");
        self.run_until("it is committed", 1000, |cluster| cluster.checker.has(GROUP, proposed));
        proposed
    }
}

fn replica(node: NodeId) -> ReplicaId {
    ReplicaId(u64::from(node.0))
}

#[test]
fn a_deposed_leader_does_not_commit_what_its_successor_lacks() {
    for seed in 0..20 {
        let (mut cluster, old) = three(seed);
        let kept = cluster.commit(old);
        cluster.isolate(old);
        let lost = cluster.propose(old, GROUP).expect("it does not know yet");
        let new = cluster.wait_for_leader_but(old);
        let after = cluster.commit(new);
        assert!(after.term > lost.term);
        cluster.heal();
        cluster.run_until("all agree", 5000, |cluster| cluster.agrees(GROUP));
        assert!(cluster.checker.has(GROUP, kept) && !cluster.checker.has(GROUP, lost));
        assert_eq!(cluster.checker.stepped_down, 1, "and it was told");
    }
}

impl Cluster {
    fn wait_for_leader_but(&mut self, old: NodeId) -> NodeId {
        let is_new = |cluster: &Self| cluster.leader(GROUP).is_some_and(|leader| leader != old);
        self.run_until("another leader", 5000, is_new);
        self.leader(GROUP).unwrap()
    }
}

#[test]
fn an_old_leaders_late_append_changes_nothing() {
    for seed in 0..20 {
        let (mut cluster, old) = three(seed);
        for other in cluster.others(old) {
            cluster.held.insert((old, other), Vec::new());
        }
        let late = cluster.propose(old, GROUP).unwrap();
        let new = cluster.wait_for_leader_but(old);
        let proposed = cluster.commit(new);
        cluster.heal();
        cluster.run_until("all agree", 5000, |cluster| cluster.agrees(GROUP));
        assert!(cluster.checker.has(GROUP, proposed) && !cluster.checker.has(GROUP, late));
    }
}

#[test]
fn a_leader_that_reaches_nobody_stops_serving_within_its_lease() {
    let (mut cluster, leader) = three(1);
    cluster.isolate(leader);
    cluster.run_ms(crate::LEASE_MS + 10);
    assert_eq!(cluster.leader(GROUP), None);
}

#[test]
fn a_killed_leader_has_a_successor_within_a_second() {
    for seed in 0..50 {
        let (mut cluster, leader) = three(seed);
        cluster.crash(leader);
        cluster.run_until("a successor", 1500, |cluster| cluster.leader(GROUP).is_some());
    }
}

impl Cluster {
    /// The followers that their leader considers in sync.
    fn in_sync(&self, leader: NodeId) -> Vec<ReplicaId> {
        let host = &self.nodes[&leader].process.as_ref().unwrap().host;
        host.followers(GROUP).filter(|follower| follower.is_in_sync).map(|follower| follower.replica).collect()
    }
}

#[test]
fn a_follower_is_in_sync_while_it_answers_and_has_what_was_committed() {
    for seed in 0..10 {
        let (mut cluster, leader) = three(seed);
        let [away, other] = cluster.others(leader)[..] else { unreachable!("there are three") };
        cluster.run_until("both are", 2000, |cluster| cluster.in_sync(leader).len() == 2);
        assert_eq!(cluster.in_sync(away), [], "who follows knows nothing of others");
        cluster.isolate(away);
        cluster.run_until("one is silent", 2000, |cluster| cluster.in_sync(leader) == [replica(other)]);
        let committed: Vec<_> = (0..5).map(|_| cluster.commit(leader)).collect();
        // By then the commit is no longer recent.
        cluster.run_ms(3000);
        let followers: Vec<_> = cluster.node(leader).running().host.followers(GROUP).collect();
        let lag = |node| followers.iter().find(|follower| follower.replica == replica(node)).unwrap().lag;
        assert_eq!((lag(away), lag(other)), (Some(5), Some(0)));
        cluster.heal();
        cluster.run_until("it has everything", 2000, |cluster| {
            let status = cluster.nodes[&away].process.as_ref().unwrap().host.status(GROUP).unwrap();
            let has_all = status.last >= committed[4].index;
            assert!(has_all || cluster.in_sync(leader) == [replica(other)], "it answers, and lacks something");
            has_all
        });
        cluster.run_until("both are again", 2000, |cluster| cluster.in_sync(leader).len() == 2);
    }
}

#[test]
fn followers_that_are_told_late_hear_what_is_committed_with_the_next_entries_or_a_heartbeat() {
    const ENTRIES: u64 = 50;
    let bare_commits = |is_late: bool| {
        let (mut cluster, leader) = three(7);
        cluster.run_until("all agree", 1000, |cluster| cluster.agrees(GROUP));
        if is_late {
            cluster.node(leader).running().host.skip_commit_broadcast(GROUP);
        }
        let before = cluster.checker.bare_commits;
        for _ in 0..ENTRIES {
            cluster.commit(leader);
        }
        cluster.run_until("all agree, though nothing follows", 500, |cluster| cluster.agrees(GROUP));
        cluster.checker.bare_commits - before
    };
    let (at_once, late) = (bare_commits(false), bare_commits(true));
    // One may still go out if a heartbeat response arrives while an entry is in flight.
    assert!(at_once >= ENTRIES && late <= ENTRIES / 5, "{at_once} at once, {late} late");
}

#[test]
fn a_replica_that_comes_back_without_its_disk_takes_no_part() {
    let (mut cluster, leader) = three(3);
    cluster.commit(leader);
    cluster.run_until("all agree", 1000, |cluster| cluster.agrees(GROUP));
    let wiped = cluster.others(leader)[0];
    cluster.crash(wiped);
    cluster.nodes.insert(wiped, Node::new(wiped, 9));
    cluster.start(wiped);
    cluster.run_until("it is found out", 1000, |cluster| !cluster.checker.damaged.is_empty());
    assert!(matches!(cluster.checker.damaged[..], [(node, Damage::LogEnds { .. })] if node == wiped));
    // The others continue, and it cannot win an election without them.
    cluster.commit(leader);
    cluster.crash(leader);
    cluster.run_ms(3000);
    assert_eq!(cluster.leader(GROUP), None);
}

#[test]
fn who_was_shown_to_have_forgotten_something_helps_to_elect_nobody_after_a_start_either() {
    let (mut cluster, leader) = three(3);
    let [forgetful, behind] = cluster.others(leader)[..] else { panic!("there are three") };
    cluster.run_until("all agree", 1000, |cluster| cluster.agrees(GROUP));
    cluster.isolate(behind);
    // Two have it, and one of them forgets it.
    let kept = cluster.commit(leader);
    cluster.crash(forgetful);
    cluster.nodes.insert(forgetful, Node::new(forgetful, 9));
    cluster.start(forgetful);
    cluster.run_until("it is found out", 1000, |cluster| !cluster.checker.damaged.is_empty());
    cluster.run_ms(100);
    // Both die before it is replaced.
    cluster.crash(leader);
    cluster.crash(forgetful);
    cluster.heal();
    cluster.start(forgetful);
    for _ in 0..300 {
        cluster.run_ms(10);
        assert_eq!(cluster.leader(GROUP), None, "of those who are left nobody has what was acknowledged");
    }
    cluster.start(leader);
    let next = cluster.wait_for_leader(GROUP);
    assert!(cluster.commit(next).index > kept.index);
}

#[test]
fn a_handed_over_group_goes_on_in_a_tenth_of_a_second() {
    for seed in 0..20 {
        let (mut cluster, old) = three(seed);
        cluster.run_ms(200);
        let next = cluster.others(old)[seed as usize % 2];
        cluster.node(old).running().host.transfer_leadership(GROUP, replica(next)).unwrap();
        let refused = cluster.node(old).running().host.propose(GROUP, data("stamp"), data("x"));
        assert_eq!(refused, Err(ProposeError::TransferInProgress));
        cluster.pump(old);
        cluster.run_until("it takes over", 100, |cluster| {
            cluster.nodes[&next].process.as_ref().unwrap().host.status(GROUP).unwrap().role == Role::Leader
        });
        cluster.run_until("and serves", 50, |cluster| cluster.leader(GROUP) == Some(next));
    }
}

#[test]
fn a_preferred_leader_can_hand_over_to_the_only_one_that_is_left() {
    let (mut cluster, old) = three(3);
    let [next, away] = cluster.others(old)[..] else { panic!("there are three") };
    cluster.node(old).running().host.prefer(GROUP, Some(replica(old)));
    cluster.crash(away);
    cluster.run_ms(200);
    cluster.node(old).running().host.transfer_leadership(GROUP, replica(next)).unwrap();
    cluster.pump(old);
    cluster.run_until("it serves", 150, |cluster| cluster.leader(GROUP) == Some(next));
}

#[test]
fn a_hand_over_to_nobody_ends_and_the_leader_goes_on_without_its_lease() {
    let (mut cluster, leader) = three(5);
    cluster.run_ms(200);
    let next = cluster.others(leader)[0];
    cluster.cut(leader, next);
    cluster.node(leader).running().host.transfer_leadership(GROUP, replica(next)).unwrap();
    cluster.pump(leader);
    cluster.run_ms(170);
    cluster.commit(leader);
    assert_eq!(cluster.leader(GROUP), None, "somebody may still come with the votes that it gave away");
    // A read on it waits for a heartbeat sent after the request.
    let asked = cluster.nodes[&leader].clock(cluster.now);
    cluster.run_until("it led since", 300, |cluster| {
        cluster.nodes[&leader]
            .process
            .as_ref()
            .unwrap()
            .host
            .leadership_confirmed_at(GROUP)
            .is_some_and(|at| at >= asked)
    });
}

#[test]
fn who_was_asked_to_take_over_and_did_not_is_asked_last_the_next_time() {
    let (mut cluster, leader) = three(5);
    cluster.run_ms(200);
    let [first, second] = cluster.others(leader)[..] else { panic!("there are three") };
    cluster.cut(leader, first);
    assert!(cluster.node(leader).running().host.transfer_leadership_to_any(GROUP));
    cluster.pump(leader);
    cluster.run_ms(50);
    cluster.heal();
    cluster.run_ms(150);
    assert!(cluster.node(leader).running().host.transfer_leadership_to_any(GROUP));
    cluster.pump(leader);
    cluster.run_until("the other one serves", 150, |cluster| cluster.leader(GROUP) == Some(second));
}

#[test]
fn who_asks_for_votes_after_two_elections_without_it_deposes_nobody() {
    for seed in 0..20 {
        let (mut cluster, first) = three(seed);
        cluster.run_ms(200);
        let [away, other] = cluster.others(first)[..] else { panic!("there are three") };
        cluster.isolate(away);
        for (from, to) in [(first, other), (other, first)] {
            cluster.node(from).running().host.transfer_leadership(GROUP, replica(to)).unwrap();
            cluster.pump(from);
            cluster.run_until("it serves", 200, |cluster| cluster.leader(GROUP) == Some(to));
            cluster.commit(to);
            cluster.run_ms(200);
        }
        let term = cluster.term(first);
        // It reaches only the follower, lacks committed entries, and campaigns in a stale term.
        cluster.heal();
        cluster.cut(away, first);
        cluster.cut(first, away);
        for _ in 0..200 {
            cluster.run_ms(10);
            assert_eq!((cluster.leader(GROUP), cluster.term(first)), (Some(first), term), "seed {seed}");
        }
    }
}

/// A fourth node with a replica that has just joined as a learner.
fn with_learner(seed: u64) -> (Cluster, NodeId, ReplicaId) {
    let (mut cluster, leader) = three(seed);
    for _ in 0..5 {
        cluster.commit(leader);
    }
    cluster.run_ms(300);
    let node = NodeId(4);
    cluster.nodes.insert(node, Node::new(node, 0));
    cluster.start(node);
    let learner = cluster.join_new(node, GROUP);
    let host = &mut cluster.node(leader).running().host;
    let voters = host.configuration(GROUP).unwrap().voters.clone();
    host.change(GROUP, voters, vec![learner]).unwrap();
    cluster.pump(leader);
    (cluster, leader, learner)
}

impl Cluster {
    fn has_caught_up(&self, node: NodeId) -> bool {
        let process = self.nodes[&node].process.as_ref().unwrap();
        process.machines[&GROUP].applied.index == self.checker.last(GROUP)
    }
}

#[test]
fn a_learner_gets_a_snapshot_catches_up_and_takes_a_voters_place() {
    for seed in 0..10 {
        let (mut cluster, leader, learner) = with_learner(seed);
        let voters = cluster.checker.first(GROUP).0.voters;
        let gone = replica(cluster.others(leader)[0]);
        let changed: Vec<_> = voters.into_iter().filter(|voter| *voter != gone).chain([learner]).collect();
        let early = cluster.node(leader).running().host.change(GROUP, changed.clone(), vec![]);
        assert!(early.is_err(), "it is not there yet: {early:?}");
        cluster.run_until("it has caught up", 3000, |cluster| cluster.has_caught_up(NodeId(4)));
        assert!(cluster.checker.restored > 0, "the log was gone that it needed");
        cluster.run_ms(200);
        cluster.node(leader).running().host.change(GROUP, changed.clone(), vec![]).unwrap();
        cluster.pump(leader);
        let is_done =
            |cluster: &Cluster| cluster.checker.configuration(GROUP).voters == changed && cluster.agrees(GROUP);
        cluster.run_until("it is a voter", 3000, is_done);
        // A former id is never reused.
        let host = &mut cluster.node(leader).running().host;
        let again = host.change(GROUP, changed, vec![gone]);
        assert_eq!(again, Err(ChangeError::Reused { replica: gone, newest: learner }));
    }
}

#[test]
fn a_leader_that_goes_hands_over_first() {
    for seed in 0..10 {
        let (mut cluster, leader, learner) = with_learner(seed);
        cluster.run_until("it has caught up", 3000, |cluster| cluster.has_caught_up(NodeId(4)));
        cluster.run_ms(200);
        let voters = cluster.checker.first(GROUP).0.voters.into_iter().filter(|voter| *voter != replica(leader));
        let changed: Vec<_> = voters.chain([learner]).collect();
        cluster.node(leader).running().host.change(GROUP, changed.clone(), vec![]).unwrap();
        cluster.pump(leader);
        let is_done =
            |cluster: &Cluster| cluster.checker.configuration(GROUP).voters == changed && cluster.agrees(GROUP);
        cluster.run_until("it is gone", 5000, is_done);
        assert_ne!(cluster.wait_for_leader(GROUP), leader);
    }
}

#[test]
fn a_change_of_a_leader_without_a_majority_is_undone() {
    for seed in 0..10 {
        let (mut cluster, old, learner) = with_learner(seed);
        cluster.run_until("it has caught up", 3000, |cluster| cluster.has_caught_up(NodeId(4)));
        cluster.run_ms(200);
        // The old leader and the learner would be a majority of the new voters if the old ones were not consulted.
        let kept = cluster.others(old);
        for (one, other) in [(old, kept[0]), (old, kept[1]), (NodeId(4), kept[0]), (NodeId(4), kept[1])] {
            cluster.cut(one, other);
            cluster.cut(other, one);
        }
        let voters = vec![replica(old), learner];
        let lost = cluster.node(old).running().host.change(GROUP, voters, vec![]).unwrap();
        cluster.pump(old);
        let new = cluster.wait_for_leader_but(old);
        cluster.commit(new);
        cluster.heal();
        cluster.run_until("all agree", 5000, |cluster| cluster.agrees(GROUP));
        assert!(!cluster.checker.has(GROUP, lost));
        assert_eq!(cluster.checker.configuration(GROUP).voters.len(), 3);
    }
}

#[test]
fn a_snapshot_on_its_way_during_an_election_is_brought_by_the_next_leader() {
    for seed in 0..20 {
        let (mut cluster, old, _) = with_learner(seed);
        // At some point between the request for it and its arrival.
        cluster.run_ms(10 + 7 * seed);
        cluster.crash(old);
        let new = cluster.wait_for_leader_but(old);
        cluster.commit(new);
        let is_known = |cluster: &Cluster| {
            cluster.checker.configuration(GROUP).learners.is_empty() || cluster.has_caught_up(NodeId(4))
        };
        cluster.run_until("the learner has caught up, if it is one", 5000, is_known);
        cluster.start(old);
        cluster.run_until("all agree", 5000, |cluster| cluster.agrees(GROUP));
    }
}

impl Cluster {
    /// Sets the preferred leader on all hosts.
    fn prefer(&mut self, preferred: NodeId) {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.node(node).running().host.prefer(GROUP, Some(replica(preferred)));
            self.pump(node);
        }
    }
}

#[test]
fn of_all_replicas_of_a_new_group_the_preferred_one_leads() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3, &[(GROUP, Synced)]);
        let preferred = NodeId(1 + seed as u32 % 3);
        cluster.prefer(preferred);
        assert_eq!(cluster.wait_for_leader(GROUP), preferred, "seed {seed}");
    }
}

#[test]
fn when_a_leader_dies_the_preferred_one_of_the_others_leads() {
    for seed in 0..20 {
        let (mut cluster, old) = three(seed);
        let preferred = cluster.others(old)[seed as usize % 2];
        cluster.prefer(preferred);
        cluster.run_ms(200);
        cluster.crash(old);
        assert_eq!(cluster.wait_for_leader_but(old), preferred, "seed {seed}");
    }
}

#[test]
fn a_preferred_leader_repeats_its_pre_vote_when_a_delayed_voter_campaigns() {
    const PAUSE_MS: u64 = 100;
    for seed in 0..20 {
        let (mut cluster, old) = three(seed);
        let others = cluster.others(old);
        let (preferred, delayed) = (others[0], others[1]);
        cluster.prefer(preferred);
        cluster.run_ms(200);
        cluster.crash(old);
        // It misses ticks, so it still withholds its vote when the preferred leader first asks.
        let start = cluster.now;
        cluster.node(delayed).busy_until = start + PAUSE_MS * MS;
        assert_eq!(cluster.wait_for_leader_but(old), preferred, "seed {seed}");
        let took_ms = (cluster.now - start) / MS;
        assert!(took_ms < PAUSE_MS + ELECTION_TICKS_MAX as u64 * TICK_MS + 50, "seed {seed}: {took_ms} ms");
    }
}

#[test]
fn whoever_is_preferred_with_entries_that_nobody_wants_lets_another_one_lead() {
    for seed in 0..20 {
        let (mut cluster, preferred) = three(seed);
        cluster.node(preferred).running().host.prefer(GROUP, Some(replica(preferred)));
        cluster.isolate(preferred);
        for _ in 0..3 {
            cluster.propose(preferred, GROUP).expect("it does not know yet");
        }
        let next = cluster.wait_for_leader_but(preferred);
        cluster.crash(next);
        // The two that are left have a majority. One has more entries, the other one those of a later term.
        cluster.heal();
        let left = cluster.wait_for_leader(GROUP);
        assert_ne!(left, preferred, "its log is older");
    }
}
