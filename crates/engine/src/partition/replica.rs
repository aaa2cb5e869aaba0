//! A partition's part in its Raft group: its phase, its placement, and when it gives up the leadership. It knows
//! nothing about what the log contains.
//!
//! A replica opens, and then follows or serves. It serves once its own first entry of the term is applied. One whose
//! journal has failed is deposed, and can still be read if it is the only one. It can fail in any phase.

use std::sync::Arc;

use lockgate_catalog::view::{Assignment, TopicView};
use lockgate_consensus::LEASE_MS;
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, PartitionId, ReplicaId, Term};

use super::movement::Mover;
use crate::api::NO_LEADER_ADVICE;
use crate::core::Core;
use crate::limits::LEAVE_AGAIN_MS;

/// What a replica can do at the moment.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Phase {
    /// Its own first entry is not applied yet.
    Opening,
    /// It is a follower or a candidate.
    Following,
    /// It leads in this term.
    Serving(Term),
    /// It stepped down because its journal failed, and serves only reads.
    Deposed,
    /// It has stopped with this error.
    Failed(Error),
}

/// See the module.
pub(crate) struct Replica {
    partition: PartitionId,
    pub(crate) group: GroupId,
    pub(crate) id: ReplicaId,
    pub(super) phase: Phase,
    /// The newest assignment and topic; `None` until the first view.
    pub(super) placed: Option<(Arc<Assignment>, Arc<TopicView>)>,
    /// The group's membership differs from the catalog's assignment.
    pub(super) is_changing: bool,
    /// Since when a replaced replica cannot be removed, because the others have no majority without it.
    pub(super) held_up_since: Option<MonoTime>,
    /// Since when the leader has had no space for publishes.
    pub(super) without_room_since: Option<MonoTime>,
    /// The earliest time for another leadership transfer after a missing lease or damage.
    pub(super) leave_again_at: MonoTime,
    /// Since when the preferred replica has been eligible while this one leads.
    pub(super) may_return_since: Option<MonoTime>,
    /// Since when the leadership should move, because a reader found damage here.
    pub(super) relief_since: Option<MonoTime>,
    pub(super) mover: Mover,
}

impl Replica {
    pub(super) fn new(partition: PartitionId, (group, id): (GroupId, ReplicaId)) -> Self {
        Self {
            partition,
            group,
            id,
            phase: Phase::Opening,
            placed: None,
            is_changing: false,
            held_up_since: None,
            without_room_since: None,
            leave_again_at: MonoTime(0),
            may_return_since: None,
            relief_since: None,
            mover: Mover::default(),
        }
    }

    /// Starts as a follower of a group with other replicas.
    pub(crate) fn follow(&mut self) {
        if !self.is_failed() {
            self.phase = Phase::Following;
        }
    }

    /// Rejects everything from now on, because the shard's journals are closing.
    pub(crate) fn shut(&mut self) {
        if !self.is_failed() {
            let message = "the broker is shutting down; connect to another broker or retry shortly";
            self.phase = Phase::Failed(Error::new(ErrorKind::ShuttingDown, message));
        }
    }

    /// The term in which it leads.
    pub(crate) fn leads_in(&self) -> Option<Term> {
        match self.phase {
            Phase::Serving(term) => Some(term),
            _ => None,
        }
    }

    pub(crate) fn is_opening(&self) -> bool {
        self.phase == Phase::Opening
    }

    pub(crate) fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving(_))
    }

    pub(crate) fn is_failed(&self) -> bool {
        matches!(self.phase, Phase::Failed(_))
    }

    /// The error of a replica that will not recover by itself.
    pub(crate) fn failure(&self) -> Option<&Error> {
        match &self.phase {
            Phase::Failed(error) if error.kind != ErrorKind::ShuttingDown => Some(error),
            _ => None,
        }
    }

    /// The error for a request while the replica does not serve.
    pub(super) fn refusal(&self) -> Error {
        match &self.phase {
            Phase::Opening => Error::new(
                ErrorKind::Recovering,
                format!("partition {} is being opened; retry shortly", self.partition),
            ),
            Phase::Serving(_) | Phase::Following => Error::new(
                ErrorKind::LeaderUnknown,
                format!(
                    "this broker does not lead partition {} and knows no leader for it; {NO_LEADER_ADVICE}",
                    self.partition
                ),
            ),
            Phase::Deposed => Error::new(
                ErrorKind::StorageFailed,
                format!(
                    "the journal of partition {} failed; the broker must be restarted, see its log for the cause",
                    self.partition
                ),
            ),
            // Another replica leads or soon will, so the error is retriable.
            Phase::Failed(_) if self.has_lost_something() && self.can_be_replaced() => Error::new(
                ErrorKind::LeaderUnknown,
                format!(
                    "the local replica of partition {} lost data that other replicas have; retry shortly",
                    self.partition
                ),
            ),
            Phase::Failed(error) => error.clone(),
        }
    }

    /// Whether a read is linearizable: it holds the leader lease, or is the only replica, even with a failed journal.
    pub(super) fn may_be_read(&self, core: &Core) -> bool {
        match self.phase {
            Phase::Serving(_) => core.host.has_lease(self.group, core.now.mono),
            Phase::Deposed => core.host.is_sole(self.group),
            _ => false,
        }
    }

    /// Whether it has failed because data is lost.
    pub(crate) fn has_lost_something(&self) -> bool {
        matches!(&self.phase, Phase::Failed(error) if error.kind == ErrorKind::LogDamaged)
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.replicas.len() > 1)
    }

    /// Whether the other replicas form a majority without it.
    pub(super) fn can_be_replaced(&self) -> bool {
        self.placed
            .as_ref()
            .is_some_and(|(assignment, _)| assignment.established() > 2 || assignment.is_transient(self.id))
    }

    /// Takes the id of a successor whose data is lost too.
    pub(crate) fn stand_for(&mut self, replica: ReplicaId) {
        self.id = replica;
    }

    /// Transfers the leadership after this long without space, but only to a replica that would accept publishes.
    /// Otherwise the leadership would circulate.
    pub(super) fn leave_for_want_of_room(&mut self, core: &mut Core, after_ms: u64) {
        let now = core.now.mono;
        let since = *self.without_room_since.get_or_insert(now);
        let is_due = now.ms_since(since) >= after_ms
            && core.host.quorum_has_space(self.group, false)
            && core.host.followers(self.group).any(|other| other.is_in_sync && other.would_lead);
        if is_due && core.host.transfer_leadership_to_any(self.group) {
            self.without_room_since = None;
        }
    }

    /// Transfers the leadership if a majority follows but there is no lease. That happens after a failed transfer, and
    /// would block reads for the rest of the term. Publishes wait during each attempt, so attempts are spaced.
    pub(super) fn leave_for_want_of_lease(&mut self, core: &mut Core) {
        let (now, followed_at) = (core.now.mono, core.host.leadership_confirmed_at(self.group));
        if now >= self.leave_again_at && followed_at.is_some_and(|at| now < at.plus_ms(LEASE_MS)) {
            self.leave_again_at = now.plus_ms(LEAVE_AGAIN_MS);
            core.host.transfer_leadership_to_any(self.group);
        }
    }
}
