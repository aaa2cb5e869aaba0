//! Tenants with their namespaces, and roles.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{WallMs, proto};
use prost::Message;

use super::Grant;
use super::quota::QuotaChange;
use super::token::{KeyRotation, ProviderChange, Seed, SigningKey, needs_sign_in_feature};
use crate::features::{LEVEL_1, PROVISIONING, QUOTAS, SIGN_IN, TENANTS, TOKENS};

/// The tenant of a principal or a role, whose name is then `TENANT/NAME`. `None`: it belongs to the cluster.
pub fn tenant_of(name: &str) -> Option<&str> {
    name.split_once('/').map(|(tenant, _)| tenant)
}

/// A registered tenant, also in its stored form. Topics can have a tenant that is not registered.
#[derive(Clone, PartialEq, Message)]
pub struct Tenant {
    /// When it was registered, as Unix time.
    #[prost(int64, tag = "1")]
    pub created_ms: i64,
    /// The operator's text.
    #[prost(string, tag = "2")]
    pub description: String,
    /// The registered namespaces, each with its creation time.
    #[prost(btree_map = "string, int64", tag = "3")]
    pub namespaces: BTreeMap<String, i64>,
    /// The identity providers, by name.
    #[prost(btree_map = "string, message", tag = "4")]
    pub providers: BTreeMap<String, proto::IdentityProvider>,
    /// Oldest first. The last one signs, and all verify.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<SigningKey>,
    /// By provider name: the log index at which it got its issuer and its kind of roles. Earlier tokens are revoked.
    #[prost(btree_map = "string, uint64", tag = "6")]
    pub provider_ids: BTreeMap<String, u64>,
    /// The limits, by the name of their quota.
    #[prost(btree_map = "string, uint64", tag = "7")]
    pub quotas: BTreeMap<String, u64>,
}

// The generated provider has no floating-point field, but derives only `PartialEq`.
impl Eq for Tenant {}

impl Tenant {
    /// Whether its tokens carry the cluster's roles. Only cluster managers then change its providers and signing keys.
    pub fn issues_cluster_roles(&self) -> bool {
        self.providers.values().any(|provider| provider.cluster_roles)
    }
}

/// A named set of grants.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Role {
    /// Never another role.
    pub grants: BTreeSet<Grant>,
    /// When it was created.
    pub created: WallMs,
}

/// A change of tenants, roles, certificate rules, token settings or a provisioned principal. The requests of the
/// protocol are its stored form.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum TenancyChange {
    /// A tenant.
    #[prost(message, tag = "1")]
    Tenant(proto::ChangeTenant),
    /// A namespace.
    #[prost(message, tag = "2")]
    Namespace(proto::ChangeNamespace),
    /// A role.
    #[prost(message, tag = "3")]
    Role(proto::ChangeRole),
    /// A certificate rule.
    #[prost(message, tag = "4")]
    Certificate(proto::ChangeCertificateRule),
    /// An identity provider.
    #[prost(message, tag = "5")]
    Provider(ProviderChange),
    /// A signing key.
    #[prost(message, tag = "6")]
    Key(KeyRotation),
    /// The quotas of a tenant or a principal.
    #[prost(message, tag = "7")]
    Quota(QuotaChange),
    /// A principal's grants or SCRAM verifiers.
    #[prost(message, tag = "8")]
    Principal(proto::ProvisionPrincipal),
}

fn has_denial(grants: &[String]) -> bool {
    grants.iter().any(|text| text.starts_with(super::DENY_PREFIX))
}

impl TenancyChange {
    /// The cluster features without which an older build could not decode it.
    pub fn feature(&self) -> u64 {
        if self.provider().is_some_and(needs_sign_in_feature) {
            SIGN_IN
        } else if matches!(self, Self::Provider(_) | Self::Key(_)) {
            TOKENS
        } else if let Self::Quota(change) = self {
            if change.request.principal.is_some() { LEVEL_1 } else { QUOTAS }
        } else if matches!(self, Self::Principal(_)) {
            PROVISIONING
        } else if let Self::Role(change) = self {
            let grants = change.grant.iter().chain(&change.revoke).filter_map(|text| Grant::parse(text).ok());
            grants.fold(TENANTS, |features, grant| features | grant.feature())
        } else {
            TENANTS
        }
    }

    fn provider(&self) -> Option<&proto::IdentityProvider> {
        if let Self::Provider(change) = self { change.request.provider.as_ref() } else { None }
    }

    /// Its random bytes, if it needs any.
    pub fn seed_mut(&mut self) -> Option<&mut Seed> {
        match self {
            Self::Provider(ProviderChange { seed, .. }) | Self::Key(KeyRotation { seed, .. }) => Some(seed),
            _ => None,
        }
    }

    /// Whether it may give a principal a credential or a permission.
    pub fn gives(&self) -> bool {
        match self {
            Self::Tenant(_) | Self::Namespace(_) | Self::Quota(_) => false,
            Self::Role(change) => !change.grant.is_empty() || has_denial(&change.revoke),
            Self::Certificate(change) => change.rule.is_some(),
            Self::Provider(change) => change.request.provider.is_some(),
            Self::Key(_) => false,
            Self::Principal(change) => {
                !change.grant.is_empty()
                    || has_denial(&change.revoke)
                    || (!change.scram_mechanism.is_empty() && !change.delete_scram)
            }
        }
    }

    /// Whether it may take one away. A certificate rule, a provider or a key can replace another.
    pub fn withdraws(&self) -> bool {
        match self {
            Self::Tenant(change) => change.delete,
            Self::Namespace(_) | Self::Quota(_) => false,
            Self::Role(change) => change.delete || !change.revoke.is_empty() || has_denial(&change.grant),
            Self::Certificate(_) | Self::Provider(_) | Self::Key(_) => true,
            Self::Principal(change) => {
                !change.revoke.is_empty() || has_denial(&change.grant) || !change.scram_mechanism.is_empty()
            }
        }
    }

    /// The tenant whose managers may make this change. `None`: only the cluster's may.
    pub fn scope(&self) -> Option<&str> {
        match self {
            Self::Tenant(_) | Self::Certificate(_) | Self::Quota(_) => None,
            Self::Namespace(change) => Some(&change.tenant),
            Self::Role(change) => tenant_of(&change.name),
            Self::Principal(change) => tenant_of(&change.name),
            Self::Provider(_) if self.provider().is_some_and(|provider| provider.cluster_roles) => None,
            Self::Provider(change) => Some(&change.request.tenant),
            Self::Key(change) => Some(&change.request.tenant),
        }
    }
}
