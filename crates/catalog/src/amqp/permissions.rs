//! What the grants on exchanges, RabbitMQ's permissions and its user tags allow in one namespace.

use std::sync::Arc;

use super::change::described;
use super::listing::Listed;
use crate::TopicView;
use crate::access::{Action, Grant, TopicRights};

const POLICY_TAGS: [&str; 2] = ["policymaker", "administrator"];
const VIEWING_TAGS: [&str; 4] = ["management", "monitoring", "policymaker", "administrator"];

/// The name by which grants know an exchange.
pub fn exchange_resource(name: &str) -> &str {
    if name.is_empty() { "amq.default" } else { name }
}

/// See the module. Grants on topics are not considered.
pub struct Permissions<'a> {
    namespace: &'a str,
    grants: Vec<&'a Grant>,
}

impl<'a> Permissions<'a> {
    /// Selects the grants that concern a full namespace.
    pub fn new(grants: impl Iterator<Item = &'a Grant>, namespace: &'a str) -> Self {
        Self {
            namespace,
            grants: grants.filter(|grant| grant.tag().is_some() || grant.is_amqp_in(namespace)).collect(),
        }
    }

    /// Whether it has [`Action::Configure`], [`Action::Write`] or [`Action::Read`] on a queue or an exchange.
    pub fn has(&self, action: Action, name: &str) -> bool {
        self.grants.iter().any(|grant| grant.permits(action, name))
    }

    /// Whether it may publish to an exchange, whichever queues are bound to that.
    pub fn may_publish(&self, exchange: &str) -> bool {
        let name = exchange_resource(exchange);
        self.has(Action::Write, name) || self.grants.iter().any(|grant| grant.allows_exchange(self.namespace, name))
    }

    /// Whether it may publish to some exchange.
    pub fn may_route(&self) -> bool {
        self.grants.iter().any(|grant| grant.is_on_exchanges())
    }

    /// Whether it may set and delete policies.
    pub fn may_set_policies(&self) -> bool {
        self.has_tag(&POLICY_TAGS)
    }

    /// Whether it may see that something exists, and its counts.
    pub fn may_view(&self, listed: Listed<'_>) -> bool {
        let has_any =
            |name| [Action::Read, Action::Write, Action::Configure].into_iter().any(|one| self.has(one, name));
        self.has_tag(&VIEWING_TAGS)
            || match listed {
                Listed::Exchange(name) => has_any(exchange_resource(name)) || self.may_publish(name),
                Listed::Queue(name) => has_any(name),
                Listed::Policies => false,
            }
    }

    /// The rights on a queue's topic. `write` allows only binding the queue.
    pub(crate) fn queue_rights(&self, name: &str) -> TopicRights {
        let rights = [
            (Action::Consume, self.has(Action::Read, name)),
            (Action::Delete, self.has(Action::Configure, name)),
            (Action::View, self.may_view(Listed::Queue(name))),
        ];
        rights.into_iter().filter(|(_, has)| *has).fold(TopicRights::NONE, |all, (one, _)| all | TopicRights::of(one))
    }

    /// A tag counts in the virtual hosts for which the user has permissions, even empty ones.
    fn has_tag(&self, tags: &[&str]) -> bool {
        self.grants.iter().any(|grant| grant.is_permission())
            && self.grants.iter().filter_map(|grant| grant.tag()).any(|tag| tags.contains(&tag))
    }
}

/// Authorizes a publish before any queue stores it: by a grant on its exchange, or else on each of its queues.
/// A Deny rule on one of the queues overrides both.
pub fn authorize_publish<'g>(
    grants: impl Iterator<Item = &'g Grant> + Clone,
    namespace: &'g str,
    exchange: &str,
    queues: &[&Arc<TopicView>],
) -> Result<(), String> {
    for rule in grants.clone().filter(|grant| grant.is_denial()) {
        if queues.iter().any(|queue| !rule.restrict(TopicRights::ALL, &queue.name).allow(Action::Publish)) {
            return Err(format!(
                "no permission to publish to a queue that the message is routed to: {rule} forbids it"
            ));
        }
    }
    if Permissions::new(grants.clone(), namespace).may_publish(exchange) {
        return Ok(());
    }
    let has_topics = grants.clone().any(|grant| grant.reaches_topics(namespace));
    let is_granted =
        |queue: &TopicView| grants.clone().any(|grant| grant.topic_rights(&queue.name).allow(Action::Publish));
    if has_topics && queues.iter().all(|queue| is_granted(queue)) {
        return Ok(());
    }
    let name = exchange_resource(exchange);
    Err(format!(
        "no permission to publish to {}; grant publish:exchange:{namespace}/{}, or publish on each of its queues",
        described("exchange", namespace, name),
        name.escape_debug()
    ))
}
