//! The output of `lockgate cache`. Lists are one JSON object per line.

use std::io::{self, IsTerminal, Write};

use lockgate_client::proto::{CacheEventKind, CacheKey};
use lockgate_client::{CacheChange, CacheEntry, CacheStats};
use serde_json::{Value, json};

use crate::args::Global;
use crate::encoding::to_base64;
use crate::failure::Failure;
use crate::{escape, output};

/// Adds bytes as text, or under a name with the suffix `_base64`.
pub(crate) fn with(mut object: Value, name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = to_base64(bytes).into(),
    }
    object
}

/// Writes a line of raw bytes, which must not control a terminal.
fn raw_line(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let escaped = out.is_terminal().then(|| escape::message(&String::from_utf8_lossy(bytes)));
    let line = [escaped.as_ref().map_or(bytes, String::as_bytes), b"\n"].concat();
    out.write_all(&line).map_err(output::write_failed)
}

fn print(global: &Global, text: &[u8], json: impl FnOnce() -> Value) -> Result<(), Failure> {
    if global.json { raw_line(json().to_string().as_bytes()) } else { raw_line(text) }
}

pub(super) fn entry(global: &Global, key: &[u8], entry: &CacheEntry) -> Result<(), Failure> {
    print(global, &entry.value, || {
        let object = json!({ "version": entry.version, "ttl_ms": entry.ttl.map(|ttl| ttl.as_millis() as u64) });
        with(with(object, "key", key), "value", &entry.value)
    })
}

pub(super) fn key(
    global: &Global,
    CacheKey { key, version, value_bytes, ttl_ms, .. }: &CacheKey,
) -> Result<(), Failure> {
    print(global, key, || with(json!({ "version": version, "value_bytes": value_bytes, "ttl_ms": ttl_ms }), "key", key))
}

pub(super) fn change(global: &Global, change: &CacheChange) -> Result<(), Failure> {
    let (partition, event) = match change {
        CacheChange::Event { partition, event } => (partition, event),
        CacheChange::Resync { partition } => {
            let text = format!("resync {partition}");
            return print(global, text.as_bytes(), || json!({ "kind": "resync", "partition": partition }));
        }
    };
    let kind = event.kind().as_str_name().trim_start_matches("CACHE_EVENT_KIND_").to_lowercase();
    let value = (event.kind() == CacheEventKind::Put).then_some(&event.value[..]);
    let words: Vec<&[u8]> = [kind.as_bytes(), &event.key].into_iter().chain(value).collect();
    print(global, &words.join(&b' '), || {
        let object = with(json!({ "kind": kind, "partition": partition, "version": event.version }), "key", &event.key);
        value.into_iter().fold(object, |object, value| with(object, "value", value))
    })
}

pub(super) fn stats(global: &Global, all: &[CacheStats]) -> Result<(), Failure> {
    let (keys, bytes) = all.iter().fold((0, 0), |(keys, bytes), one| (keys + one.keys, bytes + one.bytes));
    let row = |name: String, keys: u64, bytes: u64| [name, keys.to_string(), output::bytes(bytes as f64)];
    let rows = all.iter().map(|one| row(one.partition.to_string(), one.keys, one.bytes));
    let partitions = all.iter().map(|one| json!({ "partition": one.partition, "keys": one.keys, "bytes": one.bytes }));
    output::print(
        global,
        || output::table(["PARTITION", "KEYS", "SIZE"], rows.chain([row("all".into(), keys, bytes)])),
        || json!({ "keys": keys, "bytes": bytes, "partitions": partitions.collect::<Vec<_>>() }),
    )
}
