//! Who there is, and what each may do: users and API keys with their grants.
//!
//! Part of the view, so that every shard decides for itself and nobody is asked. Apart from the tenants' signing keys
//! and client secrets, it holds no secret, only what one is checked against.

mod action;
mod credential;
mod grant;
pub mod quota;
pub(crate) mod stored;
pub mod tenant;
pub mod token;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use lockgate_wire::name::shown;
use lockgate_wire::proto::CertificateRule;
use lockgate_wire::{Error, ErrorKind, NodeId, TopicName, WallMs};

use self::tenant::{Role, Tenant, tenant_of};
use crate::amqp::{Listed, Permissions, topic_name};
use crate::features::AMQP_POLICIES;
use crate::limits::{MAX_AMQP_GRANTS, MAX_ASSUMED_ROLES, MAX_GRANTS};
use crate::{TopicKind, TopicView};
pub use action::{Action, TopicRights};
pub use credential::{ApiKey, Credential, PasswordHash, ScramMechanism, ScramVerifier, Verifiers};
pub use grant::Grant;
/// Whether somebody is a user or an API key; each has names of its own.
pub use lockgate_wire::proto::PrincipalKind;

/// Somebody who can authenticate.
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
        self.effective_grants().fold(TopicRights::NONE, |rights, grant| rights | grant.topic_rights(name))
    }

    /// What it may do with an existing topic. RabbitMQ's permissions know a queue by its AMQP name.
    pub fn rights_on(&self, topic: &TopicView) -> TopicRights {
        let rights = self.topic_rights(&topic.name);
        if topic.kind == TopicKind::Queue {
            rights | self.permissions(topic.namespace()).queue_rights(topic.amqp_name())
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
        self.topic_rights(&topics).allow(Action::View) || self.permissions(namespace).may_view(listed)
    }

    /// The cluster features that its own grants and an imported password hash need.
    pub(crate) fn features(&self) -> u64 {
        let is_imported = matches!(&self.credential, Credential::Password(verifiers) if verifiers.hash.is_imported());
        self.grants.iter().fold(if is_imported { AMQP_POLICIES } else { 0 }, |all, grant| all | grant.feature())
    }

    /// Whether it has `publish`, `subscribe` or `manage` on any topic, existing or not, of this topic's namespace.
    pub fn has_topics_beside(&self, name: &TopicName) -> bool {
        let all = format!("{}/{}/*", name.tenant(), name.namespace());
        let actions = ["publish", "subscribe", "manage"].map(|action| Grant::parse(&format!("{action}:topic:{all}")));
        let meets =
            |grant: &Grant| !grant.is_fine_grained() && actions.iter().flatten().any(|whole| grant.meets(whole));
        !self.is_foreign_to(&all) && self.effective_grants().any(meets)
    }

    /// Whether it may use ([`Action::Read`]), describe ([`Action::View`]) or delete ([`Action::Delete`]) a consumer
    /// group. It also needs rights on the group's topics.
    pub fn may_on_group(&self, action: Action, group: &TopicName) -> bool {
        let by_name = self.effective_grants().any(|grant| grant.allows_group(action, group.as_str()));
        let by_topics = || action == Action::View || self.effective_grants().any(Grant::subscribes_with_groups);
        !self.is_foreign_to(group.as_str()) && (by_name || (by_topics() && self.has_topics_beside(group)))
    }

    /// Whether a listing may show the group of this full name, provided that its topics are visible.
    pub fn may_list_group(&self, name: &str) -> bool {
        if self.effective_grants().any(Grant::is_fine_grained) {
            return TopicName::parse(name).is_ok_and(|group| self.may_on_group(Action::View, &group));
        }
        !self.is_foreign_to(name)
    }

    /// Whether it may use ([`Action::Publish`]) or describe ([`Action::View`]) the transactional id
    /// `TENANT/NAMESPACE/ID`. Managing every topic of a namespace includes its transactional ids.
    pub fn may_on_transaction(&self, action: Action, name: &str) -> bool {
        !self.is_foreign_to(name) && self.effective_grants().any(|grant| grant.allows_transaction(action, name))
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

/// Somebody in messages, whether there is one or not.
pub(crate) fn in_words(kind: PrincipalKind, name: &str) -> String {
    match kind {
        PrincipalKind::User => format!("user {}", name.escape_debug()),
        PrincipalKind::ApiKey => format!("API key {}", name.escape_debug()),
    }
}

/// Refuses more grants than somebody may have.
pub fn check_grants(grants: &BTreeSet<Grant>) -> Result<(), Error> {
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
    if grants.len() - permissions <= MAX_GRANTS {
        return Ok(());
    }
    let message = format!("{} grants, at most {MAX_GRANTS} are allowed; use patterns", grants.len() - permissions);
    Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_GRANTS as u64))
}

/// All users and API keys, with the tenants, roles and certificate rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Access {
    /// The log index of the last change; 0 before the first.
    pub version: u64,
    /// Whether everybody has to authenticate, on every address: since somebody made the first user or key. Never false
    /// again.
    pub is_required: bool,
    principals: BTreeMap<(PrincipalKind, Arc<str>), Arc<Principal>>,
    /// The registered tenants.
    pub tenants: BTreeMap<String, Arc<Tenant>>,
    /// By full name.
    pub roles: BTreeMap<String, Arc<Role>>,
    /// By the name in the certificate.
    pub certificate_rules: BTreeMap<String, CertificateRule>,
}

impl Access {
    pub(crate) fn new(version: u64, is_required: bool) -> Self {
        Self { version, is_required, ..Self::default() }
    }

    /// The user or key of this name.
    pub fn principal(&self, kind: PrincipalKind, name: &str) -> Option<&Arc<Principal>> {
        self.principals.get(&(kind, Arc::from(name)))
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

    /// The principal of the first of a certificate's names that has a rule.
    pub fn certificate_principal(&self, names: &[String]) -> Option<&Arc<Principal>> {
        let rule = names.iter().find_map(|name| self.certificate_rules.get(name))?;
        self.principal(rule.kind(), &rule.principal)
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
