//! Reading records without leasing them: from positions onwards, or the newest ones.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use lockgate_catalog::access::quota::Quota;
use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_client::{ClientError, Fetched, Start, Topic};
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, decode, split};
use lockgate_wire::name::shown;
use lockgate_wire::{ErrorKind, Offset};
use utoipa_axum::routes;

use super::merge::Merge;
use super::quotas::check_rate;
use super::record::{MAX_RESPONSE_BYTES, Presentation, Record};
use super::{MAX_WAIT_MS, PAGE, Routes, TopicPath};
use crate::error::{ApiError, Result, bounded, too_many};
use crate::extract::{Path, Query};
use crate::random;
use crate::session::{Session, TIMEOUT};

/// How long one of several partitions may hold up the others.
pub(super) const PARTITION_TIMEOUT: Duration = Duration::from_secs(1);
/// Partitions that are asked at once. It stays below a session's limit of requests in flight.
pub(super) const CONCURRENCY: usize = 256;
/// The bytes of one fetch.
const FETCH_BYTES: u32 = 512 << 10;
/// A merge reads this many partitions at once, and this much of each.
const MERGE_CONCURRENCY: usize = 16;
const MERGE_FETCH_BYTES: u32 = 64 << 10;
/// A search for the newest records examines this many times the limit, over all partitions.
const NEWEST_EFFORT: usize = 16;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(fetch))
}

#[derive(serde::Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    Time,
}

parameters! {
    Read in Query {
        /// Where each partition starts: `earliest` (default), `latest`, an offset, `last:COUNT`, `time:UNIX_MS` or
        /// `cursor:NAME`. `newest` selects the latest records of all partitions together.
        from: Option<String>,
        /// The `next` of an earlier response. It overrides `from` for the partitions that it names.
        positions: Option<String>,
        /// `time` returns the records with the earliest timestamps of all partitions, which costs a read of each. By
        /// default, a response is filled from one partition after another.
        #[param(inline)]
        order: Option<Order>,
        /// Only this partition.
        partition: Option<u32>,
        /// Default: 100.
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u32>,
        /// How long to wait if there is no record. Default: 0.
        #[param(maximum = 30000)]
        wait_ms: Option<u32>,
        /// Cuts longer values.
        max_value_bytes: Option<u32>,
        /// Adds `key_decoded` and `value_decoded` through the node's schema registry. Default: false.
        decode: Option<bool>,
    }
}

response! {
    Records {
        /// In offset order within each partition.
        items: Vec<Record>,
        /// The `positions` after these records, as `PARTITION:OFFSET,…`.
        next: String,
        /// Partitions that could not be read now.
        unavailable_partitions: Vec<u32>,
    }
}

pub(super) fn parse_start(text: &str) -> Result<Start> {
    let start = match text.split_once(':') {
        None if text == "earliest" => Some(Start::Earliest),
        None if text == "latest" => Some(Start::Latest),
        None => text.parse().ok().map(|offset| Start::Offset(Offset(offset))),
        Some(("last", count)) => count.parse().ok().map(Start::Last),
        Some(("time", ms)) => ms.parse().ok().map(Start::Time),
        Some(("cursor", name)) => Some(Start::Cursor(name.into())),
        Some(_) => None,
    };
    let expected = "earliest, latest, an offset, last:COUNT, time:UNIX_MS or cursor:NAME";
    start.ok_or_else(|| ApiError::invalid(format!("invalid position `{}`; expected {expected}", shown(text))))
}

fn parse_positions(text: &str) -> Result<BTreeMap<u32, Offset>> {
    let (count, max) = (text.split_terminator(',').count(), MAX_PARTITIONS_PER_TOPIC as usize);
    if count > max {
        return Err(too_many("positions", count, max));
    }
    let parse = |entry: &str| {
        entry
            .split_once(':')
            .and_then(|(partition, offset)| Some((partition.parse().ok()?, Offset(offset.parse().ok()?))))
    };
    let invalid = |entry| ApiError::invalid(format!("invalid position `{}`; expected PARTITION:OFFSET", shown(entry)));
    text.split_terminator(',').map(|entry| parse(entry).ok_or_else(|| invalid(entry))).collect()
}

/// Runs a request for one of `count` partitions. `None`: that partition is unavailable, which fails only a sole one.
pub(super) async fn if_available<T>(count: usize, request: impl Future<Output = Result<T>>) -> Result<Option<T>> {
    if_available_within(PARTITION_TIMEOUT, count, request).await
}

pub(super) async fn if_available_within<T>(
    timeout: Duration,
    count: usize,
    request: impl Future<Output = Result<T>>,
) -> Result<Option<T>> {
    if count == 1 { request.await.map(Some) } else { unless_unavailable(timeout, request).await }
}

/// Runs a request for one partition. `None`: that partition is unavailable, even if it is the only one.
pub(super) async fn unless_unavailable<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T>>,
) -> Result<Option<T>> {
    match tokio::time::timeout(timeout, request).await {
        Ok(Err(error)) if !error.is_transient() => Err(error),
        outcome => Ok(outcome.ok().and_then(Result::ok)),
    }
}

/// The result of one of the client's partial listings, which fail if no partition responds. `None`: none did.
pub(super) fn if_any_responded<T>(listing: std::result::Result<T, ClientError>) -> Result<Option<T>> {
    match listing {
        Err(ClientError::Unavailable { .. }) => Ok(None),
        listing => Ok(Some(listing?)),
    }
}

/// Fetch records
///
/// To follow a topic, repeat the request with `positions` set to the response's `next`, and a `wait_ms`.
#[utoipa::path(get, path = in_topic!("/records"), params(TopicPath, Read),
    responses((status = 200, description = "Up to the limit, or about 4 MiB.", body = Records)))]
async fn fetch(mut session: Session, Path(path): Path<TopicPath>, Query(read): Query<Read>) -> Result<Json<Records>> {
    let limit = bounded("limit", read.limit.unwrap_or(100), 1..=PAGE)? as usize;
    let wait = Duration::from_millis(bounded("wait_ms", read.wait_ms.unwrap_or(0), 0..=MAX_WAIT_MS)?.into());
    let topic = session.topology(&path.name()).await?;
    check_rate(&session, &topic.name, Quota::ReadRate).await?;
    let partitions: Vec<u32> = read.partition.map_or_else(|| (0..topic.partitions).collect(), |one| vec![one]);
    let given = parse_positions(read.positions.as_deref().unwrap_or_default())?;
    let is_newest = read.from.as_deref() == Some("newest");
    let from = match read.from.as_deref().unwrap_or("earliest") {
        "newest" => Start::Last((NEWEST_EFFORT * limit / partitions.len().max(1)).clamp(1, limit) as u64),
        text => parse_start(text)?,
    };
    let keeps_newest = is_newest && given.is_empty();
    let presentation = Presentation::new(&session.api, read.max_value_bytes, read.decode);
    let mut scan = Scan {
        topic,
        limit,
        presentation,
        keeps_newest,
        max_bytes: MAX_RESPONSE_BYTES.min(session.api.0.node.response_allowance()),
        partitions,
        ranges: BTreeMap::new(),
        unavailable: Vec::new(),
        records: Vec::new(),
        bytes: 0,
    };
    if is_newest && matches!(read.order, Some(Order::Time)) {
        return Err(ApiError::invalid("order=time reads forward; use another `from` than newest"));
    }
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        scan.locate(&session, &from, &given).await?;
        let outcome = match read.order {
            Some(Order::Time) => scan.merge(&session).await,
            None => scan.read(&session).await,
        };
        match outcome {
            // Records were deleted since the start was located. That is an error only for an offset that was given.
            Err(error) if error.is(ErrorKind::OffsetOutOfRange) && tokio::time::Instant::now() < deadline => {}
            outcome => break outcome?,
        }
    }
    if scan.records.is_empty() && !wait.is_zero() && !scan.ranges.is_empty() {
        session.is_reusable = false;
        session.is_reusable = scan.wait(&session, wait).await?;
    }
    if scan.records.is_empty() && scan.unavailable.len() == scan.partitions.len() {
        return Err(ApiError::http(503, "no partition of the topic is available"));
    }
    let records = scan.records.iter_mut().map(|(_, record)| (scan.topic.name.as_str(), record));
    presentation.decode(&session.api, records.collect()).await;
    Ok(Json(scan.finish()))
}

/// One request's progress through a topic.
struct Scan {
    topic: Topic,
    limit: usize,
    presentation: Presentation,
    /// At the limit, older records are dropped instead of ending the scan.
    keeps_newest: bool,
    max_bytes: usize,
    partitions: Vec<u32>,
    /// Each partition's position, and its readable end when the request began.
    ranges: BTreeMap<u32, (Offset, Offset)>,
    unavailable: Vec<u32>,
    /// Each with a time that never decreases within its partition.
    records: Vec<(i64, Record)>,
    bytes: usize,
}

impl Scan {
    /// Finds each partition's range, and discards what an earlier attempt has read.
    async fn locate(&mut self, session: &Session, from: &Start, given: &BTreeMap<u32, Offset>) -> Result<()> {
        self.ranges.clear();
        self.unavailable.clear();
        self.records.clear();
        self.bytes = 0;
        let (topic, count) = (&self.topic, self.partitions.len());
        let ranges = stream::iter(self.partitions.clone()).map(|partition| async move {
            let from = given.get(&partition).map_or_else(|| from.clone(), |offset| Start::Offset(*offset));
            (partition, if_available(count, range(session, topic, partition, from)).await)
        });
        for (partition, range) in ranges.buffered(CONCURRENCY).collect::<Vec<_>>().await {
            let range = range?;
            if range.is_none() {
                self.unavailable.push(partition);
            }
            // An unavailable partition keeps its position for the next request.
            let range = range.or_else(|| given.get(&partition).map(|offset| (*offset, *offset)));
            self.ranges.extend(range.map(|range| (partition, range)));
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        !self.keeps_newest && (self.records.len() >= self.limit || self.bytes >= self.max_bytes)
    }

    /// Starts at a random partition, so that a busy one does not starve the others.
    async fn read(&mut self, session: &Session) -> Result<()> {
        let (mut order, deadline) =
            (self.ranges.keys().copied().collect::<Vec<_>>(), tokio::time::Instant::now() + TIMEOUT);
        let first = random()? as usize % order.len().max(1);
        order.rotate_left(first);
        for partition in order {
            while let (position, end) = self.ranges[&partition]
                && position < end
                && !self.is_full()
                && tokio::time::Instant::now() < deadline
            {
                let fetch =
                    async { Ok(session.fetch(&self.topic, partition, position, FETCH_BYTES, Duration::ZERO).await?) };
                match if_available(self.partitions.len(), fetch).await? {
                    Some(fetched) if fetched.next_offset > position => self.take(partition, fetched).await?,
                    Some(_) => break,
                    None => {
                        self.unavailable.push(partition);
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads each partition until its records are too late for this response.
    async fn merge(&mut self, session: &Session) -> Result<()> {
        let (mut merge, deadline) = (Merge::new(self.limit, self.presentation), tokio::time::Instant::now() + TIMEOUT);
        let (topic, count) = (&self.topic, self.partitions.len());
        let mut open: Vec<u32> = self.ranges.keys().copied().collect();
        loop {
            open.retain(|partition| {
                self.ranges[partition].0 < self.ranges[partition].1 && !merge.stops.contains_key(partition)
            });
            if open.is_empty() || tokio::time::Instant::now() >= deadline {
                break;
            }
            let fetches = open.split_off(open.len().saturating_sub(MERGE_CONCURRENCY)).into_iter().map(|partition| {
                let (position, end) = self.ranges[&partition];
                let fetch = async move {
                    Ok(session.fetch(topic, partition, position, MERGE_FETCH_BYTES, Duration::ZERO).await?)
                };
                async move { (partition, position..end, if_available(count, fetch).await) }
            });
            for (partition, offsets, fetched) in join_all(fetches).await {
                match fetched? {
                    Some(fetched) if fetched.next_offset > offsets.start => {
                        self.ranges.insert(partition, (fetched.next_offset, offsets.end));
                        merge.add(partition, offsets.start, fetched).await?;
                        open.push(partition);
                    }
                    Some(_) => {}
                    None => self.unavailable.push(partition),
                }
            }
        }
        self.unavailable.extend(open);
        for (partition, stop) in &merge.stops {
            self.ranges.entry(*partition).and_modify(|(position, _)| *position = *stop);
        }
        self.records = merge.finish();
        Ok(())
    }

    /// Waits for a record in any partition. Returns whether no fetch is left waiting in the session.
    async fn wait(&mut self, session: &Session, wait: Duration) -> Result<bool> {
        let topic = self.topic.clone();
        let fetches = stream::iter(self.ranges.clone()).map(|(partition, (position, _))| {
            let topic = &topic;
            async move { (partition, session.fetch(topic, partition, position, 1, wait).await) }
        });
        let mut left = self.ranges.len();
        // All partitions wait at once; the default of `limits.unanswered_requests` allows that for any topic.
        let mut fetches =
            std::pin::pin!(fetches.buffer_unordered(left).take_until(tokio::time::sleep(wait + PARTITION_TIMEOUT)));
        while self.records.is_empty() {
            let (partition, fetched) = tokio::select! {
                next = fetches.next() => if let Some(next) = next { next } else { break },
                error = session.api.drained() => return Err(error),
            };
            left -= 1;
            match fetched.map_err(ApiError::from) {
                Ok(fetched) => self.take(partition, fetched).await?,
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error),
            }
        }
        // A shutdown also ends the fetches, which may be noticed first.
        if self.records.is_empty() && session.api.is_draining() {
            return Err(ApiError::shutting_down());
        }
        Ok(left == 0)
    }

    async fn take(&mut self, partition: u32, fetched: Fetched) -> Result<()> {
        let (mut position, end) = self.ranges[&partition];
        let mut time = self
            .records
            .iter()
            .filter(|(_, record)| record.partition == partition)
            .map(|(time, _)| *time)
            .max()
            .unwrap_or(i64::MIN);
        for (at, batch) in split(fetched.batches).enumerate() {
            if self.is_full() {
                break;
            }
            let corrupt = |error| ClientError::Corrupt { partition, offset: position, error };
            let batch = batch.and_then(|batch| decode(batch, MAX_DECOMPRESSED_BYTES)).map_err(corrupt)?;
            time = time.max(fetched.append_time_ms.get(at).copied().unwrap_or(time));
            for (offset, record) in batch.records {
                if offset >= position && !self.is_full() {
                    let record = Record::new(partition, offset, record, self.presentation);
                    (position, self.bytes) = (Offset(offset.0 + 1), self.bytes + record.size());
                    self.records.push((time, record));
                }
            }
            self.drop_oldest();
            // A small compressed batch can take long to decode, and other requests share this thread.
            tokio::task::yield_now().await;
        }
        self.ranges.insert(partition, (if self.is_full() { position } else { fetched.next_offset.max(position) }, end));
        Ok(())
    }

    /// Sorts the records, and keeps the newest within the limits if the request is for those.
    fn drop_oldest(&mut self) {
        self.records.sort_by_key(|(time, record)| (*time, record.partition, record.offset));
        let mut dropped = 0;
        while self.keeps_newest
            && let [(_, oldest), _, ..] = &self.records[dropped..]
            && (self.records.len() - dropped > self.limit || self.bytes > MAX_RESPONSE_BYTES)
        {
            (self.bytes, dropped) = (self.bytes - oldest.size(), dropped + 1);
        }
        self.records.drain(..dropped);
    }

    fn finish(self) -> Records {
        let next: Vec<String> =
            self.ranges.iter().map(|(partition, (offset, _))| format!("{partition}:{offset}")).collect();
        let items = self.records.into_iter().map(|(_, record)| record).collect();
        Records { items, next: next.join(","), unavailable_partitions: self.unavailable }
    }
}

/// The offset that a start position denotes in a partition, and its readable end.
async fn range(session: &Session, topic: &Topic, partition: u32, from: Start) -> Result<(Offset, Offset)> {
    let time = if let Start::Time(ms) = from { Some(ms) } else { None };
    let bounds = session.bounds(topic, partition, time).await?;
    let lockgate_client::Bounds { earliest, high_watermark, stable_offset, at, .. } = bounds;
    let offset = match from {
        Start::Earliest | Start::Positions(_) => earliest,
        Start::Latest => stable_offset,
        Start::Offset(offset) => offset,
        Start::Time(_) => at.map_or(stable_offset, |(offset, _)| offset),
        Start::Last(count) => bounds.last(count),
        Start::Cursor(name) => session.cursors(&topic.name).await?.get(&name, partition).await?.unwrap_or(earliest),
    };
    if !(earliest..=high_watermark).contains(&offset) {
        return Err(ClientError::OffsetOutOfRange { partition, earliest, high_watermark }.into());
    }
    Ok((offset, stable_offset))
}
