//! The quotas of users and API keys.
//!
//! They are kept apart from the principals, because Kafka's tools may set a quota before its user exists.

use std::collections::BTreeMap;

use lockgate_wire::proto::{self, PrincipalKind};
use lockgate_wire::{Error, ErrorKind};
use prost::Message;

use super::quota::{Quota, QuotaChange, Quotas};
use super::{Principal, check_user_name};
use crate::limits::MAX_PRINCIPALS;

/// The name under which a kind's default is kept.
pub const DEFAULT_NAME: &str = "";

/// The limits by kind and name, also in their stored form. No entry is empty.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PrincipalQuotas {
    #[prost(btree_map = "string, message", tag = "1")]
    users: BTreeMap<String, Limits>,
    #[prost(btree_map = "string, message", tag = "2")]
    keys: BTreeMap<String, Limits>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Limits {
    #[prost(btree_map = "string, uint64", tag = "1")]
    by_quota: Quotas,
}

impl PrincipalQuotas {
    fn of(&self, kind: PrincipalKind) -> &BTreeMap<String, Limits> {
        if kind == PrincipalKind::User { &self.users } else { &self.keys }
    }

    fn of_mut(&mut self, kind: PrincipalKind) -> &mut BTreeMap<String, Limits> {
        if kind == PrincipalKind::User { &mut self.users } else { &mut self.keys }
    }

    /// Whether no principal has a limit.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.keys.is_empty()
    }

    /// The limits that are set for this name itself.
    pub fn own(&self, kind: PrincipalKind, name: &str) -> Option<&Quotas> {
        self.of(kind).get(name).map(|limits| &limits.by_quota)
    }

    /// Every name that has limits of its own, in order.
    pub fn all(&self, kind: PrincipalKind) -> impl Iterator<Item = (&str, &Quotas)> {
        self.of(kind).iter().map(|(name, limits)| (name.as_str(), &limits.by_quota))
    }

    /// Whether any limit applies to a principal.
    pub fn restrict(&self, principal: &Principal) -> bool {
        let all = self.of(principal.kind);
        all.contains_key(DEFAULT_NAME) || all.contains_key(&principal.name)
    }

    /// A principal's own limit, or else the default of its kind.
    pub fn limit(&self, kind: PrincipalKind, name: &str, quota: Quota) -> Option<u64> {
        [name, DEFAULT_NAME].into_iter().find_map(|name| self.own(kind, name)?.get(quota.name())).copied()
    }

    /// Every limit that applies to a principal.
    pub fn limits(&self, kind: PrincipalKind, name: &str) -> Quotas {
        let limit = |quota: Quota| Some((quota.name().to_owned(), self.limit(kind, name, quota)?));
        Quota::OF_PRINCIPALS.into_iter().filter_map(limit).collect()
    }

    /// One quota of a principal, without its usage.
    pub fn describe(&self, kind: PrincipalKind, name: &str, quota: Quota) -> proto::QuotaStatus {
        let limit = self.limit(kind, name, quota);
        let is_own = self.own(kind, name).is_some_and(|own| own.contains_key(quota.name()));
        proto::QuotaStatus { name: quota.name().into(), limit, used: None, is_default: limit.is_some() && !is_own }
    }

    pub(crate) fn change(&mut self, kind: PrincipalKind, name: &str, change: &QuotaChange) -> Result<(), Error> {
        if name != DEFAULT_NAME {
            check_user_name(name)?;
        }
        let mut by_quota = self.own(kind, name).cloned().unwrap_or_default();
        change.apply(&mut by_quota)?;
        let all = self.of_mut(kind);
        if by_quota.is_empty() {
            all.remove(name);
        } else if all.len() < MAX_PRINCIPALS || all.contains_key(name) {
            all.insert(name.to_owned(), Limits { by_quota });
        } else {
            let message = format!("{MAX_PRINCIPALS} names have quotas, which is the limit; set a default instead");
            return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_PRINCIPALS as u64));
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, kind: PrincipalKind, name: &str) {
        self.of_mut(kind).remove(name);
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.users.retain(|name, _| is_kept(name));
        self.keys.retain(|name, _| is_kept(name));
    }

    /// Adds the entries of `other`, which replace those of the same names.
    pub(crate) fn extend(&mut self, other: Self) {
        self.users.extend(other.users);
        self.keys.extend(other.keys);
    }
}
