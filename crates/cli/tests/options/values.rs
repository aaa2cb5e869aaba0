//! Sizes, durations, booleans and words in flags, configuration, runtime settings and topic settings.

use std::fs;
use std::path::Path;

use lockgate_wire::value::{duration_ms, size};
use serde_json::Value;

use super::{exits, words};
use crate::support::Scratch;

#[test]
fn sizes_and_durations_are_parsed_exactly_or_rejected() {
    for (text, bytes) in
        [("1GB", 1_000_000_000), ("1Gi", 1 << 30), ("64 kib", 65_536), ("1.5M", 1_500_000), ("1_000", 1_000)]
    {
        assert_eq!(size(text), Some(bytes), "{text}");
    }
    for text in ["", "GB", "-1", "1.000", "1,5GB", "0.1KiB", "1.GB", "1GB1", "1iB", "16384PiB", "1é"] {
        assert_eq!(size(text), None, "{text}");
    }
    for (text, ms) in [("1w", 604_800_000), ("1h30m", 5_400_000), ("1.5h", 5_400_000), ("2 days", 172_800_000)] {
        assert_eq!(duration_ms(text), Some(ms), "{text}");
    }
    for text in ["", "30", "1h30", "30m1h", "1M", "-1s", "0.0001s", "1.2.3s", "213503982335d"] {
        assert_eq!(duration_ms(text), None, "{text}");
    }
}

#[test]
fn everything_that_config_show_prints_is_read_back_unchanged() {
    let scratch = Scratch::new();
    let file = "tls.quic = false\nlog.level = 'INFO'\nscrub.every = '1w'\njournal.max_bytes = '2Gi'\n\
                journal.file_bytes = '100MB'\nlimits.publish_bytes = '1GB'\nsessions.heartbeat = '250ms'\n\
                routing.forward_timeout_ms = '1m'\n[listener.inside]\nbind = '127.0.0.1:1'\ntls = false\n";
    let show = |file: &str, options: &[&str]| {
        fs::write(scratch.file("lockgate.toml"), file).unwrap();
        exits(0, scratch.command(&["config", "show"]).args(options)).0
    };
    let values = |file: &str| -> Vec<(String, String)> {
        let json: Value = serde_json::from_str(&show(file, &["--json"])).unwrap();
        let settings = json.as_object().unwrap().iter();
        settings.map(|(name, shown)| (name.clone(), shown["value"].as_str().unwrap().to_owned())).collect()
    };
    let original = values(file);
    for (name, value) in [
        ("tls.quic", "off"),
        ("log.level", "info"),
        ("sessions.heartbeat", "250"),
        ("scrub.every", "604800000"),
        ("journal.file_bytes", "99999744"),
        ("limits.publish_bytes", "1000000000"),
        ("routing.forward_timeout_ms", "60000"),
    ] {
        assert!(original.contains(&(name.into(), value.into())), "{name}: {original:?}");
    }
    let from_json: String = original.iter().map(|(name, value)| format!("{name} = '{value}'\n")).collect();
    assert_eq!(values(&from_json.replace("'250'", "'250ms'")), original);
    let table = show(file, &[]);
    let (start, end) = (table.find("VALUE").unwrap(), table.find("FROM").unwrap());
    let rows = table.lines().skip(1).map(|row| format!("{} = '{}'\n", &row[..start], row[start..end].trim()));
    assert_eq!(values(&rows.collect::<String>()), original);
}

#[test]
fn a_small_bare_duration_is_rejected_as_ambiguous() {
    let scratch = Scratch::new();
    let (_, error) = exits(1, scratch.command(&["config", "check"]).env("LOCKGATE_SHUTDOWN_DRAIN_TIMEOUT", "30"));
    assert!(error.contains("with a unit"), "{error}");
}

#[test]
fn the_catalog_stores_only_spellings_that_the_released_version_reads() {
    let scratch = Scratch::new();
    let mut broker = scratch.broker();
    scratch.run(&broker, &words("topic create t -c retention_ms=1h30m -c retention_bytes=-1 -c timestamps=APPEND"));
    scratch.run(&broker, &words("topic alter t -c segment_bytes=0.5Gi -c timestamps="));
    scratch.run(&broker, &words("settings set scrub.every=1week log.level=WARNING"));
    let described = scratch.run(&broker, &words("topic describe t"));
    for expected in [["retention_ms", "90m"], ["retention_bytes", "none"], ["timestamps", "create"]] {
        assert!(described.lines().any(|row| row.split_whitespace().take(2).eq(expected)), "{described}");
    }
    broker.kill();
    let stored = contents(&scratch.file("data"));
    for (given, canonical) in
        [("1h30m", "90m"), ("APPEND", "append"), ("0.5Gi", "512MiB"), ("1week", "7d"), ("WARNING", "warn")]
    {
        assert!(stored.contains(canonical) && !stored.contains(given), "{given}");
    }
}

fn contents(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| contents(&entry.unwrap().path())).collect(),
        Err(_) => String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned(),
    }
}

#[test]
fn flags_accept_units_and_bare_numbers() {
    let scratch = Scratch::new();
    let broker = scratch.broker();
    scratch.run(&broker, &words("topic create t"));
    for options in ["--timeout 30s --batch-bytes 64KiB", "--timeout 86400 --batch-bytes 65536"] {
        exits(0, scratch.lockgate(&broker, &["produce", "t"]).args(words(options)));
    }
    for options in ["--timeout 86401", "--timeout 25h", "--timeout 1500ms", "--batch-bytes 64XB"] {
        exits(2, scratch.lockgate(&broker, &["produce", "t"]).args(words(options)));
    }
}
