//! Finding the cache topic, and the commands about all of its keys.

use bytes::Bytes;
use lockgate_wire::cache::MAX_SCAN_KEYS;
use lockgate_wire::proto::{self, ScanCache, ScanCacheOk, TopicKind};
use lockgate_wire::{Error, ErrorKind};

use crate::commands::{SYNTAX_ERROR, integer, is};
use crate::glob;
use crate::io::Shared;
use crate::reply::Failure;

/// Steps of pattern matching per SCAN, a few milliseconds' worth.
const MATCH_STEPS: usize = 8 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Topic {
    pub(crate) id: u64,
    pub(crate) partitions: u32,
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
            Ok(Topic { id: topic.topic_id, partitions: topic.partitions.len() as u32 })
        }
        None => {
            let message =
                format!("topic {name} is not a cache; set resp.topic to one that was created with --kind cache");
            Err(Error::new(ErrorKind::InvalidRequest, message))
        }
    }
}

pub(crate) async fn dbsize(io: &Shared, topic: Topic) -> Result<(), Failure> {
    let mut keys = 0_u64;
    for partition in 0..topic.partitions {
        let totals: ScanCacheOk = io.call(ScanCache { topic_id: topic.id, partition, ..ScanCache::default() }).await?;
        keys = keys.saturating_add(totals.total_keys);
    }
    io.reply(|replies| replies.integer(keys.cast_signed()));
    Ok(())
}

/// A cursor is a partition and a position in it, and stays below 2^53 for JavaScript clients.
pub(crate) async fn scan(io: &Shared, topic: Topic, arguments: &[Bytes]) -> Result<(), Failure> {
    let cursor: u64 =
        std::str::from_utf8(&arguments[0]).ok().and_then(|text| text.parse().ok()).ok_or("invalid cursor")?;
    let (mut pattern, mut limit, mut wants_strings) = (Bytes::from_static(b"*"), 10, true);
    for option in arguments[1..].chunks(2) {
        match option {
            [name, value] if is(name, "match") => pattern = value.clone(),
            [name, value] if is(name, "type") => wants_strings = is(value, "string"),
            [name, value] if is(name, "count") && integer(value)? > 0 => limit = integer(value)?,
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    let (mut limit, prefix) = (limit.min(MAX_SCAN_KEYS.into()) as u32, pattern.slice(..glob::prefix_length(&pattern)));
    let (mut partition, mut position) = ((cursor >> 32) as u32, cursor as u32);
    let (mut keys, mut budget, mut bytes) = (Vec::new(), MATCH_STEPS, 0);
    while wants_strings && partition < topic.partitions && limit > 0 && bytes < lockgate_wire::cache::RESPONSE_BYTES {
        let request = ScanCache { topic_id: topic.id, partition, cursor: position, limit, prefix: prefix.clone() };
        let page: ScanCacheOk = io.call(request).await?;
        limit = limit.saturating_sub(page.keys.len() as u32);
        for proto::CacheKey { key, .. } in page.keys {
            bytes += key.len();
            let is_match = glob::matches(&pattern, &key, &mut budget);
            keys.extend(
                is_match.ok_or("the pattern is too costly to match; simplify it, or lower COUNT")?.then_some(key),
            );
        }
        (partition, position) = page.next.map_or((partition + 1, 0), |next| (partition, next));
        if page.next.is_some() {
            break;
        }
    }
    let is_done = !wants_strings || partition >= topic.partitions;
    io.reply(|replies| {
        replies.array(2);
        replies.bulk(if is_done { 0 } else { u64::from(partition) << 32 | u64::from(position) }.to_string());
        replies.array(keys.len());
        keys.iter().for_each(|key| replies.bulk(key));
    });
    Ok(())
}
