//! Input files as editors and other programs write them.

use serde_json::{Value, json};

use super::{Fixture, assert_contains};

fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn json_values_are_stored_with_their_original_bytes() {
    let fixture = Fixture::new(1);
    let values = [r#"{"x":94.52706955539223}"#, "25000000000000000001", r#"{"b": 1.10, "a": [1E400, -0, "\u00e4"]}"#];
    let line =
        |json| format!("{{\"key\": {json} ,\"value\":{json},\"headers\":[{{\"name\":\"h\",\"value\":{json}}}]}}\n");
    fixture.pipe("produce t -f json", values.map(line).concat());
    let expected = values.map(|json| format!("{json}|{json}|h={json}\n")).concat();
    assert_eq!(fixture.run(r"consume t -f %k|%v|%h\n"), expected);
    let printed = fixture.run("consume t --json");
    let printed: Vec<Value> = printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(printed.iter().map(|record| &record["value"]).collect::<Vec<_>>(), values);
}

#[test]
fn a_bom_crlf_and_utf_16_do_not_change_the_records() {
    let fixture = Fixture::new(1);
    let formats = [
        ("-k bob", "1\nä𝄞\n"),
        ("-K :", "bob:1\nbob:ä𝄞\n"),
        ("-f json", "{\"key\":\"bob\",\"value\":1}\n{\"key\":\"bob\",\"value\":\"ä𝄞\"}\n"),
    ];
    for (options, text) in formats {
        let crlf = text.replace('\n', "\r\n");
        let (little, big) = (utf_16(&crlf, u16::to_le_bytes), utf_16(text, u16::to_be_bytes));
        for input in [format!("\u{feff}{text}").into_bytes(), crlf.into_bytes(), little, big] {
            fixture.pipe(&format!("produce t {options}"), &input);
            assert_eq!(fixture.run("consume t -o cursor:c -K ="), "bob=1\nbob=ä𝄞\n", "{options} {input:?}");
        }
    }
    fixture.pipe("produce t -K :", "\u{feff}bob:1\n".repeat(2));
    assert_eq!(fixture.run("consume t -o cursor:c -K ="), "bob=1\nbob=1\n", "concatenated files");
}

#[test]
fn raw_input_stays_byte_exact() {
    let fixture = Fixture::new(1);
    for input in ["\u{feff}a\r\n\r\n\nb\r".into(), utf_16("a\r\nb\r\n", u16::to_le_bytes)] {
        fixture.pipe("produce t -f raw", &input);
        assert_eq!(fixture.output("consume t -o cursor:c -f raw", "").stdout, input);
    }
}

#[test]
fn malformed_utf_16_stops_after_the_last_valid_line() {
    let fixture = Fixture::new(1);
    let input = [utf_16("one\ntw", u16::to_le_bytes), b"\x00\xd8\n\0".into()].concat();
    assert_contains(&fixture.stderr("produce t", input, 1), "after line 1: malformed UTF-16");
    assert_eq!(fixture.run("consume t"), "one\n");
}

#[test]
fn carriage_returns_and_utf_16_without_a_bom_cause_a_warning() {
    let fixture = Fixture::new(1);
    assert_contains(&fixture.stderr("produce t", "a\rb\r", 0), "only LF and CRLF end a record");
    assert_contains(&fixture.stderr("produce t", "a\0b\0", 0), "UTF-16 without a byte order mark");
    assert_eq!(fixture.stderr("produce t", "a\r\n", 0) + &fixture.stderr("produce t -f raw", "a\rb\r", 0), "");
}

#[test]
fn blank_lines_are_skipped_in_json_and_keyed_input_and_keep_their_numbers() {
    let fixture = Fixture::new(1);
    for (options, input) in
        [("-K :", "\nk:a\n \t\r\n\nk:b\n\n"), ("-f json", "\n{\"value\":\"a\"}\n \r\n\n{\"value\":\"b\"}\n\n")]
    {
        let report = fixture.pipe(&format!("produce t --json {options}"), input);
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!((&report["acknowledged"], &report["lines"]["acknowledged"]), (&json!(2), &json!([[2, 5]])));
        assert_eq!(fixture.run("consume t -o cursor:c"), "a\nb\n");
    }
    fixture.pipe("produce t", "a\n\nb\n");
    assert_eq!(fixture.run("consume t -o cursor:c"), "a\n\nb\n", "a blank line of plain text is a record");
}

#[test]
fn key_separators_may_be_escapes_or_several_characters() {
    let fixture = Fixture::new(1);
    for (separator, input) in [(r"\t", "k\tv"), ("\t", "k\tv"), ("::", "k::v"), (r"\", r"k\v"), (r"\x1f", "k\x1fv")] {
        fixture.pipe(&format!("produce t --key-separator {separator}"), input);
        assert_eq!(fixture.run(r"consume t -o cursor:c -K \t"), "k\tv\n", "{separator}");
    }
    assert_contains(&fixture.stderr("produce t --key-separator=", "k", 2), "the separator is empty");
}

#[test]
fn errors_escape_the_input_that_they_quote() {
    let fixture = Fixture::new(1);
    let cases = [
        ("produce t -f json", r#"{"\u001b[2J\n":1}"#, 1, r"`\u{1b}[2J\n`"),
        ("produce t -f json", "\x1b[2J", 1, r"`\u{1b}[2J`"),
        (r"produce t -K \t", "a\x1b[2J", 1, r"`\t` is missing in `a\u{1b}[2J`"),
        ("produce t -l \x1b[2J", "", 1, r"\u{1b}[2J cannot be read"),
        ("produce t -H \x1b[2J", "", 2, r"'\u{1b}[2J'"),
        ("consume t -o time:2026-12-25\r", "", 2, r"`2026-12-25\r`"),
    ];
    for (line, input, code, expected) in cases {
        let error = fixture.stderr(line, input, code);
        assert_contains(&error, expected);
        assert!(!error.contains(['\x1b', '\r']), "{error:?}");
    }
}
