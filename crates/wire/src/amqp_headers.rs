//! The headers and properties of a stored message, as exchanges read them.

use bytes::{Buf, Bytes};

use crate::amqp::{Arguments, DELAY_HEADER};
use crate::batch::{Record, RecordHeader};
use crate::death::History;
use crate::proto::AmqpValue;
use crate::proto::amqp_value::Value;
use crate::queue::{MAX_DELAY_MS, header};

/// A record's text headers, the table in its [`header::PROPERTIES`], and the names of its first and last death. An
/// invalid table is read up to its fault.
pub fn of(record: &Record) -> Arguments {
    let mut headers = Arguments::new();
    for one in record.headers.iter().filter(|one| !one.name.starts_with(b"lockgate-")) {
        if let (Ok(name), Some(Ok(text))) = (str::from_utf8(&one.name), one.value.as_deref().map(str::from_utf8)) {
            headers.insert(name.to_owned(), text.into());
        }
    }
    if let Some(mut table) = record.header(header::PROPERTIES).and_then(|properties| property(properties, "headers")) {
        headers.extend(std::iter::from_fn(|| field(&mut table)));
    }
    let History { first, last, .. } = History::of(record);
    for (which, site) in [("first", first), ("last", last)] {
        let parts = site.map(|site| [("queue", site.queue), ("reason", site.reason), ("exchange", site.exchange)]);
        for (part, text) in parts.into_iter().flatten() {
            headers.insert(format!("x-{which}-death-{part}"), text.as_str().into());
        }
    }
    headers
}

/// The record as an `x-delayed-message` exchange passes it on. `None`: it has no positive `x-delay`, or was delayed before.
pub fn delayed(record: &Record) -> Option<Record> {
    let ms = match of(record).remove(DELAY_HEADER).filter(|_| record.header(header::DELAYED).is_none())?.value? {
        Value::Integer(ms) => ms,
        Value::Text(text) => text.parse().ok()?,
        Value::Other(encoded) => match encoded.split_first()? {
            (b'd', mut number) => number.try_get_f64().ok()? as i64,
            (b'f', mut number) => number.try_get_f32().ok()? as i64,
            _ => return None,
        },
        Value::Flag(_) => return None,
    };
    let ms = u64::try_from(ms).ok().filter(|ms| *ms > 0)?.min(MAX_DELAY_MS);
    let mut delayed = record.clone();
    let added = |name: &'static str| RecordHeader { name: name.into(), value: Some(ms.to_string().into()) };
    delayed.headers.extend([header::DELAY, header::DELAYED].map(added));
    Some(delayed)
}

/// The encoded value of one of the properties up to `timestamp`.
pub fn property<'a>(mut properties: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    const NAMES: [&str; 10] = [
        "content_type",
        "content_encoding",
        "headers",
        "delivery_mode",
        "priority",
        "correlation_id",
        "reply_to",
        "expiration",
        "message_id",
        "timestamp",
    ];
    let flags = properties.try_get_u16().ok()?;
    for (_, name) in (0..16).rev().zip(NAMES).filter(|(bit, _)| flags & (1 << bit) != 0) {
        let value = match name {
            "headers" => long(&mut properties)?,
            "delivery_mode" | "priority" => properties.split_off(..1)?,
            "timestamp" => properties.split_off(..8)?,
            _ => short(&mut properties)?,
        };
        if name == wanted {
            return Some(value);
        }
    }
    None
}

fn short<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.try_get_u8().ok()?;
    input.split_off(..usize::from(length))
}

fn long<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = input.try_get_u32().ok()?;
    input.split_off(..length as usize)
}

/// Reads one field, with RabbitMQ's type tags. Nested values stay encoded.
fn field(input: &mut &[u8]) -> Option<(String, AmqpValue)> {
    let name = String::from_utf8_lossy(short(input)?).into_owned();
    let encoded = *input;
    let tag = input.try_get_u8().ok()?;
    let simple = match tag {
        b'V' => return Some((name, AmqpValue::default())),
        b't' => Some(Value::Flag(input.try_get_u8().ok()? != 0)),
        b'b' => Some(Value::Integer(input.try_get_i8().ok()?.into())),
        b'B' => Some(Value::Integer(input.try_get_u8().ok()?.into())),
        b's' => Some(Value::Integer(input.try_get_i16().ok()?.into())),
        b'u' => Some(Value::Integer(input.try_get_u16().ok()?.into())),
        b'I' => Some(Value::Integer(input.try_get_i32().ok()?.into())),
        b'i' => Some(Value::Integer(input.try_get_u32().ok()?.into())),
        b'l' | b'L' => Some(Value::Integer(input.try_get_i64().ok()?)),
        b'S' => str::from_utf8(long(input)?).ok().map(|text| Value::Text(text.to_owned())),
        b'x' | b'A' | b'F' => long(input).map(|_| None)?,
        b'f' => input.split_off(..4).map(|_| None)?,
        b'D' => input.split_off(..5).map(|_| None)?,
        b'd' | b'T' => input.split_off(..8).map(|_| None)?,
        _ => return None,
    };
    let value = simple.unwrap_or_else(|| Value::Other(Bytes::copy_from_slice(&encoded[..encoded.len() - input.len()])));
    Some((name, AmqpValue { value: Some(value) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A content type, and a table of a double, a short integer, a string and a boolean.
    const PROPERTIES: &[u8] =
        b"\xa0\x00\x01x\x00\x00\x00\x1d\x01dd12345678\x01ns\xff\xfe\x01sS\x00\x00\x00\x02hi\x01bt\x01";

    fn record(properties: &[u8]) -> Record {
        let headers = [("native", &b"yes"[..]), (header::PROPERTIES, properties)]
            .map(|(name, value)| RecordHeader { name: name.into(), value: Some(Bytes::copy_from_slice(value)) });
        Record { headers: headers.into(), ..Record::default() }
    }

    #[test]
    fn reads_typed_fields_beside_text_headers() {
        let double = AmqpValue { value: Some(Value::Other(Bytes::from_static(b"d12345678"))) };
        let expected: [(&str, AmqpValue); 5] =
            [("native", "yes".into()), ("d", double), ("n", (-2_i64).into()), ("s", "hi".into()), ("b", true.into())];
        assert_eq!(of(&record(PROPERTIES)), Arguments::from(expected.map(|(name, value)| (name.to_owned(), value))));
    }

    #[test]
    fn ignores_truncated_properties() {
        for length in 0..PROPERTIES.len() {
            assert_eq!(of(&record(&PROPERTIES[..length])).len(), 1, "{length}");
        }
    }
}
