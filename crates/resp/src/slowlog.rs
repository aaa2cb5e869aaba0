//! SLOWLOG: a broker's slowest recent commands on one cache. It keeps no values, only each command's first argument.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use lockgate_wire::proto::{self, check_topic};

use crate::commands::{integer, is, quoted, unknown_subcommand, wrong_arity};
use crate::io::{Io, Shared};
use crate::keyspace;
use crate::reply::Failure;

/// Its parameters in CONFIG.
pub(crate) const THRESHOLD: &str = "slowlog-log-slower-than";
pub(crate) const MAX_LEN: &str = "slowlog-max-len";
const MAX_ENTRIES: i64 = 1_024;
const MAX_WORD_BYTES: usize = 128;

struct Entry {
    id: i64,
    time_seconds: i64,
    duration_us: u64,
    words: Vec<Vec<u8>>,
    address: String,
    client_name: Vec<u8>,
    /// The memory of the broker's slow logs, which includes this entry until it is dropped.
    total_bytes: Arc<AtomicU64>,
}

impl Entry {
    fn bytes(&self) -> u64 {
        let words = self.words.capacity() * size_of::<Vec<u8>>() + self.words.iter().map(Vec::capacity).sum::<usize>();
        (size_of::<Self>() + words + self.address.capacity() + self.client_name.capacity()) as u64
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.bytes(), Relaxed);
    }
}

pub(crate) struct SlowLog {
    /// Negative: nothing is logged.
    pub(crate) threshold_us: AtomicI64,
    pub(crate) max_len: AtomicI64,
    next_id: AtomicI64,
    /// The newest first.
    entries: Mutex<VecDeque<Entry>>,
    total_bytes: Arc<AtomicU64>,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

fn shortened(word: &[u8]) -> Vec<u8> {
    match word.split_at_checked(MAX_WORD_BYTES) {
        Some((start, rest @ [_, ..])) => [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat(),
        _ => word.to_vec(),
    }
}

impl SlowLog {
    /// Its entries add their sizes to `total_bytes`.
    pub(crate) fn new(total_bytes: Arc<AtomicU64>) -> Self {
        let entries = Mutex::default();
        Self { threshold_us: 10_000.into(), max_len: 128.into(), next_id: 0.into(), entries, total_bytes }
    }

    fn entries(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a value that [`parse`] has accepted.
    pub(crate) fn set(&self, name: &[u8], value: i64) {
        if is(name, THRESHOLD) { &self.threshold_us } else { &self.max_len }.store(value, Relaxed);
    }
}

/// The value of one of its parameters. `None`: the name is not one of them.
pub(crate) fn parse(name: &[u8], value: &[u8]) -> Option<Result<i64, String>> {
    let ranges = [(THRESHOLD, -1..=i64::MAX), (MAX_LEN, 0..=MAX_ENTRIES)];
    let (_, range) = ranges.into_iter().find(|(own, _)| is(name, own))?;
    let invalid = || format!("'{}' is not a number from {} to {}", quoted(value), range.start(), range.end());
    Some(integer(value).ok().filter(|number| range.contains(number)).ok_or_else(invalid))
}

/// Ends the timing of the commands that have run together, of which this is the first. `waiting` further ones are parsed.
pub(crate) fn finished(io: &mut Io, words: &[Bytes], waiting: usize) {
    let (commands, duration_us) = io.tally.finish(waiting);
    let Some(log) = io.tally.counters.as_ref().map(|counters| &counters.slow_log) else { return };
    let name = &words[0];
    let is_slow = u64::try_from(log.threshold_us.load(Relaxed)).is_ok_and(|threshold| duration_us >= threshold);
    // A login is slow by design, and its arguments are secret.
    if !is_slow || commands == 0 || is(name, "auth") || is(name, "hello") {
        return;
    }
    let mut shown = Vec::from_iter(words.iter().take(2).map(|word| shortened(word)));
    shown.extend((words.len() > 2).then(|| format!("... ({} more arguments)", words.len() - 2).into()));
    shown.extend((commands > 1).then(|| format!("... ({} more pipelined commands)", commands - 1).into()));
    let mut entries = log.entries();
    let entry = Entry {
        id: log.next_id.fetch_add(1, Relaxed),
        time_seconds: io.now.wall.0 / 1_000,
        duration_us,
        words: shown,
        address: io.addresses[0].clone(),
        client_name: shortened(io.client.name.as_bytes()),
        total_bytes: log.total_bytes.clone(),
    };
    log.total_bytes.fetch_add(entry.bytes(), Relaxed);
    let max_len = log.max_len.load(Relaxed) as usize;
    entries.push_front(entry);
    entries.truncate(max_len);
    entries.shrink_to(2 * max_len);
}

/// Whether even a command that needs no request has to be logged.
pub(crate) fn logs_everything(io: &Io) -> bool {
    io.tally.counters.as_ref().is_some_and(|counters| counters.slow_log.threshold_us.load(Relaxed) == 0)
}

/// Checks the right to configure the cache, and changes nothing.
pub(crate) async fn check_configure(io: &Shared, cache: &str) -> Result<(), Failure> {
    let change = Some(check_topic::Change::Alter(proto::AlterTopic { name: cache.into(), ..Default::default() }));
    Ok(io.call::<proto::CheckTopicOk>(proto::CheckTopic { change }).await.map(drop)?)
}

pub(crate) async fn command(io: &Shared, cache: &str, arguments: &[Bytes]) -> Result<(), Failure> {
    // Like CLIENT LIST, it needs the right to read the cache. A monitor must not create a missing one.
    let exists = match keyspace::find(io, cache).await {
        Err(error) if error.kind == lockgate_wire::ErrorKind::TopicNotFound => false,
        found => {
            let request = proto::InspectNode { cache_id: found?.id, max_connections: 1, ..Default::default() };
            io.call::<proto::InspectNodeOk>(request).await.map(|_| true)?
        }
    };
    let counters = io.with(|io| io.tally.counters.clone()).filter(|_| exists).unwrap_or_default();
    let log = &counters.slow_log;
    match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
        (b"get", count @ ([] | [_])) => {
            let count = count.first().map_or(Some(10), |word| integer(word).ok().filter(|count| *count >= -1));
            let count = count.ok_or("count should be greater than or equal to -1")?;
            io.with(|io| write(io, &log.entries(), usize::try_from(count).unwrap_or(usize::MAX)));
        }
        (b"len", []) => io.reply(|replies| replies.integer(log.entries().len() as i64)),
        (b"reset", []) => {
            if exists {
                check_configure(io, cache).await?;
            }
            *log.entries() = VecDeque::new();
            io.reply(|replies| replies.status("OK"));
        }
        (name @ (b"get" | b"len" | b"reset"), _) => return Err(wrong_arity(&format!("slowlog|{}", quoted(name)))),
        _ => return Err(unknown_subcommand(arguments, "SLOWLOG GET, LEN and RESET")),
    }
    Ok(())
}

/// LATENCY, as in a Redis whose latency monitor and tracking are off. Exporters send it on every scrape.
pub(crate) fn latency(io: &mut Io, arguments: &[Bytes]) -> Result<(), Failure> {
    match arguments {
        [name] if is(name, "latest") => io.replies.array(0),
        [name, ..] if is(name, "histogram") => io.replies.map(0),
        _ => return Err(unknown_subcommand(arguments, "LATENCY LATEST and HISTOGRAM")),
    }
    Ok(())
}

fn write(Io { replies, .. }: &mut Io, entries: &VecDeque<Entry>, count: usize) {
    replies.array(entries.len().min(count));
    for entry in entries.iter().take(count) {
        replies.array(6);
        [entry.id, entry.time_seconds, entry.duration_us.cast_signed()]
            .into_iter()
            .for_each(|one| replies.integer(one));
        replies.strings(&entry.words);
        replies.bulk(&entry.address);
        replies.bulk(&entry.client_name);
    }
}
