//! Deletes groups that have had neither a member nor a commit for `groups.expire_after`, or Kafka groups after a week.
//!
//! The time that this leader has observed on its monotonic clock always counts. A Kafka group's stored times count too,
//! or weekly restarts would keep it forever. Even then this leader first waits for its consumers to return, since the
//! whole cluster may have been down.

use std::collections::{BTreeMap, VecDeque};

use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::runtime::Outbox;
use lockgate_wire::{LogIndex, MonoTime};

use crate::group::Leader;
use crate::group::state::{Action, GroupChange};
use crate::group::usage::last_used_ms;

/// Groups that one round checks, and the deletions in flight at which a sweep pauses.
const STEP_GROUPS: usize = 256;
/// The pause between the steps of a sweep.
const STEP_MS: u64 = 10;
/// The pause between sweeps is a tenth of the expiry time, within these bounds.
const MIN_PAUSE_MS: u64 = 100;
const MAX_PAUSE_MS: u64 = 60_000;

/// Kafka's default of `offsets.retention.minutes`.
const KAFKA_AFTER_MS: u64 = 7 * 24 * 3_600_000;
/// How long a leader observes a group before its stored times count.
const OBSERVED_MS: u64 = 3_600_000;

#[derive(Default)]
pub(super) struct Expiry {
    /// The setting that the schedule is for.
    after_ms: u64,
    /// When a sweep first found each group empty after its last change.
    idle_since: BTreeMap<String, MonoTime>,
    /// The last group that the current sweep has checked.
    position: String,
    pub(super) next_step: Option<MonoTime>,
    /// Deletions in flight, each with its group's idle time in milliseconds.
    proposed: VecDeque<(LogIndex, u64)>,
}

impl Expiry {
    pub(super) fn reset(&mut self, name: &str) {
        self.idle_since.remove(name);
    }

    pub(super) fn applied(&mut self, outbox: &mut Outbox, index: LogIndex, name: &str, is_accepted: bool) {
        let own = self.proposed.pop_front_if(|(at, _)| *at == index);
        if !is_accepted {
            return;
        }
        self.reset(name);
        if let Some((_, idle_ms)) = own {
            let message = format!(
                "consumer group {name} expired and its offsets were deleted: no member or commit for {} s \
                 (groups.expire_after, groups.expire_kafka)",
                idle_ms / 1_000
            );
            outbox.log(Level::Info, message);
        }
    }

    /// Continues the sweep if it is due, and returns whether it has proposed an entry. `is_busy` tells whether a group
    /// has a join or a commit in flight.
    pub(super) fn run(&mut self, cx: &mut Leader<'_>, is_stopping: bool, is_busy: impl Fn(&str) -> bool) -> bool {
        let now = cx.now();
        let groups = &cx.state.by_name;
        let expires_all = cx.env.node.limits.group_expiry_ms > 0;
        let for_kafka_ms = if cx.env.expires_kafka_groups() { KAFKA_AFTER_MS } else { 0 };
        let after_ms = if expires_all { cx.env.node.limits.group_expiry_ms } else { for_kafka_ms };
        if after_ms == 0 || is_stopping || groups.is_empty() {
            self.idle_since.clear();
            self.next_step = None;
            return false;
        }
        // A stale view may lack a change that raised the setting or turned it off.
        if !cx.env.may_delete() {
            self.next_step = None;
            return false;
        }
        if std::mem::replace(&mut self.after_ms, after_ms) == after_ms && self.next_step.is_some_and(|at| at > now) {
            return false;
        }
        self.next_step = Some(now.plus_ms(STEP_MS));
        let in_flight = self.proposed.len();
        if in_flight >= STEP_GROUPS {
            return false;
        }
        let position = std::mem::take(&mut self.position);
        let step: Vec<_> = groups.after(position.as_str()).take(STEP_GROUPS).collect();
        match step.get(STEP_GROUPS - 1) {
            Some((last, _)) => self.position.clone_from(last),
            None => self.next_step = Some(now.plus_ms((after_ms / 10).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS))),
        }
        for (name, group) in step.into_iter().filter(|(_, group)| group.members.is_empty()) {
            if !(expires_all || group.usage.is_kafka) || is_busy(name) {
                self.reset(name);
                continue;
            }
            let mut idle_ms = now.ms_since(*self.idle_since.entry(name.clone()).or_insert(now));
            if group.usage.is_kafka && idle_ms >= OBSERVED_MS {
                let stored_ms = cx.time.min(cx.env.agreed_wall().0).saturating_sub(last_used_ms(group));
                idle_ms = idle_ms.max(u64::try_from(stored_ms).unwrap_or(0));
            }
            if idle_ms < after_ms {
                continue;
            }
            // The next sweep repeats a rejected proposal.
            let delete = GroupChange { name: name.clone(), action: Some(Action::Delete(())) };
            if let Ok(index) = cx.propose(&delete) {
                self.proposed.push_back((index, idle_ms));
                self.reset(name);
            }
        }
        self.proposed.len() > in_flight
    }
}
