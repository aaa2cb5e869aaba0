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
use lockgate_wire::Term;

use super::context::StreamContext;
use super::state::Boot;
use crate::api::output::{About, EventKind, Level};
use crate::config::limits::RECOVERY_TERMS;
use crate::replica::wanted_fsync;
use crate::service::{Change, entry};

/// What a start found, until the log says it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Found {
    /// The buffered journal did not end in order.
    pub(crate) is_cut_off: bool,
    /// The term in which a repair gave up what was lost; 0: none did.
    pub(crate) repaired_in: Term,
}

/// Records boots and possible losses in the log.
#[derive(Default)]
pub(crate) struct LossMarker {
    pub(crate) found: Found,
    /// The boot that this replica has logged since it leads.
    pub(super) logged_boot: Option<u64>,
}

impl LossMarker {
    /// Says in the log what the start found, and in which boot records are acknowledged before they are synced. Goes ahead of
    /// all records that this leader takes.
    pub(crate) fn record(&mut self, cx: &mut StreamContext<'_>) {
        let Some((assignment, topic)) = &cx.replica.placed else { return };
        // By what the topic wants, though all is synced while this node may be behind the catalog. Were that said, and the power took all that
        // came behind it, the next start would miss nothing.
        let boot = match wanted_fsync(topic, assignment) {
            Fsync::Always => 0,
            Fsync::Interval { .. } => cx.env.node.boot,
        };
        let before = self.logged_boot.unwrap_or(cx.state.stream.boot);
        let told_in = cx.state.stream.loss.map_or(Term(0), |loss| loss.term);
        // A recovery skips terms, which also shows after a crash before the loss was recorded.
        let has_skipped = |status: GroupStatus| status.term.0 >= told_in.0 + RECOVERY_TERMS;
        let is_recovered = assignment.recovery.is_some()
            && self.logged_boot.is_none()
            && cx.raft.host.status(cx.replica.group).is_some_and(has_skipped);
        let has_news = before != boot || self.found != Found::default() || is_recovered;
        if !has_news || !cx.replica.is_serving() {
            return;
        }
        // Then no records are taken either.
        if cx.raft.space_error(cx.env, cx.replica.journal(), Purpose::Change).is_some() {
            return;
        }
        let Found { is_cut_off, repaired_in } = self.found;
        // Of a topic that has synced always, both are 0.
        let lost_power = is_cut_off && before != boot && before != cx.env.node.boot;
        // With several replicas the others may have what this one gave up.
        let is_repaired = is_recovered || (repaired_in > told_in && cx.raft.host.is_sole(cx.replica.group));
        // A journal that gets nothing ends as it ended the last time. This has it end in order with the next stop, once it goes there.
        let (says_again, is_buffered) = (is_cut_off && boot != 0, cx.replica.journal() == JournalKind::Buffered);
        let left = Found { is_cut_off: says_again && !is_buffered, repaired_in: Term(0) };
        if before == boot && !is_repaired && !(says_again && is_buffered) {
            self.found = left;
            return;
        }
        let lost_ms = (lost_power || is_repaired).then_some(cx.env.now.wall.0);
        let (context, data) = entry::command(Change::Boot(Boot { id: boot, lost_ms }));
        if cx.raft.host.propose(cx.replica.group, context, data).is_err() {
            return; // It is said when it leads again, or the next start finds the same.
        }
        (self.found, self.logged_boot) = (left, Some(boot));
        if lost_ms.is_some() {
            let (id, from) = (cx.replica.partition, cx.state.next_offset);
            let why = if lost_power {
                "the machine lost them before a sync"
            } else {
                "a repair discarded them or they were only on lost replicas"
            };
            let message = format!("partition {id} may have lost acknowledged records from offset {from} on: {why}");
            cx.outbox.log_about(Level::Warn, About::event(EventKind::PossibleLoss).of(id), message);
        }
    }
}
