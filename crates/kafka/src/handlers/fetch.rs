//! Fetch: one native fetch per partition, under a common byte budget and deadline.
//!
//! A partition without new records gets a native long poll. That stays parked between Kafka requests, so an idle
//! consumer costs no native requests, and a record wakes it without polling.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use lockgate_wire::batch::PREFIX_BYTES;
use lockgate_wire::{Error, proto};

use super::topic_ids::{Address, read_topics};
use crate::context::{Call, Cx};
use crate::errors::{Failure, Outcome, Result, code};
use crate::reader::Reader;
use crate::response::{Body, Writer};
use crate::topics::{self, Topic};

/// The most records in one response, apart from the batch that crosses the limit.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const MAX_WAIT_MS: u64 = 30_000;
/// How long a response without records waits for a slow partition, even if the client allows no wait.
const SLOW_PARTITION_MS: u64 = 500;
/// How long a response with records does.
const STRAGGLER_MS: u64 = 20;
/// Reads at once that are expected to return records.
const MAX_READS: usize = 32;
/// Long polls of one partition in one request.
const MAX_POLLS: u32 = 1_000;
/// How long a parked poll waits.
const PARKED_WAIT_MS: u32 = 10_000;
/// The most that a parked poll asks for. The session is charged for that while it waits.
const PARKED_BYTES: u32 = 64 << 10;

/// A partition's native fetch.
struct Read {
    offset: u64,
    call: Call<proto::FetchOk>,
    /// The bytes that it may return; 0 for a long poll.
    reserved: usize,
    /// The earliest offset and the high watermark, as last seen.
    bounds: Option<(u64, u64)>,
}

/// The native fetches that outlive their Kafka request, by topic id and partition.
#[derive(Default)]
pub(crate) struct Parked {
    reads: BTreeMap<(u64, u32), Read>,
    /// Where the next request starts, so that busy partitions do not starve the others.
    turn: usize,
}

/// One requested partition.
struct Slot {
    /// Its topic's position in the request.
    topic_at: usize,
    index: i32,
    topic: Outcome<Topic>,
    /// The next offset to read.
    offset: u64,
    max_bytes: usize,
    bounds: Option<(u64, u64)>,
    read: Option<Read>,
    records: Vec<Bytes>,
    bytes: usize,
    error: Option<Error>,
    /// It gets no further read in this request.
    is_finished: bool,
    /// Its long polls in this request.
    polls: u32,
}

struct Fetch<'a> {
    cx: &'a Cx,
    slots: Vec<Slot>,
    min_bytes: usize,
    max_bytes: usize,
    bytes: usize,
}

pub(crate) async fn fetch(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let _replica = if request.version < 15 { request.i32()? } else { -1 };
    let (max_wait_ms, min_bytes, max_bytes) = (request.i32()?, request.i32()?, request.i32()?);
    // Without transactions the isolation levels are the same, and the session id 0 declines fetch sessions.
    let _ = (request.i8()?, request.since(7, Reader::i64)?);
    let requested = read_topics(request, |partition| {
        let (_leader_epoch, offset) = (partition.since(9, Reader::i32)?, partition.i64()?);
        let _ = (partition.since(12, Reader::i32)?, partition.since(5, Reader::i64)?);
        Ok((offset, partition.i32()?))
    })?;
    let size = |bytes: i32| (bytes.max(0) as usize).min(MAX_RESPONSE_BYTES);
    let mut fetch =
        Fetch { cx, slots: Vec::new(), min_bytes: size(min_bytes), max_bytes: size(max_bytes).max(1), bytes: 0 };
    let (mut names, mut parked) = (Vec::new(), std::mem::take(&mut cx.parked.borrow_mut().reads));
    let start = cx.now.get();
    for (topic_at, (mut address, partitions)) in requested.into_iter().enumerate() {
        let topic = address.resolve(cx, start).await;
        names.push((address, partitions.len()));
        fetch.slots.extend(partitions.into_iter().map(|(index, (offset, max_bytes))| {
            let read = topic.as_ref().ok().and_then(|topic| parked.remove(&(topic.id, index as u32)));
            let read = read.filter(|read| read.offset == offset as u64);
            // A read that hangs must not keep the budget from the other partitions.
            let read = read.map(|read| Read { reserved: read.reserved.min(1), ..read });
            Slot {
                topic_at,
                index,
                topic: topic.clone(),
                offset: offset as u64,
                max_bytes: size(max_bytes).max(1),
                bounds: read.as_ref().and_then(|read| read.bounds),
                read,
                records: Vec::new(),
                bytes: 0,
                error: None,
                is_finished: topic.is_err(),
                polls: 0,
            }
        }));
    }
    fetch.run((max_wait_ms.max(0) as u64).min(MAX_WAIT_MS)).await;
    cx.fetching_bytes.set(0);
    for slot in &mut fetch.slots {
        if let Ok(topic) = slot.topic {
            parked.extend(slot.read.take().map(|read| ((topic.id, slot.index as u32), read)));
            if let Some(error) = slot.error.take() {
                let error = topics::revise(cx, &names[slot.topic_at].0.name, topic, error).await;
                slot.topic = Err(Failure::of_read(error));
            }
        }
    }
    // Clients leave out partitions whose records they still hold. What a poll of those has returned is read again.
    parked.retain(|_, read| !read.call.is_done());
    cx.parked.borrow_mut().reads = parked;
    Ok(write(request, &names, fetch.slots, cx.throttle_ms.take()))
}

impl Fetch<'_> {
    async fn run(&mut self, max_wait_ms: u64) {
        let start = self.cx.now.get();
        let (deadline, mut slow_deadline) =
            (start.plus_ms(max_wait_ms), start.plus_ms(max_wait_ms.max(SLOW_PARTITION_MS)));
        let first = {
            let mut parked = self.cx.parked.borrow_mut();
            parked.turn = parked.turn.wrapping_add(1);
            parked.turn % self.slots.len().max(1)
        };
        loop {
            let order = (first..self.slots.len()).chain(0..first);
            order.clone().for_each(|at| self.collect(at));
            self.max_bytes = self.max_bytes.min(self.cx.allowance.get());
            let reading = self.start_reads(order);
            let reserved: usize = self.slots.iter().filter_map(|slot| Some(slot.read.as_ref()?.reserved)).sum();
            self.cx.fetching_bytes.set(self.bytes + reserved);
            let (now, has_failed) =
                (self.cx.now.get(), self.slots.iter().any(|slot| slot.error.is_some() || slot.topic.is_err()));
            let has_enough = self.has_enough() || has_failed || self.slots.is_empty();
            if self.bytes > 0 && has_enough {
                slow_deadline = slow_deadline.min(now.plus_ms(STRAGGLER_MS));
            }
            let until = if reading > 0 { slow_deadline } else { deadline };
            if now >= until || (reading == 0 && has_enough) {
                return;
            }
            self.cx
                .until(until, || {
                    self.slots.iter().filter_map(|slot| slot.read.as_ref()).any(|read| read.call.is_done())
                })
                .await;
        }
    }

    fn has_enough(&self) -> bool {
        self.bytes >= self.min_bytes.min(self.max_bytes)
    }

    /// Takes a partition's response, if it has one.
    fn collect(&mut self, at: usize) {
        let slot = &mut self.slots[at];
        let Some(response) = slot.read.as_ref().and_then(|read| read.call.take()) else { return };
        let was_long_poll = slot.read.take().is_some_and(|read| read.reserved == 0);
        let (response, records) = match response {
            Ok(response) => response,
            // A parked poll's error may be old.
            Err(_) if was_long_poll => return slot.bounds = None,
            Err(error) => return (slot.error, slot.is_finished) = (Some(error), true),
        };
        slot.bounds = Some((response.earliest_offset, response.high_watermark));
        let bytes: usize = records.iter().map(Bytes::len).sum();
        // The first batch of a response may exceed every limit, so that the client makes progress.
        if self.bytes > 0
            && (self.bytes + bytes > self.max_bytes || (slot.bytes > 0 && slot.bytes + bytes > slot.max_bytes))
        {
            slot.is_finished = true;
        } else if bytes > 0 {
            slot.records.extend(records);
            (slot.offset, slot.bytes, self.bytes) = (response.next_offset, slot.bytes + bytes, self.bytes + bytes);
            slot.is_finished |= slot.bytes >= slot.max_bytes || (!was_long_poll && self.bytes >= self.min_bytes);
        } else if !was_long_poll && slot.offset < response.high_watermark {
            // The connection held too much to keep the records.
            slot.is_finished = true;
        }
    }

    /// Reads the partitions that may have records, and parks the others. Returns the number of reads in flight.
    fn start_reads(&mut self, order: impl Iterator<Item = usize>) -> usize {
        let reserved = || {
            self.slots.iter().filter_map(|slot| slot.read.as_ref()).map(|read| read.reserved).filter(|bytes| *bytes > 0)
        };
        let (mut reading, mut free) =
            (reserved().count(), self.max_bytes.saturating_sub(self.bytes + reserved().sum::<usize>()));
        // Half of the session's limits remain for other requests.
        let limits = self.cx.hello.borrow().as_ref().map(|ok| (ok.max_unanswered_requests, ok.max_unanswered_bytes));
        let (max_requests, max_bytes) = limits.unwrap_or_default();
        let (max_in_flight, parked_bytes) =
            (max_requests as usize / 2, (max_bytes / max_requests.max(1)).clamp(1, PARKED_BYTES));
        for at in order {
            let slot = &mut self.slots[at];
            let (Ok(topic), None, None) = (&slot.topic, &slot.read, &slot.error) else { continue };
            let is_at_end = slot.bounds.is_some_and(|(_, end)| slot.offset >= end);
            let (max_bytes, max_wait_ms, reserved) = if is_at_end && self.cx.calls_in_flight() < max_in_flight {
                (parked_bytes.min(slot.max_bytes as u32), PARKED_WAIT_MS, 0)
            } else if !is_at_end && !slot.is_finished && reading < MAX_READS && free > 0 {
                let bytes = slot.max_bytes.saturating_sub(slot.bytes).clamp(1, free);
                (reading, free) = (reading + 1, free - bytes);
                (bytes as u32, 0, bytes)
            } else {
                continue;
            };
            // A poll that returns at once, as during a shutdown, must not be repeated without end.
            if is_at_end && slot.polls == MAX_POLLS {
                continue;
            }
            slot.polls += u32::from(is_at_end);
            let fetch = proto::Fetch {
                topic_id: topic.id,
                partition: slot.index as u32,
                offset: slot.offset,
                max_bytes,
                max_wait_ms,
            };
            slot.read = Some(Read { offset: slot.offset, call: self.cx.call(fetch), reserved, bounds: slot.bounds });
        }
        reading
    }
}

/// Clients discard a response that omits a requested partition, so one that was not reached has no records and offsets of -1.
fn write(request: &Reader, names: &[(Address, usize)], slots: Vec<Slot>, throttle_ms: i32) -> Body {
    let (version, mut out, mut slots) = (request.version, Writer::new(request.is_flexible), slots.into_iter());
    out.bytes.put_i32(throttle_ms);
    if version >= 7 {
        // No error, and no session.
        out.bytes.put_bytes(0, 6);
    }
    out.length(names.len());
    for (address, count) in names {
        match address.id {
            Some(id) => out.bytes.put_slice(id.as_bytes()),
            None => out.string(&address.name),
        }
        out.length(*count);
        for slot in slots.by_ref().take(*count) {
            // Records that were read before an error are delivered, and the next request meets the error again.
            let error_code = if slot.bytes > 0 { 0 } else { code(&slot.topic) };
            let (earliest, end) = slot.bounds.map_or((-1, -1), |(earliest, end)| (earliest as i64, end as i64));
            out.bytes.put_i32(slot.index);
            out.bytes.put_i16(error_code);
            // The high watermark is also the last stable offset.
            [end, end]
                .into_iter()
                .chain((version >= 5).then_some(earliest))
                .for_each(|offset| out.bytes.put_i64(offset));
            // No aborted transactions, and no preferred replica.
            out.length(0);
            if version >= 11 {
                out.bytes.put_i32(-1);
            }
            out.length(slot.bytes);
            write_batches(&mut out, slot.records.into());
            out.end_struct();
        }
        out.end_struct();
    }
    out.end_struct();
    out.finish()
}

/// Writes batches that are cut into pieces anywhere, with the leader epoch -1 that metadata reports too.
fn write_batches(out: &mut Writer, mut pieces: VecDeque<Bytes>) {
    let mut take = |mut bytes: usize, sink: &mut dyn FnMut(Bytes)| {
        while bytes > 0 {
            let first = pieces.front_mut()?;
            let piece = first.split_to(bytes.min(first.len()));
            pieces.pop_front_if(|first| first.is_empty());
            bytes -= piece.len();
            sink(piece);
        }
        Some(())
    };
    loop {
        let mut prefix = [0; PREFIX_BYTES];
        let mut unfilled = &mut prefix[..];
        if take(PREFIX_BYTES, &mut |piece| unfilled.put_slice(&piece)).is_none() {
            return;
        }
        // The length counts the epoch.
        let rest = ((&prefix[8..]).get_u32() as usize).saturating_sub(4);
        out.bytes.put_slice(&prefix[..12]);
        out.bytes.put_i32(-1);
        take(rest, &mut |piece| out.piece(piece));
    }
}
