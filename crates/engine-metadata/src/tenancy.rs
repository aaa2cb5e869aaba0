//! Listings of tenants, roles, certificate rules and providers. Each has only what the principal may see.

use std::collections::BTreeMap;

use lockgate_catalog::access::tenant::{Tenant, tenant_of};
use lockgate_catalog::access::{Action, Grant};
use lockgate_catalog::limits::MAX_NAMESPACES;
use lockgate_wire::proto;
use prost::Message;

use super::queries::Queries;

impl Queries<'_> {
    /// The tenants that the principal oversees, and those in which it can see a topic or manages a namespace.
    pub(super) fn tenants(&self, after: &str, limit: usize) -> proto::ListTenantsOk {
        let mut visible: BTreeMap<&str, BTreeMap<&str, u32>> = BTreeMap::new();
        for (name, tenant) in self.view.access.tenants.iter().filter(|(name, _)| name.as_str() > after) {
            let is_overseen = self.identity.oversees(Some(name));
            let is_visible = |namespace: &&String| {
                is_overseen || self.identity.rights_by_name(&format!("{name}/{namespace}/*")).allow(Action::View)
            };
            let namespaces: BTreeMap<&str, u32> =
                tenant.namespaces.keys().filter(is_visible).map(|one| (&**one, 0)).collect();
            if is_overseen || !namespaces.is_empty() {
                visible.insert(name, namespaces);
            }
        }
        for topic in self.view.topics().filter(|topic| !topic.is_system()) {
            let mut parts = topic.name.split('/');
            let Some((tenant, namespace)) = parts.next().zip(parts.next()).filter(|(tenant, _)| *tenant > after) else {
                continue;
            };
            if self.identity.oversees(Some(tenant)) || self.identity.may_view(topic) {
                *visible.entry(tenant).or_default().entry(namespace).or_default() += 1;
            }
        }
        let (tenants, more) = self.page(visible.iter().map(|(name, namespaces)| self.tenant(name, namespaces)), limit);
        proto::ListTenantsOk { tenants, more, may_be_stale: false }
    }

    fn tenant(&self, name: &str, namespaces: &BTreeMap<&str, u32>) -> proto::TenantSummary {
        let registered = self.view.access.tenants.get(name);
        let none = Tenant::default();
        let shown = registered.filter(|_| self.identity.oversees(Some(name))).map_or(&none, |tenant| tenant);
        let namespace =
            |(name, topics): (&&str, &u32)| proto::NamespaceSummary { name: (*name).to_owned(), topics: *topics };
        proto::TenantSummary {
            name: name.to_owned(),
            is_registered: registered.is_some(),
            created_ms: shown.created_ms,
            description: shown.description.clone(),
            namespaces: namespaces.iter().take(MAX_NAMESPACES).map(namespace).collect(),
        }
    }

    pub(super) fn roles(&self, after: &str, limit: usize) -> proto::ListRolesOk {
        let roles = self.view.access.roles.iter();
        let visible = roles.filter(|(name, _)| name.as_str() > after && self.identity.oversees(tenant_of(name)));
        let described = visible.map(|(name, role)| proto::Principal {
            name: name.clone(),
            created_ms: role.created.0,
            grants: role.grants.iter().map(Grant::to_string).collect(),
            ..Default::default()
        });
        let (roles, more) = self.page(described, limit);
        proto::ListRolesOk { roles, more, may_be_stale: false }
    }

    pub(super) fn certificate_rules(&self, after: &str, limit: usize) -> proto::ListCertificateRulesOk {
        let rules = self.view.access.certificate_rules.iter().filter(|(name, _)| name.as_str() > after);
        let described =
            rules.map(|(name, rule)| proto::NamedCertificateRule { name: name.clone(), rule: Some(rule.clone()) });
        let (rules, more) = self.page(described, limit);
        proto::ListCertificateRulesOk { rules, more, may_be_stale: false }
    }

    pub(super) fn own_identity(&self) -> proto::WhoAmIOk {
        let Some(principal) = self.identity.principal() else {
            return proto::WhoAmIOk { is_anonymous: true, ..Default::default() };
        };
        proto::WhoAmIOk {
            is_anonymous: false,
            description: principal.to_string(),
            tenant: tenant_of(&principal.name).unwrap_or_default().to_owned(),
            grants: principal.effective_grants().map(Grant::to_string).collect(),
            expires_ms: principal.token().map(|claims| claims.expires_ms),
            principal: Some(proto::PrincipalName {
                kind: principal.kind.into(),
                name: if principal.token().is_some() { String::new() } else { principal.name.clone() },
            }),
            may_be_stale: false,
        }
    }

    /// The first items that fit a response, and whether there are more.
    pub(super) fn page<T: Message>(&self, items: impl Iterator<Item = T>, limit: usize) -> (Vec<T>, bool) {
        let max = self.env.node.limits.listing_bytes();
        let mut page = Vec::new();
        let mut bytes = 0;
        for item in items {
            bytes += item.encoded_len();
            if page.len() == limit || (bytes > max && !page.is_empty()) {
                return (page, true);
            }
            page.push(item);
        }
        (page, false)
    }
}

pub(super) fn providers(tenant: &Tenant) -> proto::ListIdentityProvidersOk {
    let keys = tenant.keys.iter().map(|key| proto::SigningKeySummary { id: key.id, created_ms: key.created_ms });
    let mut providers = tenant.providers.clone();
    for settings in providers.values_mut().filter_map(|provider| provider.sign_in.as_mut()) {
        settings.client_secret.clear();
    }
    proto::ListIdentityProvidersOk { providers, keys: keys.collect(), may_be_stale: false }
}
