//! Busy-polling. A shard that has just done work polls briefly before sleeping, because waking a thread takes about 20
//! µs and closely following input would wait for that.

use std::io;
use std::time::{Duration, Instant};

/// The maximum duration. It equals the cost of a wake-up, so polling never costs more than it can save.
const MAX_DURATION: Duration = Duration::from_micros(20);

/// Called before each sleep. If the last round had work, calls `poll` until it finds more or the time is up. Returns
/// whether the shard polled.
pub(super) fn busy_poll(has_worked: bool, mut poll: impl FnMut() -> io::Result<bool>) -> io::Result<bool> {
    if has_worked {
        let begin = Instant::now();
        while !poll()? && begin.elapsed() < MAX_DURATION {
            std::hint::spin_loop();
        }
    }
    Ok(has_worked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_shard_polls_until_it_finds_work_or_times_out() {
        let mut polls = 0;
        let mut poll = || {
            polls += 1;
            Ok(true)
        };
        assert!(!busy_poll(false, &mut poll).unwrap());
        assert!(busy_poll(true, &mut poll).unwrap());
        assert_eq!(polls, 1, "no poll while idle, and none after work is found");
        assert!(busy_poll(true, || Ok(false)).unwrap(), "polling is bounded");
    }
}
