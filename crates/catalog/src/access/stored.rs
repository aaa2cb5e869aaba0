//! Users and API keys as bytes, in commands and in snapshots.

use std::collections::BTreeSet;

use lockgate_wire::WallMs;
use prost::Message;

use super::tenant::{Role, TenancyChange};
use super::{Credential, Grant, Principal, PrincipalKind, Verifiers};
use crate::CatalogError;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredPrincipal {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(message, required, tag = "3")]
    credential: StoredCredential,
    #[prost(uint64, tag = "4")]
    credential_version: u64,
    #[prost(string, repeated, tag = "5")]
    grants: Vec<String>,
    #[prost(int64, tag = "6")]
    created: i64,
}

impl From<&Principal> for StoredPrincipal {
    fn from(principal: &Principal) -> Self {
        Self {
            kind: principal.kind as i32,
            name: principal.name.clone(),
            credential: StoredCredential::from(&principal.credential),
            credential_version: principal.credential_version,
            grants: store_grants(&principal.grants),
            created: principal.created.0,
        }
    }
}

impl StoredPrincipal {
    pub(crate) fn restore(self) -> Result<Principal, CatalogError> {
        Ok(Principal {
            kind: principal_kind(self.kind)?,
            credential: self.credential.restore()?,
            credential_version: self.credential_version,
            grants: restore_grants(&self.grants)?,
            roles: Vec::new(),
            created: WallMs(self.created),
            name: self.name,
        })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredRole {
    #[prost(string, repeated, tag = "1")]
    grants: Vec<String>,
    #[prost(int64, tag = "2")]
    created: i64,
}

impl From<&Role> for StoredRole {
    fn from(role: &Role) -> Self {
        Self { grants: store_grants(&role.grants), created: role.created.0 }
    }
}

impl StoredRole {
    pub(crate) fn restore(&self) -> Result<Role, CatalogError> {
        Ok(Role { grants: restore_grants(&self.grants)?, created: WallMs(self.created) })
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredTenancyChange {
    #[prost(oneof = "TenancyChange", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(crate) change: Option<TenancyChange>,
}

/// One of the two.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredCredential {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    password: Option<Verifiers>,
}

impl From<&Credential> for StoredCredential {
    fn from(credential: &Credential) -> Self {
        match credential {
            Credential::Key(digest) => Self { key: digest.to_vec(), password: None },
            Credential::Password(verifiers) => Self { key: Vec::new(), password: Some(verifiers.clone()) },
            Credential::Token(_) => Self::default(),
        }
    }
}

impl StoredCredential {
    pub(crate) fn restore(self) -> Result<Credential, CatalogError> {
        match (<[u8; 32]>::try_from(self.key), self.password) {
            (Err(key), Some(verifiers)) if key.is_empty() => Ok(Credential::Password(verifiers)),
            (Ok(digest), None) => Ok(Credential::Key(digest)),
            _ => Err(CatalogError::invalid("credential", "neither an API key digest nor a password digest")),
        }
    }
}

pub(crate) fn principal_kind(number: i32) -> Result<PrincipalKind, CatalogError> {
    PrincipalKind::try_from(number).map_err(|_| CatalogError::invalid("principal kind", number))
}

pub(crate) fn store_grants(grants: &BTreeSet<Grant>) -> Vec<String> {
    grants.iter().map(Grant::to_string).collect()
}

pub(crate) fn restore_grants(stored: &[String]) -> Result<BTreeSet<Grant>, CatalogError> {
    let read = |text: &String| Grant::parse(text).map_err(|error| CatalogError::invalid("grant", error));
    stored.iter().map(read).collect()
}
