//! Rate limiting of the log lines that remote hosts can trigger.

use std::time::{Duration, Instant};

/// The minimum interval between log lines of one kind.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Permits one log line per [`LOG_EVERY`], and counts the suppressed ones.
#[derive(Default)]
pub(crate) struct LogThrottle {
    last: Option<Instant>,
    suppressed: u64,
}

impl LogThrottle {
    /// If a line may be logged now, returns the number suppressed since the last one.
    pub(crate) fn permit(&mut self) -> Option<u64> {
        if self.last.is_some_and(|last| last.elapsed() < LOG_EVERY) {
            self.suppressed += 1;
            return None;
        }
        self.last = Some(Instant::now());
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let mut limit = LogThrottle::default();
        assert_eq!(limit.permit(), Some(0));
        assert_eq!((limit.permit(), limit.permit()), (None, None));
        limit.last = Some(Instant::now() - LOG_EVERY);
        assert_eq!(limit.permit(), Some(2));
    }
}
