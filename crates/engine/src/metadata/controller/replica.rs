//! The controller's replica of the catalog: following a leader, being replaced, and taking over from a database.

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_catalog::view::catalog_replica_parts;
use lockgate_consensus::Base;
use lockgate_storage::disk::DiskResult;
use lockgate_wire::replication::Envelope;
use lockgate_wire::{LogIndex, NodeId, Offset, ReplicaId, Term};

use super::Controller;
use crate::api::output::Level;
use crate::config::limits::CATALOG_BYTES_MAX;
use crate::config::placement::METADATA_GROUP;
use crate::metadata::database::Queue;
use crate::metadata::feed::History;
use crate::metadata::log::{RaftLog, Resignation};
use crate::runtime::{Env, Outbox, Raft};

impl Controller {
    /// The term in which the catalog is led here.
    pub(crate) fn leads_in(&self) -> Option<Term> {
        self.serving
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
    pub(crate) fn lose(&mut self, outbox: &mut Outbox, raft: &Raft) {
        self.stepped_down(outbox, raft);
        self.is_lost = true;
    }

    /// Another replica begins in the place of this one, with nothing, unless something of this one is on its way to the disk. The
    /// requests that wait for answers go on waiting.
    pub(crate) fn begin_anew(&mut self, outbox: &mut Outbox, raft: &Raft, replica: ReplicaId) -> bool {
        if !self.checkpoints.is_idle() {
            return false;
        }
        self.stepped_down(outbox, raft);
        if self.is_external() {
            self.log = Box::new(RaftLog::default());
        }
        (self.replica, self.is_lost, self.is_stuck) = (replica, false, false);
        (self.catalog, self.applied, self.view_is_out) = (Catalog::default(), Default::default(), false);
        self.follow(catalog_replica_parts(replica).1);
        self.checkpoints.reset();
        true
    }

    /// This node stops having a replica, unless one of its files is being written.
    pub(crate) fn retire(&mut self, outbox: &mut Outbox, raft: &Raft) -> bool {
        let has_retired = self.begin_anew(outbox, raft, self.replica);
        if has_retired {
            // It is never caught up, so it writes no checkpoint.
            self.follow(LogIndex::MAX);
        }
        has_retired
    }

    /// Whether others may have made something under another leader, of which this one has not heard: it can say of nothing that it is not
    /// there.
    pub(crate) fn may_be_behind(&mut self, env: &Env, raft: &mut Raft) -> bool {
        !self.log.is_current(env, raft)
    }

    /// Lets another node lead the catalog, if this one does.
    pub(crate) fn resign(&mut self, env: &Env, raft: &mut Raft, reason: Resignation) {
        if self.serving.is_some() {
            self.log.resign(env, raft, reason);
        }
    }

    /// The catalog as a follower may have it in the place of a log that this leader no longer has.
    pub(crate) fn offer_snapshot(&mut self, outbox: &mut Outbox, raft: &mut Raft, to: ReplicaId) {
        let (base, snapshot) = (self.base(), self.catalog.snapshot());
        if snapshot.len() > CATALOG_BYTES_MAX {
            let message = format!(
                "catalog replica {to} is lagging and cannot be sent a snapshot: the catalog has {} bytes, at most \
                 {CATALOG_BYTES_MAX} can be sent; delete unused users, API keys or topics",
                snapshot.len()
            );
            return outbox.log(Level::Error, message);
        }
        raft.host.offer_snapshot(METADATA_GROUP, to, base, &snapshot);
    }

    /// What was staged takes the place of this catalog, whose log goes on behind it.
    pub(crate) fn restored(&mut self, outbox: &mut Outbox, base: Base, data: &[u8]) {
        match Catalog::restore(data) {
            Ok(catalog) => {
                (self.catalog, self.applied, self.view_is_out) = (catalog, (base.index, base.term), false);
                self.is_stuck = false;
                self.checkpoints.restored();
            }
            Err(error) => {
                outbox.log(Level::Error, format!("cannot decode the catalog snapshot from the leader: {error}"))
            }
        }
    }

    /// Starts serving a catalog that ends with this controller's activation.
    pub(crate) fn take_over(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        catalog: Catalog,
        activation: &Bytes,
        queue: Queue,
    ) {
        let (index, term) = (catalog.applied(), Term(catalog.applied().0));
        // Followers that are up to date need no snapshot.
        self.history = History::default();
        self.history.record(LogIndex(index.0 - 1), index, activation);
        (self.log, self.catalog, self.applied, self.is_stuck) = (Box::new(queue), catalog, (index, term), false);
        self.follow(LogIndex::MAX);
        self.serving(env, outbox, raft, term);
    }

    /// Whether the catalog came from a database.
    pub(crate) fn is_external(&self) -> bool {
        self.log.is_external()
    }

    /// The commands that wait for the database.
    pub(crate) fn queue(&mut self) -> Option<&mut Queue> {
        self.log.queue()
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// The term of the last applied command.
    pub(crate) fn applied_term(&self) -> Term {
        self.applied.1
    }

    /// Where the catalog is in its log.
    pub(super) fn base(&self) -> Base {
        let (index, term) = self.applied;
        Base { index, term, next_offset: Offset(0) }
    }

    /// Stores a leader's snapshot, which the Raft log may continue from once it is durable.
    pub(crate) fn stage(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, from: NodeId, envelope: Envelope) {
        self.checkpoints.stage(env, outbox, raft, self.replica, from, envelope);
    }

    /// A file operation has ended. Returns a snapshot that has become durable, for the Raft group.
    pub(crate) fn file_done(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        result: DiskResult<Bytes>,
    ) -> Option<(NodeId, Envelope)> {
        let is_caught_up = self.is_caught_up();
        self.checkpoints.file_done(env, outbox, raft, &mut *self.log, is_caught_up, result)
    }
}
