//! A partition's share of a round: proposals, deliveries, maintenance, and the completions that advance them.

use bytes::Bytes;
use lockgate_consensus::Base;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::config::limits::FLUSH_BYTES;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_engine_log::log::readers::Inspection;
use lockgate_engine_service::Round;
use lockgate_engine_stream::Services;
use lockgate_engine_stream::stream::{StreamService, expire_ids, refresh_clock_offset};
use lockgate_storage::disk::DiskResult;
use lockgate_wire::{Error, ErrorKind, LogIndex, NodeId, ReplicaId, proto};

use super::files::FileEvent;
use super::pressure::Pressure;
use super::schedule::TAIL_KEPT_MS;
use super::snapshot_transfer::{Fault, Source, Target};
use super::tails::Tails;
use super::{Partition, pressure};

impl Partition {
    /// Proposes the requests that arrived in this round.
    pub(crate) fn begin_round(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        self.apply_queued(env, outbox, raft);
        self.with_stream(env, outbox, raft, StreamService::begin_round);
        self.start_service(env, false);
        self.record_memory(env);
        let now = env.now.mono;
        let is_storing = self.is_storing();
        let is_paced = is_storing && (self.files.checkpoints.is_outpaced(now) || self.sender.is_outpaced(now));
        outbox.metrics.cache.paced += u64::from(is_paced && !self.is_paced);
        self.is_paced = is_paced || (is_storing && !self.unapplied.is_empty());
        if is_storing || self.service.is_some() {
            self.with_stream(env, outbox, raft, |stream, cx| {
                if is_storing {
                    stream.loss.record(cx);
                }
                // Before the entries that start timers: a retry, or a key with a time to live.
                if cx.service.is_some() {
                    refresh_clock_offset(cx);
                }
            });
        }
        self.run_archiver(env, outbox, raft);
        self.with_service(env, outbox, raft, |service, leader| service.propose(leader));
    }

    /// Whether clients' data is about to be written other than by publishes.
    fn is_storing(&self) -> bool {
        self.service.as_ref().is_some_and(|service| service.is_storing()) || self.state.archive.is_restoring()
    }

    fn run_archiver(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        let archive = &self.state.archive;
        let topic = self.replica.topic().filter(|_| self.replica.is_serving());
        let is_needed =
            self.archiver.is_some() || env.archive().is_some() || archive.is_tiered() || archive.is_restoring();
        let Some(retention) =
            topic.filter(|_| is_needed).map(|topic| self.retention.of_log(env, topic, &self.log, &self.state))
        else {
            return;
        };
        if env.is_draining {
            return self.stop_archiver(outbox, &Error::new(ErrorKind::ShuttingDown, "the broker is shutting down"));
        }
        self.with_archiver(env, outbox, raft, |archiver, leader| archiver.run(leader, &retention));
    }

    /// Serves the readers for which something has changed. Without a lease they wait until the leadership is certain.
    pub(crate) fn run_readers(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, inspection: &mut Inspection) {
        self.run_follower_reads(env, outbox, raft);
        self.lacks_lease = self.replica.is_serving() && !self.replica.may_be_read(env, raft);
        if self.lacks_lease {
            // Lagging replicas still get their chunks: no other replica may be able to lead with a lease.
            self.readers.run_copies(outbox, self.id, &self.log);
        } else {
            // A record after the fence shows that its version is open, and the fence shows the same for the previous
            // version, even before the view does.
            let fence = self.state.stream.fence;
            let open = if self.log.end() > fence.offset { fence.version } else { fence.version.saturating_sub(1) };
            self.readers.raise_partitioning_version(open);
            let epoch = self.replica.leads_in().unwrap_or(self.state.term).0 as u32;
            let delivered_bytes = outbox.metrics.reads.delivered_bytes;
            self.readers.run(env, outbox, inspection, self.id, &self.log, epoch);
            if self.follower_reads.is_some() {
                outbox.metrics.zones.follower_read_bytes += outbox.metrics.reads.delivered_bytes - delivered_bytes;
            }
        }
        let source = Source { replica: &self.replica, log: &self.log, state: &self.state };
        self.sender.send_chunks(env, outbox, raft, source, &mut self.readers);
        if self.lacks_lease {
            self.replica.yield_for_lease(env, raft);
        }
    }

    /// Passes a follower's confirmed reads on to the readers.
    fn run_follower_reads(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        let Some(reads) = &mut self.follower_reads else { return };
        let leads = self.replica.may_be_read(env, raft);
        let ready = reads.release(env, &self.log, self.state.index, leads);
        reads.ask_leader(env, outbox, &self.replica);
        let failure = reads.failure(env.now.mono);
        if leads {
            self.follower_reads = None;
            self.readers.follow(&self.log, None);
        }
        for (origin, read) in ready {
            self.with_stream(env, outbox, raft, |stream, cx| stream.handle(cx, origin, read));
        }
        if let Some(why) = self.unfitness_for_readers(env, raft).or(failure.as_deref()) {
            self.hand_back(env, outbox, why);
        }
    }

    /// Starts the regular check of a follower that has readers. Returns whether it needs a visit.
    pub(super) fn check_follower(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) -> bool {
        let Some(reads) = &mut self.follower_reads else { return false };
        if self.readers.is_empty() && !reads.holds_reads() {
            self.follower_reads = None;
            self.readers.follow(&self.log, None);
            return false;
        }
        if raft.host.is_quiesced(self.replica.group) {
            return self.unfitness_for_readers(env, raft).is_some();
        }
        reads.check(env);
        reads.ask_leader(env, outbox, &self.replica);
        true
    }

    #[inline]
    pub(crate) fn run_service(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_stopping: bool) {
        self.start_service(env, false);
        let delivers = self.service.as_mut().is_some_and(|service| service.deliveries().is_some());
        if delivers || (self.replica.placed.is_some() && self.state.has_deadlines()) {
            self.clock.keep_steady(env.now);
        }
        let round = Round { is_stopping, has_lease: !self.lacks_lease };
        self.with_service(env, outbox, raft, |service, leader| service.run(leader, round));
    }

    /// Does the background work that is due. During a shutdown, that is everything that shortens the next start.
    pub(crate) fn maintain(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        tails: &mut Tails,
        is_stopping: bool,
    ) {
        if is_stopping {
            self.readers.stop_waiting(env.now.mono, |_| true);
        }
        if is_stopping || self.replica.is_failed() || self.receiver.is_unfinished() {
            self.files.compactor.cancel();
        }
        self.files.check_mark(raft, &self.replica);
        self.staging.maintain(env, raft, &self.replica, &mut self.log, &mut self.files);
        // A move's small chunks are written as they arrive, so that they do not add up to a burst.
        let flushes_all = is_stopping || (self.receiver.is_unfinished() && self.replica.is_moving_here());
        let may_close = !self.replica.is_failed() && !self.receiver.is_unfinished();
        let is_closing = may_close && self.files.compactor.early_close.run(env.now.mono, &mut self.log);
        if self.log.unflushed_bytes() > 0 {
            self.files.flush(env, &mut self.log, flushes_all || is_closing);
        }
        tails.trim(env, self);
        if self.schedule.is_due(env, &self.replica, &self.state) || is_stopping {
            self.run_periodic_tasks(env, outbox, raft, is_stopping);
            self.release_memory(env, raft, tails);
        } else if self.replica.durability.is_choice_urgent() {
            self.replica.durability.choose_journal(raft, self.replica.group);
        }
        self.replica.advance_move(env, outbox, raft, self.damaged.is_of_log(&self.log));
        self.sender.maintain(env, raft, self.replica.group, &self.state);
        self.maintain_receiver(env, outbox, raft);
        self.record_memory(env);
        if self.memory.refuses_snapshot(env) {
            let why = env.node.limits.cache_memory.shortage();
            outbox.log(Level::Warn, format!("partition {} cannot be rebuilt: {why}", self.id));
            self.receiver.end();
            self.record_memory(env);
        }
        self.memory.maintain(env, outbox, &self.replica);
        if let Some(bytes) = self.memory.replay_limit(env) {
            self.files.checkpoints.bound_replay(raft, &self.replica, &self.state, bytes);
        }
        self.files.run(env, outbox, raft, &self.replica, &mut self.log, &self.state);
        self.record_footprint(env);
    }

    /// Frees the old part of the log's tail, and what the last activity has left behind.
    #[cold]
    fn release_memory(&mut self, env: &Env, raft: &mut Raft, tails: &mut Tails) {
        let is_quiet = self.schedule.is_quiet();
        let is_unread = self.log.start() == self.log.end() || !self.schedule.keeps_tail(env.now.mono);
        let keep_bytes = if is_quiet && is_unread { 0 } else { self.log.tail_bytes_within(TAIL_KEPT_MS) };
        tails.trim_to(env, self, keep_bytes);
        if !is_quiet {
            return;
        }
        raft.host.release_buffers(self.replica.group);
        self.log.release_buffers();
        self.files.release_buffers();
        self.stream.pipeline.release_buffers();
        self.service.iter_mut().for_each(Services::release_buffers);
    }

    fn run_periodic_tasks(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_stopping: bool) {
        self.replica.durability.choose_journal(raft, self.replica.group);
        self.retain(env, outbox, raft);
        let is_restoring = self.state.archive.is_restoring();
        if !is_stopping && !self.replica.is_failed() && !self.receiver.is_unfinished() && !is_restoring {
            self.plan_compaction(env, outbox, raft);
        }
        self.files.seal(env, raft, &self.replica, &mut self.log);
        // During a shutdown, other replicas may have stopped already and would miss the entry.
        if !is_stopping && !is_restoring {
            self.with_stream(env, outbox, raft, |stream, cx| {
                stream.clean_up(cx);
                expire_ids(cx);
                refresh_clock_offset(cx);
            });
        }
        if self.files.checkpoints.is_oversized(&self.state) && !is_stopping {
            self.files.flush_all(&self.replica, &self.log, env.now.mono);
        }
        self.files.checkpoints.checkpoint(raft, &self.replica, &self.state, is_stopping);
        self.replica.follow_assignment(env, raft, self.damaged.is_of_log(&self.log));
        let avoids_leadership = self.avoids_leadership(env);
        raft.host.set_avoids_leadership(self.replica.group, avoids_leadership);
        self.replica.return_lead(env, raft);
    }

    fn retain(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        // Its last segment may continue behind a part that is missing, which an operator can put back.
        let Some(topic) = self.replica.topic().filter(|_| !self.replica.has_lost_data()) else { return };
        let time = self.clock.for_ages(env.now, env.agreed_wall());
        self.retention.check_hold(env, outbox, &self.replica, &self.log, time);
        if self.retention.is_held_at_startup() {
            let is_full = self.storage_refusal(env, raft).is_some_and(|error| error.kind == ErrorKind::StorageFull);
            if is_full || self.files.is_out_of_space() || Pressure::on(env, topic) == Some(Pressure::Full) {
                self.retention.end_hold();
            }
        }
        let (policy, keep_from) = self.retention.of_segments(env, raft, (&self.replica, topic), &self.log, &self.state);
        let has_expired = self.files.retain(raft, &self.replica, &mut self.log, (&policy, keep_from), time);
        outbox.metrics.logs.segments_expired += u64::from(has_expired);
    }

    fn plan_compaction(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft) {
        let Some(topic) = self.replica.topic() else { return };
        let time = self.clock.for_ages(env.now, env.agreed_wall());
        self.log.segments.set_segment_bytes(pressure::segment_bytes(env, topic));
        pressure::purge_surplus(env, raft, &self.replica, &self.log);
        let is_flushed = self.log.unflushed_bytes() == 0 && !self.log.is_in_flight();
        // A mirror's records may be old when they arrive, so every visit would close a segment.
        if is_flushed && topic.config.mirror.is_none() && (topic.config.compacts() || topic.config.segment_ms.is_some())
        {
            self.log.segments.close_if_old(time);
        }
        self.files.compactor.early_close.run(env.now.mono, &mut self.log);
        if !self.is_pinned() {
            self.files.compactor.consider(env, &mut outbox.permits, topic, &self.log, &self.state, time);
        }
        if topic.config.compacts() {
            let clean = self.log.segments.compaction_progress().clean.max(self.log.segments.start_offset());
            // A tombstone has to reach the backup that has its key's value.
            let manifest = self.state.archive.current.as_ref().filter(|_| env.node.limits.backup.has_store);
            let clean = manifest.map_or(clean.0, |manifest| manifest.end.min(clean.0));
            self.tombstones.run(env, outbox, raft, &self.replica, self.state.stream.tombstones, (clean, time));
        }
    }

    fn maintain_receiver(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft) {
        self.receiver.maintain(env, outbox, &self.replica, &self.log, &self.files);
        self.receiver.unmark(raft, &self.replica, &self.log, &self.state, &mut self.files);
    }

    /// Whether new batches can wait for the flush that is already scheduled. Memory is released at once.
    pub(crate) fn defer_to_flush(&mut self, env: &Env, raft: &Raft, tails: &mut Tails) -> bool {
        let can_wait = self.files.has_nothing_planned()
            && self.files.checkpoints.is_idle()
            && self.log.unflushed_bytes() < FLUSH_BYTES
            && self.stream.fencing.deadline(&self.replica).is_none()
            && !self.is_held_up(env, raft);
        if can_wait {
            tails.trim(env, self);
            self.record_tail(env);
        }
        can_wait
    }

    /// A background file operation has ended.
    pub(crate) fn file_done(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, result: DiskResult<Bytes>) {
        match self.files.done(env, outbox, raft, &self.replica, &mut self.log, result) {
            None => {}
            Some(FileEvent::Marked) => self.receiver.marked(outbox, &self.replica),
            Some(FileEvent::Flushed) => self.maintain_receiver(env, outbox, raft),
            Some(FileEvent::Discarded(result)) => {
                if let Err(why) = self.staging.discarded(env, &mut self.log, result) {
                    self.fail(env, outbox, raft, why);
                }
            }
            Some(FileEvent::Durable(base)) => self.reached(env, outbox, raft, base),
        }
    }

    /// Segments and checkpoints have everything up to here, durably.
    fn reached(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, base: Base) {
        // Transferred data gets its journal base only when the Raft log restarts after it, because that needs the
        // membership at that index, which this replica does not know yet. If the source is lost, the Raft log catches
        // up entry by entry. Applied entries must then not keep the journal full, or it would have no space for the
        // next ones.
        let in_raft = raft.host.status(self.replica.group).map_or(LogIndex(0), |status| status.applied);
        // A journal that rejects this has failed or is closing, and reports that itself.
        let _ = if !self.receiver.is_unfinished() || base.index <= in_raft {
            raft.host.mark_base(self.replica.group, base, &mut raft.journals)
        } else {
            raft.host.mark_applied(self.replica.group, base.next_offset, &mut raft.journals)
        };
        self.receiver.checkpointed(env, outbox, &self.replica, &self.log, base);
    }

    /// Whether this follower lags on purpose, until its disk has space.
    pub(crate) fn spares_disk(&self, env: &Env) -> bool {
        self.replica.placed.as_ref().is_some_and(|(assignment, topic)| env.disks.spares_replica(env, topic, assignment))
    }

    /// A leader reports that a replica lags. Returns whether a snapshot transfer has started.
    pub(crate) fn start_transfer(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        node: NodeId,
        replica: ReplicaId,
    ) -> bool {
        // The leader repeats its message, so the transfer starts once the stage is empty.
        let starts = self.receiver.should_start(&self.replica, node, replica)
            && self.unapplied.is_empty()
            && !self.memory.postpones_transfer()
            && !self.spares_disk(env)
            && self.staging.empty(env, raft, &self.replica, &mut self.log, &mut self.files);
        if starts {
            self.hand_back(env, outbox, "is being rebuilt");
            self.receiver.start(&mut self.files, self.id, node);
        }
        starts
    }

    /// Adds the chunk that this follower has requested.
    pub(crate) fn take_chunk(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        from: NodeId,
        chunk: proto::CopyLogOk,
        payload: Bytes,
    ) {
        let to = Target { log: &mut self.log, state: &mut self.state, clock: &mut self.clock, files: &mut self.files };
        match self.receiver.add_chunk(env, to, chunk, payload) {
            Ok(true) => {
                (self.log.remote, self.log.visibility) = (self.state.archive.remote(), None);
                self.state.stream.transactions.publish_to(&mut self.log.visibility);
                self.stream.fencing.put_up(self.state.stream.fence);
            }
            Ok(false) => self.maintain_receiver(env, outbox, raft),
            Err(Fault::Discarded(why)) => {
                outbox.log(
                    Level::Warn,
                    format!("partition {}: discarding a snapshot chunk from node {from}: {why}", self.id),
                );
                self.receiver.end();
            }
            Err(Fault::Diverged(why)) => {
                self.receiver.end();
                raft.host.retire_as_lost(self.replica.group);
                self.fail_permanently(env, outbox, raft, why);
            }
        }
    }

    /// The Raft log continues after the transferred snapshot.
    pub(crate) fn restored(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, base: Base) {
        if self.state.index < base.index || self.log.end() < base.next_offset {
            let state = self.state.index;
            let end = self.log.end();
            // The replica had reported all of it as durable, so the disk has since lost data that the journal does not
            // have.
            let why = format!("it is at entry {state} and offset {end}, but was expected to continue after {base:?}");
            return self.fail_permanently(env, outbox, raft, why);
        }
        self.receiver.end();
    }
}
