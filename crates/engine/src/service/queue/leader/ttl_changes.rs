//! Logs where a policy's time to live has changed, and finds the one of each message. See [`PolicyTtls`].

use lockgate_catalog::features::POLICY_CHANGES;
use lockgate_catalog::settings::Suspend;
use lockgate_wire::MonoTime;

use super::dispatcher::Dispatcher;
use crate::service::Change;
use crate::service::leader::{Leader, PROPOSE_AGAIN_MS};
use crate::service::queue::policy_ttls::PolicyTtls;
use crate::service::queue::state::WorkChange;

/// How often a leader checks whether its view is current, while that differs from the log.
const RECHECK_MS: u64 = 100;

#[derive(Default)]
pub(super) struct TtlChanges {
    pub(super) is_proposed: bool,
    propose_at: MonoTime,
}

impl TtlChanges {
    /// What the log should have instead.
    fn unlogged(&self, cx: &Leader<'_>) -> Option<PolicyTtls> {
        let ttls = PolicyTtls::of(cx.topic, cx.state.work.policy_ttls.as_ref()).filter(|_| !self.is_proposed)?;
        let ttl_ms = cx.topic.policy_ttl_ms();
        // Publishes in flight follow the new policy.
        (ttls.latest_ms != ttl_ms).then(|| ttls.changed(ttl_ms, cx.log.start().0..cx.end()))
    }

    pub(super) fn propose(&mut self, cx: &mut Leader<'_>) {
        let Some(ttls) = self.unlogged(cx) else { return };
        if !cx.env.may_delete() || !cx.env.has_features(POLICY_CHANGES) || cx.env.view.backups.is_restoring(cx.id.topic)
        {
            self.propose_at = cx.now().plus_ms(RECHECK_MS);
            return;
        }
        let change = WorkChange { time_ms: cx.time, policy_ttls: Some(ttls), ..WorkChange::default() };
        self.is_proposed = cx.propose(Change::Work(change)).is_ok();
        self.propose_at = cx.now().plus_ms(PROPOSE_AGAIN_MS);
    }

    pub(super) fn deadline(&self, cx: &Leader<'_>) -> Option<MonoTime> {
        self.unlogged(cx).map(|_| self.propose_at)
    }
}

/// The time to live that the queue's settings give to a message.
pub(super) fn ttl_ms(cx: &Leader<'_>, group: &Dispatcher, offset: u64) -> Option<u64> {
    let Some(ttls) = PolicyTtls::of(cx.topic, cx.state.work.policy_ttls.as_ref()) else {
        return group.config.message_ttl_ms;
    };
    if group.config.suspend == Suspend::All
        || cx.topic.work_groups.get(&group.name).is_some_and(|own| own.overrides.contains_key("message_ttl_ms"))
    {
        return group.config.message_ttl_ms;
    }
    ttls.at(offset, cx.topic.policy_ttl_ms()).into_iter().chain(cx.topic.own_config().message_ttl_ms).min()
}
