//! Node events, for subscribers of `/v1/events` and, with the same fields, for the log.
//!
//! Events are kept in a bounded ring. A producer never waits for a reader; a slow reader learns how many events it
//! missed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use lockgate_engine::{About, EventKind, Level};
use lockgate_wire::ShardId;
use serde_json::{Map, Value, json};
use tokio::sync::watch;

/// The number of events retained. A new event evicts the oldest.
const CAPACITY: usize = 1_024;

/// An event in the form sent to subscribers.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// Its sequence number in this incarnation, from 0.
    pub(crate) number: u64,
    pub(crate) name: &'static str,
    /// A JSON object.
    pub(crate) data: Arc<str>,
}

/// The result of reading at a sequence number.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    Event(Event),
    /// This many events were evicted.
    Missed(u64),
    /// No new event yet.
    Pending,
    /// The node is shutting down, and no events follow.
    End,
}

#[derive(Debug)]
pub(crate) struct Events {
    ring: Mutex<Ring>,
    /// Changes with every event.
    changes: watch::Sender<()>,
}

#[derive(Default, Debug)]
struct Ring {
    retained: VecDeque<Event>,
    next: u64,
    is_closed: bool,
}

impl Default for Events {
    fn default() -> Self {
        Self { ring: Mutex::default(), changes: watch::Sender::new(()) }
    }
}

impl Events {
    /// Logs a message, and also publishes it if `about` names an event.
    pub(crate) fn record(&self, shard: Option<ShardId>, level: Level, about: &About, message: &str) {
        let name = about.event.map(name);
        log(shard, level, name, about, message);
        if let Some(name) = name {
            self.push(name, data(shard, level, name, about, message));
        }
    }

    /// Logs and publishes a node-wide event.
    pub(crate) fn record_node_event(&self, level: Level, name: &'static str, message: &str) {
        let about = About::default();
        log(None, level, Some(name), &about, message);
        self.push(name, data(None, level, name, &about, message));
    }

    fn push(&self, name: &'static str, data: Value) {
        let mut ring = self.ring();
        let number = ring.next;
        ring.next += 1;
        if ring.retained.len() == CAPACITY {
            ring.retained.pop_front();
        }
        ring.retained.push_back(Event { number, name, data: data.to_string().into() });
        drop(ring);
        self.changes.send_replace(());
    }

    /// Ends the stream once readers have consumed the retained events.
    pub(crate) fn end(&self) {
        self.ring().is_closed = true;
        self.changes.send_replace(());
    }

    /// Reads the event with this sequence number.
    pub(crate) fn next(&self, number: u64) -> Next {
        let ring = self.ring();
        let first = ring.next - ring.retained.len() as u64;
        match number.checked_sub(first) {
            None => Next::Missed(first - number),
            Some(at) => match ring.retained.get(at as usize) {
                Some(event) => Next::Event(event.clone()),
                None if ring.is_closed => Next::End,
                None => Next::Pending,
            },
        }
    }

    /// A receiver that is notified of every new event.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        // No critical section leaves the ring inconsistent, so poisoning can be ignored.
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::PartitionFailed => "partition_failed",
        EventKind::DamageFound => "damage_found",
        EventKind::DiskFull => "disk_full",
        EventKind::DiskHasRoom => "disk_has_room",
        EventKind::JournalFailed => "journal_failed",
        EventKind::JournalAtBound => "journal_at_bound",
        EventKind::PossibleLoss => "possible_loss",
        EventKind::Leaderless => "leaderless",
        EventKind::HasLeaders => "has_leaders",
        EventKind::GrowthHeldUp => "growth_held_up",
        EventKind::SettingsChanged => "settings_changed",
        EventKind::NoPublicBroker => "no_public_broker",
        EventKind::MembershipChanged => "membership_changed",
    }
}

fn data(shard: Option<ShardId>, level: Level, name: &str, about: &About, message: &str) -> Value {
    let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let mut fields = Map::new();
    fields.insert("event".into(), name.into());
    fields.insert("time_ms".into(), time_ms.into());
    fields.insert("level".into(), format!("{level:?}").to_lowercase().into());
    fields.extend(shard.map(|shard| ("shard".into(), shard.0.into())));
    fields.extend(about.partition.map(|partition| ("partition".into(), partition.to_string().into())));
    if let Some((file, errno)) = &about.disk {
        fields.insert("file".into(), json!(&**file));
        fields.insert("errno".into(), (*errno).into());
    }
    fields.insert("message".into(), message.into());
    fields.into()
}

fn log(shard: Option<ShardId>, level: Level, event: Option<&str>, about: &About, message: &str) {
    let shard = shard.map(|shard| shard.0);
    let partition = about.partition.map(tracing::field::display);
    let file = about.disk.as_ref().map(|(file, _)| &**file);
    let errno = about.disk.as_ref().map(|(_, errno)| *errno);
    match level {
        Level::Error => tracing::error!(shard, event, partition, file, errno, "{message}"),
        Level::Warn => tracing::warn!(shard, event, partition, file, errno, "{message}"),
        Level::Info => tracing::info!(shard, event, partition, file, errno, "{message}"),
        Level::Debug => tracing::debug!(shard, event, partition, file, errno, "{message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_events_in_order_and_a_count_of_missed_ones() {
        let events = Events::default();
        assert!(matches!(events.next(0), Next::Pending));
        for _ in 0..CAPACITY + 3 {
            events.record_node_event(Level::Info, "ready", "it serves");
        }
        assert!(matches!(events.next(0), Next::Missed(3)));
        let numbers: Vec<u64> = (3..)
            .map_while(|number| match events.next(number) {
                Next::Event(event) => Some(event.number),
                _ => None,
            })
            .collect();
        assert_eq!(numbers, (3..3 + CAPACITY as u64).collect::<Vec<_>>());
        let changes = events.subscribe();
        events.end();
        assert!(changes.has_changed().unwrap(), "waiting readers are woken");
        assert!(matches!(events.next(3 + CAPACITY as u64), Next::End));
    }

    #[test]
    fn an_event_has_structured_fields() {
        let events = Events::default();
        let about = About {
            event: Some(EventKind::DiskFull),
            partition: Some(lockgate_wire::PartitionId { topic: 7.into(), partition: 2 }),
            disk: Some(("shards/1/journal/free-3".into(), 28)),
            ..About::default()
        };
        events.record(Some(ShardId(1)), Level::Error, &about, "no room");
        events.record(Some(ShardId(1)), Level::Error, &About { event: None, ..about }, "a line and no event");
        let Next::Event(event) = events.next(0) else { panic!("no event") };
        assert!(matches!(events.next(1), Next::Pending));
        let data: Value = serde_json::from_str(&event.data).unwrap();
        let mut fields = data.as_object().unwrap().clone();
        assert!(fields.remove("time_ms").unwrap().as_u64().unwrap() > 0);
        let expected = json!({
            "event": "disk_full", "level": "error", "shard": 1, "partition": "7-2",
            "file": "shards/1/journal/free-3", "errno": 28, "message": "no room",
        });
        assert_eq!(Value::Object(fields), expected);
    }
}
