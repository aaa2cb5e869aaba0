//! Copies the keys of one Redis database.

use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_wire::cache::stored_key;
use lockgate_wire::elements::{encode_score, push};
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheStatus, ValueType};

use super::report::{Observer, Skip};
use super::stream::{self, Stop, StreamCopy};
use super::target::{Group, REQUEST_BYTES, STAGING_KEY_BYTES, Target, delete, max_key_bytes, stage};
use super::watch::Watch;
use crate::fault::Fault;
use crate::redis::client::{Code, Command, Redis, Reply, ScanCursor, scanned, word};

const PAGE_ELEMENTS: usize = 1000;
/// How often a large collection is read before it is reported as changing.
const ATTEMPTS: usize = 3;
/// The estimated size of the values that are read together.
const BATCH_BYTES: usize = 16 << 20;
/// Redis does not tell the size of a collection's elements.
const ESTIMATED_ELEMENT_BYTES: usize = 512;
/// The most that packing adds to an entry.
pub(crate) const PACKING_BYTES: usize = 10;

/// The commands that give the length of a value, and that read it.
pub(crate) fn commands_of(value_type: ValueType) -> (&'static str, &'static str) {
    match value_type {
        ValueType::Hash => ("HLEN", "HSCAN"),
        ValueType::Set => ("SCARD", "SSCAN"),
        ValueType::SortedSet => ("ZCARD", "ZSCAN"),
        ValueType::List => ("LLEN", "LRANGE"),
        ValueType::Stream => ("XLEN", "XRANGE"),
        _ => ("STRLEN", "GET"),
    }
}

/// Parses the reply to `TYPE`.
pub(crate) fn type_named(name: &[u8]) -> Result<ValueType, Skip> {
    let mut known = (0..).map_while(|number: i32| ValueType::try_from(number).ok());
    let found = known.find(|known| known.name().as_bytes() == name);
    found.ok_or_else(|| Skip::Unsupported(String::from_utf8_lossy(name).into_owned()))
}

/// A key that is being copied.
struct Key {
    /// In Redis.
    name: Bytes,
    /// In the cache.
    stored: Bytes,
    value_type: ValueType,
    length_command: &'static str,
    read_command: &'static str,
    expires: Option<Instant>,
    /// Bytes of a string, or elements of a collection.
    length: usize,
    /// The temporary key of a collection, once it has entries.
    staging: Option<Bytes>,
    staged_bytes: i64,
    /// The position of a scan, and that in a list.
    cursor: Bytes,
    offset: usize,
    state: State,
}

enum State {
    Reading,
    /// With the value of a string.
    Read(Bytes),
    Skipped(Skip),
}

impl Key {
    fn next_read(&self) -> Command {
        let arguments = match self.value_type {
            ValueType::String => Vec::new(),
            ValueType::List => vec![word(self.offset), word(self.offset + PAGE_ELEMENTS - 1)],
            _ => vec![self.cursor.clone(), "COUNT".into(), word(PAGE_ELEMENTS)],
        };
        [vec![self.read_command.into(), self.name.clone()], arguments].concat()
    }

    /// Commands whose replies change with most changes of the collection.
    fn probes(&self) -> Vec<Command> {
        if self.value_type == ValueType::Stream {
            return stream::probes(&self.name);
        }
        let head = vec!["LRANGE".into(), self.name.clone(), word(0), word(PAGE_ELEMENTS - 1)];
        let length = vec![self.length_command.into(), self.name.clone()];
        [length].into_iter().chain((self.value_type == ValueType::List).then_some(head)).collect()
    }

    /// Whether [`Self::next_read`] applies to it. A stream is copied in one step.
    fn has_pages(&self) -> bool {
        matches!(self.state, State::Reading) && self.value_type != ValueType::Stream
    }

    fn estimated_page_bytes(&self) -> usize {
        match self.value_type {
            ValueType::String => self.length,
            _ => self.length.min(PAGE_ELEMENTS) * ESTIMATED_ELEMENT_BYTES,
        }
    }

    /// `None`: it has expired. A key without a TTL does not get the cache's default.
    fn expiry(&self) -> Option<Expiry> {
        let Some(expires) = self.expires else { return Some(Expiry::Persist(true)) };
        let left_ms = expires.saturating_duration_since(Instant::now()).as_millis() as u64;
        (left_ms > 0).then_some(Expiry::TtlMs(left_ms))
    }

    /// Takes the reply to [`Self::next_read`], and returns a collection's entries in packed chunks.
    fn take(&mut self, reply: Reply, max_bytes: usize) -> Result<Result<Vec<Bytes>, Skip>, Reply> {
        let (items, is_last) = match (self.value_type, reply) {
            (ValueType::String, Reply::Text(value)) if self.stored.len() + value.len() <= max_bytes => {
                self.state = State::Read(value);
                return Ok(Ok(Vec::new()));
            }
            (ValueType::String, Reply::Text(_) | Reply::Oversized) => return Ok(Err(Skip::TooLarge(max_bytes))),
            (ValueType::List, Reply::Array(items)) => {
                self.offset += items.len();
                // A list that grows is not followed forever, but a full first page never counts as all of it.
                let is_last = items.len() < PAGE_ELEMENTS || self.offset > self.length.max(PAGE_ELEMENTS);
                (items, is_last)
            }
            (_, reply) => {
                let (cursor, items) = scanned(reply)?;
                let is_last = cursor.is_none();
                self.cursor = cursor.unwrap_or_default();
                (items, is_last)
            }
        };
        if is_last {
            self.state = State::Read(Bytes::new());
        }
        Ok(chunks(self.value_type, &items, max_bytes))
    }
}

/// Packs a page into the arguments of additions.
fn chunks(value_type: ValueType, items: &[Reply], max_bytes: usize) -> Result<Vec<Bytes>, Skip> {
    let capacity = max_bytes.saturating_sub(STAGING_KEY_BYTES);
    let (mut chunks, mut chunk) = (Vec::<Bytes>::new(), Vec::<u8>::new());
    for entry in items.chunks_exact(if value_type.has_values() { 2 } else { 1 }) {
        let score;
        let (element, value): (&[u8], Option<&[u8]>) = match entry {
            [Reply::Text(element)] => (&element[..], None),
            [Reply::Text(element), Reply::Text(text)] if value_type == ValueType::SortedSet => {
                let parsed = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
                score = encode_score(parsed.filter(|score| !score.is_nan()).ok_or(Skip::Changed)?);
                (&element[..], Some(&score[..]))
            }
            [Reply::Text(element), Reply::Text(value)] => (&element[..], Some(&value[..])),
            _ => return Err(Skip::TooLarge(max_bytes)),
        };
        let bytes = element.len() + value.map_or(0, <[u8]>::len) + PACKING_BYTES;
        if bytes > capacity {
            return Err(Skip::TooLarge(max_bytes));
        }
        if !chunk.is_empty() && chunk.len() + bytes > capacity.min(REQUEST_BYTES) {
            chunks.push(std::mem::take(&mut chunk).into());
        }
        [element].into_iter().chain(value).for_each(|part| push(&mut chunk, &[part]));
    }
    chunks.extend((!chunk.is_empty()).then(|| Bytes::from(chunk)));
    Ok(chunks)
}

pub(crate) struct Copier<'a> {
    pub(crate) source: &'a mut Redis,
    pub(crate) target: &'a mut Target,
    pub(crate) report: &'a mut dyn Observer,
    /// The one that the source has selected.
    pub(crate) database: u32,
}

impl Copier<'_> {
    pub(super) async fn run(&mut self, pattern: &Bytes) -> Result<(), Fault> {
        let mut next = Some(ScanCursor::default());
        while let Some(cursor) = next {
            let (cursor, names) = self.source.scan(cursor, pattern).await?;
            next = cursor;
            for _ in names.iter().filter(|name| !matches!(name, Reply::Text(_))) {
                self.report.skip(self.database, b"", &Skip::KeyTooLong(max_key_bytes(self.target.max_item_bytes())))?;
            }
            self.copy_keys(names.iter().filter_map(Reply::text).collect()).await?;
            self.report.progress();
        }
        Ok(())
    }

    /// Copies about a page of keys.
    pub(crate) async fn copy_keys(&mut self, names: Vec<Bytes>) -> Result<(), Fault> {
        let names = self.select(names).await?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for key in self.describe(names).await? {
            bytes += key.estimated_page_bytes();
            batch.push(key);
            if bytes >= BATCH_BYTES {
                bytes = 0;
                self.copy(std::mem::take(&mut batch)).await?;
            }
        }
        self.copy(batch).await
    }

    /// Why a reply makes the import skip its key. Any other problem ends the import.
    fn reason(&self, reply: &Reply) -> Result<Skip, Fault> {
        match reply {
            Reply::Null | Reply::Error(Code::Gone, _) => Ok(Skip::Changed),
            Reply::Error(Code::KeyDenied, text) => Ok(Skip::Denied(text.clone())),
            _ => Err(self.source.unexpected(reply)),
        }
    }

    /// Drops the names that the cache cannot store, or already has.
    async fn select(&mut self, scanned: Vec<Bytes>) -> Result<Vec<Bytes>, Fault> {
        let (database, mut names) = (self.database, Vec::new());
        for name in scanned {
            match self.target.refusal(database, &name) {
                Some(skip) => self.report.skip(database, &name, &skip)?,
                None => names.push(name),
            }
        }
        if self.target.replaces {
            return Ok(names);
        }
        let probe = |name: &Bytes| vec![CacheOp::new(CacheAction::Get, stored_key(database, name.clone()))];
        let (results, mut missing) = (self.target.apply(names.iter().map(probe).collect()).await?, Vec::new());
        for (name, result) in names.into_iter().zip(results) {
            if result.existed {
                self.report.skip(database, &name, &Skip::Exists)?;
            } else {
                missing.push(name);
            }
        }
        Ok(missing)
    }

    /// Reads the types, TTLs and lengths, and drops the keys that cannot be copied.
    async fn describe(&mut self, names: Vec<Bytes>) -> Result<Vec<Key>, Fault> {
        let commands: Vec<Command> =
            names.iter().flat_map(|name| ["TYPE", "PTTL"].map(|verb| vec![verb.into(), name.clone()])).collect();
        let (asked_at, replies) = (Instant::now(), self.source.pipeline(&commands).await?);
        let (mut keys, mut commands) = (Vec::new(), Vec::<Command>::new());
        for (name, replies) in names.into_iter().zip(replies.chunks(2)) {
            let skip = match (&replies[0], &replies[1]) {
                (Reply::Text(type_name), Reply::Integer(ttl_ms)) => match type_named(type_name) {
                    _ if *ttl_ms < -1 || &type_name[..] == b"none" => Skip::Changed,
                    Err(skip) => skip,
                    Ok(value_type) => {
                        let (length_command, read_command) = commands_of(value_type);
                        let ttl = u64::try_from(*ttl_ms).ok().map(Duration::from_millis);
                        commands.push(vec![length_command.into(), name.clone()]);
                        keys.push(Key {
                            stored: stored_key(self.database, name.clone()),
                            name,
                            value_type,
                            length_command,
                            read_command,
                            expires: ttl.and_then(|ttl| asked_at.checked_add(ttl)),
                            length: 0,
                            staging: None,
                            staged_bytes: 0,
                            cursor: "0".into(),
                            offset: 0,
                            state: State::Reading,
                        });
                        continue;
                    }
                },
                (Reply::Text(_), reply) | (reply, _) => self.reason(reply)?,
            };
            self.report.skip(self.database, &name, &skip)?;
        }
        let max_bytes = self.target.max_item_bytes();
        for (key, reply) in keys.iter_mut().zip(self.source.pipeline(&commands).await?) {
            match reply {
                Reply::Integer(length) if key.value_type == ValueType::String && length > max_bytes as i64 => {
                    key.state = State::Skipped(Skip::TooLarge(max_bytes));
                }
                Reply::Integer(length) => key.length = length.try_into().unwrap_or(0),
                reply => key.state = State::Skipped(self.reason(&reply)?),
            }
        }
        Ok(keys)
    }

    /// Reads the first page of every key. Redis returns a page atomically, so a key that fits one is whole.
    async fn copy(&mut self, mut keys: Vec<Key>) -> Result<(), Fault> {
        self.stage_pages(&mut keys).await?;
        let (large, finished): (Vec<Key>, Vec<Key>) =
            keys.into_iter().partition(|key| matches!(key.state, State::Reading));
        self.publish(finished).await?;
        self.report.progress();
        for mut key in large {
            if self.report.tracks_changes() {
                self.stage_rest(std::slice::from_mut(&mut key)).await?;
                self.publish(vec![key]).await?;
            } else {
                self.copy_large(key).await?;
            }
        }
        Ok(())
    }

    /// Reads a collection again from its start, under a watch.
    async fn copy_large(&mut self, mut key: Key) -> Result<(), Fault> {
        for _ in 0..ATTEMPTS {
            self.target.apply(key.staging.iter().map(|staging| vec![delete(staging)]).collect()).await?;
            self.report.count(0, -key.staged_bytes);
            let watch = Watch::start(self.source.primary_of(&key.name), &key.name, key.probes()).await?;
            let mut keys = self.describe(vec![key.name.clone()]).await?;
            self.stage_rest(&mut keys).await?;
            let is_watching = watch.is_watching;
            let has_changed = watch.has_changed(self.source.primary_of(&key.name)).await?;
            keys.iter().filter(|_| !is_watching && !has_changed).for_each(|key| self.report.warn_unwatched(&key.name));
            match keys.pop_if(|_| has_changed) {
                Some(changed) => key = changed,
                None => return self.publish(keys).await,
            }
        }
        self.publish(vec![Key { state: State::Skipped(Skip::Busy), ..key }]).await
    }

    async fn stage_rest(&mut self, keys: &mut [Key]) -> Result<(), Fault> {
        for key in keys.iter_mut().filter(|key| matches!(key.state, State::Reading) && !key.has_pages()) {
            self.stage_stream(key).await?;
        }
        while keys.iter().any(Key::has_pages) {
            self.stage_pages(keys).await?;
            self.report.progress();
        }
        Ok(())
    }

    async fn stage_stream(&mut self, key: &mut Key) -> Result<(), Fault> {
        self.report.found_stream(&key.stored);
        let staging = key.staging.insert(self.target.staging_key(&key.stored));
        let copied = StreamCopy { source: self.source, target: self.target, name: &key.name, staging }.run().await;
        (key.state, key.staged_bytes) = match copied {
            Ok(bytes) => (State::Read(Bytes::new()), bytes.cast_signed()),
            Err(Stop::Skipped(skip)) => (State::Skipped(skip), 0),
            Err(Stop::Refused(reply)) => (State::Skipped(self.reason(&reply)?), 0),
            Err(Stop::Failed(failure)) => return Err(failure),
        };
        self.report.count(0, key.staged_bytes);
        Ok(())
    }

    async fn stage_pages(&mut self, keys: &mut [Key]) -> Result<(), Fault> {
        let reading: Vec<usize> = (0..keys.len()).filter(|at| keys[*at].has_pages()).collect();
        let commands: Vec<Command> = reading.iter().map(|at| keys[*at].next_read()).collect();
        let (mut groups, mut owners) = (Vec::new(), Vec::new());
        for (at, reply) in reading.into_iter().zip(self.source.pipeline(&commands).await?) {
            let key = &mut keys[at];
            match key.take(reply, self.target.max_item_bytes()) {
                Ok(Ok(chunks)) => {
                    for chunk in chunks {
                        let is_first = key.staging.is_none();
                        let staging = key.staging.get_or_insert_with(|| self.target.staging_key(&key.stored));
                        self.report.count(0, chunk.len() as i64);
                        key.staged_bytes += chunk.len() as i64;
                        groups.push(stage(staging, key.value_type, chunk, is_first));
                        owners.push(at);
                    }
                }
                Ok(Err(skip)) => key.state = State::Skipped(skip),
                Err(reply) => key.state = State::Skipped(self.reason(&reply)?),
            }
        }
        for (at, result) in owners.into_iter().zip(self.target.apply(groups).await?) {
            if !result.existed {
                keys[at].state = State::Skipped(Skip::Evicted);
            }
        }
        Ok(())
    }

    async fn publish(&mut self, keys: Vec<Key>) -> Result<(), Fault> {
        let (mut groups, mut written, mut skipped) = (Vec::<Group>::new(), Vec::new(), Vec::new());
        for key in keys {
            let expiry = key.expiry();
            let Key { name, stored, value_type, staging, state, .. } = key;
            match (state, expiry, staging) {
                (State::Read(value), Some(expiry), None) if value_type == ValueType::String => {
                    written.push((name, None, value.len()));
                    groups.push(self.target.put(&stored, value, expiry));
                }
                (State::Read(_), Some(expiry), Some(staging)) => {
                    groups.push(self.target.publish(&stored, &staging, value_type, expiry));
                    written.push((name, Some(staging), 0));
                }
                (State::Skipped(skip), _, staging) => skipped.push((name, staging, skip)),
                (_, _, staging) => skipped.push((name, staging, Skip::Changed)),
            }
        }
        for ((name, staging, bytes), result) in written.into_iter().zip(self.target.apply(groups).await?) {
            match result.status() {
                CacheStatus::Ok => self.report.count(1, (name.len() + bytes) as i64),
                CacheStatus::ConditionFailed => skipped.push((name, staging, Skip::Exists)),
                _ => skipped.push((name, staging, Skip::Evicted)),
            }
        }
        let unused = skipped.iter().filter_map(|(_, staging, _)| staging.as_ref());
        self.target.apply(unused.map(|staging| vec![delete(staging)]).collect()).await?;
        skipped.iter().try_for_each(|(name, _, skip)| self.report.skip(self.database, name, skip))
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::elements::Unpack;

    use super::*;

    #[test]
    fn chunks_fit_the_limit_and_keep_entries_whole() {
        let items: Vec<_> = (0..20).map(|byte| Reply::Text(vec![byte; 200].into())).collect();
        let Ok(packed) = chunks(ValueType::Hash, &items, 1024) else { panic!("the entries fit") };
        assert_eq!(packed.iter().map(|chunk| Unpack(chunk).count()).collect::<Vec<_>>(), [4; 5]);
        assert!(matches!(chunks(ValueType::Hash, &items, 400), Err(Skip::TooLarge(400))));
    }
}
