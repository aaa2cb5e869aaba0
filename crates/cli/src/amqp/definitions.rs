//! Reads the JSON that `rabbitmqctl export_definitions` and RabbitMQ's management UI write.

use lockgate_wire::amqp::{Arguments, namespace_of};
use lockgate_wire::proto::{AmqpBinding, AmqpExchange, AmqpQueue, AmqpValue};
use serde_json::Value;

use crate::escape::quoted;

/// The sections that are imported, in the order in which they depend on each other.
pub(super) const SECTIONS: [&str; 3] = ["exchanges", "queues", "bindings"];

/// The other sections: what an entry is, the field that names it, and what to do instead.
const UNSUPPORTED: [(&str, &str, &str, &str); 5] = [
    ("users", "user", "name", "password hashes do not carry over; use `lockgate user create`"),
    ("permissions", "permissions of", "user", "use `lockgate user grant`"),
    ("topic_permissions", "topic permissions of", "user", "grants apply to queues, not to routing keys"),
    ("policies", "policy", "name", "policies are not supported; use queue arguments or `lockgate topic alter`"),
    ("parameters", "parameter", "name", "federation, shovels, limits and operator policies are not supported"),
];

/// One thing to create.
#[derive(Clone)]
pub(super) enum Definition {
    Exchange(AmqpExchange),
    Queue(AmqpQueue),
    Binding(AmqpBinding),
}

/// Where the definitions go.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) tenant: &'a str,
    /// For entries that name none, as in the export of one virtual host.
    pub(super) vhost: &'a str,
}

/// A file of definitions.
pub(super) struct Export(Value);

impl Export {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected the JSON of `rabbitmqctl export_definitions`";
        if text.trim().is_empty() {
            return Err(format!("the file is empty; {EXPECTED}"));
        }
        let root: Value = serde_json::from_str(text).map_err(|error| format!("{error}; {EXPECTED}"))?;
        let names = SECTIONS.into_iter().chain(["vhosts"]).chain(UNSUPPORTED.map(|(name, ..)| name));
        let present: Vec<&str> = names.filter(|name| !root[*name].is_null()).collect();
        if present.is_empty() {
            return Err(format!("the file has no queues, exchanges or bindings; {EXPECTED}"));
        }
        match present.into_iter().find(|name| !root[*name].is_array()) {
            Some(name) => Err(format!("`{name}` is not an array; {EXPECTED}")),
            None => Ok(Self(root)),
        }
    }

    fn section(&self, name: &str) -> &[Value] {
        self.0[name].as_array().map(Vec::as_slice).unwrap_or_default()
    }

    /// The entries of one of [`SECTIONS`], each with its description, except those that every virtual host has.
    pub(super) fn entries(&self, section: &str, target: Target<'_>) -> Vec<(String, Result<Definition, String>)> {
        let is_predeclared = |entry: &Value| match section {
            "exchanges" => entry["name"].as_str().is_some_and(|name| name.is_empty() || name.starts_with("amq.")),
            "bindings" => entry["source"] == "",
            _ => false,
        };
        let declared = self.section(section).iter().enumerate().filter(|(_, entry)| !is_predeclared(entry));
        let read = |(at, entry): (usize, &Value)| {
            let name = |field: &str| entry[field].as_str().map_or_else(|| format!("number {}", at + 1), quoted);
            let (what, definition) = match section {
                "exchanges" => (format!("exchange {}", name("name")), exchange(entry, target)),
                "queues" => (format!("queue {}", name("name")), queue(entry, target)),
                _ => (format!("binding of {} to {}", name("destination"), name("source")), binding(entry, target)),
            };
            (what + &location(entry), definition)
        };
        declared.map(read).collect()
    }

    /// What has no counterpart here, each with the remedy.
    pub(super) fn unsupported(&self) -> Vec<(String, String)> {
        let mut all = Vec::new();
        for (section, what, field, remedy) in UNSUPPORTED {
            for entry in self.section(section) {
                let name = quoted(entry[field].as_str().unwrap_or_default());
                all.push((format!("{what} {name}{}", location(entry)), remedy.to_owned()));
            }
        }
        all
    }
}

fn location(entry: &Value) -> String {
    entry["vhost"].as_str().map(|vhost| format!(" in vhost {}", quoted(vhost))).unwrap_or_default()
}

fn exchange(entry: &Value, target: Target<'_>) -> Result<Definition, String> {
    Ok(Definition::Exchange(AmqpExchange {
        name: text(entry, "name", None)?,
        namespace: namespace(entry, target)?,
        kind: text(entry, "type", Some("direct"))?,
        durable: flag(entry, "durable", true)?,
        auto_delete: flag(entry, "auto_delete", false)?,
        internal: flag(entry, "internal", false)?,
        arguments: arguments(entry)?,
    }))
}

fn queue(entry: &Value, target: Target<'_>) -> Result<Definition, String> {
    let (name, mut arguments) = (text(entry, "name", None)?, arguments(entry)?);
    if let Some(kind @ ("quorum" | "stream")) = entry["type"].as_str() {
        arguments.entry("x-queue-type".to_owned()).or_insert_with(|| kind.into());
    }
    Ok(Definition::Queue(AmqpQueue {
        name,
        namespace: namespace(entry, target)?,
        durable: flag(entry, "durable", true)?,
        exclusive: false,
        auto_delete: flag(entry, "auto_delete", false)?,
        arguments,
    }))
}

fn binding(entry: &Value, target: Target<'_>) -> Result<Definition, String> {
    let to_exchange = match text(entry, "destination_type", Some("queue"))?.as_str() {
        "queue" => false,
        "exchange" => true,
        other => return Err(format!("`destination_type` is {}; expected queue or exchange", quoted(other))),
    };
    Ok(Definition::Binding(AmqpBinding {
        source: text(entry, "source", None)?,
        destination: text(entry, "destination", None)?,
        namespace: namespace(entry, target)?,
        to_exchange,
        routing_key: text(entry, "routing_key", Some(""))?,
        arguments: arguments(entry)?,
    }))
}

fn namespace(entry: &Value, target: Target<'_>) -> Result<String, String> {
    namespace_of(&text(entry, "vhost", Some(target.vhost))?, target.tenant).map_err(|error| error.message)
}

fn text(entry: &Value, field: &str, default: Option<&str>) -> Result<String, String> {
    match (&entry[field], default) {
        (Value::String(text), _) => Ok(text.clone()),
        (Value::Null, Some(default)) => Ok(default.to_owned()),
        (Value::Null, None) => Err(format!("it has no `{field}`")),
        (other, _) => Err(format!("`{field}` is {}; expected a string", quoted(other.to_string()))),
    }
}

fn flag(entry: &Value, field: &str, default: bool) -> Result<bool, String> {
    match &entry[field] {
        Value::Bool(flag) => Ok(*flag),
        Value::String(text) if text == "true" || text == "false" => Ok(text == "true"),
        Value::Null => Ok(default),
        other => Err(format!("`{field}` is {}; expected true or false", quoted(other.to_string()))),
    }
}

fn arguments(entry: &Value) -> Result<Arguments, String> {
    let convert = |(name, value): (&String, &Value)| match scalar(value) {
        Some(value) => Ok((name.clone(), value)),
        None => Err(format!(
            "argument {} is {}; only strings, integers and booleans can be imported",
            quoted(name),
            quoted(value.to_string())
        )),
    };
    match &entry["arguments"] {
        Value::Object(arguments) => arguments.iter().map(convert).collect(),
        Value::Null => Ok(Arguments::new()),
        // Some versions write an empty table as an array.
        Value::Array(items) if items.is_empty() => Ok(Arguments::new()),
        other => Err(format!("`arguments` is {}; expected an object", quoted(other.to_string()))),
    }
}

/// `None` for a fraction, an array or an object.
pub(super) fn scalar(value: &Value) -> Option<AmqpValue> {
    /// Up to this, a float holds every integer.
    const EXACT: f64 = 9e15;
    match value {
        Value::Null => Some(AmqpValue::default()),
        Value::Bool(flag) => Some((*flag).into()),
        Value::String(text) => Some(text.as_str().into()),
        Value::Number(number) => {
            let whole = number.as_f64().filter(|float| float.fract() == 0.0 && float.abs() < EXACT);
            number.as_i64().or(whole.map(|float| float as i64)).map(AmqpValue::from)
        }
        Value::Array(_) | Value::Object(_) => None,
    }
}
