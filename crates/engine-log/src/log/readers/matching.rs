//! Searches a range of a log for the records that match a query.
//!
//! A request covers a bounded number of bytes and reports where to continue, so a client cancels a search by not
//! continuing it. Within a request, each round gets one short slice, so that publishes do not wait behind it.

use std::ops::Range;

use lockgate_engine_base::api::{Origin, ReaderId, Response, SearchLimits};
use lockgate_engine_base::config::limits::INSPECTED_BYTES;
use lockgate_engine_base::runtime::{Env, Outbox};
use lockgate_storage::segment::StoredBatch;
use lockgate_wire::proto::Isolation;
use lockgate_wire::search::Matcher;
use lockgate_wire::{Error, Offset, PartitionId, proto};

use super::Next;
use super::deliver::{out_of_range, start_read};
use super::inspection::Inspection;
use super::payload::payload;
use crate::log::Log;
use crate::log::scan::{Found, Scan};

/// The bytes that one request examines, apart from its last batch.
const REQUEST_BYTES: usize = 32 << 20;
/// The same for all searches of a shard in one round.
const SLICE_BYTES: usize = 256 << 10;
/// The batches of one response, unless it has only one.
const RESPONSE_BYTES: usize = 256 << 10;

/// A Search request in progress.
pub struct Matching {
    pub(super) origin: Origin,
    pub(super) scan: Scan,
    matcher: Box<Matcher>,
    /// The offsets that have not been examined.
    remaining: Range<Offset>,
    limits: SearchLimits,
    cost: usize,
    batches: Vec<StoredBatch>,
    batch_bytes: usize,
    response: proto::SearchOk,
}

impl Matching {
    pub fn new(log: &Log, origin: Origin, matcher: Box<Matcher>, range: Range<Offset>, limits: SearchLimits) -> Self {
        let by_time = log.segments.locate_time(matcher.since_ms()).map_or(log.end(), |position| position.offset);
        let first = range.start.max(log.start());
        let start = if first < log.local_start() { first } else { first.max(by_time.min(log.recent_end())) };
        let mut scan = Scan::new(start);
        scan.since_ms = matcher.since_ms();
        Self {
            origin,
            scan,
            matcher,
            remaining: start..range.end.min(log.readable_end(Isolation::Records)),
            limits,
            cost: 0,
            batches: Vec::new(),
            batch_bytes: 0,
            response: proto::SearchOk::default(),
        }
    }

    pub(super) fn run(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        inspection: &mut Inspection,
        partition: PartitionId,
        id: ReaderId,
        log: &Log,
    ) -> Next {
        let cost_before = self.cost;
        while !self.remaining.is_empty()
            && self.response.scanned_bytes < self.limits.max_scanned_bytes
            && self.cost < REQUEST_BYTES
            && self.response.offsets.len() < self.limits.max_records
        {
            let result = match self.scan.poll_stable(log) {
                Found::Reading => return Next::Keep,
                Found::Read(op) => {
                    start_read(outbox, partition, id, &mut self.scan, op);
                    return Next::Keep;
                }
                Found::End => {
                    self.remaining.start = self.remaining.end;
                    break;
                }
                // Retention has overtaken the search. The next request starts at the new log start.
                Found::OutOfRange if self.scan.next() < log.start() => break,
                Found::OutOfRange => Err(out_of_range(partition, log, self.scan.next())),
                Found::Batches
                    if self.batch_bytes > 0 && self.batch_bytes + self.scan.first_bytes(log) > RESPONSE_BYTES =>
                {
                    break;
                }
                Found::Batches if self.cost > cost_before && inspection.has_capacity() => self.examine(log, inspection),
                Found::Batches
                    if self.cost == cost_before
                        && inspection.may_search(env.now.mono)
                        && inspection.has_turn((partition, id), env.now.mono) =>
                {
                    self.examine(log, inspection)
                }
                Found::Batches => {
                    if let Some(op) = self.scan.read_ahead(log) {
                        start_read(outbox, partition, id, &mut self.scan, op);
                    }
                    outbox.waits(&mut self.origin);
                    inspection.continue_search(env.now.mono);
                    return Next::Later;
                }
            };
            if let Err(error) = result {
                outbox.reject(self.origin, &error);
                return Next::Drop;
            }
        }
        self.respond(outbox, partition, log);
        Next::Drop
    }

    /// Examines the next batch.
    fn examine(&mut self, log: &Log, inspection: &mut Inspection) -> Result<(), Error> {
        let Some(stored) = self.scan.take_or_gap(log) else { return Ok(()) };
        let base = stored.base_offset.0;
        let Range { start, end } = self.remaining.clone();
        self.remaining.start = stored.end_offset().min(end);
        if stored.is_gap() {
            return Ok(());
        }
        let wanted = self.limits.max_records - self.response.offsets.len();
        let found =
            self.matcher.search(&stored.batch, start.0.saturating_sub(base)..end.0.saturating_sub(base), wanted);
        let cost = found.as_ref().map_or(SLICE_BYTES, |found| found.cost);
        inspection.charge(cost.saturating_mul(INSPECTED_BYTES / SLICE_BYTES));
        let found = found?;
        self.cost += cost;
        self.response.scanned_bytes += stored.batch.len() as u64;
        if found.is_unreadable {
            self.response.unreadable_records += u64::from(stored.count);
        } else if let Some(last) = found.indexes.last() {
            if found.indexes.len() == wanted {
                self.remaining.start = Offset(base + u64::from(*last) + 1);
            }
            self.response.offsets.extend(found.indexes.iter().map(|index| base + u64::from(*index)));
            self.batch_bytes += stored.batch.len();
            // A slice would keep its whole read buffer allocated.
            self.batches.push(StoredBatch { batch: stored.batch.to_vec().into(), ..stored });
        }
        Ok(())
    }

    fn respond(&mut self, outbox: &mut Outbox, partition: PartitionId, log: &Log) {
        outbox.metrics.reads.searched_bytes += self.response.scanned_bytes;
        let payload = payload(outbox, partition.topic, &self.batches);
        let body = proto::SearchOk {
            next_offset: self.remaining.start.0,
            high_watermark: log.readable_end(Isolation::Records).0,
            append_time_ms: payload.append_times,
            ..std::mem::take(&mut self.response)
        };
        outbox.respond(self.origin, Response::Search(Box::new(body), payload.pieces));
    }
}
