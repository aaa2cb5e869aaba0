//! The times to live that AMQP policies have given to a queue's messages.
//!
//! As in RabbitMQ, a message keeps the one under which it was published. The leader logs the offset at which the policy
//! has changed. The catalog supplies the value before the first change, so a queue whose policy never changes logs nothing.

use std::borrow::Cow;
use std::ops::Range;

use lockgate_catalog::amqp::{TtlHistory, longer_ttl};
use lockgate_catalog::view::TopicView;
use prost::Message;

/// Beyond it, the two oldest periods share the longer of their times to live.
const MAX_PERIODS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Period {
    /// The offset after its last message.
    #[prost(uint64, tag = "1")]
    end: u64,
    #[prost(uint64, optional, tag = "2")]
    ttl_ms: Option<u64>,
}

/// See the module. This is also its stored form.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct PolicyTtls {
    /// In log order.
    #[prost(message, repeated, tag = "1")]
    earlier: Vec<Period>,
    /// For the messages after those.
    #[prost(uint64, optional, tag = "2")]
    latest_ms: Option<u64>,
    /// How many changes the catalog had counted when it had that value.
    #[prost(uint64, tag = "3")]
    changes: u64,
}

/// What a view has that the periods lack.
#[derive(Clone, Copy)]
pub(super) struct TtlUpdate {
    current_ms: Option<u64>,
    /// The longest value that may have applied since the periods' latest one began.
    longest_ms: Option<u64>,
    changes: u64,
    /// All of its changes are later than any restored message. A backup can have one that its log lacked.
    pub(super) follows_backup: bool,
}

impl PolicyTtls {
    /// `None`: the current policy applies to all messages.
    pub(super) fn of<'a>(topic: &TopicView, logged: Option<&'a Self>) -> Option<Cow<'a, Self>> {
        let history = topic.amqp.as_ref()?.ttl_history;
        logged.map(Cow::Borrowed).or_else(|| Some(Cow::Owned(Self { latest_ms: history?.first_ms, ..Self::default() })))
    }

    /// `None`: the periods include the view's last change.
    pub(super) fn update_from(&self, topic: &TopicView) -> Option<TtlUpdate> {
        self.update(topic.policy_ttl_ms(), topic.amqp.as_ref().and_then(|queue| queue.ttl_history))
    }

    fn update(&self, current_ms: Option<u64>, history: Option<TtlHistory>) -> Option<TtlUpdate> {
        let changes = history.map_or(0, |history| history.changes);
        let missed_ms = history.map_or(Some(0), |history| history.longest_missed_ms(self.changes));
        ((current_ms, changes) != (self.latest_ms, self.changes)).then(|| TtlUpdate {
            current_ms,
            longest_ms: longer_ttl(longer_ttl(self.latest_ms, missed_ms), current_ms),
            changes,
            follows_backup: history.is_none_or(|history| history.changes_in_backup <= self.changes),
        })
    }

    /// A message's time to live. Until an update is logged, the message may be on either side of its changes.
    pub(super) fn at(&self, offset: u64, update: Option<TtlUpdate>) -> Option<u64> {
        let period = self.earlier.get(self.earlier.partition_point(|period| period.end <= offset));
        period.map_or_else(|| update.map_or(self.latest_ms, |update| update.longest_ms), |period| period.ttl_ms)
    }

    /// The result of changes that happened somewhere among the `uncertain` messages. Those get the longest value.
    pub(super) fn changed_within(&self, update: TtlUpdate, log_start: u64, uncertain: Range<u64>) -> Self {
        let in_doubt = self.changed(update.longest_ms, log_start..uncertain.start);
        Self { changes: update.changes, ..in_doubt.changed(update.current_ms, log_start..uncertain.end) }
    }

    /// The result of a change, in a log that has these offsets.
    fn changed(&self, ttl_ms: Option<u64>, log: Range<u64>) -> Self {
        let mut earlier = self.earlier.clone();
        if earlier.last().is_none_or(|last| last.end < log.end) {
            earlier.push(Period { end: log.end, ttl_ms: self.latest_ms });
        }
        earlier.retain(|period| period.end > log.start);
        if earlier.len() > MAX_PERIODS {
            let oldest = earlier.remove(0);
            earlier[0].ttl_ms = longer_ttl(oldest.ttl_ms, earlier[0].ttl_ms);
        }
        Self { earlier, latest_ms: ttl_ms, changes: self.changes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UPDATE: TtlUpdate = TtlUpdate { current_ms: Some(1), longest_ms: Some(9), changes: 2, follows_backup: true };

    #[test]
    fn a_change_that_is_not_logged_yet_shortens_no_life() {
        let ttls = PolicyTtls::default().changed(Some(5), 0..10);
        assert_eq!([9, 10].map(|offset| ttls.at(offset, None)), [None, Some(5)]);
        assert_eq!([9, 10].map(|offset| ttls.at(offset, Some(UPDATE))), [None, Some(9)]);
    }

    #[test]
    fn a_change_at_an_uncertain_offset_shortens_no_life() {
        let before = PolicyTtls::default().changed(Some(5), 0..10);
        let ttls = before.changed_within(UPDATE, 0, 20..30);
        let found = [9, 10, 19, 20, 29, 30].map(|offset| ttls.at(offset, None));
        assert_eq!(found, [None, Some(5), Some(5), Some(9), Some(9), Some(1)]);
        let certain = PolicyTtls { changes: 2, ..before.changed(Some(1), 0..20) };
        assert_eq!(before.changed_within(UPDATE, 0, 20..20), certain);
    }

    #[test]
    fn a_restored_message_may_follow_a_change_that_only_the_catalog_of_its_backup_had() {
        let mut history = TtlHistory::default();
        (history.changes, history.changes_in_backup) = (2, 1);
        let follows_backup = |changes| {
            let logged = PolicyTtls { latest_ms: Some(1), changes, ..PolicyTtls::default() };
            logged.update(Some(9), Some(history)).unwrap().follows_backup
        };
        assert_eq!([0, 1].map(follows_backup), [false, true]);
    }

    #[test]
    fn merging_periods_shortens_no_life() {
        let ttl_ms = |offset: u64| Some(offset % 7).filter(|ms| *ms > 0);
        let ttls = (1..1_000).fold(PolicyTtls::default(), |ttls, end| ttls.changed(ttl_ms(end), 0..end));
        assert_eq!(ttls.earlier.len(), MAX_PERIODS);
        for offset in 0..1_000 {
            let found = ttls.at(offset, None);
            assert_eq!(if offset < 800 { longer_ttl(found, ttl_ms(offset)) } else { ttl_ms(offset) }, found);
        }
        assert_eq!(ttls.changed(None, 999..1_000).earlier.len(), 1);
    }
}
