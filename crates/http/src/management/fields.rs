//! Reads RabbitMQ's JSON objects, which are the same in request bodies and in exported definitions.

use lockgate_amqp::text::{Object, arguments_from_json};
use lockgate_wire::amqp::Arguments;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{AmqpExchange, AmqpPolicy, AmqpQueue};
use lockgate_wire::{Error, ErrorKind};
use serde_json::Value;

/// Up to this, a float holds every integer.
const EXACT: f64 = 9e15;

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}

pub(super) fn unexpected(field: &str, value: &Value, expected: &str) -> Error {
    invalid(match value {
        Value::Null => format!("`{field}` is missing; expected {expected}"),
        Value::String(text) => format!("`{field}` is `{}`; expected {expected}", shown(text)),
        other => format!("`{field}` is {}; expected {expected}", shown(&other.to_string())),
    })
}

pub(super) fn text<'a>(entry: &'a Value, field: &str, default: Option<&'a str>) -> Result<&'a str, Error> {
    let value = &entry[field];
    value.as_str().or(default.filter(|_| value.is_null())).ok_or_else(|| unexpected(field, value, "a string"))
}

/// rabbitmqadmin sends booleans and numbers as strings.
pub(super) fn flag(entry: &Value, field: &str, default: bool) -> Result<bool, Error> {
    match &entry[field] {
        Value::Bool(flag) => Ok(*flag),
        Value::String(text) if text == "true" || text == "false" => Ok(text == "true"),
        Value::Null => Ok(default),
        other => Err(unexpected(field, other, "true or false")),
    }
}

pub(super) fn integer(
    entry: &Value,
    field: &str,
    range: std::ops::RangeInclusive<i32>,
    default: Option<i32>,
) -> Result<i32, Error> {
    let number = match &entry[field] {
        Value::Null => default,
        Value::String(text) => text.parse().ok(),
        other => whole(other).and_then(|number| i32::try_from(number).ok()),
    };
    let error = || unexpected(field, &entry[field], &format!("an integer from {} to {}", range.start(), range.end()));
    number.filter(|number| range.contains(number)).ok_or_else(error)
}

fn whole(value: &Value) -> Option<i64> {
    let float = value.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT);
    value.as_i64().or(float.map(|float| float as i64))
}

/// RabbitMQ writes some empty objects as arrays.
pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Object::is_empty)
}

pub(super) fn object(field: &str, value: &Value) -> Result<Object, Error> {
    match value {
        Value::Object(object) => Ok(object.clone()),
        _ if is_empty(value) => Ok(Object::new()),
        _ => Err(unexpected(field, value, "an object")),
    }
}

/// Reads arguments or a policy's definition. A number without a fraction is an integer.
///
/// # Errors
/// The value of `field` is not an object, or exceeds a limit of AMQP's tables.
pub fn parse_table(field: &str, value: &Value) -> Result<Arguments, Error> {
    let mut table = object(field, value)?;
    for value in table.values_mut() {
        if let Some(number) = whole(value) {
            *value = number.into();
        }
    }
    arguments_from_json(&table)
}

pub(super) fn arguments(entry: &Value) -> Result<Arguments, Error> {
    parse_table("arguments", &entry["arguments"])
}

pub(super) fn exchange(
    entry: &Value,
    namespace: String,
    name: &str,
    default_durable: bool,
) -> Result<AmqpExchange, Error> {
    Ok(AmqpExchange {
        namespace,
        name: name.to_owned(),
        kind: text(entry, "type", Some("direct"))?.to_owned(),
        durable: flag(entry, "durable", default_durable)?,
        auto_delete: flag(entry, "auto_delete", false)?,
        internal: flag(entry, "internal", false)?,
        arguments: arguments(entry)?,
    })
}

pub(super) fn queue(entry: &Value, namespace: String, name: &str, default_durable: bool) -> Result<AmqpQueue, Error> {
    let mut arguments = arguments(entry)?;
    if let Some(kind @ ("quorum" | "stream")) = entry["type"].as_str() {
        arguments.entry("x-queue-type".to_owned()).or_insert_with(|| kind.into());
    }
    Ok(AmqpQueue {
        namespace,
        name: name.to_owned(),
        durable: flag(entry, "durable", default_durable)?,
        exclusive: false,
        auto_delete: flag(entry, "auto_delete", false)?,
        arguments,
    })
}

pub(super) fn policy(entry: &Value, namespace: String, name: &str, is_operator: bool) -> Result<AmqpPolicy, Error> {
    Ok(AmqpPolicy {
        namespace,
        name: name.to_owned(),
        is_operator,
        pattern: text(entry, "pattern", None)?.to_owned(),
        apply_to: text(entry, "apply-to", Some("all"))?.to_owned(),
        priority: integer(entry, "priority", i32::MIN..=i32::MAX, Some(0))?,
        definition: parse_table("definition", &entry["definition"])?,
    })
}
