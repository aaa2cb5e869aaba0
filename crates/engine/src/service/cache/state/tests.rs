use lockgate_storage::checkpoint::MAX_CHUNK_BYTES;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::{ErrorKind, Term};

use crate::service::{Change, State};

use super::*;

fn op(action: CacheAction, key: &str, value: impl Into<Bytes>) -> CacheOp {
    CacheOp { value: value.into(), return_value: true, ..CacheOp::new(action, key.to_owned().into()) }
}

fn apply(state: &mut State, time_ms: i64, writer: Option<CacheWriter>, ops: Vec<CacheOp>) -> Result<CacheOk, Error> {
    let change =
        CacheChange { time_ms, max_bytes: 8 << 20, batches: vec![Batch { ops, writer }], ..Default::default() };
    let crate::service::Effects::Cache(mut effects) = state.apply(Term(1), &Change::Cache(change), false) else {
        panic!()
    };
    effects.outcomes.remove(0)
}

fn writer(id: u64, resent_after_ms: Option<u32>) -> Option<CacheWriter> {
    Some(CacheWriter { id, sequence: 1, resent_after_ms })
}

fn restored(state: &State) -> State {
    let mut restored = State::default();
    for chunk in state.snapshot().take(usize::MAX) {
        assert!(chunk.len() <= MAX_CHUNK_BYTES);
        restored.restore(&chunk).unwrap();
    }
    restored
}

#[test]
fn a_snapshot_has_every_item_and_writer_whatever_their_sizes() {
    let mut state = State::default();
    for (number, bytes) in [0, 1, 63 << 10, 3 << 20].into_iter().chain((0..3_000).map(|n| n % 200)).enumerate() {
        let expiry = (number % 2 == 0).then_some(Expiry::TtlMs(number as u64 + 1));
        let put = CacheOp { expiry, ..op(CacheAction::Put, &format!("k{number}"), vec![number as u8; bytes]) };
        apply(&mut state, 5, writer(number as u64, None), vec![put]).unwrap();
    }
    let mut copy = restored(&state);
    let items = |state: &State| -> Vec<_> {
        let items = state.cache.table.items_from(0);
        items.map(|item| (item.key().to_vec(), item.shared_value(), item.version(), item.expires)).collect()
    };
    assert!(items(&copy) == items(&state) && copy.cache.table.len() == 3_004);
    let resent = apply(&mut copy, 5, writer(7, Some(1)), vec![op(CacheAction::Put, "k7", "again")]).unwrap();
    assert_eq!((resent.results[0].version, copy.cache.version), (8, 3_004));
}

#[test]
fn an_expired_key_is_removed_through_the_log_and_an_earlier_time_does_not_revive_it() {
    let mut state = State::default();
    let put = CacheOp { expiry: Some(Expiry::TtlMs(10)), ..op(CacheAction::Put, "k", "v") };
    apply(&mut state, 100, None, vec![put]).unwrap();
    let get = vec![op(CacheAction::Get, "k", "")];
    assert_eq!(state.cache.read(&get, 109).unwrap().results[0].ttl_ms, Some(1));
    assert_eq!(state.cache.read(&get, 110), None);
    apply(&mut state, 110, None, vec![op(CacheAction::Get, "other", "")]).unwrap();
    assert_eq!(apply(&mut state, 50, None, get).unwrap().results[0].status(), CacheStatus::NotFound);
}

#[test]
fn a_resend_is_rejected_if_its_first_attempt_may_have_been_forgotten() {
    let mut state = State::default();
    let incr = || vec![op(CacheAction::Incr, "n", "1")];
    for id in 0..20_000 {
        apply(&mut state, id as i64, writer(id, None), incr()).unwrap();
    }
    let mut state = restored(&state);
    let mut resend = |id, time| apply(&mut state, time, writer(id, Some(100)), incr());
    assert_eq!(resend(19_999, 20_000).unwrap().results[0].value, "20000");
    assert_eq!(resend(0, 20_000).unwrap_err().kind, ErrorKind::ResultForgotten);
    assert_eq!(resend(30_000, 200_000).unwrap().results[0].value, "20001");
}

#[test]
fn a_full_cache_rejects_only_growth_and_a_full_response_ends_the_request() {
    let mut state = State::default();
    let put = |key, mib: usize| CacheOp { return_value: false, ..op(CacheAction::Put, key, vec![0; mib << 20]) };
    let response = apply(&mut state, 1, None, vec![put("a", 3), put("b", 3), put("c", 3), put("a", 3)]).unwrap();
    let statuses: Vec<_> = response.results.iter().map(CacheResult::status).collect();
    assert_eq!(statuses, [CacheStatus::Ok, CacheStatus::Ok, CacheStatus::Full, CacheStatus::Ok]);
    let deletes = vec![op(CacheAction::Delete, "a", ""), op(CacheAction::Delete, "b", "")];
    assert_eq!((apply(&mut state, 1, None, deletes).unwrap().results.len(), state.cache.table.len()), (1, 1));
}

#[test]
fn a_chain_that_does_not_fit_changes_nothing() {
    let mut state = State::default();
    let put = |key, with_next| CacheOp { with_next, ..op(CacheAction::Put, key, vec![0; 3 << 20]) };
    let ops = vec![put("a", true), put("b", true), put("c", false), put("d", true), put("e", false)];
    let results = apply(&mut state, 1, None, ops).unwrap().results;
    let stored: Vec<_> = results.iter().map(|result| result.status() == CacheStatus::Ok).collect();
    assert_eq!((stored, state.cache.table.len()), (vec![false, false, false, true, true], 2));
}

#[test]
fn a_default_ttl_yields_to_the_first_explicit_one_also_after_a_snapshot() {
    let mut state = State::default();
    let batches = vec![Batch { ops: vec![op(CacheAction::Incr, "n", "1"); 2], writer: None }];
    let settings = CacheChange { max_bytes: 1 << 20, default_ttl_ms: Some(1_000), ..Default::default() };
    state.apply(Term(1), &Change::Cache(CacheChange { batches, marks_default_ttl: true, ..settings }), false);
    let expire = CacheOp { if_expires: Some(false), expiry: Some(Expiry::TtlMs(5)), ..op(CacheAction::Touch, "n", "") };
    let results = apply(&mut restored(&state), 1, None, vec![expire; 2]).unwrap().results;
    let outcomes: Vec<_> = results.iter().map(|result| (result.status(), result.version)).collect();
    assert_eq!(outcomes, [(CacheStatus::Ok, 3), (CacheStatus::ConditionFailed, 3)]);
}
