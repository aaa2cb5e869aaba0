//! A group's live records, case by case.

use super::*;
use crate::EntryKind;

const SYNCED: JournalKind = JournalKind::Synced;

fn written(index: u64, bytes: usize) -> Written {
    let data = Bytes::from(vec![7; bytes]);
    let entry = Entry { index: LogIndex(index), term: Term(2), kind: EntryKind::Normal, context: Bytes::new(), data };
    Written { written_in: Term(2), entry }
}

fn base(index: u64) -> Base {
    Base { index: LogIndex(index), term: Term(2), next_offset: Offset(index) }
}

/// Entries 2 to 9, three to a file, each at the sequence of ten times its index.
fn live(bytes: usize) -> LiveRecords {
    let mut live = LiveRecords::default();
    for index in 2..10 {
        live.appended(SYNCED, (Sequence(10 * index), index / 3), written(index, bytes));
    }
    live
}

#[test]
fn the_floor_follows_the_base_file_by_file_and_vanishes_behind_the_last_entry() {
    let mut live = live(10);
    assert_eq!(live.floor(SYNCED), Some(Sequence(20)));
    for (at, floor) in [(2, 30), (4, 30), (5, 60), (7, 60), (8, 90)] {
        live.set_base(base(at), Sequence(0));
        assert_eq!(live.entries_floor(SYNCED), Some(Sequence(floor)), "base {at}");
    }
    live.set_base(base(9), Sequence(95));
    assert_eq!((live.entries_floor(SYNCED), live.floor(SYNCED)), (None, Some(Sequence(95))));
    assert_eq!(live.floor(JournalKind::Buffered), None);
}

#[test]
fn a_long_tail_is_not_carried_before_the_base_reaches_what_is_kept_of_it() {
    assert!(live(10).can_carry());
    let mut long = live(CARRY_BYTES_MAX / 3);
    long.applied(LogIndex(9));
    assert!(!long.can_carry());
    long.set_base(base(8), Sequence(95));
    assert!(long.can_carry());
}

#[test]
fn what_nobody_could_write_down_is_carried_however_long_it_is() {
    let mut long = live(CARRY_BYTES_MAX / 3);
    long.applied(LogIndex(4));
    assert!(!long.can_carry(), "the base has not reached what is applied");
    long.set_base(base(4), Sequence(95));
    assert!(long.can_carry() && long.uncommitted_tail_bytes().is_some_and(|bytes| bytes > CARRY_BYTES_MAX as u64));
    long.applied(LogIndex(9));
    assert!(!long.can_carry() && long.uncommitted_tail_bytes().is_none(), "now somebody can");
}

#[test]
fn what_recovery_reads_twice_is_needed_as_long_as_its_first_copy() {
    let mut live = LiveRecords::default();
    for (index, sequence) in [(2, 1), (3, 100), (4, 200), (2, 300), (3, 301)] {
        live.read(SYNCED, LogIndex(index), Sequence(sequence));
    }
    live.set_base(base(2), Sequence(0));
    assert_eq!(live.entries_floor(SYNCED), Some(Sequence(100)));
    live.set_base(base(3), Sequence(0));
    assert_eq!(live.entries_floor(SYNCED), Some(Sequence(200)));
}

#[test]
fn what_was_carried_behind_a_later_entry_is_needed_also_when_that_is_replaced() {
    let mut live = LiveRecords::default();
    // The file with the first copies of 2 and 3 is gone.
    for (index, sequence) in [(4, 69), (2, 70), (3, 71), (4, 72)] {
        live.read(SYNCED, LogIndex(index), Sequence(sequence));
    }
    live.appended(SYNCED, (Sequence(200), 9), written(4, 10));
    assert_eq!(live.entries_floor(SYNCED), Some(Sequence(69)));
}

#[test]
fn entries_that_are_written_anew_replace_those_above_them() {
    let mut live = live(10);
    live.appended(SYNCED, (Sequence(200), 5), written(4, 10));
    live.set_base(base(2), Sequence(0));
    assert_eq!(live.entries_floor(SYNCED), Some(Sequence(30)));
    live.set_base(base(3), Sequence(0));
    assert_eq!(live.entries_floor(SYNCED), Some(Sequence(200)));
    live.set_base(base(4), Sequence(0));
    assert_eq!(live.entries_floor(SYNCED), None);
}
