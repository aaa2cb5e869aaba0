//! The times to live that AMQP policies have given to a queue's messages.
//!
//! As in RabbitMQ, a message keeps the one under which it was published. The leader logs the offset at which the policy
//! has changed. The catalog supplies the value before the first change, so a queue whose policy never changes logs nothing.

use std::borrow::Cow;
use std::ops::Range;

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
    pub(super) latest_ms: Option<u64>,
}

impl PolicyTtls {
    /// `None`: the current policy applies to all messages.
    pub(super) fn of<'a>(topic: &TopicView, logged: Option<&'a Self>) -> Option<Cow<'a, Self>> {
        let first = topic.amqp.as_ref()?.first_ttl;
        logged.map(Cow::Borrowed).or_else(|| Some(Cow::Owned(Self { earlier: Vec::new(), latest_ms: first?.ms })))
    }

    /// A message's time to live. Until a change to `current_ms` is logged, it may be on either side of that change.
    pub(super) fn at(&self, offset: u64, current_ms: Option<u64>) -> Option<u64> {
        let period = self.earlier.get(self.earlier.partition_point(|period| period.end <= offset));
        period.map_or_else(|| longer(self.latest_ms, current_ms), |period| period.ttl_ms)
    }

    /// The result of a change that happened somewhere among the `uncertain` messages. Those get the longer value.
    pub(super) fn changed_within(&self, ttl_ms: Option<u64>, log_start: u64, uncertain: Range<u64>) -> Self {
        let either = longer(self.latest_ms, ttl_ms);
        self.changed(either, log_start..uncertain.start).changed(ttl_ms, log_start..uncertain.end)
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
            earlier[0].ttl_ms = longer(oldest.ttl_ms, earlier[0].ttl_ms);
        }
        Self { earlier, latest_ms: ttl_ms }
    }
}

/// `None` is unlimited.
fn longer(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.zip(other).map(|(one, other)| one.max(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_is_not_logged_yet_shortens_no_life() {
        let ttls = PolicyTtls::default().changed(Some(5), 0..10);
        assert_eq!([9, 10].map(|offset| ttls.at(offset, Some(5))), [None, Some(5)]);
        assert_eq!([Some(1), Some(9), None].map(|current| ttls.at(10, current)), [Some(5), Some(9), None]);
    }

    #[test]
    fn a_change_at_an_uncertain_offset_shortens_no_life() {
        let before = PolicyTtls::default().changed(Some(5), 0..10);
        for (ttl_ms, either) in [(Some(1), Some(5)), (Some(9), Some(9)), (None, None)] {
            let ttls = before.changed_within(ttl_ms, 0, 20..30);
            let found = [9, 10, 19, 20, 29, 30].map(|offset| ttls.at(offset, ttl_ms));
            assert_eq!(found, [None, Some(5), Some(5), either, either, ttl_ms]);
        }
        assert_eq!(before.changed_within(Some(9), 0, 20..20), before.changed(Some(9), 0..20));
    }

    #[test]
    fn merging_periods_shortens_no_life() {
        let ttl_ms = |offset: u64| Some(offset % 7).filter(|ms| *ms > 0);
        let ttls = (1..1_000).fold(PolicyTtls::default(), |ttls, end| ttls.changed(ttl_ms(end), 0..end));
        assert_eq!(ttls.earlier.len(), MAX_PERIODS);
        for offset in 0..1_000 {
            let found = ttls.at(offset, ttls.latest_ms);
            assert_eq!(if offset < 800 { longer(found, ttl_ms(offset)) } else { ttl_ms(offset) }, found);
        }
        assert_eq!(ttls.changed(None, 999..1_000).earlier.len(), 1);
    }
}
