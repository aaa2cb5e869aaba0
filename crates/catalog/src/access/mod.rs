//! Who there is, and what each may do: users and API keys with their grants.
//!
//! Part of the view, so that every shard decides for itself and nobody is asked. Apart from the tenants' signing keys
//! and client secrets, it holds no secret, only what one is checked against.

mod action;
mod credential;
mod grant;
mod holder;
pub mod principal_quotas;
pub mod quota;
pub(crate) mod stored;
mod subject;
pub mod tenant;
pub mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use lockgate_wire::name::{DEFAULT_PART, shown};
use lockgate_wire::proto::{CertificateRule, WhoAmIOk};
use lockgate_wire::{Error, ErrorKind, NodeId, TopicName, WallMs};

use self::principal_quotas::PrincipalQuotas;
use self::tenant::{Role, Tenant, tenant_of};
use crate::amqp::{Listed, Permissions, topic_name};
use crate::features::{AMQP_POLICIES, SHARE_GROUPS};
use crate::limits::{MAX_AMQP_GRANTS, MAX_ASSUMED_ROLES, MAX_GRANTS, MAX_PRINCIPAL_GRANTS};
use crate::{TopicKind, TopicView};
pub use action::{Action, TopicRights};
pub use credential::{ApiKey, Credential, PasswordHash, ScramMechanism, ScramVerifier, Verifiers};
pub use grant::{DENY_PREFIX, Grant, IMPERSONATE};
pub use holder::Holder;
/// Whether a principal is a user or an API key; each has names of its own.
pub use lockgate_wire::proto::PrincipalKind;
pub use subject::{check_user_name, is_subject};

/// A user or an API key that can authenticate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Principal {
    /// User or API key.
    pub kind: PrincipalKind,
    /// The name; that of an API key stands in the key.
    pub name: String,
    /// What a secret is checked against.
    pub credential: Credential,
    /// The log index that set the credential: whoever authenticated against an earlier one has to do so again.
    pub credential_version: u64,
    /// What it may do.
    pub grants: BTreeSet<Grant>,
    /// The roles that it assumes, shared with the rules that have them.
    pub(crate) roles: Vec<Arc<Role>>,
    /// When it was created.
    pub created: WallMs,
}

impl Principal {
    /// A nameless principal with a session's permissions, for frontends. `None`: everything is allowed.
    pub fn of_session(own: &WhoAmIOk) -> Option<Self> {
        (!own.is_anonymous).then(|| Self {
            kind: PrincipalKind::User,
            name: if own.tenant.is_empty() { String::new() } else { format!("{}/", own.tenant) },
            credential: Credential::Password(Verifiers::default()),
            credential_version: 0,
            grants: own.grants.iter().filter_map(|text| Grant::parse(text).ok()).collect(),
            roles: Vec::new(),
            created: WallMs::default(),
        })
    }

    /// Its own grants, and those of its roles.
    pub fn effective_grants(&self) -> impl Iterator<Item = &Grant> + Clone {
        self.grants.iter().chain(self.roles.iter().flat_map(|role| &role.grants))
    }

    /// Whether it belongs to a tenant, and this full name does not belong to the same.
    pub fn is_foreign_to(&self, name: &str) -> bool {
        tenant_of(&self.name).is_some_and(|own| tenant_of(name) != Some(own))
    }

    /// Whether it manages this tenant through a grant on the tenant.
    pub fn manages_tenant(&self, tenant: &str) -> bool {
        self.effective_grants().any(|grant| grant.managed_tenant() == Some(tenant))
    }

    /// Whether it manages this node through a grant on the node.
    pub fn manages_node(&self, node: NodeId) -> bool {
        self.effective_grants().any(|grant| *grant == Grant::on_node(node))
    }

    /// What it may do with a topic of this full name, or with all topics of a full pattern.
    pub fn topic_rights(&self, name: &str) -> TopicRights {
        if self.is_foreign_to(name) {
            return TopicRights::NONE;
        }
        let creates = !name.contains('*') && self.may_on_kafka(Action::Create, name);
        let rights = if creates { TopicRights::only(Action::Create) } else { TopicRights::NONE };
        self.restrict(self.effective_grants().fold(rights, |rights, grant| rights | grant.topic_rights(name)), name)
    }

    fn restrict(&self, rights: TopicRights, name: &str) -> TopicRights {
        self.effective_grants().fold(rights, |rights, grant| grant.restrict(rights, name))
    }

    /// The Deny rule that forbids this with a topic of this full name, or with some topic of a full pattern.
    pub fn topic_denial(&self, action: Action, name: &str) -> Option<&Grant> {
        self.effective_grants().find(|grant| grant.is_denial() && !grant.restrict(TopicRights::ALL, name).allow(action))
    }

    /// What it may do with an existing topic. RabbitMQ's permissions know a queue by its AMQP name.
    pub fn rights_on(&self, topic: &TopicView) -> TopicRights {
        let rights = self.topic_rights(&topic.name);
        if topic.kind == TopicKind::Queue {
            self.restrict(rights | self.permissions(topic.namespace()).queue_rights(topic.amqp_name()), &topic.name)
        } else {
            rights
        }
    }

    /// Its AMQP grants in a full namespace.
    pub fn permissions<'a>(&'a self, namespace: &'a str) -> Permissions<'a> {
        let is_foreign = self.is_foreign_to(namespace);
        Permissions::new(self.effective_grants().filter(move |_| !is_foreign), namespace)
    }

    /// Whether it may see an AMQP definition of a full namespace.
    pub fn may_view_amqp(&self, namespace: &str, listed: Listed<'_>) -> bool {
        let topics = match listed {
            Listed::Exchange(name) | Listed::Queue(name) => topic_name(namespace, name),
            Listed::Policies if self.may_on_cluster(Action::Manage) => return true,
            Listed::Policies => format!("{namespace}/*"),
        };
        self.topic_rights(&topics).allow(Action::View)
            || (self.permissions(namespace).may_view(listed) && self.topic_denial(Action::View, &topics).is_none())
    }

    /// The cluster features that its name, its own grants and an imported password hash need.
    pub(crate) fn features(&self) -> u64 {
        let is_imported = matches!(&self.credential, Credential::Password(verifiers) if verifiers.hash.is_imported());
        let is_extended = is_subject(&self.name) || check_grants(&self.grants, false).is_err();
        let own = (if is_imported { AMQP_POLICIES } else { 0 }) | (if is_extended { SHARE_GROUPS } else { 0 });
        self.grants.iter().fold(own, |all, grant| all | grant.feature())
    }

    /// Whether it has `publish`, `subscribe` or `manage` on any topic, existing or not, of this topic's namespace.
    pub fn has_topics_beside(&self, name: &TopicName) -> bool {
        let all = format!("{}/{}/*", name.tenant(), name.namespace());
        let actions = ["publish", "subscribe", "manage"].map(|action| Grant::parse(&format!("{action}:topic:{all}")));
        let meets =
            |grant: &Grant| !grant.is_fine_grained() && actions.iter().flatten().any(|whole| grant.meets(whole));
        !self.is_foreign_to(&all) && self.effective_grants().filter(|one| one.is_on_topics(Action::View)).any(meets)
    }

    /// Whether it may use ([`Action::Read`]), describe ([`Action::View`]), delete or configure a group. Without a
    /// [grant on the group](Self::has_group_grant), it also needs rights on all of the group's topics.
    pub fn may_on_group(&self, action: Action, group: &TopicName) -> bool {
        let name = group.as_str();
        let by_topics = || {
            matches!(action, Action::View | Action::Inspect)
                || self.effective_grants().any(Grant::subscribes_with_groups)
        };
        !self.is_foreign_to(name)
            && self.group_denial(action, name).is_none()
            && (self.has_group_grant(action, name) || (by_topics() && self.has_topics_beside(group)))
    }

    /// Whether a grant on groups covers this action and this full name. Deny rules are not considered.
    pub fn has_group_grant(&self, action: Action, name: &str) -> bool {
        self.effective_grants().any(|grant| grant.allows_group(action, name))
    }

    /// The Deny rule that forbids this with the group of this full name.
    pub fn group_denial(&self, action: Action, name: &str) -> Option<&Grant> {
        self.effective_grants().find(|grant| grant.denies_group(action, name))
    }

    /// Whether it may read the `__consumer_offsets` of this full name. That needs no grant, because each record does.
    pub fn may_read_offsets_topic(&self, name: &str) -> bool {
        !self.is_foreign_to(name)
            && [Action::View, Action::Read].into_iter().all(|action| self.topic_denial(action, name).is_none())
    }

    /// Whether a listing shows the group of this full name, whichever topics it has.
    pub fn always_lists_group(&self, name: &str) -> bool {
        !self.is_foreign_to(name)
            && self.group_denial(Action::View, name).is_none()
            && (self.has_group_grant(Action::View, name) || self.may_on_kafka(Action::View, name))
    }

    /// Whether a listing may show the group of this full name, provided that its topics are visible.
    pub fn may_list_group(&self, name: &str) -> bool {
        if self.effective_grants().any(Grant::is_fine_grained) {
            return TopicName::parse(name).is_ok_and(|group| self.may_on_group(Action::View, &group));
        }
        !self.is_foreign_to(name) && self.group_denial(Action::View, name).is_none()
    }

    /// Whether it may use ([`Action::Publish`]) or describe ([`Action::View`]) the transactional id
    /// `TENANT/NAMESPACE/ID`. Managing every topic of a namespace includes its transactional ids, and viewing the
    /// cluster includes describing all.
    pub fn may_on_transaction(&self, action: Action, name: &str) -> bool {
        !self.is_foreign_to(name)
            && !self.effective_grants().any(|grant| grant.denies_transaction(action, name))
            && (self.effective_grants().any(|grant| grant.allows_transaction(action, name))
                || (action == Action::View && self.may_on_cluster(Action::View)))
    }

    /// Whether it has one of Kafka's cluster operations in the namespace of a full name, or somewhere in a full pattern.
    pub fn may_on_kafka(&self, action: Action, name: &str) -> bool {
        self.effective_grants().any(|grant| grant.allows_kafka(action, name)) && !self.is_denied_on_kafka(action, name)
    }

    /// Whether a Deny rule forbids such an operation.
    pub fn is_denied_on_kafka(&self, action: Action, name: &str) -> bool {
        self.effective_grants().any(|grant| grant.denies_kafka(action, name))
    }

    /// Whether Kafka's cluster operations let it list ([`Action::View`]) or provision ([`Action::Alter`]) the principals
    /// of a tenant. With `None`, these are the cluster's principals, whose Kafka clients use the default namespace.
    pub fn may_on_principals(&self, action: Action, tenant: Option<&str>) -> bool {
        // The manager of a tenant named `default` must not reach the cluster's principals through that tenant's roles.
        let has_default_role =
            || self.grants.iter().filter_map(Grant::role).any(|role| tenant_of(role) == Some(DEFAULT_PART));
        match (tenant, tenant_of(&self.name)) {
            (Some(tenant), own) => {
                own.is_none_or(|own| own == tenant) && self.may_on_kafka(action, &format!("{tenant}/*/*"))
            }
            (None, None) => {
                self.may_on_kafka(action, &format!("{DEFAULT_PART}/{DEFAULT_PART}/*")) && !has_default_role()
            }
            (None, Some(_)) => false,
        }
    }

    /// Whether there are topics with which it may do this.
    pub fn may_on_some_topic(&self, action: Action) -> bool {
        self.effective_grants().any(|grant| grant.is_on_topics(action))
    }

    /// Whether it may do this to the cluster. Who manages it may look at it too.
    pub fn may_on_cluster(&self, action: Action) -> bool {
        let may = |action| self.effective_grants().any(|grant| *grant == Grant::on_cluster(action));
        may(Action::Manage) || may(action)
    }
}

/// `user alice`, `API key billing`.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.token() {
            Some(claims) => write!(f, "token of {} from {}/{}", shown(&claims.subject), claims.tenant, claims.provider),
            None => f.write_str(&in_words(self.kind, &self.name)),
        }
    }
}

/// Names a principal in messages, whether or not it exists.
pub(crate) fn in_words(kind: PrincipalKind, name: &str) -> String {
    match kind {
        PrincipalKind::User => format!("user {}", name.escape_debug()),
        PrincipalKind::ApiKey => format!("API key {}", name.escape_debug()),
    }
}

/// Refuses more grants than a principal may have. `allows_many` selects [`MAX_PRINCIPAL_GRANTS`] over [`MAX_GRANTS`].
pub fn check_grants(grants: &BTreeSet<Grant>, allows_many: bool) -> Result<(), Error> {
    let max = if allows_many { MAX_PRINCIPAL_GRANTS } else { MAX_GRANTS };
    let roles = grants.iter().filter_map(Grant::role).count();
    if roles > MAX_ASSUMED_ROLES {
        let message = format!("{roles} roles exceed the limit of {MAX_ASSUMED_ROLES} per user or API key; merge some");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_ASSUMED_ROLES as u64));
    }
    let permissions = grants.iter().filter(|grant| grant.is_permission()).count();
    if permissions > MAX_AMQP_GRANTS {
        let message = format!("{permissions} amqp grants exceed the limit of {MAX_AMQP_GRANTS}; move some to a role");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_AMQP_GRANTS as u64));
    }
    if grants.len() - permissions <= max {
        return Ok(());
    }
    let message = format!("{} grants, at most {max} are allowed; use patterns", grants.len() - permissions);
    Err(Error::new(ErrorKind::LimitReached, message).with_limit(max as u64))
}

/// All users and API keys, with the tenants, roles and certificate rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Access {
    /// The log index of the last change; 0 before the first.
    pub version: u64,
    /// Whether clients have to authenticate on every address. Creating the first user or key sets it for good.
    pub is_required: bool,
    principals: BTreeMap<(PrincipalKind, Arc<str>), Arc<Principal>>,
    /// The registered tenants.
    pub tenants: BTreeMap<String, Arc<Tenant>>,
    /// By full name.
    pub roles: BTreeMap<String, Arc<Role>>,
    /// By the name in the certificate.
    pub certificate_rules: BTreeMap<String, CertificateRule>,
    /// The limits of users and API keys.
    pub quotas: PrincipalQuotas,
}

impl Access {
    pub(crate) fn new(version: u64, is_required: bool) -> Self {
        Self { version, is_required, ..Self::default() }
    }

    /// The user or key of this name.
    pub fn principal(&self, kind: PrincipalKind, name: &str) -> Option<&Arc<Principal>> {
        self.principals.get(&(kind, Arc::from(name)))
    }

    /// Checks that a request about quotas names a default, a principal, or a name that has quotas.
    pub fn check_quota_holder(&self, kind: PrincipalKind, name: &str) -> Result<(), Error> {
        if name.is_empty() || self.principal(kind, name).is_some() || self.quotas.own(kind, name).is_some() {
            return Ok(());
        }
        check_user_name(name)?;
        Err(Error::new(ErrorKind::PrincipalNotFound, format!("{} does not exist", in_words(kind, name))))
    }

    /// Users or keys whose names come after `name`, in the order of their names.
    pub fn after(&self, kind: PrincipalKind, name: &str) -> impl Iterator<Item = &Arc<Principal>> {
        let range = self.principals.range((Bound::Excluded((kind, Arc::from(name))), Bound::Unbounded));
        range.map(|(_, principal)| principal).take_while(move |principal| principal.kind == kind)
    }

    /// Everybody.
    pub fn principals(&self) -> impl ExactSizeIterator<Item = &Arc<Principal>> {
        self.principals.values()
    }

    /// The principal of the first of a certificate's names that has a rule, or else the user named after its subject.
    pub fn certificate_principal(&self, names: &[String]) -> Option<&Arc<Principal>> {
        if let Some(rule) = names.iter().find_map(|name| self.certificate_rules.get(name)) {
            return self.principal(rule.kind(), &rule.principal);
        }
        let subject = names.iter().find_map(|name| name.strip_prefix("subject:")).filter(|name| is_subject(name))?;
        self.principal(PrincipalKind::User, subject)
    }

    pub(crate) fn retain_principals(&mut self, is_kept: impl Fn(&Principal) -> bool) {
        self.principals.retain(|_, principal| is_kept(principal));
    }

    /// Takes the matching grants from every role and principal.
    pub(crate) fn withdraw(&mut self, matches: impl Fn(&Grant) -> bool) {
        for role in self.roles.values_mut().filter(|role| role.grants.iter().any(&matches)) {
            Arc::make_mut(role).grants.retain(|grant| !matches(grant));
        }
        for principal in self.principals.values_mut().filter(|principal| principal.grants.iter().any(&matches)) {
            Arc::make_mut(principal).grants.retain(|grant| !matches(grant));
        }
        self.resolve_roles();
    }

    /// Replaces the principals whose roles have changed. Sessions notice that by the pointer.
    pub(crate) fn resolve_roles(&mut self) {
        for principal in self.principals.values_mut() {
            let roles = roles_of(&self.roles, principal);
            if roles != principal.roles {
                Arc::make_mut(principal).roles = roles;
            }
        }
    }

    pub(crate) fn put(&mut self, mut principal: Principal) {
        principal.roles = roles_of(&self.roles, &principal);
        let id = (principal.kind, Arc::from(principal.name.as_str()));
        self.principals.insert(id, Arc::new(principal));
    }

    pub(crate) fn remove(&mut self, kind: PrincipalKind, name: &str) {
        self.principals.remove(&(kind, Arc::from(name)));
        self.certificate_rules.retain(|_, rule| (rule.kind(), &*rule.principal) != (kind, name));
    }
}

fn roles_of(roles: &BTreeMap<String, Arc<Role>>, principal: &Principal) -> Vec<Arc<Role>> {
    principal.grants.iter().filter_map(|grant| roles.get(grant.role()?).cloned()).collect()
}

#[cfg(test)]
mod tests;
