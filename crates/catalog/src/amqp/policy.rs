//! Policies and operator policies: their checks, and which one a queue or an exchange gets.

use std::sync::Arc;

use lockgate_wire::name::shown;
use lockgate_wire::proto::amqp_value::Value;
use lockgate_wire::proto::{AmqpPolicy, AmqpQueue, AmqpValue};
use lockgate_wire::{Error, ErrorKind};

use super::arguments::{ALTERNATE_EXCHANGE, QUEUE_TYPE, check_size, policy_settings, queue_type};
use super::change::{check_count, check_name, described, invalid};
use super::definitions::{stored_bytes, with_prefix};
use super::keys::{self, KEYS, Place, QueueType, Treatment, argument_problem};
use super::pattern::Pattern;
use crate::TopicKind;
use crate::limits::{MAX_NAMESPACE_POLICIES, MAX_POLICIES};
use crate::paged_map::PagedMap;
use crate::settings::{self, TopicLimits};

/// The target of the operator policies that store a virtual host's own properties: [`DEFAULT_QUEUE_TYPE`] and
/// [`METADATA_KEYS`].
pub const DECLARATIONS: &str = "declarations";
/// The type of a new, lasting queue whose declaration names none.
pub const DEFAULT_QUEUE_TYPE: &str = "default-queue-type";
/// The operator policy that has the [`METADATA_KEYS`]. Its name is reserved for that.
pub const METADATA_POLICY: &str = "amq.vhost-metadata";
/// Texts that have no effect.
pub const METADATA_KEYS: [&str; 2] = ["description", "tags"];
const TARGETS: [&str; 7] = ["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges", DECLARATIONS];

/// A valid policy.
#[derive(Clone, PartialEq, Debug)]
pub struct Policy {
    /// What it was set to.
    pub definition: AmqpPolicy,
    /// The log index at which it was set.
    pub(super) version: u64,
    pattern: Pattern,
}

impl Eq for Policy {}

/// Checks a policy with a full namespace, without regard to a view.
pub fn check_policy(policy: &AmqpPolicy) -> Result<(), Error> {
    Policy::new(policy.clone(), 0).map(drop)
}

/// Refuses the values that cannot be honoured. A stored policy may have some, which earlier releases did not read.
pub(super) fn check_supported(policy: &AmqpPolicy) -> Result<(), Error> {
    for (key, value) in &policy.definition {
        if let Some(problem) = argument_problem(Place::Policy, key, value) {
            let policy = described("policy", &policy.namespace, &policy.name);
            return Err(invalid(format!("invalid {policy}: {}", refusal(key, value, &problem))));
        }
    }
    Ok(())
}

/// Keeps a virtual host's own properties and an ordinary operator policy from replacing each other.
pub(super) fn check_name_is_free(policies: &Policies, new: &AmqpPolicy) -> Result<(), Error> {
    let is_property = |policy: &AmqpPolicy| policy.apply_to == DECLARATIONS;
    let replaces_other_kind = || {
        policies
            .get(&new.namespace, true, &new.name)
            .is_some_and(|old| is_property(&old.definition) != is_property(new))
    };
    let problem = match new.name.as_str() {
        _ if !new.is_operator => return Ok(()),
        METADATA_POLICY if !is_property(new) => "its name is reserved for the virtual host's description; use another",
        DEFAULT_QUEUE_TYPE if replaces_other_kind() => {
            "the virtual host's default queue type is stored under this name; give the policy for queues another"
        }
        _ => return Ok(()),
    };
    Err(invalid(format!("invalid {}: {problem}", described("operator policy", &new.namespace, &new.name))))
}

/// The cluster features without which some node would refuse one of its keys.
pub fn policy_features(policy: &AmqpPolicy) -> u64 {
    let has_metadata =
        policy.apply_to == DECLARATIONS && METADATA_KEYS.iter().any(|key| policy.definition.contains_key(*key));
    let own = if has_metadata { crate::features::VHOST_METADATA } else { 0 };
    policy.definition.keys().filter_map(|name| keys::find(Place::Policy, name)).fold(own, |all, key| all | key.feature)
}

impl Policy {
    pub(crate) fn new(definition: AmqpPolicy, version: u64) -> Result<Self, Error> {
        let AmqpPolicy { namespace, name, apply_to, is_operator, .. } = &definition;
        check_name("policy name", namespace, name)?;
        check_size(&definition.definition)?;
        let refuse = |problem: String| invalid(format!("invalid {}: {problem}", described("policy", namespace, name)));
        if name.is_empty() || definition.definition.is_empty() {
            return Err(refuse("it needs a name, and a definition with at least one key".into()));
        }
        if !apply_to.is_empty() && !TARGETS.contains(&apply_to.as_str()) {
            return Err(refuse(format!("apply-to is '{}'; use one of {}", shown(apply_to), TARGETS.join(", "))));
        }
        for (key, value) in &definition.definition {
            let check = if apply_to == DECLARATIONS { check_default } else { check_entry };
            check(key, value, *is_operator).map_err(refuse)?;
        }
        let pattern = Pattern::new(&definition.pattern).map_err(|error| refuse(error.message))?;
        Ok(Self { definition, version, pattern })
    }

    /// RabbitMQ leaves ties open. Here the last name wins.
    pub(super) fn rank(&self) -> (i32, &str) {
        (self.definition.priority, &self.definition.name)
    }

    /// Whether a queue of its namespace may get it.
    pub fn covers(&self, queue: &AmqpQueue) -> bool {
        let kind = queue_type(queue);
        let suits = |key: &String| keys::find(Place::Policy, key).is_some_and(|key| key.queue_types.contains(&kind));
        matches!(
            (self.definition.apply_to.as_str(), kind),
            ("all" | "queues", _) | ("classic_queues", QueueType::Classic) | ("quorum_queues", QueueType::Quorum)
        ) && self.definition.definition.keys().all(suits)
            && self.pattern.is_match(&queue.name)
    }
}

fn check_default(name: &str, value: &AmqpValue, is_operator: bool) -> Result<(), String> {
    let is_type = name == DEFAULT_QUEUE_TYPE && matches!(value.as_text(), Some("classic" | "quorum"));
    if is_operator && (is_type || (METADATA_KEYS.contains(&name) && value.as_text().is_some())) {
        return Ok(());
    }
    Err(format!("{DECLARATIONS} take only an operator policy with {DEFAULT_QUEUE_TYPE} classic or quorum"))
}

fn refusal(name: &str, value: &AmqpValue, problem: &str) -> String {
    match &value.value {
        Some(Value::Text(text)) => format!("{name}: the string '{}' {problem}", shown(text)),
        Some(Value::Other(_)) => format!("{name}: a fraction, a list or a table {problem}"),
        _ => format!("{name}: {value} {problem}"),
    }
}

fn check_entry(name: &str, value: &AmqpValue, is_operator: bool) -> Result<(), String> {
    let place = if is_operator { Place::OperatorPolicy } else { Place::Policy };
    match keys::find(place, name).map(|key| key.treatment) {
        Some(Treatment::Refused(why)) => return Err(format!("the key '{name}' {why}")),
        Some(_) => {}
        None => {
            let honoured = KEYS.iter().filter(|key| key.is_honoured() && key.places.contains(&place));
            let names = Vec::from_iter(honoured.map(|key| key.name)).join(", ");
            let place = if is_operator { " in an operator policy" } else { "" };
            return Err(format!("the key '{}' is not supported{place}; use {names}", shown(name)));
        }
    }
    let refuse = |problem: &str| refusal(name, value, problem);
    if name == ALTERNATE_EXCHANGE && value.as_text().is_none() {
        return Err(refuse("is not a string"));
    }
    let set = policy_settings(name, value).map_err(|problem| refuse(&problem))?;
    settings::parse(TopicKind::Queue, &set, &TopicLimits::WIDEST).map(drop).map_err(|error| error.message)
}

/// The policies of all namespaces. Cloning it copies none.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Policies {
    /// By namespace, kind and name.
    pub(super) all: PagedMap<Arc<[u8]>, Arc<Policy>>,
    /// Their stored size.
    pub(super) bytes: usize,
}

fn key(namespace: &str, is_operator: bool, name: &str) -> Vec<u8> {
    [namespace.as_bytes(), b"/", &[u8::from(is_operator)], name.as_bytes()].concat()
}

impl Policies {
    pub(super) fn get(&self, namespace: &str, is_operator: bool, name: &str) -> Option<&Arc<Policy>> {
        self.all.get(&key(namespace, is_operator, name)[..])
    }

    /// The [`policy_features`] of all.
    pub(crate) fn features(&self) -> u64 {
        self.all.values().fold(0, |all, policy| all | policy_features(&policy.definition))
    }

    /// A namespace's policies of one kind, the highest rank first.
    pub fn ranked(&self, namespace: &str, is_operator: bool) -> Vec<&Arc<Policy>> {
        let mut ranked = Vec::from_iter(with_prefix(&self.all, &key(namespace, is_operator, "")));
        ranked.sort_unstable_by(|one, other| other.rank().cmp(&one.rank()));
        ranked
    }

    /// The [`DEFAULT_QUEUE_TYPE`] for a name.
    pub fn default_queue_type(&self, namespace: &str, name: &str) -> Option<&str> {
        self.property(namespace, name, DEFAULT_QUEUE_TYPE)
    }

    /// The value of a key in the policies for [`DECLARATIONS`] that match a name.
    pub fn property(&self, namespace: &str, name: &str, key: &str) -> Option<&str> {
        let ranked = self.ranked(namespace, true).into_iter();
        let mut matching = ranked.filter(|one| one.definition.apply_to == DECLARATIONS && one.pattern.is_match(name));
        matching.find_map(|policy| policy.definition.definition.get(key))?.as_text()
    }

    /// A new queue's declaration with its default type. As in RabbitMQ, a temporary queue stays classic.
    pub fn typed(&self, mut queue: AmqpQueue) -> AmqpQueue {
        let is_lasting = queue.durable && !queue.exclusive && !queue.auto_delete;
        if is_lasting && let Some(kind) = self.default_queue_type(&queue.namespace, &queue.name) {
            queue.arguments.entry(QUEUE_TYPE.into()).or_insert_with(|| kind.into());
        }
        queue
    }

    /// The policy of an exchange.
    pub fn of_exchange(&self, namespace: &str, name: &str) -> Option<&AmqpPolicy> {
        let covers = |policy: &&Arc<Policy>| {
            matches!(policy.definition.apply_to.as_str(), "all" | "exchanges") && policy.pattern.is_match(name)
        };
        self.ranked(namespace, false).into_iter().find(covers).map(|policy| &policy.definition)
    }

    /// The alternate exchange in an exchange's policy. Few policies have one, so this seldom has to rank them.
    pub(super) fn alternate_of(&self, namespace: &str, name: &str) -> Option<&AmqpValue> {
        with_prefix(&self.all, &key(namespace, false, ""))
            .find(|one| one.definition.definition.contains_key(ALTERNATE_EXCHANGE) && one.pattern.is_match(name))?;
        self.of_exchange(namespace, name)?.definition.get(ALTERNATE_EXCHANGE)
    }

    /// Checks that a namespace may get another one.
    pub(super) fn check_capacity(&self, namespace: &str) -> Result<(), Error> {
        check_count("policies", self.all.values().len(), MAX_POLICIES)?;
        if with_prefix(&self.all, format!("{namespace}/").as_bytes()).count() < MAX_NAMESPACE_POLICIES {
            return Ok(());
        }
        let message = format!("{namespace} has reached the limit of {MAX_NAMESPACE_POLICIES} policies; merge some");
        Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_NAMESPACE_POLICIES as u64))
    }

    pub(crate) fn put(&mut self, policy: Policy) {
        self.remove(&policy.definition);
        self.bytes += stored_bytes(&policy.definition);
        let AmqpPolicy { namespace, name, is_operator, .. } = &policy.definition;
        let key = key(namespace, *is_operator, name);
        self.all.insert(key.into(), Arc::new(policy));
    }

    pub(crate) fn remove(&mut self, AmqpPolicy { namespace, name, is_operator, .. }: &AmqpPolicy) {
        let former = self.all.remove(&key(namespace, *is_operator, name)[..]);
        self.bytes -= former.map_or(0, |former| stored_bytes(&former.definition));
    }
}
