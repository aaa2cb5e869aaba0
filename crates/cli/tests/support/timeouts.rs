//! Scales the tests' timeouts for slow machines. The tests of the client and the server include this file too.

use std::time::Duration;

const FACTOR: &str = "LOCKGATE_TEST_TIMEOUT_FACTOR";

/// The upper bound of a wait: `seconds` multiplied by `LOCKGATE_TEST_TIMEOUT_FACTOR`.
pub(crate) fn bound(seconds: u64) -> Duration {
    let text = std::env::var(FACTOR).unwrap_or_default();
    let factor: f64 = if text.is_empty() { 1.0 } else { text.parse().unwrap_or_default() };
    assert!(factor.is_finite() && factor > 0.0, "{FACTOR} is {text:?}; it must be a positive number, such as 2.5");
    Duration::from_secs(seconds).mul_f64(factor)
}
