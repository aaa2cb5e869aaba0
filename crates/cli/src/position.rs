//! A position in a topic as users write it: `earliest`, `latest`, `offset:N`, `time:T`, `last:N`, `cursor:NAME`.

use std::str::FromStr;

use lockgate_client::{Start, Topic};
use lockgate_wire::Offset;

use crate::failure::Failure;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Position {
    Earliest,
    Latest,
    Offset(u64),
    /// Milliseconds since 1970.
    Time(i64),
    Last(u64),
    Cursor(String),
}

impl Position {
    pub(crate) fn start(&self) -> Start {
        match self {
            Self::Earliest => Start::Earliest,
            Self::Latest => Start::Latest,
            Self::Offset(offset) => Start::Offset(Offset(*offset)),
            Self::Time(ms) => Start::Time(*ms),
            Self::Last(records) => Start::Last(*records),
            Self::Cursor(name) => Start::Cursor(name.clone()),
        }
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |digits: &str| {
            digits.parse::<u64>().map_err(|_| format!("`{digits}` in `{text}` is not a non-negative integer"))
        };
        match text.split_once(':') {
            None if text == "earliest" => Ok(Self::Earliest),
            None if text == "latest" => Ok(Self::Latest),
            Some(("offset", offset)) => Ok(Self::Offset(number(offset)?)),
            Some(("last", records)) => Ok(Self::Last(number(records)?)),
            Some(("time", time)) => time_ms(time).map(Self::Time),
            Some(("cursor", name)) if !name.is_empty() => Ok(Self::Cursor(name.to_owned())),
            _ => Err("it must be earliest, latest, offset:N, time:T, last:N or cursor:NAME".into()),
        }
    }
}

/// Refuses an offset for a topic of several partitions, where none is named.
pub(crate) fn means_one_partition(topic: &Topic) -> Result<(), Failure> {
    let Topic { name, partitions, .. } = topic;
    if *partitions == 1 {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "an offset applies to one partition, but {name} has {partitions}; select one with --partition"
    )))
}

/// Milliseconds since 1970, or a date with or without a time of day, in UTC: `2026-11-29`, `2026-11-29T18:30:00Z`.
fn time_ms(text: &str) -> Result<i64, String> {
    let wrong = || {
        format!(
            "`{text}` is not a time: use Unix time in milliseconds, a UTC time such as 2026-11-29T18:30:00Z, or a date"
        )
    };
    if let Ok(ms) = text.parse::<i64>() {
        return if ms >= 0 { Ok(ms) } else { Err(wrong()) };
    }
    let (date, time) = match text.split_once('T') {
        Some((date, time)) => (date, time.strip_suffix('Z').ok_or_else(wrong)?),
        None => (text, "00:00:00"),
    };
    let [year, month, day] = numbers(date, '-').ok_or_else(wrong)?;
    let [hour, minute, second] = numbers(time, ':').ok_or_else(wrong)?;
    let month_days = if month == 2 && is_leap(year) { 29 } else { *MONTH_DAYS.get(month as usize).unwrap_or(&0) };
    let in_bounds = (1970..=9999).contains(&year) && (1..=month_days).contains(&day) && hour < 24 && minute < 60;
    if !in_bounds || second >= 60 {
        return Err(wrong());
    }
    let year_days: u64 = (1970..year).map(|year| 365 + u64::from(is_leap(year))).sum();
    let leap_day = u64::from(month > 2 && is_leap(year));
    let days = year_days + MONTH_DAYS[..month as usize].iter().sum::<u64>() + leap_day + day - 1;
    let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
    i64::try_from(seconds * 1000).map_err(|_| wrong())
}

/// A time to the second, as [`time_ms`] takes it.
pub(crate) fn time_text(ms: i64) -> String {
    let seconds = u64::try_from(ms).unwrap_or_default() / 1000;
    // Counted from a 1 March, so that a leap day is the last of its year: `civil_from_days` of Howard Hinnant's date algorithms.
    let days = seconds / 86_400 + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (year, month) = if month < 10 { (year, month + 3) } else { (year + 1, month - 9) };
    let (year, hour, minute, second) = (400 * era + year, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

/// Days of each month of a common year, by the month's number.
const MONTH_DAYS: [u64; 13] = [0, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

fn is_leap(year: u64) -> bool {
    year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
}

/// Exactly three numbers of digits alone.
fn numbers(text: &str, separator: char) -> Option<[u64; 3]> {
    let number = |part: &str| part.bytes().all(|b| b.is_ascii_digit()).then(|| part.parse().ok())?;
    let numbers: Vec<u64> = text.split(separator).map(number).collect::<Option<_>>()?;
    numbers.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_position_is_read() {
        let cases = [
            ("earliest", Position::Earliest),
            ("latest", Position::Latest),
            ("offset:17", Position::Offset(17)),
            ("last:0", Position::Last(0)),
            ("cursor:billing", Position::Cursor("billing".into())),
            ("time:0", Position::Time(0)),
            ("time:1700000000123", Position::Time(1_700_000_000_123)),
            ("time:1970-01-01", Position::Time(0)),
            ("time:2000-02-29T00:00:00Z", Position::Time(951_782_400_000)),
            ("time:2024-03-01", Position::Time(1_709_251_200_000)),
            ("time:2026-11-29T18:45:49Z", Position::Time(1_795_977_949_000)),
        ];
        for (text, position) in cases {
            assert_eq!(text.parse(), Ok(position), "{text}");
        }
    }

    #[test]
    fn a_time_is_written_as_it_is_read() {
        for text in ["1970-01-01T00:00:00Z", "2000-02-29T23:59:59Z", "2023-12-31T00:00:01Z", "2100-03-01T18:30:00Z"] {
            assert_eq!(time_text(time_ms(text).unwrap()), text);
        }
    }

    #[test]
    fn what_is_no_position_is_refused_with_what_is_one() {
        for text in ["", "first", "offset:-1", "offset:", "last:x", "cursor:", "earliest:1"] {
            assert!(text.parse::<Position>().is_err(), "{text}");
        }
        for text in ["yesterday", "-5", "2026-13-01", "2026-02-29", "2026-11-29T24:00:00Z", "2026-11-29T1:1", "1-1-1"] {
            let error = format!("time:{text}").parse::<Position>().unwrap_err();
            assert!(error.contains("Unix time in milliseconds"), "{error}");
        }
    }
}
