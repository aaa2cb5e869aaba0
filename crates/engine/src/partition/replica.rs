//! A partition's part in its Raft group: its phase, its placement, and when it gives up the leadership. It knows
//! nothing about what the log contains.
//!
//! A replica opens, and then follows or serves. It serves once its own first entry of the term is applied. One whose
//! journal has failed is deposed, and can still be read if it is the only one. It can fail in any phase.

use std::sync::Arc;

use lockgate_catalog::view::{Assignment, TopicView};
use lockgate_consensus::LEASE_MS;
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, PartitionId, ReplicaId, Term};

use crate::api::NO_LEADER_ADVICE;
use crate::core::Core;
use crate::limits::LEAVE_AGAIN_MS;

/// What a replica can do at the moment.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Phase {
    /// Its own first entry is not applied yet.
    Opening,
    /// Another replica leads, or nobody does: it takes over the log as that is committed.
    Following,
    /// It leads in this term.
    Serving(Term),
    /// It stepped down because its journal failed: it is read from, and takes nothing more.
    Deposed,
    /// It cannot go on; the error says why.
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
    /// Its group is not yet as the catalog wants it.
    pub(super) is_changing: bool,
    /// Since when a replica whose place was given away cannot leave, as the others could not go on without it.
    pub(super) held_up_since: Option<MonoTime>,
    /// Since when it leads and has no room for publishes.
    pub(super) without_room_since: Option<MonoTime>,
    /// When it may next have another replica lead because it has no lease.
    pub(super) leave_again_at: MonoTime,
    /// Since when the preferred replica could lead, while this one does.
    pub(super) may_return_since: Option<MonoTime>,
    /// Since when another replica is to lead, as a reader met damage here.
    pub(super) relief_since: Option<MonoTime>,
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
        }
    }

    /// It has other replicas, and one of them may lead.
    pub(crate) fn follow(&mut self) {
        if !self.is_failed() {
            self.phase = Phase::Following;
        }
    }

    /// The shard's journals end: nothing is taken any more.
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

    /// Why it does not serve and will not by itself, if so.
    pub(crate) fn failure(&self) -> Option<&Error> {
        match &self.phase {
            Phase::Failed(error) if error.kind != ErrorKind::ShuttingDown => Some(error),
            _ => None,
        }
    }

    /// What a request is told while the replica does not serve.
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
            // One of the others leads, or will soon: nobody is refused for good.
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

    /// Whether its log is the newest that anybody was told of: nobody else can lead. A journal that failed takes that from
    /// nobody who is alone.
    pub(super) fn may_be_read(&self, core: &Core) -> bool {
        match self.phase {
            Phase::Serving(_) => core.host.has_lease(self.group, core.now.mono),
            Phase::Deposed => core.host.is_sole(self.group),
            _ => false,
        }
    }

    /// Whether it cannot go on, as something of it is gone.
    pub(crate) fn has_lost_something(&self) -> bool {
        matches!(&self.phase, Phase::Failed(error) if error.kind == ErrorKind::LogDamaged)
    }

    /// Whether others have what this one may lose. Of two the other one is no majority.
    pub(super) fn can_be_replaced(&self) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.replicas.len() > 2)
    }

    /// It is as lost as the one that it was taken for.
    pub(crate) fn stand_for(&mut self, replica: ReplicaId) {
        self.id = replica;
    }

    /// Has another replica lead, when this one has had no room for so long: if one would take publishes. Else they would have each other lead for
    /// ever.
    pub(super) fn leave_for_want_of_room(&mut self, core: &mut Core, after_ms: u64) {
        let now = core.now.mono;
        let since = *self.without_room_since.get_or_insert(now);
        let is_due = now.ms_since(since) >= after_ms
            && core.host.have_room(self.group, false)
            && core.host.followers(self.group).any(|other| other.is_in_sync && other.would_lead);
        if is_due && core.host.hand_over_to_any(self.group) {
            self.without_room_since = None;
        }
    }

    /// Has another replica lead if a majority follows this one, and it has no lease all the same: it has asked somebody to take over who
    /// did not, and could not be read from for the rest of its term. Publishes wait during each try, so there is a pause between two.
    pub(super) fn leave_for_want_of_lease(&mut self, core: &mut Core) {
        let (now, followed_at) = (core.now.mono, core.host.led_at(self.group));
        if now >= self.leave_again_at && followed_at.is_some_and(|at| now < at.plus_ms(LEASE_MS)) {
            self.leave_again_at = now.plus_ms(LEAVE_AGAIN_MS);
            core.host.hand_over_to_any(self.group);
        }
    }
}
