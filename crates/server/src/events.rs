//! What happened to a node, for those who follow it (`/v1/events`) and, with the same fields, in the log.
//!
//! Events are kept in a bounded ring. Whoever tells one never waits for a reader; a reader that is too slow is told how many
//! it has missed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use lockgate_engine::{About, EventKind, Level};
use lockgate_wire::ShardId;
use serde_json::{Map, Value, json};
use tokio::sync::watch;

/// Events that are kept. One more takes the place of the oldest.
const KEPT: usize = 1_024;

/// An event as it is sent.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// Its number since the start, from 0.
    pub(crate) number: u64,
    pub(crate) name: &'static str,
    /// A JSON object.
    pub(crate) data: Arc<str>,
}

/// What comes next for a reader.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    Event(Event),
    /// So many are not kept any more.
    Missed(u64),
    /// Nothing yet.
    Nothing,
    /// Nothing any more: the node stops.
    End,
}

#[derive(Debug)]
pub(crate) struct Events {
    ring: Mutex<Ring>,
    /// Changes with every event.
    news: watch::Sender<()>,
}

#[derive(Default, Debug)]
struct Ring {
    kept: VecDeque<Event>,
    next: u64,
    is_over: bool,
}

impl Default for Events {
    fn default() -> Self {
        Self { ring: Mutex::default(), news: watch::Sender::new(()) }
    }
}

impl Events {
    /// A line for the log; an event if it is one.
    pub(crate) fn tell(&self, shard: Option<ShardId>, level: Level, about: &About, message: &str) {
        let name = about.event.map(name);
        log(shard, level, name, about, message);
        if let Some(name) = name {
            self.push(name, data(shard, level, name, about, message));
        }
    }

    /// Something that happened to the node as a whole.
    pub(crate) fn happened(&self, level: Level, name: &'static str, message: &str) {
        let about = About::default();
        log(None, level, Some(name), &about, message);
        self.push(name, data(None, level, name, &about, message));
    }

    fn push(&self, name: &'static str, data: Value) {
        let mut ring = self.ring();
        let number = ring.next;
        ring.next += 1;
        if ring.kept.len() == KEPT {
            ring.kept.pop_front();
        }
        ring.kept.push_back(Event { number, name, data: data.to_string().into() });
        drop(ring);
        self.news.send_replace(());
    }

    /// Readers end once they have what there is.
    pub(crate) fn end(&self) {
        self.ring().is_over = true;
        self.news.send_replace(());
    }

    /// What comes at this number.
    pub(crate) fn next(&self, number: u64) -> Next {
        let ring = self.ring();
        let first = ring.next - ring.kept.len() as u64;
        match number.checked_sub(first) {
            None => Next::Missed(first - number),
            Some(at) => match ring.kept.get(at as usize) {
                Some(event) => Next::Event(event.clone()),
                None if ring.is_over => Next::End,
                None => Next::Nothing,
            },
        }
    }

    /// Tells when to look again.
    pub(crate) fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        // Whoever panicked with it had changed nothing by halves.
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
    fn a_reader_gets_every_event_in_order_and_is_told_what_it_missed() {
        let events = Events::default();
        assert!(matches!(events.next(0), Next::Nothing));
        for _ in 0..KEPT + 3 {
            events.happened(Level::Info, "ready", "it serves");
        }
        assert!(matches!(events.next(0), Next::Missed(3)));
        let numbers: Vec<u64> = (3..)
            .map_while(|number| match events.next(number) {
                Next::Event(event) => Some(event.number),
                _ => None,
            })
            .collect();
        assert_eq!(numbers, (3..3 + KEPT as u64).collect::<Vec<_>>());
        let news = events.news();
        events.end();
        assert!(news.has_changed().unwrap(), "who waits is woken");
        assert!(matches!(events.next(3 + KEPT as u64), Next::End));
    }

    #[test]
    fn an_event_says_what_it_is_about_in_fields() {
        let events = Events::default();
        let about = About {
            event: Some(EventKind::DiskFull),
            partition: Some(lockgate_wire::PartitionId { topic: 7.into(), partition: 2 }),
            disk: Some(("shards/1/journal/free-3".into(), 28)),
            ..About::default()
        };
        events.tell(Some(ShardId(1)), Level::Error, &about, "no room");
        events.tell(Some(ShardId(1)), Level::Error, &About { event: None, ..about }, "a line and no event");
        let Next::Event(event) = events.next(0) else { panic!("no event") };
        assert!(matches!(events.next(1), Next::Nothing));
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
