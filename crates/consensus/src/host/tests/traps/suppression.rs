//! Election suppression during large, slow messages.

use super::*;

/// Bytes arrive from the leader's node without completing a message.
fn receives(replica: &mut Replica, ticks: u64) {
    for _ in 0..ticks {
        replica.ticks(1);
        replica.host.received_partial_frame(NodeId(12));
    }
}

#[test]
fn a_follower_waits_for_a_long_message_and_says_that_it_is_there() {
    let mut replica = follower();
    replica.said.clear();
    receives(&mut replica, 150);
    assert_eq!(replica.status().role, Role::Follower);
    let there = Message::Appended { last: LogIndex(0), commit: LogIndex(3), has_room: true };
    let said = replica.said.iter().filter(|it| it.to == OTHER && it.message == there).count();
    assert!((25..=30).contains(&said), "{said} times in three seconds");
    replica.hears(THIRD, 3, request(Election::Real, 2));
    replica.settle();
    assert_eq!(votes(&replica), 1, "nobody else has to wait");
}

#[test]
fn a_follower_stands_soon_after_the_last_byte_and_does_not_wait_for_ever() {
    for (received, silent) in [(60, 20), (300, 0)] {
        let mut replica = follower();
        receives(&mut replica, received);
        replica.ticks(silent);
        assert_eq!(replica.status().role, Role::Candidate, "{received} ticks with bytes, and {silent} without");
    }
}

#[test]
fn a_follower_whose_disk_is_slow_says_that_it_is_there_as_long_as_it_hears_its_leader() {
    let mut replica = follower();
    replica.said.clear();
    replica.hears(OTHER, 2, append(vec![entry(2, "c")]));
    for _ in 0..20 {
        replica.ticks(5);
        replica.hears(OTHER, 2, heartbeat(3));
    }
    let there = Message::Appended { last: LogIndex(0), commit: LogIndex(3), has_room: true };
    let said = std::mem::take(&mut replica.said);
    assert!(said.iter().all(|it| it.to == OTHER && it.message == there), "nothing else is durable: {said:?}");
    assert!((18..=20).contains(&said.len()), "{} times in two seconds", said.len());
    replica.ticks(100);
    assert!(replica.said.len() <= 4, "{:?}", replica.said);
}

#[test]
fn a_leader_goes_on_without_a_lease_while_a_majority_is_there() {
    let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
    let term = replica.elect();
    replica.hears(OTHER, term, Message::Appended { last: LogIndex(2), commit: LogIndex(1), has_room: true });
    replica.settle();
    for _ in 0..30 {
        replica.ticks(5);
        replica.hears(OTHER, term, Message::Appended { last: LogIndex(0), commit: LogIndex(1), has_room: true });
    }
    assert_eq!(replica.status().role, Role::Leader);
    assert!(!replica.host.has_lease(GROUP, replica.now));
}
