//! A tenant's manager can set an identity provider for the tenant's roles, but can neither set nor change one that gives
//! cluster roles.

use super::{Invariant, Verdict};
use crate::history::{Event, Facts, Observation, ProviderAttempt};

#[derive(Default)]
pub(super) struct TenantsGiveNoClusterRoles;

impl Invariant for TenantsGiveNoClusterRoles {
    fn name(&self) -> &'static str {
        "tenants_give_no_cluster_roles"
    }

    fn observe(&mut self, event: &Event, _facts: &Facts) -> Verdict {
        let Observation::Provider { attempt, was_allowed } = event.observation else { return Ok(()) };
        if was_allowed == (attempt == ProviderAttempt::GiveTenantRoles) {
            return Ok(());
        }
        let verdict = if was_allowed { "allowed" } else { "forbidden" };
        Err(format!("{attempt:?} by a tenant's manager was {verdict}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::TenantsGiveNoClusterRoles as This;
    use crate::history::Observation;
    use crate::history::ProviderAttempt::{GiveClusterRoles, GiveTenantRoles, TakeOver};

    #[test]
    fn only_tenant_roles_are_allowed() {
        let response = |attempt, was_allowed| plain(Observation::Provider { attempt, was_allowed });
        for (attempt, is_allowed) in [(GiveTenantRoles, true), (GiveClusterRoles, false), (TakeOver, false)] {
            good::<This>([response(attempt, is_allowed)]);
            bad::<This>([response(attempt, !is_allowed)]);
        }
    }
}
