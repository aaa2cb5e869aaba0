//! Tells a reader's caller when a partition is lost, and when it has recovered.

use super::item::Taken;

/// The most losses and recoveries of one partition that wait to be taken. Further losses are not reported.
const MAX_QUEUED: u32 = 4;

/// What the caller knows about one partition's availability.
#[derive(Debug, Default)]
pub(super) struct Status {
    partition: u32,
    /// The caller was told of the loss and not yet of the recovery.
    is_lost: bool,
    /// The caller knows that a broker's limit is the reason.
    is_limit_reported: bool,
    /// The broker has failed to read the next records. It accepts a subscription before it reads, so only progress
    /// shows a recovery.
    is_unreadable: bool,
    /// The losses and recoveries that are not taken.
    queued: u32,
}

impl Status {
    pub(super) fn new(partition: u32) -> Self {
        Self { partition, ..Self::default() }
    }

    /// Reports a loss, once until the partition recovers.
    pub(super) fn lost(&mut self, reason: String, items: &mut Vec<Taken>) {
        if !self.is_lost && self.queued < MAX_QUEUED {
            self.is_lost = true;
            self.queued += 1;
            items.push(Taken::Lost { partition: self.partition, reason });
        }
    }

    /// Only the caller can lift a limit, so it is reported even after another reason.
    pub(super) fn limit_reached(&mut self, reason: String, items: &mut Vec<Taken>) {
        if !self.is_limit_reported && self.queued < MAX_QUEUED {
            (self.is_lost, self.is_limit_reported) = (false, true);
            self.lost(reason, items);
        }
    }

    /// The broker has records for the partition, but cannot read them.
    pub(super) fn read_failed(&mut self) {
        self.is_unreadable = true;
    }

    /// The broker has accepted the subscription.
    pub(super) fn subscribed(&mut self, items: &mut Vec<Taken>) {
        self.is_limit_reported = false;
        if !self.is_unreadable {
            self.recovered(items);
        }
    }

    /// Reports a recovery, if a loss was reported.
    pub(super) fn recovered(&mut self, items: &mut Vec<Taken>) {
        self.is_unreadable = false;
        if std::mem::take(&mut self.is_lost) {
            self.queued += 1;
            items.push(Taken::Recovered { partition: self.partition });
        }
    }

    /// The caller has taken a loss or a recovery.
    pub(super) fn taken(&mut self) {
        self.queued -= 1;
    }
}
