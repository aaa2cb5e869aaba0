//! The accounts that one request, delivery or connection counts against.

use std::sync::Arc;

/// The ids of up to two [holders](lockgate_catalog::access::Holder) that have quotas. Work has to satisfy both.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payers {
    first: Arc<str>,
    second: Option<Arc<str>>,
}

impl Payers {
    /// `None` if neither has quotas.
    pub(super) fn new(principal: Option<Arc<str>>, tenant: Option<Arc<str>>) -> Option<Self> {
        let mut ids = principal.into_iter().chain(tenant);
        Some(Self { first: ids.next()?, second: ids.next() })
    }

    /// The principal if it has quotas, or else the tenant.
    pub(super) fn narrowest(&self) -> &Arc<str> {
        &self.first
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<str>> {
        std::iter::once(&self.first).chain(&self.second)
    }
}
