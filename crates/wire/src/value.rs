//! Parsers for the values of flags, configuration files, runtime settings and topic settings.

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Parses a non-negative integer. Underscores may group its digits.
pub fn count(text: &str) -> Option<u64> {
    text.trim().replace('_', "").parse().ok()
}

/// Parses a size into bytes: `65536`, `64KiB`, `1Gi`, `1.5 GB`.
///
/// Units with an `i` are powers of 1024 and the others powers of 1000, in either case.
pub fn size(text: &str) -> Option<u64> {
    let (number, unit, "") = term(text.trim()) else { return None };
    scaled(number, size_factor(unit)?)
}

/// Whether a size has a unit that is a power of 1000, such as `MB`.
pub fn is_decimal_size(text: &str) -> bool {
    size_factor(term(text.trim()).1).is_some_and(|factor| factor.is_multiple_of(1_000))
}

/// Parses a duration with units into milliseconds: `250ms`, `1h30m`, `1.5h`, `1w`, `7 days`.
///
/// A bare number is not a duration, because its unit depends on the setting. Units must be in descending order.
pub fn duration_ms(text: &str) -> Option<u64> {
    let (mut rest, mut total, mut previous) = (text.trim(), 0_u64, u64::MAX);
    loop {
        let (number, unit, after) = term(rest);
        let factor = duration_factor(unit).filter(|factor| *factor < previous)?;
        total = total.checked_add(scaled(number, factor)?)?;
        if after.is_empty() {
            return Some(total);
        }
        (rest, previous) = (after, factor);
    }
}

/// Parses `on`, `true`, `yes` or `1` and their opposites, in either case.
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Finds `text` among `words`, in either case. Any [`boolean`] matches `on` or `off`, and `warning` matches `warn`.
pub fn choice(text: &str, words: &[&'static str]) -> Option<&'static str> {
    let find = |text: &str| words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
    let text = text.trim();
    find(text).or_else(|| match boolean(text) {
        Some(true) => find("on"),
        Some(false) => find("off"),
        None => find("warn").filter(|_| text.eq_ignore_ascii_case("warning")),
    })
}

/// Whether `text` means "no limit": `none`, `unlimited` or `-1`.
pub fn is_unlimited(text: &str) -> bool {
    choice(text, &["none", "unlimited", "-1"]).is_some()
}

/// Splits off the leading number and its unit, and returns them with the remainder.
fn term(text: &str) -> (&str, &str, &str) {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, '.' | '_' | '+'));
    let number = &text[..text.len() - rest.len()];
    let rest = rest.trim_start();
    let after = rest.trim_start_matches(|c: char| c.is_ascii_alphabetic());
    (number, &rest[..rest.len() - after.len()], after.trim_start())
}

/// Multiplies a decimal number by `factor`. The product must be an integer.
fn scaled(number: &str, factor: u64) -> Option<u64> {
    let Some((whole, fraction)) = number.split_once('.') else { return count(number)?.checked_mul(factor) };
    // Without a unit, `1.000` may be a thousand with a digit separator.
    if factor == 1 || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let product = u128::from(count(fraction)?) * u128::from(factor);
    let part = u64::try_from(product / divisor).ok().filter(|_| product.is_multiple_of(divisor))?;
    count(whole)?.checked_mul(factor)?.checked_add(part)
}

fn size_factor(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    let (base, prefix): (u64, _) = match unit.strip_suffix('b').unwrap_or(&unit).as_bytes() {
        [] => return Some(1),
        [prefix] => (1_000, *prefix),
        [prefix, b'i'] => (1_024, *prefix),
        _ => return None,
    };
    b"kmgtp".iter().zip(1..).find(|(known, _)| **known == prefix).map(|(_, exponent)| base.pow(exponent))
}

fn duration_factor(unit: &str) -> Option<u64> {
    // Other tools use `M` for months.
    if unit == "M" {
        return None;
    }
    match unit.to_ascii_lowercase().as_str() {
        "ms" => Some(1),
        "s" | "sec" | "second" | "seconds" => Some(SECOND),
        "m" | "min" | "minute" | "minutes" => Some(MINUTE),
        "h" | "hour" | "hours" => Some(HOUR),
        "d" | "day" | "days" => Some(DAY),
        "w" | "week" | "weeks" => Some(7 * DAY),
        _ => None,
    }
}
