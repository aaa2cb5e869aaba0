//! What shards want done, done: frames to clients and other nodes, work for the disk, frames and views to other shards.

use lockgate_engine::{ClusterView, EventKind, Input, Level, Output};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::replication::{self, Election, Envelope, Message};
use lockgate_wire::{ConnectionId, Frame, NodeId, Op, OutFrame, PartitionId, ShardId, Term, proto};

use super::network::{LinkNo, Party, side_of};
use super::{Cluster, Happening, Place};
use crate::history::What;
use crate::oracle::node_at;
use crate::steps::trace_output;
use crate::time::{MS, SECOND, Time};
use crate::trace::fingerprint;
use crate::world::secrets::work_on_secret;

/// What a start says of a replica that was replaced after a failure of the disk, if the process died while its files went. By then the disk may
/// be sound, and what the others have is copied.
const ENDED_WHILE_REMOVING: &str = "the previous process exited while removing the files of an older replica";

impl Cluster {
    /// Carries the outputs of one shard out, in order.
    pub(super) fn carry_out(&mut self, place: Place, outputs: Vec<Output>) {
        for output in outputs {
            trace_output(&mut self.trace, self.now, place.who(), &output);
            match output {
                Output::Send { connection, frame } => {
                    let (link, side) = side_of(connection);
                    self.look_for_leaders(place, &frame);
                    self.check_forwarding(place, connection, &frame);
                    if is_of(&frame, Op::Replicate) {
                        self.look_for_votes(place, (link, side), &frame);
                    }
                    self.look_for_copies(place, (link, side), &frame);
                    self.send(link, side, frame.to_bytes());
                }
                Output::ResumeReading { connection } => self.read_on(place, connection),
                Output::Close { connection, flush_ms } => {
                    let (link, side) = side_of(connection);
                    self.close_soon(link, side, flush_ms);
                }
                Output::Dial { link, address, shard } => {
                    let node = node_at(&address.to_string()).expect("nodes advertise their names");
                    self.attempt(Party::Shard(place), node.0 as usize - 1, (usize::from(shard.0), link));
                }
                Output::StartRefused(reason) => self.node_is_rejected(place.node, reason),
                Output::Database(_) => unreachable!("no simulated node has a database"),
                Output::Removed(reason) => self.node_is_removed(place.node, &reason),
                Output::Mesh { to, frame } => {
                    let input = Input::Mesh { from: ShardId(place.shard as u16), frame };
                    self.send_mesh(place, usize::from(to.0), input);
                }
                Output::Journal(write) => self.start_journal_write(place, write),
                Output::File { lane, token, op } => self.start_file(place, lane, token, op),
                Output::Secret { token, job } => {
                    let (now, took) = (self.now, self.rng.magnitude(1..=100) * MS);
                    let result = work_on_secret(job, &mut self.rng);
                    let Some(slot) = self.slot(place) else { return };
                    slot.secrets = slot.secrets.max(now) + took;
                    let at = slot.secrets;
                    self.queue.push(at, Happening::Given { place, input: Input::SecretDone { token, result } });
                }
                Output::View(view) => {
                    self.look_at_view(place.node, &view);
                    for to in (0..self.machines[place.node].shards.len()).filter(|to| *to != place.shard) {
                        self.send_mesh(place, to, Input::View(view.clone()));
                    }
                }
                Output::Ready => self.shard_is_ready(place),
                Output::Stopped => self.shard_has_stopped(place),
                // Nothing is wrong with its disk: it has lost nothing, and nobody has to act.
                Output::Log { level: Level::Error, message, .. }
                    if self.machines[place.node].is_sound()
                        && !message.contains(ENDED_WHILE_REMOVING)
                        && !self.is_result_of_recovery(&message) =>
                {
                    let text = format!("node {}: {message}", place.node + 1);
                    self.report("a_sound_node_has_no_complaints", text);
                }
                Output::Log { about, .. } if about.event == Some(EventKind::JournalAtBound) => {
                    self.faults.count("full journals");
                }
                Output::Settings(_) | Output::Log { .. } => {}
            }
        }
    }

    /// Whether a node reports a replica that it deleted before a recovery of the catalog undid that change.
    fn is_result_of_recovery(&self, message: &str) -> bool {
        self.catalog.epoch > 0 && message.contains("a change that the recovered catalog has lost")
    }

    fn read_on(&mut self, place: Place, connection: ConnectionId) {
        let (number, at) = side_of(connection);
        if let Some(link) = self.links.get_mut(&number).filter(|link| !link.sides[at].is_gone) {
            link.sides[at].paused = false;
            self.may_read(place, connection);
            self.drain_pipe(number, at);
        }
    }

    /// Something for another shard of the node, which never overtakes what was sent before.
    fn send_mesh(&mut self, from: Place, to: usize, input: Input) {
        let usual = self.rng.below(self.plan.mesh + 1);
        let late = if self.rng.per_mille(2) { self.rng.below(SECOND / 5) } else { 0 };
        let (at, to): (Time, Place) = (self.now + usual + late, Place { shard: to, ..from });
        let Some(slot) = self.slot(to) else {
            return self.report("the_mesh_knows_its_targets", format!("{from:?} sends to {to:?}: {input:?}"));
        };
        let last = slot.mesh.entry(from.shard).or_default();
        *last = at.max(*last);
        let at = *last;
        self.queue.push(at, Happening::Given { place: to, input });
    }

    /// Who leads says so to other nodes.
    fn look_for_leaders(&mut self, place: Place, frame: &OutFrame) {
        if !is_of(frame, Op::Led) {
            return;
        }
        let decoded = Frame::decode(&mut frame.to_bytes().as_ref().into(), HARD_MAX_FRAME_BYTES);
        let led = decoded.ok().flatten().and_then(|frame| frame.message::<proto::Led>().ok()).unwrap_or_default();
        for led in led.partitions {
            let partition = PartitionId { topic: led.topic_id.into(), partition: led.partition };
            self.saw(What::Leads { partition, term: Term(led.term), node: NodeId(place.node as u32 + 1) });
        }
    }

    /// Votes are told to whoever judges. One on its way to a candidate may be an ambush, and so may a leader's word that somebody else shall
    /// take over.
    fn look_for_votes(&mut self, place: Place, (link, side): (LinkNo, usize), frame: &OutFrame) {
        let said = replication::decode(frame.payload.concat::<u8>().into()).unwrap_or_default();
        said.iter().filter_map(vote_in).for_each(|vote| self.saw(vote));
        self.look_at_fences(&said);
        if self.plan.faults.ambush_per_mille == 0 {
            return;
        }
        let says = |is_meant: &dyn Fn(&Message) -> bool| said.iter().any(|envelope| is_meant(&envelope.message));
        let candidate = self.links.get(&link).and_then(|link| link.sides[1 - side].node());
        let is_vote = says(&|message| matches!(message, Message::Vote { is_pre: false, is_granted: true, .. }));
        if let Some(candidate) = candidate.filter(|_| is_vote) {
            self.plan_ambush(place, candidate);
        }
        if says(&|message| matches!(message, Message::TakeOver)) {
            self.plan_desertion(place.node);
        }
    }

    /// Whoever lacks too much, or has lost something, gets a copy: of a log in pieces, of the catalog as a whole.
    fn look_for_copies(&mut self, place: Place, (link, side): (LinkNo, usize), frame: &OutFrame) {
        if self.plan.faults.copy_per_mille == 0 {
            return;
        }
        let is_copy = is_of(frame, Op::CopyLog) || (is_of(frame, Op::Replicate) && has_snapshot(frame));
        let other = self.links.get(&link).and_then(|link| link.sides[1 - side].node());
        if let Some(other) = other.filter(|_| is_copy) {
            self.plan_broken_copy([place.node, other]);
        }
    }
}

/// Who stands for election votes for itself. Before that it asks whether it would be elected: nobody votes then.
fn vote_in(envelope: &Envelope) -> Option<What> {
    let Envelope { group, from: voter, to, term, ref message } = *envelope;
    let candidate = match message {
        Message::Vote { is_pre: false, is_granted: true, .. } => to,
        Message::VoteRequest { election: Election::Real | Election::HandOver, .. } => voter,
        _ => return None,
    };
    Some(What::Votes { group, voter, term, candidate })
}

fn has_snapshot(frame: &OutFrame) -> bool {
    let said = replication::decode(frame.payload.concat::<u8>().into()).unwrap_or_default();
    said.iter().any(|envelope| matches!(envelope.message, Message::Snapshot { .. }))
}

pub(super) fn is_of(frame: &OutFrame, op: Op) -> bool {
    frame.head.get(6..8) == Some(&op.number().to_le_bytes()[..])
}

/// What all nodes have alike of a view.
pub(super) fn viewed(mut view: ClusterView) -> What {
    (view.begun_before, view.presumed) = Default::default();
    What::Viewed { version: view.version, print: fingerprint(format!("{view:?}").as_bytes()) }
}
