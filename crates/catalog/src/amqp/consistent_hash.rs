//! The exchange type `x-consistent-hash`. A binding's routing key is its weight.
//!
//! It uses weighted rendezvous hashing on the destinations' names. That needs no ring, does not depend on the order of
//! the bindings, and moves only the keys that a binding gains or loses.

use std::sync::Arc;

use lockgate_wire::amqp::Arguments;
use lockgate_wire::name::shown;
use lockgate_wire::partitioner::fingerprint;
use lockgate_wire::proto::AmqpValue;
use lockgate_wire::{Error, amqp_headers};

use super::arguments::quoted;
use super::change::invalid;
use super::definitions::Binding;
use super::route::Envelope;

const HEADER: &str = "hash-header";
const PROPERTY: &str = "hash-property";

pub(super) fn check_arguments(arguments: &Arguments) -> Result<(), Error> {
    let problem = match (arguments.get(HEADER), arguments.get(PROPERTY)) {
        (Some(_), Some(_)) => format!("{HEADER} and {PROPERTY} are mutually exclusive"),
        (Some(name), _) if name.as_text().is_none() => format!("{HEADER} {} is not a string", quoted(Some(name))),
        (_, Some(name)) if !matches!(name.as_text(), Some("correlation_id" | "message_id" | "timestamp")) => {
            format!("{PROPERTY} {} is not correlation_id, message_id or timestamp", quoted(Some(name)))
        }
        _ => return Ok(()),
    };
    Err(invalid(problem))
}

pub(super) fn weight(routing_key: &str) -> Result<u32, Error> {
    routing_key.parse().ok().filter(|weight| *weight > 0).ok_or_else(|| {
        invalid(format!(
            "the binding key '{}' is a weight, and must be an integer from 1 to {}",
            shown(routing_key),
            u32::MAX
        ))
    })
}

/// What an exchange hashes. A missing header or property counts as empty.
pub(super) fn key<'h>(
    arguments: &Arguments,
    envelope: Envelope<'_>,
    headers: impl FnOnce() -> &'h Arguments,
) -> Vec<u8> {
    match [HEADER, PROPERTY].map(|name| arguments.get(name).and_then(AmqpValue::as_text)) {
        [Some(name), _] => headers().get(name).map(ToString::to_string).unwrap_or_default().into(),
        [_, Some(name)] => {
            // The call tells the publisher that the route depends on the message.
            headers();
            amqp_headers::property(envelope.properties, name).unwrap_or_default().to_vec()
        }
        _ => envelope.routing_keys.concat().into(),
    }
}

pub(super) fn select<'v>(bindings: impl Iterator<Item = &'v Arc<Binding>>, key: &[u8]) -> Option<&'v Arc<Binding>> {
    let key = fingerprint(key);
    let scored = bindings.map(|binding| {
        let hash = fingerprint(
            &key.rotate_left(1).wrapping_add(fingerprint(binding.definition.destination.as_bytes())).to_le_bytes(),
        );
        let uniform = (f64::from(hash as u32) + 0.5) / (f64::from(u32::MAX) + 1.0);
        (f64::from(weight(&binding.definition.routing_key).unwrap_or(1)) / -uniform.ln(), binding)
    });
    scored.max_by(|(one, _), (other, _)| one.total_cmp(other)).map(|(_, binding)| binding)
}
