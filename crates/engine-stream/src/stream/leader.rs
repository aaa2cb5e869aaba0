//! The stream service: takes publishes and changes of cursors, proposes them in order, and responds when they commit.

use std::collections::VecDeque;

use lockgate_catalog::TopicKind;
use lockgate_consensus::ProposeError;
use lockgate_engine_base::api::{Origin, ReaderId, StreamRequest};
use lockgate_engine_base::assertions::impossible;
use lockgate_engine_base::config::limits::{
    LEAD_UNFLUSHED_MS, LEAD_WITHOUT_SPACE_MS, PROPOSE_EARLY_BYTES, SHARED_ENTRY_BYTES,
};
use lockgate_engine_base::runtime::Raft;
use lockgate_engine_log::log::readers::{LagProbe, Matching, Subscribe};
use lockgate_engine_log::replica::{Phase, Replica};
use lockgate_engine_queue::capacity;
use lockgate_engine_queue::intake::{Intake, Waiting};
use lockgate_engine_service::Verdict;
use lockgate_storage::journal::Purpose;
use lockgate_wire::batch::{BatchHeader, Producer};
use lockgate_wire::{Error, ErrorKind, LogIndex, Offset, Reason, WallMs, proto};

use super::clock_log::{has_timers, log_clock_offset};
use super::context::StreamContext;
use super::dedup::recall;
use super::deferred::{Deferred, Effect, purge_refusal};
use super::fence::{Fencing, partitioning_refusal};
use super::loss::LossMarker;
use super::pipeline::{Destination, Extent, Pipeline, Publish, response};
use super::producer_expiry::{ProducerExpiry, producer_limit, warn_of_first_eviction};
use super::producers::{Check, Remembered};
use super::reads::{list_cursors, list_offsets, subscribe};
use super::rewind::{check_epoch, check_position};
use super::state::{CommitCursor, DeleteCursor};
use super::transactions::{Participant, ParticipationChange, list_producers};
use super::ttl_log::TtlLog;
use super::{mirror, quota};
use crate::entry::Stamp;
use crate::{Change, Services, State, entry};

/// Every partition has one, since purges, fences and boot markers concern every kind.
#[derive(Default)]
pub struct StreamService {
    pub pipeline: Pipeline,
    /// Proposed changes of cursors and purges, with their requesters.
    changes: VecDeque<(LogIndex, Origin)>,
    deferred: Deferred,
    pub fencing: Fencing,
    producer_expiry: ProducerExpiry,
    pub loss: LossMarker,
    participant: Participant,
    intake: Intake,
    ttls: TtlLog,
}

impl StreamService {
    pub fn forget_journals(&mut self) {
        self.deferred.forget_journals();
    }

    pub fn new(state: &State) -> Self {
        Self { fencing: Fencing::after(state.stream.fence), ..Self::default() }
    }

    /// The replica has become the serving leader.
    pub fn lead(&mut self, cx: &mut StreamContext<'_>) {
        self.fencing.lead();
        self.ttls = TtlLog::default();
        self.pipeline.lead_from(cx.log.end());
        // The clock continues from the log, so a wall clock that has jumped here makes nothing old.
        let logged = cx.state.stream.clock_offsets.latest();
        cx.clock.applied(cx.log.last_append_time().max(cx.state.stream.append_time).max(WallMs(logged.time_ms)));
        cx.clock.proposed_offset_ms = None;
        if has_timers(cx) {
            cx.clock.resume(cx.env.now, logged.offset_ms);
        }
        self.producer_expiry.leads_since = cx.env.now.mono;
        // Another leader may have overwritten the last marker.
        self.loss.logged_boot = None;
        self.loss.rewinder.lead(cx);
        self.loss.record(cx);
    }

    /// Proposed requests have an unknown outcome, and queued ones are rejected.
    pub fn step_down(&mut self, cx: &mut StreamContext<'_>, refusal: &Error) {
        cx.state.stream.producers.forget_overlay();
        self.loss.rewinder.step_down();
        self.pipeline.lose_proposed(cx.outbox);
        self.pipeline.refuse_waiting(cx.outbox, refusal);
        self.participant.step_down(cx.outbox, refusal);
        let unknown = Error::new(ErrorKind::OutcomeUnknown, "the leader stopped before the change was committed");
        for (_, origin) in self.changes.drain(..) {
            cx.outbox.reject(origin, &unknown);
        }
        self.deferred.lose(cx.outbox, cx.raft, &unknown);
    }

    /// Handles a request whose precondition holds.
    pub fn handle(&mut self, cx: &mut StreamContext<'_>, origin: Origin, request: StreamRequest) {
        let reader = |subscription| ReaderId::Subscription(origin.session(), subscription);
        match request {
            StreamRequest::Publish { ack, partitioning_version, header, ids, batch } => {
                // A stale view may have a lower `min_ack`.
                let ack = if ack == proto::Ack::Leader && !cx.env.may_delete() { proto::Ack::Quorum } else { ack };
                self.publish(cx, partitioning_version, origin, Publish { ack, header, ids, batch, copied: None });
            }
            // The topic has been opened, and a transaction's marker could overtake the spans.
            StreamRequest::AppendMirror { .. }
                if self.participant.has_requests() || cx.state.stream.transactions.has_producers() =>
            {
                cx.refuse_by_log(origin, &Error::new(ErrorKind::VersionMismatch, "the topic is no longer a mirror"));
            }
            StreamRequest::AppendMirror { offset, spans } => {
                mirror::append(cx, &mut self.pipeline, origin, offset, spans);
            }
            StreamRequest::CheckpointMirror(Some(progress)) => self.change(cx, origin, Change::Mirror(progress)),
            StreamRequest::CheckpointMirror(None) => {
                let progress = cx.state.stream.mirror.as_deref().copied();
                cx.outbox.respond(origin, proto::CheckpointMirrorOk { progress });
            }
            StreamRequest::Subscribe { subscription, start, credit, filter, .. } => {
                subscribe(cx, Subscribe { origin, subscription, credit, filter }, start);
            }
            StreamRequest::AdoptProducer { producer, sequence } => {
                cx.state.stream.producers.adopt(producer, sequence);
                cx.outbox.respond(origin, lockgate_wire::proto::AdoptProducerOk {});
            }
            StreamRequest::Credit { subscription, bytes } => {
                cx.readers.credit(reader(subscription), bytes);
                cx.outbox.done(origin);
            }
            StreamRequest::Unsubscribe { subscription } => {
                cx.readers.unsubscribe(cx.outbox, origin.session(), subscription);
                cx.outbox.respond(origin, proto::UnsubscribeOk {});
            }
            StreamRequest::Fetch { known_epoch, .. } | StreamRequest::ListOffsets { known_epoch, .. }
                if let Err(error) = check_epoch(cx, known_epoch) =>
            {
                cx.outbox.reject(origin, &error);
            }
            StreamRequest::Fetch { offset, max_bytes, max_wait_ms, isolation, .. } => {
                cx.readers.fetch(origin, (offset, isolation), max_bytes, cx.env.now.mono.plus_ms(max_wait_ms.into()));
            }
            StreamRequest::Search { matcher, offsets, limits } => {
                cx.readers.find_matches(Matching::new(cx.log, origin, matcher, offsets, limits));
            }
            StreamRequest::MeasureLag { offset, may_read } => {
                cx.readers.measure_lag(LagProbe::new(cx.log, origin, offset, may_read, cx.clock.stamp(cx.env.now)));
            }
            StreamRequest::ListOffsets { time, isolation, .. } => list_offsets(cx, origin, time, isolation),
            StreamRequest::MarkTransaction(mark) => {
                self.participant.take(cx, origin, *mark, self.pipeline.next_serial());
                self.propose(cx);
            }
            StreamRequest::ListProducers { after, only_open } => {
                cx.outbox
                    .respond(origin, list_producers(&cx.state.stream, after, only_open, cx.clock.stamp(cx.env.now)));
            }
            StreamRequest::CommitCursor { name, offset, force, after_epoch } => {
                match check_position(cx, offset, after_epoch) {
                    Ok(()) => self.commit_cursor(cx, origin, name, offset, force),
                    Err(error) => cx.refuse_by_log(origin, &error),
                }
            }
            StreamRequest::DeleteCursor { name } => {
                self.change(cx, origin, Change::DeleteCursor(DeleteCursor { name }));
            }
            StreamRequest::GetCursor { name } => {
                let offset = cx.state.stream.cursors.get(&name).map(|position| position.offset.0);
                cx.outbox.respond(origin, proto::GetCursorOk { offset });
            }
            StreamRequest::Purge { before } => {
                let before = before.unwrap_or(cx.log.end());
                match purge_refusal(cx.replica.partition, cx.log, before) {
                    Some(error) => cx.refuse_by_log(origin, &error),
                    None => self.change(cx, origin, Change::Purge(before.0)),
                }
            }
            StreamRequest::ListCursors { after, limit } => list_cursors(cx, origin, &after, limit),
        }
    }

    /// A command of the stream machine is about to be applied.
    #[inline]
    pub fn applying(cx: &mut StreamContext<'_>, change: &Change) {
        if matches!(change, Change::EvictProducers(_)) {
            warn_of_first_eviction(cx);
        }
    }

    pub fn applied(&mut self, cx: &mut StreamContext<'_>, index: LogIndex, change: &Change, verdict: Verdict) {
        let origin = self.changes.pop_front_if(|(at, _)| *at == index).map(|(_, origin)| origin);
        match (change, verdict, origin) {
            (Change::Dedup(change), ..) if cx.replica.is_serving() => {
                self.pipeline.deduplicator.report_evictions(cx, change)
            }
            (Change::Participation(ParticipationChange { mark: Some(mark), .. }), verdict, _) => {
                self.participant.applied(cx.outbox, index, mark, verdict)
            }
            (Change::Fence(_), ..) => {
                self.deferred.once_durable(cx, &mut self.fencing, Effect::Fence(cx.state.stream.fence))
            }
            (Change::Purge(before), ..) => {
                self.deferred.once_durable(cx, &mut self.fencing, Effect::Purge { before: Offset(*before), origin })
            }
            (_, Ok(Some(response)), Some(origin)) => cx.outbox.respond(origin, response),
            (_, Err(error), Some(origin)) => cx.outbox.reject(origin, &error),
            _ => {}
        }
    }

    /// Releases the changes that have become durable, and proposes.
    #[inline]
    pub fn begin_round(&mut self, cx: &mut StreamContext<'_>) {
        self.deferred.take_effect(cx, &mut self.fencing);
        self.loss.rewinder.run(cx);
        self.propose(cx);
        self.propose_fence(cx);
    }

    /// Proposes a wanted fence behind every publish that was taken before it.
    pub fn propose_fence(&mut self, cx: &mut StreamContext<'_>) {
        if self.fencing.is_wanted(cx.replica, cx.state) {
            self.propose_now(cx);
            if !self.pipeline.has_waiting() {
                self.fencing.propose(cx);
            }
        }
    }

    /// Whether a change waits for a sync of the buffered journal, which then need not wait out its interval.
    pub fn waits_for_sync(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether a write is waiting for its response.
    pub fn has_requests(&self) -> bool {
        !self.pipeline.is_empty()
            || !self.changes.is_empty()
            || self.waits_for_sync()
            || self.participant.has_requests()
    }

    /// Bounds the state of producers and transactions, and does other periodic work.
    pub fn clean_up(&mut self, cx: &mut StreamContext<'_>) {
        self.producer_expiry.propose(cx);
        self.participant.clean_up(cx);
        self.ttls.resolve_doubt(cx, self.pipeline.next_offset());
    }

    /// Whether publishes or transaction marks wait that could be proposed now.
    #[inline]
    pub fn may_propose(&self, raft: &Raft, replica: &Replica) -> bool {
        (self.pipeline.has_waiting() || self.participant.has_waiting()) && !self.waits_for_journal(raft, replica)
    }

    /// Whether queued publishes are held until the in-flight journal write ends: they are few, and more may arrive to
    /// share their entry. As in Nagle's algorithm (RFC 896), they wait only behind other publishes: a lone one is
    /// proposed while the write is in flight. Bulk publishes also wait for a paced journal.
    #[inline]
    pub fn waits_for_journal(&self, raft: &Raft, replica: &Replica) -> bool {
        let bytes = self.pipeline.waiting_bytes();
        let gathers = self.pipeline.has_proposed()
            && bytes < SHARED_ENTRY_BYTES
            && raft.delays(replica.group, replica.journal(), bytes);
        self.pipeline.has_waiting() && (gathers || raft.paces(replica.journal(), bytes))
    }

    /// Fails while a publish that has preceded a seal is not applied or in an open transaction, and so not counted.
    pub fn check_drained(&self, cx: &StreamContext<'_>) -> Result<(), Error> {
        let is_sealed = cx.replica.topic().is_some_and(|topic| cx.state.work.is_sealed(topic.version));
        if is_sealed
            && (self.pipeline.has_waiting()
                || self.pipeline.has_proposed()
                || cx.state.stream.transactions.first_open().is_some())
        {
            return Err(Error::new(ErrorKind::Recovering, "publishes to the queue are in flight; retry shortly"));
        }
        Ok(())
    }

    /// Checks that a service may store data now, as for a publish.
    #[inline]
    pub fn check_space(cx: &mut StreamContext<'_>) -> Result<(), Error> {
        if let Some(error) = cx.storage_refusal(Purpose::Publish) {
            cx.replica.yield_for_space(cx.env, cx.raft, LEAD_WITHOUT_SPACE_MS);
            return Err(error);
        }
        cx.replica.out_of_space_since = None;
        Ok(())
    }

    fn publish(&mut self, cx: &mut StreamContext<'_>, partitioning_version: u32, origin: Origin, publish: Publish) {
        cx.outbox.metrics.publish.requests[publish.ack as usize] += 1;
        if let Some(producer) = publish.header.producer() {
            let max = producer_limit(cx.env);
            match self.check_producer(cx, &producer, &publish.header, max) {
                Check::Append => {}
                Check::InFlight(serial) => return self.pipeline.join(serial, origin),
                Check::Duplicate(Remembered { base_offset, append_time, .. }) => {
                    cx.outbox.metrics.publish.duplicates += 1;
                    let repeats = recall(&cx.state.stream.dedup, &publish.ids, base_offset);
                    let stamp = Stamp {
                        base_offset,
                        append_time,
                        count: publish.header.count as u32 - repeats.len() as u32,
                        bytes: 0,
                    };
                    let partition = Destination { id: cx.replica.partition, log_start: cx.log.start() };
                    return cx.outbox.respond(origin, response(partition, &stamp, cx.term(), repeats, true));
                }
                Check::Refused(error) => {
                    cx.state.stream.producers.withdraw_later_adoption(&producer);
                    return cx.refuse_by_log(origin, &error);
                }
            }
        }
        // The duplicate check precedes the fence check, so a resend of a batch appended under an older version still
        // succeeds.
        if let Some(error) = partitioning_refusal(cx.replica, cx.state, partitioning_version) {
            return cx.refuse_by_log(origin, &error);
        }
        if let Some(error) = quota::refusal(cx.env, cx.replica, origin, &publish.batch) {
            cx.outbox.metrics.quotas.rejected_publishes += u64::from(error.reason() != Some(Reason::DiskWatermark));
            publish.header.producer().into_iter().for_each(|producer| cx.state.stream.producers.rejected(&producer));
            return cx.refuse_by_log(origin, &error);
        }
        if cx.replica.topic().is_some_and(|topic| cx.state.work.is_sealed(topic.version)) {
            let error = Error::new(ErrorKind::Recovering, "the queue is being deleted if it is empty; retry shortly");
            publish.header.producer().into_iter().for_each(|producer| cx.state.stream.producers.rejected(&producer));
            return cx.refuse_by_log(origin, &error);
        }
        if let Err(error) = TtlLog::check_current(cx) {
            publish.header.producer().into_iter().for_each(|producer| cx.state.stream.producers.rejected(&producer));
            return cx.refuse_by_log(origin, &error);
        }
        if let Some((_, topic)) = &cx.replica.placed
            && topic.kind == TopicKind::Queue
            && let repeats = self.pipeline.deduplicator.count_repeats(
                (&cx.state.stream.dedup, &topic.config),
                cx.clock.stamp(cx.env.now),
                &publish.ids,
            )
            && let size @ (1.., _) = (publish.header.count as u64 - repeats as u64, publish.batch.len() as u64)
            && let groups = cx.service.and_then(Services::work_groups)
            && let Err(error) =
                capacity::check((topic, &cx.state.work, cx.log), groups, size, || self.pipeline.pending()).and_then(
                    |()| {
                        let waiting = || Waiting::of(topic, &cx.state.work, cx.log, groups, self.pipeline.pending().0);
                        self.intake.admit(topic, &publish.batch, size.0, cx.env.now.wall, waiting)
                    },
                )
        {
            publish.header.producer().into_iter().for_each(|producer| cx.state.stream.producers.rejected(&producer));
            return cx.refuse_by_log(origin, &error);
        }
        if let Some(producer) = publish.header.producer() {
            cx.state.stream.producers.take(&producer, publish.header.last_sequence(), self.pipeline.next_serial());
        }
        let in_flight_bytes = self.pipeline.waiting_bytes() as u64 + self.pipeline.proposed_bytes();
        cx.replica.durability.note_batch_size(cx.env, publish.batch.len() as u64, in_flight_bytes);
        self.pipeline.take(Some(origin), publish, cx.env.now.mono);
        if self.pipeline.waiting_bytes() >= PROPOSE_EARLY_BYTES && !cx.raft.device.is_pacing() {
            self.propose(cx);
        }
    }

    /// A resend gets its original's response, even after its transaction has ended.
    fn check_producer(&self, cx: &mut StreamContext<'_>, producer: &Producer, header: &BatchHeader, max: u32) -> Check {
        let stream = &mut cx.state.stream;
        let refusal = self.participant.refusal(&stream.transactions, header);
        if header.is_transactional() && refusal.is_none() {
            cx.replica.durability.require_sync(cx.raft, cx.replica.group, true);
            // A producer is not evicted during its transaction, so an unknown one cannot be resending.
            if producer.base_sequence == 0 {
                stream.producers.adopt(producer.id, 0);
            }
        }
        match (stream.producers.check(producer, header.last_sequence(), max), refusal) {
            (Check::Append | Check::Refused(_), Some(error)) => Check::Refused(error),
            (check, _) => check,
        }
    }

    /// Proposes queued publishes: at the end of a round if the journal is idle, or earlier if many are queued.
    pub fn propose(&mut self, cx: &mut StreamContext<'_>) {
        if !matches!(cx.replica.phase, Phase::Serving(_)) {
            return;
        }
        // Marks go first if they can, so that a stream of publishes does not starve them.
        self.participant.propose(cx, &mut self.pipeline);
        if self.pipeline.has_waiting() && !self.waits_for_journal(cx.raft, cx.replica) {
            self.propose_up_to(cx, Extent::Paced);
            self.participant.propose(cx, &mut self.pipeline);
        }
    }

    /// Proposes queued publishes, as far as capacity allows.
    fn propose_now(&mut self, cx: &mut StreamContext<'_>) {
        self.propose_up_to(cx, Extent::All);
    }

    fn propose_up_to(&mut self, cx: &mut StreamContext<'_>, extent: Extent) {
        if let Some(error) = cx.storage_refusal(Purpose::Publish) {
            cx.replica.yield_for_space(cx.env, cx.raft, LEAD_WITHOUT_SPACE_MS);
            return self.refuse_waiting(cx, &error);
        }
        if cx.log.unflushed_bytes() >= cx.env.unflushed_limit() {
            // Publishes wait until the segments have caught up. A stalled disk would block them forever.
            return cx.replica.yield_for_space(cx.env, cx.raft, LEAD_UNFLUSHED_MS);
        }
        cx.replica.out_of_space_since = None;
        // Until the partition has switched journals, neither accounts for proposals, which could then exceed the new
        // one's capacity.
        if cx.raft.host.holds_proposals(cx.replica.group)
            || cx.raft.holds_bulk(cx.env, cx.replica.journal(), self.pipeline.waiting_bytes())
        {
            return;
        }
        self.loss.record(cx);
        if self.loss.rewinder.holds_publishes(cx.env.now.mono) {
            return;
        }
        if cx.replica.topic().is_some_and(|topic| topic.kind == TopicKind::Queue)
            && !(log_clock_offset(cx) && self.ttls.propose(cx, self.pipeline.next_offset()))
        {
            return;
        }
        let Some(topic) = cx.replica.topic() else {
            return impossible("a leader proposes without a topic");
        };
        let known = (&cx.state.stream.dedup, &topic.config);
        if self.pipeline.propose(cx.env, cx.raft, (cx.replica, extent), cx.clock, known).is_err() {
            let error = cx.replica.refusal();
            self.refuse_waiting(cx, &error);
        }
    }

    fn refuse_waiting(&mut self, cx: &mut StreamContext<'_>, error: &Error) {
        let first = self.pipeline.refuse_waiting(cx.outbox, error);
        cx.state.stream.producers.untake_from(first);
    }

    fn commit_cursor(&mut self, cx: &mut StreamContext<'_>, origin: Origin, name: String, offset: Offset, force: bool) {
        let max = cx.env.node.limits.cursors_per_partition;
        if cx.state.stream.cursors.get(&name).is_none()
            && cx.state.stream.cursors.len() + self.changes.len() >= max as usize
        {
            let message = format!(
                "the partition is at its limit of {max} cursors; delete some or raise limits.cursors_per_partition"
            );
            return cx.outbox.reject(origin, &Error::new(ErrorKind::LimitReached, message).with_limit(max.into()));
        }
        let time_ms = cx.clock.stamp(cx.env.now).0;
        self.change(cx, origin, Change::CommitCursor(CommitCursor { name, offset: offset.0, force, time_ms }));
    }

    fn change(&mut self, cx: &mut StreamContext<'_>, origin: Origin, change: Change) {
        let refusal = match change {
            // A purge frees space.
            Change::Purge(_) => cx.raft.space_error(cx.env, cx.replica.journal(), Purpose::Deletion),
            _ => cx.storage_refusal(Purpose::Change),
        };
        if let Some(error) = refusal {
            return cx.outbox.reject(origin, &error);
        }
        // Publishes taken before it are proposed before it: requests of a partition are handled in order.
        self.propose_now(cx);
        let (context, data) = entry::command(change);
        let proposed = if self.pipeline.has_waiting() {
            None
        } else {
            Some(cx.raft.host.propose(cx.replica.group, context, data))
        };
        match proposed {
            Some(Ok(proposed)) => self.changes.push_back((proposed.index, origin)),
            None | Some(Err(ProposeError::TooManyUncommitted { .. } | ProposeError::TransferInProgress)) => {
                let message =
                    format!("partition {} is at its limit of in-flight work; retry shortly", cx.replica.partition);
                cx.outbox.reject(origin, &Error::new(ErrorKind::Overloaded, message));
            }
            Some(Err(_)) => cx.outbox.reject(origin, &cx.replica.refusal()),
        }
    }
}
