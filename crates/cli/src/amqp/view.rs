//! AMQP's definitions as text and as JSON. Names are any text, so the text escapes them.

use lockgate_wire::amqp::{Arguments, vhost_of};
use lockgate_wire::proto::{AmqpBinding, AmqpExchange, AmqpValue, ListedAmqpQueue};
use serde_json::{Map, Value, json};

use crate::escape::line;
use crate::output;

pub(super) fn exchanges_text(exchanges: &[AmqpExchange]) -> String {
    let row = |one: &AmqpExchange| {
        let flags = flags([(one.durable, "durable"), (one.auto_delete, "auto-delete"), (one.internal, "internal")]);
        [vhost_of(&one.namespace).to_owned(), line(&one.name), one.kind.clone(), flags, arguments_text(&one.arguments)]
    };
    output::table(["VHOST", "NAME", "TYPE", "FLAGS", "ARGUMENTS"], exchanges.iter().map(row))
}

pub(super) fn exchanges_json(exchanges: &[AmqpExchange]) -> Value {
    let exchange = |one: &AmqpExchange| {
        json!({
            "namespace": one.namespace, "name": one.name, "kind": one.kind, "durable": one.durable,
            "auto_delete": one.auto_delete, "internal": one.internal, "arguments": arguments_json(&one.arguments),
        })
    };
    json!({ "exchanges": exchanges.iter().map(exchange).collect::<Value>() })
}

pub(super) fn bindings_text(bindings: &[AmqpBinding]) -> String {
    let row = |one: &AmqpBinding| {
        [
            vhost_of(&one.namespace).to_owned(),
            line(&one.source),
            format!("{} {}", if one.to_exchange { "exchange" } else { "queue" }, line(&one.destination)),
            line(&one.routing_key),
            arguments_text(&one.arguments),
        ]
    };
    output::table(["VHOST", "SOURCE", "DESTINATION", "ROUTING KEY", "ARGUMENTS"], bindings.iter().map(row))
}

pub(super) fn bindings_json(bindings: &[AmqpBinding]) -> Value {
    json!({ "bindings": bindings.iter().map(binding_json).collect::<Value>() })
}

pub(super) fn binding_json(one: &AmqpBinding) -> Value {
    json!({
        "namespace": one.namespace, "source": one.source, "destination": one.destination, "to_exchange": one.to_exchange,
        "routing_key": one.routing_key, "arguments": arguments_json(&one.arguments),
    })
}

pub(super) fn queues_text(queues: &[ListedAmqpQueue]) -> String {
    let row = |listed: &ListedAmqpQueue| {
        let one = listed.queue.as_ref()?;
        let flags = flags([(one.durable, "durable"), (one.auto_delete, "auto-delete"), (one.exclusive, "exclusive")]);
        let topic = listed.topic.strip_prefix("default/default/").unwrap_or(&listed.topic).to_owned();
        Some([vhost_of(&one.namespace).to_owned(), line(&one.name), topic, flags, arguments_text(&one.arguments)])
    };
    output::table(["VHOST", "NAME", "TOPIC", "FLAGS", "ARGUMENTS"], queues.iter().filter_map(row))
}

pub(super) fn queues_json(queues: &[ListedAmqpQueue]) -> Value {
    let queue = |listed: &ListedAmqpQueue| {
        let (one, owner_node) = (listed.queue.as_ref()?, (listed.owner_node > 0).then_some(listed.owner_node));
        Some(json!({
            "namespace": one.namespace, "name": one.name, "topic": listed.topic, "durable": one.durable,
            "exclusive": one.exclusive, "auto_delete": one.auto_delete, "arguments": arguments_json(&one.arguments),
            "owner_node": owner_node,
        }))
    };
    json!({ "queues": queues.iter().filter_map(queue).collect::<Value>() })
}

fn flags(flags: [(bool, &str); 3]) -> String {
    let set: Vec<&str> = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect();
    if set.is_empty() { "-".to_owned() } else { set.join(",") }
}

fn arguments_text(arguments: &Arguments) -> String {
    line(&arguments.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" "))
}

fn arguments_json(arguments: &Arguments) -> Map<String, Value> {
    let convert = |value: &AmqpValue| match (value.as_integer(), value.as_flag(), &value.value) {
        (Some(number), ..) => json!(number),
        (_, Some(flag), _) => json!(flag),
        (.., Some(_)) => json!(value.to_string()),
        (.., None) => Value::Null,
    };
    arguments.iter().map(|(name, value)| (name.clone(), convert(value))).collect()
}
