use lockgate_wire::elements::{MAX_RESULT_BYTES, pack};
use lockgate_wire::proto::CacheResult;
use proptest::prelude::*;

use super::*;

fn id(ms: u64) -> StreamId {
    StreamId { ms, sequence: 0 }
}

fn op(action: Action, limit: Option<u64>) -> ElementOp {
    ElementOp { limit, wall_ms: 5, ..ElementOp::new(action, ValueType::Stream) }
}

fn run(stream: &mut Collection, op: ElementOp, options: &StreamOptions, rest: &[&[u8]]) -> StreamResult {
    let arguments = options.pack_with(rest);
    assert!(op.is_valid(&arguments));
    let outcome = match op.is_write() {
        true => write(stream, &op, Unpack(&arguments)),
        false => read(stream, &op, Unpack(&arguments), MAX_RESULT_BYTES).ok().unwrap(),
    };
    StreamResult::of(&CacheResult { value: outcome.packed.into(), ..CacheResult::default() }).unwrap()
}

fn member(name: &str) -> StreamOptions {
    StreamOptions { group: "g".into(), consumer: Some(name.to_owned().into()), ..StreamOptions::default() }
}

/// With the group `g` before its entries.
fn filled(entries: usize, value: &[u8]) -> Collection {
    let mut stream = Collection::new(ValueType::Stream);
    run(&mut stream, op(Action::GroupCreate, None), &member(""), &[]);
    for _ in 0..entries {
        run(&mut stream, op(Action::StreamAdd, None), &StreamOptions::default(), &[b"field", value]);
    }
    stream
}

#[test]
fn entries_keep_their_fields_beyond_the_shared_schemas() {
    let (mut stream, none) = (filled(0, b""), StreamOptions::default());
    let names = Vec::from_iter((0..200).map(|number| "n".repeat(number % 100 * 15)));
    names.iter().for_each(|name| _ = run(&mut stream, op(Action::StreamAdd, None), &none, &[name.as_bytes(), b"v"]));
    let found = run(&mut stream, op(Action::StreamRange, None), &none, &[]).entries;
    assert!(found.into_iter().map(|entry| entry.fields).eq(names.iter().map(|name| pack([name.as_str(), "v"]))));
}

#[test]
fn ids_ascend_when_the_clock_goes_back() {
    let (mut stream, add) = (filled(1, b""), ElementOp { wall_ms: 1, ..op(Action::StreamAdd, None) });
    assert_eq!(run(&mut stream, add, &StreamOptions::default(), &[b"f", b"v"]).id, id(5).successor());
}

#[test]
fn a_full_batch_leaves_the_rest_unread() {
    let mut stream = filled(3, &vec![0; BATCH_BYTES / 2 - 100]);
    let counts = [(); 3].map(|()| run(&mut stream, op(Action::GroupRead, None), &member("a"), &[]).entries.len());
    assert_eq!(counts, [2, 1, 0]);
}

#[test]
fn only_a_long_pending_list_needs_capacity() {
    let (mut stream, arguments) = (filled(RESERVED_RECORDS + 1, b""), member("a").pack());
    let growth = |limit| growth_bytes(&stream, &op(Action::GroupRead, limit), Unpack(&arguments));
    assert_eq!(growth(Some(100)), None);
    let most = stream.bytes() + growth(None).unwrap();
    run(&mut stream, op(Action::GroupRead, None), &member("a"), &[]);
    assert!(stream.bytes() <= most);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn each_pending_entry_has_one_owner_and_a_snapshot_keeps_everything(
        steps in proptest::collection::vec((0..8_usize, 0..3_usize, 0..300_u64), 0..300),
    ) {
        use Action::{ConsumerDelete, GroupAck, GroupAutoClaim, GroupClaim, GroupRead, GroupSetId, StreamDelete, StreamTrim};
        let mut stream = filled(300, b"value");
        for (step, name, sequence) in steps {
            let action = [GroupAck, GroupClaim, StreamDelete, GroupRead, GroupAutoClaim, GroupSetId, ConsumerDelete, StreamTrim][step];
            let target = StreamId { sequence, ..id(5) };
            let options = StreamOptions { id: (step == 5).then_some(target), min_id: Some(target), ..member(["", "a", "ab"][name]) };
            run(&mut stream, op(action, Some(7)), &options, &[&target.to_bytes()[..]][..usize::from(step < 3)]);
        }
        let (mut copy, all) = (Collection::new(ValueType::Stream), ElementOp { with_values: true, ..op(Action::StreamInfo, None) });
        stream.pairs(0..stream.len()).for_each(|(record, _)| copy.restore(&pack([record])).unwrap());
        let info = run(&mut stream, all, &member(""), &[]);
        prop_assert_eq!((copy.bytes(), &run(&mut copy, all, &member(""), &[])), (stream.bytes(), &info));
        let mut owned = Vec::from_iter(info.groups[0].consumers.iter().flat_map(|one| one.pending.clone()));
        owned.sort_by_key(|one| one.id);
        prop_assert_eq!(&owned, &info.groups[0].pending);
    }
}
