//! A message's history of passes through dead-letter exchanges.
//!
//! It is stored as a protobuf message in the record header [`header::DEATHS`]. The AMQP frontend presents it as
//! `x-death`, `x-first-death-*` and `x-last-death-*`.

use prost::Message;

use crate::batch::Record;
use crate::queue::header;

/// The most entries in a history. Beyond it, the least recent is forgotten.
pub const MAX_DEATHS: usize = 256;

/// The values of [`Death::reason`], which are RabbitMQ's.
pub mod reason {
    /// A consumer rejected the message without requeueing it.
    pub const REJECTED: &str = "rejected";
    /// Its time to live ended.
    pub const EXPIRED: &str = "expired";
    /// The queue was over its length limit.
    pub const MAXLEN: &str = "maxlen";
    /// It failed or was returned too often.
    pub const DELIVERY_LIMIT: &str = "delivery_limit";
}

/// The deaths of a message in one queue for one reason. The details are those of the first.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Death {
    /// The queue's AMQP name.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// One of [`reason`].
    #[prost(string, tag = "2")]
    pub reason: String,
    /// How often it happened.
    #[prost(uint64, tag = "3")]
    pub count: u64,
    /// The Unix time in milliseconds.
    #[prost(int64, tag = "4")]
    pub time_ms: i64,
    /// The exchange that the message had been published to.
    #[prost(string, tag = "5")]
    pub exchange: String,
    /// Its routing key and `CC` keys.
    #[prost(string, repeated, tag = "6")]
    pub routing_keys: Vec<String>,
    /// The `expiration` property that dead-lettering removed.
    #[prost(string, optional, tag = "7")]
    pub original_expiration: Option<String>,
}

/// Where and why a message died once.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Site {
    /// The queue's AMQP name.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// One of [`reason`].
    #[prost(string, tag = "2")]
    pub reason: String,
    /// The exchange that the message had been published to.
    #[prost(string, tag = "3")]
    pub exchange: String,
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct History {
    /// The most recent first.
    #[prost(message, repeated, tag = "1")]
    pub deaths: Vec<Death>,
    /// The first death.
    #[prost(message, optional, tag = "2")]
    pub first: Option<Site>,
    /// The latest death.
    #[prost(message, optional, tag = "3")]
    pub last: Option<Site>,
}

impl History {
    /// The largest encoding. It bounds the memory that a forged header takes when it is decoded.
    const MAX_BYTES: usize = 256 << 10;

    /// The history of a record. It is empty if the header is missing or invalid.
    pub fn of(record: &Record) -> Self {
        let value = record.header(header::DEATHS).filter(|value| value.len() <= Self::MAX_BYTES);
        let mut history = value.and_then(|value| Self::decode(&value[..]).ok()).unwrap_or_default();
        history.deaths.truncate(MAX_DEATHS);
        history
    }

    /// The value of the record header.
    pub fn to_header(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Adds one death. Its `count` is ignored.
    pub fn record(&mut self, death: Death) {
        let site = Site { queue: death.queue.clone(), reason: death.reason.clone(), exchange: death.exchange.clone() };
        self.first.get_or_insert_with(|| site.clone());
        self.last = Some(site);
        let known = self.deaths.iter().position(|one| one.queue == death.queue && one.reason == death.reason);
        let mut entry = known.map_or(Death { count: 0, ..death }, |at| self.deaths.remove(at));
        entry.count = entry.count.saturating_add(1);
        self.deaths.insert(0, entry);
        self.deaths.truncate(MAX_DEATHS);
        while self.deaths.len() > 1 && self.encoded_len() > Self::MAX_BYTES {
            self.deaths.pop();
        }
    }

    /// Whether the message has died in this queue, and no consumer has rejected it there or since. Routing it there
    /// again would repeat for ever.
    pub fn is_cycle(&self, queue: &str) -> bool {
        self.deaths.iter().take_while(|death| death.reason != reason::REJECTED).any(|death| death.queue == queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::RecordHeader;

    fn history(deaths: &[(&str, &str)]) -> History {
        let mut history = History::default();
        for (time_ms, &(queue, reason)) in (0..).zip(deaths) {
            history.record(Death { queue: queue.into(), reason: reason.into(), time_ms, ..Death::default() });
        }
        history
    }

    #[test]
    fn a_repeated_death_is_counted_and_moves_to_the_front() {
        let history = history(&[("work", reason::REJECTED), ("wait", reason::EXPIRED), ("work", reason::REJECTED)]);
        let entries: Vec<_> = history.deaths.iter().map(|one| (one.queue.as_str(), one.count, one.time_ms)).collect();
        assert_eq!(entries, [("work", 2, 0), ("wait", 1, 1)]);
    }

    #[test]
    fn only_a_loop_without_a_rejection_is_a_cycle() {
        assert!(history(&[("a", reason::EXPIRED), ("b", reason::MAXLEN)]).is_cycle("a"));
        assert!(!history(&[("a", reason::EXPIRED), ("b", reason::MAXLEN)]).is_cycle("c"));
        assert!(!history(&[("a", reason::REJECTED), ("b", reason::EXPIRED)]).is_cycle("a"));
        assert!(!history(&[("a", reason::EXPIRED), ("b", reason::REJECTED)]).is_cycle("a"));
        // A rejection before the loop does not excuse it.
        assert!(history(&[("c", reason::REJECTED), ("a", reason::EXPIRED)]).is_cycle("a"));
    }

    #[test]
    fn an_invalid_header_is_an_empty_history() {
        let read = |value: Vec<u8>| {
            let headers = vec![RecordHeader { name: header::DEATHS.into(), value: Some(value.into()) }];
            History::of(&Record { headers, ..Record::default() })
        };
        let valid = history(&[("a", reason::EXPIRED)]);
        assert_eq!(read(valid.to_header()), valid);
        assert_eq!(read(vec![0xff; 3]), History::default());
    }
}
