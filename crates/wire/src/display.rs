//! Counts, sizes and untrusted input as text for people.

use std::ascii;

/// The most input that an error quotes.
const QUOTED_BYTES_MAX: usize = 80;

/// So many of them: `1 record`, `2 records`.
pub fn count(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Bytes as people read them: powers of 1000, three digits.
pub fn bytes(count: f64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB"];
    let mut value = count;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    let digits = if unit == 0 || value >= 99.95 {
        0
    } else if value >= 9.995 {
        1
    } else {
        2
    };
    format!("{value:.digits$} {}", units[unit])
}

/// Input for an error message: in backticks, truncated, with invisible characters and invalid UTF-8 escaped.
pub fn quoted(input: impl AsRef<[u8]>) -> String {
    let input = input.as_ref();
    let shown = &input[..input.len().min(QUOTED_BYTES_MAX)];
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        text.push_str(&line(chunk.valid()));
        text.extend(chunk.invalid().iter().flat_map(|byte| ascii::escape_default(*byte)).map(char::from));
    }
    format!("`{text}`{}", if shown.len() < input.len() { "..." } else { "" })
}

/// Escapes invisible characters and line breaks, so that the text cannot control a terminal.
pub fn line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' | '\'' | '"' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}
