//! Finding the cache topic, and the commands about all of its keys.

use std::hash::{DefaultHasher, Hasher};

use bytes::Bytes;
use lockgate_wire::cache::{MAX_OPS, MAX_SCAN_KEYS, RESPONSE_BYTES, partition_of, split_database, stored_key};
use lockgate_wire::error::Advice;
use lockgate_wire::proto::{self, CacheAction, CacheOk, CacheOp, CacheWriter, ScanCache, ScanCacheOk, TopicKind};
use lockgate_wire::{Error, ErrorKind, glob};

use crate::commands::{SYNTAX_ERROR, integer, is};
use crate::io::Shared;
use crate::reply::{Failure, Replies};

/// Steps of pattern matching per page of keys, a few milliseconds' worth.
const MATCH_STEPS: usize = 8 << 20;
/// The limits of a reply to KEYS.
const MAX_LISTED_KEYS: usize = 100_000;
const MAX_LISTED_BYTES: usize = 16 << 20;
/// RANDOMKEY chooses among this many neighbors, which evens out the gaps between their hashes.
const SAMPLED_KEYS: u32 = 16;
/// The pause between the pages of a whole listing, in which the shard does its other work.
const PAGE_PAUSE_MS: u64 = 1;

#[derive(Clone, Copy)]
pub(crate) struct Topic {
    pub(crate) id: u64,
    pub(crate) partitions: u32,
    pub(crate) hash_tags: bool,
    pub(crate) splits_transactions: bool,
}

impl Topic {
    /// A cache that does not exist, which reads find empty.
    pub(crate) const MISSING: Self = Self { id: 0, partitions: 0, hash_tags: false, splits_transactions: false };

    pub(crate) fn exists(&self) -> bool {
        self.partitions > 0
    }

    pub(crate) fn partition_of(&self, stored_key: &[u8]) -> u32 {
        partition_of(stored_key, self.partitions, self.hash_tags)
    }
}

/// The keys that a command is about.
pub(crate) struct Selection {
    /// `None`: all databases.
    database: Option<u32>,
    pattern: Bytes,
}

impl Selection {
    pub(crate) fn matching(database: u32, pattern: Bytes) -> Self {
        Self { database: Some(database), pattern }
    }

    /// Parses FLUSHDB or FLUSHALL.
    pub(crate) fn flushed(database: u32, words: &[Bytes]) -> Result<Self, Failure> {
        if words.len() > 2 || words.get(1).is_some_and(|mode| !is(mode, "sync") && !is(mode, "async")) {
            return Err(SYNTAX_ERROR.into());
        }
        Ok(Self { database: is(&words[0], "flushdb").then_some(database), pattern: "*".into() })
    }

    /// What all of its stored keys start with.
    pub(crate) fn prefix(&self) -> Bytes {
        stored_key(self.database.unwrap_or(0), self.pattern.slice(..glob::prefix_length(&self.pattern)))
    }

    pub(crate) fn filter(&self, stored_keys: impl IntoIterator<Item = Bytes>) -> Result<Vec<Bytes>, Failure> {
        const TOO_COSTLY: &str = "the pattern is too costly to match; simplify it, or use SCAN with a lower COUNT";
        let (mut selected, mut budget) = (Vec::new(), MATCH_STEPS);
        for stored in stored_keys {
            let (database, key) = split_database(&stored);
            if self.database.is_none_or(|own| own == database)
                && glob::matches(&self.pattern, key, &mut budget).ok_or(TOO_COSTLY)?
            {
                selected.push(stored);
            }
        }
        Ok(selected)
    }
}

/// The names that clients know stored keys by.
pub(crate) fn names(stored_keys: &[Bytes]) -> Vec<&[u8]> {
    stored_keys.iter().map(|stored| split_database(stored).1).collect()
}

/// Looks up a cache, and creates a missing one if the principal may.
pub(crate) async fn find_or_create(io: &Shared, name: &str) -> Result<Topic, Error> {
    let missing = match find(io, name).await {
        Err(error) if error.kind == ErrorKind::TopicNotFound => error,
        found => return found,
    };
    let request = proto::CreateTopic { name: name.into(), kind: TopicKind::Cache as i32, ..Default::default() };
    match io.call::<proto::CreateTopicOk>(request).await {
        Err(error) if error.kind == ErrorKind::Forbidden => Err(missing),
        // Another connection may have been faster.
        Err(error) => find(io, name).await.map_err(|_| {
            let kind = if error.advice() == Advice::Unknown { ErrorKind::Overloaded } else { error.kind };
            Error::new(kind, format!("cannot create the cache {name}: {}", error.message))
        }),
        Ok(_) => find(io, name).await,
    }
}

/// Looks up a cache by its full name.
pub(crate) async fn find(io: &Shared, name: &str) -> Result<Topic, Error> {
    let response: proto::TopologyOk = io.call(proto::Topology { topics: vec![name.into()] }).await?;
    let topic = response.topics.into_iter().next().unwrap_or_default();
    match topic.error.clone().map(Error::from_proto) {
        Some(error) if error.kind == ErrorKind::TopicNotFound => {
            let message =
                format!("the cache does not exist; create it with: lockgate topic create {name} --kind cache");
            Err(Error::new(error.kind, message))
        }
        Some(error) => Err(error),
        None if topic.kind() == TopicKind::Cache && !topic.partitions.is_empty() => {
            let proto::TopicTopology { topic_id: id, hash_tags, splits_transactions, .. } = topic;
            Ok(Topic { id, partitions: topic.partitions.len() as u32, hash_tags, splits_transactions })
        }
        None => {
            let message =
                format!("topic {name} is not a cache; set resp.topic to one that was created with --kind cache");
            Err(Error::new(ErrorKind::InvalidRequest, message))
        }
    }
}

/// A cache that does not exist has no settings and no partitions.
pub(crate) async fn describe(io: &Shared, name: &str) -> Result<proto::DescribeTopicOk, Error> {
    match io.call(proto::DescribeTopic { name: name.into() }).await {
        Err(error) if error.kind == ErrorKind::TopicNotFound => Ok(proto::DescribeTopicOk::default()),
        described => described,
    }
}

pub(crate) async fn dbsize(io: &Shared, topic: Topic, database: u32) -> Result<(), Failure> {
    let mut keys = 0_u64;
    for partition in 0..topic.partitions {
        let totals: ScanCacheOk = io.call(ScanCache { topic_id: topic.id, partition, ..ScanCache::default() }).await?;
        let of_database = |usage: proto::CacheUsage| usage.databases.get(database as usize).map_or(0, |one| one.keys);
        keys = keys.saturating_add(totals.usage.map_or(totals.total_keys, of_database));
    }
    io.reply(|replies| replies.integer(keys.cast_signed()));
    Ok(())
}

/// A listing in progress.
pub(crate) struct Scan {
    pub(crate) selection: Selection,
    /// The name of the only type that is listed.
    value_type: Option<Bytes>,
    partition: u32,
    position: u32,
    limit: u32,
}

impl Scan {
    fn whole(selection: Selection) -> Self {
        Self { selection, value_type: None, partition: 0, position: 0, limit: MAX_SCAN_KEYS }
    }

    /// Starts at a random place.
    pub(crate) fn sample(database: u32, partitions: u32, random: u64) -> Self {
        let (partition, position) = ((random >> 32) as u32 % partitions.max(1), random as u32);
        Self { partition, position, limit: SAMPLED_KEYS, ..Self::whole(Selection::matching(database, "*".into())) }
    }

    /// A cursor is a partition and a position in it, and stays below 2^53 for JavaScript clients.
    pub(crate) fn parse(database: u32, arguments: &[Bytes]) -> Result<Self, Failure> {
        let cursor: u64 =
            std::str::from_utf8(&arguments[0]).ok().and_then(|text| text.parse().ok()).ok_or("invalid cursor")?;
        let (mut pattern, mut limit, mut value_type) = (Bytes::from_static(b"*"), 10, None);
        for option in arguments[1..].chunks(2) {
            match option {
                [name, value] if is(name, "match") => pattern = value.clone(),
                [name, value] if is(name, "type") => value_type = Some(value.clone()),
                [name, value] if is(name, "count") && integer(value)? > 0 => limit = integer(value)?,
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        let (selection, limit) = (Selection::matching(database, pattern), limit.min(MAX_SCAN_KEYS.into()) as u32);
        Ok(Self { selection, value_type, partition: (cursor >> 32) as u32, position: cursor as u32, limit })
    }

    fn has_more(&self, topic: Topic) -> bool {
        self.partition < topic.partitions
    }

    /// The request for the next keys of the current partition that have the selection's prefix.
    pub(crate) fn request(&self, topic_id: u64) -> ScanCache {
        let (partition, cursor, limit, prefix) = (self.partition, self.position, self.limit, self.selection.prefix());
        ScanCache { topic_id, partition, cursor, limit, prefix }
    }

    /// Moves past a page, and returns its keys of the wanted type.
    pub(crate) fn advance(&mut self, page: ScanCacheOk) -> Vec<Bytes> {
        (self.partition, self.position) = page.next.map_or((self.partition + 1, 0), |next| (self.partition, next));
        let is_wanted =
            |listed: &proto::CacheKey| self.value_type.as_ref().is_none_or(|name| is(name, listed.value_type().name()));
        page.keys.into_iter().filter(is_wanted).map(|listed| listed.key).collect()
    }

    async fn page(&mut self, io: &Shared, topic: Topic) -> Result<Vec<Bytes>, Failure> {
        Ok(self.advance(io.call(self.request(topic.id)).await?))
    }

    async fn selected_page(&mut self, io: &Shared, topic: Topic) -> Result<Vec<Bytes>, Failure> {
        if self.position > 0 {
            let at = io.with(|io| io.now.mono.plus_ms(PAGE_PAUSE_MS));
            io.clock().until(at, || false).await;
        }
        let page = self.page(io, topic).await?;
        self.selection.filter(page)
    }
}

pub(crate) async fn scan(io: &Shared, topic: Topic, mut scan: Scan) -> Result<(), Failure> {
    let (mut keys, mut bytes) = (Vec::new(), 0);
    while scan.has_more(topic) && scan.limit > 0 && bytes < RESPONSE_BYTES {
        let page = scan.page(io, topic).await?;
        scan.limit = if scan.position > 0 { 0 } else { scan.limit.saturating_sub(page.len() as u32) };
        bytes += page.iter().map(Bytes::len).sum::<usize>();
        keys.extend(page);
    }
    let keys = scan.selection.filter(keys)?;
    let cursor = if scan.has_more(topic) { u64::from(scan.partition) << 32 | u64::from(scan.position) } else { 0 };
    io.reply(|replies| {
        replies.array(2);
        replies.bulk(cursor.to_string());
        replies.strings(&names(&keys));
    });
    Ok(())
}

pub(crate) async fn keys(io: &Shared, topic: Topic, selection: Selection) -> Result<(), Failure> {
    let (mut scan, mut keys, mut bytes) = (Scan::whole(selection), Vec::new(), 0);
    while scan.has_more(topic) {
        for key in scan.selected_page(io, topic).await? {
            bytes += key.len();
            // A slice would keep its whole page in memory.
            keys.push(Bytes::copy_from_slice(&key));
        }
        if keys.len() > MAX_LISTED_KEYS || bytes > MAX_LISTED_BYTES {
            return Err(
                format!("the reply exceeds {MAX_LISTED_KEYS} keys or {MAX_LISTED_BYTES} bytes; use SCAN").into()
            );
        }
    }
    io.reply(|replies| replies.strings(&names(&keys)));
    Ok(())
}

pub(crate) fn scramble(seed: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(seed);
    hasher.finish()
}

pub(crate) fn reply_with_any(stored_keys: &[Bytes], random: u64, replies: &mut Replies) {
    match (random as usize).checked_rem(stored_keys.len()) {
        Some(at) => replies.bulk(split_database(&stored_keys[at]).1),
        None => replies.null(),
    }
}

pub(crate) async fn random_key(io: &Shared, topic: Topic, database: u32, random: u64) -> Result<(), Failure> {
    let (mut scan, mut keys) = (Scan::sample(database, topic.partitions, random), Vec::new());
    // To the end, and then from the start.
    for _ in 0..2 {
        while keys.is_empty() && scan.has_more(topic) {
            keys = scan.selected_page(io, topic).await?;
            scan.limit = MAX_SCAN_KEYS;
        }
        scan.partition = 0;
    }
    io.reply(|replies| reply_with_any(&keys, random, replies));
    Ok(())
}

/// Deletes page by page, so that a large cache stalls no replica. Keys that are written meanwhile may remain.
pub(crate) async fn flush(
    io: &Shared,
    topic: Topic,
    selection: Selection,
    writer: &mut CacheWriter,
) -> Result<(), Failure> {
    let mut scan = Scan::whole(selection);
    while scan.has_more(topic) {
        let partition = scan.partition;
        for keys in scan.selected_page(io, topic).await?.chunks(MAX_OPS) {
            writer.sequence += 1;
            let request = |resent_after_ms| {
                let ops = keys
                    .iter()
                    .map(|key| CacheOp { is_flush: true, ..CacheOp::new(CacheAction::Delete, key.clone()) })
                    .collect();
                proto::Cache {
                    waited_ms: 0,
                    tracker_id: 0,
                    accepts_faults: true,
                    topic_id: topic.id,
                    partition,
                    ops,
                    writer: Some(CacheWriter { resent_after_ms, ..*writer }),
                }
            };
            let _: CacheOk = io.write(request).await?;
        }
    }
    io.reply(|replies| replies.status("OK"));
    Ok(())
}
