//! Key order across partition expansions.

use std::collections::BTreeMap;

use rustix::process::Signal;

use super::{Fixture, KEYS, all, array, numbers, sorted};

#[track_caller]
fn assert_complete_and_in_key_order(values: &[u64], count: u64) {
    let mut latest = BTreeMap::new();
    for value in values {
        let previous = latest.insert(value % KEYS, value);
        assert!(previous < Some(value), "{value} was printed after {previous:?}");
    }
    assert_eq!(sorted(values.to_vec()), all(0..count));
}

#[test]
fn no_member_reads_past_an_expansion_while_another_is_behind_it() {
    let fixture = Fixture::new(2);
    // Both append to one file, which thus shows the order across members.
    let [slow, _fast] = [(); 2].map(|()| fixture.member("shared", "--session-timeout 10m"));
    fixture.wait_for_members(2);
    slow.signal(Signal::STOP);
    fixture.produce("t", 0..500);
    fixture.run("topic alter t --partitions 5");
    fixture.produce("t", 500..1_000);
    fixture.wait_for_group("the running member has reached its fence", |group| {
        let partitions = array(&group["partitions"]);
        partitions.len() == 5
            && group["unowned_partitions"] == 0
            && partitions.iter().any(|at| at["offset"].as_u64() > Some(0))
    });
    assert!(fixture.printed("shared").iter().all(|value| *value < 500));

    slow.signal(Signal::CONT);
    fixture.run("topic alter t --partitions 7");
    fixture.produce("t", 1_000..1_500);
    fixture.wait_for_commits();
    assert_complete_and_in_key_order(&fixture.printed("shared"), 1_500);
}

#[test]
fn a_new_group_reads_past_expansions_in_key_order_and_a_filter_does_not_stall_it() {
    let fixture = Fixture::new(1);
    for (step, partitions) in [(0, 2), (1, 3), (2, 5)] {
        fixture.produce("t", step * 300..(step + 1) * 300);
        fixture.run(&format!("topic alter t --partitions {partitions}"));
    }
    fixture.produce("t -H kind=last", 900..1_200);
    assert_complete_and_in_key_order(&numbers(&fixture.run("consume t --group g")), 1_200);
    assert_eq!(fixture.consume("t --group filtered --filter kind=last"), all(900..1_200));
}

#[test]
fn a_group_that_starts_at_latest_reads_partitions_added_later_from_their_beginning() {
    let fixture = Fixture::new(1);
    fixture.produce("t", 0..100);
    fixture.run("topic alter t --partitions 2");
    fixture.produce("t", 100..200);
    assert_eq!(fixture.consume("t --group g --from latest"), all(0..0));
    fixture.run("topic alter t --partitions 4");
    fixture.produce("t", 200..300);
    assert_eq!(fixture.consume("t --group g --from latest"), all(200..300));
}
