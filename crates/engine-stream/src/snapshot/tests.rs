use bytes::Bytes;
use lockgate_engine_group::group::{Action, Commit, GroupChange, Member, Membership, Ownership};
use lockgate_engine_queue::{Failure, WorkChange};
use lockgate_storage::checkpoint::{CheckpointHeader, MAX_CHUNK_BYTES};
use lockgate_wire::batch::Producer;
use lockgate_wire::proto::GroupOffset;
use lockgate_wire::{GroupId, LogIndex, Offset, ProducerId, ReplicaId, Term, WallMs};

use crate::stream::{Position, PossibleLoss, Remembered, Stream};
use crate::{Change, Effects, State};

fn header(state: &State) -> CheckpointHeader {
    let group = GroupId(3);
    let replica = ReplicaId(4);
    CheckpointHeader { group, replica, index: state.index, term: state.term, next_offset: state.next_offset }
}

#[test]
fn a_state_of_many_chunks_comes_back_as_it_was() {
    let mut state = State { next_offset: Offset(70), index: LogIndex(9), term: Term(2), ..State::default() };
    for id in 0..20_000 {
        let producer = Producer { id: ProducerId(id), epoch: (id % 7) as i16, base_sequence: 0 };
        for n in 0..6 {
            let base_offset = Offset(n as u64);
            let append_time = WallMs(id + i64::from(n));
            state.stream.producers.apply(&producer, Remembered { first: n, last: n, base_offset, append_time });
        }
    }
    for i in 0..10_000_u64 {
        let position = Position { offset: Offset(i % 70), committed: WallMs(1) };
        state.stream.cursors.commit(&format!("{i:0200}"), position, false, Offset(70)).unwrap();
    }
    let chunks = state.snapshot().take(usize::MAX);
    assert!(chunks.len() > 1 && chunks.iter().all(|chunk| chunk.len() <= MAX_CHUNK_BYTES));
    let restored = State::from_chunks(&header(&state), &chunks).unwrap();
    assert!(state.stream.producers.frozen().eq(restored.stream.producers.frozen()));
    assert_eq!(state.stream.producers.oldest(), restored.stream.producers.oldest());
    assert!(state.stream.cursors.frozen().eq(restored.stream.cursors.frozen()));
    assert_eq!((restored.next_offset, restored.index, restored.term), (Offset(70), LogIndex(9), Term(2)));
}

#[test]
fn a_possible_loss_comes_back_and_a_state_that_was_written_before_there_were_any_has_none() {
    let loss = PossibleLoss { from: Offset(0), found: WallMs(5), term: Term(3) };
    let state = State { stream: Stream { boot: u64::MAX, loss: Some(loss), ..Stream::default() }, ..State::default() };
    let restored = State::from_chunks(&header(&state), &state.snapshot().take(usize::MAX)).unwrap();
    assert_eq!((restored.stream.boot, restored.stream.loss), (u64::MAX, Some(loss)));
    // Field 4 alone: records below offset 7 were deleted.
    let older = State::from_chunks(&header(&state), &[Bytes::from_static(&[0x20, 7])]).unwrap();
    assert_eq!((older.stream.purged, older.stream.boot, older.stream.loss), (Offset(7), 0, None));
}

#[test]
fn chunks_that_are_none_are_refused() {
    let state = State::default();
    assert_eq!(state.snapshot().take(usize::MAX).len(), 0);
    assert!(State::from_chunks(&header(&state), &[Bytes::from_static(b"\xff\xff")]).is_none());
}

#[test]
fn large_work_and_consumer_groups_are_restored_in_steps_as_they_were_when_the_snapshot_was_taken() {
    let mut state = State::default();
    let base: u64 = (1 << 32) - 100_000;
    let failure =
        |offset: u64| (base + 2 * offset + 1, Failure { count: 3, retry_at: i64::MAX, death: 0, ..Default::default() });
    let acked = (0..100_000_u64).map(|offset| base + 2 * offset).collect();
    let work = WorkChange { group: 7, acked, failed: (0..100_000).map(failure).collect(), ..WorkChange::default() };
    let owned = (0..20_000).map(|partition| Ownership { topic: 1, partition, since: 1, is_revoked: false }).collect();
    let member = Member { instance: 9, owned, ..Member::default() };
    let join = Membership { generation: 1, changed: [("m".into(), member.clone())].into(), ..Membership::default() };
    let offset = |partition| GroupOffset { topic_id: 1, partition, metadata: "x".repeat(4_096), ..Default::default() };
    let commit = Commit {
        member: "m".into(),
        instance: 9,
        epoch: 1,
        offsets: (0..50).map(offset).collect(),
        ..Commit::default()
    };
    let group = |action| Change::Group(GroupChange { name: "g".into(), action: Some(action) });
    for change in [Change::Work(work), group(Action::Membership(join)), group(Action::Commit(commit))] {
        assert!(matches!(state.apply(Term(1), &change, false), Effects::Verdict(Ok(_))));
    }
    let before = state.work.of(7).clone();
    let mut snapshot = state.snapshot();
    let drop_all = WorkChange { group: 7, drop_below: u64::MAX, ..WorkChange::default() };
    state.apply(Term(1), &Change::Work(drop_all), false);
    let mut restored = State::at(snapshot.base);
    let mut steps = 0;
    while !snapshot.is_done() {
        let chunks = snapshot.take(1);
        assert!(chunks.len() == 1 && chunks[0].len() <= MAX_CHUNK_BYTES);
        restored.restore(&chunks[0]).unwrap();
        steps += 1;
    }
    assert!(steps > 30);
    let ledger = restored.work.of(7);
    assert_eq!((ledger.progress, ledger.open.len()), (before.progress, before.open.len()));
    assert!(before.open.is_subset(&ledger.open) && ledger.failures.iter().eq(before.failures.iter()));
    let group = restored.groups.get("g").unwrap();
    assert_eq!((group.generation, &*group.members["m"], group.offsets.len()), (1, &member, 50));
}

#[test]
fn a_state_holds_only_the_machines_that_its_log_uses() {
    let held = |state: &State| [state.work.is_held(), state.groups.is_held(), state.cache.is_held()];
    let restored = |state: &State| State::from_chunks(&header(state), &state.snapshot().take(usize::MAX)).unwrap();
    let mut state = State::default();
    state.apply(Term(1), &Change::Purge(3), false);
    assert_eq!([held(&state), held(&restored(&state))], [[false; 3]; 2]);
    state.apply(Term(1), &Change::Work(WorkChange { group: 7, start_at: 3, ..WorkChange::default() }), false);
    assert_eq!([held(&state), held(&restored(&state))], [[true, false, false]; 2]);
}
