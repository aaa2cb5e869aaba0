//! A partition's part in its Raft group: its phase, its placement, and when it gives up the leadership. It knows
//! nothing about what the log contains.
//!
//! A replica opens, and then follows or serves. It serves once its own first entry of the term is applied. One whose
//! journal has failed is deposed, and can still be read if it is the only one. It can fail in any phase.

mod durability;
mod membership;
mod movement;

use std::sync::Arc;

use lockgate_catalog::view::{Assignment, TopicView};
use lockgate_consensus::LEASE_MS;
use lockgate_engine_base::api::{NO_LEADER_ADVICE, Precondition};
use lockgate_engine_base::config::limits::{LEADER_TRANSFER_RETRY_MS, RELIEF_EVERY_MS, RELIEF_MS};
use lockgate_engine_base::runtime::{Env, Raft};
use lockgate_storage::journal::JournalKind;
use lockgate_wire::{Error, ErrorKind, GroupId, MonoTime, PartitionId, ReplicaId, Term};

use self::durability::Durability;
pub use self::durability::wanted_fsync;
pub use self::membership::{is_placed, next_members};
use self::movement::Mover;

/// What a replica can do at the moment.
#[derive(Clone, PartialEq, Debug)]
pub enum Phase {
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

/// The identity, phase and assignment of one Raft replica on this shard.
pub struct Replica {
    pub partition: PartitionId,
    pub group: GroupId,
    pub id: ReplicaId,
    pub phase: Phase,
    /// The newest assignment and topic; `None` until the first view.
    pub placed: Option<(Arc<Assignment>, Arc<TopicView>)>,
    /// The group's membership differs from the catalog's assignment.
    is_changing: bool,
    /// Since when a replaced replica cannot be removed, because the others have no majority without it.
    held_up_since: Option<MonoTime>,
    /// Since when the leader has had no space for publishes.
    pub out_of_space_since: Option<MonoTime>,
    /// The earliest time for another leadership transfer after a missing lease or damage.
    leave_again_at: MonoTime,
    /// Since when the preferred replica has been eligible while this one leads.
    may_return_since: Option<MonoTime>,
    /// Since when the leadership should move, because a reader found damage here.
    relief_since: Option<MonoTime>,
    pub mover: Mover,
    pub durability: Durability,
}

impl Replica {
    pub fn new(partition: PartitionId, (group, id): (GroupId, ReplicaId)) -> Self {
        Self {
            partition,
            group,
            id,
            phase: Phase::Opening,
            placed: None,
            is_changing: false,
            held_up_since: None,
            out_of_space_since: None,
            leave_again_at: MonoTime(0),
            may_return_since: None,
            relief_since: None,
            mover: Mover::default(),
            durability: Durability::default(),
        }
    }

    /// Starts as a follower of a group with other replicas.
    pub fn follow(&mut self) {
        if !self.is_failed() {
            self.phase = Phase::Following;
        }
    }

    /// Rejects everything from now on, because the shard's journals are closing.
    pub fn shut(&mut self) {
        if !self.is_failed() {
            let message = "the broker is shutting down; connect to another broker or retry shortly";
            self.phase = Phase::Failed(Error::new(ErrorKind::ShuttingDown, message));
        }
    }

    /// The term in which it leads.
    pub fn leads_in(&self) -> Option<Term> {
        match self.phase {
            Phase::Serving(term) => Some(term),
            _ => None,
        }
    }

    pub fn is_opening(&self) -> bool {
        self.phase == Phase::Opening
    }

    pub fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving(_))
    }

    pub fn is_failed(&self) -> bool {
        matches!(self.phase, Phase::Failed(_))
    }

    /// The error of a replica that will not recover by itself.
    pub fn failure(&self) -> Option<&Error> {
        match &self.phase {
            Phase::Failed(error) if error.kind != ErrorKind::ShuttingDown => Some(error),
            _ => None,
        }
    }

    /// The error for a request while the replica does not serve, or serves without a leader lease.
    pub fn refusal(&self) -> Error {
        match &self.phase {
            Phase::Opening => Error::new(
                ErrorKind::Recovering,
                format!("partition {} is being opened; retry shortly", self.partition),
            ),
            Phase::Serving(_) => Error::new(
                ErrorKind::LeaderUnknown,
                format!(
                    "this broker cannot confirm that it still leads partition {}; {NO_LEADER_ADVICE}",
                    self.partition
                ),
            ),
            Phase::Following => Error::new(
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
            Phase::Failed(_) if self.has_lost_data() && self.can_be_replaced() => Error::new(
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
    #[inline]
    pub fn may_be_read(&self, env: &Env, raft: &Raft) -> bool {
        match self.phase {
            Phase::Serving(_) => raft.host.has_lease(self.group, env.now.mono),
            Phase::Deposed => raft.host.is_sole(self.group),
            _ => false,
        }
    }

    /// Whether it has failed because data is lost.
    pub fn has_lost_data(&self) -> bool {
        matches!(&self.phase, Phase::Failed(error) if error.kind == ErrorKind::LogDamaged)
    }

    pub fn has_peers(&self) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.replicas.len() > 1)
    }

    /// Whether the other replicas form a majority without it.
    #[inline]
    pub fn can_be_replaced(&self) -> bool {
        self.placed
            .as_ref()
            .is_some_and(|(assignment, _)| assignment.established() > 2 || assignment.is_transient(self.id))
    }

    /// Takes the id of a successor whose data is lost too.
    pub fn stand_for(&mut self, replica: ReplicaId) {
        self.id = replica;
    }

    /// Transfers the leadership after this long without space, but only to a replica that would accept publishes.
    /// Otherwise the leadership would circulate.
    pub fn yield_for_space(&mut self, env: &Env, raft: &mut Raft, after_ms: u64) {
        let now = env.now.mono;
        let since = *self.out_of_space_since.get_or_insert(now);
        let is_due = now.ms_since(since) >= after_ms
            && raft.host.quorum_has_space(self.group, false)
            && raft.host.followers(self.group).any(|other| other.is_in_sync && other.would_lead);
        if is_due && raft.host.transfer_leadership_to_any(self.group) {
            self.out_of_space_since = None;
        }
    }

    /// Transfers the leadership if a majority follows but there is no lease. That happens after a failed transfer, and
    /// would block reads for the rest of the term. Publishes wait during each attempt, so attempts are spaced.
    pub fn yield_for_lease(&mut self, env: &Env, raft: &mut Raft) {
        let now = env.now.mono;
        let followed_at = raft.host.leadership_confirmed_at(self.group);
        if now >= self.leave_again_at && followed_at.is_some_and(|at| now < at.plus_ms(LEASE_MS)) {
            self.leave_again_at = now.plus_ms(LEADER_TRANSFER_RETRY_MS);
            raft.host.transfer_leadership_to_any(self.group);
        }
    }

    pub fn journal(&self) -> JournalKind {
        self.durability.journal()
    }

    /// `None` until the first view.
    pub fn topic(&self) -> Option<&TopicView> {
        self.placed.as_ref().map(|(_, topic)| &**topic)
    }

    /// Its first entry of this term is applied.
    pub fn serve(&mut self, now: MonoTime, raft: &mut Raft, term: Term) {
        // The next leader applies everything first, and a follower that serves readers is told separately.
        raft.host.skip_commit_broadcast(self.group);
        // The previous leader may have been changing the membership.
        (self.is_changing, self.held_up_since) = (true, None);
        self.phase = Phase::Serving(term);
        self.mover.elected(now);
    }

    pub fn step_down(&mut self, raft: &Raft) {
        match self.phase {
            Phase::Failed(_) => {}
            // Another replica takes over.
            _ if !raft.host.is_poisoned() && !raft.host.is_sole(self.group) => self.phase = Phase::Following,
            // Without its first entry it does not know where its log ends, so it cannot serve reads either.
            Phase::Opening => {
                self.phase = Phase::Deposed;
                self.phase = Phase::Failed(self.refusal());
            }
            Phase::Serving(_) | Phase::Following | Phase::Deposed => self.phase = Phase::Deposed,
        }
    }

    /// Whether a view has a configuration that this replica has not applied.
    pub fn is_outdated(&self, env: &Env, topic: &TopicView, assignment: &Assignment) -> bool {
        self.topic().is_none_or(|known| known.version != topic.version)
            || !self.durability.matches(env, topic, assignment)
    }

    /// Applies a newer assignment or configuration.
    pub fn place(&mut self, env: &Env, raft: &mut Raft, assignment: Arc<Assignment>, topic: Arc<TopicView>) {
        for replica in assignment.replicas.iter().filter(|other| other.replica != self.id) {
            raft.host.locate(self.group, replica.replica, replica.node);
        }
        raft.host.prefer(self.group, assignment.replica_on(assignment.preferred_leader));
        self.durability.configure(env, &topic, &assignment);
        raft.host.set_durability(self.group, self.journal());
        self.mover.placed(env.now.mono, self.placed.as_ref().map(|(old, _)| &**old), &assignment);
        self.placed = Some((assignment, topic));
        // The next maintenance checks the membership.
        (self.is_changing, self.held_up_since) = (true, None);
    }

    #[inline]
    pub fn meets(&self, env: &Env, raft: &Raft, precondition: Precondition) -> bool {
        match precondition {
            Precondition::None => true,
            Precondition::Serving => self.is_serving(),
            Precondition::Readable => self.may_be_read(env, raft),
            Precondition::ServingAndReadable => {
                self.is_serving() && self.placed.is_some() && self.may_be_read(env, raft)
            }
            Precondition::Elected => !self.is_failed() && raft.host.is_leader(self.group),
        }
    }

    /// Whether the membership or the leadership is about to change. The preferred leader may return at any time.
    #[inline]
    pub fn is_unsettled(&self) -> bool {
        self.is_changing || self.may_return_since.is_some() || self.stands_in_for().is_some()
    }

    /// Whether another replica may have data that cannot be read here. Neither of two replicas can be replaced, but the
    /// other one can lead. If that is damaged too, readers get the error.
    pub fn has_fallback(&mut self, env: &Env, raft: &Raft) -> bool {
        let now = env.now.mono;
        self.relief_since.take_if(|since| now.ms_since(*since) >= RELIEF_EVERY_MS);
        self.can_be_replaced()
            || (self.relief_since.is_none_or(|since| now.ms_since(since) < RELIEF_MS)
                && raft.host.followers(self.group).any(|other| other.is_in_sync))
    }

    /// A reader has met damage. It need not wait for a replacement, which takes the other replicas and its turn.
    pub fn leave_for_damage(&mut self, env: &Env, raft: &mut Raft, has_fallback: bool) {
        let now = env.now.mono;
        self.relief_since.get_or_insert(now);
        if has_fallback && now >= self.leave_again_at {
            self.leave_again_at = now.plus_ms(LEADER_TRANSFER_RETRY_MS);
            raft.host.transfer_leadership_to_any(self.group);
        }
    }
}
