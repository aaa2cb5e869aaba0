//! Redis clients that count in collections, pass jobs through lists, and publish to a channel with one subscriber.
//! The counters stay in the cache, so the final comparison of its replicas includes every type of collection.

use std::cell::Cell;
use std::rc::Rc;

use lockgate_wire::partitioner::partition_of_key;

use super::session::{Session, last, number};
use crate::frontends::Protocol;
use crate::frontends::resp::Reply;
use crate::history::{ChannelEvent, ClientNo, Collection, CounterEvent, ListEvent, Observation, RedisEvent};
use crate::oracle::Actor;
use crate::oracle::cache::{CACHE_PARTITIONS, has_cache};
use crate::oracle::program::{Host, Program};
use crate::rng::Rng;
use crate::time::{MS, SECOND, Time};

/// The name under which a run's summary counts this workload.
pub const COLLECTIONS_WORKLOAD: &str = "collection workloads";
/// The value leaves the workload out of the regression seeds that predate it.
const STREAM: u64 = 0x6c69_7374_000c_e39b;

const WORKERS: ClientNo = 2;
const COLLECTIONS: [Collection; 4] = [Collection::Hash, Collection::Set, Collection::SortedSet, Collection::List];
/// Workers move to new counters this often, because each unknown outcome widens the range of valid values.
const COUNTER_LIFETIME: Time = 6 * SECOND;
const READY: &str = "ready";
const CHANNEL: &str = "news";
/// The stride between the elements of two workers.
pub(super) const ELEMENTS_APART: u64 = 1_000_000;

pub(super) const CONNECT_TIMEOUT: Time = 5 * SECOND;
/// Longer than the frontend's retries, so that most commands have a known outcome.
pub(super) const COMMAND_TIMEOUT: Time = 12 * SECOND;
/// The subscriber replaces a connection that is silent for this long.
const SILENCE: Time = 8 * SECOND;
pub(super) const RETRY_PAUSE: Time = 200 * MS;

/// Whether the seed has this workload. Half of those with a cache do.
pub fn has_collections(seed: u64) -> bool {
    has_cache(seed) && Rng::new(seed ^ STREAM).coin()
}

/// The oracles of the workload, numbered from `first`.
pub fn collection_oracles(seed: u64, first: ClientNo) -> Vec<Box<dyn Actor>> {
    let (mut rng, running, mut actors) = (Rng::new(seed ^ STREAM), Rc::new(Cell::new(0)), Vec::new());
    for client in first..first + WORKERS {
        actors.push(Program::start(client, Protocol::Redis, 0, |host| {
            Worker::new(host, rng.fork(), client).run(running.clone())
        }));
    }
    actors.push(Program::start(first + WORKERS, Protocol::Redis, 0, subscribe));
    actors
}

/// Only publishers and subscribers, with few pauses. They are numbered from `first`.
pub fn channel_oracles(seed: u64, first: ClientNo) -> Vec<Box<dyn Actor>> {
    let mut rng = Rng::new(seed ^ STREAM);
    let subscribers = (first..first + WORKERS).map(|client| Program::start(client, Protocol::Redis, 0, subscribe));
    let publishers = (first + WORKERS..first + 2 * WORKERS).map(|client| {
        Program::start(client, Protocol::Redis, 0, |host| Worker::new(host, rng.fork(), client).keep_publishing())
    });
    subscribers.chain(publishers).collect()
}

/// A key in the first list's partition, as `LMOVE` requires.
fn second_list() -> String {
    let partition = |key: &str| partition_of_key(key.as_bytes(), CACHE_PARTITIONS);
    let mut keys = (0..u32::MAX).map(|suffix| format!("taken{suffix}"));
    keys.find(|key| partition(key.as_str()) == partition(READY)).expect("every partition has keys")
}

struct Worker {
    host: Host,
    session: Session,
    rng: Rng,
    client: ClientNo,
    /// The second list's key.
    taken: String,
    /// Counts its steps.
    serial: u64,
}

impl Worker {
    fn new(host: Host, rng: Rng, client: ClientNo) -> Self {
        let session = Session::new(host.clone(), CONNECT_TIMEOUT, COMMAND_TIMEOUT);
        Self { host, session, rng, client, taken: second_list(), serial: 0 }
    }

    async fn keep_publishing(mut self) {
        self.session.await_cache().await;
        while !self.host.is_settling() {
            self.serial += 1;
            let is_confirmed = self.session.open().await.is_some() && self.publish().await.is_some();
            self.host.sleep(if is_confirmed { self.rng.magnitude(MS..=50 * MS) } else { RETRY_PAUSE }).await;
        }
    }

    async fn run(mut self, running: Rc<Cell<u32>>) {
        running.set(running.get() + 1);
        self.session.await_cache().await;
        while !self.host.is_settling() {
            self.step().await;
            self.host.sleep(self.rng.magnitude(20 * MS..=300 * MS)).await;
        }
        running.set(running.get() - 1);
        if running.get() == 0 && self.host.is_cache_created() {
            self.drain().await;
        }
    }

    fn record(&self, event: RedisEvent) {
        self.host.record(Observation::Redis(event));
    }

    /// Unique to this step.
    fn element(&self) -> u64 {
        u64::from(self.client) * ELEMENTS_APART + self.serial
    }

    async fn step(&mut self) -> Option<()> {
        self.session.open().await?;
        self.serial += 1;
        let taken = self.taken.clone();
        match self.rng.below(16) {
            0..6 => self.count().await,
            6..9 => self.push().await,
            9 => self.shift(&taken).await,
            10 => self.pop(&["LPOP", READY]).await.map(drop),
            11 => self.pop(&["LPOP", taken.as_str()]).await.map(drop),
            12 => self.pop(&["BLPOP", READY, taken.as_str(), "0.5"]).await.map(drop),
            _ => self.publish().await,
        }
    }

    /// Increments or reads a counter, with a plain command or in a transaction.
    async fn count(&mut self) -> Option<()> {
        let (collection, is_write) = (*self.rng.pick(&COLLECTIONS), self.rng.coin());
        let counter = self.host.now() / COUNTER_LIFETIME;
        let (key, element) = (format!("{collection:?}{counter}"), self.element().to_string());
        let (key, element) = (key.as_str(), element.as_str());
        let mut commands: Vec<Vec<&str>> = match (collection, is_write) {
            (Collection::Hash, true) => vec![vec!["HINCRBY", key, "count", "1"]],
            (Collection::Hash, false) => vec![vec!["HGET", key, "count"]],
            (Collection::Set, true) => vec![vec!["SADD", key, element], vec!["SCARD", key]],
            (Collection::Set, false) => vec![vec!["SCARD", key]],
            (Collection::SortedSet, true) => vec![vec!["ZINCRBY", key, "1", "count"]],
            (Collection::SortedSet, false) => vec![vec!["ZSCORE", key, "count"]],
            (Collection::List, true) => vec![vec!["RPUSH", key, element]],
            (Collection::List, false) => vec![vec!["LLEN", key]],
        };
        if commands.len() > 1 || self.rng.coin() {
            commands.insert(0, vec!["MULTI"]);
            commands.push(vec!["EXEC"]);
        }
        let commands: Vec<&[&str]> = commands.iter().map(Vec::as_slice).collect();
        self.record(RedisEvent::Counter(collection, counter, CounterEvent::Invoked(i64::from(is_write))));
        let reply = self.session.send(&commands).await?;
        let event = self.session.counter_event(number(last(reply)))?;
        self.record(RedisEvent::Counter(collection, counter, event));
        Some(())
    }

    /// Sends a command whose reply is an integer. `None`: it is not confirmed.
    async fn confirm(&mut self, words: &[&str]) -> Option<()> {
        match self.session.send(&[words]).await? {
            Reply::Integer(_) => return Some(()),
            Reply::Error(error) => _ = self.session.failed(error),
            reply => self.session.unexpected(words[0], &reply),
        }
        None
    }

    async fn push(&mut self) -> Option<()> {
        let element = self.element();
        self.record(RedisEvent::List(ListEvent::Pushing(element)));
        self.confirm(&["RPUSH", READY, element.to_string().as_str()]).await?;
        self.record(RedisEvent::List(ListEvent::Pushed(element)));
        Some(())
    }

    async fn publish(&mut self) -> Option<()> {
        let payload = format!("{} {}", self.client, self.serial);
        self.record(RedisEvent::Channel(ChannelEvent::Publishing(self.serial)));
        self.confirm(&["PUBLISH", CHANNEL, payload.as_str()]).await?;
        self.record(RedisEvent::Channel(ChannelEvent::Published(self.serial)));
        Some(())
    }

    /// Moves an element to the second list.
    async fn shift(&mut self, taken: &str) -> Option<()> {
        let reply = self.session.send(&[&["LMOVE", READY, taken, "LEFT", "RIGHT"]]).await?;
        match (element_in(&reply), reply) {
            (Some(element), _) => self.record(RedisEvent::List(ListEvent::Moved(element))),
            (None, Reply::Null) => {}
            (None, Reply::Error(error)) => _ = self.session.failed(error),
            (None, reply) => self.session.unexpected("LMOVE", &reply),
        }
        Some(())
    }

    /// Returns whether the list was empty. `None`: the pop has failed.
    async fn pop(&mut self, words: &[&str]) -> Option<bool> {
        self.record(RedisEvent::List(ListEvent::Popping));
        let reply = last(self.session.send(&[words]).await?);
        let element = element_in(&reply);
        if element.is_some() || reply == Reply::Null {
            self.record(RedisEvent::List(ListEvent::Popped(element)));
            return Some(element.is_none());
        }
        let Reply::Error(error) = reply else {
            self.session.unexpected(words[0], &reply);
            return None;
        };
        if self.session.failed(error) {
            self.record(RedisEvent::List(ListEvent::Popped(None)));
        }
        None
    }

    /// Empties the lists in the direction of the moves, because a move with an unknown outcome may still arrive.
    async fn drain(&mut self) {
        let taken = self.taken.clone();
        for list in [READY, taken.as_str()] {
            loop {
                let is_open = self.session.open().await.is_some();
                let outcome = if is_open { self.pop(&["LPOP", list]).await } else { None };
                match outcome {
                    Some(true) => break,
                    Some(false) => {}
                    None => self.host.sleep(RETRY_PAUSE).await,
                }
            }
        }
        self.record(RedisEvent::List(ListEvent::Drained));
    }
}

fn element_in(reply: &Reply) -> Option<u64> {
    let Reply::Text(text) = reply else { return None };
    text.parse().ok()
}

async fn subscribe(host: Host) {
    let mut session = Session::new(host.clone(), CONNECT_TIMEOUT, SILENCE);
    session.await_cache().await;
    while !host.is_settling() {
        listen(&host, &mut session).await;
        session.close();
        host.sleep(RETRY_PAUSE).await;
    }
}

/// Records the messages of one connection.
async fn listen(host: &Host, session: &mut Session) -> Option<()> {
    let record = |event| host.record(Observation::Redis(RedisEvent::Channel(event)));
    session.open().await?;
    let reply = session.send(&[&["SUBSCRIBE", CHANNEL]]).await?;
    if let Reply::Error(error) = reply {
        session.failed(error);
        return None;
    }
    record(ChannelEvent::Subscribed);
    while !host.is_settling() {
        let reply = last(session.receive().await?);
        match message_in(&reply) {
            Some(event) => record(event),
            None => session.unexpected("SUBSCRIBE", &reply),
        }
    }
    Some(())
}

fn message_in(payload: &Reply) -> Option<ChannelEvent> {
    let Reply::Text(text) = payload else { return None };
    let (publisher, serial) = text.split_once(' ')?;
    Some(ChannelEvent::Received(publisher.parse().ok()?, serial.parse().ok()?))
}
