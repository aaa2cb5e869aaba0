//! A replica's part in a move or a recovery: taking their steps promptly, and reporting completed phases.

use lockgate_catalog::Command;
use lockgate_catalog::NodeView;
use lockgate_catalog::change::{ClusterChange, PartitionChange, Step};
use lockgate_catalog::view::Assignment;
use lockgate_consensus::Role;
use lockgate_wire::{MonoTime, proto};

use super::{Partition, Phase, Replica};
use crate::core::Core;
use crate::limits::{MOVE_STEP_MS, RECOVERY_TERMS, REGISTER_EVERY_MS, RETURN_LEAD_MS};

/// See the module.
#[derive(Default)]
pub(super) struct Mover {
    /// Set while there is something to do.
    next_step: Option<MonoTime>,
    next_report: MonoTime,
    /// Since when the current phase has been complete on this leader.
    complete_since: Option<MonoTime>,
    /// Until then the preferred leader is new, and takes over without the usual delay.
    hurries_until: MonoTime,
}

impl Mover {
    /// The view has a new assignment.
    pub(super) fn placed(&mut self, now: MonoTime, old: Option<&Assignment>, new: &Assignment) {
        if old.is_some_and(|old| old.generation == new.generation) {
            return;
        }
        if old.is_some_and(|old| old.preferred_leader != new.preferred_leader) {
            self.hurries_until = now.plus_ms(RETURN_LEAD_MS);
        }
        let has_work = new.movement.is_some() || new.recovery.is_some() || now < self.hurries_until;
        (self.next_step, self.next_report, self.complete_since) = (has_work.then_some(now), now, None);
    }

    pub(super) fn deadline(&self) -> Option<MonoTime> {
        self.next_step
    }
}

impl Partition {
    /// Takes the next step of a recovery, a move or a change of the preferred leader, if one is due.
    pub(super) fn advance_move(&mut self, core: &mut Core) {
        let (replica, now) = (&mut self.replica, core.now.mono);
        let is_due = replica.mover.next_step.take_if(|at| *at <= now).is_some() && !replica.is_failed();
        let Some((assignment, _)) = replica.placed.clone().filter(|_| is_due) else { return };
        let is_recovering = replica.is_outvoted_by_fenced(core, &assignment);
        if is_recovering {
            let term = core.host.status(replica.group).map_or(0, |status| status.term.0);
            core.host.force_sole(replica.group, RECOVERY_TERMS.max(first_term(&assignment).saturating_sub(term)));
        } else if replica.is_serving() && assignment.movement.is_some() {
            replica.follow_assignment(core, self.damaged.is_of_log(self.log.segments.start_offset()));
            replica.report_phase(core, &assignment);
        } else {
            replica.mover.complete_since = None;
        }
        let preferred = assignment.replica_on(assignment.preferred_leader).filter(|preferred| *preferred != replica.id);
        let hurries = preferred.filter(|_| now < replica.mover.hurries_until);
        if let Some(preferred) = hurries.filter(|preferred| replica.can_lead(core, *preferred))
            && core.host.transfer_leadership(replica.group, preferred).is_ok()
        {
            replica.mover.hurries_until = now;
        }
        // Only a move's leader has steps to take, but any replica may become that.
        if is_recovering || assignment.movement.is_some() || (hurries.is_some() && replica.is_serving()) {
            replica.mover.next_step = Some(now.plus_ms(MOVE_STEP_MS));
        }
    }

    /// What the controller needs to know about a replica that cannot get a leader, or has lost data.
    pub(crate) fn leaderless_report(&self, core: &Core) -> Option<proto::LeaderlessReplica> {
        let group = self.replica.group;
        let is_candidate = core.host.status(group).is_some_and(|status| status.role == Role::Candidate);
        // A partly copied log is ahead of its Raft log, so it cannot continue alone.
        let is_lost = self.replica.is_failed() || self.copying.is_unfinished();
        let last = core.host.last_position(group).map(|last| proto::LogPoint {
            index: last.index.0,
            term: last.term.0,
            next_offset: self.log.end().0,
        });
        (is_candidate || self.replica.failure().is_some() || self.replica.needs_leaving_replica(core)).then_some(
            proto::LeaderlessReplica {
                topic_id: self.id.topic.0,
                partition: self.id.partition,
                replica: self.replica.id.0,
                is_lost,
                last,
            },
        )
    }

    /// Whether this replica is the target of a move, whose copying is paced.
    pub(super) fn is_moving_here(&self) -> bool {
        self.replica.placed.as_ref().is_some_and(|(assignment, _)| assignment.adding() == Some(self.replica.id))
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
    /// Whether this leader has its majority only with a replica that has to leave. A removal is never undone, so the move
    /// cannot end until a node returns or the operator recovers the partition.
    fn needs_leaving_replica(&self, core: &Core) -> bool {
        let Some((assignment, _)) = self.placed.as_ref().filter(|_| self.is_serving()) else { return false };
        let is_running = |node| core.view.nodes.get(&node).is_some_and(NodeView::is_running);
        assignment.leaving().is_some()
            && 2 * assignment.wanted().filter(|placed| is_running(placed.node)).count() <= assignment.wanted().count()
    }

    /// Whether this replica survives a recovery and still depends on fenced ones. Later members have higher ids than
    /// the fence, so a stale view cannot cause a second recovery.
    fn is_outvoted_by_fenced(&self, core: &Core, assignment: &Assignment) -> bool {
        let is_survivor = assignment.recovery.is_some_and(|recovery| recovery.survivor == self.id.0);
        let members = core.host.configuration(self.group).filter(|_| is_survivor && self.phase != Phase::Opening);
        members.is_some_and(|members| members.members().any(|member| assignment.is_fenced(member)))
    }

    /// Whether this replica is being moved away.
    pub(super) fn is_leaving(&self) -> bool {
        self.placed.as_ref().is_some_and(|(assignment, _)| assignment.leaving() == Some(self.id))
    }

    /// Reports a phase once a majority has responded to a heartbeat sent after it. That heartbeat carried the commit
    /// index, so the majority uses the new configuration and no election needs the replica that is deleted next.
    fn report_phase(&mut self, core: &mut Core, assignment: &Assignment) {
        let (now, members) = (core.now.mono, core.host.configuration(self.group).filter(|all| !all.is_joint()));
        let is_complete = members.is_some_and(|members| match assignment.adding() {
            Some(new) => members.voters.contains(&new),
            None => members.members().all(|member| assignment.wanted().any(|placed| placed.replica == member)),
        });
        let since = is_complete.then(|| self.mover.complete_since.unwrap_or(now));
        self.mover.complete_since = since;
        let is_confirmed =
            since.zip(core.host.leadership_confirmed_at(self.group)).is_some_and(|(since, led_at)| led_at > since);
        if is_confirmed && self.mover.next_report <= now {
            self.mover.next_report = now.plus_ms(REGISTER_EVERY_MS);
            let change = ClusterChange::of_partitions([PartitionChange::new(assignment, Step::Advance(()))]);
            core.reports.push(Command::ChangeCluster { change, time: core.now.wall });
        }
    }
}
