//! The arguments of declarations: their checks, the topic settings that they stand for, and their equivalence.
//!
//! The [table of keys](super::keys) says which of them are honoured.

use std::collections::BTreeMap;

use lockgate_wire::Error;
use lockgate_wire::amqp::{Arguments, MAX_NAME_BYTES};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{AmqpExchange, AmqpQueue, AmqpValue};
use prost::Message;

use super::change::{described, invalid};
use super::consistent_hash;
use super::definitions::{CONSISTENT_HASH, DELAYED, KINDS};
use super::keys::{self, NATIVE_PREFIX, Place, QueueType, Treatment, argument_problem};
use crate::limits::MAX_ARGUMENT_BYTES;
use crate::settings::{self, TopicLimits, text_value};
use crate::{TopicKind, TopicView};

pub(super) const ALTERNATE_EXCHANGE: &str = "alternate-exchange";
pub(super) const MATCH: &str = "x-match";
/// The default of a quorum queue, which a policy may raise.
pub(super) const QUORUM_DELIVERY_LIMIT: u64 = 20;
const DELAYED_TYPE: &str = "x-delayed-type";
pub(super) const QUEUE_TYPE: &str = "x-queue-type";
const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_LETTER_ROUTING_KEY: &str = "x-dead-letter-routing-key";

/// What may follow [`NATIVE_PREFIX`], spelled with hyphens or underscores.
const NATIVE_SETTINGS: [&str; 13] = [
    "ordering",
    "lookahead",
    "dedup_window_ms",
    "dedup_max_ids",
    "max_attempts",
    "retry_backoff_ms",
    "retry_backoff_max_ms",
    "max_bytes",
    "max_messages",
    "overflow",
    "max_batch_bytes",
    "fsync",
    "require",
];

/// RabbitMQ redelivers at once and without limit.
const DEFAULTS: [(&str, &str); 3] = [("max_attempts", "0"), ("retry_backoff_ms", "0"), ("isolate_suspects", "false")];

/// The longest time to live that RabbitMQ accepts: ten years.
const MAX_TTL_MS: i64 = 315_360_000_000;
/// Higher length limits cannot be reached, and mean the same.
const MAX_LENGTH: i64 = 1_000_000_000_000;
const MAX_ATTEMPTS: i64 = 65_535;

/// The first respect in which a redeclaration differs. The values are quoted, or `none`.
pub(super) struct Difference {
    pub(super) name: String,
    pub(super) received: String,
    pub(super) current: String,
}

/// The settings of a declared queue's topic.
pub fn queue_settings(queue: &AmqpQueue) -> Result<BTreeMap<String, String>, Error> {
    let defaults = DEFAULTS.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(defaults.chain(requested_settings(queue)?).collect())
}

/// What a new quorum queue has without an argument, as in RabbitMQ 4.2: a delivery limit of 20, and priorities from 5
/// on ahead of the others. They need the cluster feature "amqp policies".
pub fn quorum_defaults(queue: &AmqpQueue, settings: &mut BTreeMap<String, String>) {
    if queue_type(queue) != QueueType::Quorum {
        return;
    }
    let is_ordered = settings.contains_key("max_priority") || settings.contains_key("ordering");
    let attempts = (QUORUM_DELIVERY_LIMIT + 1).to_string();
    let limit = (!limits_attempts(queue)).then_some([("max_attempts", attempts.as_str()), ("count_requeues", "true")]);
    let priorities = (!is_ordered).then_some([("max_priority", "1"), ("priority_step", "5")]);
    settings.extend(limit.into_iter().chain(priorities).flatten().map(|(name, value)| (name.into(), value.into())));
}

pub(super) fn queue_type(queue: &AmqpQueue) -> QueueType {
    match queue.arguments.get(QUEUE_TYPE).and_then(AmqpValue::as_text) {
        Some("quorum") => QueueType::Quorum,
        _ => QueueType::Classic,
    }
}

/// Whether an argument sets `max_attempts`.
pub(super) fn limits_attempts(queue: &AmqpQueue) -> bool {
    let names = ["x-delivery-limit", "x-lockgate-max-attempts", "x-lockgate-max_attempts"];
    names.into_iter().any(|name| queue.arguments.contains_key(name))
}

/// The settings for one key of a policy, or what is wrong with its value.
pub(super) fn policy_settings(key: &str, value: &AmqpValue) -> Result<BTreeMap<String, String>, String> {
    if keys::find(Place::Policy, key).is_none_or(|key| key.treatment != Treatment::Setting) {
        return Ok(BTreeMap::new());
    }
    Ok(settings_of(&format!("x-{key}"), value)?.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

/// The settings that the declaration itself asks for.
fn requested_settings(queue: &AmqpQueue) -> Result<BTreeMap<String, String>, Error> {
    check_size(&queue.arguments)?;
    let mut set = BTreeMap::new();
    for (name, value) in &queue.arguments {
        let refuse = |problem: String| invalid_argument(queue, name, &problem);
        if name == DEAD_LETTER_ROUTING_KEY && !queue.arguments.contains_key(DEAD_LETTER_EXCHANGE) {
            return Err(refuse(format!("needs {DEAD_LETTER_EXCHANGE}")));
        }
        let settings = settings_of(name, value).map_err(refuse)?;
        set.extend(settings.into_iter().map(|(name, value)| (name.to_owned(), value)));
    }
    if queue.auto_delete {
        set.insert("auto_delete".to_owned(), "true".to_owned());
    }
    Ok(set)
}

/// Refuses the arguments that cannot be honoured, unless the existing queue has them already.
pub(super) fn check_supported(queue: &AmqpQueue, existing: Option<&TopicView>) -> Result<(), Error> {
    let stored = existing.and_then(|topic| topic.amqp.as_ref()).map(|declaration| &declaration.queue.arguments);
    for (name, value) in &queue.arguments {
        if stored.and_then(|stored| stored.get(name)) != Some(value)
            && let Some(problem) = argument_problem(Place::Queue, name, value)
        {
            return Err(invalid_argument(queue, name, &problem));
        }
    }
    Ok(())
}

fn invalid_argument(queue: &AmqpQueue, name: &str, problem: &str) -> Error {
    let (value, queue) = (quoted(queue.arguments.get(name)), described("queue", &queue.namespace, &queue.name));
    invalid(format!("invalid arg '{}' for {queue}: {value} {problem}", shown(name)))
}

/// The settings for one argument, or what is wrong with its value.
fn settings_of(name: &str, value: &AmqpValue) -> Result<Vec<(&'static str, String)>, String> {
    let number = |min: i64, max: i64| {
        let number = value.as_integer().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("is not an integer from {min} to {max}"))
    };
    let length = || number(0, i64::MAX).map(|length| length.min(MAX_LENGTH).to_string());
    let short_text = || {
        let text = value.as_text().filter(|text| text.len() <= MAX_NAME_BYTES);
        text.map(text_value).ok_or_else(|| format!("is not a string of at most {MAX_NAME_BYTES} bytes"))
    };
    let setting = match name {
        "x-message-ttl" => ("message_ttl_ms", number(0, MAX_TTL_MS)?.to_string()),
        "x-expires" => ("idle_expiry_ms", number(1, MAX_TTL_MS)?.to_string()),
        "x-max-length" => ("max_ready_messages", length()?),
        "x-max-length-bytes" => ("max_ready_bytes", length()?),
        "x-max-priority" => ("max_priority", number(0, 255)?.to_string()),
        "x-single-active-consumer" => ("exclusive", value.as_flag().ok_or("is not a boolean")?.to_string()),
        "x-overflow" => match value.as_text() {
            Some("drop-head") => ("ready_overflow", "drop_head".to_owned()),
            Some("reject-publish") => ("ready_overflow", "reject".to_owned()),
            Some("reject-publish-dlx") => ("ready_overflow", "reject_dead_letter".to_owned()),
            _ => return Err("is not drop-head, reject-publish or reject-publish-dlx".into()),
        },
        "x-delivery-limit" => {
            let limit = value.as_integer().ok_or("is not an integer")?;
            let attempts = if limit < 0 { 0 } else { limit.min(MAX_ATTEMPTS - 1) + 1 };
            return Ok(vec![("max_attempts", attempts.to_string()), ("count_requeues", (limit >= 0).to_string())]);
        }
        DEAD_LETTER_EXCHANGE => ("dead_letter_exchange", short_text()?),
        DEAD_LETTER_ROUTING_KEY => ("dead_letter_routing_key", short_text()?),
        QUEUE_TYPE if !matches!(value.as_text(), Some("classic" | "quorum")) => {
            return Err("is not supported; use classic or quorum".into());
        }
        _ => {
            let Some(wanted) = name.strip_prefix(NATIVE_PREFIX).map(|rest| rest.replace('-', "_")) else {
                return Ok(Vec::new());
            };
            let known = NATIVE_SETTINGS.into_iter().find(|known| *known == wanted);
            (known.ok_or_else(|| format!("is for none of {}", NATIVE_SETTINGS.join(", ")))?, value.to_string())
        }
    };
    Ok(vec![setting])
}

pub(super) fn check_size(arguments: &Arguments) -> Result<(), Error> {
    let bytes: usize = arguments.iter().map(|(name, value)| name.len() + value.encoded_len()).sum();
    if bytes <= MAX_ARGUMENT_BYTES {
        return Ok(());
    }
    let error = invalid(format!("the arguments have {bytes} bytes; at most {MAX_ARGUMENT_BYTES} are allowed"));
    Err(error.with_limit(MAX_ARGUMENT_BYTES as u64))
}

/// The type by which an exchange matches its bindings.
pub(super) fn routing_kind(exchange: &AmqpExchange) -> &str {
    match exchange.kind.as_str() {
        DELAYED => exchange.arguments.get(DELAYED_TYPE).and_then(AmqpValue::as_text).unwrap_or_default(),
        kind => kind,
    }
}

pub(super) fn check_exchange(exchange: &AmqpExchange) -> Result<(), Error> {
    match routing_kind(exchange) {
        CONSISTENT_HASH => consistent_hash::check_arguments(&exchange.arguments)?,
        kind if kind != DELAYED && KINDS.contains(&kind) => {}
        _ => {
            let (value, known) = (quoted(exchange.arguments.get(DELAYED_TYPE)), KINDS[..KINDS.len() - 1].join(", "));
            return Err(invalid(format!("invalid arg '{DELAYED_TYPE}': {value} is not one of {known}")));
        }
    }
    match exchange.arguments.get(ALTERNATE_EXCHANGE) {
        Some(value) if value.as_text().is_none() => {
            let (exchange, value) = (described("exchange", &exchange.namespace, &exchange.name), quoted(Some(value)));
            Err(invalid(format!("invalid arg '{ALTERNATE_EXCHANGE}' for {exchange}: {value} is not a string")))
        }
        _ => check_size(&exchange.arguments),
    }
}

/// Checks the arguments of a binding to a headers exchange.
pub(super) fn check_match(arguments: &Arguments) -> Result<(), Error> {
    match arguments.get(MATCH) {
        Some(mode) if !matches!(mode.as_text(), Some("all" | "any" | "all-with-x" | "any-with-x")) => Err(invalid(
            format!("invalid {MATCH} field value {}; expected all, any, all-with-x or any-with-x", quoted(Some(mode))),
        )),
        _ => Ok(()),
    }
}

pub(super) fn exchange_difference(received: &AmqpExchange, current: &AmqpExchange) -> Option<Difference> {
    let alternate = |exchange: &AmqpExchange| exchange.arguments.get(ALTERNATE_EXCHANGE).cloned();
    differs("type", received.kind.as_str(), current.kind.as_str())
        .or_else(|| differs(DELAYED_TYPE, routing_kind(received), routing_kind(current)))
        .or_else(|| differs("durable", received.durable, current.durable))
        .or_else(|| differs("internal", received.internal, current.internal))
        .or_else(|| differs("auto_delete", received.auto_delete, current.auto_delete))
        .or_else(|| argument_differs(ALTERNATE_EXCHANGE, alternate(received).as_ref(), alternate(current).as_ref()))
}

pub(super) fn queue_difference(received: &AmqpQueue, topic: &TopicView) -> Result<Option<Difference>, Error> {
    let Some(declaration) = &topic.amqp else { return native_difference(received, topic) };
    let current = &declaration.queue;
    // A declaration without a type matches any: an imported queue may have had it from its virtual host's default.
    let kind = current.arguments.get(QUEUE_TYPE).cloned().unwrap_or_else(|| "classic".into());
    let names = received.arguments.keys().chain(current.arguments.keys());
    let is_compared = |name: &str| keys::find(Place::Queue, name).is_some_and(|key| key.is_compared);
    let mut compared = names.filter(|name| is_compared(name) || name.starts_with(NATIVE_PREFIX));
    Ok(differs("durable", received.durable, current.durable)
        .or_else(|| differs("auto_delete", received.auto_delete, current.auto_delete))
        .or_else(|| {
            compared.find_map(|name| argument_differs(name, received.arguments.get(name), current.arguments.get(name)))
        })
        .or_else(|| differs(QUEUE_TYPE, received.arguments.get(QUEUE_TYPE)?.clone(), kind)))
}

/// A queue that another protocol created is equivalent if it has every setting that the declaration asks for.
fn native_difference(received: &AmqpQueue, topic: &TopicView) -> Result<Option<Difference>, Error> {
    let needs_declaration = |name: &str| {
        keys::find(Place::Queue, name).is_some_and(|key| key.is_compared && key.treatment != Treatment::Setting)
    };
    if let Some((name, value)) = received.arguments.iter().find(|(name, _)| needs_declaration(name)) {
        return Ok(argument_differs(name, Some(value), None));
    }
    let wanted =
        settings::alter(TopicKind::Queue, &topic.config, &requested_settings(received)?, &TopicLimits::WIDEST)?;
    let [wanted, current] = [&wanted, &topic.config].map(|config| settings::describe(TopicKind::Queue, config));
    Ok(wanted.iter().zip(&current).find_map(|(one, other)| differs(one.name, one.value.as_str(), other.value.as_str())))
}

fn differs<T: Into<AmqpValue>>(name: &str, received: T, current: T) -> Option<Difference> {
    argument_differs(name, Some(&received.into()), Some(&current.into()))
}

fn argument_differs(name: &str, received: Option<&AmqpValue>, current: Option<&AmqpValue>) -> Option<Difference> {
    (received != current).then(|| Difference {
        name: shown(name),
        received: quoted(received),
        current: quoted(current),
    })
}

pub(super) fn quoted(value: Option<&AmqpValue>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| format!("'{}'", shown(&value.to_string())))
}
