//! The output of `lockgate cache`. Lists are one JSON object per line.

use std::io::{self, IsTerminal, Write};

use lockgate_client::proto::{CacheEventKind, CacheKey, ValueType};
use lockgate_client::{CacheChange, CacheElement, CacheStats, CacheValue, Partial};
use lockgate_command::{Failure, Global, escape, output};
use lockgate_wire::elements::format_score;
use serde_json::{Value, json};

use crate::encoding::to_base64;
use crate::partial::{at_least, require_complete};

/// Adds bytes as text, or under a name with the suffix `_base64`.
pub(crate) fn with(mut object: Value, name: &str, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = to_base64(bytes).into(),
    }
    object
}

/// Adds the type of a collection.
fn typed(mut object: Value, value_type: ValueType) -> Value {
    if value_type != ValueType::String {
        object["type"] = value_type.name().into();
    }
    object
}

/// Writes a line of raw fields, separated by tabs. They must not control a terminal.
fn fields(fields: &[&[u8]]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let mut line = if out.is_terminal() {
        let escaped: Vec<_> = fields.iter().map(|field| escape::message(&String::from_utf8_lossy(field))).collect();
        escaped.join("\t").into_bytes()
    } else {
        fields.join(&b'\t')
    };
    line.push(b'\n');
    out.write_all(&line).map_err(output::write_failed)
}

fn raw_line(bytes: &[u8]) -> Result<(), Failure> {
    fields(&[bytes])
}

fn print(global: &Global, text: &[u8], json: impl FnOnce() -> Value) -> Result<(), Failure> {
    if global.json { raw_line(json().to_string().as_bytes()) } else { raw_line(text) }
}

pub(super) fn entry(global: &Global, key: &[u8], entry: &CacheValue) -> Result<(), Failure> {
    print(global, &entry.value, || {
        let object = json!({ "version": entry.version, "ttl_ms": entry.ttl.map(|ttl| ttl.as_millis() as u64) });
        with(with(object, "key", key), "value", &entry.value)
    })
}

/// One entry of a collection. The text has its value, its score or its fields after tabs.
pub(super) fn element(global: &Global, key: &[u8], about: &CacheValue, entry: &CacheElement) -> Result<(), Failure> {
    let score = entry.score.map(format_score);
    if !global.json {
        let second = entry.value.as_deref().or(score.as_deref().map(str::as_bytes));
        let pairs = entry.fields.iter().flat_map(|(name, value)| [&name[..], &value[..]]);
        return fields(&[&entry.element[..]].into_iter().chain(second).chain(pairs).collect::<Vec<_>>());
    }
    let object = json!({ "version": about.version, "ttl_ms": about.ttl.map(|ttl| ttl.as_millis() as u64) });
    let mut object = with(with(typed(object, about.value_type), "key", key), "element", &entry.element);
    if let Some(score) = score {
        // JSON has no number for an infinite score.
        object["score"] = score.into();
    }
    if !entry.fields.is_empty() {
        object["fields"] =
            entry.fields.iter().map(|(name, value)| with(with(json!({}), "name", name), "value", value)).collect();
    }
    raw_line(entry.value.iter().fold(object, |object, value| with(object, "value", value)).to_string().as_bytes())
}

pub(super) fn key(global: &Global, listed: &CacheKey, is_long: bool) -> Result<(), Failure> {
    let (CacheKey { key, version, value_bytes, ttl_ms, elements, .. }, value_type) = (listed, listed.value_type());
    let elements = (value_type != ValueType::String).then_some(*elements);
    if is_long && !global.json {
        let numbers = [Some(u64::from(*value_bytes)), elements, *ttl_ms];
        let [bytes, elements, ttl] = numbers.map(|number| number.map_or("-".into(), |number| number.to_string()));
        return fields(&[
            value_type.name().as_bytes(),
            bytes.as_bytes(),
            elements.as_bytes(),
            ttl.as_bytes(),
            &key[..],
        ]);
    }
    print(global, key, || {
        let mut object = typed(json!({ "version": version, "value_bytes": value_bytes, "ttl_ms": ttl_ms }), value_type);
        if let Some(elements) = elements {
            object["elements"] = elements.into();
        }
        with(object, "key", key)
    })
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
    let collection = (event.value_type() != ValueType::String).then_some(event.value_type().name().as_bytes());
    let words: Vec<&[u8]> = [kind.as_bytes(), &event.key].into_iter().chain(value).chain(collection).collect();
    print(global, &words.join(&b' '), || {
        let object = with(json!({ "kind": kind, "partition": partition, "version": event.version }), "key", &event.key);
        value.into_iter().fold(typed(object, event.value_type()), |object, value| with(object, "value", value))
    })
}

pub(super) fn stats(global: &Global, all: &Partial<CacheStats>) -> Result<(), Failure> {
    let keys: u64 = all.available.values().map(|one| one.keys).sum();
    let bytes: u64 = all.available.values().map(|one| one.bytes).sum();
    let row = |name: String, keys: u64, bytes: u64, lacking: &[u32]| {
        [name, at_least(keys, keys.to_string(), lacking), at_least(bytes, output::bytes(bytes as f64), lacking)]
    };
    let count = (all.available.len() + all.unavailable.len()) as u32;
    let rows = (0..count).map(|partition| match all.available.get(&partition) {
        Some(one) => row(partition.to_string(), one.keys, one.bytes, &[]),
        None => row(partition.to_string(), 0, 0, &[partition]),
    });
    let total = row("all".into(), keys, bytes, &all.unavailable);
    let describe = |one: &CacheStats| json!({ "partition": one.partition, "keys": one.keys, "bytes": one.bytes });
    let partitions: Vec<Value> = all.available.values().map(describe).collect();
    output::print(
        global,
        || output::table(["PARTITION", "KEYS", "SIZE"], rows.chain([total])),
        || json!({ "keys": keys, "bytes": bytes, "partitions": partitions, "unavailable_partitions": all.unavailable }),
    )?;
    require_complete("partition", &all.unavailable)
}
