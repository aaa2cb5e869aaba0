//! Leases: the leader's quorum, and the follower's promise to withhold its vote.

use super::*;

fn replicas(ids: &[u64]) -> Vec<ReplicaId> {
    ids.iter().copied().map(ReplicaId).collect()
}

const OWN: ReplicaId = ReplicaId(1);

#[test]
fn a_lease_counts_from_the_heartbeat_that_a_majority_answered() {
    let five =
        Configuration { voters: replicas(&[1, 2, 3, 4, 5]), learners: replicas(&[6]), ..Configuration::default() };
    let mut peers = Peers::default();
    for (replica, sent) in [(6, 900), (2, 700), (3, 500)] {
        assert!(!peers.has_lease(&five, OWN, MonoTime(1000)), "{replica} is missing");
        peers.record_heartbeat_ack(ReplicaId(replica), MonoTime(sent));
    }
    let end = MonoTime(500).plus_ms(LEASE_MS);
    assert!(peers.has_lease(&five, OWN, MonoTime(end.0 - 1)) && !peers.has_lease(&five, OWN, end));
    // A late response to an older heartbeat does not shorten the lease.
    peers.record_heartbeat_ack(ReplicaId(3), MonoTime(100));
    assert_eq!(peers.quorum_acked_at(&five, OWN), MonoTime(500));
    peers.leading.transfer.was_requested = true;
    assert!(!peers.has_lease(&five, OWN, MonoTime(501)));
}

#[test]
fn nobody_is_silent_for_what_was_before_it_could_answer() {
    let (other, second) = (ReplicaId(2), |seconds: u64| MonoTime(0).plus_ms(1_000 * seconds));
    let mut peers = Peers { now: second(10), ..Peers::default() };
    peers.leading.silence_from = second(8);
    assert!(peers.is_silent(other, 2_000) && !peers.is_silent(other, 2_001));
    peers.record_heartbeat_ack(other, second(9));
    assert!(peers.is_silent(other, 1_000) && !peers.is_silent(other, 1_001));
}

#[test]
fn while_a_configuration_replaces_another_both_majorities_count() {
    let joint = Configuration {
        voters: replicas(&[4, 5, 6]),
        voters_outgoing: replicas(&[1, 2, 3]),
        ..Configuration::default()
    };
    let mut peers = Peers::default();
    peers.record_heartbeat_ack(ReplicaId(2), MonoTime(900));
    peers.record_heartbeat_ack(ReplicaId(4), MonoTime(800));
    assert_eq!(peers.quorum_acked_at(&joint, OWN), MonoTime(0));
    peers.record_heartbeat_ack(ReplicaId(6), MonoTime(700));
    assert_eq!(peers.quorum_acked_at(&joint, OWN), MonoTime(700));
}

#[test]
fn a_vote_is_promised_for_the_shortest_timeout_and_after_a_restart_for_the_longest() {
    let mut peers = Peers::default();
    assert!(!peers.withholds_vote());
    peers.mark_restarted();
    peers.heard_leader();
    peers.ticks = ELECTION_TICKS_MAX as u64 - 1;
    assert!(peers.withholds_vote());
    peers.ticks += 1;
    assert!(!peers.withholds_vote());
    peers.heard_leader();
    peers.ticks += ELECTION_TICKS_MIN as u64 - 1;
    assert!(peers.withholds_vote());
}

#[test]
fn a_replica_stays_where_it_is_and_only_so_many_are_known() {
    let mut peers = Peers::default();
    assert!(peers.locate(ReplicaId(1), NodeId(1)) && peers.locate(ReplicaId(1), NodeId(1)));
    assert!(!peers.locate(ReplicaId(1), NodeId(2)));
    for replica in 2..=PEERS_MAX as u64 {
        assert!(peers.locate(ReplicaId(replica), NodeId(1)));
    }
    assert!(!peers.locate(ReplicaId(PEERS_MAX as u64 + 1), NodeId(1)));
}
