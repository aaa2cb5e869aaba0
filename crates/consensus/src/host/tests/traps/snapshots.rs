//! Installing a snapshot during other operations, and retaining entries after one.

use super::*;
use crate::RETAINED_BYTES_MAX;
use crate::log::HOST_RETAINED_BYTES_MAX;

/// The log up to 9, for a follower.
fn snapshot() -> Message {
    let all = Configuration { voters: vec![REPLICA, OTHER, THIRD], ..Configuration::default() };
    Message::Snapshot { last: at(9, 2), configuration: crate::record::members(&all), data: data("12345678") }
}

#[test]
fn a_snapshot_up_to_an_entry_that_its_leader_cannot_have_is_dropped() {
    let mut replica = follower();
    for term in [0, 3] {
        let mut snapshot = snapshot();
        if let Message::Snapshot { last, .. } = &mut snapshot {
            last.term = Term(term);
        }
        replica.hears(OTHER, 2, snapshot);
        replica.settle();
        let status = replica.status();
        assert_eq!((status.last, status.committed), (LogIndex(3), LogIndex(3)), "term {term}");
    }
}

#[test]
fn entries_that_come_late_while_a_snapshot_waits_to_be_written_prove_no_damage() {
    let mut replica = follower();
    for message in [snapshot(), append(vec![entry(2, "c")])] {
        replica.host.step(NodeId(12), Envelope { group: GROUP, from: OTHER, to: REPLICA, term: Term(2), message });
    }
    replica.settle();
    assert_eq!((replica.damage(), replica.status().last), (None, LogIndex(9)));
}

#[test]
fn what_was_written_down_while_a_snapshot_came_is_no_base_behind_it() {
    let mut replica = follower();
    replica.hears(OTHER, 2, snapshot());
    let older = Base { index: LogIndex(3), term: Term(2), next_offset: Offset(2) };
    replica.host.mark_base(GROUP, older, &mut replica.paper).unwrap();
    replica.settle();
    assert_eq!(replica.paper.recover().unwrap()[0].base.index, LogIndex(9));
}

#[test]
fn nothing_behind_a_snapshot_is_handed_out_before_it() {
    let mut replica = follower();
    replica.events.clear();
    let behind = |commit, entries| Message::Append { after: at(9, 2), commit: LogIndex(commit), entries };
    replica.hears(OTHER, 2, snapshot());
    replica.hears(OTHER, 2, behind(9, vec![entry(2, "c")]));
    replica.hears(THIRD, 4, behind(11, vec![entry(4, "C"), entry(4, "D")]));
    // Of the last two entries one is written.
    let Sequence(end) = replica.paper.end(Synced);
    replica.host.persisted(Synced, Sequence(end - 1));
    replica.advance();
    replica.settle();
    let restored = replica.events.iter().position(|event| matches!(event, Event::Restored { .. }));
    assert_eq!((restored, committed(&replica.events).len()), (Some(0), 2));
}

#[test]
fn nothing_that_is_written_together_with_a_snapshot_is_handed_out_before_it() {
    let mut replica = follower();
    replica.events.clear();
    let entries = vec![entry(2, "c"), entry(2, "d")];
    for message in [snapshot(), Message::Append { after: at(9, 2), commit: LogIndex(11), entries }] {
        replica.host.step(NodeId(12), Envelope { group: GROUP, from: OTHER, to: REPLICA, term: Term(2), message });
    }
    replica.advance();
    // Of the two entries one is written.
    let Sequence(end) = replica.paper.end(Synced);
    replica.host.persisted(Synced, Sequence(end - 1));
    replica.advance();
    replica.settle();
    let restored = replica.events.iter().position(|event| matches!(event, Event::Restored { .. }));
    assert_eq!((restored, committed(&replica.events).len()), (Some(0), 2));
}

#[test]
fn who_does_not_lead_any_more_keeps_no_entries_for_others() {
    let mut replica = Replica::new(&[REPLICA, OTHER, THIRD]);
    let term = replica.elect();
    replica.host.retain_for_snapshot(GROUP, LogIndex(2), 0);
    let payload = Bytes::from(vec![7; 8192]);
    replica.host.propose(GROUP, Bytes::new(), payload.clone()).unwrap();
    replica.settle();
    replica.hears(OTHER, term, Message::Appended { last: LogIndex(3), commit: LogIndex(1), has_room: true });
    replica.settle();
    replica.host.applied(GROUP, LogIndex(3));
    // Another replica leads, and reports that all replicas have it.
    for sent in [5, 6].map(MonoTime) {
        replica.hears(OTHER, term + 1, Message::Heartbeat { commit: LogIndex(3), everywhere: LogIndex(3), sent });
        replica.settle();
    }
    (replica.paper, replica.events, replica.said) = (Paper::default(), Vec::new(), Vec::new());
    assert!(payload.is_unique());
}

#[test]
fn however_many_groups_lack_a_replica_what_they_keep_for_it_fits_one_bound() {
    const ENTRIES: usize = 16;
    const GROUPS: usize = 2 * HOST_RETAINED_BYTES_MAX / (RETAINED_BYTES_MAX / 2);
    let (mut host, mut paper) = (Host::new(1), Paper::default());
    let first = Configuration { voters: vec![REPLICA, OTHER, THIRD], ..Configuration::default() };
    let nodes = [REPLICA, OTHER, THIRD].map(|replica| (replica, NodeId(replica.0 as u32))).into();
    // The same bytes for all of them, and each counts them.
    let payload = Bytes::from(vec![7; RETAINED_BYTES_MAX / 2 / ENTRIES]);
    for group in (1..=GROUPS as u64).map(GroupId) {
        host.join((group, REPLICA), first.clone(), &nodes, tag(), Synced).unwrap();
        let entries = vec![LogEntry { data: payload.clone(), ..entry(2, "") }; ENTRIES];
        let last = LogIndex(1 + ENTRIES as u64);
        let message = Message::Append { after: at(1, 1), commit: last, entries };
        host.step(NodeId(12), Envelope { group, from: OTHER, to: REPLICA, term: Term(2), message });
        settle(&mut host, &mut paper);
        host.applied(group, last);
    }
    let kept = |host: &Host| host.groups.values().map(|state| state.node.store().retained_bytes()).sum::<usize>();
    assert!(kept(&host) > 2 * HOST_RETAINED_BYTES_MAX - RETAINED_BYTES_MAX, "each is within its own bound");
    (1..=1_000 / TICK_MS).for_each(|tick| host.tick(MonoTime(1).plus_ms(tick * TICK_MS)));
    let left = kept(&host);
    assert!((HOST_RETAINED_BYTES_MAX / 2..=HOST_RETAINED_BYTES_MAX).contains(&left), "{left}");
}
