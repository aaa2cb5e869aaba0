//! One permission: an action on the objects that a pattern names, written `publish:topic:orders*`.
//!
//! A Deny rule is a grant whose action starts with `deny-`. It allows nothing, and overrides its principal's other grants.

use std::fmt;

use lockgate_wire::amqp::full_namespace;
use lockgate_wire::name::{DEFAULT_PART, MAX_NAME_BYTES, TopicName, check_principal_name, check_tenant_name, shown};
use lockgate_wire::{Error, ErrorKind, NodeId};

use super::action::{Action, TopicRights};
use super::tenant::tenant_of;
use crate::amqp::Pattern;
use crate::features::{AMQP_POLICIES, LEVEL_1, PROVISIONING, QUEUE_MIGRATION, SHARE_GROUPS, TENANTS};
use crate::group_id::escape;

/// The start of a Deny rule.
pub const DENY_PREFIX: &str = "deny-";
/// The grant that [impersonates](Grant::impersonates).
pub const IMPERSONATE: &str = "assume:sender:*";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Object {
    /// A full topic name in which `*` stands for any characters within a part.
    Topic(String),
    Cluster,
    /// Its principals, roles, namespaces and topics.
    Tenant(String),
    /// The topics in `TENANT/NAMESPACE`.
    Namespace(String),
    Node(NodeId),
    Role(String),
    /// A pattern of `TENANT/NAMESPACE/ID`. The transactional id is any text, and may contain slashes.
    Transaction(String),
    /// A pattern of consumer groups' full names.
    Group(String),
    /// `TENANT/NAMESPACE/*`. Kafka's IdempotentWrite. A publisher gets a producer id without it.
    Producer(String),
    /// A pattern of `TENANT/NAMESPACE/EXCHANGE`. The exchange's name is any text.
    Exchange(String),
    /// One of RabbitMQ's permissions: a full namespace, and the queues and exchanges in it. An empty pattern has none.
    Permission(String, Pattern),
    /// One of RabbitMQ's user tags.
    Tag(String),
    /// Any `user-id` in the AMQP messages that its holder may publish.
    Sender,
    /// `TENANT/NAMESPACE/*`: Kafka's cluster resource, which for a Kafka client is its namespace.
    Kafka(String),
    /// The object of a Deny rule. It is wrapped so that no test for a permission can match it.
    Denied(Box<Object>),
}

/// See the module. Only combinations that mean something exist.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Grant {
    action: Action,
    object: Object,
}

impl Grant {
    /// Reads `ACTION:KIND:NAME`. Topics may be short, as everywhere.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let Some(denied) = text.strip_prefix(DENY_PREFIX) else { return Self::parse_permission(text) };
        let Self { action, object } = Self::parse_permission(denied)?;
        match object {
            Object::Topic(_) | Object::Group(_) | Object::Transaction(_) | Object::Kafka(_) | Object::Producer(_) => {
                Ok(Self { action, object: Object::Denied(Box::new(object)) })
            }
            _ => {
                let message = format!(
                    "invalid Deny rule `{}`; name topics, groups or transactional ids, such as deny-publish:topic:NAME \
                     or deny-all:topic:TENANT/NAMESPACE/*",
                    shown(text)
                );
                Err(Error::new(ErrorKind::InvalidRequest, message))
            }
        }
    }

    fn parse_permission(text: &str) -> Result<Self, Error> {
        let mut parts = text.splitn(3, ':');
        match (parts.next().unwrap_or_default(), parts.next(), parts.next()) {
            (word, Some("topic"), Some(topics)) if let Some(action) = Action::find(word, Action::ON_TOPICS) => {
                Ok(Self { action, object: Object::Topic(name_pattern(topics)?) })
            }
            (word, Some("group"), Some(groups)) if let Some(action) = Action::find(word, Action::ON_GROUPS) => {
                Ok(Self { action, object: Object::Group(name_pattern(groups)?) })
            }
            (word, Some("transaction"), Some(ids))
                if let Some(action) = Action::find(word, Action::ON_TRANSACTIONS) =>
            {
                Ok(Self { action, object: Object::Transaction(text_pattern("transactional id", ids)?) })
            }
            ("publish", Some("exchange"), Some(names)) => {
                Ok(Self { action: Action::Publish, object: Object::Exchange(text_pattern("exchange name", names)?) })
            }
            (word, Some("amqp"), Some(full))
                if let Some(action) = Action::find(word, Action::PERMISSIONS)
                    && full.matches('/').count() >= 2
                    && !full.contains(char::is_control) =>
            {
                let (namespace, pattern) = split_namespace(full);
                Ok(Self { action, object: Object::Permission(full_namespace(namespace)?, Pattern::new(pattern)?) })
            }
            ("assume", Some("tag"), Some(name)) => check_principal_name(name)
                .map(|()| Self { action: Action::Assume, object: Object::Tag(name.to_owned()) }),
            ("publish", Some("producer"), Some(all)) if all == "*" || all.ends_with("/*") => {
                Ok(Self { action: Action::Publish, object: Object::Producer(name_pattern(all)?) })
            }
            (word, Some("kafka"), Some(all))
                if let Some(action) = Action::find(word, Action::ON_KAFKA)
                    && (all == "*" || all.ends_with("/*")) =>
            {
                Ok(Self { action, object: Object::Kafka(name_pattern(all)?) })
            }
            ("assume", Some("sender"), Some("*")) => Ok(Self { action: Action::Assume, object: Object::Sender }),
            ("view", Some("cluster"), Some("*")) => Ok(Self::on_cluster(Action::View)),
            ("manage", Some("cluster"), Some("*")) => Ok(Self::on_cluster(Action::Manage)),
            ("manage", Some("tenant"), Some(name)) => check_tenant_name(name)
                .map(|()| Self { action: Action::Manage, object: Object::Tenant(name.to_owned()) }),
            ("manage", Some("namespace"), Some(name)) => {
                let name = TopicName::parse(&format!("{name}/x")).map_err(|error| invalid_namespace(name, &error))?;
                Ok(Self {
                    action: Action::Manage,
                    object: Object::Namespace(format!("{}/{}", name.tenant(), name.namespace())),
                })
            }
            ("manage", Some("node"), Some(id)) if let Ok(id @ 1..) = id.parse() => Ok(Self::on_node(NodeId(id))),
            ("assume", Some("role"), Some(name)) => check_principal_name(name)
                .map(|()| Self { action: Action::Assume, object: Object::Role(name.to_owned()) }),
            _ => {
                let message = format!(
                    "invalid permission `{}`; expected publish:topic:NAME, subscribe:topic:NAME, manage:topic:NAME (* \
                     in a name matches any characters), view:cluster:*, manage:cluster:*, manage:tenant:NAME, \
                     manage:namespace:TENANT/NAME, manage:node:ID, assume:role:NAME, publish:exchange:NAME, \
                     reset:group:NAME, a RabbitMQ permission such as read:amqp:TENANT/NAMESPACE/REGEX, or a grant for \
                     a Kafka ACL, such as read:topic:NAME, read:group:NAME or publish:transaction:ID",
                    shown(text)
                );
                Err(Error::new(ErrorKind::InvalidRequest, message))
            }
        }
    }

    pub(crate) fn on_cluster(action: Action) -> Self {
        Self { action, object: Object::Cluster }
    }

    pub(crate) fn on_node(node: NodeId) -> Self {
        Self { action: Action::Manage, object: Object::Node(node) }
    }

    /// Whether it is a Deny rule.
    pub fn is_denial(&self) -> bool {
        self.denied_object().is_some()
    }

    /// The permission that it denies, if it is a Deny rule.
    pub fn denied(&self) -> Option<Self> {
        self.denied_object().map(|object| Self { action: self.action, object: object.clone() })
    }

    fn denied_object(&self) -> Option<&Object> {
        if let Object::Denied(object) = &self.object { Some(object.as_ref()) } else { None }
    }

    /// What it leaves of the rights on a topic of this full name, or on all topics of a full pattern.
    pub(crate) fn restrict(&self, rights: TopicRights, name: &str) -> TopicRights {
        match self.denied_object() {
            Some(Object::Topic(pattern)) if patterns_meet(pattern, name) => rights.without(self.action),
            _ => rights,
        }
    }

    /// Whether it denies this with the group of this full name. A prefix also covers the ids that are stored escaped.
    pub(crate) fn denies_group(&self, action: Action, name: &str) -> bool {
        let Some(Object::Group(pattern)) = self.denied_object() else { return false };
        let (namespace, ids) = split_namespace(pattern);
        let covers_escaped = |prefix: &str| covers(&format!("{namespace}/{}*", escape(prefix)), name);
        self.action.includes(action) && (covers(pattern, name) || ids.strip_suffix('*').is_some_and(covers_escaped))
    }

    /// Whether it denies this with the transactional id `TENANT/NAMESPACE/ID`.
    pub(crate) fn denies_transaction(&self, action: Action, name: &str) -> bool {
        let Some(Object::Transaction(pattern)) = self.denied_object() else { return false };
        self.action.includes(action) && covers(pattern, name)
    }

    /// Whether it allows one of Kafka's cluster operations in the namespace of a full name, or somewhere in a pattern.
    pub(crate) fn allows_kafka(&self, action: Action, name: &str) -> bool {
        match &self.object {
            Object::Kafka(all) => self.action.implies(action) && patterns_meet(all, name),
            Object::Producer(all) => self.action == action && patterns_meet(all, name),
            _ => false,
        }
    }

    /// Whether it denies such an operation.
    pub(crate) fn denies_kafka(&self, action: Action, name: &str) -> bool {
        let Some(Object::Kafka(all) | Object::Producer(all)) = self.denied_object() else { return false };
        self.action.includes(action) && patterns_meet(all, name)
    }

    /// The role that it confers, if it is such a grant.
    pub fn role(&self) -> Option<&str> {
        if let Object::Role(name) = &self.object { Some(name) } else { None }
    }

    /// The tenant that it manages, if it is such a grant.
    pub fn managed_tenant(&self) -> Option<&str> {
        if let Object::Tenant(name) = &self.object { Some(name) } else { None }
    }

    /// Whether it allows nothing outside a tenant.
    pub(crate) fn is_within(&self, tenant: &str) -> bool {
        match &self.object {
            Object::Denied(_) => self.denied().is_some_and(|denied| denied.is_within(tenant)),
            Object::Topic(name)
            | Object::Namespace(name)
            | Object::Role(name)
            | Object::Group(name)
            | Object::Transaction(name)
            | Object::Exchange(name)
            | Object::Permission(name, _)
            | Object::Kafka(name)
            | Object::Producer(name) => tenant_of(name) == Some(tenant),
            Object::Tenant(name) => name == tenant,
            Object::Sender => true,
            Object::Cluster | Object::Node(_) | Object::Tag(_) => false,
        }
    }

    /// The cluster [feature](crate::features) without which an older build could not parse it, or 0.
    pub fn feature(&self) -> u64 {
        match self.object {
            _ if self.action == Action::Reset => LEVEL_1,
            Object::Kafka(_) | Object::Denied(_) => SHARE_GROUPS,
            Object::Group(_) if matches!(self.action, Action::Configure | Action::Inspect) => SHARE_GROUPS,
            Object::Topic(_) if self.is_fine_grained() => PROVISIONING,
            Object::Topic(_) | Object::Cluster => 0,
            Object::Tenant(_) | Object::Namespace(_) | Object::Node(_) | Object::Role(_) => TENANTS,
            Object::Group(_) | Object::Transaction(_) | Object::Producer(_) => PROVISIONING,
            Object::Exchange(_) | Object::Permission(..) | Object::Tag(_) => AMQP_POLICIES,
            Object::Sender => QUEUE_MIGRATION,
        }
    }

    /// The grants of the first key: all topics, and the cluster.
    pub fn all() -> impl Iterator<Item = Self> {
        let every_topic = |action| Self { action, object: Object::Topic("*/*/*".into()) };
        let topics = [Action::Publish, Action::Subscribe, Action::Manage].map(every_topic);
        topics.into_iter().chain([Self::on_cluster(Action::Manage)])
    }

    /// Whether it is a grant on topics that stands for one of Kafka's operations, and allows nothing with groups.
    pub(crate) fn is_fine_grained(&self) -> bool {
        matches!(self.object, Object::Topic(_))
            && !matches!(self.action, Action::Publish | Action::Subscribe | Action::Manage)
    }

    /// Whether it allows this with some topic.
    pub(crate) fn is_on_topics(&self, action: Action) -> bool {
        match self.object {
            Object::Topic(_) => TopicRights::of(self.action).allow(action),
            Object::Tenant(_) | Object::Namespace(_) => true,
            _ => false,
        }
    }

    /// Whether it allows all that the other one does. A Deny rule includes only itself, so none is revoked by accident.
    pub fn includes(&self, other: &Self) -> bool {
        match (&self.object, &other.object) {
            (Object::Topic(pattern), Object::Topic(names))
            | (Object::Group(pattern), Object::Group(names))
            | (Object::Transaction(pattern), Object::Transaction(names))
            | (Object::Exchange(pattern), Object::Exchange(names))
            | (Object::Kafka(pattern), Object::Kafka(names))
            | (Object::Producer(pattern), Object::Producer(names)) => {
                self.action.includes(other.action) && covers(pattern, names)
            }
            _ => self == other,
        }
    }

    /// Whether it allows some of what the other one does.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        match (&self.object, &other.object) {
            (Object::Topic(one), Object::Topic(two)) => {
                TopicRights::of(self.action).overlap(TopicRights::of(other.action)) && patterns_meet(one, two)
            }
            (Object::Group(one), Object::Group(two))
            | (Object::Exchange(one), Object::Exchange(two))
            | (Object::Kafka(one), Object::Kafka(two))
            | (Object::Transaction(one), Object::Transaction(two)) => {
                (self.action.includes(other.action) || other.action.includes(self.action)) && patterns_meet(one, two)
            }
            (Object::Kafka(_), Object::Topic(names)) => {
                other.action.includes(Action::Create) && self.allows_kafka(Action::Create, names)
            }
            (_, Object::Transaction(ids)) => self.managed_namespaces().is_some_and(|all| patterns_meet(&all, ids)),
            // A subscriber may use every group of its topics' namespaces.
            (_, Object::Group(names)) => {
                let all = format!("{}/*", split_namespace(names).0);
                self.subscribes_with_groups() && self.pattern().is_some_and(|topics| patterns_meet(&topics, &all))
            }
            // Who manages the cluster may look at it too.
            (Object::Cluster, Object::Cluster) => self.action == Action::Manage || self.action == other.action,
            (Object::Tenant(_) | Object::Namespace(_), _) => {
                self.pattern().zip(other.pattern()).is_some_and(|(one, two)| patterns_meet(&one, &two))
            }
            _ => self == other,
        }
    }

    /// Whether it allows reading some topic, and using consumer groups without a grant on them.
    pub(crate) fn subscribes_with_groups(&self) -> bool {
        !self.is_fine_grained() && self.is_on_topics(Action::Subscribe)
    }

    /// Whether it is a grant on groups that allows this with the group of this full name.
    pub(crate) fn allows_group(&self, action: Action, name: &str) -> bool {
        matches!(&self.object, Object::Group(pattern) if self.action.implies(action) && covers(pattern, name))
    }

    /// The user tag that it stands for, if it is such a grant.
    pub fn tag(&self) -> Option<&str> {
        if let Object::Tag(name) = &self.object { Some(name) } else { None }
    }

    /// Whether it allows any `user-id` in an AMQP message.
    pub fn impersonates(&self) -> bool {
        self.object == Object::Sender
    }

    /// Whether it is one of RabbitMQ's permissions.
    pub(crate) fn is_permission(&self) -> bool {
        matches!(self.object, Object::Permission(..))
    }

    /// Whether it is such a permission for this action and this name, in its own namespace.
    pub(crate) fn permits(&self, action: Action, name: &str) -> bool {
        matches!(&self.object, Object::Permission(_, names) if self.action == action && !names.as_str().is_empty() && names.is_match(name))
    }

    /// Whether it is a grant on exchanges that covers this one.
    pub(crate) fn allows_exchange(&self, namespace: &str, name: &str) -> bool {
        matches!(&self.object, Object::Exchange(pattern) if covers(pattern, &format!("{namespace}/{name}")))
    }

    /// Whether it may allow publishing to some exchange.
    pub fn is_on_exchanges(&self) -> bool {
        matches!((self.action, &self.object), (_, Object::Exchange(_)) | (Action::Write, Object::Permission(..)))
    }

    /// Whether it is a permission or a grant on exchanges in `TENANT/NAMESPACE`.
    pub(crate) fn is_amqp_in(&self, namespace: &str) -> bool {
        match &self.object {
            Object::Exchange(pattern) => covers(split_namespace(pattern).0, namespace),
            Object::Permission(own, _) => own == namespace,
            _ => false,
        }
    }

    /// Whether it gives access to the virtual host `TENANT/NAMESPACE`.
    pub fn reaches(&self, namespace: &str) -> bool {
        self.reaches_topics(namespace) || self.is_amqp_in(namespace)
    }

    /// Whether it allows anything with some topic, existing or not, in `TENANT/NAMESPACE`.
    pub(crate) fn reaches_topics(&self, namespace: &str) -> bool {
        self.pattern().is_some_and(|pattern| patterns_meet(&pattern, &format!("{namespace}/*")))
    }

    /// The topics that it covers, if any.
    fn pattern(&self) -> Option<String> {
        match &self.object {
            Object::Topic(pattern) => Some(pattern.clone()),
            Object::Tenant(name) => Some(format!("{name}/*/*")),
            Object::Namespace(name) => Some(format!("{name}/*")),
            _ => None,
        }
    }

    /// The pattern of its topics, if it manages every topic of their namespaces.
    fn managed_namespaces(&self) -> Option<String> {
        self.pattern().filter(|pattern| self.action == Action::Manage && pattern.ends_with("/*"))
    }

    /// Whether it allows this with the transactional id `TENANT/NAMESPACE/ID`.
    pub(crate) fn allows_transaction(&self, action: Action, name: &str) -> bool {
        match &self.object {
            Object::Transaction(pattern) => self.action.implies(action) && covers(pattern, name),
            _ => self.managed_namespaces().is_some_and(|all| covers(&all, name)),
        }
    }

    /// What it allows with a topic of this full name. A pattern may stand for the name: then, with all its topics.
    pub fn topic_rights(&self, name: &str) -> TopicRights {
        match &self.object {
            Object::Topic(pattern) if covers(pattern, name) => TopicRights::of(self.action),
            Object::Tenant(scope) | Object::Namespace(scope)
                if name.strip_prefix(scope).is_some_and(|rest| rest.starts_with('/')) =>
            {
                TopicRights::ALL
            }
            _ => TopicRights::NONE,
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let action = self.action.name();
        match &self.object {
            Object::Topic(pattern) => write!(f, "{action}:topic:{pattern}"),
            Object::Cluster => write!(f, "{action}:cluster:*"),
            Object::Tenant(name) => write!(f, "{action}:tenant:{name}"),
            Object::Namespace(name) => write!(f, "{action}:namespace:{name}"),
            Object::Node(node) => write!(f, "{action}:node:{node}"),
            Object::Role(name) => write!(f, "{action}:role:{name}"),
            Object::Transaction(pattern) => write!(f, "{action}:transaction:{pattern}"),
            Object::Group(pattern) => write!(f, "{action}:group:{pattern}"),
            Object::Producer(pattern) => write!(f, "{action}:producer:{pattern}"),
            Object::Exchange(pattern) => write!(f, "{action}:exchange:{pattern}"),
            Object::Permission(namespace, pattern) => write!(f, "{action}:amqp:{namespace}/{}", pattern.as_str()),
            Object::Tag(name) => write!(f, "{action}:tag:{name}"),
            Object::Sender => write!(f, "{action}:sender:*"),
            Object::Kafka(pattern) => write!(f, "{action}:kafka:{pattern}"),
            Object::Denied(_) => self.denied().map_or(Ok(()), |denied| write!(f, "{DENY_PREFIX}{denied}")),
        }
    }
}

fn invalid_namespace(name: &str, error: &Error) -> Error {
    let message = format!(
        "invalid namespace `{name}`; write TENANT/NAME with a-z A-Z 0-9 . _ - and no `*`, or grant manage:tenant:TENANT \
         for all namespaces of a tenant"
    );
    Error::new(error.kind, message)
}

/// Validates and completes a pattern of topics or groups.
fn name_pattern(pattern: &str) -> Result<String, Error> {
    // With letters for its stars a pattern is a name, of the same length.
    TopicName::parse(&pattern.replace('*', "x")).map(|_| full_pattern(pattern))
}

/// Validates and completes a pattern of names that are any text.
fn text_pattern(what: &str, pattern: &str) -> Result<String, Error> {
    let full = full_pattern(pattern);
    let (namespace, id) = split_namespace(&full);
    TopicName::parse(&format!("{}/x", namespace.replace('*', "x")))?;
    if id.is_empty() || id.len() > MAX_NAME_BYTES || id.contains(char::is_control) {
        let message = format!(
            "invalid {what} `{}` of {} bytes; use 1 to {MAX_NAME_BYTES} bytes without control characters",
            shown(id),
            id.len()
        );
        return Err(Error::new(ErrorKind::InvalidName, message));
    }
    Ok(full)
}

/// Completes a pattern that omits its tenant, or also its namespace.
fn full_pattern(pattern: &str) -> String {
    match pattern.matches('/').count() {
        0 => format!("{DEFAULT_PART}/{DEFAULT_PART}/{pattern}"),
        1 => format!("{DEFAULT_PART}/{pattern}"),
        _ => pattern.to_owned(),
    }
}

/// Splits a full pattern into `TENANT/NAMESPACE` and the rest.
fn split_namespace(full: &str) -> (&str, &str) {
    full.match_indices('/').nth(1).map_or((full, ""), |(at, _)| (&full[..at], &full[at + 1..]))
}

/// Whether all names that `name` stands for are among those of the pattern. Both are full.
fn covers(pattern: &str, name: &str) -> bool {
    pattern
        .splitn(3, '/')
        .zip(name.splitn(3, '/'))
        .all(|(pattern, part)| part_covers(pattern.as_bytes(), part.as_bytes()))
}

/// A star takes as little as it can, and one character more whenever what follows it does not fit. A star in the text is
/// a character that only a star takes.
fn part_covers(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut taken) = (0, 0);
    let mut last_star = None;
    while taken < text.len() {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            last_star = Some((at, taken));
        } else if pattern.get(at) == Some(&text[taken]) {
            at += 1;
            taken += 1;
        } else if let Some((behind, from)) = last_star {
            at = behind;
            taken = from + 1;
            last_star = Some((behind, taken));
        } else {
            return false;
        }
    }
    pattern[at..].iter().all(|rest| *rest == b'*')
}

fn patterns_meet(one: &str, two: &str) -> bool {
    one.splitn(3, '/').zip(two.splitn(3, '/')).all(|(one, two)| parts_meet(one.as_bytes(), two.as_bytes()))
}

/// Whether some text matches both patterns. If both have a star, each can absorb the middle of the other, so only their
/// literal prefixes and suffixes can conflict.
fn parts_meet(one: &[u8], two: &[u8]) -> bool {
    if !one.contains(&b'*') {
        return part_covers(two, one);
    }
    if !two.contains(&b'*') {
        return part_covers(one, two);
    }
    let is_literal = |(a, b): &(&u8, &u8)| **a != b'*' && **b != b'*';
    one.iter().zip(two).take_while(is_literal).all(|(a, b)| a == b)
        && one.iter().rev().zip(two.iter().rev()).take_while(is_literal).all(|(a, b)| a == b)
}

#[cfg(test)]
mod tests;
