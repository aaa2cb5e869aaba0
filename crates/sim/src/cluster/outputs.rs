//! Executes shard outputs: frames to clients and peers, disk operations, and frames and views to other shards.

use lockgate_engine::{ClusterView, EventKind, Input, Level, Output};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::replication::{self, Election, Envelope, Message};
use lockgate_wire::{ConnectionId, Frame, NodeId, Op, OutFrame, PartitionId, ShardId, Term, proto};

use super::network::{Endpoint, LinkNo, side_of};
use super::stages::Stage;
use super::{Cluster, ShardRef, SimEvent};
use crate::history::Observation;
use crate::oracle::node_at;
use crate::time::{MS, SECOND, Time};
use crate::trace::fingerprint;
use crate::trace::steps::trace_output;
use crate::world::secrets::run_secret_job;

/// The error that a start logs if the process died while deleting a replica that was replaced after a disk failure. The
/// disk may be healthy by then, and the data is copied from the other replicas.
const ENDED_WHILE_REMOVING: &str = "the previous process exited while removing the files of an older replica";

impl Cluster {
    /// Executes the outputs of one shard, in order.
    pub(super) fn execute_outputs(&mut self, shard_ref: ShardRef, outputs: Vec<Output>) {
        for output in outputs {
            if let Output::Send { connection, frame } = &output
                && self.slot(shard_ref).is_some_and(|slot| slot.frontends.contains(*connection))
            {
                let ((link, side), bytes) = (side_of(*connection), frame.to_bytes());
                let text = format_args!("c{connection}: {} bytes", bytes.len());
                self.trace.step(self.now, shard_ref.origin(), "> foreign", &[fingerprint(&bytes)], text);
                self.show_write(link, &bytes);
                self.send(link, side, bytes);
                continue;
            }
            trace_output(&mut self.trace, self.now, shard_ref.origin(), &output);
            match output {
                Output::Send { connection, frame } => {
                    let (link, side) = side_of(connection);
                    self.record_leaders(shard_ref, &frame);
                    self.check_forwarding(shard_ref, connection, &frame);
                    if is_of(&frame, Op::Replicate) {
                        self.record_votes(shard_ref, (link, side), &frame);
                    }
                    if is_of(&frame, Op::AlterTopic)
                        && let Ok(response) = Frame::nested(frame.to_bytes())
                    {
                        self.confirmations.responded(&self.catalog, connection, &response);
                    }
                    self.detect_transfers(shard_ref, (link, side), &frame);
                    self.send(link, side, frame.to_bytes());
                }
                Output::ResumeReading { connection } => self.resume_reading(shard_ref, connection),
                Output::Close { connection, flush_ms } => {
                    let (link, side) = side_of(connection);
                    self.close_soon(link, side, flush_ms);
                }
                Output::Dial { link, address, shard } => {
                    let node = node_at(&address.to_string()).expect("nodes advertise their names");
                    self.attempt(Endpoint::Shard(shard_ref), node.0 as usize - 1, (usize::from(shard.0), link));
                }
                Output::StartRefused(reason) => self.node_is_rejected(shard_ref.node, reason),
                Output::Database(_) => unreachable!("no simulated node has a database"),
                Output::Removed(reason) => self.node_is_removed(shard_ref.node, &reason),
                Output::Object { token, request } => self.send_to_store(shard_ref, token, request),
                Output::Mesh { to, frame } => {
                    let input = Input::Mesh { from: ShardId(shard_ref.shard as u16), frame };
                    self.send_mesh(shard_ref, usize::from(to.0), input);
                }
                Output::Journal(write) => self.start_journal_write(shard_ref, write),
                Output::File { queue, token, op } => self.start_file(shard_ref, queue, token, op),
                Output::Job(job) => {
                    if let Some(result) = self.slot(shard_ref).and_then(|slot| slot.shard.run_job(job)) {
                        // A few outlast an election.
                        let took = if self.rng.per_mille(2) {
                            self.rng.magnitude(50..=2_000) * MS
                        } else {
                            self.rng.magnitude(MS / 20..=5 * MS)
                        };
                        self.queue
                            .push(self.now + took, SimEvent::Deliver { shard_ref, input: Input::JobDone(result) });
                    }
                }
                Output::Secret { token, job } => {
                    let (now, took) = (self.now, self.rng.magnitude(1..=100) * MS);
                    let result = run_secret_job(job, &mut self.rng);
                    let Some(slot) = self.slot(shard_ref) else { return };
                    slot.secrets = slot.secrets.max(now) + took;
                    let at = slot.secrets;
                    self.queue.push(
                        at,
                        SimEvent::Deliver { shard_ref, input: Input::SecretDone { token, result: Box::new(result) } },
                    );
                }
                Output::View(view) => {
                    self.check_view(shard_ref.node, &view);
                    for to in (0..self.machines[shard_ref.node].shards.len()).filter(|to| *to != shard_ref.shard) {
                        self.send_mesh(shard_ref, to, Input::View(view.clone()));
                    }
                }
                Output::Ready => self.shard_is_ready(shard_ref),
                Output::Response { .. } | Output::Push { .. } => unreachable!("the frontends have taken these"),
                Output::Stopped => self.shard_has_stopped(shard_ref),
                Output::Log { level: Level::Error, message, .. } if self.follows_removal(shard_ref, &message) => {}
                // A torn write looks like damage, so this is expected once another node has lost its replica.
                Output::Log { level: Level::Error, about, message }
                    if self.is_damaged() && message.contains("has voted without") =>
                {
                    self.faults.count("votes in doubt");
                    self.voted_in_doubt.extend(about.partition);
                }
                // After such a vote, a snapshot cannot show whether it has a healthy replica's last entries.
                Output::Log { level: Level::Error, about, message }
                    if about.partition.is_some_and(|id| self.voted_in_doubt.contains(&id))
                        && message.contains("set aside") => {}
                // With a healthy disk, nothing is lost and no operator is needed, so no error may be logged.
                Output::Log { level: Level::Error, message, .. }
                    if self.machines[shard_ref.node].is_healthy() && !self.is_result_of_recovery(&message) =>
                {
                    let text = format!("node {}: {message}", shard_ref.node + 1);
                    self.report("healthy_nodes_log_no_errors", text);
                }
                Output::Log { about, .. } if about.event == Some(EventKind::JournalAtBound) => {
                    self.faults.count("full journals");
                }
                Output::Log { message, .. }
                    if self.stage == Stage::Stopping && message.contains("partitions not flushed") =>
                {
                    self.faults.count("unfinished flushes");
                    self.machines[shard_ref.node].is_unflushed = true;
                }
                Output::Settings(_) | Output::Leaders(_) | Output::ReserveSpace(_) | Output::Log { .. } => {}
            }
        }
    }

    /// Whether a node reports a replica that it deleted before a recovery of the catalog undid that change.
    fn is_result_of_recovery(&self, message: &str) -> bool {
        self.catalog.epoch > 0 && message.contains("a change that the recovered catalog has lost")
    }

    /// The journal eventually drops its record of the removal. Later starts then only find files that it does not know.
    fn follows_removal(&mut self, shard_ref: ShardRef, message: &str) -> bool {
        let Some((partition, why)) = message.split_once(" failed: ") else {
            return message.contains(ENDED_WHILE_REMOVING);
        };
        let known = &mut self.machines[shard_ref.node].interrupted_removals;
        if why.contains(ENDED_WHILE_REMOVING) {
            known.insert(partition.into());
            return true;
        }
        known.contains(partition) && why.starts_with("it has segments, but the journal has no record of it")
    }

    pub(super) fn resume_reading(&mut self, shard_ref: ShardRef, connection: ConnectionId) {
        let (number, at) = side_of(connection);
        if let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[at].is_gone) {
            link.sides[at].paused = false;
            self.may_read(shard_ref, connection);
            self.drain_pipe(number, at);
        }
    }

    /// Sends an input to another shard of the node, in FIFO order.
    pub(super) fn send_mesh(&mut self, from: ShardRef, to: usize, input: Input) {
        let usual = self.rng.below(self.plan.mesh + 1);
        let late = if self.rng.per_mille(2) { self.rng.below(SECOND / 5) } else { 0 };
        let (at, to): (Time, ShardRef) = (self.now + usual + late, ShardRef { shard: to, ..from });
        let Some(slot) = self.slot(to) else {
            return self.report("mesh_targets_exist", format!("{from:?} sends to {to:?}: {input:?}"));
        };
        let last = slot.mesh.entry(from.shard).or_default();
        *last = at.max(*last);
        let at = *last;
        self.queue.push(at, SimEvent::Deliver { shard_ref: to, input });
    }

    /// Records the leadership that a node announces to its peers.
    fn record_leaders(&mut self, shard_ref: ShardRef, frame: &OutFrame) {
        if !is_of(frame, Op::Led) {
            return;
        }
        let decoded = Frame::decode(&mut frame.to_bytes().as_ref().into(), HARD_MAX_FRAME_BYTES);
        let led = decoded.ok().flatten().and_then(|frame| frame.message::<proto::Led>().ok()).unwrap_or_default();
        for led in led.partitions {
            let partition = PartitionId { topic: led.topic_id.into(), partition: led.partition };
            self.record(Observation::Leads {
                partition,
                term: Term(led.term),
                node: NodeId(shard_ref.node as u32 + 1),
            });
        }
    }

    /// Records votes for the invariants. A granted vote or a leadership transfer may trigger a targeted fault.
    fn record_votes(&mut self, shard_ref: ShardRef, (link, side): (LinkNo, usize), frame: &OutFrame) {
        let envelopes = replication::decode(frame.payload.concat::<u8>().into()).unwrap_or_default();
        let may_forget = self.plan.faults.rots == Some(shard_ref.node);
        envelopes.iter().flat_map(|envelope| votes_in(envelope, may_forget)).for_each(|vote| self.record(vote));
        self.check_fences(&envelopes);
        if self.plan.faults.voter_crash_per_mille == 0 {
            return;
        }
        let contains =
            |is_selected: &dyn Fn(&Message) -> bool| envelopes.iter().any(|envelope| is_selected(&envelope.message));
        let candidate = self.links.get(&link).and_then(|link| link.sides[1 - side].node());
        let is_vote = contains(&|message| matches!(message, Message::Vote { is_pre: false, is_granted: true, .. }));
        if let Some(candidate) = candidate.filter(|_| is_vote) {
            self.schedule_voter_crash(shard_ref, candidate);
        }
        if contains(&|message| matches!(message, Message::TakeOver)) {
            self.isolate_transferring_leader(shard_ref.node);
        }
    }

    /// Detects snapshot transfers to a replica that lags or has lost data: a log in chunks, or the catalog as a whole.
    fn detect_transfers(&mut self, shard_ref: ShardRef, (link, side): (LinkNo, usize), frame: &OutFrame) {
        if self.plan.faults.transfer_crash_per_mille == 0 {
            return;
        }
        let is_copy = is_of(frame, Op::CopyLog) || (is_of(frame, Op::Replicate) && has_snapshot(frame));
        let other = self.links.get(&link).and_then(|link| link.sides[1 - side].node());
        if let Some(other) = other.filter(|_| is_copy) {
            self.schedule_transfer_crash([shard_ref.node, other]);
        }
    }
}

/// The votes that a message implies. A candidate votes for itself, and pre-votes do not count. If damage `may_forget` a
/// candidacy, only another replica can recall it, so it counts once it has got a vote.
fn votes_in(envelope: &Envelope, may_forget: bool) -> Vec<Observation> {
    let Envelope { group, from, to, term, ref message } = *envelope;
    let vote = |voter, candidate| Observation::Votes { group, voter, term, candidate };
    match message {
        Message::Vote { is_pre: false, is_granted: true, .. } => vec![vote(from, to), vote(to, to)],
        Message::VoteRequest { election: Election::Real | Election::HandOver, .. } if !may_forget => {
            vec![vote(from, from)]
        }
        _ => Vec::new(),
    }
}

fn has_snapshot(frame: &OutFrame) -> bool {
    let envelopes = replication::decode(frame.payload.concat::<u8>().into()).unwrap_or_default();
    envelopes.iter().any(|envelope| matches!(envelope.message, Message::Snapshot { .. }))
}

pub(super) fn is_of(frame: &OutFrame, op: Op) -> bool {
    frame.head.get(6..8) == Some(&op.number().to_le_bytes()[..])
}

/// Hashes the parts of a view that are the same on all nodes.
pub(super) fn viewed(mut view: ClusterView) -> Observation {
    (view.begun_before, view.presumed) = Default::default();
    Observation::Viewed { version: view.version, digest: fingerprint(format!("{view:?}").as_bytes()) }
}
