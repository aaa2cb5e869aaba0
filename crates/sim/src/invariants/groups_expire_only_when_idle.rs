//! A group's offsets never expire while it has a member, or before the expiry time has passed since its last member or
//! commit, under any coordinator's clock.

use super::{Invariant, Verdict};
use crate::history::{AccountingEvent, Event, Facts, Observation};
use crate::oracle::GROUP_EXPIRY;
use crate::time::{MS, Time, at_least};

#[derive(Default)]
pub(super) struct GroupsExpireOnlyWhenIdle {
    /// The last use was no earlier. A member renews it with every heartbeat.
    used_at: Option<Time>,
}

impl Invariant for GroupsExpireOnlyWhenIdle {
    fn name(&self) -> &'static str {
        "groups_expire_only_when_idle"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        match event.observation {
            Observation::Accounting(AccountingEvent::GroupUsed { since }) => self.used_at = Some(since),
            Observation::Accounting(AccountingEvent::GroupExpired) => {
                if let Some(idle) =
                    self.used_at.take().map(|at| event.at - at).filter(|idle| *idle < at_least(GROUP_EXPIRY))
                {
                    return Err(format!(
                        "a group lost its offset within {} ms of a member or a commit; it expires after {} ms",
                        idle / MS,
                        GROUP_EXPIRY / MS
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::GroupsExpireOnlyWhenIdle as This;
    use super::*;
    use crate::invariants::testing::{at, bad, good, plain};
    use crate::time::SECOND;

    #[test]
    fn each_use_restarts_the_expiry_time() {
        let event = |time, event| at(time, plain(Observation::Accounting(event)));
        let used = |since| event(since, AccountingEvent::GroupUsed { since });
        good::<This>([used(0), event(GROUP_EXPIRY, AccountingEvent::GroupExpired)]);
        bad::<This>([used(0), used(SECOND), event(GROUP_EXPIRY, AccountingEvent::GroupExpired)]);
    }
}
