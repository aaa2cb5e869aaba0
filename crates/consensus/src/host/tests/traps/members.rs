//! Membership changes, and how lagging replicas learn of them.

use super::*;

#[test]
fn who_is_brought_a_change_after_a_restart_is_told_that_the_one_before_is_committed() {
    let mut replica = follower();
    let entries = vec![change(2, &[REPLICA, OTHER], &[REPLICA, OTHER, THIRD]), change(2, &[REPLICA, OTHER], &[])];
    replica.hears(OTHER, 2, Message::Append { after: at(3, 2), commit: LogIndex(4), entries });
    replica.settle();
    let recovered = replica.paper.recover().unwrap().remove(0);
    let nodes = [OTHER, THIRD].map(|other| (other, NodeId(other.0 as u32))).into();
    let mut again = Replica { host: Host::new(1), ..replica };
    again.host.rejoin(recovered, &nodes, (LogIndex(3), Term(2)), Synced).unwrap();
    again.settle();
    let known = again.status().committed;
    again.host.applied(GROUP, known);
    let term = again.elect();
    // It has neither change, and considers itself one of three members.
    let lacks_both = Message::Refused { after: LogIndex(5), hint: at(3, 2), commit: LogIndex(3) };
    again.hears(THIRD, term, lacks_both);
    let told = again.said.iter().find_map(|it| match &it.message {
        Message::Append { commit, entries, .. } if it.to == THIRD && !entries.is_empty() => Some(*commit),
        _ => None,
    });
    assert_eq!(told, Some(LogIndex(4)));
}

#[test]
fn a_leader_that_goes_asks_those_who_answer_in_turn() {
    let (silent, mut replica) = (ReplicaId(9), follower());
    replica.host.locate(GROUP, silent, NodeId(9));
    let entries = vec![change(2, &[silent, OTHER, THIRD], &[REPLICA, OTHER, THIRD])];
    replica.hears(OTHER, 2, Message::Append { after: at(3, 2), commit: LogIndex(4), entries });
    replica.settle();
    replica.host.applied(GROUP, LogIndex(4));
    let term = replica.elect();
    // All have the whole log, and one goes silent.
    for other in [OTHER, THIRD, silent] {
        replica.hears(other, term, Message::Appended { last: LogIndex(5), commit: LogIndex(4), has_room: true });
    }
    replica.settle();
    replica.host.applied(GROUP, LogIndex(5));
    let sent = replica.now;
    for other in [OTHER, THIRD] {
        replica.hears(other, term, follows(5, sent));
    }
    // The first one does not take over, as its node is shutting down.
    replica.ticks(10);
    let asked = replica.said.iter().filter(|it| it.message == Message::TakeOver).map(|it| it.to);
    assert_eq!(asked.collect::<Vec<_>>(), [OTHER, THIRD]);
}
