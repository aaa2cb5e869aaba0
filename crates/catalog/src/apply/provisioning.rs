//! The changes that Kafka's provisioning tools make. Kafka has no users, only ACLs and credentials that name one, in
//! any order. A user therefore exists from the first of them to the last.

use std::collections::BTreeSet;

use lockgate_wire::name::shown;
use lockgate_wire::{Error, WallMs, proto};

use super::access::check_scope;
use super::membership::invalid;
use super::tenancy::{check_room, not_found};
use crate::access::{
    Access, Credential, Grant, PasswordHash, Principal, PrincipalKind, ScramMechanism, ScramVerifier, Verifiers,
    check_grants, check_user_name, in_words,
};
use crate::limits::{MAX_PRINCIPALS, MAX_SCRAM_SALT_BYTES, SCRAM_ITERATIONS};

pub(super) fn provision(access: &mut Access, change: &proto::ProvisionPrincipal, time: WallMs) -> Result<(), Error> {
    let name = &change.name;
    check_user_name(name)?;
    let kind =
        PrincipalKind::try_from(change.kind).map_err(|_| invalid(format!("unknown principal kind {}", change.kind)))?;
    let parse = |texts: &[String]| texts.iter().map(|text| Grant::parse(text)).collect::<Result<BTreeSet<_>, _>>();
    let (grant, revoke) = (parse(&change.grant)?, parse(&change.revoke)?);
    check_scope(access, name, &grant)?;
    let mut principal = match access.principal(kind, name) {
        Some(principal) => Principal::clone(principal),
        None if kind == PrincipalKind::User => blank_user(name, access.version, time),
        None => {
            let key = in_words(kind, name);
            return Err(not_found(format!("{key} does not exist; create it with `lockgate key create {name}`")));
        }
    };
    principal.grants.retain(|held| !revoke.contains(held));
    principal.grants.extend(grant);
    check_grants(&principal.grants, change.allows_many)?;
    if let Some((_, bytes)) = PasswordHash::IMPORTED.into_iter().find(|(name, _)| *name == change.scram_mechanism) {
        let imported = imported_password(change, bytes)?;
        // A repeated import closes no connection.
        if principal.credential != imported {
            (principal.credential, principal.credential_version) = (imported, access.version);
        }
    } else if !change.scram_mechanism.is_empty() {
        change_verifier(&mut principal, change, access.version)?;
    }
    let is_mapped = || access.certificate_rules.values().any(|rule| rule.kind() == kind && rule.principal == *name);
    if principal.credential.is_empty() && principal.grants.is_empty() && !is_mapped() {
        access.remove(kind, name);
        return Ok(());
    }
    if access.principal(kind, name).is_none() {
        check_room("users and API keys", access.principals().len(), MAX_PRINCIPALS)?;
        access.is_required = true;
    }
    access.put(principal);
    Ok(())
}

/// With `delete_scram`, the user is left without a password.
fn imported_password(change: &proto::ProvisionPrincipal, bytes: usize) -> Result<Credential, Error> {
    if change.kind() != PrincipalKind::User {
        return Err(invalid("an API key cannot have a password; name a user".to_owned()));
    }
    if change.delete_scram {
        return Ok(Credential::Password(Verifiers::default()));
    }
    let (salt, hash) = (change.salt.to_vec(), change.stored_key.to_vec());
    if hash.len() != bytes {
        return Err(invalid(format!(
            "a password hash of {} bytes; {} needs {bytes}",
            hash.len(),
            change.scram_mechanism
        )));
    }
    Ok(Credential::Password(Verifiers {
        hash: PasswordHash { salt, hash, ..Default::default() },
        ..Default::default()
    }))
}

fn blank_user(name: &str, version: u64, time: WallMs) -> Principal {
    Principal {
        kind: PrincipalKind::User,
        name: name.to_owned(),
        credential: Credential::Password(Verifiers::default()),
        credential_version: version,
        grants: BTreeSet::new(),
        roles: Vec::new(),
        created: time,
    }
}

/// Kafka's tools cannot see the password hash, so it must outlive neither the password nor the last verifier.
fn change_verifier(user: &mut Principal, change: &proto::ProvisionPrincipal, version: u64) -> Result<(), Error> {
    let named = ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == change.scram_mechanism);
    let mechanism = named.ok_or_else(|| {
        let name = shown(&change.scram_mechanism);
        invalid(format!("unknown mechanism `{name}`; expected SCRAM-SHA-256 or SCRAM-SHA-512"))
    })?;
    let Credential::Password(verifiers) = &mut user.credential else {
        return Err(invalid("an API key cannot have a SCRAM credential; name a user".to_owned()));
    };
    let (had_verifier, had_password) = (verifiers.verifier(mechanism).is_some(), verifiers.password_hash().is_some());
    if change.delete_scram {
        if !had_verifier {
            return Err(not_found(format!("user {} has no {} credential", user.name, mechanism.name())));
        }
        verifiers.set_verifier(mechanism, None);
        if !verifiers.has_verifier() {
            *verifiers = Verifiers::default();
        }
    } else {
        // The other mechanism's verifier was derived from the password that this one replaces.
        if had_password {
            *verifiers = Verifiers::default();
        }
        verifiers.set_verifier(mechanism, Some(supplied_verifier(change, mechanism)?));
    }
    // Adding a mechanism invalidates no secret, so sessions continue.
    if had_verifier || had_password {
        user.credential_version = version;
    }
    Ok(())
}

fn supplied_verifier(change: &proto::ProvisionPrincipal, mechanism: ScramMechanism) -> Result<ScramVerifier, Error> {
    let proto::ProvisionPrincipal { iterations, salt, stored_key, server_key, .. } = change;
    if !SCRAM_ITERATIONS.contains(iterations) {
        let (min, max) = SCRAM_ITERATIONS.into_inner();
        return Err(invalid(format!("{iterations} SCRAM iterations; use {min} to {max}")).with_limit(max.into()));
    }
    if !(1..=MAX_SCRAM_SALT_BYTES).contains(&salt.len()) {
        let message = format!("a salt of {} bytes; use 1 to {MAX_SCRAM_SALT_BYTES}", salt.len());
        return Err(invalid(message).with_limit(MAX_SCRAM_SALT_BYTES as u64));
    }
    if let Some(key) = [stored_key, server_key].into_iter().find(|key| key.len() != mechanism.key_bytes()) {
        let (name, expected) = (mechanism.name(), mechanism.key_bytes());
        return Err(invalid(format!("a key of {} bytes; {name} needs {expected}", key.len())));
    }
    let (salt, stored_key, server_key) = (salt.to_vec(), stored_key.to_vec(), server_key.to_vec());
    Ok(ScramVerifier { iterations: *iterations, salt, stored_key, server_key })
}
