//! Leadership eligibility.

use super::*;
use crate::Eligibility;

/// Whether it has requested votes since the last call.
fn stands(replica: &mut Replica) -> bool {
    replica.settle();
    let said = std::mem::take(&mut replica.said);
    said.iter().any(|it| matches!(it.message, Message::VoteRequest { .. }))
}

#[test]
fn who_leads_last_stands_when_nobody_else_was_elected() {
    let mut replica = follower();
    replica.host.set_eligibility(Eligibility::LastResort);
    replica.ticks(45);
    assert!(!stands(&mut replica), "all others would have stood by now");
    replica.ticks(15);
    assert!(stands(&mut replica));
}

#[test]
fn who_leads_last_takes_over_when_it_is_asked_once_more() {
    let mut replica = follower();
    replica.host.set_eligibility(Eligibility::LastResort);
    replica.hears(OTHER, 2, Message::TakeOver);
    assert!(!stands(&mut replica), "another one may");
    replica.hears(OTHER, 2, Message::TakeOver);
    assert!(stands(&mut replica));
}

#[test]
fn who_is_to_leave_neither_stands_nor_takes_over_until_it_may_lead_again() {
    let mut replica = follower();
    replica.host.set_eligibility(Eligibility::Ineligible);
    for _ in 0..3 {
        replica.hears(OTHER, 2, Message::TakeOver);
        replica.ticks(40);
        assert!(!stands(&mut replica));
    }
    replica.host.set_eligibility(Eligibility::Eligible);
    replica.ticks(1);
    assert!(stands(&mut replica), "it was due all the time");
}

/// Elects a replica whose followers are caught up. Returns its term and last entry.
fn lead(replica: &mut Replica) -> (u64, LogIndex) {
    let (term, last) = (replica.elect(), replica.status().last);
    for other in [OTHER, THIRD] {
        replica.hears(other, term, Message::Appended { last, commit: LogIndex(1), has_room: true });
    }
    replica.settle();
    (term, last)
}

fn asked_to_take_over(replica: &Replica) -> Option<ReplicaId> {
    replica.said.iter().find(|it| it.message == Message::TakeOver).map(|it| it.to)
}

#[test]
fn who_is_to_leave_turns_to_those_who_would_lead_and_stays_where_nobody_would() {
    let cases = [(vec![OTHER], Some(THIRD)), (vec![THIRD], Some(OTHER)), (vec![OTHER, THIRD], None)];
    for (unwilling, expected) in cases {
        let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
        let ((term, _), sent) = (lead(&mut replica), replica.now);
        for other in [OTHER, THIRD] {
            let (commit, would_lead) = (LogIndex(1), !unwilling.contains(&other));
            replica.hears(other, term, Message::HeartbeatSeen { commit, sent, has_room: true, would_lead });
        }
        replica.host.set_eligibility(Eligibility::Ineligible);
        replica.ticks(4);
        assert_eq!(asked_to_take_over(&replica), expected, "{unwilling:?} would not");
    }
}

#[test]
fn who_is_too_slow_to_take_over_is_not_asked_and_the_leader_keeps_its_lease() {
    let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
    let (term, _) = lead(&mut replica);
    let last = replica.host.propose(GROUP, Bytes::new(), data("a")).unwrap().index;
    replica.settle();
    replica.hears(THIRD, term, Message::Appended { last, commit: LogIndex(1), has_room: true });
    let sent = replica.now;
    [OTHER, THIRD].into_iter().for_each(|other| replica.hears(other, term, follows(1, sent)));
    replica.host.transfer_leadership(GROUP, OTHER).unwrap();
    replica.ticks(6);
    assert!(replica.events.contains(&Event::TransferAborted { group: GROUP }), "{:?}", replica.events);
    assert!(asked_to_take_over(&replica).is_none() && replica.host.has_lease(GROUP, replica.now));

    // This time it catches up quickly.
    replica.host.transfer_leadership(GROUP, OTHER).unwrap();
    replica.hears(OTHER, term, Message::Appended { last, commit: LogIndex(1), has_room: true });
    assert_eq!(asked_to_take_over(&replica), Some(OTHER));
    assert!(!replica.host.has_lease(GROUP, replica.now));
}

#[test]
fn a_transfer_target_campaigns_after_its_write_unless_the_leader_has_given_up() {
    for (ticks, has_resumed, role) in
        [(2, false, Role::Candidate), (6, false, Role::Follower), (2, true, Role::Follower)]
    {
        let mut replica = follower();
        replica.hears(OTHER, 2, append(vec![entry(2, "c")]));
        replica.hears(OTHER, 2, Message::TakeOver);
        replica.ticks(ticks);
        if has_resumed {
            replica.hears(OTHER, 2, append(vec![entry(2, "c"), entry(2, "d")]));
        }
        replica.settle();
        replica.ticks(1);
        assert_eq!(replica.status().role, role, "after {ticks} ticks");
    }
}
