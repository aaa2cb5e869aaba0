//! Bounds a worker's prefetch over all partitions, so that it does not hoard slow jobs.
//!
//! Leaders deliver independently, so each may fill a whole *window*. That suits an application that keeps up. Once a
//! message has waited while the worker has more than its prefetch, the surplus is returned and the window shrinks. It
//! grows again when the application runs out of messages.

use std::collections::VecDeque;

use lockgate_wire::MonoTime;

use super::partition::Partition;

/// How long a surplus may wait for the application.
const SURPLUS_MS: u64 = 50;
/// How long the application waits for the partition whose turn it is, once another one has delivered.
const TURN_MS: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The prefetch per partition. `None`: the configured one, which was never changed.
    pub(super) window: Option<u32>,
    /// When to look for a surplus.
    pub(super) check_at: Option<MonoTime>,
    /// Whether the application has taken a message since the window changed.
    pub(super) has_taken: bool,
    /// Partitions that got all their messages back. Without turns, the nearest leader would always win.
    owed: VecDeque<u32>,
    /// Messages are taken only from this partition, until the deadline.
    pub(super) turn: Option<(u32, Option<MonoTime>)>,
}

impl Throttle {
    /// A partition has a message for the application.
    pub(super) fn note_available(&mut self, now: MonoTime) {
        self.check_at.get_or_insert(now.plus_ms(SURPLUS_MS));
        // Measured from the request, a turn would always end unused on a slow link.
        if let Some((_, until)) = &mut self.turn {
            until.get_or_insert(now.plus_ms(TURN_MS));
        }
    }

    /// Drops an overdue surplus from the buffers. Returns whether subscriptions have to change.
    pub(super) fn check(&mut self, now: MonoTime, prefetch: u32, partitions: &mut [Partition]) -> bool {
        let sum = |count: fn(&Partition) -> usize| partitions.iter().map(count).sum::<usize>();
        let mut space = (prefetch as usize).saturating_sub(sum(|one| one.leases.held()));
        let oldest =
            partitions.iter().filter(|one| one.has_available()).filter_map(|one| one.leases.buffered_since()).min();
        self.check_at =
            oldest.filter(|_| sum(|one| one.leases.buffered()) > space).map(|since| since.plus_ms(SURPLUS_MS));
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        let share = prefetch / partitions.len() as u32;
        (self.window, self.has_taken) = (Some(if self.window.unwrap_or(prefetch) > share { share } else { 0 }), false);
        let mut buffering: Vec<_> = partitions.iter_mut().filter(|one| one.has_available()).collect();
        buffering.sort_by_key(|one| one.leases.buffered());
        for (left, partition) in (1..=buffering.len()).rev().zip(buffering) {
            let kept = partition.leases.buffered().min(space / left);
            space -= kept;
            partition.shed(kept);
            if kept == 0 && !self.owed.contains(&partition.number) {
                self.owed.push_back(partition.number);
            }
        }
        true
    }

    /// The application has found no message. Returns whether the window has grown.
    pub(super) fn starved(&mut self, prefetch: u32, partitions: u32) -> bool {
        let window = match self.window {
            Some(0) => {
                self.turn = self.owed.pop_front().map(|partition| (partition, None));
                (prefetch / partitions).max(1)
            }
            Some(window) if window < prefetch => (2 * window).min(prefetch),
            _ => return false,
        };
        (self.window, self.has_taken) = (Some(window), false);
        true
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.check_at.into_iter().chain(self.turn.and_then(|(_, until)| until)).min()
    }
}
