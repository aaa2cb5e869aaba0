//! Under a lasting fault, an AMQP client of the public addresses keeps getting confirms and deliveries.

use super::Verdict;
use crate::time::{SECOND, Time};

/// The invariant's name.
pub const NAME: &str = "amqp_clients_progress";

/// The load balancer needs 11 s to notice an isolated gateway. The client may have just connected to that one, and it
/// takes 5 s to give up a connection. The rest is for the first round trip on the next.
const BOUND: Time = 25 * SECOND;

/// Checks the client's last progress, under a fault that started at `since`.
pub fn check(progressed_at: Time, since: Time, now: Time) -> Verdict {
    let stalled = now - progressed_at.max(since);
    if stalled > BOUND {
        return Err(format!("the AMQP client has had no confirm or no delivery for {} s", stalled / SECOND));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_a_stall_from_the_start_of_the_fault() {
        assert_eq!(check(0, SECOND, SECOND + BOUND), Ok(()));
        assert_eq!(check(BOUND, 0, 2 * BOUND), Ok(()));
        assert!(check(0, SECOND, 2 * SECOND + BOUND).is_err());
    }
}
