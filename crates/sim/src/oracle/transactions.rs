//! The transaction workload: each transfer adds 1 to one key and takes 1 from another, as a block or as a script that
//! reads and then writes. It is resent until it has a response.

use std::time::Duration;

use lockgate_resp::Interpreter;
use lockgate_wire::cache::partition_of;
use lockgate_wire::proto::{CacheTransaction, CacheTransactionOk, CacheWriter};
use lockgate_wire::{Error, ErrorKind, Frame};

use super::Role;
use super::client::{Io, Phase};
use super::groups::body;
use crate::history::{Observation, TransferEvent};
use crate::time::{MS, SECOND, Time};

const SCRIPT: &str = "local a, b = unpack(redis.call('mget', KEYS[1], KEYS[2])) a, b = (a or 0) + 1, (b or 0) - 1 \
                      redis.call('set', KEYS[1], a) redis.call('set', KEYS[2], b) return {a, b}";

/// A block uses up some of its shard's time, so that a few together are suspended.
pub(crate) fn metered_interpreter() -> Interpreter {
    // Only differences matter, so runs stay deterministic.
    thread_local!(static MICROSECONDS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
    Interpreter::new(|| Duration::from_micros(MICROSECONDS.replace(MICROSECONDS.get() + 60)))
}

/// Scripts take no simulated time.
pub fn interpreter() -> Interpreter {
    Interpreter::new(|| Duration::ZERO)
}

pub(super) struct Teller {
    /// Both are in partition 0.
    keys: Vec<String>,
    writer: CacheWriter,
    /// The current request's blocks, and when it was first sent.
    pending: Option<(Vec<String>, Time)>,
    is_in_flight: bool,
}

impl Teller {
    pub(super) fn new(partitions: u32) -> Self {
        let names = (0..).map(|number| format!("account{number}"));
        let keys = names.filter(|key| partition_of(key.as_bytes(), partitions, false) == 0).take(2).collect();
        Self { keys, writer: CacheWriter::default(), pending: None, is_in_flight: false }
    }

    fn invoke(&mut self, io: &mut Io<'_>) {
        let (credit, debit) = (&self.keys[0], &self.keys[1]);
        let transfer = match io.rng.coin() {
            true => format!("INCR {credit}\nDECR {debit}\n"),
            false => format!("EVAL \"{SCRIPT}\" 2 {credit} {debit}\n"),
        };
        // It exceeds the memory limit halfway, and must leave no trace.
        let aborted = format!("INCR {credit}\nEVAL \"string.rep('x', 2^30)\" 0\n");
        let blocks = [transfer].into_iter().chain(io.rng.per_mille(50).then_some(aborted)).collect();
        if self.writer.sequence == 0 {
            self.writer.id = io.rng.draw();
        }
        self.writer.sequence += 1;
        self.pending = Some((blocks, io.now));
        io.record(Observation::Transfer(TransferEvent::Invoked));
    }
}

impl Role for Teller {
    fn act(&mut self, io: &mut Io<'_>) {
        let is_settling = io.phase == Phase::Settle;
        io.act_within(if is_settling { 100 * MS..=SECOND } else { 5 * MS..=300 * MS });
        let Some(topic_id) = io.board.cache.filter(|_| !self.is_in_flight) else { return };
        let resent_after_ms = self.pending.as_ref().map(|(_, first_sent)| ((io.now - first_sent) / MS) as u32);
        if self.pending.is_none() && !is_settling {
            self.invoke(io);
        }
        let Some((blocks, _)) = self.pending.clone() else { return };
        let (blocks, writer) =
            (blocks.into_iter().map(Into::into).collect(), CacheWriter { resent_after_ms, ..self.writer });
        io.request(&CacheTransaction { topic_id, blocks, writer: Some(writer), ..Default::default() });
        self.is_in_flight = true;
    }

    fn on_response(&mut self, io: &mut Io<'_>, _request: u64, response: Result<Frame, Error>) {
        // Faults can postpone the finalization of the feature.
        let is_disabled = response.as_ref().is_err_and(|error| error.kind == ErrorKind::NotSupported);
        if !std::mem::take(&mut self.is_in_flight) || is_disabled {
            return;
        }
        let Some(CacheTransactionOk { results, .. }) = body(io, &response) else { return };
        self.pending = None;
        let replies: String =
            results.iter().flat_map(|result| &result.replies).map(|reply| String::from_utf8_lossy(reply)).collect();
        match replies.lines().filter_map(|line| line.strip_prefix(':')?.parse().ok()).collect::<Vec<_>>()[..] {
            [credit, debit] => io.record(Observation::Transfer(TransferEvent::Returned { credit, debit })),
            _ => io.unexpected(format!("a transfer returned {results:?}")),
        }
    }

    fn on_disconnect(&mut self, _io: &mut Io<'_>) {
        self.is_in_flight = false;
    }

    fn pending_work(&self) -> Option<String> {
        self.pending.as_ref().map(|_| format!("transfer {}", self.writer.sequence))
    }
}
