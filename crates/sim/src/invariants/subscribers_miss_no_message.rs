//! While its connection lasts, a Redis subscriber gets each publisher's confirmed messages once, in order and without a
//! gap, from the first that was sent after the subscription's confirmation. A message with an unknown outcome may be
//! missing or late.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict};
use crate::history::{ChannelEvent, ClientNo, Event, Facts, Observation, RedisEvent};

#[derive(Default)]
struct Publisher {
    last_sent: u64,
    confirmed: BTreeSet<u64>,
}

/// What one connection has of one publisher.
#[derive(Default)]
struct Feed {
    /// The last message that was sent before the subscription's confirmation.
    start: u64,
    received: BTreeSet<u64>,
}

#[derive(Default)]
pub(super) struct SubscribersMissNoMessage {
    publishers: BTreeMap<ClientNo, Publisher>,
    /// By subscriber and publisher.
    feeds: BTreeMap<(ClientNo, ClientNo), Feed>,
}

impl SubscribersMissNoMessage {
    fn received(&mut self, subscriber: ClientNo, publisher: ClientNo, number: u64) -> Verdict {
        let confirmed = &self.publishers.entry(publisher).or_default().confirmed;
        let feed = self.feeds.entry((subscriber, publisher)).or_default();
        let highest = feed.received.last().copied().unwrap_or(0);
        if !feed.received.insert(number) || (number < highest && confirmed.contains(&number)) {
            return Err(format!("message {number} of client {publisher} arrives after its message {highest}"));
        }
        // The publisher had the outcomes of its earlier messages before it sent this one.
        match confirmed.range(..number).next_back() {
            Some(previous) if *previous > feed.start && !feed.received.contains(previous) => {
                Err(format!("message {number} of client {publisher} arrives without its message {previous}"))
            }
            _ => Ok(()),
        }
    }
}

impl Invariant for SubscribersMissNoMessage {
    fn name(&self) -> &'static str {
        "subscribers_miss_no_message"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Redis(RedisEvent::Channel(observation)) = event.observation else { return Ok(()) };
        let client = event.client;
        match observation {
            ChannelEvent::Publishing(number) => self.publishers.entry(client).or_default().last_sent = number,
            ChannelEvent::Published(number) => _ = self.publishers.entry(client).or_default().confirmed.insert(number),
            ChannelEvent::Subscribed => {
                for (publisher, known) in &self.publishers {
                    self.feeds.insert((client, *publisher), Feed { start: known.last_sent, received: BTreeSet::new() });
                }
            }
            ChannelEvent::Received(publisher, number) => return self.received(client, publisher, number),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::SubscribersMissNoMessage as This;
    use crate::history::ChannelEvent::{Published, Publishing, Received, Subscribed};
    use crate::history::{ChannelEvent, Event, Observation, RedisEvent};
    use crate::invariants::testing::{bad, good, plain};

    /// Client 1 subscribes and sends three messages, of which the second has an unknown outcome. Then these follow.
    fn history(rest: &[ChannelEvent]) -> Vec<Event> {
        let start = [Subscribed, Publishing(1), Published(1), Publishing(2), Publishing(3), Published(3)];
        start.iter().chain(rest).map(|event| plain(Observation::Redis(RedisEvent::Channel(*event)))).collect()
    }

    #[test]
    fn finds_a_gap_within_one_connection() {
        good::<This>(history(&[Received(1, 1), Received(1, 3), Received(1, 2)]));
        good::<This>(history(&[Subscribed, Publishing(4), Received(1, 4)]));
        bad::<This>(history(&[Received(1, 3)]));
    }

    #[test]
    fn finds_a_repeated_or_overtaken_message() {
        bad::<This>(history(&[Received(1, 1), Received(1, 1)]));
        bad::<This>(history(&[Subscribed, Received(1, 3), Received(1, 1)]));
    }
}
