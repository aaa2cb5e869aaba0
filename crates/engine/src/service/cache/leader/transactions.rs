//! Runs transactions on a draft of the applied state, and proposes their effects as one entry.
//!
//! They run while no other entry is in flight, and each sees the effects of those before it. They therefore never
//! conflict, however many use the same key.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use lockgate_catalog::features::{COLLECTIONS, ISOLATION};
use lockgate_wire::channel::HUB_PARTITION;
use lockgate_wire::key_events::KeyEvent;
use lockgate_wire::proto::{
    BlockResult, CacheTransaction, CacheTransactionOk, CacheWriter, ChannelMessage, WatchedKey,
};
use lockgate_wire::{Error, ErrorKind, LogIndex};
use prost::Message;

use super::block::{Block, Scope};
use super::long_block::{LongBlock, Ran, failed};
use super::shared_entry_bytes;
use crate::api::Origin;
use crate::api::metrics::CacheMetrics;
use crate::runtime::Outbox;
use crate::service::Change;
use crate::service::cache::state::{CacheChange, Commit, Draft, Trail, Write, remembered};
use crate::service::leader::Leader;

/// A response takes no further block beyond this size, so that it can usually be remembered for a resend.
const RESPONSE_BYTES: usize = 8 << 10;
/// Covers the encoding around a request's writes: the entry's settings, the writer, and a remembered response.
const RESERVED_BYTES: usize = 33 << 10;

#[derive(Default)]
pub(super) struct Transactions {
    /// Bounded by the sessions' credit.
    waiting: VecDeque<(Origin, Box<CacheTransaction>)>,
    /// The entry in flight, and the responses that wait for it.
    proposed: Option<(LogIndex, Vec<(Origin, CacheTransactionOk)>)>,
    /// What the entry in flight publishes to this partition's channels.
    messages: Vec<ChannelMessage>,
    /// That of the last blocks. Its events wait for the entry in flight.
    pub(super) trail: Trail,
    pub(super) long: Option<Box<LongBlock>>,
}

impl Transactions {
    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the log has an entry of theirs that is not applied yet.
    pub(super) fn is_proposed(&self) -> bool {
        self.proposed.is_some()
    }

    pub(super) fn are_in_flight(&self) -> bool {
        self.proposed.is_some() || self.long.is_some()
    }

    pub(super) fn add(&mut self, cx: &mut Leader<'_>, origin: Origin, request: Box<CacheTransaction>) {
        if !request.blocks.is_empty() {
            return self.waiting.push_back((origin, request));
        }
        let watches = request.watches.into_iter().map(|watch| cx.state.cache.start_watch(watch.key, cx.time)).collect();
        cx.outbox.respond(origin, CacheTransactionOk { results: Vec::new(), watches });
    }

    /// Runs as many as fit into the empty entry and the shard's time. No other entry may be in flight.
    pub(super) fn propose(&mut self, cx: &mut Leader<'_>, mut change: CacheChange, scope: &Scope) -> CacheMetrics {
        self.messages.clear();
        let cache = &cx.state.cache;
        change.base_version = Some(cache.version);
        let draft = Draft::new(&cache.table, change.rules(cx.time)).with_overdraft(scope.ceiling_bytes);
        let mut run = Run {
            draft,
            counts: CacheMetrics::default(),
            bytes: 0,
            shared_bytes: shared_entry_bytes(cx),
            scope,
            is_overrun: false,
        };
        let (mut responses, mut writers) = (Vec::new(), BTreeSet::new());
        // A resend waits until its first attempt is applied.
        while let Some((origin, request)) =
            self.waiting.pop_front_if(|(_, request)| request.writer.is_none_or(|writer| writers.insert(writer.id)))
        {
            match request
                .writer
                .and_then(|writer| cache.writers.earlier_outcome::<CacheTransactionOk>(&writer, cx.time))
            {
                Some(Ok(response)) => cx.outbox.respond(origin, response),
                Some(Err(error)) => cx.outbox.reject(origin, &error),
                None => {
                    let Some((mut response, writes)) = run.request(cx, &request) else {
                        if run.is_overrun && responses.is_empty() {
                            self.long = Some(Box::new(LongBlock::new(cx, scope.clone(), change, origin, request)));
                            return CacheMetrics::default();
                        }
                        self.waiting.push_front((origin, request));
                        break;
                    };
                    change.commits.extend(self.commit(cx, request.writer, writes, &mut response, false));
                    responses.push((origin, response));
                }
            }
        }
        self.submit(cx, change, responses, run.draft.has_seen_expiry);
        self.trail = run.draft.trail;
        run.counts
    }

    /// Advances the long block. Returns its counts once it needs no further entry.
    pub(super) fn advance_long(&mut self, cx: &mut Leader<'_>) -> Option<CacheMetrics> {
        let staged = self.long.as_mut()?.stage(cx);
        let LongBlock { origin, writer, mut change, ran, .. } = *self.long.take_if(|_| staged != Ok(false))?;
        let Ran { result, writes, counts, has_seen_expiry, trail, .. } =
            ran.expect("only a block that has run is staged");
        if let Err(error) = staged {
            cx.outbox.reject(origin, &error);
            return Some(counts);
        }
        self.trail = trail;
        // An entry has a tag before each write.
        let writes = check_size(cx, writes.bytes() as usize).map(|()| Vec::from_iter(writes.into_writes()));
        let (result, writes) = match writes.and_then(|writes| check_size(cx, encoded_bytes(&writes)).map(|()| writes)) {
            Ok(writes) => (result, writes),
            Err(error) => {
                self.trail.events = None;
                (failed(&error), Vec::new())
            }
        };
        let mut response = CacheTransactionOk { results: vec![result], watches: Vec::new() };
        change.commits.extend(self.commit(cx, writer, writes, &mut response, change.staged_bytes > 0));
        change.finished_ms = if cx.env.has_features(ISOLATION) { cx.time } else { 0 };
        self.submit(cx, change, vec![(origin, response)], has_seen_expiry);
        Some(counts)
    }

    /// Also takes the response's messages, if this partition sends them.
    fn commit(
        &mut self,
        cx: &Leader<'_>,
        writer: Option<CacheWriter>,
        writes: Vec<Write>,
        response: &mut CacheTransactionOk,
        is_staged: bool,
    ) -> Option<Commit> {
        if cx.id.partition == HUB_PARTITION {
            response.results.iter_mut().for_each(|result| self.messages.append(&mut result.messages));
        }
        let is_kept = cx.env.has_features(COLLECTIONS) && (is_staged || writes.iter().any(Write::may_remove_data));
        let spare = if is_kept { max_write_bytes(cx).saturating_sub(encoded_bytes(&writes)) } else { 0 };
        Some(Commit { writes, writer: writer?, response: remembered(response, spare) })
    }

    fn submit(
        &mut self,
        cx: &mut Leader<'_>,
        change: CacheChange,
        responses: Vec<(Origin, CacheTransactionOk)>,
        has_seen_expiry: bool,
    ) {
        if change.commits.is_empty() && !has_seen_expiry {
            return responses.into_iter().for_each(|(origin, response)| cx.outbox.respond(origin, response));
        }
        match cx.propose(Change::Cache(change)) {
            Ok(index) => self.proposed = Some((index, responses)),
            Err(error) => responses.into_iter().for_each(|(origin, _)| cx.outbox.reject(origin, &error)),
        }
    }

    /// Returns the events and the messages to send.
    pub(super) fn applied(
        &mut self,
        outbox: &mut Outbox,
        index: LogIndex,
        is_stale: bool,
    ) -> Option<(Vec<KeyEvent>, Vec<ChannelMessage>)> {
        let (_, responses) = self.proposed.take_if(|(proposed, _)| *proposed == index)?;
        for (origin, response) in responses {
            if is_stale {
                outbox.reject(origin, &Error::new(ErrorKind::Overloaded, "another write came first; retry"));
            } else {
                outbox.respond(origin, response);
            }
        }
        Some((self.trail.events.take().unwrap_or_default(), std::mem::take(&mut self.messages))).filter(|_| !is_stale)
    }

    pub(super) fn step_down(self, outbox: &mut Outbox, unknown: &Error, error: &Error) {
        let proposed = self.proposed.into_iter().flat_map(|(_, responses)| responses);
        proposed.for_each(|(origin, _)| outbox.reject(origin, unknown));
        if let Some(long) = self.long {
            outbox.reject(long.origin, error);
            outbox.discard(long);
        }
        self.waiting.into_iter().for_each(|(origin, _)| outbox.reject(origin, error));
    }
}

/// The transactions of one entry.
struct Run<'a, 'b> {
    draft: Draft<'a>,
    scope: &'b Scope,
    /// The next block needs a worker thread.
    is_overrun: bool,
    counts: CacheMetrics,
    /// The size of the writes and responses so far. Only the first block may exceed `shared_bytes`.
    bytes: usize,
    shared_bytes: usize,
}

fn encoded_bytes(writes: &[Write]) -> usize {
    prost::encoding::message::encoded_len_repeated(1, writes)
}

/// The most that one entry may write: an ordinary entry, or as much as the topic's largest item.
fn max_write_bytes(cx: &Leader<'_>) -> usize {
    let ordinary = cx.max_entry_bytes().saturating_sub(RESERVED_BYTES);
    let large = cx.topic.config.max_batch_bytes.min(cx.env.node.topic_limits(true).max_batch_bytes());
    if cx.env.has_large_values() { ordinary.max(large as usize) } else { ordinary }
}

impl<'a> Run<'a, '_> {
    /// Runs the first blocks of a request. `None`: it has to wait for the next entry.
    fn request(&mut self, cx: &Leader<'a>, request: &CacheTransaction) -> Option<(CacheTransactionOk, Vec<Write>)> {
        /// The writer and the field headers.
        const FRAMING_BYTES: usize = 64;
        let (mut response, mut all_writes, mut response_bytes) = (CacheTransactionOk::default(), Vec::new(), 0);
        for block in &request.blocks {
            let is_full = response_bytes > RESPONSE_BYTES || self.bytes >= self.shared_bytes;
            if is_full || self.is_overrun || !cx.env.executor.borrow().has_time(cx.now()) {
                break;
            }
            let (result, writes) = self.block(cx, request, block).unwrap_or_else(|error| {
                self.draft.discard_block();
                self.is_overrun = error.kind == ErrorKind::RequestTooLarge;
                (failed(&error), Vec::new())
            });
            let bytes = encoded_bytes(&writes) + result.encoded_len() + FRAMING_BYTES;
            if self.is_overrun || (self.bytes > 0 && self.bytes + bytes > self.shared_bytes) {
                self.draft.discard_block();
                break;
            }
            self.draft.keep_block();
            (self.bytes, response_bytes) = (self.bytes + bytes, response_bytes + result.encoded_len());
            response.results.push(result);
            all_writes.extend(writes);
        }
        (!response.results.is_empty()).then_some((response, all_writes))
    }

    fn block(
        &mut self,
        cx: &Leader<'a>,
        request: &CacheTransaction,
        block: &Bytes,
    ) -> Result<(BlockResult, Vec<Write>), Error> {
        let has_changed =
            |watch: &WatchedKey| self.draft.has_changed(&watch.key) || cx.state.cache.has_changed(watch, cx.time);
        if request.watches.iter().any(has_changed) {
            return Err(Error::new(ErrorKind::VersionMismatch, "a watched key has changed; read it again"));
        }
        if block.len() > self.shared_bytes {
            return Err(Error::new(ErrorKind::RequestTooLarge, "the block is too long for the shard"));
        }
        let mut keys = Block::new(self.scope, request, &mut self.draft, &mut self.counts);
        let replies = cx.env.executor.borrow_mut().run(cx.now(), (request, block), &mut keys)?;
        let (result, writes) = (keys.finish(replies)?, Vec::from_iter(self.draft.take_writes()));
        check_size(cx, encoded_bytes(&writes)).map(|()| (result, writes))
    }
}

fn check_size(cx: &Leader<'_>, bytes: usize) -> Result<(), Error> {
    let max = max_write_bytes(cx);
    if bytes <= max {
        return Ok(());
    }
    let message = format!(
        "the transaction writes {bytes} bytes, at most {max} are allowed, so it had no effect; split it, or finalize \
         the upgrade"
    );
    Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64))
}
