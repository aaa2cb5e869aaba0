//! Positions, times, output formats and the options that kcat and rpk users expect.

use lockgate_wire::proto;
use serde_json::json;

use super::{Fixture, assert_contains};
use crate::support::raw::Raw;

#[test]
fn start_positions_accept_common_time_and_offset_forms() {
    let fixture = Fixture::new(1);
    // The first two are at 2020-01-01T00:00:00Z and 123 ms later.
    let input = "{\"value\":1,\"timestamp\":1577836800000}\n{\"value\":2,\"timestamp\":1577836800123}\n{\"value\":3}\n";
    fixture.pipe("produce t -f json", input);
    let cases = [
        ("time:2020-01-01T01:00:00+01:00", "123"),
        ("time:2020-01-01T00:00:00.123456Z", "23"),
        ("time:-1h", "3"),
        ("-1h30m", "3"),
        ("s@1577836800001", "23"),
        ("beginning", "123"),
        ("end", ""),
        ("1", "23"),
        ("-1", "3"),
    ];
    for (position, expected) in cases {
        assert_eq!(fixture.run(&format!("consume t -f raw -o {position}")), expected, "{position}");
    }
    assert_eq!(fixture.json("cursor set t c --to -1h --json")["partitions"][0]["offset"], 2);
    assert_contains(&fixture.stderr("consume t -o time:2020-01-01T00:00:00", "", 2), "has no UTC offset");
}

#[test]
fn a_time_in_seconds_causes_a_warning_that_names_the_unit() {
    let fixture = Fixture::new(1);
    let input = "{\"timestamp\":1577836800}\n".repeat(2);
    for line in ["consume t --from time:1577836800", "cursor set t c --to time:1577836800", "produce t -f json"] {
        let warning = fixture.stderr(line, &input, 0);
        assert_contains(&warning, "is read as milliseconds since 1970 but looks like seconds");
        assert_eq!(warning.lines().count(), 1, "{warning}");
    }
    assert_eq!(fixture.stderr("consume t --from time:1577836800000", "", 0), "");
}

#[test]
fn cursor_get_shows_the_number_of_readable_records_as_lag() {
    let fixture = Fixture::new(2);
    fixture.pipe("produce t -p 0", "1\n2\n3\n4\n5\n");
    fixture.run("cursor set t c -p 0 --to offset:1");
    let table = "PARTITION  OFFSET   END  LAG\n0          1        5    4\n1          not set  0    -\n";
    assert_eq!(fixture.run("cursor get t c"), table);
    fixture.run("topic purge t --partition 0 --before 3");
    let expected = json!([
        { "partition": 0, "offset": 1, "high_watermark": 5, "lag": 2 },
        { "partition": 1, "offset": null, "high_watermark": 0, "lag": null },
    ]);
    assert_eq!(fixture.json("cursor get t c --json")["partitions"], expected);
}

#[test]
fn format_strings_print_every_field() {
    let fixture = Fixture::new(2);
    fixture.pipe("produce t -f json -p 1 -H a=1 -H b=2", "{\"key\":\"k\",\"value\":\"val\",\"timestamp\":7}\n{}\n");
    assert_eq!(fixture.run(r"consume t -n 1 -f %t/%p@%o\t%T,%d|%k|%v,%s|%h|%%\n"), "t/1@0\t7,7|k|val,val|a=1,b=2|%\n");
    assert_eq!(fixture.run("consume t -e -c 2 -f %K,%V,%S;"), "1,3,3;-1,-1,-1;");
    let invalid = [
        ("-f %z", "unknown directive `%z`"),
        ("-f %v%", "unknown directive `%`"),
        ("-f %v{hex}", "modifiers"),
        ("-f jsn", "text, json, raw"),
        ("-f json -K :", "--key-separator requires"),
        ("-f %v --json", "--json conflicts"),
    ];
    for (options, expected) in invalid {
        assert_contains(&fixture.stderr(&format!("consume t {options}"), "", 2), expected);
    }
}

#[test]
fn the_partition_option_overrides_keys_and_json_fields() {
    let fixture = Fixture::new(3);
    fixture.pipe("produce t -f json --partition 2", "{\"key\":\"a\"}\n{\"key\":\"b\"}\n{\"partition\":0}\n");
    assert_eq!(fixture.run("consume t -f %p"), "222");
    assert_contains(&fixture.stderr("produce t -p 3", "a\n", 2), "t has partitions 0 to 2");
}

#[test]
fn batches_are_stored_with_the_chosen_codec() {
    let fixture = Fixture::new(1);
    let topic_id = fixture.json("topic describe t --json")["topic_id"].as_u64().unwrap();
    let mut raw = Raw::hello(&fixture.broker.client);
    let value = "x".repeat(20_000) + "\n";
    for (offset, codec) in (0..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
        fixture.pipe(&format!("produce t -z {codec}"), &value);
        let fetch = proto::Fetch { topic_id, offset, ..proto::Fetch::default() };
        let (_, batch): (proto::FetchOk, _) = raw.ask_for_payload(&fetch).unwrap();
        assert_eq!(batch.len() < 2_000, codec != "none", "{codec}: {} bytes", batch.len());
    }
    assert!(fixture.run("consume t") == value.repeat(5));
}

#[test]
fn kafka_acknowledgement_levels_are_aliases() {
    let fixture = Fixture::new(1);
    for (level, report) in
        [("all", "acknowledged"), ("-1", "acknowledged"), ("1", "acknowledged"), ("0", "sent without")]
    {
        assert_contains(&fixture.pipe(&format!("produce t --ack {level}"), "a\n"), report);
    }
    // Only the idempotent quorum level limits in-flight batches to 5.
    assert_contains(&fixture.stderr("produce t --ack all --in-flight 6", "", 2), "1 to 5");
}

#[test]
fn options_without_the_intended_effect_cause_a_warning() {
    let fixture = Fixture::new(1);
    for (options, expected) in
        [("--acks all", "use --ack all"), ("--acks f --ack none", "stays empty"), ("-f json -K :", "has no effect")]
    {
        assert_contains(&fixture.stderr(&format!("produce t {options}"), "{}\n", 0), expected);
    }
}
