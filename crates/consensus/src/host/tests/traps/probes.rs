//! Probes to a follower whose log end is unknown.

use super::*;

/// `THIRD` acknowledges the heartbeat sent at this time. Returns how many messages with entries it gets in return.
fn answers(replica: &mut Replica, term: u64, sent: MonoTime, has_room: bool) -> usize {
    replica.said.clear();
    replica.hears(THIRD, term, Message::HeartbeatSeen { commit: LogIndex(1), sent, has_room, would_lead: true });
    let has_entries = |it: &&Envelope| matches!(&it.message, Message::Append { entries, .. } if !entries.is_empty());
    replica.said.iter().filter(|it| it.to == THIRD).filter(has_entries).count()
}

#[test]
fn what_is_on_its_way_is_not_sent_again_with_every_heartbeat() {
    let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
    let term = replica.elect();
    replica.host.propose(GROUP, Bytes::new(), data("a")).unwrap();
    replica.ticks(5);
    let before = replica.now;
    assert_eq!(answers(&mut replica, term, before, true), 1);
    for _ in 0..20 {
        replica.ticks(5);
        assert_eq!(answers(&mut replica, term, before, true), 0, "that heartbeat was sent before the entries");
    }
    assert_eq!(replica.status().role, Role::Leader, "the follower is there");
    let behind = replica.now;
    assert_eq!(answers(&mut replica, term, behind, true), 1, "it would have said that it has them");
}

#[test]
fn what_a_follower_drops_comes_less_and_less_often_until_it_has_room() {
    let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
    let term = replica.elect();
    replica.host.propose(GROUP, Bytes::new(), Bytes::from(vec![1; MESSAGE_BYTES_MAX as usize / 2])).unwrap();
    replica.settle();
    let beat = |replica: &mut Replica, has_room| {
        replica.ticks(5);
        let sent = replica.now;
        answers(replica, term, sent, has_room)
    };
    let copies: usize = (0..50).map(|_| beat(&mut replica, false)).sum();
    assert!((2..=6).contains(&copies), "{copies} in five seconds");
    assert_eq!(beat(&mut replica, true), 1);
}

#[test]
fn a_follower_knows_that_it_lacks_something_until_it_has_what_its_leader_had_committed() {
    let mut replica = follower();
    let mut lag = |after, commit| {
        let entries = vec![entry(2, "more")];
        replica.hears(OTHER, 2, Message::Append { after: at(after, 2), commit: LogIndex(commit), entries });
        replica.settle();
        replica.host.lacks_committed(GROUP)
    };
    assert_eq!([lag(7, 8), lag(3, 8), lag(4, 5), lag(5, 5)], [true, true, false, false]);
}
