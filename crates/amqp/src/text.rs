//! Messages and tables as JSON, for the HTTP API and the CLI.
//!
//! The names are those of RabbitMQ's management API. JSON has fewer types than AMQP: timestamps and decimals become
//! numbers, and bytes that are not UTF-8 become text with `\xNN` escapes.

use bytes::{BufMut, Bytes};
use lockgate_wire::amqp::{Arguments, MAX_NAME_BYTES};
use lockgate_wire::batch::{Record, RecordHeader};
use lockgate_wire::death::{Death, History};
use lockgate_wire::name::shown;
use lockgate_wire::proto::amqp_value::Value as Argument;
use lockgate_wire::queue::header;
use lockgate_wire::{Error, ErrorKind};
use serde_json::{Value as Json, json};

use crate::codec::{FRAME_MAX, FRAME_MIN, Properties, ShortStr, Table, TableBuilder, Value};
use crate::message::{Message, Publication, Sender, to_arguments};

/// A JSON object.
pub type Object = serde_json::Map<String, Json>;

/// Properties must fit one frame of a consumer's connection.
const MAX_PROPERTY_BYTES: usize = FRAME_MAX - FRAME_MIN;
/// Covers a frame and the longest death history. A native publisher can forge more, which JSON would multiply.
const MAX_DECODED_BYTES: usize = 4 * FRAME_MAX;

/// A record as an AMQP consumer gets it, without the body.
#[derive(Clone, Debug)]
pub struct Delivered {
    /// Empty for the default exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// Those that are set. `headers` includes `x-death`.
    pub properties: Object,
}

impl Delivered {
    /// Presents a record that `queue` delivers after `failures` counted attempts.
    pub fn of(record: &Record, queue: &str, failures: u32) -> Self {
        let message = Message::of(record.clone(), &queue.into(), failures);
        let properties = decode_properties(&message.properties).unwrap_or_default();
        Self { exchange: readable(&message.exchange), routing_key: readable(&message.routing_key), properties }
    }
}

/// Whether a record was published over AMQP, or has passed a dead-letter exchange.
pub fn is_amqp(record: &Record) -> bool {
    record.header(header::PROPERTIES).is_some() || record.header(header::DEATHS).is_some()
}

/// A record's death history, most recent first.
pub fn deaths(record: &Record) -> Vec<Json> {
    let convert = |death: Death| {
        json!({
            "queue": death.queue, "reason": death.reason, "count": death.count, "time_ms": death.time_ms,
            "exchange": death.exchange, "routing_keys": death.routing_keys,
            "original_expiration": death.original_expiration,
        })
    };
    History::of(record).deaths.into_iter().map(convert).collect()
}

/// The JSON text of a record header with properties or a death history. `None`: it is another header, or malformed.
pub fn header_text(name: &[u8], value: &[u8]) -> Option<String> {
    let json = match std::str::from_utf8(name).ok()? {
        header::PROPERTIES => Json::Object(decode_properties(value)?),
        header::DEATHS => {
            let only = RecordHeader { name: header::DEATHS.into(), value: Some(Bytes::copy_from_slice(value)) };
            let history = deaths(&Record { headers: vec![only], ..Record::default() });
            (!history.is_empty()).then_some(Json::Array(history))?
        }
        _ => return None,
    };
    Some(json.to_string())
}

/// A message to publish.
#[derive(Clone, Debug)]
pub struct Draft<'a> {
    /// Empty for the default exchange.
    pub exchange: &'a str,
    /// The routing key.
    pub routing_key: &'a str,
    /// As in [`Delivered::properties`]. A null one is not set.
    pub properties: &'a Object,
    /// The body.
    pub body: Bytes,
}

/// A valid message, and what routes it.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// What each of its queues stores.
    pub record: Record,
    /// The routing key, and those in the headers `CC` and `BCC`.
    pub routing_keys: Vec<String>,
    /// Encoded.
    pub properties: Bytes,
    /// For headers exchanges.
    pub headers: Arguments,
}

impl Draft<'_> {
    /// Builds the record that a connection of `user` would publish at this Unix time. `None` allows any `user_id`.
    ///
    /// # Errors
    /// A property is unknown or invalid, or a name or the properties are too long.
    pub fn prepare(self, user: Option<&str>, wall_ms: i64) -> Result<Prepared, Error> {
        let message = Message {
            exchange: short("the exchange's name", self.exchange)?,
            routing_key: short("the routing key", self.routing_key)?,
            properties: properties_from_json(self.properties)?.encode(),
            body: self.body,
        };
        check_size("the encoding of the properties", message.properties.len(), MAX_PROPERTY_BYTES)?;
        let sender =
            Sender { impersonates: &|| user.is_none(), user: user.unwrap_or_default(), reply_address: None, wall_ms };
        let publication = Publication::new(&message, &sender).map_err(|failure| invalid(failure.to_string()))?;
        Ok(Prepared {
            headers: to_arguments(&publication.headers),
            record: publication.record,
            routing_keys: std::iter::once(self.routing_key.to_owned()).chain(publication.copies).collect(),
            properties: publication.properties,
        })
    }
}

/// The arguments of a definition as JSON.
pub fn arguments_to_json(arguments: &Arguments) -> Object {
    table_to_json(&arguments_to_table(arguments))
}

/// The inverse of [`arguments_to_json`].
///
/// # Errors
/// A name is too long, an integer too large, or the nesting too deep.
pub fn arguments_from_json(object: &Object) -> Result<Arguments, Error> {
    table_from_json(object).map(|table| to_arguments(&table))
}

/// Arguments as a field table, which keeps their exact types. A malformed value becomes a string.
pub fn arguments_to_table(arguments: &Arguments) -> Table {
    let mut table = TableBuilder::default();
    for (name, argument) in arguments {
        match &argument.value {
            Some(Argument::Text(text)) => table.text(name, text),
            Some(Argument::Integer(number)) => table.integer(name, *number),
            Some(Argument::Flag(flag)) => table.flag(name, *flag),
            Some(Argument::Other(encoded)) => add_encoded(&mut table, name, encoded),
            None => add_encoded(&mut table, name, b"V"),
        };
    }
    table.build()
}

/// The inverse of [`arguments_to_table`].
pub fn arguments_from_table(table: &Table) -> Arguments {
    to_arguments(table)
}

fn add_encoded<'t>(table: &'t mut TableBuilder, name: &str, encoded: &[u8]) -> &'t mut TableBuilder {
    let unnamed = Table::decode([&[0_u8][..], encoded].concat().into()).unwrap_or_default();
    match unnamed.get("") {
        Some(value) => table.value(name, value),
        None => table.text(name, encoded),
    }
}

fn text_properties(properties: &mut Properties) -> [(&'static str, &mut Option<ShortStr>); 10] {
    [
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("expiration", &mut properties.expiration),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.kind),
        ("user_id", &mut properties.user_id),
        ("app_id", &mut properties.app_id),
        ("cluster_id", &mut properties.cluster_id),
    ]
}

fn decode_properties(encoded: &[u8]) -> Option<Object> {
    let bounded = (encoded.len() <= MAX_DECODED_BYTES).then(|| Bytes::copy_from_slice(encoded))?;
    Properties::decode(bounded).ok().map(properties_to_json)
}

fn properties_to_json(mut properties: Properties) -> Object {
    let others = [
        ("delivery_mode", properties.delivery_mode.map(Json::from)),
        ("priority", properties.priority.map(Json::from)),
        ("timestamp", properties.timestamp.map(Json::from)),
        ("headers", properties.headers.as_ref().map(|table| Json::Object(table_to_json(table)))),
    ];
    let texts =
        text_properties(&mut properties).map(|(name, text)| (name, text.as_deref().map(readable).map(Json::String)));
    texts.into_iter().chain(others).filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn properties_from_json(object: &Object) -> Result<Properties, Error> {
    let mut properties = Properties::default();
    for (name, value) in object.iter().filter(|(_, value)| !value.is_null()) {
        let expected =
            |kind: &str| invalid(format!("property {name} is {}; expected {kind}", shown(&value.to_string())));
        let octet = || {
            let number = value.as_u64().and_then(|number| u8::try_from(number).ok());
            number.ok_or_else(|| expected("an integer from 0 to 255"))
        };
        match name.as_str() {
            "delivery_mode" => properties.delivery_mode = Some(octet()?),
            "priority" => properties.priority = Some(octet()?),
            "timestamp" => properties.timestamp = Some(value.as_u64().ok_or_else(|| expected("Unix seconds"))?),
            "headers" => {
                properties.headers = Some(table_from_json(value.as_object().ok_or_else(|| expected("an object"))?)?);
            }
            other => {
                let known = text_properties(&mut properties).into_iter().find(|(known, _)| *known == other);
                let (_, slot) = known.ok_or_else(|| unknown_property(other))?;
                *slot = Some(short(other, value.as_str().ok_or_else(|| expected("a string"))?)?);
            }
        }
    }
    Ok(properties)
}

fn unknown_property(name: &str) -> Error {
    let texts = text_properties(&mut Properties::default()).map(|(known, _)| known).join(", ");
    let name = shown(name);
    invalid(format!("unknown property `{name}`; expected {texts}, delivery_mode, priority, timestamp or headers"))
}

fn table_to_json(table: &Table) -> Object {
    table.entries().map(|(name, value)| (readable(name), value_to_json(value))).collect()
}

fn value_to_json(value: Value<'_>) -> Json {
    match *value.encoded() {
        [b'S' | b'x', _, _, _, _, ref bytes @ ..] => readable(bytes).into(),
        [b'A', ..] => value.as_array().into_iter().flatten().map(value_to_json).collect(),
        [b'F', ..] => table_to_json(&value.to_table().unwrap_or_default()).into(),
        [b't', flag] => (flag != 0).into(),
        [b'f', a, b, c, d] => f32::from_be_bytes([a, b, c, d]).into(),
        [b'd', a, b, c, d, e, f, g, h] => f64::from_be_bytes([a, b, c, d, e, f, g, h]).into(),
        [b'T', a, b, c, d, e, f, g, h] => u64::from_be_bytes([a, b, c, d, e, f, g, h]).into(),
        [b'D', scale, a, b, c, d] => (f64::from(i32::from_be_bytes([a, b, c, d])) / 10_f64.powi(scale.into())).into(),
        _ => value.as_integer().map_or(Json::Null, Json::from),
    }
}

fn table_from_json(object: &Object) -> Result<Table, Error> {
    Table::decode(encode_entries(object)?.into()).map_err(|error| invalid(error.to_string()))
}

fn encode_entries(object: &Object) -> Result<Vec<u8>, Error> {
    let mut out = Vec::new();
    for (name, value) in object {
        check_size("a name in a table", name.len(), MAX_NAME_BYTES)?;
        out.put_u8(name.len() as u8);
        out.put_slice(name.as_bytes());
        out.put_slice(&encode_value(value)?);
    }
    Ok(out)
}

fn encode_value(value: &Json) -> Result<Vec<u8>, Error> {
    let fixed = |tag: u8, data: &[u8]| [&[tag][..], data].concat();
    let long = |tag: u8, data: &[u8]| [&[tag][..], &(data.len() as u32).to_be_bytes()[..], data].concat();
    Ok(match value {
        Json::Null => vec![b'V'],
        Json::Bool(flag) => vec![b't', u8::from(*flag)],
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => fixed(b'l', &integer.to_be_bytes()),
            (None, Some(float)) if number.is_f64() => fixed(b'd', &float.to_be_bytes()),
            _ => return Err(invalid(format!("the integer {number} is above {}; send it as a string", i64::MAX))),
        },
        Json::String(text) => long(b'S', text.as_bytes()),
        Json::Array(items) => long(b'A', &items.iter().map(encode_value).collect::<Result<Vec<_>, _>>()?.concat()),
        Json::Object(object) => long(b'F', &encode_entries(object)?),
    })
}

fn readable(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

fn short(what: &str, text: &str) -> Result<ShortStr, Error> {
    check_size(what, text.len(), MAX_NAME_BYTES).map(|()| text.into())
}

fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), Error> {
    if bytes <= max {
        return Ok(());
    }
    Err(invalid(format!("{what} has {bytes} bytes; shorten it to at most {max}")).with_limit(max as u64))
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::InvalidRequest, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepare(properties: &Json) -> Result<Prepared, Error> {
        let properties = properties.as_object().unwrap();
        Draft { exchange: "e", routing_key: "k", properties, body: Bytes::new() }.prepare(Some("ann"), 0)
    }

    #[test]
    fn properties_survive_a_round_trip() {
        let headers = json!({ "CC": ["copy"], "n": -3, "nested": { "list": [1.5, true, null, "é"] } });
        let properties =
            json!({ "type": "order", "user_id": "ann", "priority": 3, "timestamp": 7, "headers": headers });
        let prepared = prepare(&properties).unwrap();
        assert_eq!(prepared.routing_keys, ["k", "copy"]);
        assert_eq!(Json::Object(arguments_to_json(&prepared.headers)), headers);
        assert_eq!(Json::Object(Delivered::of(&prepared.record, "q", 0).properties), properties);
    }

    #[test]
    fn rejects_what_amqp_cannot_carry() {
        let deep = (0..70).fold(Json::Null, |inner, _| json!({ "a": inner }));
        for (properties, expected) in [
            (json!({ "colour": "red" }), "unknown property `colour`"),
            (json!({ "priority": 256 }), "0 to 255"),
            (json!({ "message_id": "x".repeat(256) }), "256 bytes"),
            (json!({ "user_id": "bob" }), "authenticated user"),
            (json!({ "headers": { "n": u64::MAX } }), "as a string"),
            (json!({ "headers": { "long": "x".repeat(FRAME_MAX) } }), "of the properties"),
            (json!({ "headers": deep }), "nested deeper"),
        ] {
            let message = prepare(&properties).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn shows_and_keeps_types_that_json_lacks() {
        let encoded = b"\x01aD\x02\0\0\0\x96\x01bx\0\0\0\x02a\xff\x01cf\x3f\0\0\0";
        let table = Table::decode(Bytes::from_static(encoded)).unwrap();
        let arguments = arguments_from_table(&table);
        assert_eq!(Json::Object(arguments_to_json(&arguments)), json!({ "a": 1.5, "b": "a\\xff", "c": 0.5 }));
        assert_eq!(arguments_to_table(&arguments), table);
    }

    #[test]
    fn decodes_only_well_formed_headers() {
        let mut history = History::default();
        history.record(Death { queue: "mail:high".into(), ..Death::default() });
        let text = header_text(header::DEATHS.as_bytes(), &history.to_header()).unwrap();
        assert!(text.contains(r#""queue":"mail:high""#), "{text}");
        for name in [header::DEATHS, header::PROPERTIES, "other"] {
            assert_eq!(header_text(name.as_bytes(), b"junk"), None, "{name}");
        }
    }
}
