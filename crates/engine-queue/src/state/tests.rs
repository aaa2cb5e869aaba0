use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[test]
fn a_snapshot_keeps_horizons_and_consumers_and_a_backup_only_the_horizons() {
    let mut ledgers = Ledgers::default();
    let presence = Presence { has_consumers: true, sole: 7, is_armed: true };
    let change = WorkChange {
        priority_horizons: [(3, 9)].into(),
        presence: Some(presence),
        consumers: [(7, true)].into(),
        ..WorkChange::default()
    };
    ledgers.apply(&change, Applying::default());
    let restore = |items: Vec<LedgerItem>| {
        let mut restored = Ledgers::default();
        items.into_iter().for_each(|item| restored.restore(item).unwrap());
        (restored.of(0).horizon(3), restored.of(0).presence, restored.of(0).consumers.len())
    };
    assert_eq!(restore(ledgers.snapshot().collect()), (9, presence, 1));
    assert_eq!(restore(ledgers.export().collect()), (9, Presence::default(), 0));
}

proptest! {
    #[test]
    fn a_ledger_matches_a_set_of_unsettled_offsets(
        steps in proptest::collection::vec((proptest::collection::vec(0..200_u64, 0..20), 0..60_u64), 0..12),
    ) {
        let (mut ledgers, mut model) = (Ledgers::default(), (0..200).collect::<BTreeSet<u64>>());
        for (acked, drop_below) in steps {
            model.retain(|offset| !acked.contains(offset) && *offset >= drop_below);
            ledgers.apply(&WorkChange { acked, drop_below, ..WorkChange::default() }, Applying::default());
            let ledger = ledgers.of(0);
            for from in 0..200 {
                prop_assert_eq!(ledger.next_unsettled(from), model.range(from..).next().copied().unwrap_or(200));
                prop_assert_eq!(ledger.unsettled(from, 200), model.range(from..).count() as u64);
            }
            for keep in 1..=model.len() as u64 {
                prop_assert_eq!(model.range(ledger.start_of_last(keep, 200)..).count() as u64, keep);
            }
            prop_assert_eq!(ledger.progress.acked + ledger.progress.dropped, 200 - model.len() as u64);
        }
    }
}
