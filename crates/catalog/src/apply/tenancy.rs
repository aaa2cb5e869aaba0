//! Tenants, namespaces, roles and certificate rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockgate_wire::name::{check_principal_name, check_tenant_name, shown};
use lockgate_wire::{Error, ErrorKind, WallMs, proto};

use super::access::check_scope;
use super::membership::invalid;
use super::provisioning::provision;
use super::tokens::{change_provider, rotate_key};
use crate::access::quota::QuotaChange;
use crate::access::tenant::{Role, TenancyChange, Tenant, tenant_of};
use crate::access::{Access, Grant, PrincipalKind, check_grants, check_user_name, in_words};
use crate::limits::{MAX_CERTIFICATE_RULES, MAX_NAMESPACES, MAX_ROLES, MAX_SETTING_VALUE_BYTES, MAX_TENANTS};
use crate::{Catalog, ClusterView, Outcome};

impl Catalog {
    pub(crate) fn change_tenancy(&mut self, change: &TenancyChange, time: WallMs) -> Result<Outcome, Error> {
        let mut access = Access::clone(&self.view.access);
        access.version = self.applied.0;
        match change {
            TenancyChange::Tenant(change) if change.delete => delete_tenant(&mut access, &self.view, &change.name)?,
            TenancyChange::Tenant(change) => put_tenant(&mut access, change, time)?,
            TenancyChange::Namespace(change) => change_namespace(&mut access, &self.view, change, time)?,
            TenancyChange::Role(change) => change_role(&mut access, change, time)?,
            TenancyChange::Certificate(change) => change_rule(&mut access, change)?,
            TenancyChange::Provider(change) => change_provider(&mut access, change, time)?,
            TenancyChange::Quota(change) => change_quotas(&mut access, change)?,
            TenancyChange::Principal(change) => {
                provision(&mut access, change, time)?;
                self.keep_unchanged_credential(&mut access, &change.name);
            }
            TenancyChange::Key(rotation) => rotate_key(&mut access, rotation, time)?,
        }
        let outcome = self.put_access(access)?;
        match change {
            TenancyChange::Tenant(change) if change.delete => self.view.amqp.remove_scope(&change.name),
            TenancyChange::Namespace(change) if change.delete => {
                self.view.amqp.remove_scope(&format!("{}/{}", change.tenant, change.name));
            }
            _ => {}
        }
        Ok(outcome)
    }
}

fn change_quotas(access: &mut Access, change: &QuotaChange) -> Result<(), Error> {
    let proto::ChangeQuota { tenant, principal, may_be_absent, .. } = &change.request;
    let Some(principal) = principal else { return change.apply(&mut tenant_mut(access, tenant)?.quotas) };
    let kind = PrincipalKind::try_from(principal.kind)
        .map_err(|_| invalid(format!("unknown principal kind {}", principal.kind)))?;
    if !may_be_absent {
        access.check_quota_holder(kind, &principal.name)?;
    }
    access.quotas.change(kind, &principal.name, change)
}

fn put_tenant(access: &mut Access, change: &proto::ChangeTenant, time: WallMs) -> Result<(), Error> {
    check_tenant_name(&change.name)?;
    check_text("a description", &change.description)?;
    if change.create {
        check_new(&format!("tenant {}", change.name), access.tenants.contains_key(&change.name))?;
        check_room("tenants", access.tenants.len(), MAX_TENANTS)?;
        access.tenants.insert(change.name.clone(), Arc::new(Tenant { created_ms: time.0, ..Tenant::default() }));
    }
    tenant_mut(access, &change.name)?.description.clone_from(&change.description);
    Ok(())
}

/// A later tenant of the same name inherits no principal, role or grant. Deny rules stay, as do the wider grants
/// that they restrict.
fn delete_tenant(access: &mut Access, view: &ClusterView, name: &str) -> Result<(), Error> {
    check_tenant_name(name)?;
    check_empty(view, name)?;
    tenant_mut(access, name)?;
    access.tenants.remove(name);
    let is_foreign = |other: &str| tenant_of(other) != Some(name);
    access.roles.retain(|role, _| is_foreign(role));
    access.certificate_rules.retain(|_, rule| is_foreign(&rule.principal));
    access.retain_principals(|principal| is_foreign(&principal.name));
    access.quotas.retain(is_foreign);
    access.withdraw(|grant| grant.is_within(name) && !grant.is_denial());
    Ok(())
}

fn change_namespace(
    access: &mut Access,
    view: &ClusterView,
    change: &proto::ChangeNamespace,
    time: WallMs,
) -> Result<(), Error> {
    check_tenant_name(&change.name)?;
    let (namespaces, full) =
        (&mut tenant_mut(access, &change.tenant)?.namespaces, format!("{}/{}", change.tenant, change.name));
    if !change.delete {
        check_new(&format!("namespace {full}"), namespaces.contains_key(&change.name))?;
        check_room("namespaces of a tenant", namespaces.len(), MAX_NAMESPACES)?;
        namespaces.insert(change.name.clone(), time.0);
        return Ok(());
    }
    check_empty(view, &full)?;
    namespaces.remove(&change.name).map(drop).ok_or_else(|| not_found(format!("namespace {full} does not exist")))
}

fn change_role(access: &mut Access, change: &proto::ChangeRole, time: WallMs) -> Result<(), Error> {
    let name = &change.name;
    check_principal_name(name)?;
    if change.create {
        check_new(&format!("role {name}"), access.roles.contains_key(name))?;
        check_room("roles", access.roles.len(), MAX_ROLES)?;
    }
    let mut role = match access.roles.get(name) {
        Some(role) => Role::clone(role),
        None if change.create && !change.delete => Role { created: time, ..Role::default() },
        None => return Err(not_found(format!("role {name} does not exist"))),
    };
    if change.delete {
        access.roles.remove(name);
        access.withdraw(|grant| grant.role() == Some(name));
        return Ok(());
    }
    let parse = |texts: &[String]| texts.iter().map(|text| Grant::parse(text)).collect::<Result<BTreeSet<_>, _>>();
    let (grant, revoke) = (parse(&change.grant)?, parse(&change.revoke)?);
    role.grants.retain(|held| !revoke.iter().any(|revoked| revoked.includes(held)));
    if let Some(held) = role.grants.iter().find(|held| revoke.iter().any(|revoked| held.meets(revoked))) {
        return Err(invalid(format!(
            "role {name} would keep what is revoked through {held}; revoke that grant, then grant the permissions to keep"
        )));
    }
    if let Some(nested) = grant.iter().find(|grant| grant.role().is_some()) {
        return Err(invalid(format!("{nested}: a role cannot contain another role; grant its permissions instead")));
    }
    check_scope(access, name, &grant)?;
    role.grants.extend(grant);
    check_grants(&role.grants, false)?;
    access.roles.insert(name.clone(), Arc::new(role));
    access.resolve_roles();
    Ok(())
}

fn change_rule(access: &mut Access, change: &proto::ChangeCertificateRule) -> Result<(), Error> {
    let name = &change.name;
    check_text("a certificate name", name)?;
    let Some(rule) = &change.rule else {
        let missing = || not_found(format!("there is no certificate rule for {}", shown(name)));
        return access.certificate_rules.remove(name).map(drop).ok_or_else(missing);
    };
    if !["dns:", "uri:", "email:", "cn:"]
        .iter()
        .any(|kind| name.strip_prefix(kind).is_some_and(|rest| !rest.is_empty()))
    {
        return Err(invalid(format!(
            "invalid certificate name `{}`; expected dns:, uri:, email: or cn: and a value",
            shown(name)
        )));
    }
    let kind =
        PrincipalKind::try_from(rule.kind).map_err(|_| invalid(format!("unknown principal kind {}", rule.kind)))?;
    check_user_name(&rule.principal)?;
    if access.principal(kind, &rule.principal).is_none() {
        return Err(not_found(format!("{} does not exist", in_words(kind, &rule.principal))));
    }
    let rules = &mut access.certificate_rules;
    if !rules.contains_key(name) {
        check_room("certificate rules", rules.len(), MAX_CERTIFICATE_RULES)?;
    }
    rules.insert(name.clone(), rule.clone());
    Ok(())
}

pub(super) fn tenant_mut<'a>(access: &'a mut Access, name: &str) -> Result<&'a mut Tenant, Error> {
    access.tenants.get_mut(name).map(Arc::make_mut).ok_or_else(|| unknown_tenant(name))
}

pub(super) fn unknown_tenant(name: &str) -> Error {
    let name = shown(name);
    not_found(format!("tenant {name} is not registered; register it with `lockgate tenant create {name}`"))
}

/// Refuses to delete a tenant or a namespace that has topics.
fn check_empty(view: &ClusterView, scope: &str) -> Result<(), Error> {
    let prefix = format!("{scope}/");
    match view
        .topics_after(&prefix)
        .take_while(|topic| topic.name.starts_with(&prefix))
        .find(|topic| !topic.is_system())
    {
        Some(topic) => Err(invalid(format!("{scope} still has topics, such as {}; delete them first", topic.name))),
        None => Ok(()),
    }
}

fn check_text(what: &str, text: &str) -> Result<(), Error> {
    if text.len() <= MAX_SETTING_VALUE_BYTES {
        return Ok(());
    }
    let error = invalid(format!("{what} has {} bytes; at most {MAX_SETTING_VALUE_BYTES} are allowed", text.len()));
    Err(error.with_limit(MAX_SETTING_VALUE_BYTES as u64))
}

fn check_new(what: &str, exists: bool) -> Result<(), Error> {
    if exists { Err(Error::new(ErrorKind::PrincipalExists, format!("{what} already exists"))) } else { Ok(()) }
}

pub(super) fn check_room(what: &str, count: usize, max: usize) -> Result<(), Error> {
    if count < max {
        return Ok(());
    }
    let message = format!("the limit of {max} {what} is reached; delete unused ones");
    Err(Error::new(ErrorKind::LimitReached, message).with_limit(max as u64))
}

pub(super) fn not_found(message: String) -> Error {
    Error::new(ErrorKind::PrincipalNotFound, message)
}
