//! No message is delivered before the delay of its publish or of a confirmed retry has passed.
//!
//! A broker that starts with a wrong wall clock cannot tell how long it was down. So under a later leader, a delay may
//! fall short by the difference between two wall clocks.
//!
//! An absolute time counts by the leader's wall clock on arrival, regardless of earlier clock readings.

use std::collections::BTreeMap;

use super::{Invariant, Verdict};
use crate::history::{Action, Event, Facts, Lease, MessageNo, Observation, WorkEvent};
use crate::time::{MS, Time, WALL_START_MS, at_least};

/// Brokers count in whole milliseconds.
const ROUNDING: Time = 5 * MS;
/// Brokers convert an absolute time with at most this error.
const CONVERSION: Time = 1_000 * MS;

#[derive(Default)]
pub(super) struct DelaysAreLowerBounds {
    delays: BTreeMap<MessageNo, Vec<Delay>>,
    deliveries: BTreeMap<MessageNo, Vec<(Lease, Time)>>,
    /// The largest error of any wall clock so far.
    clock_error: Time,
    /// How far a wall clock is ahead now, at most.
    ahead: Time,
}

#[derive(Debug)]
struct Delay {
    /// The retried lease; `None` for the publish.
    after: Option<Lease>,
    term: Option<u64>,
    until: Time,
    /// For an absolute time: how far a wall clock was ahead while the publish was in flight.
    ahead: Option<Time>,
}

impl DelaysAreLowerBounds {
    fn check(&self, message: MessageNo) -> Verdict {
        for delay in self.delays.get(&message).into_iter().flatten() {
            let is_early = |(lease, at): &&(Lease, Time)| {
                let slack = if delay.term == Some(lease.term()) { 0 } else { self.clock_error.saturating_mul(2) };
                let slack = slack.saturating_add(delay.ahead.map_or(0, |ahead| ahead.saturating_add(CONVERSION)));
                (at + ROUNDING).saturating_add(slack) < delay.until
                    && delay.after.is_none_or(|after| after.group == lease.group && after.tag < lease.tag)
            };
            if let Some((lease, at)) = self.deliveries.get(&message).into_iter().flatten().find(is_early) {
                return Err(format!("{lease:?} came {} ms too early for {delay:?}", (delay.until - at) / MS));
            }
        }
        Ok(())
    }
}

impl Invariant for DelaysAreLowerBounds {
    fn name(&self) -> &'static str {
        "delays_are_lower_bounds"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::ClockAdopted { wall_ms } => {
                let error_ms = wall_ms.abs_diff(WALL_START_MS + (event.at / MS) as i64);
                self.clock_error = self.clock_error.max(error_ms.saturating_mul(MS));
                Ok(())
            }
            Observation::ClocksAhead { ms } => {
                self.ahead = u64::try_from(ms).unwrap_or(0).saturating_mul(MS);
                let in_flight = self.delays.values_mut().flatten().filter(|delay| delay.term.is_none());
                in_flight.filter_map(|delay| delay.ahead.as_mut()).for_each(|ahead| *ahead = self.ahead.max(*ahead));
                Ok(())
            }
            Observation::Work(WorkEvent::Sent { message, job }) if job.delay > 0 => {
                let (until, ahead) = (event.at + at_least(job.delay), job.is_absolute.then_some(self.ahead));
                self.delays.insert(message, vec![Delay { after: None, term: None, until, ahead }]);
                Ok(())
            }
            Observation::Work(WorkEvent::Acknowledged { message, term, .. }) => {
                let delays = self.delays.get_mut(&message).into_iter().flatten();
                delays.filter(|delay| delay.after.is_none()).for_each(|delay| delay.term = Some(term));
                self.check(message)
            }
            Observation::Work(WorkEvent::Responded {
                lease,
                action: Action::Retry(Some(delay)),
                sent_at,
                applied: true,
            }) => {
                let delay = Delay {
                    after: Some(lease),
                    term: Some(lease.term()),
                    until: sent_at + at_least(delay),
                    ahead: None,
                };
                self.delays.entry(lease.message).or_default().push(delay);
                self.check(lease.message)
            }
            Observation::Work(WorkEvent::Delivered { lease, .. }) => {
                self.deliveries.entry(lease.message).or_default().push((lease, event.at));
                self.check(lease.message)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::plain;
    use super::super::testing_groups::*;
    use super::DelaysAreLowerBounds as This;
    use crate::history::{Action, Job, Observation};
    use crate::time::SECOND;

    #[test]
    fn a_publish_delay_binds_every_leader_unless_a_clock_was_wrong() {
        let delayed = || sent(1, Job { delay: SECOND, ..Job::default() });
        good::<This>([delayed(), delivered(1_000, lease(1, 2, 0))]);
        bad::<This>([delayed(), delivered(500, lease(1, 2, 0))]);
        let jump = || plain(Observation::ClockAdopted { wall_ms: 0 });
        good::<This>([delayed(), acknowledged(1), jump(), delivered(500, lease(1, 2, 0))]);
        bad::<This>([delayed(), jump(), delivered(500, lease(1, 1, 0)), acknowledged(1)]);
    }

    #[test]
    fn an_absolute_time_is_early_only_by_a_clock_that_is_ahead_on_its_arrival() {
        let delayed = || sent(1, Job { delay: 4 * SECOND, is_absolute: true, ..Job::default() });
        let ahead = |ms| plain(Observation::ClocksAhead { ms });
        good::<This>([delayed(), ahead(9_000), acknowledged(1), delivered(500, lease(1, 1, 0))]);
        bad::<This>([ahead(9_000), ahead(0), delayed(), acknowledged(1), delivered(500, lease(1, 1, 0))]);
    }

    #[test]
    fn a_confirmed_retry_delay_binds_later_deliveries() {
        let retried = |applied| responded(100, lease(1, 1, 5), Action::Retry(Some(SECOND)), applied);
        bad::<This>([retried(true), delivered(600, lease(1, 1, 6))]);
        good::<This>([retried(true), delivered(1_100, lease(1, 1, 6))]);
        good::<This>([retried(true), delivered(600, lease(1, 1, 4))]);
        good::<This>([retried(false), delivered(600, lease(1, 1, 6))]);
    }
}
