//! Tenants with their namespaces, and roles.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::{WallMs, proto};
use prost::Message;

use super::Grant;

/// The tenant of a principal or a role, whose name is then `TENANT/NAME`. `None`: it belongs to the cluster.
pub fn tenant_of(name: &str) -> Option<&str> {
    name.split_once('/').map(|(tenant, _)| tenant)
}

/// A registered tenant, also in its stored form. Topics can have a tenant that is not registered.
#[derive(Clone, PartialEq, Eq, Message)]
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
}

/// A named set of grants.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Role {
    /// Never another role.
    pub grants: BTreeSet<Grant>,
    /// When it was created.
    pub created: WallMs,
}

/// A change of tenants, roles or certificate rules. The requests of the protocol are its stored form.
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
}

impl TenancyChange {
    /// Whether it may give a principal a credential or a permission.
    pub fn gives(&self) -> bool {
        match self {
            Self::Tenant(_) | Self::Namespace(_) => false,
            Self::Role(change) => !change.grant.is_empty(),
            Self::Certificate(change) => change.rule.is_some(),
        }
    }

    /// Whether it may take one away. A certificate rule can replace another.
    pub fn withdraws(&self) -> bool {
        match self {
            Self::Tenant(change) => change.delete,
            Self::Namespace(_) => false,
            Self::Role(change) => change.delete || !change.revoke.is_empty(),
            Self::Certificate(_) => true,
        }
    }

    /// The tenant whose managers may make this change. `None`: only the cluster's may.
    pub fn scope(&self) -> Option<&str> {
        match self {
            Self::Tenant(_) | Self::Certificate(_) => None,
            Self::Namespace(change) => Some(&change.tenant),
            Self::Role(change) => tenant_of(&change.name),
        }
    }
}
