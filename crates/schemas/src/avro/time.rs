//! Avro's dates, times and timestamps as ISO 8601 text.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time, date};

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);
const SECONDS_PER_DAY: i64 = 24 * 60 * 60;

#[derive(Clone, Copy)]
pub(super) enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Unit {
    fn times(self, count: i64) -> SignedDuration {
        match self {
            Self::Millis => SignedDuration::from_millis(count),
            Self::Micros => SignedDuration::from_micros(count),
            Self::Nanos => SignedDuration::from_nanos(count),
        }
    }
}

/// A logical type that counts from midnight or from the Unix epoch.
#[derive(Clone, Copy)]
pub(super) enum Temporal {
    Date,
    Time(Unit),
    Timestamp(Unit),
    LocalTimestamp(Unit),
}

impl Temporal {
    /// `None` if the count is outside the day, or outside the years -9999 to 9999.
    pub(super) fn text(self, count: i64) -> Option<String> {
        let after_epoch = |duration: SignedDuration| EPOCH.checked_add(duration).ok();
        Some(match self {
            Self::Date => {
                after_epoch(SignedDuration::from_secs(count.checked_mul(SECONDS_PER_DAY)?))?.date().to_string()
            }
            Self::Time(unit) => Time::midnight().checked_add(unit.times(count)).ok()?.to_string(),
            Self::Timestamp(unit) => format!("{}Z", after_epoch(unit.times(count))?),
            Self::LocalTimestamp(unit) => after_epoch(unit.times(count))?.to_string(),
        })
    }
}
