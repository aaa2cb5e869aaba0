//! The stages after the faults: the node heals and settles within a time limit, an audit reads everything back, the
//! node restarts gracefully, and a second audit follows.

use super::World;
use super::events::SimEvent;
use crate::history::ClientNo;
use crate::invariants::bounds_hold;
use crate::oracle::audit;
use crate::reduction::Reduction;
use crate::time::{SECOND, Time};
use crate::trace::Origin;

/// The time limit after the faults for the node to become ready and for the oracles to get their responses.
const SETTLE_BOUND: Time = 90 * SECOND;
/// The chaos stage is extended until the oracles have sent this many requests.
const OPERATIONS_MIN: u64 = 500;
/// The limit of that extension.
pub(super) const CHAOS_MAX: Time = 300 * SECOND;
/// The interval between checks for the end of a stage.
const CHECK_INTERVAL: Time = SECOND / 2;

/// The stage of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Oracles work under faults.
    Chaos,
    /// No new load and no faults. Requests in flight complete.
    Settling,
    /// Everything is read back.
    Auditing,
    /// The node shuts down gracefully and restarts.
    Restarting,
    /// Everything is read back once more.
    AuditingAgain,
    /// Done.
    Over,
}

impl World {
    /// Advances to the next stage if the current one is complete.
    pub(super) fn check_stage(&mut self) {
        let is_done = match self.stage {
            Stage::Chaos => self.has_worked_enough(),
            Stage::Settling => {
                let is_idle = self.clients.iter().all(|client| client.pending_work().is_none());
                self.node.is_ready() && is_idle && !self.storage_has_failed() && !self.journals_are_at_bound()
            }
            Stage::Auditing | Stage::AuditingAgain => {
                self.clients.last().is_some_and(|auditor| auditor.pending_work().is_none())
                    && self.find_leftover().is_none()
            }
            Stage::Restarting => self.node.is_ready(),
            Stage::Over => return,
        };
        if !is_done {
            if self.stage != Stage::Chaos && self.now > self.stage_started_at + SETTLE_BOUND {
                return self.report_stuck();
            }
            return self.queue.push(self.now + CHECK_INTERVAL, SimEvent::CheckStage);
        }
        self.stage = match self.stage {
            Stage::Chaos => Stage::Settling,
            Stage::Settling => Stage::Auditing,
            Stage::Auditing => Stage::Restarting,
            Stage::Restarting => Stage::AuditingAgain,
            Stage::AuditingAgain | Stage::Over => Stage::Over,
        };
        self.trace.step(self.now, Origin::World, "STAGE", &[self.stage as u64], format_args!("{:?}", self.stage));
        self.stage_started_at = self.now;
        match self.stage {
            Stage::Settling => {
                self.chaos_ended_at = Some(self.now);
                self.end_conditions();
            }
            Stage::Auditing | Stage::AuditingAgain => self.add_auditor(),
            Stage::Restarting => self.stop(),
            _ => {}
        }
        self.queue.push(self.now + CHECK_INTERVAL, SimEvent::CheckStage);
    }

    /// Whether the chaos stage can end. Under heavy faults few operations complete, so it lasts longer.
    fn has_worked_enough(&self) -> bool {
        let is_reduced = self.reduction != Reduction::default();
        is_reduced || self.board.operations >= OPERATIONS_MIN || self.now >= CHAOS_MAX
    }

    fn add_auditor(&mut self) {
        let number = self.clients.len();
        self.clients.push(audit(number as ClientNo, &self.board, self.rng.fork(), self.now));
        self.client_links.push(None);
        self.client_pauses.push(0);
        self.client_wakes.push(Time::MAX);
        self.schedule_wake(number);
    }

    /// Whether a shard needs a restart, because its journal failed, or a partition's files did at startup.
    fn storage_has_failed(&mut self) -> bool {
        self.node.shards.iter_mut().any(|slot| {
            let metrics = slot.shard.metrics();
            metrics.journals.poisoned + metrics.partition.unsynced + metrics.partition.failed > 0
        })
    }

    /// Whether a shard rejects publishes because its journal cannot release its files.
    fn journals_are_at_bound(&mut self) -> bool {
        self.node.shards.iter_mut().any(|slot| slot.shard.metrics().journals.at_bound > 0)
    }

    /// Describes a resource that an idle shard still holds. Connections that died silently must time out first.
    fn find_leftover(&mut self) -> Option<String> {
        let mut verdicts = self.node.shards.iter_mut().map(|slot| bounds_hold::check_drained(&slot.shard.metrics()));
        verdicts.find_map(Result::err)
    }

    fn report_stuck(&mut self) {
        if let Some(text) = self.find_leftover() {
            self.report(bounds_hold::NAME, format!("while idle: {text}"));
        }
        let waiting: Vec<_> = self.clients.iter().filter_map(|client| client.pending_work()).collect();
        let (stage, since, is_ready) = (self.stage, self.stage_started_at as f64 / 1e9, self.node.is_ready());
        let impaired: Vec<_> = self.node.shards.iter().flat_map(|slot| slot.shard.impairments()).collect();
        let text = format!("{stage:?} since {since:.1} s, node ready: {is_ready}, {waiting:?}, {impaired:?}");
        self.report("everything_heals_in_time", text);
    }
}
