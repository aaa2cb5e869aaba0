//! Schedules syncs of the buffered journal: within the interval, every write is either synced or covered by a started
//! sync.

use lockgate_storage::journal::Sequence;
use lockgate_wire::MonoTime;

/// The sync schedule of a shard's buffered journal; at most one sync is in flight.
#[derive(Default, Debug)]
pub(super) struct BufferedSync {
    /// The deadline of the oldest write that no sync covers yet.
    due: Option<MonoTime>,
    /// The in-flight sync: its start time and the sequence that it must cover.
    in_flight: Option<(MonoTime, Sequence)>,
}

impl BufferedSync {
    /// Records a write that must be synced by `due`. If a sync is in flight, its completion schedules the next one.
    pub(super) fn written(&mut self, due: MonoTime) {
        if self.in_flight.is_none() {
            self.due = self.due.or(Some(due));
        }
    }

    /// Shortens the deadline for a topic with a shorter interval.
    pub(super) fn not_after(&mut self, due: MonoTime) {
        self.due = self.due.map(|at| at.min(due));
    }

    pub(super) fn is_due(&self, now: MonoTime) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.due
    }

    /// Starts a sync of everything up to `written`. Returns false if a sync is already in flight.
    pub(super) fn begin(&mut self, now: MonoTime, written: Sequence) -> bool {
        if self.in_flight.is_some() {
            return false;
        }
        self.due = None;
        self.in_flight = Some((now, written));
        true
    }

    /// Whether the in-flight sync has reached its target, given that everything up to `synced` is durable.
    pub(super) fn covers(&self, synced: Sequence) -> bool {
        self.in_flight.is_none_or(|(_, written)| synced >= written)
    }

    /// When the in-flight sync started.
    pub(super) fn began(&self) -> Option<MonoTime> {
        self.in_flight.map(|(began, _)| began)
    }

    /// Completes the sync. Pass an interval if there were writes during it; they may be as old as its start.
    pub(super) fn ended(&mut self, interval_ms: Option<u64>) {
        if let Some((began, _)) = self.in_flight.take() {
            self.due = interval_ms.map(|ms| began.plus_ms(ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> MonoTime {
        MonoTime(ms * 1_000_000)
    }

    #[test]
    fn a_sync_goes_on_until_it_covers_what_was_written_when_it_began() {
        let mut sync = BufferedSync::default();
        sync.written(ms(100));
        sync.written(ms(150));
        assert!(!sync.is_due(ms(99)) && sync.is_due(ms(100)));
        assert!(sync.begin(ms(100), Sequence(9)));
        assert!(!sync.begin(ms(101), Sequence(12)), "one at a time");
        assert!(!sync.covers(Sequence(5)), "a file of several is synced");
        assert!(sync.covers(Sequence(9)));
    }

    #[test]
    fn what_is_written_during_a_sync_waits_no_longer_than_the_interval_from_its_beginning() {
        let mut sync = BufferedSync::default();
        sync.written(ms(100));
        sync.begin(ms(100), Sequence(9));
        sync.written(ms(250));
        assert_eq!(sync.deadline(), None);
        sync.ended(Some(100));
        assert_eq!(sync.deadline(), Some(ms(200)));
        sync.begin(ms(200), Sequence(10));
        sync.ended(None);
        assert_eq!(sync.deadline(), None);
    }
}
