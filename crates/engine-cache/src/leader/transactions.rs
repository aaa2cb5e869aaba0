//! Runs transactions on a draft of the applied state, and proposes their effects as one entry.
//!
//! They run while no other entry is in flight, and each sees the effects of those before it. They therefore never
//! conflict, however many use the same key.

use lockgate_catalog::features::{COLLECTIONS, ISOLATION};
use lockgate_engine_base::api::Origin;
use lockgate_engine_base::api::metrics::CacheMetrics;
use lockgate_engine_base::runtime::Outbox;
use lockgate_wire::channel::HUB_PARTITION;
use lockgate_wire::key_events::KeyEvent;
use lockgate_wire::proto::{CacheTransaction, CacheTransactionOk, CacheWriter, ChannelMessage};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime};

use super::block::Scope;
use super::long_block::{LongBlock, Ran, failed};
use super::run::{Finished, Run, Waiting, check_size, encoded_bytes, max_write_bytes};
use super::waiters::Waiters;
use crate::Leader;
use crate::state::{CacheChange, Commit, Precomputed, Trail, Write, remembered};

#[derive(Default)]
pub(super) struct Transactions {
    /// Bounded by the sessions' credit.
    waiting: Waiting,
    suspended: Option<Box<Run>>,
    /// The entry in flight, and the responses that wait for it.
    proposed: Option<(LogIndex, Vec<(Origin, CacheTransactionOk)>)>,
    /// That entry's change, until it is applied.
    change: Option<(Box<CacheChange>, Option<Box<Precomputed>>)>,
    /// What the entry in flight publishes to this partition's channels.
    messages: Vec<ChannelMessage>,
    /// That of the last blocks. Its events wait for the entry in flight.
    pub(super) trail: Trail,
    pub(super) long: Option<Box<LongBlock>>,
}

impl Transactions {
    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty() || self.suspended.is_some()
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
        let watches = request.watches.into_iter().map(|watch| cx.state.start_watch(watch.key, cx.time)).collect();
        cx.outbox.respond(origin, CacheTransactionOk { results: Vec::new(), watches });
    }

    /// Whether blocks have run whose entry is not proposed yet. Nothing else may change the keys meanwhile.
    pub(super) fn is_suspended(&self) -> bool {
        self.suspended.is_some()
    }

    /// Whether that entry has to be proposed without waiting for a turn.
    pub(super) fn is_overdue(&self, now: MonoTime) -> bool {
        self.suspended.as_ref().is_some_and(|run| run.is_overdue(now))
    }

    /// Whether that entry waits for the pops of the clients that it has woken.
    pub(super) fn await_pops(&self, now: MonoTime) -> bool {
        let woken = self.suspended.as_ref().and_then(|run| run.woken.as_ref());
        woken.is_some_and(|woken| woken.is_pending(self.waiting.iter().map(|(origin, _)| origin), now))
    }

    /// Lets those pops run next. Returns whether any were awaited.
    fn admit_pops(&mut self, time: i64) -> bool {
        let Some(run) = &mut self.suspended else { return false };
        let Some(woken) = run.woken.take() else { return false };
        self.waiting.make_contiguous().sort_by_key(|(origin, _)| woken.rank(origin));
        run.eligible = self.waiting.len();
        // A request must not run at a time before its arrival.
        if run.scope.time != time && !self.waiting.is_empty() {
            self.restart();
        }
        true
    }

    /// Discards the work of those blocks, which run again later.
    pub(super) fn restart(&mut self) {
        let finished = self.suspended.take().into_iter().flat_map(|run| run.finished);
        finished.rev().for_each(|one| self.waiting.push_front((one.origin, one.request)));
    }

    /// Runs as many as fit into the empty entry, over several rounds if the shard's time runs out. No other entry may be
    /// in flight.
    pub(super) fn propose(
        &mut self,
        cx: &mut Leader<'_>,
        change: CacheChange,
        scope: Scope,
        waiters: &mut Waiters,
    ) -> CacheMetrics {
        self.messages.clear();
        let has_waited = self.admit_pops(cx.time);
        if self.suspended.as_ref().is_some_and(|run| run.change.base_version != Some(cx.state.version)) {
            self.restart();
        }
        let mut run =
            self.suspended.take().unwrap_or_else(|| Box::new(Run::new(cx, change, scope, self.waiting.len())));
        run.has_waited |= has_waited;
        let Some(mut draft) = run.advance(cx, &mut self.waiting, waiters) else {
            self.suspended = Some(run);
            return CacheMetrics::default();
        };
        if !run.has_waited
            && self.waiting.is_empty()
            && let Some(woken) = waiters.wake_for_draft(cx, &draft)
        {
            run.await_pops(draft, woken);
            self.suspended = Some(run);
            return CacheMetrics::default();
        }
        let Run { mut change, scope, finished, counts, is_overrun, .. } = *run;
        if let Some((origin, request)) = self.waiting.pop_front_if(|_| is_overrun && finished.is_empty()) {
            self.long = Some(Box::new(LongBlock::new(cx, scope, change, origin, request)));
            return CacheMetrics::default();
        }
        let mut responses = Vec::with_capacity(finished.len());
        for Finished { origin, request, mut response, writes } in finished {
            change.commits.extend(self.commit(cx, request.writer, writes, &mut response, false));
            responses.push((origin, response));
        }
        self.submit(cx, change, responses, draft.has_seen_expiry, draft.take_outcome());
        self.trail = draft.trail;
        counts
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
        self.submit(cx, change, vec![(origin, response)], has_seen_expiry, None);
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
        precomputed: Option<Precomputed>,
    ) {
        if change.commits.is_empty() && !has_seen_expiry {
            return responses.into_iter().for_each(|(origin, response)| cx.outbox.respond(origin, response));
        }
        match cx.propose(&change) {
            Ok(index) => {
                self.proposed = Some((index, responses));
                self.change = Some((Box::new(change), precomputed.map(Box::new)));
            }
            Err(error) => responses.into_iter().for_each(|(origin, _)| cx.outbox.reject(origin, &error)),
        }
    }

    /// The requests in the entry at this index.
    pub(super) fn origins_of(&self, index: LogIndex) -> impl Iterator<Item = &Origin> {
        let entry = self.proposed.iter().filter(move |(proposed, _)| *proposed == index);
        entry.flat_map(|(_, responses)| responses).map(|(origin, _)| origin)
    }

    pub(super) fn take_change(&mut self, index: LogIndex) -> Option<(Box<CacheChange>, Option<Box<Precomputed>>)> {
        self.change.take_if(|_| self.proposed.as_ref().is_some_and(|(proposed, _)| *proposed == index))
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
        (!is_stale).then_some((self.trail.events.take().unwrap_or_default(), std::mem::take(&mut self.messages)))
    }

    pub(super) fn step_down(mut self, outbox: &mut Outbox, unknown: &Error, error: &Error) {
        self.restart();
        let proposed = self.proposed.into_iter().flat_map(|(_, responses)| responses);
        proposed.for_each(|(origin, _)| outbox.reject(origin, unknown));
        if let Some(long) = self.long {
            outbox.reject(long.origin, error);
            outbox.discard(long);
        }
        self.waiting.into_iter().for_each(|(origin, _)| outbox.reject(origin, error));
    }
}
