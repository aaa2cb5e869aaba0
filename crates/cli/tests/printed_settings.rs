//! A server setting that a message or a page prints as `name = value` can be pasted into `lockgate.toml`.

use std::fs;
use std::path::{Path, PathBuf};

use lockgate_server::config::{Preset, SETTINGS, Setting, Value};

use crate::docs::{manual, root};

/// Whether the file takes the value as a bare integer. A duration needs its unit, and so needs quotes.
fn is_integer(setting: &Setting) -> bool {
    let Preset::Text(default) = setting.preset else { return true };
    matches!(setting.kind.parse(default), Some(Value::Number(_))) && !setting.kind.allowed().contains("duration")
}

/// Whether the file accepts the value with which `text` starts. A placeholder stands for a valid value.
fn is_accepted(setting: &Setting, text: &str) -> bool {
    if let Some(quoted) = text.strip_prefix(['"', '\'']) {
        let value = quoted.split(['"', '\'']).next().unwrap();
        return value.contains(['{', '…', '$']) || setting.kind.parse(value).is_some();
    }
    let value = text.split([' ', '\n', ',', ';', ':', ')', '`', '\\']).next().unwrap().trim_end_matches('.');
    if value.starts_with(['{', '…', '$']) {
        return is_integer(setting) && value.split_once('}').is_none_or(|(_, unit)| unit.is_empty());
    }
    let is_literal = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
    value.starts_with('[') || (is_literal && setting.kind.parse(value).is_some())
}

/// The settings in a text that the file would reject, each with the rest of its line.
fn rejected(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, separator) in text.match_indices(" = ") {
        let name = text[..at].rsplit(|c: char| !c.is_alphanumeric() && c != '_' && c != '.').next().unwrap();
        // A name without a section is also an ordinary word.
        let Some(setting) = SETTINGS.iter().find(|one| one.name == name && name.contains('.')) else { continue };
        let rest = text[at + separator.len()..].lines().next().unwrap_or_default();
        if !rest.is_empty() && !is_accepted(setting, rest) {
            found.push(format!("{name} = {rest}"));
        }
    }
    found
}

/// The string literals of a Rust source, without those of its unit tests.
fn literals(source: &str) -> Vec<String> {
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let joined: String = code.split("\\\n").map(str::trim_start).collect();
    let masked = joined.replace("\\\"", "\0");
    masked.lines().flat_map(|line| line.split('"').skip(1).step_by(2)).map(|text| text.replace('\0', "\"")).collect()
}

/// The Rust sources below a folder, without tests.
fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_stem().unwrap().to_string_lossy().ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn messages_and_pages_print_settings_as_the_file_takes_them() {
    let mut wrong = Vec::new();
    let mut check = |path: &Path, text: &str| {
        wrong.extend(rejected(text).into_iter().map(|setting| format!("{}: {setting}", path.display())));
    };
    for page in manual() {
        check(&page, &fs::read_to_string(&page).unwrap());
    }
    for source in sources(&root().join("crates")) {
        for text in literals(&fs::read_to_string(&source).unwrap()) {
            check(&source, &text);
        }
    }
    assert!(wrong.is_empty(), "lockgate.toml would reject these; quote or correct the values:\n{}", wrong.join("\n"));
}

#[test]
fn finds_the_forms_that_the_file_rejects() {
    for (code, is_rejected) in [
        (r#"f("set broker.visibility = private")"#, true),
        (r#"f("set broker.visibility = \"hidden\"")"#, true),
        (r#"f("set broker.visibility = {value}")"#, true),
        (r#"f("journal.max_bytes = {max}MiB")"#, true),
        (r#"f("shutdown.drain_timeout = {ms} ms")"#, true),
        (r#"f("set broker.visibility = \"private\"")"#, false),
        (r#"f("at journal.max_bytes = {max}; retry")"#, false),
        ("broker.visibility = private;", false),
    ] {
        assert_eq!(literals(code).iter().any(|text| !rejected(text).is_empty()), is_rejected, "{code}");
    }
}
