//! Logs where a policy's time to live has changed, and finds the one of each message. See [`PolicyTtls`].

use std::sync::Arc;

use lockgate_catalog::features::POLICY_CHANGES;
use lockgate_catalog::settings::Suspend;
use lockgate_wire::{LogIndex, MonoTime};

use super::dispatcher::Dispatcher;
use crate::service::Change;
use crate::service::leader::{Leader, PROPOSE_AGAIN_MS};
use crate::service::queue::policy_ttls::{PolicyTtls, TtlUpdate};
use crate::service::queue::state::WorkChange;

/// How often a leader checks whether its view is current, while that differs from the log.
const RECHECK_MS: u64 = 100;

#[derive(Default)]
pub(super) struct TtlChanges {
    /// What the log will have once it has the changes that this leader has seen.
    pub(super) unlogged: Option<Arc<PolicyTtls>>,
    proposal: Proposal,
    /// The log's end when this leader last had every confirmed change. Later messages may follow one that it has not seen.
    reviewed_end: u64,
}

/// The state of the entry for `unlogged`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Proposal {
    #[default]
    Due,
    Rejected {
        retry_at: MonoTime,
    },
    InFlight(LogIndex),
}

impl TtlChanges {
    /// The periods so far, if the view has a change that they lack.
    fn outdated(&self, cx: &Leader<'_>) -> Option<(PolicyTtls, TtlUpdate)> {
        let known = PolicyTtls::of(cx.topic, self.unlogged.as_deref().or(cx.state.work.policy_ttls.as_ref()))?;
        known.update_from(cx.topic).map(|update| (known.into_owned(), update))
    }

    /// Notes the offset of a change. The log may have grown by the time that the change can be proposed.
    pub(super) fn review(&mut self, cx: &Leader<'_>) {
        if cx.topic.amqp.is_none()
            || !cx.env.may_delete()
            || !cx.env.has_features(POLICY_CHANGES)
            || cx.env.view.backups.is_restoring(cx.id.topic)
        {
            return;
        }
        if let Some((ttls, update)) = self.outdated(cx) {
            let restored = cx.state.archive.loaded.filter(|_| update.follows_backup);
            let restored_end = restored.and_then(|loaded| loaded.end).unwrap_or(0);
            // Publishes in flight follow the new policy.
            let uncertain = self.reviewed_end.max(restored_end).min(cx.end())..cx.end();
            self.unlogged = Some(ttls.changed_within(update, cx.log.start().0, uncertain).into());
            self.proposal = Proposal::Due;
        }
        if cx.now() < cx.env.routing_lease_end() {
            self.reviewed_end = cx.end();
        }
    }

    /// A change does not wait for the entry of an earlier one, since the next leader would not know its offset.
    pub(super) fn propose(&mut self, cx: &mut Leader<'_>) {
        self.review(cx);
        let Some(ttls) = self.unlogged.as_deref().filter(|_| !matches!(self.proposal, Proposal::InFlight(_))) else {
            return;
        };
        let change = WorkChange { time_ms: cx.time, policy_ttls: Some(ttls.clone()), ..WorkChange::default() };
        let rejected = Proposal::Rejected { retry_at: cx.now().plus_ms(PROPOSE_AGAIN_MS) };
        self.proposal = cx.propose(Change::Work(change)).map_or(rejected, Proposal::InFlight);
    }

    pub(super) fn applied(&mut self, index: LogIndex) {
        if self.proposal == Proposal::InFlight(index) {
            self.unlogged = None;
        }
    }

    pub(super) fn deadline(&self, cx: &Leader<'_>) -> Option<MonoTime> {
        let propose_at = self.unlogged.as_ref().and(match self.proposal {
            Proposal::Due => Some(cx.now()),
            Proposal::Rejected { retry_at } => Some(retry_at),
            Proposal::InFlight(_) => None,
        });
        let awaits_review = || cx.env.has_features(POLICY_CHANGES) && self.outdated(cx).is_some();
        propose_at.or_else(|| awaits_review().then(|| cx.now().plus_ms(RECHECK_MS)))
    }
}

/// The time to live that the queue's settings give to a message.
pub(super) fn ttl_ms(cx: &Leader<'_>, group: &Dispatcher, offset: u64) -> Option<u64> {
    let known = group.unlogged_ttls.as_deref().or(cx.state.work.policy_ttls.as_ref());
    let Some(ttls) = PolicyTtls::of(cx.topic, known) else {
        return group.config.message_ttl_ms;
    };
    if group.config.suspend == Suspend::All
        || cx.topic.work_groups.get(&group.name).is_some_and(|own| own.overrides.contains_key("message_ttl_ms"))
    {
        return group.config.message_ttl_ms;
    }
    ttls.at(offset, ttls.update_from(cx.topic)).into_iter().chain(cx.topic.own_config().message_ttl_ms).min()
}
