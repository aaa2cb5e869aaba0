//! Admission of requests about tenants, roles, certificate rules and identity providers. The catalog validates them.

use std::sync::Arc;

use lockgate_catalog::Command;
use lockgate_catalog::access::tenant::{TenancyChange, Tenant, tenant_of};
use lockgate_catalog::access::token::{KeyRotation, ProviderChange, Seed};
use lockgate_catalog::limits::MAX_GRANTS;
use lockgate_engine_base::admission::{Admission, Admitted, Query, at_most, check_feature};
use lockgate_engine_base::api::{ControllerRequest, SecretRequest};
use lockgate_wire::name::shown;
use lockgate_wire::{Error, ErrorKind, proto};

type Result<T = Admitted<'static>> = std::result::Result<T, Error>;

pub(super) fn change(admission: &Admission<'_>, mut change: TenancyChange) -> Result {
    admission.identity.check_manager_of(change.scope())?;
    check_operators_sign_in(admission, &change)?;
    check_feature(admission, change.feature())?;
    if let TenancyChange::Role(role) = &change {
        at_most("grants in one request", role.grant.len().max(role.revoke.len()) as u64, MAX_GRANTS as u64)?;
    }
    if change.seed_mut().is_some() {
        return Ok(Admitted::Secret(SecretRequest::ChangeTenancy(change)));
    }
    let command = Command::ChangeTenancy { change, time: admission.time };
    Ok(Admitted::Controller(ControllerRequest::ChangeAccess { command, made: None }))
}

/// A tenant's manager must not lock out the operators who sign in through that tenant.
fn check_operators_sign_in(admission: &Admission<'_>, change: &TenancyChange) -> Result<()> {
    let tenant = change.scope().and_then(|name| admission.view.access.tenants.get(name));
    let affects_tokens = matches!(change, TenancyChange::Provider(_) | TenancyChange::Key(_));
    if affects_tokens && tenant.is_some_and(|tenant| tenant.issues_cluster_roles()) {
        admission.identity.check_manager_of(None)?;
    }
    Ok(())
}

pub(super) fn change_provider(admission: &Admission<'_>, body: &proto::ChangeIdentityProvider) -> Result {
    change(admission, TenancyChange::Provider(ProviderChange { request: body.clone(), seed: Seed::default() }))
}

pub(super) fn rotate_key(admission: &Admission<'_>, body: &proto::RotateSigningKey) -> Result {
    change(admission, TenancyChange::Key(KeyRotation { request: body.clone(), seed: Seed::default() }))
}

pub(super) fn list_providers(admission: &Admission<'_>, body: &proto::ListIdentityProviders) -> Result {
    overseen(admission, &body.tenant).map(|tenant| Admitted::Query(Query::Providers(tenant)))
}

/// A principal may see its own quotas.
pub(super) fn check_quota_reader(admission: &Admission<'_>, body: &proto::DescribeQuota) -> Result<()> {
    let Some(holder) = &body.principal else { return overseen(admission, &body.tenant).map(drop) };
    let is_own = admission.identity.principal().is_some_and(|own| own.kind == holder.kind() && own.name == holder.name);
    if !is_own && !admission.identity.oversees(tenant_of(&holder.name)) {
        admission.identity.check_manager_of(tenant_of(&holder.name))?;
    }
    admission.view.access.check_quota_holder(holder.kind(), &holder.name)
}

/// A registered tenant whose configuration the principal may see.
fn overseen(admission: &Admission<'_>, name: &str) -> Result<Arc<Tenant>> {
    if !admission.identity.oversees(Some(name)) {
        admission.identity.check_manager_of(Some(name))?;
    }
    let missing = || Error::new(ErrorKind::PrincipalNotFound, format!("tenant {} is not registered", shown(name)));
    admission.view.access.tenants.get(name).cloned().ok_or_else(missing)
}
