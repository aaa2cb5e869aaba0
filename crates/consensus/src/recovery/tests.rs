//! Merging two journals, and distinguishing damage from the effects of a crash.

use bytes::BytesMut;

use lockgate_storage::journal::Sequence;

use super::*;
use crate::EntryKind;
use JournalKind::{Buffered, Synced};

const GROUP: GroupId = GroupId(7);
const REPLICA: ReplicaId = ReplicaId(3);

/// A record without its frame: kind and body.
type Body = (RecordKind, Vec<Bytes>);

fn bootstrap() -> Body {
    let body = record::encode_bootstrap(&Configuration::sole(REPLICA), Bytes::from_static(b"tag"));
    (RecordKind::Bootstrap, body)
}

fn hard_state(term: u64, vote: u64, commit: u64) -> Body {
    let state = HardState { term: Term(term), vote: ReplicaId(vote), commit: LogIndex(commit) };
    (RecordKind::HardState, record::encode_hard_state(state))
}

fn entry(index: u64, term: u64, data: &'static str) -> Entry {
    let data = Bytes::from_static(data.as_bytes());
    Entry { index: LogIndex(index), term: Term(term), kind: EntryKind::Normal, context: Bytes::new(), data }
}

/// An entry that a leader wrote in its own term.
fn own(index: u64, term: u64, data: &'static str) -> Body {
    written(index, term, term, data)
}

fn written(index: u64, term: u64, written_in: u64, data: &'static str) -> Body {
    let body = record::encode_entry(&mut BytesMut::new(), entry(index, term, data), Term(written_in));
    (RecordKind::Entry, body)
}

fn truncate(from: u64, term: u64) -> Body {
    let cut = Truncation { from: LogIndex(from), term: Term(term) };
    (RecordKind::Truncate, record::encode_truncation(cut))
}

fn fold_one(
    recovery: &mut Recovery,
    journal: JournalKind,
    replica: ReplicaId,
    body: Body,
) -> Result<(), ConsensusError> {
    let (kind, body) = body;
    let body = body.concat().into();
    recovery.fold(journal, RecoveredRecord { sequence: Sequence(1), group: GROUP, replica, kind, counter: 1, body })
}

fn fold(records: Vec<(JournalKind, Body)>) -> Result<Vec<RecoveredGroup>, ConsensusError> {
    let mut recovery = Recovery::new();
    for (journal, body) in records {
        fold_one(&mut recovery, journal, REPLICA, body)?;
    }
    recovery.finish()
}

fn log(records: Vec<(JournalKind, Body)>) -> Vec<(u64, u64, Bytes)> {
    let groups = fold(records).unwrap();
    let [group] = groups.as_slice() else { panic!("one group: {groups:?}") };
    group.entries.iter().map(|entry| (entry.index.0, entry.term.0, entry.data.clone())).collect()
}

#[test]
fn two_journals_are_merged_by_index_in_either_order() {
    let synced = vec![bootstrap(), hard_state(2, 3, 1), own(2, 2, "a"), own(3, 2, "b"), own(6, 2, "e")];
    let buffered = vec![own(4, 2, "c"), own(5, 2, "d")];
    let tagged = |kind, records: &[Body]| records.iter().cloned().map(|body| (kind, body)).collect::<Vec<_>>();
    let expected: Vec<_> =
        [(2, "a"), (3, "b"), (4, "c"), (5, "d"), (6, "e")].map(|(index, data)| (index, 2, Bytes::from(data))).into();
    assert_eq!(log([tagged(Synced, &synced), tagged(Buffered, &buffered)].concat()), expected);
    assert_eq!(log([tagged(Buffered, &buffered), tagged(Synced, &synced)].concat()), expected);
}

#[test]
fn a_group_comes_back_with_its_tag_vote_and_configuration() {
    let groups = fold(vec![(Synced, bootstrap()), (Synced, hard_state(4, 3, 9)), (Synced, own(2, 4, "a"))]).unwrap();
    let expected = RecoveredGroup {
        group: GROUP,
        replica: REPLICA,
        tag: Bytes::from_static(b"tag"),
        term: Term(4),
        vote: REPLICA,
        commit: LogIndex(2),
        entries: vec![entry(2, 4, "a")],
        configuration: Configuration::sole(REPLICA),
        base: Base::default(),
        kept_from: LogIndex(0),
        accepted_in: Term(0),
        live: groups[0].live.clone(),
    };
    assert_eq!(groups, [expected]);
}

#[test]
fn a_recovered_log_names_its_end_and_its_terms() {
    let start = vec![(Synced, bootstrap()), (Synced, hard_state(4, 3, 1))];
    let empty = fold(start.clone()).unwrap().remove(0);
    assert_eq!((empty.last_index(), empty.term_of(LogIndex(1))), (LogIndex(1), Term(1)));
    let two = fold([start, vec![(Synced, own(2, 2, "a")), (Synced, own(3, 4, "b"))]].concat()).unwrap().remove(0);
    assert_eq!(two.last_index(), LogIndex(3));
    assert_eq!([1, 2, 3].map(|index| two.term_of(LogIndex(index)).0), [1, 2, 4]);
}

#[test]
fn a_later_terms_write_voids_what_earlier_terms_wrote_there_and_above() {
    let records = vec![
        (Synced, bootstrap()),
        (Synced, hard_state(5, 3, 1)),
        (Synced, own(2, 2, "a")),
        (Synced, own(3, 2, "b")),
        (Synced, own(4, 2, "c")),
        // Term 5's leader brought an entry of term 2 that this replica had never had.
        (Synced, written(3, 2, 5, "B")),
    ];
    let expected = [(2, 2, Bytes::from("a")), (3, 2, Bytes::from("B"))];
    assert_eq!(log(records.clone()), expected);
    // The other journal's stale rest does not come back, whichever is folded first.
    let stale = (Buffered, own(5, 2, "stale"));
    assert_eq!(log([records.clone(), vec![stale.clone()]].concat()), expected);
    assert_eq!(log([vec![stale], records].concat()), expected);
}

#[test]
fn entries_that_the_engine_has_are_not_kept_and_void_what_they_voided() {
    let records = [
        (Synced, own(2, 2, "a")),
        (Synced, own(3, 2, "b")),
        (Synced, own(4, 2, "stale")),
        (Synced, own(3, 3, "B")),
        (Buffered, own(5, 2, "stale")),
    ];
    // The engine reports that before, between or after the records: the outcome is the same.
    for told_at in 0..=records.len() {
        let mut recovery = Recovery::new();
        fold_one(&mut recovery, Synced, REPLICA, bootstrap()).unwrap();
        assert_eq!(recovery.tag(GROUP, REPLICA), Some(Bytes::from_static(b"tag")));
        for (at, (journal, body)) in records.iter().cloned().enumerate() {
            if at == told_at {
                recovery.keep_from(GROUP, REPLICA, LogIndex(4));
            }
            fold_one(&mut recovery, journal, REPLICA, body).unwrap();
        }
        recovery.keep_from(GROUP, REPLICA, LogIndex(4));
        let kept = recovery.finish().unwrap().remove(0);
        assert_eq!((kept.entries.as_slice(), kept.term), ([].as_slice(), Term(3)), "told at {told_at}");
        assert_eq!(kept.kept_from, LogIndex(4));
    }
    // A lower index, as from a head that was carried forward, does not restore dropped entries.
    let mut recovery = Recovery::new();
    fold_one(&mut recovery, Synced, REPLICA, bootstrap()).unwrap();
    recovery.keep_from(GROUP, REPLICA, LogIndex(4));
    recovery.keep_from(GROUP, REPLICA, LogIndex(2));
    fold_one(&mut recovery, Synced, REPLICA, own(2, 2, "a")).unwrap();
    let kept = recovery.finish().unwrap().remove(0);
    assert_eq!((kept.entries, kept.kept_from), (vec![], LogIndex(4)));
}

#[test]
fn a_truncation_voids_both_journals() {
    let start = vec![(Synced, bootstrap()), (Synced, hard_state(5, 3, 1)), (Synced, own(2, 2, "a"))];
    let stale = vec![(Buffered, own(3, 2, "b")), (Buffered, own(4, 2, "c"))];
    let cut = vec![(Synced, truncate(3, 5))];
    let expected = [(2, 2, Bytes::from("a"))];
    assert_eq!(log([start.clone(), stale.clone(), cut.clone()].concat()), expected);
    assert_eq!(log([start.clone(), cut.clone(), stale].concat()), expected);
    let after = vec![(Buffered, own(3, 5, "B"))];
    assert_eq!(log([start, cut, after].concat()), [(2, 2, Bytes::from("a")), (3, 5, Bytes::from("B"))]);
}

#[test]
fn a_hole_is_damage() {
    let error = fold(vec![
        (Synced, bootstrap()),
        (Synced, hard_state(2, 3, 1)),
        (Synced, own(2, 2, "a")),
        (Buffered, own(4, 2, "c")),
    ]);
    assert_eq!(error, Err(ConsensusError::Hole { group: GROUP, after: LogIndex(2), next: LogIndex(4) }));
}

#[test]
fn two_different_entries_of_one_term_at_one_index_are_damage() {
    let start = [(Synced, bootstrap()), (Synced, hard_state(2, 3, 1)), (Synced, own(2, 2, "a"))];
    let same = fold([start.to_vec(), vec![(Synced, own(2, 2, "a"))]].concat()).unwrap();
    assert_eq!(same[0].entries.len(), 1);
    let other = fold([start.to_vec(), vec![(Buffered, own(2, 2, "b"))]].concat());
    assert_eq!(other, Err(ConsensusError::Conflict { group: GROUP, index: LogIndex(2), written_in: Term(2) }));
}

#[test]
fn a_falling_term_is_damage() {
    let error = fold(vec![(Synced, bootstrap()), (Synced, hard_state(3, 3, 1)), (Synced, hard_state(2, 3, 1))]);
    assert_eq!(error, Err(ConsensusError::TermFell { group: GROUP, from: Term(3), to: Term(2) }));
}

#[test]
fn a_term_that_anything_was_written_in_is_used_up() {
    let groups = fold(vec![(Synced, bootstrap()), (Synced, hard_state(2, 9, 1)), (Buffered, own(2, 4, "a"))]).unwrap();
    assert_eq!((groups[0].term, groups[0].vote), (Term(4), REPLICA));
    let groups = fold(vec![(Synced, bootstrap()), (Synced, hard_state(2, 9, 1)), (Synced, truncate(2, 5))]).unwrap();
    assert_eq!((groups[0].term, groups[0].vote), (Term(5), REPLICA));
}

#[test]
fn records_before_a_bootstrap_was_confirmed_are_no_group() {
    assert_eq!(fold(vec![(Buffered, own(2, 2, "a"))]), Ok(vec![]));
    let error = fold(vec![(Synced, hard_state(2, 3, 1))]);
    assert_eq!(error, Err(ConsensusError::NoBootstrap { group: GROUP, replica: REPLICA }));
}

#[test]
fn a_removed_replica_that_was_begun_anew_keeps_no_node_from_starting() {
    let removed = (Synced, (RecordKind::Removed, vec![]));
    let before = vec![(Synced, bootstrap()), (Synced, hard_state(8, 3, 1)), (Synced, own(2, 8, "a")), removed];
    let anew = vec![(Synced, bootstrap()), (Synced, hard_state(2, 3, 1)), (Synced, own(2, 2, "b"))];
    assert_eq!(fold([before, anew].concat()), Ok(vec![]));
}

#[test]
fn a_removed_replica_does_not_come_back_and_its_successor_does() {
    let mut recovery = Recovery::new();
    let successor = ReplicaId(9);
    let mut fold = |journal, replica, body| fold_one(&mut recovery, journal, replica, body).unwrap();
    fold(Synced, REPLICA, bootstrap());
    fold(Synced, REPLICA, (RecordKind::Removed, vec![]));
    fold(Buffered, REPLICA, own(2, 2, "late"));
    fold(Synced, successor, bootstrap());
    let groups = recovery.finish().unwrap();
    assert_eq!(groups.iter().map(|group| group.replica).collect::<Vec<_>>(), [successor]);
}

#[test]
fn a_removed_replica_takes_along_those_whose_place_it_had_taken() {
    let mut recovery = Recovery::new();
    let [second, third] = [9, 12].map(ReplicaId);
    let mut fold = |replica, body| fold_one(&mut recovery, Synced, replica, body).unwrap();
    // The first one's removal record was in a part of the journal that has since been damaged.
    fold(REPLICA, bootstrap());
    fold(second, (RecordKind::Removed, vec![]));
    fold(third, bootstrap());
    let groups = recovery.finish().unwrap();
    assert_eq!(groups.iter().map(|group| group.replica).collect::<Vec<_>>(), [third]);
}

#[test]
fn two_living_replicas_of_a_group_are_damage() {
    let mut recovery = Recovery::new();
    fold_one(&mut recovery, Synced, REPLICA, bootstrap()).unwrap();
    fold_one(&mut recovery, Synced, ReplicaId(9), bootstrap()).unwrap();
    let error = ConsensusError::TwoReplicas { group: GROUP, first: REPLICA, second: ReplicaId(9) };
    assert_eq!(recovery.finish(), Err(error));
}

#[test]
fn what_was_freed_in_one_journal_alone_is_no_hole_below_the_base_and_is_one_above_it() {
    let base = |index| {
        let base = Base { index: LogIndex(index), term: Term(2), next_offset: lockgate_wire::Offset(0) };
        (Synced, (RecordKind::CheckpointMark, record::encode_base(base)))
    };
    // Entries 4 and 5 were in a file of the buffered journal that is gone.
    let start =
        [(Synced, bootstrap()), (Synced, hard_state(2, 3, 1)), (Synced, own(2, 2, "a")), (Synced, own(3, 2, "b"))];
    let rest = [(Synced, own(6, 2, "e"))];
    let with_base = |index| fold([&start[..], &[base(index)], &rest].concat());
    let group = with_base(5).unwrap().remove(0);
    assert_eq!(group.entries, [entry(6, 2, "e")]);
    assert_eq!(with_base(4), Err(ConsensusError::Hole { group: GROUP, after: LogIndex(3), next: LogIndex(6) }));
    // With a base and no remaining entries, the log ends at the base.
    let group = fold([&start[..], &[base(5)]].concat()).unwrap().remove(0);
    assert_eq!((group.entries.len(), group.last_index()), (0, LogIndex(5)));
}

#[test]
fn nothing_counts_as_committed_for_what_was_given_up_in_its_place() {
    let cut = Truncation { from: LogIndex(3), term: Term(2) };
    let accepted = record::encode_acceptance(Acceptance { base: Base::default(), cut });
    let records = vec![
        (Synced, bootstrap()),
        (Synced, own(2, 1, "a")),
        (Synced, own(3, 1, "b")),
        (Synced, own(4, 1, "c")),
        (Synced, hard_state(1, 1, 4)),
        (Synced, (RecordKind::Accepted, accepted)),
        (Synced, own(3, 3, "B")),
        (Synced, own(4, 3, "C")),
    ];
    let group = fold(records).unwrap().remove(0);
    assert_eq!((group.commit, group.last_index()), (LogIndex(2), LogIndex(4)));
}

#[test]
fn what_was_accepted_is_the_log_that_comes_back_and_goes_on() {
    let log = vec![
        (Synced, bootstrap()),
        (Synced, hard_state(2, 3, 1)),
        (Synced, own(2, 2, "a")),
        (Buffered, own(4, 2, "c")),
        (Synced, own(5, 2, "d")),
        (Buffered, own(7, 2, "f")),
        (Buffered, own(8, 2, "g")),
    ];
    let at = |index| Base { index: LogIndex(index), term: Term(2), next_offset: lockgate_wire::Offset(9) };
    for (base, end, expected) in [
        (Base::default(), 2, vec![entry(2, 2, "a")]),
        (at(3), 5, vec![entry(4, 2, "c"), entry(5, 2, "d")]),
        (at(4), 5, vec![entry(4, 2, "c"), entry(5, 2, "d")]),
        (at(6), 6, vec![]),
        (at(6), 7, vec![entry(7, 2, "f")]),
    ] {
        let mut recovery = Recovery::new();
        for (journal, body) in log.clone() {
            fold_one(&mut recovery, journal, REPLICA, body).unwrap();
        }
        let mut accepted = recovery.take_suspects(&|_| true).remove(0).left.unwrap();
        let Draft { kind, body, .. } = accepted.accept(base, LogIndex(end));
        assert_eq!((&accepted.entries, accepted.last_index()), (&expected, LogIndex(end)));
        let again = (kind, accepted.accept_buffered().body);
        // In either order of the journals, and with a repeated record.
        let said = [(Synced, (kind, body)), (Buffered, again)];
        for records in [[&log[..], &said, &said].concat(), [&log[..3], &said, &log[3..]].concat()] {
            let found = fold(records).unwrap().remove(0);
            let state = |group: &RecoveredGroup| (group.entries.clone(), group.base, group.term, group.commit);
            assert_eq!(state(&found), state(&accepted), "{base:?} to {end}");
            // The record's effect outlives its file.
            assert_eq!(found.live.truncations.len(), 1);
            assert_eq!(found.live.base_mark > Sequence(0), base != Base::default());
        }
        let next = (Buffered, written(end + 1, 4, 4, "new"));
        let found = fold([&log[..], &said, &[next]].concat()).unwrap().remove(0);
        assert_eq!(found.entries.last(), Some(&entry(end + 1, 4, "new")));
    }
}

#[test]
fn that_something_was_given_up_is_known_in_another_journal_too() {
    let cut = Truncation { from: LogIndex(3), term: Term(3) };
    let accepted = record::encode_acceptance(Acceptance { base: Base::default(), cut });
    let records = vec![
        (Synced, bootstrap()),
        (Synced, hard_state(2, 3, 1)),
        (Synced, own(2, 2, "a")),
        (Synced, own(4, 2, "c")),
        (Synced, (RecordKind::Accepted, accepted)),
    ];
    let group = fold(records).unwrap().remove(0);
    let mut again: Vec<_> = group.into_drafts().map(|draft| (Synced, (draft.kind, draft.body))).collect();
    again.push((Synced, own(3, 4, "b")));
    let moved = fold(again).unwrap().remove(0);
    assert_eq!((moved.accepted_in, moved.entries), (Term(3), vec![entry(2, 2, "a"), entry(3, 4, "b")]));
}

#[test]
fn a_newer_configuration_replaces_the_bootstraps() {
    let newer = Configuration { learners: vec![ReplicaId(8)], ..Configuration::sole(REPLICA) };
    let mut body = 5u64.to_le_bytes().to_vec();
    body.extend(record::encode_bootstrap(&newer, Bytes::new()).concat());
    let groups = fold(vec![(Synced, bootstrap()), (Synced, (RecordKind::Configuration, vec![body.into()]))]).unwrap();
    assert_eq!(groups[0].configuration, newer);
}

fn with_learner(learner: u64) -> Configuration {
    Configuration { learners: vec![ReplicaId(learner)], ..Configuration::sole(REPLICA) }
}

/// An entry with this configuration.
fn change(index: u64, learner: u64) -> Body {
    let (kind, data) = (EntryKind::Configuration, record::members(&with_learner(learner)));
    let entry = Entry { kind, data, ..entry(index, 2, "") };
    (RecordKind::Entry, record::encode_entry(&mut BytesMut::new(), entry, Term(2)))
}

#[test]
fn of_several_changes_in_a_log_all_but_the_last_are_known_to_be_committed() {
    let configuration = |changes: &[Body], applied| {
        let records = [&[bootstrap(), hard_state(2, 3, 1), own(2, 2, "a")][..], changes].concat();
        let mut group = fold(records.into_iter().map(|record| (Synced, record)).collect()).unwrap().remove(0);
        group.configure_up_to(LogIndex(applied));
        group.configuration
    };
    assert_eq!(configuration(&[change(3, 8)], 2), Configuration::sole(REPLICA));
    for (applied, learner) in [(2, 8), (3, 8), (4, 9)] {
        let found = configuration(&[change(3, 8), change(4, 9)], applied);
        assert_eq!(found, with_learner(learner), "{applied} is applied");
    }
}

#[test]
fn the_configuration_is_known_where_the_entry_that_brought_it_is_not_kept() {
    let log = vec![own(2, 2, "a"), change(3, 8), own(4, 2, "b"), own(5, 2, "c")];
    let overruled = [log.clone(), vec![own(3, 4, "B"), own(4, 4, "C"), own(5, 4, "D")]].concat();
    for (records, expected) in [(log, with_learner(8)), (overruled, Configuration::sole(REPLICA))] {
        for told_at in 0..=records.len() {
            let mut recovery = Recovery::new();
            fold_one(&mut recovery, Synced, REPLICA, bootstrap()).unwrap();
            for (at, record) in records.iter().cloned().enumerate() {
                if at == told_at {
                    recovery.keep_from(GROUP, REPLICA, LogIndex(5));
                }
                fold_one(&mut recovery, Synced, REPLICA, record).unwrap();
            }
            recovery.keep_from(GROUP, REPLICA, LogIndex(5));
            assert_eq!(recovery.finish().unwrap()[0].configuration, expected, "told at {told_at}");
        }
    }
}

/// The engine's files cover the log up to entry 3.
fn written_down(term: u64) -> Body {
    let base = Base { index: LogIndex(3), term: Term(term), next_offset: lockgate_wire::Offset(0) };
    (RecordKind::CheckpointMark, record::encode_base(base))
}

#[test]
fn what_was_written_down_is_known_to_be_committed_where_others_take_part() {
    let two = Configuration { voters: vec![REPLICA, ReplicaId(8)], ..Configuration::default() };
    let bootstrap = (RecordKind::Bootstrap, record::encode_bootstrap(&two, Bytes::new()));
    let log = [own(2, 2, "a"), own(3, 2, "b"), own(4, 2, "c")];
    let records = [bootstrap, hard_state(2, 3, 1)].into_iter().chain(log).chain([written_down(2)]);
    let group = fold(records.map(|record| (Synced, record)).collect()).unwrap().remove(0);
    assert_eq!((group.commit, group.last_index()), (LogIndex(3), LogIndex(4)));
}

#[test]
fn what_was_void_behind_the_end_of_a_log_needs_no_file_of_the_journal() {
    let log = [own(2, 2, "a"), own(3, 2, "stale"), own(4, 2, "stale"), own(3, 4, "b")];
    let records = [bootstrap(), hard_state(4, 3, 1)].into_iter().chain(log).chain([written_down(4)]);
    let group = fold(records.map(|record| (Synced, record)).collect()).unwrap().remove(0);
    assert_eq!((group.last_index(), group.live.entries_floor(Synced)), (LogIndex(3), None));
}

#[test]
fn an_entry_that_was_carried_forward_before_its_data_went_elsewhere_is_one_entry() {
    let external = |index, term, data| {
        let entry = Entry { kind: EntryKind::External, ..entry(index, term, data) };
        (RecordKind::ExternalEntry, record::encode_entry(&mut BytesMut::new(), entry, Term(term)))
    };
    for (first, second) in [(own(2, 2, "data"), external(2, 2, "place")), (external(2, 2, "place"), own(2, 2, "data"))]
    {
        let groups =
            fold(vec![(Synced, bootstrap()), (Synced, first), (Synced, second), (Synced, own(3, 2, "b"))]).unwrap();
        assert_eq!(groups[0].entries.len(), 2);
    }
    let places = vec![(Synced, bootstrap()), (Synced, external(2, 2, "here")), (Synced, external(2, 2, "there"))];
    assert!(matches!(fold(places), Err(ConsensusError::Conflict { .. })), "two places are two entries");
    let groups =
        fold(vec![(Synced, bootstrap()), (Synced, own(2, 2, "a")), (Synced, external(3, 2, "place"))]).unwrap();
    let kinds: Vec<RecordKind> = groups[0].clone().into_drafts().map(|draft| draft.kind).collect();
    assert_eq!(kinds[2..], [RecordKind::Entry, RecordKind::ExternalEntry], "a move keeps what it is");
}

#[test]
fn bad_records_are_refused_with_their_place() {
    let error = fold(vec![(Buffered, (RecordKind::Entry, vec![Bytes::from_static(b"short")]))]);
    let what = "it is shorter than an entry header";
    let (group, journal, sequence) = (GROUP, Buffered, Sequence(1));
    assert_eq!(error, Err(ConsensusError::BadRecord { group, journal, sequence, kind: RecordKind::Entry, what }));
    let kind = RecordKind::CheckpointMark;
    let (error, what) = (fold(vec![(Synced, (kind, vec![]))]), "it is not 24 bytes long");
    assert_eq!(error, Err(ConsensusError::BadRecord { group, journal: Synced, sequence, kind, what }));
    // The mark of the buffered journal may be all that a crash left of a group.
    assert_eq!(fold(vec![(Synced, (kind, vec![Bytes::from_static(BUFFERED_MARK)]))]), Ok(vec![]));
}

#[test]
fn a_snapshot_takes_the_place_of_what_earlier_terms_wrote() {
    let configuration = Configuration { voters: vec![REPLICA, ReplicaId(8)], ..Configuration::default() };
    let base = Base { index: LogIndex(7), term: Term(5), next_offset: lockgate_wire::Offset(70) };
    let installed = Installed { base, written_in: Term(6), configuration: configuration.clone() };
    let mark = (Synced, (RecordKind::SnapshotMark, record::encode_installed(&installed)));
    let before =
        [(Synced, bootstrap()), (Synced, hard_state(4, 3, 1)), (Synced, own(2, 2, "a")), (Synced, own(3, 2, "b"))];
    let stale = [(Buffered, own(8, 4, "stale")), (Buffered, own(9, 4, "stale"))];
    let after = [(Buffered, written(8, 6, 6, "c"))];
    let mark = [mark];
    for records in [[&before[..], &stale, &mark].concat(), [&stale[..], &before, &mark].concat()] {
        assert_eq!(fold(records).unwrap().remove(0).entries, []);
    }
    for records in [[&before[..], &stale, &mark, &after].concat(), [&stale[..], &after, &before, &mark].concat()] {
        let group = fold(records).unwrap().remove(0);
        assert_eq!((&group.configuration, group.base, group.term), (&configuration, base, Term(6)));
        assert_eq!(group.entries, [entry(8, 6, "c")]);
        assert!(group.check(LogIndex(7), Term(5)).is_ok());
        // Carried into another journal it is the same.
        let again = group.clone().into_drafts().map(|draft| (Synced, (draft.kind, draft.body))).collect();
        let again = fold(again).unwrap().remove(0);
        assert_eq!((again.configuration, again.base, again.entries), (group.configuration, group.base, group.entries));
    }
}

#[test]
fn what_is_carried_into_another_journal_can_still_be_replaced_by_the_leader_of_its_term() {
    let records = vec![
        (Synced, bootstrap()),
        (Synced, own(2, 2, "a")),
        (Synced, own(3, 2, "old")),
        (Synced, hard_state(4, 8, 2)),
    ];
    let group = fold(records).unwrap().remove(0);
    let mut again: Vec<_> = group.into_drafts().map(|draft| (Synced, (draft.kind, draft.body))).collect();
    again.push((Synced, written(3, 4, 4, "new")));
    assert_eq!(fold(again).unwrap().remove(0).entries, [entry(2, 2, "a"), entry(3, 4, "new")]);
}
