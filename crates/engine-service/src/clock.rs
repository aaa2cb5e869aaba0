//! Append times: the leader's wall clock, clamped so that they never go back and only move forward at a bounded rate.

use std::cmp::Ordering;

use lockgate_wire::{MonoTime, Now, WallMs};

/// How much faster than the monotonic clock append times may move.
const RATE: u64 = 2;
/// Ahead of that rate, so that small corrections of the clock pass at once.
const SLACK_MS: u64 = 1_000;

/// A steady clock deviates from the monotonic one by at most this fraction, 1/10.
const STEADY_PART: u64 = 10;
/// Only for rounding: a delay can end early by this much when the wall clock jumps forward.
const STEADY_SLACK_MS: u64 = 2;

/// Absolute times are converted to partition time with at most this error. Synchronized clocks differ by less.
const OFFSET_TOLERANCE_MS: u64 = 1_000;
/// Added to a logged lag, so that one that keeps growing does not take an entry in every round.
const LAG_MARGIN_MS: i64 = 50;

/// The append times of one partition under one leader.
#[derive(Debug)]
pub struct AppendClock {
    last: WallMs,
    /// The newest time in the log.
    logged: WallMs,
    /// The last wall-clock reading that was followed, and when. `None` until this process has followed one. It is
    /// frozen while catching up with a jump, or every stamp would get the slack again.
    followed: Option<(WallMs, MonoTime)>,
    /// For a steady clock: the last time that was not a correction, and when it was read.
    anchor: Option<(WallMs, MonoTime)>,
    /// For a steady clock: when it was last read, and how it compared to the wall clock.
    previous: (MonoTime, Ordering),
    /// The offset from the wall clock that this replica has proposed in its current term as leader.
    pub proposed_offset_ms: Option<i64>,
}

impl AppendClock {
    /// Continues after the newest append time in the log.
    pub fn after(last: WallMs) -> Self {
        Self {
            last,
            logged: last,
            followed: None,
            anchor: None,
            previous: (MonoTime::default(), Ordering::Equal),
            proposed_offset_ms: None,
        }
    }

    /// Follows the wall clock from now on, as it is now.
    pub fn follow(&mut self, now: Now) {
        self.followed.get_or_insert((now.wall.max(self.last), now.mono));
    }

    /// From now on the clock also measures delays, so it keeps close to the monotonic rate after a wall-clock jump.
    pub fn keep_steady(&mut self, now: Now) {
        if self.anchor.is_none() {
            self.anchor = Some((self.stamp(now), now.mono));
            self.previous.0 = now.mono;
        }
    }

    /// A new leader continues a correction that the last one had not finished. If it adopted the wall clock instead,
    /// every running delay would end early by the remaining difference.
    pub fn resume(&mut self, now: Now, logged_offset_ms: i64) {
        let continued = WallMs(now.wall.0.saturating_add(logged_offset_ms));
        // Then the last leader's wall clock was wrong, and this one is not the same.
        if later(continued, 2 * OFFSET_TOLERANCE_MS) < self.logged {
            return;
        }
        // A replica that is making the same correction already has the time.
        if logged_offset_ms < 0 && self.stamp(now).0.saturating_sub(now.wall.0) > logged_offset_ms / 2 {
            self.last = continued.clamp(self.logged, self.last);
            (self.anchor, self.previous) = (Some((self.last, now.mono)), (now.mono, self.last.cmp(&now.wall)));
        }
    }

    /// Issues no time before this one, unless the clock is already running.
    pub fn start_from(&mut self, time: WallMs) {
        if self.followed.is_none() {
            self.last = self.last.max(time);
        }
    }

    /// The append time for now.
    #[inline]
    pub fn stamp(&mut self, now: Now) -> WallMs {
        // A steady clock that agrees with the wall clock is read many times per millisecond.
        if let Some((wall, at)) = &mut self.anchor
            && (*wall, self.last, self.previous.1) == (now.wall, now.wall, Ordering::Equal)
            && now.mono.0.saturating_sub(at.0) < 1_000_000
        {
            (*at, self.previous.0) = (now.mono, now.mono);
            return self.last;
        }
        self.advance(now)
    }

    fn advance(&mut self, now: Now) -> WallMs {
        if let Some(anchor) = self.anchor {
            return self.steady_stamp(anchor, now);
        }
        let ceiling = match self.followed {
            None => WallMs(i64::MAX),
            Some((wall, at)) => later(wall, now.mono.ms_since(at).saturating_mul(RATE).saturating_add(SLACK_MS)),
        };
        self.last = self.last.max(now.wall.min(ceiling));
        self.followed = Some(match self.followed {
            Some(jumped_from) if now.wall > ceiling => jumped_from,
            // Other leaders' clocks are ahead, perhaps permanently. Unless the local clock is tracked meanwhile, it
            // could later jump by all the elapsed time.
            Some((wall, at)) if later(now.wall, SLACK_MS) < self.last => {
                (now.wall.max(later(wall, now.mono.ms_since(at))), now.mono)
            }
            _ => (self.last, now.mono),
        });
        self.last
    }

    fn steady_stamp(&mut self, mut anchor: (WallMs, MonoTime), now: Now) -> WallMs {
        let bounded = |(anchor, at): (WallMs, MonoTime)| {
            let elapsed = now.mono.ms_since(at);
            let slowest = elapsed - elapsed.div_ceil(STEADY_PART);
            let fastest = elapsed + elapsed / STEADY_PART + STEADY_SLACK_MS;
            now.wall.clamp(later(anchor, slowest), later(anchor, fastest))
        };
        // The bounds widen while a correction lasts. When it ends or reverses, the time must not leap across them.
        let mut time = bounded(anchor);
        if time.cmp(&now.wall) != self.previous.1 {
            anchor = (self.last, self.previous.0);
            time = bounded(anchor);
        }
        if time == now.wall || time < self.last {
            anchor = (self.last.max(time), now.mono);
        }
        self.last = self.last.max(time);
        (self.anchor, self.previous) = (Some(anchor), (now.mono, time.cmp(&now.wall)));
        self.last
    }

    /// The time for retention and producer expiry. It is the log's, so a jump of this node's clock expires nothing, but
    /// never later than the time that most nodes agree on: a clock that is years ahead would delete everything.
    pub fn for_ages(&mut self, now: Now, agreed: WallMs) -> WallMs {
        self.stamp(now).min(agreed)
    }

    /// The offset from the wall clock that has to be logged before the next record, if the last one no longer holds.
    ///
    /// The next leader resumes from it, so the log must not understate a lag. Overstating one only extends delays.
    pub fn offset_to_propose(&mut self, now: Now, logged_ms: i64) -> Option<i64> {
        let known = self.proposed_offset_ms.unwrap_or(logged_ms);
        let exact = self.stamp(now).0.saturating_sub(now.wall.0);
        let offset = if exact < 0 { exact.saturating_sub(LAG_MARGIN_MS) } else { for_conversion(exact) };
        let understates_lag = exact < known.min(0);
        (understates_lag || known.abs_diff(exact) > OFFSET_TOLERANCE_MS || (offset == 0 && known != 0))
            .then_some(offset)
    }

    /// About how far the partition time is ahead of the wall clock. Only a steady clock stays behind it for long.
    pub fn skew_ms(&self, now: Now) -> i64 {
        match self.anchor {
            Some(_) if self.previous.1 == Ordering::Less => {
                later(self.last, now.mono.ms_since(self.previous.0)).0.saturating_sub(now.wall.0)
            }
            _ => self.last.0.saturating_sub(now.wall.0).max(0),
        }
    }

    /// Records an applied append time. No earlier one is issued from now on.
    #[inline]
    pub fn applied(&mut self, time: WallMs) {
        (self.last, self.logged) = (self.last.max(time), self.logged.max(time));
    }
}

/// What converts a wall-clock time to partition time; 0 while the two agree.
pub(crate) fn offset_ms(partition: WallMs, wall: WallMs) -> i64 {
    for_conversion(partition.0.saturating_sub(wall.0))
}

/// A small offset is ignored, because its correction soon ends and an absolute time is then met exactly.
pub fn for_conversion(offset_ms: i64) -> i64 {
    if offset_ms.unsigned_abs() <= OFFSET_TOLERANCE_MS { 0 } else { offset_ms }
}

fn later(wall: WallMs, ms: u64) -> WallMs {
    WallMs(wall.0.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now(mono_ms: u64, wall: i64) -> Now {
        Now { mono: MonoTime(mono_ms * 1_000_000), wall: WallMs(wall) }
    }

    #[test]
    fn append_times_never_go_back() {
        let mut clock = AppendClock::after(WallMs(1_000));
        assert_eq!(clock.stamp(now(0, 900)), WallMs(1_000));
        assert_eq!(clock.stamp(now(10, 1_500)), WallMs(1_500));
        assert_eq!(clock.stamp(now(20, 0)), WallMs(1_500));
    }

    #[test]
    fn a_jump_of_the_wall_clock_is_followed_at_a_bounded_rate() {
        let mut clock = AppendClock::after(WallMs(0));
        assert_eq!(
            clock.stamp(now(0, 10_000)),
            WallMs(10_000),
            "the first stamp of a process takes the clock as it is"
        );
        assert_eq!(clock.stamp(now(100, 9_000_000)), WallMs(10_000 + 200 + 1_000));
        assert_eq!(
            clock.stamp(now(1_100, 10_900)),
            WallMs(11_200),
            "back from the jump: it waits until time has caught up"
        );
        assert_eq!(clock.stamp(now(2_000, 12_000)), WallMs(12_000));
    }

    #[test]
    fn who_follows_a_leader_whose_clock_is_ahead_takes_no_jump_for_the_time_since_it_began() {
        const DAY_MS: i64 = 24 * 3_600_000;
        let mut clock = AppendClock::after(WallMs(0));
        clock.follow(now(0, 0));
        for hour in 1..=24 {
            let wall = hour * 3_600_000;
            clock.applied(WallMs(wall + 50));
            assert_eq!(clock.stamp(now(wall as u64, wall)), WallMs(wall + 50));
        }
        assert_eq!(clock.stamp(now(DAY_MS as u64, 2 * DAY_MS)), WallMs(DAY_MS + 50 + 1_000));
    }

    #[test]
    fn a_clock_that_stays_behind_the_leaders_takes_no_jump_for_the_time_since_it_began_either() {
        const DAY_MS: i64 = 24 * 3_600_000;
        let mut clock = AppendClock::after(WallMs(0));
        clock.follow(now(0, 0));
        for hour in 1..=24 {
            let wall = hour * 3_600_000;
            clock.applied(WallMs(wall + 5_000));
            assert_eq!(clock.stamp(now(wall as u64, wall)), WallMs(wall + 5_000));
        }
        assert_eq!(clock.stamp(now(DAY_MS as u64, 2 * DAY_MS)), WallMs(DAY_MS + 5_000));
    }

    #[test]
    fn who_begins_with_a_clock_that_is_behind_the_log_stamps_as_soon_as_it_is_right() {
        let mut clock = AppendClock::after(WallMs(9_000_000));
        clock.follow(now(0, 0));
        assert_eq!(clock.stamp(now(100, 9_001_000)), WallMs(9_001_000));
    }

    #[test]
    fn a_leader_whose_clock_is_far_ahead_makes_nothing_old_on_other_nodes() {
        let mut clock = AppendClock::after(WallMs(0));
        clock.follow(now(0, 10_000));
        clock.applied(WallMs(9_000_000_000));
        assert_eq!(clock.for_ages(now(1_000, 11_000), WallMs(11_000)), WallMs(11_000));
        assert_eq!(clock.stamp(now(1_000, 11_000)), WallMs(9_000_000_000), "append times never go back");
    }

    #[test]
    fn a_steady_clock_stays_within_a_tenth_of_the_monotonic_rate_after_a_jump_either_way() {
        for (jump, expected) in [(-3_600_000, 90_000), (3_600_000, 110_002), (0, 100_000), (-5_000, 95_000)] {
            let mut clock = AppendClock::after(WallMs(0));
            clock.keep_steady(now(0, 10_000_000));
            let last = (1..=100_000).map(|ms| clock.stamp(now(ms, 10_000_000 + jump + ms as i64))).last();
            assert_eq!(last, Some(WallMs(10_000_000 + expected)), "after a jump of {jump} ms");
        }
    }

    #[test]
    fn a_steady_clock_does_not_leap_when_a_long_correction_reverses() {
        let mut clock = AppendClock::after(WallMs(0));
        clock.keep_steady(now(0, 10_000_000));
        assert_eq!(clock.stamp(now(100_000, 0)), WallMs(10_090_000));
        assert_eq!(clock.stamp(now(101_000, 20_000_000)), WallMs(10_091_102));
    }

    #[test]
    fn logs_a_growing_lag_in_steps_that_cover_it() {
        let mut clock = AppendClock::after(WallMs(0));
        clock.keep_steady(now(0, 0));
        let mut logged = 0;
        let mut entries = 0;
        // The wall clock runs at twice the monotonic rate, and then at the same rate until the lag is gone.
        for ms in 1..=12_000 {
            let now = now(ms, (ms + ms.min(1_000)) as i64);
            if let Some(offset) = clock.offset_to_propose(now, logged) {
                (logged, entries) = (offset, entries + 1);
            }
            assert!(now.wall.0 + logged <= clock.stamp(now).0, "{logged} ms logged after {ms} ms");
        }
        assert_eq!(logged, 0);
        assert!(entries <= 20, "{entries} entries");
    }

    #[test]
    fn many_stamps_follow_a_jump_no_faster_than_few() {
        let mut clock = AppendClock::after(WallMs(0));
        clock.stamp(now(0, 10_000));
        for ms in 0..1_000 {
            clock.stamp(now(ms, 9_000_000));
        }
        assert_eq!(clock.stamp(now(1_000, 9_000_000)), WallMs(10_000 + 2_000 + 1_000));
    }
}
