//! Copying a topic with `consume --format json | produce --format json`.

use std::collections::BTreeMap;

use lockgate_wire::partitioner::partition_of_key;

use super::{Fixture, assert_contains};

fn copy(fixture: &Fixture, partitions: u32, options: &str) {
    fixture.run(&format!("topic create copy --partitions {partitions}"));
    fixture.pipe(&format!("produce copy --format json{options}"), fixture.run("consume t --format json"));
}

/// Writes 1, 2 and 3 for each of 26 keys, adding partitions in between.
fn expanded_topic() -> Fixture {
    let fixture = Fixture::new(2);
    for (value, partitions) in [(1, 3), (2, 5), (3, 6)] {
        fixture.pipe("produce t -K :", ('a'..='z').map(|key| format!("{key}:{value}\n")).collect::<String>());
        fixture.run(&format!("topic alter t --partitions {partitions}"));
    }
    fixture
}

fn assert_keys_are_ordered_in_their_partitions(fixture: &Fixture, partitions: u32) {
    let mut values = BTreeMap::<String, String>::new();
    for line in fixture.run(r"consume copy -f %k:%p:%v\n").lines() {
        let fields: Vec<&str> = line.split(':').collect();
        assert_eq!(fields[1], partition_of_key(fields[0].as_bytes(), partitions).to_string(), "{line}");
        values.entry(fields[0].into()).or_default().push_str(fields[2]);
    }
    assert_eq!(values, ('a'..='z').map(|key| (key.into(), "123".into())).collect());
}

#[test]
fn a_copy_keeps_the_order_of_each_key_after_partition_expansions() {
    let fixture = expanded_topic();
    copy(&fixture, 6, "");
    assert_keys_are_ordered_in_their_partitions(&fixture, 6);
}

#[test]
fn a_repartitioned_copy_keeps_the_order_of_each_key() {
    let fixture = expanded_topic();
    copy(&fixture, 4, " --repartition");
    assert_keys_are_ordered_in_their_partitions(&fixture, 4);
}

#[test]
fn a_copy_keeps_explicitly_chosen_partitions() {
    let fixture = Fixture::new(2);
    let chosen = 1 - partition_of_key(b"f", 2);
    fixture.pipe(&format!("produce t -k f -p {chosen}"), "keyed\n");
    fixture.pipe(&format!("produce t -p {chosen}"), "unkeyed\n");
    fixture.run("topic alter t --partitions 3");
    copy(&fixture, 3, "");
    assert_eq!(fixture.run(&format!("consume copy -p {chosen}")), "keyed\nunkeyed\n");
}

#[test]
fn the_size_limit_applies_to_the_record_and_not_to_its_escaped_line() {
    let fixture = Fixture::new(1);
    for bytes in [200_000, 1_000_000] {
        fixture.pipe("produce t --format raw", vec![0; bytes]);
    }
    copy(&fixture, 1, "");
    assert!(fixture.run("consume copy --json") == fixture.run("consume t --json"));

    let too_large = format!("{{\"value\":\"{}\"}}\n", "x".repeat(1 << 20));
    assert_contains(&fixture.stderr("produce t -f json", too_large, 1), "max_batch_bytes is 1048576");
    assert_contains(&fixture.stderr("produce t -f json --file /dev/zero", "", 1), "longer than 13631488 bytes");
}
