//! Runs transactions on a draft of the applied state, and proposes their effects as one entry.
//!
//! They run while no other entry is in flight, and each sees the effects of those before it. They therefore never
//! conflict, however many use the same key.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use lockgate_wire::channel::HUB_PARTITION;
use lockgate_wire::proto::{BlockResult, CacheTransaction, CacheTransactionOk, ChannelMessage, WatchedKey};
use lockgate_wire::{Error, ErrorKind, LogIndex};
use prost::Message;

use super::block::{Block, Published};
use super::channels::Channels;
use crate::api::Origin;
use crate::api::metrics::CacheMetrics;
use crate::runtime::Outbox;
use crate::service::Change;
use crate::service::cache::state::{CacheChange, Commit, Draft, Write, remembered};
use crate::service::leader::Leader;

/// A response takes no further block beyond this size, so that it can usually be remembered for a resend.
const RESPONSE_BYTES: usize = 8 << 10;
/// Covers the encoding around a request's writes: the entry's settings, the writer, and a remembered response.
const RESERVED_BYTES: usize = 33 << 10;
/// A block's replies without the feature "large values", when a gateway may be unable to decode a long body.
const EARLIER_REPLY_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Transactions {
    /// Bounded by the sessions' credit.
    waiting: VecDeque<(Origin, Box<CacheTransaction>)>,
    /// The entry in flight, and the responses that wait for it.
    proposed: Option<(LogIndex, Vec<(Origin, CacheTransactionOk)>)>,
    /// What the entry in flight publishes to this partition's channels.
    messages: Vec<ChannelMessage>,
}

impl Transactions {
    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn are_in_flight(&self) -> bool {
        self.proposed.is_some()
    }

    pub(super) fn add(&mut self, cx: &mut Leader<'_>, origin: Origin, request: Box<CacheTransaction>) {
        if !request.blocks.is_empty() {
            return self.waiting.push_back((origin, request));
        }
        let watches = request.watches.into_iter().map(|watch| cx.state.cache.start_watch(watch.key, cx.time)).collect();
        cx.outbox.respond(origin, CacheTransactionOk { results: Vec::new(), watches });
    }

    /// Runs as many as fit into the empty entry and the shard's time. No other entry may be in flight.
    pub(super) fn propose(
        &mut self,
        cx: &mut Leader<'_>,
        mut change: CacheChange,
        shared_bytes: usize,
        channels: &Channels,
    ) -> CacheMetrics {
        self.messages.clear();
        let cache = &cx.state.cache;
        let draft = Draft::new(&cache.table, change.rules(cx.time));
        let mut run = Run { draft, counts: CacheMetrics::default(), bytes: 0, shared_bytes, channels };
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
                        self.waiting.push_front((origin, request));
                        break;
                    };
                    if cx.id.partition == HUB_PARTITION {
                        response.results.iter_mut().for_each(|result| self.messages.append(&mut result.messages));
                    }
                    let is_kept = change.keeps_large_results && writes.iter().any(Write::may_remove_data);
                    let spare = if is_kept { max_write_bytes(cx).saturating_sub(encoded_bytes(&writes)) } else { 0 };
                    let commit = |writer| Commit { writes, writer, response: remembered(&response, spare) };
                    change.commits.extend(request.writer.map(commit));
                    responses.push((origin, response));
                }
            }
        }
        if change.commits.is_empty() && !run.draft.has_seen_expiry {
            responses.into_iter().for_each(|(origin, response)| cx.outbox.respond(origin, response));
            return run.counts;
        }
        match cx.propose(Change::Cache(CacheChange { base_version: Some(cache.version), ..change })) {
            Ok(index) => self.proposed = Some((index, responses)),
            Err(error) => responses.into_iter().for_each(|(origin, _)| cx.outbox.reject(origin, &error)),
        }
        run.counts
    }

    /// Returns the messages to send.
    pub(super) fn applied(&mut self, outbox: &mut Outbox, index: LogIndex, is_stale: bool) -> Vec<ChannelMessage> {
        let Some((_, responses)) = self.proposed.take_if(|(proposed, _)| *proposed == index) else { return Vec::new() };
        for (origin, response) in responses {
            if is_stale {
                outbox.reject(origin, &Error::new(ErrorKind::Overloaded, "another write came first; retry"));
            } else {
                outbox.respond(origin, response);
            }
        }
        Some(std::mem::take(&mut self.messages)).filter(|_| !is_stale).unwrap_or_default()
    }

    pub(super) fn step_down(self, outbox: &mut Outbox, unknown: &Error, error: &Error) {
        let proposed = self.proposed.into_iter().flat_map(|(_, responses)| responses);
        proposed.for_each(|(origin, _)| outbox.reject(origin, unknown));
        self.waiting.into_iter().for_each(|(origin, _)| outbox.reject(origin, error));
    }
}

/// The transactions of one entry.
struct Run<'a, 'b> {
    draft: Draft<'a>,
    channels: &'b Channels,
    counts: CacheMetrics,
    /// The size of the writes and responses so far. Only the first block may exceed `shared_bytes`.
    bytes: usize,
    shared_bytes: usize,
}

fn encoded_bytes(writes: &[Write]) -> usize {
    prost::encoding::message::encoded_len_repeated(1, writes)
}

/// The most that one block may write: an ordinary entry, or as much as the topic's largest item.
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
            if is_full || !cx.env.executor.borrow().has_time(cx.now()) {
                break;
            }
            let (result, writes) = self.block(cx, request, block).unwrap_or_else(|error| {
                self.draft.discard_block();
                (BlockResult { error: Some(error.to_proto()), ..BlockResult::default() }, Vec::new())
            });
            let bytes = encoded_bytes(&writes) + result.encoded_len() + FRAMING_BYTES;
            if self.bytes > 0 && self.bytes + bytes > self.shared_bytes {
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
        let published = Published { channels: self.channels, messages: Vec::new(), bytes: 0 };
        let mut keys = Block {
            cx,
            request,
            draft: &mut self.draft,
            counts: &mut self.counts,
            ops: 0,
            bytes: 0,
            rewritten: 0,
            published,
        };
        let replies = cx.env.executor.borrow_mut().run(cx.now(), (request, block), &mut keys)?;
        let messages = keys.published.messages;
        if !cx.env.has_large_values() && replies.iter().map(Bytes::len).sum::<usize>() > EARLIER_REPLY_BYTES {
            let message = format!(
                "the reply exceeds {EARLIER_REPLY_BYTES} bytes, so the transaction had no effect; read less in it, or \
                 finalize the upgrade"
            );
            return Err(Error::new(ErrorKind::RequestTooLarge, message));
        }
        let writes = self.draft.writes();
        let (bytes, max) = (encoded_bytes(&writes), max_write_bytes(cx));
        if bytes > max {
            let message = format!(
                "the transaction writes {bytes} bytes, at most {max} are allowed, so it had no effect; split it, or \
                 raise the topic's max_batch_bytes once any upgrade is finalized"
            );
            return Err(Error::new(ErrorKind::RequestTooLarge, message).with_limit(max as u64));
        }
        Ok((BlockResult { replies, error: None, messages }, writes))
    }
}
