//! Users, API keys and what they may do. Somebody who manages the cluster is always left, or nobody could ever change
//! anything of this again.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockgate_wire::name::check_principal_name;
use lockgate_wire::{Error, ErrorKind};

use super::tenancy::{not_found, unknown_tenant};
use crate::access::tenant::tenant_of;
use crate::access::{
    Access, Action, Credential, Grant, Principal, PrincipalKind, check_grants, check_user_name, in_words,
};
use crate::features::CONTINUITY;
use crate::limits::MAX_PRINCIPALS;
use crate::{Catalog, Command, Outcome};

impl Catalog {
    pub(crate) fn change_access(&mut self, command: &Command) -> Result<Outcome, Error> {
        let mut access = Access::clone(&self.view.access);
        access.version = self.applied.0;
        match command {
            Command::CreatePrincipal { .. } => create(&mut access, command)?,
            Command::SetPassword { user, verifiers, .. } => {
                let mut changed = find(&access, PrincipalKind::User, user)?;
                changed.credential = Credential::Password(verifiers.clone());
                changed.credential_version = access.version;
                access.put(changed);
                self.keep_unchanged_credential(&mut access, user);
            }
            Command::DeletePrincipal { kind, name, .. } => {
                find(&access, *kind, name)?;
                access.remove(*kind, name);
                access.quotas.remove(*kind, name);
            }
            Command::ChangeGrants { kind, name, grant, revoke, allows_many, .. } => {
                let mut changed = find(&access, *kind, name)?;
                check_scope(&access, name, grant)?;
                changed.grants.retain(|held| !revoke.contains(held));
                changed.grants.extend(grant.iter().cloned());
                check_grants(&changed.grants, *allows_many)?;
                access.put(changed);
            }
            other => unreachable!("{other:?} is not about access"),
        }
        self.put_access(access)
    }

    /// Provisioning tools set a user's credential again and again. If it is the same, the user's sessions continue.
    pub(super) fn keep_unchanged_credential(&self, access: &mut Access, user: &str) {
        let [before, after] = [&*self.view.access, &*access].map(|access| access.principal(PrincipalKind::User, user));
        if let Some((before, after)) = before.zip(after)
            && before.credential == after.credential
            && self.view.uses_features(CONTINUITY)
        {
            access.put(Principal { credential_version: before.credential_version, ..Principal::clone(after) });
        }
    }

    pub(super) fn put_access(&mut self, access: Access) -> Result<Outcome, Error> {
        // Without any principal there is nobody to lock out: everything is still open.
        let is_open = access.principals().len() == 0 && self.view.access.principals().len() == 0;
        let manages =
            |principal: &Arc<Principal>| principal.may_on_cluster(Action::Manage) && !principal.credential.is_empty();
        if !is_open && !access.principals().any(manages) {
            let message = "no principal would be left to manage the cluster; grant manage:cluster:* to another user \
                 or API key first";
            return Err(Error::new(ErrorKind::LastManager, message));
        }
        self.view.access = Arc::new(access);
        Ok(Outcome::AccessChanged)
    }
}

fn create(access: &mut Access, command: &Command) -> Result<(), Error> {
    let Command::CreatePrincipal { kind, name, credential, grants, is_founding, time } = command else {
        unreachable!("dispatched by its kind");
    };
    match kind {
        PrincipalKind::User => check_user_name(name)?,
        PrincipalKind::ApiKey => check_principal_name(name)?,
    }
    check_grants(grants, true)?;
    check_scope(access, name, grants)?;
    if matches!(credential, Credential::Password(_)) != (*kind == PrincipalKind::User) {
        return Err(Error::new(ErrorKind::InvalidRequest, "users require a password, and API keys cannot have one"));
    }
    if access.principal(*kind, name).is_some() {
        let message = format!("{} already exists", in_words(*kind, name));
        return Err(Error::new(ErrorKind::PrincipalExists, message));
    }
    if access.principals().len() >= MAX_PRINCIPALS {
        let message = format!("the limit of {MAX_PRINCIPALS} users and API keys is reached; delete unused ones");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_PRINCIPALS as u64));
    }
    access.is_required |= !is_founding;
    access.put(Principal {
        kind: *kind,
        name: name.clone(),
        credential: credential.clone(),
        credential_version: access.version,
        grants: grants.clone(),
        roles: Vec::new(),
        created: *time,
    });
    Ok(())
}

/// A tenant's principals and roles get nothing outside it, so its managers cannot either. A granted role must exist.
pub(super) fn check_scope(access: &Access, holder: &str, grants: &BTreeSet<Grant>) -> Result<(), Error> {
    if let Some(tenant) = tenant_of(holder) {
        if !access.tenants.contains_key(tenant) {
            return Err(unknown_tenant(tenant));
        }
        if let Some(grant) = grants.iter().find(|grant| !grant.is_within(tenant) && grant.tag().is_none()) {
            let message = format!(
                "{holder} belongs to tenant {tenant}, and {grant} is outside it; use full names, such as \
                 publish:topic:{tenant}/NAMESPACE/TOPIC"
            );
            return Err(Error::new(ErrorKind::InvalidRequest, message));
        }
    }
    match grants.iter().filter_map(Grant::role).find(|role| !access.roles.contains_key(*role)) {
        Some(role) => {
            Err(not_found(format!("role {role} does not exist; create it with `lockgate role create {role}`")))
        }
        None => Ok(()),
    }
}

fn find(access: &Access, kind: PrincipalKind, name: &str) -> Result<Principal, Error> {
    let found = access.principal(kind, name).map(|principal| Principal::clone(principal));
    found.ok_or_else(|| {
        check_user_name(name).err().unwrap_or_else(|| {
            Error::new(ErrorKind::PrincipalNotFound, format!("{} does not exist", in_words(kind, name)))
        })
    })
}
