//! What may be missing of a log although it was acknowledged. The log itself keeps that: an entry says when it was found, and
//! stands where the loss begins.
//!
//! With `fsync = interval` a loss of power takes what was not synced, and leaves a log that is whole and ends earlier. Two things
//! together tell of it: the buffered journal did not end in order, and the machine has started since. So a log says in which boot
//! of the machine its records are written, ahead of all of them. If the journal loses that too, the start finds an earlier boot
//! there, or none. What a repair gave up is in the journal's record of the repair.
//!
//! Until a leader has said what its start found, every further start finds the same.

use lockgate_catalog::settings::Fsync;
use lockgate_consensus::GroupStatus;
use lockgate_storage::journal::{JournalKind, Purpose};
use lockgate_wire::{Term, proto};

use super::Partition;
use crate::core::Core;
use crate::limits::RECOVERY_TERMS;
use crate::machine::PossibleLoss;
use crate::machine::entry::{self, Boot, Change};
use crate::output::{About, EventKind, Level};

impl PossibleLoss {
    pub(super) fn to_proto(self) -> proto::PossibleLoss {
        proto::PossibleLoss { from_offset: self.from.0, found_ms: self.found.0 }
    }
}

/// What a start found, until the log says it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Found {
    /// The buffered journal did not end in order.
    pub(crate) is_cut_off: bool,
    /// The term in which a repair gave up what was lost; 0: none did.
    pub(crate) repaired_in: Term,
}

impl Partition {
    /// To be said before it leads.
    pub(crate) fn found_at_start(&mut self, found: Found) {
        self.found = found;
    }

    /// Says in the log what the start found, and in which boot records are acknowledged before they are synced. Goes ahead of
    /// all records that this leader takes.
    pub(super) fn say_what_was_found(&mut self, core: &mut Core) {
        let Some((assignment, topic)) = &self.replica.placed else { return };
        // By what the topic wants, though all is synced while this node may be behind the catalog. Were that said, and the power took all that
        // came behind it, the next start would miss nothing.
        let boot = match super::wanted_fsync(topic, assignment) {
            Fsync::Always => 0,
            Fsync::Interval { .. } => core.node.boot,
        };
        let before = self.said_boot.unwrap_or(self.state.stream.boot);
        let told_in = self.state.stream.loss.map_or(Term(0), |loss| loss.term);
        // A recovery skips terms, which also shows after a crash before the loss was recorded.
        let has_skipped = |status: GroupStatus| status.term.0 >= told_in.0 + RECOVERY_TERMS;
        let is_recovered = assignment.recovery.is_some()
            && self.said_boot.is_none()
            && core.host.status(self.replica.group).is_some_and(has_skipped);
        let has_news = before != boot || self.found != Found::default() || is_recovered;
        if !has_news || !self.replica.is_serving() {
            return;
        }
        // Then no records are taken either.
        if core.room_refusal(self.journal(), Purpose::Change).is_some() {
            return;
        }
        let Found { is_cut_off, repaired_in } = self.found;
        // Of a topic that has synced always, both are 0.
        let lost_power = is_cut_off && before != boot && before != core.node.boot;
        // With several replicas the others may have what this one gave up.
        let is_repaired = is_recovered || (repaired_in > told_in && core.host.is_sole(self.replica.group));
        // A journal that gets nothing ends as it ended the last time. This has it end in order with the next stop, once it goes there.
        let (says_again, is_buffered) = (is_cut_off && boot != 0, self.journal() == JournalKind::Buffered);
        let left = Found { is_cut_off: says_again && !is_buffered, repaired_in: Term(0) };
        if before == boot && !is_repaired && !(says_again && is_buffered) {
            self.found = left;
            return;
        }
        let lost_ms = (lost_power || is_repaired).then_some(core.now.wall.0);
        let (context, data) = entry::command(Change::Boot(Boot { id: boot, lost_ms }));
        if core.host.propose(self.replica.group, context, data).is_err() {
            return; // It is said when it leads again, or the next start finds the same.
        }
        (self.found, self.said_boot) = (left, Some(boot));
        if lost_ms.is_some() {
            let (id, from) = (self.id, self.state.next_offset);
            let why = if lost_power {
                "the machine lost them before a sync"
            } else {
                "a repair discarded them or they were only on lost replicas"
            };
            let message = format!("partition {id} may have lost acknowledged records from offset {from} on: {why}");
            core.tell(Level::Warn, About::event(EventKind::PossibleLoss).of(id), message);
        }
    }
}
