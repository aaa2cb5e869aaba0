//! How a replica gets what its leader no longer has in memory.
//!
//! The leader says that it lags. The follower asks for the log from its own end on, a piece at a time, when it is its turn; what
//! it gets is committed, so it goes into its log at once, ahead of its Raft log. With the last piece comes what the leader's state
//! was at that moment. When all of that is durable here, the leader may put a snapshot of that place in the place of the Raft log.
//!
//! Until the Raft log has all of that too, a file in the partition's directory says that the partition may be ahead of the
//! journal: a start would take that for a journal that lost something.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_catalog::limits::MAX_PARTITIONS_PER_TOPIC;
use lockgate_consensus::Base;
use lockgate_storage::disk::FileOp;
use lockgate_storage::segment::{LogPoint, StoredBatch};
use lockgate_wire::proto::{self, copy_log_ok};
use lockgate_wire::{
    Error, ErrorKind, LogIndex, MonoTime, NodeId, Offset, OutFrame, PartitionId, ReplicaId, Term, WallMs,
};

use super::transfer::{Incoming, Outgoing, StatePiece};
use super::{Partition, Phase};
use crate::api::{CopyRequest, Origin, Response};
use crate::config::{copying_file, partition_directory};
use crate::core::Core;
use crate::limits::{
    BOUND_TOLD_EVERY_MS, COPY_PIECE_MS, COPY_STALL_MS, COPY_UNFLUSHED_BYTES, LAGGING_TOLD_EVERY_MS, PIECE_BYTES_MAX,
};
use crate::output::{About, Level};

/// What a partition has to do with copies.
#[derive(Default)]
pub(super) struct Copying {
    /// From where this replica gets its log, while it does.
    from: Option<Source>,
    /// The file that says so is there.
    is_marked: bool,
    /// When followers may be told again that they lag.
    told: BTreeMap<ReplicaId, MonoTime>,
    outgoing: Outgoing,
}

impl Copying {
    /// Whether the partition may be ahead of its Raft log.
    pub(super) fn is_unfinished(&self) -> bool {
        self.is_marked
    }
}

struct Source {
    node: NodeId,
    step: Step,
    /// Nothing was heard by then: it is asked again, or given up. `None` while it waits for its disk or its turn, which come.
    deadline: Option<MonoTime>,
    /// The part of the state that has arrived.
    state: Option<Box<Incoming>>,
    /// Whether a chunk was requested. The first repeats the last local batch, which shows whether the logs agree.
    has_asked: bool,
}

impl Source {
    /// Whether a piece of it is here, on its way to the disk.
    fn is_being_written(&self) -> bool {
        matches!(self.step, Step::Flushing | Step::Settling(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The file that says so is not there yet.
    Marking,
    /// The next piece is asked for when it is this partition's turn.
    Waiting,
    /// A piece was asked for.
    Asking,
    /// It is here, and not yet in the segments.
    Flushing,
    /// The last piece is here, and is being made durable.
    Settling(Base),
    /// The leader was told that it is.
    Settled(Base),
}

/// A piece of the leader's log, to be given to who asked.
pub(crate) struct Piece {
    pub(crate) origin: Origin,
    pub(crate) replica: ReplicaId,
    pub(crate) batches: Vec<StoredBatch>,
}

impl Partition {
    /// A follower needs what this leader's log does not have any more.
    pub(crate) fn snapshot_wanted(&mut self, core: &mut Core, to: ReplicaId) {
        let now = core.now.mono;
        // Also one whose place was given away, which the assignment does not have any more: it may be needed for the majority that lets it go.
        let Some(node) = core.host.node_of(self.replica.group, to) else { return };
        if self.copying.told.get(&to).is_some_and(|at| *at > now) {
            return;
        }
        self.copying.told.insert(to, now.plus_ms(LAGGING_TOLD_EVERY_MS));
        let body = proto::Lagging { topic_id: self.id.topic.0, partition: self.id.partition, replica: to.0 };
        core.to_nodes.push((node, OutFrame::push(&body)));
    }

    /// Whether it follows, and what it lacks is on its way.
    pub(crate) fn lacks_something(&self, core: &Core) -> bool {
        self.replica.phase == Phase::Following
            && (self.copying.from.is_some() || core.host.lacks_committed(self.replica.group))
    }

    /// The leader on this node says that this replica lags.
    pub(crate) fn lags(&mut self, core: &mut Core, node: NodeId, replica: ReplicaId) {
        // Another leader has what the last one had.
        let is_under_way = self.copying.from.as_ref().is_some_and(|source| source.node == node);
        let assignment = self.replica.placed.as_ref().map(|(assignment, _)| assignment);
        let is_fenced = assignment.is_some_and(|one| one.recovery.is_some() && one.replica_on(node).is_none());
        if replica != self.replica.id || self.replica.phase != Phase::Following || is_under_way || is_fenced {
            return;
        }
        // The leader repeats its message, so the transfer begins once the stage is empty.
        if !self.empty_stage(core) {
            return;
        }
        // After an hour away thousands do.
        if core.next_transfer_log <= core.now.mono {
            core.next_transfer_log = core.now.mono.plus_ms(BOUND_TOLD_EVERY_MS);
            let message = format!(
                "partitions of shard {} lag beyond their leaders' in-memory logs and are catching up by snapshot \
                 transfer; one is {}, led by node {node}",
                core.shard, self.id
            );
            core.log(Level::Info, message);
        }
        // A slow or full disk gets to that in the end. Given up before, it would have one more such file to write each time.
        self.copying.from = Some(Source { node, step: Step::Marking, deadline: None, state: None, has_asked: false });
        self.copying.is_marked = true;
        self.mark_copying(vec![FileOp::Replace {
            path: copying_file(&partition_directory(self.id)),
            pieces: vec![Bytes::new()],
        }]);
    }

    /// A node cannot be reached, or does not lead: what was asked of it will not be answered. If it is still needed, who leads says
    /// so again.
    pub(crate) fn lost_source(&mut self, node: NodeId) {
        self.copying.from.take_if(|source| source.node == node);
    }

    /// The file that says that a copy is under way is durable, or gone.
    pub(super) fn copying_marked(&mut self, core: &mut Core) {
        if self.copying.from.as_ref().is_some_and(|source| source.step == Step::Marking) {
            self.wait_for_turn(core);
        }
    }

    fn wait_for_turn(&mut self, core: &mut Core) {
        if let Some(source) = &mut self.copying.from {
            (source.step, source.deadline) = (Step::Waiting, None);
            core.turns.entry(source.node).or_default().wait(self.id);
        }
    }

    /// It is its turn to ask this node. It may not need that any more.
    pub(crate) fn take_turn(&mut self, core: &mut Core, node: NodeId) {
        let is_waiting = |source: &Source| source.node == node && source.step == Step::Waiting;
        if self.copying.from.as_ref().is_some_and(is_waiting)
            && (!self.is_moving_here() || core.pacer.admit(&core.node, core.now.mono, self.id, node))
        {
            self.ask_for_piece(core, None);
        }
    }

    /// Whether its turn goes on: a piece is on its way from this node, or here on its way to the disk.
    pub(crate) fn has_turn(&self, node: NodeId) -> bool {
        let source = self.copying.from.as_ref().filter(|source| source.node == node);
        source.is_some_and(|source| source.step == Step::Asking || source.is_being_written())
    }

    fn ask_for_piece(&mut self, core: &mut Core, settled: Option<Base>) {
        let Some(source) = &mut self.copying.from else { return };
        source.step = settled.map_or(Step::Asking, Step::Settled);
        let patience_ms = if settled.is_none() { COPY_PIECE_MS } else { COPY_STALL_MS };
        source.deadline = Some(core.now.mono.plus_ms(patience_ms));
        let (state_index, next_chunk) = source.state.as_ref().map(|state| state.next()).unwrap_or_default();
        let repeats = !std::mem::replace(&mut source.has_asked, true) && self.log.start() < self.log.end();
        let question = proto::CopyLog {
            topic_id: self.id.topic.0,
            partition: self.id.partition,
            replica: self.replica.id.0,
            from_offset: self.log.end().0 - u64::from(repeats),
            settled: settled.map(|base| proto::LogPoint {
                index: base.index.0,
                term: base.term.0,
                next_offset: base.next_offset.0,
            }),
            next_chunk,
            state_index: state_index.0,
        };
        core.to_nodes.push((source.node, OutFrame::request(request_id(self.id), &question)));
    }

    /// Another replica asks for a piece of this leader's log, or has all of it.
    pub(super) fn copy(&mut self, core: &mut Core, origin: Origin, request: CopyRequest) {
        if let Some(base) = request.settled {
            self.copying.told.remove(&request.replica);
            if core.host.offer_snapshot(self.replica.group, request.replica, base, &Bytes::new()) {
                return core.done(origin);
            }
            let message = "the leader's log has advanced too far or starts with a different configuration; the \
                 snapshot transfer must restart";
            return core.refuse(origin, &Error::new(ErrorKind::LeaderUnknown, message));
        }
        if let Some(at) = request.state {
            return match self.copying.outgoing.next_piece(core, request.replica, at) {
                Some(piece) => {
                    self.send_piece(core, Piece { origin, replica: request.replica, batches: Vec::new() }, Some(piece))
                }
                None => {
                    let message = "the leader no longer has that snapshot; the snapshot transfer must restart";
                    core.refuse(origin, &Error::new(ErrorKind::LeaderUnknown, message));
                }
            };
        }
        let from = request.from.max(self.log.start());
        self.readers.copy(origin, request.replica, from);
    }

    /// Gives out pieces that were read. Whoever gets the last one gets the state of this moment too, and the entries from here
    /// on are kept for it.
    pub(super) fn give_pieces(&mut self, core: &mut Core) {
        for Piece { origin, replica, batches } in self.readers.take_pieces() {
            let end = batches.last().map(StoredBatch::end_offset);
            let is_last = is_last_piece(end, self.log.end(), self.state.next_offset);
            // What does not fit goes with the next piece, without these batches.
            let state = is_last.then(|| self.copying.outgoing.first_piece(core, replica, &self.state));
            let state = state.filter(|(_, chunks)| fit_a_frame(&batches, chunks));
            if is_last && state.is_none() && batches.is_empty() {
                self.refuse_state(core, origin, replica);
                continue;
            }
            self.send_piece(core, Piece { origin, replica, batches }, state);
        }
    }

    fn send_piece(&mut self, core: &mut Core, Piece { origin, replica, batches }: Piece, state: Option<StatePiece>) {
        let meta = |batch: &StoredBatch| copy_log_ok::Batch {
            index: batch.index.0,
            term: batch.term.0,
            append_time_ms: batch.append_time.0,
            base_offset: batch.base_offset.0,
            count: batch.count,
            bytes: batch.batch.len() as u32,
        };
        let (state, chunks) = state.unzip();
        if let Some(state) = &state {
            let (index, bytes) = (LogIndex(state.index), self.state.cache.table.bytes());
            core.host.retain_for_snapshot(self.replica.group, index, bytes as usize);
            self.copying.outgoing.retain_entries(core.now.mono, replica, (index, bytes));
        }
        let (topic_id, partition) = (self.id.topic.0, self.id.partition);
        let body = proto::CopyLogOk {
            topic_id,
            partition,
            replica: replica.0,
            batches: batches.iter().map(meta).collect(),
            state,
        };
        let payload = batches.into_iter().map(|batch| batch.batch).chain(chunks.into_iter().flatten()).collect();
        core.answer(origin, Response::CopyLog(body, payload));
    }

    /// A replica has all batches, and the state behind them does not fit a frame. After a while it is told again that it lags.
    fn refuse_state(&mut self, core: &mut Core, origin: Origin, replica: ReplicaId) {
        self.copying.told.insert(replica, core.now.mono.plus_ms(BOUND_TOLD_EVERY_MS));
        let message = format!(
            "replica {replica} of partition {} is lagging and cannot be sent the partition's cursors and producers: \
             at most {PIECE_BYTES_MAX} bytes can be sent; delete unused cursors (idle producers expire automatically)",
            self.id
        );
        core.tell(Level::Error, About::default().of(self.id), message.as_str());
        core.refuse(origin, &Error::new(ErrorKind::LimitReached, message));
    }

    /// Whether this is the response to the request in flight.
    pub(crate) fn awaits_chunk(&self, from: NodeId, chunk: &proto::CopyLogOk) -> bool {
        let is_asked = |source: &Source| source.node == from && source.step == Step::Asking;
        chunk.replica == self.replica.id.0 && self.copying.from.as_ref().is_some_and(is_asked)
    }

    /// A piece of the leader's log came.
    pub(crate) fn copied(&mut self, core: &mut Core, from: NodeId, piece: proto::CopyLogOk, payload: Bytes) {
        if !self.awaits_chunk(from, &piece) {
            return;
        }
        if let Some(source) = &mut self.copying.from {
            source.deadline = Some(core.now.mono.plus_ms(COPY_STALL_MS));
        }
        if self.replica.phase != Phase::Following {
            self.copying.from = None;
            return;
        }
        if self.is_moving_here() {
            core.pacer.received(&core.node, payload.len());
            core.metrics.cluster.moved_bytes += payload.len() as u64;
        }
        if let Err(why) = self.take_piece(core, piece, payload) {
            core.log(
                Level::Warn,
                format!("partition {}: discarding a snapshot chunk from node {from}: {why}", self.id),
            );
            self.copying.from = None;
        }
    }

    fn take_piece(&mut self, core: &mut Core, piece: proto::CopyLogOk, mut payload: Bytes) -> Result<(), String> {
        for batch in &piece.batches {
            let stored = take_batch(batch, &mut payload)?;
            if stored.end_offset() <= self.log.end() {
                continue; // The Raft log brought it meanwhile.
            }
            if stored.base_offset > self.log.end() {
                let index = LogIndex(stored.index.0.saturating_sub(1));
                self.begin_log_anew(LogPoint { offset: stored.base_offset, index, term: stored.term })?;
            }
            // Both logs have only what was committed, so somebody has forgotten some of it. Who leads counts.
            if !self.log.goes_on_with(&stored) {
                let (end, index, offset) = (self.log.end(), stored.index, stored.base_offset);
                let why = format!(
                    "its log ends at offset {end}, but the leader's log does not continue from there: entry {index} \
                     starts at offset {offset}"
                );
                self.copying.from = None;
                core.host.retire_as_lost(self.replica.group);
                self.fail_for_good(core, why);
                return Ok(());
            }
            self.clock.applied(stored.append_time);
            self.log.append(stored, core.now.mono);
        }
        let Some(state) = piece.state else {
            if let Some(source) = &mut self.copying.from {
                source.step = Step::Flushing;
            }
            self.look_after_copying(core);
            return Ok(());
        };
        let (index, term, next_offset) = (LogIndex(state.index), Term(state.term), Offset(state.next_offset));
        check_place(index, term, state.next_offset)?;
        let base = Base { index, term, next_offset };
        let Some(source) = &mut self.copying.from else { return Ok(()) };
        let incoming = Incoming::add(source.state.take().map(|earlier| *earlier), base, &state, payload)?;
        if state.more {
            (source.state, source.step) = (Some(Box::new(incoming)), Step::Flushing);
            self.look_after_copying(core);
            return Ok(());
        }
        if next_offset > self.log.end() {
            self.begin_log_anew(LogPoint { offset: next_offset, index, term })?;
        }
        // A copy that broke off at its very end may have left more than this leader has applied.
        if index > self.state.index {
            self.state = incoming.state;
            self.clock.applied(self.state.stream.append_time);
            self.log.purge(self.state.stream.purged);
            self.fencing.put_up(self.state.stream.fence);
        }
        if let Some(source) = &mut self.copying.from {
            source.step = Step::Settling(base);
        }
        self.write_down_copy();
        Ok(())
    }

    /// Everything that was copied is durable: the leader may say so to the Raft log.
    pub(super) fn written_down(&mut self, core: &mut Core, base: Base) {
        if let Some(Source { step: Step::Settling(wanted), .. }) = self.copying.from
            && wanted.index <= base.index
        {
            self.ask_for_piece(core, Some(wanted));
        }
    }

    /// The Raft log goes on behind what was copied.
    pub(crate) fn restored(&mut self, core: &mut Core, base: Base) {
        if self.state.index < base.index || self.log.end() < base.next_offset {
            let (state, end) = (self.state.index, self.log.end());
            // It had said that it has all of that: the disk lost some since, and the journal is without it.
            let why = format!("it is at entry {state} and offset {end}, but was expected to continue after {base:?}");
            return self.fail_for_good(core, why);
        }
        self.copying.from = None;
    }

    /// Recovery found the file that says that a copy was under way.
    pub(crate) fn found_copying(&mut self) {
        self.copying.is_marked = true;
    }

    /// Takes that file away as soon as the Raft log has all that the partition has.
    fn unmark_copying(&mut self, core: &Core) {
        if !self.copying.is_marked || self.copying.from.is_some() || self.replica.is_failed() {
            return;
        }
        let in_raft = core.host.status(self.replica.group).map_or(LogIndex(0), |status| status.applied);
        // A log that was begun anew names its leader's entry, also if the checkpoint of that was never written.
        let in_files = self.state.index.max(self.log.segments.end().index);
        if in_raft >= in_files && self.log.end() <= self.state.next_offset {
            self.copying.is_marked = false;
            self.mark_copying(vec![FileOp::Remove { paths: vec![copying_file(&partition_directory(self.id))] }]);
        }
    }

    /// Ends its turn when the piece is in the segments, and gives up a copy of which nothing was heard. What waits here for a slow or full disk
    /// keeps its turn: the next ones would only wait for the same disk, in memory.
    pub(super) fn look_after_copying(&mut self, core: &mut Core) {
        let now = core.now.mono;
        let is_flushing = self.copying.from.as_ref().is_some_and(|source| source.step == Step::Flushing);
        if is_flushing && self.log.unflushed_bytes() <= COPY_UNFLUSHED_BYTES {
            return self.wait_for_turn(core);
        }
        if self.copying_deadline().is_some_and(|deadline| deadline <= now) {
            let has_work = !self.upkeep.has_nothing_planned() && !self.upkeep.is_refused();
            let waits = self.replica.phase == Phase::Following && has_work;
            // If it still lags, it is told so again.
            self.copying.from.take_if(|source| !(waits && source.is_being_written()));
            if let Some(source) = &mut self.copying.from {
                source.deadline = Some(now.plus_ms(COPY_STALL_MS));
            }
        }
        self.copying.outgoing.look_after(core, self.replica.group);
        self.unmark_copying(core);
    }

    pub(super) fn copying_deadline(&self) -> Option<MonoTime> {
        self.copying.from.as_ref().and_then(|source| source.deadline)
    }
}

/// Whether a piece that ends there, or has nothing, is the last one: the leader's state comes with it. That may end before the log. A leader
/// that was brought its log by another one has applied only what it knows to be committed, and may need who asks to commit the rest.
fn is_last_piece(end: Option<Offset>, log_end: Offset, state_end: Offset) -> bool {
    end.unwrap_or(log_end) >= state_end
}

/// Whether these batches and the state behind them go together.
fn fit_a_frame(batches: &[StoredBatch], chunks: &[Bytes]) -> bool {
    let batches = batches.iter().map(|batch| batch.batch.len());
    batches.chain(chunks.iter().map(Bytes::len)).sum::<usize>() <= PIECE_BYTES_MAX
}

/// The next batch of a piece.
fn take_batch(said: &copy_log_ok::Batch, payload: &mut Bytes) -> Result<StoredBatch, String> {
    let (index, term, count, bytes) = (LogIndex(said.index), Term(said.term), said.count, said.bytes as usize);
    check_place(index, term, said.base_offset.saturating_add(count.into()))?;
    if payload.len() < bytes {
        return Err("a batch is truncated".into());
    }
    let batch = payload.split_to(bytes);
    let header = lockgate_wire::batch::check_whole(&batch).map_err(|error| error.to_string())?;
    if header.count as u32 != count {
        return Err("a batch's record count does not match its metadata".into());
    }
    let (append_time, base_offset) = (WallMs(said.append_time_ms), Offset(said.base_offset));
    Ok(StoredBatch { index, term, append_time, base_offset, count, batch })
}

/// Refuses what no log has: written down, every reader and every start would fail at it.
fn check_place(index: LogIndex, term: Term, end: u64) -> Result<(), String> {
    if index > LogIndex::MAX || term > Term::MAX || end > i64::MAX as u64 {
        return Err(format!("no log can have entry {index} of term {term} followed by offset {end}"));
    }
    Ok(())
}

/// The request id says which partition it is about: a refusal does not.
fn request_id(id: PartitionId) -> u64 {
    id.topic.0 * u64::from(MAX_PARTITIONS_PER_TOPIC) + u64::from(id.partition)
}

/// The partition that a refusal is about.
pub(crate) fn partition_of(request_id: u64) -> PartitionId {
    let (topic, partition) =
        (request_id / u64::from(MAX_PARTITIONS_PER_TOPIC), request_id % u64::from(MAX_PARTITIONS_PER_TOPIC));
    PartitionId { topic: topic.into(), partition: partition as u32 }
}

/// The request in a frame of another node.
pub(crate) fn request_of(copy: &proto::CopyLog) -> CopyRequest {
    let settled = copy.settled.map(|point| Base {
        index: LogIndex(point.index),
        term: Term(point.term),
        next_offset: Offset(point.next_offset),
    });
    let state = (copy.state_index > 0).then_some((LogIndex(copy.state_index), copy.next_chunk));
    CopyRequest { state, replica: ReplicaId(copy.replica), from: Offset(copy.from_offset), settled }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::FrameKind;
    use lockgate_wire::batch::{BatchBuilder, Codec, HEADER_BYTES, Record};
    use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;

    use super::*;
    use crate::limits::COPY_BYTES;

    #[test]
    fn a_piece_is_never_larger_than_a_frame() {
        let mut chunks = vec![Bytes::from(vec![0; 1 << 20]); PIECE_BYTES_MAX >> 20];
        assert!(fit_a_frame(&[], &chunks));
        // The most batches that there can be, with the largest numbers.
        let batch = copy_log_ok::Batch {
            index: u64::MAX,
            term: u64::MAX,
            append_time_ms: i64::MAX,
            base_offset: u64::MAX,
            count: u32::MAX,
            bytes: u32::MAX,
        };
        let body = proto::CopyLogOk { batches: vec![batch; COPY_BYTES / HEADER_BYTES], ..Default::default() };
        let frame = OutFrame::new(FrameKind::Response, 1, &body, chunks.clone());
        assert!(frame.size() <= HARD_MAX_FRAME_BYTES as usize);
        chunks.push(Bytes::from_static(b"x"));
        assert!(!fit_a_frame(&[], &chunks));
    }

    #[test]
    fn a_batch_that_no_log_has_is_not_taken() {
        let mut builder = BatchBuilder::new(Codec::None);
        let value = Some(Bytes::from_static(b"value"));
        builder.push(&Record { key: None, value, headers: Vec::new(), timestamp_ms: 0 }).unwrap();
        let payload = builder.build(None);
        let is_taken = |index, term, base_offset| {
            let bytes = payload.len() as u32;
            let said = copy_log_ok::Batch { index, term, append_time_ms: 0, base_offset, count: 1, bytes };
            take_batch(&said, &mut payload.clone()).is_ok()
        };
        assert!(is_taken(LogIndex::MAX.0, Term::MAX.0, i64::MAX as u64 - 1));
        assert!(!is_taken(LogIndex::MAX.0 + 1, 1, 0));
        assert!(!is_taken(2, Term::MAX.0 + 1, 0), "no reader could be told of its leader");
        assert!(!is_taken(2, 1, i64::MAX as u64));
    }

    #[test]
    fn the_state_comes_with_the_piece_that_reaches_it_wherever_the_log_ends() {
        for (end, log_end, state_end, is_last) in [
            (Some(5), 10, 10, false),
            (Some(10), 10, 10, true),
            (None, 10, 10, true),
            // The log was brought by another leader, which had applied more.
            (Some(4), 8, 5, false),
            (Some(8), 8, 5, true),
            (None, 8, 5, true),
            // A start replays the log up to its checkpoint.
            (Some(8), 8, 10, false),
            (None, 8, 10, false),
        ] {
            let found = is_last_piece(end.map(Offset), Offset(log_end), Offset(state_end));
            assert_eq!(found, is_last, "a piece to {end:?} of a log to {log_end}, with a state to {state_end}");
        }
    }
}
