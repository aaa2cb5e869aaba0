//! Requests to a partition: what each needs, what it answers, and what it starts.

use lockgate_catalog::TopicKind;
use lockgate_catalog::features::CLOCK_OFFSETS;
use lockgate_catalog::settings::Timestamps;
use lockgate_consensus::ProposeError;
use lockgate_storage::disk::DiskResult;
use lockgate_storage::journal::Purpose;
use lockgate_storage::segment::SegmentError;
use lockgate_wire::proto::{self, CacheAction};
use lockgate_wire::{Error, ErrorKind, Offset, ShardId, SubscriptionId};

use super::pipeline::{Publish, answer_remembered};
use super::readers::{Goal, Search, Subscribe, out_of_range};
use super::{Partition, Phase};
use crate::api::mesh::AccessChanges;
use crate::api::{
    CacheRequest, Closed, Departures, Origin, PartitionRequest, ReaderId, Reply, Resubscribe, SessionRef, Start,
};
use crate::core::Core;
use crate::limits::{
    LEAD_UNFLUSHED_MS, LEAD_WITHOUT_ROOM_MS, LEAVE_AGAIN_MS, PROPOSE_EARLY_BYTES, RELIEF_EVERY_MS, RELIEF_MS,
    SHARED_ENTRY_BYTES,
};
use crate::machine::clock_offsets::ClockChange;
use crate::machine::entry::{self, Change, CommitCursor, DeleteCursor};
use crate::machine::producers::Check;
use crate::output::FileToken;
use crate::work::capacity;

impl Partition {
    /// Handles a request. Reads need no leader that takes publishes, but one that has applied its first entry.
    pub(crate) fn handle(&mut self, core: &mut Core, origin: Origin, request: PartitionRequest) {
        let can_serve = match &request {
            PartitionRequest::Credit { .. } | PartitionRequest::Unsubscribe { .. } => true,
            PartitionRequest::Publish { .. }
            | PartitionRequest::CommitCursor { .. }
            | PartitionRequest::DeleteCursor { .. }
            | PartitionRequest::Purge { .. } => matches!(self.replica.phase, Phase::Serving(_)),
            // What it has applied is committed. It may need who asks to commit anything more.
            PartitionRequest::Copy(_) => !self.replica.is_failed() && core.host.is_leader(self.replica.group),
            PartitionRequest::Work(..) | PartitionRequest::Group(_) | PartitionRequest::Cache(_) => {
                self.replica.is_serving() && self.replica.placed.is_some() && self.replica.may_be_read(core)
            }
            _ => self.replica.may_be_read(core),
        };
        if !can_serve {
            return core.refuse(origin, &self.replica.refusal());
        }
        let reader = |subscription| ReaderId::Subscription(origin.session(), subscription);
        match request {
            PartitionRequest::Publish { ack, partitioning_version, header, batch, .. } => {
                self.publish(core, partitioning_version, Publish { origin, ack, header, batch });
            }
            PartitionRequest::Subscribe { subscription, start, credit, filter, .. } => {
                self.subscribe(core, Subscribe { origin, subscription, credit, filter }, start);
            }
            PartitionRequest::AdoptProducer { producer, sequence } => {
                self.state.stream.producers.adopt(producer, sequence);
                core.answer(origin, lockgate_wire::proto::AdoptProducerOk {});
            }
            PartitionRequest::Credit { subscription, bytes } => {
                self.readers.credit(reader(subscription), bytes);
                core.done(origin);
            }
            PartitionRequest::Unsubscribe { subscription } => {
                self.unsubscribe(core, origin.session(), subscription);
                core.answer(origin, proto::UnsubscribeOk {});
            }
            PartitionRequest::Fetch { offset, max_bytes, max_wait_ms } => {
                self.readers.fetch(origin, offset, max_bytes, core.now.mono.plus_ms(max_wait_ms.into()));
            }
            PartitionRequest::ListOffsets { time } => self.list_offsets(core, origin, time),
            PartitionRequest::CommitCursor { name, offset, force } => {
                self.commit_cursor(core, origin, name, offset, force)
            }
            PartitionRequest::DeleteCursor { name } => {
                self.change(core, origin, Change::DeleteCursor(DeleteCursor { name }));
            }
            PartitionRequest::GetCursor { name } => {
                let offset = self.state.stream.cursors.get(&name).map(|position| position.offset.0);
                core.answer(origin, proto::GetCursorOk { offset });
            }
            PartitionRequest::Purge { before } => {
                let before = before.unwrap_or(self.log.end());
                match self.purge_refusal(before) {
                    Some(error) => self.refuse_by_log(core, origin, &error),
                    None => self.change(core, origin, Change::Purge(before.0)),
                }
            }
            PartitionRequest::Work(group, request) => {
                self.lead(core, |services, leader| services.work.handle(leader, origin, &group, request));
            }
            PartitionRequest::Group(request) => {
                self.lead(core, |services, leader| services.coordinator.handle(leader, origin, *request));
            }
            PartitionRequest::Cache(request) => self.cache_request(core, origin, request),
            PartitionRequest::Copy(request) => self.copy(core, origin, request),
            PartitionRequest::ListCursors { after, limit } => self.list_cursors(core, origin, &after, limit),
        }
    }

    /// A write that stores something needs the same space as a publish. Reads and deletes may use the journal's reserve.
    fn cache_request(&mut self, core: &mut Core, origin: Origin, request: CacheRequest) {
        let stores = |op: &proto::CacheOp| !matches!(op.action(), CacheAction::Get | CacheAction::Delete);
        if matches!(&request, CacheRequest::Execute(ops, _) if ops.iter().any(stores)) {
            if let Some(error) = self.storage_refusal(core, Purpose::Publish) {
                self.replica.leave_for_want_of_room(core, LEAD_WITHOUT_ROOM_MS);
                return core.refuse(origin, &error);
            }
            self.replica.without_room_since = None;
        }
        self.lead_cache(core, |cache, leader| cache.handle(leader, origin, request));
    }

    fn publish(&mut self, core: &mut Core, partitioning_version: u32, publish: Publish) {
        core.metrics.publish_requests[publish.ack as usize] += 1;
        let origin = publish.origin;
        if let Some(producer) = publish.header.producer() {
            let max = core.node.limits.producers_per_partition;
            match self.state.stream.producers.check(&producer, publish.header.last_sequence(), max) {
                Check::Append => {}
                Check::UnderWay(serial) => return self.pipeline.join(serial, origin),
                Check::Duplicate(batch) => {
                    core.metrics.publish_duplicates += 1;
                    let term = self.term();
                    let at = (batch.base_offset, batch.append_time);
                    return answer_remembered(core, origin, self.id.partition, at, term, true);
                }
                Check::Refused(error) => {
                    self.state.stream.producers.withdraw_later_adoption(&producer);
                    return self.refuse_by_log(core, origin, &error);
                }
            }
        }
        // The duplicate check comes before the fence: what was appended under an older version stays answered.
        if let Some(error) = self.partitioning_refusal(partitioning_version) {
            return self.refuse_by_log(core, origin, &error);
        }
        if let Some((_, topic)) = &self.replica.placed
            && let size = (publish.header.count as u64, publish.batch.len() as u64)
            && let Err(error) = capacity::check((topic, &self.state, &self.log), size, || self.pipeline.pending())
        {
            publish.header.producer().into_iter().for_each(|producer| self.state.stream.producers.rejected(&producer));
            return self.refuse_by_log(core, origin, &error);
        }
        if let Some(producer) = publish.header.producer() {
            self.state.stream.producers.take(&producer, publish.header.last_sequence(), self.pipeline.next_serial());
        }
        self.note_batch_size(core, publish.batch.len() as u64);
        self.pipeline.take(publish);
        if self.pipeline.waiting_bytes() >= PROPOSE_EARLY_BYTES {
            self.propose(core);
        }
    }

    /// Refuses for what this log has or lacks. Who may have been replaced unawares cannot say that: the new leader may have what is asked
    /// about, and a producer would send it again elsewhere.
    fn refuse_by_log(&self, core: &mut Core, origin: Origin, error: &Error) {
        if self.replica.may_be_read(core) {
            core.refuse(origin, error);
        } else {
            core.refuse(origin, &self.replica.refusal());
        }
    }

    fn term(&self) -> lockgate_wire::Term {
        match self.replica.phase {
            Phase::Serving(term) => term,
            _ => self.state.term,
        }
    }

    /// What the beginning of a round brings: changes that have become durable, and proposals.
    pub(crate) fn begin_round(&mut self, core: &mut Core) {
        self.take_effect(core);
        self.propose(core);
        self.put_up_fence(core);
        self.propose_for_services(core);
    }

    /// Proposes what waits, if it may: at the end of a round when the journal is free, or earlier when there is much.
    pub(crate) fn propose(&mut self, core: &mut Core) {
        if !self.pipeline.has_waiting() || !matches!(self.replica.phase, Phase::Serving(_)) {
            return;
        }
        if !self.waits_for_journal(core) {
            self.propose_now(core);
        }
    }

    /// Whether publishes wait that are not proposed before the journal's write under way has ended: they are few, and more may come to
    /// share their entry. As in Nagle's algorithm (RFC 896) only behind others: where a publish comes alone, it is proposed while the device works.
    pub(crate) fn waits_for_journal(&self, core: &Core) -> bool {
        let is_little = self.pipeline.waiting_bytes() < SHARED_ENTRY_BYTES;
        self.pipeline.has_waiting() && self.pipeline.has_proposed() && is_little && core.is_writing(self.journal())
    }

    /// Proposes what waits, as far as there is room for it.
    pub(super) fn propose_now(&mut self, core: &mut Core) {
        if let Some(error) = self.storage_refusal(core, Purpose::Publish) {
            self.replica.leave_for_want_of_room(core, LEAD_WITHOUT_ROOM_MS);
            return self.refuse_waiting(core, &error);
        }
        if self.log.unflushed_bytes() >= core.node.limits.unflushed_bytes_per_partition {
            // They wait until segments have caught up. A disk that does not answer would have them wait for ever.
            return self.replica.leave_for_want_of_room(core, LEAD_UNFLUSHED_MS);
        }
        self.replica.without_room_since = None;
        // Until the partition has changed its journal none would count them, and that could get more than it ever has room for.
        if core.host.holds_proposals(self.replica.group) {
            return;
        }
        self.say_what_was_found(core);
        if !self.log_clock_offset(core) {
            return;
        }
        let timestamps = self.replica.placed.as_ref().map_or(Timestamps::Create, |(_, topic)| topic.config.timestamps);
        if self.pipeline.propose(core, (self.replica.group, self.journal()), &mut self.clock, timestamps).is_err() {
            let error = self.replica.refusal();
            self.refuse_waiting(core, &error);
        }
    }

    /// Proposes a queue's offset from the wall clock if that has changed. Returns whether records may follow.
    fn log_clock_offset(&mut self, core: &mut Core) -> bool {
        let is_queue = self.replica.placed.as_ref().is_some_and(|(_, topic)| topic.kind == TopicKind::Queue);
        if !is_queue || !core.has_features(CLOCK_OFFSETS) {
            return true;
        }
        let logged_ms = self.state.stream.clock_offsets.at(u64::MAX);
        let Some(offset_ms) = self.clock.offset_to_propose(core.now, logged_ms) else { return true };
        let (context, data) = entry::command(Change::Clock(ClockChange { offset_ms, log_start: self.log.start().0 }));
        let is_proposed = core.host.propose(self.replica.group, context, data).is_ok();
        if is_proposed {
            self.clock.proposed_offset_ms = Some(offset_ms);
        }
        is_proposed
    }

    /// Why nothing can be written now, if so.
    pub(crate) fn storage_refusal(&self, core: &Core, purpose: Purpose) -> Option<Error> {
        if let Some(error) = core.room_refusal(self.journal(), purpose) {
            return Some(error);
        }
        if matches!(purpose, Purpose::Publish) && !core.host.quorum_has_space(self.replica.group, true) {
            let message = format!(
                "a majority of the replicas of partition {} have no journal space: their disks are full, or they are \
                 at journal.max_bytes; publishes resume automatically once space is available",
                self.id
            );
            return Some(Error::new(ErrorKind::StorageFull, message));
        }
        let bound = core.node.limits.unflushed_bytes_per_partition;
        let error = self.upkeep.error().filter(|_| self.log.unflushed_bytes() >= bound)?;
        let kind = if error.is_full() { ErrorKind::StorageFull } else { ErrorKind::StorageFailed };
        Some(Error::new(
            kind,
            format!("partition {} cannot write its segments ({error}); publishes resume when it can", self.id),
        ))
    }

    /// For how long publishes have waited because the segments are not written.
    pub(crate) fn segment_wait_ms(&self, core: &Core) -> u64 {
        let is_behind = self.log.unflushed_bytes() >= core.node.limits.unflushed_bytes_per_partition;
        self.replica.without_room_since.filter(|_| is_behind).map_or(0, |since| core.now.mono.ms_since(since))
    }

    fn refuse_waiting(&mut self, core: &mut Core, error: &Error) {
        let first = self.pipeline.refuse_waiting(core, error);
        self.state.stream.producers.untake_from(first);
    }

    fn subscribe(&mut self, core: &mut Core, subscribe: Subscribe, start: Start) {
        let (first, end) = (self.log.start(), self.log.end());
        let next = match start {
            Start::Earliest => first,
            Start::Latest => end,
            Start::Offset(offset) => offset,
            Start::Last(count) => Offset(end.0.saturating_sub(count)).max(first),
            Start::Cursor(name) => self.state.stream.cursors.get(&name).map_or(first, |position| position.offset),
            Start::Time(time) => {
                return self.readers.search(Search::new(&self.log, time, Goal::Subscribe(subscribe)));
            }
        };
        if next < first || next > end {
            return core.refuse(subscribe.origin, &out_of_range(self.id, &self.log, next));
        }
        let epoch = self.term().0 as u32;
        self.readers.subscribe(core, &self.log, subscribe, next, epoch);
    }

    /// A subscription of a resumed session goes on where its client says.
    pub(crate) fn resubscribe(&mut self, core: &mut Core, session: SessionRef, request: Resubscribe) {
        let Resubscribe { subscription, next, credit, filter, .. } = request;
        let error = match self.replica.phase {
            _ if !self.replica.may_be_read(core) => self.replica.refusal(),
            _ if next >= self.log.start() && next <= self.log.end() => {
                let id = ReaderId::Subscription(session, subscription);
                return self.readers.begin(id, next, (credit, filter));
            }
            _ => out_of_range(self.id, &self.log, next),
        };
        core.replies.push_back(Reply::Closed { session, closed: Closed::by(subscription, &error) });
    }

    fn list_offsets(&mut self, core: &mut Core, origin: Origin, time: Option<lockgate_wire::WallMs>) {
        if let Some(time) = time {
            return self.readers.search(Search::new(&self.log, time, Goal::Offsets(origin)));
        }
        let body = proto::ListOffsetsOk {
            earliest_offset: self.log.start().0,
            high_watermark: self.log.end().0,
            offset: None,
            timestamp_ms: None,
            leader_epoch: self.term().0 as u32,
        };
        core.answer(origin, body);
    }

    fn commit_cursor(&mut self, core: &mut Core, origin: Origin, name: String, offset: Offset, force: bool) {
        let max = core.node.limits.cursors_per_partition;
        if self.state.stream.cursors.get(&name).is_none()
            && self.state.stream.cursors.len() + self.changes.len() >= max as usize
        {
            let message = format!(
                "the partition is at its limit of {max} cursors; delete some or raise limits.cursors_per_partition"
            );
            return core.refuse(origin, &Error::new(ErrorKind::LimitReached, message).with_limit(max.into()));
        }
        let time_ms = self.clock.stamp(core.now).0;
        self.change(core, origin, Change::CommitCursor(CommitCursor { name, offset: offset.0, force, time_ms }));
    }

    fn change(&mut self, core: &mut Core, origin: Origin, change: Change) {
        let refusal = match change {
            // It makes room.
            Change::Purge(_) => core.room_refusal(self.journal(), Purpose::Deletion),
            _ => self.storage_refusal(core, Purpose::Change),
        };
        if let Some(error) = refusal {
            return core.refuse(origin, &error);
        }
        // Publishes taken before it are proposed before it: requests of a partition are handled in order.
        self.propose_now(core);
        let (context, data) = entry::command(change);
        let proposed =
            if self.pipeline.has_waiting() { None } else { Some(core.host.propose(self.replica.group, context, data)) };
        match proposed {
            Some(Ok(proposed)) => self.changes.push_back((proposed.index, origin)),
            None | Some(Err(ProposeError::TooManyUncommitted { .. } | ProposeError::TransferInProgress)) => {
                let message = format!("partition {} is at its limit of in-flight work; retry shortly", self.id);
                core.refuse(origin, &Error::new(ErrorKind::Overloaded, message));
            }
            Some(Err(_)) => core.refuse(origin, &self.replica.refusal()),
        }
    }

    fn list_cursors(&mut self, core: &mut Core, origin: Origin, after: &str, limit: usize) {
        let mut items = self.state.stream.cursors.after(after);
        let cursors = items
            .by_ref()
            .take(limit)
            .map(|(name, position)| proto::Cursor {
                name: name.clone(),
                offset: position.offset.0,
                committed_ms: position.committed.0,
            })
            .collect();
        let more = items.next().is_some();
        core.answer(origin, proto::ListCursorsOk { cursors, more });
    }

    /// The connection took the last delivery of a subscription.
    pub(crate) fn delivery_taken(&mut self, session: SessionRef, subscription: SubscriptionId) {
        self.readers.slot_free(ReaderId::Subscription(session, subscription));
        self.services.work.delivery_taken(session, subscription);
    }

    /// Connections are gone: what they have here ends. Publishes that were taken go on.
    pub(crate) fn sessions_detached(&mut self, core: &mut Core, gone: &Departures) {
        self.services.work.sessions_detached(core, gone);
        let is_gone = |origin: &Origin| gone.contains_key(&origin.session());
        self.services.coordinator.stop_waiting(core, is_gone);
        self.services.cache.iter_mut().for_each(|cache| cache.stop_waiting(core, is_gone));
        self.readers.sessions_detached(core, gone);
    }

    /// A subscription is over, and its connection knows.
    pub(crate) fn unsubscribe(&mut self, core: &mut Core, session: SessionRef, subscription: SubscriptionId) {
        self.readers.unsubscribe(core, session, subscription);
        self.services.work.unsubscribe(session, subscription);
    }

    /// Fetches of these connections wait no longer: they are answered with what there is.
    pub(crate) fn answer_fetches_of(&mut self, core: &mut Core, shard: ShardId, sessions: &AccessChanges) {
        let is_theirs = |origin: &Origin| origin.shard == shard && sessions.contains_key(&origin.key());
        self.readers.stop_waiting(core.now.mono, is_theirs);
        self.services.stop_waiting(core, is_theirs);
    }

    /// A read for a reader ended.
    pub(crate) fn read_done(&mut self, core: &mut Core, read: (ReaderId, FileToken), result: DiskResult<bytes::Bytes>) {
        if let Err((segment, error)) = self.readers.read_done(&self.log, read, result) {
            let error = self.read_failed(core, segment, &error);
            self.readers.fail(core, read.0, &error);
        }
    }

    /// A read for a work group ended.
    pub(crate) fn messages_read(&mut self, core: &mut Core, token: FileToken, result: DiskResult<bytes::Bytes>) {
        if let Err((group, segment, error)) = self.services.work.read_done((core.now.mono, &self.log), token, result) {
            let error = self.read_failed(core, segment, &error);
            self.services.work.close_members(core, group, &error);
        }
    }

    /// Reports a failed read, and returns the error for its client.
    fn read_failed(&mut self, core: &mut Core, segment: Option<Offset>, error: &SegmentError) -> Error {
        let now = core.now.mono;
        self.replica.relief_since.take_if(|since| now.ms_since(*since) >= RELIEF_EVERY_MS);
        // Neither of two replicas can be replaced, but the other one can lead. It may be damaged too: then readers are told so.
        let have_others = self.replica.can_be_replaced()
            || (self.replica.relief_since.is_none_or(|since| now.ms_since(since) < RELIEF_MS)
                && core.host.followers(self.replica.group).any(|other| other.is_in_sync));
        let (error, damage) = self.readers.diagnose(core, self.id, (segment, error), have_others);
        if let Some((place, words)) = damage {
            self.replica.relief_since.get_or_insert(now);
            self.damaged.met(place, words);
            // Another one may take the place of this one only when others are there, and one at a time. Readers need not wait for that.
            if have_others && now >= self.replica.leave_again_at {
                self.replica.leave_again_at = now.plus_ms(LEAVE_AGAIN_MS);
                core.host.transfer_leadership_to_any(self.replica.group);
            }
        }
        error
    }

    /// Gives readers what there is for them.
    pub(crate) fn run_readers(&mut self, core: &mut Core) {
        // Of one that leads without a lease readers wait until it is known again who leads.
        self.is_unsure = self.replica.is_serving() && !self.replica.may_be_read(core);
        if self.is_unsure {
            // Replicas that lag get on all the same: there may be nobody else who could lead with a lease.
            self.readers.run_copies(core, self.id, &self.log);
            self.give_pieces(core);
            return self.replica.leave_for_want_of_lease(core);
        }
        // A record behind the fence tells that its version is open, and the fence that the one before is, also where the view does not yet.
        let fence = self.state.stream.fence;
        let open = if self.log.end() > fence.offset { fence.version } else { fence.version.saturating_sub(1) };
        self.readers.raise_partitioning_version(open);
        let epoch = self.term().0 as u32;
        self.readers.run(core, self.id, &self.log, epoch);
        self.give_pieces(core);
    }
}
