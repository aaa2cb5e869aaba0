//! A replica's part in a move or a recovery: taking their steps promptly, and reporting completed phases.

use lockgate_catalog::change::{ClusterChange, PartitionChange, Step};
use lockgate_catalog::features::LASTING_FAULTS;
use lockgate_catalog::view::Assignment;
use lockgate_catalog::{Command, NodeView};
use lockgate_consensus::Role;
use lockgate_engine_base::config::limits::{
    MOVE_STEP_MS, RECOVERY_TERMS, REGISTER_EVERY_MS, RETRY_TRANSFER_MS, RETURN_LEAD_MS,
};
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::{MonoTime, Offset, ReplicaId, proto};

use super::{Phase, Replica};

/// The timers that pace a replica's membership changes, leadership transfers and progress reports.
#[derive(Default)]
pub struct Mover {
    /// Set while there is something to do.
    next_step: Option<MonoTime>,
    next_report: MonoTime,
    /// Since when the current phase has been complete on this leader.
    complete_since: Option<MonoTime>,
    /// Until then the preferred leader is new or was called for, and takes over without the usual delay.
    hurries_until: MonoTime,
    /// The time of the last transfer to it.
    last_transfer: Option<MonoTime>,
    /// When this replica last became the leader.
    pub(super) elected_at: MonoTime,
}

impl Mover {
    /// The view has a new assignment.
    pub(crate) fn placed(&mut self, now: MonoTime, old: Option<&Assignment>, new: &Assignment) {
        if old.is_some_and(|old| old.generation == new.generation) {
            return;
        }
        // The operator's election changes only the generation.
        let is_election = |old: &Assignment| Assignment { generation: new.generation, ..old.clone() } == *new;
        if old.is_some_and(|old| old.preferred_leader != new.preferred_leader || is_election(old)) {
            (self.hurries_until, self.last_transfer) = (now.plus_ms(RETURN_LEAD_MS), None);
        }
        let has_work = new.movement.is_some() || new.recovery.is_some() || now < self.hurries_until;
        (self.next_step, self.next_report, self.complete_since) = (has_work.then_some(now), now, None);
    }

    /// After a failed transfer to a new preferred leader, a third replica may be elected. It has to try in turn.
    pub(crate) fn elected(&mut self, now: MonoTime) {
        self.elected_at = now;
        if self.hurries_until > MonoTime(0) {
            self.next_step = Some(MonoTime(0));
        }
    }

    pub fn deadline(&self) -> Option<MonoTime> {
        self.next_step
    }
}

/// The least term of a partition that was given up. Its empty replica knows no earlier term, and has to exceed those of
/// all earlier recoveries. Each took a generation, and skipped terms in at most four steps.
fn first_term(assignment: &Assignment) -> u64 {
    let generation = assignment.recovery.and_then(|recovery| recovery.given_up_in).unwrap_or(0);
    // A term has to fit the leader epoch of a batch.
    (4 * RECOVERY_TERMS).saturating_mul(generation).min(i32::MAX as u64 / 2)
}

impl Replica {
    /// Whether this leader's quorum depends on a replica that has to leave. A removal is never undone, so the move
    /// cannot end until a node returns or the operator recovers the partition.
    fn needs_leaving_replica(&self, env: &Env) -> bool {
        let Some((assignment, _)) = self.placed.as_ref().filter(|_| self.is_serving()) else { return false };
        let is_running = |node| env.view.nodes.get(&node).is_some_and(NodeView::is_running);
        assignment.leaving().is_some()
            && 2 * assignment.wanted().filter(|placed| is_running(placed.node)).count() <= assignment.wanted().count()
    }

    /// Whether this replica survives a recovery and still depends on fenced ones. Later members have higher ids than
    /// the fence, so a stale view cannot cause a second recovery.
    fn is_outvoted_by_fenced(&self, raft: &Raft, assignment: &Assignment) -> bool {
        let is_survivor = assignment.recovery.is_some_and(|recovery| recovery.survivor == self.id.0);
        let members = raft.host.configuration(self.group).filter(|_| is_survivor && self.phase != Phase::Opening);
        members.is_some_and(|members| members.members().any(|member| assignment.is_fenced(member)))
    }

    /// Whether this replica is being moved away.
    pub fn is_leaving(&self) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.leaving() == Some(self.id))
    }

    /// Reports a phase once a majority has responded to a heartbeat sent after it. That heartbeat carried the commit
    /// index, so the majority uses the new configuration and no election needs the replica that is deleted next. This
    /// leader must also know the configuration after a restart, since it may be the only replica that stays.
    fn report_phase(&mut self, env: &Env, outbox: &mut Outbox, raft: &Raft, assignment: &Assignment) {
        let now = env.now.mono;
        let members = raft.host.durable_configuration(self.group).filter(|all| !all.is_joint());
        let is_complete = members.is_some_and(|members| match assignment.adding() {
            Some(new) => members.voters.contains(&new),
            None => members.members().all(|member| assignment.wanted().any(|placed| placed.replica == member)),
        });
        let since = is_complete.then(|| self.mover.complete_since.unwrap_or(now));
        self.mover.complete_since = since;
        let is_confirmed =
            since.zip(raft.host.leadership_confirmed_at(self.group)).is_some_and(|(since, led_at)| led_at > since);
        if is_confirmed && self.mover.next_report <= now {
            self.mover.next_report = now.plus_ms(REGISTER_EVERY_MS);
            let change = ClusterChange::of_partitions([PartitionChange::new(assignment, Step::Advance(()))]);
            outbox.reports.push(Command::ChangeCluster { change, time: env.now.wall });
        }
    }

    /// Takes the next step of a recovery, a move or a change of the preferred leader, if one is due.
    pub fn advance_move(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, is_damaged: bool) {
        let now = env.now.mono;
        let is_due = self.mover.next_step.take_if(|at| *at <= now).is_some() && !self.is_failed();
        let Some((assignment, _)) = self.placed.as_ref().filter(|_| is_due).cloned() else { return };
        let is_recovering = self.is_outvoted_by_fenced(raft, &assignment);
        if is_recovering {
            let term = raft.host.status(self.group).map_or(0, |status| status.term.0);
            raft.host.force_sole(self.group, RECOVERY_TERMS.max(first_term(&assignment).saturating_sub(term)));
        } else if self.is_serving() && assignment.movement.is_some() {
            self.follow_assignment(env, raft, is_damaged);
            self.report_phase(env, outbox, raft, &assignment);
        } else {
            self.mover.complete_since = None;
        }
        let preferred = assignment.replica_on(assignment.preferred_leader).filter(|preferred| *preferred != self.id);
        let hurries = preferred.filter(|_| now < self.mover.hurries_until);
        let may_transfer = self.mover.last_transfer.is_none_or(|at| now.ms_since(at) >= RETRY_TRANSFER_MS);
        if let Some(preferred) = hurries
            .filter(|preferred| may_transfer && self.can_lead(raft, *preferred) && self.may_yield_to(env, *preferred))
            && raft.host.transfer_leadership(self.group, preferred).is_ok()
        {
            self.mover.last_transfer = Some(now);
        }
        // Only a move's leader has steps to take, but any replica may become that.
        if is_recovering || assignment.movement.is_some() || (hurries.is_some() && self.is_serving()) {
            self.mover.next_step = Some(now.plus_ms(MOVE_STEP_MS));
        }
    }

    /// What the controller needs to know about a replica that cannot get a leader, or has lost data.
    pub fn leaderless_report(
        &self,
        env: &Env,
        raft: &Raft,
        end: Offset,
        is_copying: bool,
    ) -> Option<proto::LeaderlessReplica> {
        let group = self.group;
        let is_candidate = raft.host.status(group).is_some_and(|status| status.role == Role::Candidate);
        let is_bystander = env.has_features(LASTING_FAULTS) && self.is_bystander(raft);
        // Every log starts with a snapshot at index 1.
        let is_empty = || raft.host.last_position(group).is_none_or(|last| last.index.0 <= 1);
        // A partly copied log is ahead of its Raft log, so it cannot continue alone.
        let is_lost = self.is_failed() || is_copying || (is_bystander && is_empty());
        let last = raft.host.last_position(group).map(|last| proto::LogPoint {
            index: last.index.0,
            term: last.term.0,
            next_offset: end.0,
        });
        (is_candidate || is_bystander || self.failure().is_some() || self.needs_leaving_replica(env)).then_some(
            proto::LeaderlessReplica {
                topic_id: self.partition.topic.0,
                partition: self.partition.partition,
                replica: self.id.0,
                is_lost,
                last,
            },
        )
    }

    /// Whether it is no voter although the assignment suggests one, as after a cancelled move or two replacements. It
    /// never campaigns, so the controller would take its silence for a sign of a leader.
    fn is_bystander(&self, raft: &Raft) -> bool {
        let Some((assignment, _)) = self.placed.as_ref().filter(|_| !self.is_serving()) else { return false };
        ![assignment.adding(), assignment.joining].contains(&Some(self.id))
            && raft.host.configuration(self.group).is_some_and(|members| {
                !members.voters.contains(&self.id) && !members.voters_outgoing.contains(&self.id)
            })
    }

    /// Whether this replica is the target of a move, whose copying is paced.
    pub fn is_moving_here(&self) -> bool {
        self.is_move_target(self.id)
    }

    pub fn is_move_target(&self, replica: ReplicaId) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.adding() == Some(replica))
    }
}
