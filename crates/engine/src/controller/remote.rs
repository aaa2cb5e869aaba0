//! The catalog on several nodes: who does not lead it asks who does, and everybody applies it.
//!
//! An answer from there is given to the client when this node's shards have taken what it tells of.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_catalog::access::ApiKey;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_catalog::{Catalog, Command, plan};
use lockgate_consensus::{Base, Host};
use lockgate_storage::disk::FileOp;
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{Error, ErrorKind, LogIndex, MonoTime, NodeId, Offset, Op, OutFrame, ReplicaId, Term, proto};

use super::checkpoints::note;
use super::waiting::{Waiting, patience_ms, withdraws};
use super::{Controller, Done, METADATA_GROUP, Wanted};
use crate::api::ControllerRequest;
use crate::api::{Origin, Outcome};
use crate::cluster::Peers;
use crate::config::{METADATA_DIRECTORY, copying_file};
use crate::core::Core;
use crate::limits::{CATALOG_BYTES_MAX, CONTROLLER_ASK_MS, CONTROLLER_ASKS, VIEW_WAIT_MS};
use crate::metadata::{RaftLog, Resignation};
use crate::output::Level;

/// The request id under which a node says something of itself. It waits for no answer but a refusal.
pub(crate) const OF_NODE: u64 = 1;

/// A client's request that is with the leader.
pub(super) struct Ask {
    leader: NodeId,
    origin: Origin,
    /// The key that it makes, which nobody else is told.
    made: Option<ApiKey>,
    /// It takes something from somebody.
    withdraws: bool,
    deadline: MonoTime,
}

impl Ask {
    /// Nobody knows what became of it.
    fn lose(self, core: &mut Core) {
        let is_harmless = [Op::InitProducer, Op::DescribeCluster].map(Op::number).contains(&self.origin.op);
        let error = if is_harmless {
            Error::new(ErrorKind::LeaderUnknown, "the catalog leader did not respond; retry shortly")
        } else {
            let message = "the connection to the catalog leader was lost, or it did not respond; the change may or may not have \
                 been applied";
            Error::new(ErrorKind::OutcomeUnknown, message)
        };
        core.refuse(self.origin, &error);
    }
}

impl Controller {
    /// The term in which the catalog is led here.
    pub(crate) fn leads_in(&self) -> Option<Term> {
        self.serving
    }

    /// Has the leader carry out a client's request.
    pub(crate) fn ask(
        &mut self,
        core: &mut Core,
        peers: &mut Peers,
        leader: NodeId,
        origin: Origin,
        request: ControllerRequest,
    ) {
        if self.asks.len() >= CONTROLLER_ASKS {
            let message = format!(
                "the limit of {CONTROLLER_ASKS} requests waiting for the catalog leader is reached; retry shortly"
            );
            let error = Error::new(ErrorKind::Overloaded, message).with_limit(CONTROLLER_ASKS as u64);
            return core.refuse(origin, &error);
        }
        let (op, body) = request.to_peer();
        self.last_ask += 1;
        let id = self.last_ask;
        let ask = proto::AskController { op: op.into(), body, access_version: origin.access_version };
        if !peers.send(core, leader, OutFrame::request(id, &ask)) {
            return core.refuse(origin, &no_controller());
        }
        let (made, withdraws) = match request {
            ControllerRequest::ChangeAccess { made, command } => (made, withdraws(&command)),
            _ => (None, origin.is_refresh),
        };
        let deadline = core.now.mono.plus_ms(patience_ms(origin, CONTROLLER_ASK_MS));
        self.asks.insert(id, Ask { leader, origin, made, withdraws, deadline });
    }

    /// The leader answered.
    pub(crate) fn answered(&mut self, core: &mut Core, id: u64, answer: Result<(u64, Outcome), Error>) {
        let refusal = match &answer {
            Err(error) | Ok((_, Err(error))) => Some(error.clone()),
            Ok(_) => None,
        };
        if let Some(refusal) = refusal.as_ref().filter(|_| id == OF_NODE) {
            tell_refusal(core, refusal);
        }
        let Some(Ask { origin, made, withdraws, .. }) = self.asks.remove(&id) else { return };
        let (version, outcome) = match answer {
            Err(error) => return core.refuse(origin, &error),
            Ok(answer) => answer,
        };
        // A refusal takes nothing from anybody.
        let withdraws = withdraws && refusal.is_none();
        let outcome = match made.filter(|_| refusal.is_none()) {
            Some(key) => Ok(proto::CreateApiKeyOk { api_key: key.reveal().into() }.into()),
            None => outcome,
        };
        if let Some(refusal) = refusal {
            core.count_refusal(origin, &refusal);
        }
        if version <= self.taken_everywhere() {
            return core.reply(origin, outcome);
        }
        let deadline = core.now.mono.plus_ms(patience_ms(origin, VIEW_WAIT_MS));
        self.waiting.push(Waiting { version, origin, outcome, deadline, withdraws });
    }

    /// A node cannot be reached any more.
    pub(crate) fn lost_leader(&mut self, core: &mut Core, node: NodeId) {
        let lost = self.asks.extract_if(.., |_, ask| ask.leader == node);
        lost.for_each(|(_, ask)| ask.lose(core));
    }

    /// Gives up what has waited too long.
    pub(super) fn end_asks(&mut self, core: &mut Core) {
        let now = core.now.mono;
        self.asks.extract_if(.., |_, ask| ask.deadline <= now).for_each(|(_, ask)| ask.lose(core));
    }

    pub(super) fn ask_deadline(&self) -> Option<MonoTime> {
        self.asks.values().map(|ask| ask.deadline).min()
    }

    /// It has other replicas, and had the log committed up to here before the start.
    pub(crate) fn follow(&mut self, from: LogIndex) {
        self.follows_from = Some(from);
    }

    /// The newest replica of a partition that its log had at the start.
    pub(crate) fn began_with(&mut self, last: ReplicaId) {
        self.begun_before = last;
    }

    /// The view is the same, but is known to be as new as what this node went by before it started.
    pub(crate) fn show_again(&mut self) {
        self.view_is_out = false;
    }

    /// Whether the catalog has everything that this node has seen committed before.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.serving.is_some() || self.follows_from.is_some_and(|from| self.applied.0 >= from)
    }

    pub(crate) fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Whether another replica shall take the place of this one.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether it goes by no command of the log any more, and cannot lead.
    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// What this replica has is not relied on any more.
    pub(crate) fn lose(&mut self, core: &mut Core) {
        self.stepped_down(core);
        self.is_lost = true;
    }

    /// Another replica begins in the place of this one, with nothing, unless something of this one is on its way to the disk. The
    /// requests that wait for answers go on waiting.
    pub(crate) fn begin_anew(&mut self, core: &mut Core, replica: ReplicaId) -> bool {
        if !self.background.is_idle() || self.staged.is_some() {
            return false;
        }
        self.stepped_down(core);
        if self.is_external() {
            self.log = Box::new(RaftLog::default());
        }
        (self.replica, self.is_lost, self.is_stuck) = (replica, false, false);
        (self.catalog, self.applied, self.view_is_out) = (Catalog::default(), Default::default(), false);
        self.follow(catalog_replica_parts(replica).1);
        self.checkpoints.clear();
        self.is_marked = false;
        // As soon as it has what the others have: should the journal lose all of it, the checkpoint still says which replica that was.
        (self.entries_since_checkpoint, self.is_written_down, self.is_behind_base) = (0, false, false);
        let directory: lockgate_storage::disk::Path = METADATA_DIRECTORY.into();
        let make = FileOp::CreateDirectory { path: directory.clone() };
        // A journal that still has the old replica needs its checkpoints, and a restart would report them as lost.
        self.background.wait_for_removal();
        self.background.plan(vec![FileOp::RemoveDirectory { path: directory }, make], Done::Made);
        true
    }

    /// This node stops having a replica, unless one of its files is being written.
    pub(crate) fn retire(&mut self, core: &mut Core) -> bool {
        let has_retired = self.begin_anew(core, self.replica);
        if has_retired {
            // It is never caught up, so it writes no checkpoint.
            self.follow(LogIndex::MAX);
        }
        has_retired
    }

    /// Whether a node has said something of itself that is not applied here. Where the others' disks are faster, they go by it already.
    pub(crate) fn lacks_word_of_node(&self) -> bool {
        self.proposed.iter().any(|(_, wanted)| match wanted {
            Wanted::OfNode | Wanted::Registration(_) => true,
            Wanted::Request(origin) => origin.is_peer() && origin.request_id == OF_NODE,
            _ => false,
        })
    }

    /// Takes what this node says of itself, if the catalog is led here, while these nodes are `away`.
    pub(crate) fn take_of_node(&mut self, core: &mut Core, command: &Command, away: BTreeSet<NodeId>) {
        if self.serving.is_none() {
            return;
        }
        let mut view = self.catalog.view();
        view.away = away;
        if view.is_initialised() && !plan::changes_nothing(&view, command) {
            // Refused now, it is tried again.
            drop(self.propose(core, command, Wanted::OfNode));
        }
    }

    /// Whether others may have made something under another leader, of which this one has not heard: it can say of nothing that it is not
    /// there.
    pub(crate) fn may_be_behind(&mut self, core: &mut Core) -> bool {
        !self.log.is_current(core)
    }

    /// Lets another node lead the catalog, if this one does.
    pub(crate) fn resign(&mut self, core: &mut Core, reason: Resignation) {
        if self.serving.is_some() {
            self.log.resign(core, reason);
        }
    }

    /// Whether a snapshot is being written.
    pub(crate) fn is_staging(&self) -> bool {
        self.staged.is_some()
    }

    /// The catalog as a follower may have it in the place of a log that this leader no longer has.
    pub(crate) fn offer_snapshot(&mut self, core: &mut Core, to: ReplicaId) {
        let (base, snapshot) = (self.base(), self.catalog.snapshot());
        if snapshot.len() > CATALOG_BYTES_MAX {
            let message = format!(
                "catalog replica {to} is lagging and cannot be sent a snapshot: the catalog has {} bytes, at most \
                 {CATALOG_BYTES_MAX} can be sent; delete unused users, API keys or topics",
                snapshot.len()
            );
            return core.log(Level::Error, message);
        }
        core.host.offer_snapshot(METADATA_GROUP, to, base, &snapshot);
    }

    /// The leader's catalog came, as this one's log ends before it: it is written down before the log may begin behind it.
    pub(crate) fn stage(&mut self, core: &mut Core, from: NodeId, envelope: Envelope) {
        let Message::Snapshot { last, data, .. } = &envelope.message else { return };
        // Before it stands what the host says of it.
        let Some(catalog) = data.get(Host::SNAPSHOT_HEAD_BYTES..).map(|_| data.slice(Host::SNAPSHOT_HEAD_BYTES..))
        else {
            return;
        };
        if self.staged.is_some() {
            return;
        }
        if let Err(error) = Catalog::restore(&catalog) {
            return core.log(Level::Error, format!("cannot decode the catalog snapshot from node {from}: {error}"));
        }
        let base = Base { index: last.index, term: last.term, next_offset: Offset(0) };
        let marker = FileOp::Replace { path: copying_file(METADATA_DIRECTORY), pieces: vec![Bytes::new()] };
        self.background.plan(vec![marker, self.checkpoint_of(base, catalog)], Done::Staged);
        self.background.run(core);
        note(&mut self.checkpoints, base.index);
        (self.staged, self.is_marked) = (Some((from, envelope)), true);
    }

    /// Takes the file away that says that a checkpoint may be ahead of the log, as soon as none is. What one leader sent in vain may be ahead of
    /// what the next one sends, which has applied less: a start would take that for a journal that lost something.
    pub(super) fn unmark(&mut self) {
        let is_ahead = self.checkpoints.last().is_some_and(|newest| *newest > self.applied.0);
        if self.is_marked && !is_ahead {
            self.is_marked = false;
            let marker = FileOp::Remove { paths: vec![copying_file(METADATA_DIRECTORY)] };
            self.background.plan(vec![marker], Done::Removed);
        }
    }

    /// What was staged takes the place of this catalog, whose log goes on behind it.
    pub(crate) fn restored(&mut self, core: &mut Core, base: Base, data: &[u8]) {
        match Catalog::restore(data) {
            Ok(catalog) => {
                (self.catalog, self.applied, self.view_is_out) = (catalog, (base.index, base.term), false);
                (self.is_written_down, self.is_behind_base, self.is_stuck) = (true, false, false);
            }
            Err(error) => {
                core.log(Level::Error, format!("cannot decode the catalog snapshot from the leader: {error}"))
            }
        }
    }
}

/// What this node said of itself is not taken by the catalog. Where that passes, it is said again, and nobody has to act.
pub(super) fn tell_refusal(core: &mut Core, error: &Error) {
    if error.advice() == proto::Advice::Terminal && error.kind != ErrorKind::VersionMismatch {
        let why = &error.message;
        core.log(Level::Error, format!("the cluster rejected this node's registration: {why}"));
    }
}

pub(super) fn no_controller() -> Error {
    let message = "the catalog leader is unreachable from this broker; retry shortly, and if this persists, `lockgate \
                   cluster status` shows the cause";
    Error::new(ErrorKind::LeaderUnknown, message)
}
