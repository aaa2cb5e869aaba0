//! Redis's conversions between Lua values and RESP.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};
use lockgate_wire::cache::parse_integer;
use mlua::{Lua, MultiValue, Table, Value};

use super::execution::{Stop, check_reply_size};
use super::meter::Meter;
use crate::reply::{Failure, Replies, format_double};

/// The deepest nesting of a reply or a JSON document.
pub(super) const MAX_DEPTH: usize = 100;
/// Larger arguments and replies get their own buffers.
const SHARED_BYTES: usize = 512;

/// All numbers are doubles in Lua 5.1, but whole ones are passed as integers.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_integer().map(|integer| integer as f64))
}

/// Formats a number like C's `%g` with this many significant digits.
pub(super) fn format_number(number: f64, digits: usize) -> String {
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, Ok(exponent))) = scientific.split_once('e').map(|(left, right)| (left, right.parse::<i32>()))
    else {
        return scientific.to_lowercase();
    };
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    if (-4..digits as i32).contains(&exponent) {
        trim(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trim(mantissa))
    }
}

/// Creates values from this many bytes of input. Under a memory limit, `mlua` makes a protected call for each of them, so
/// the limit is lifted while they are certain to fit. No script code may run meanwhile.
pub(super) fn within_limit<T>(
    lua: &Lua,
    meter: &Meter,
    bytes: usize,
    create: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    /// Above the memory for a byte of input, which may be an empty table and its slot.
    const GROWTH: usize = 256;
    // The table of all strings may double.
    if 2 * lua.used_memory() + bytes.saturating_mul(GROWTH) > meter.memory_bytes() {
        return create();
    }
    let limit = lua.set_memory_limit(0)?;
    let created = create();
    lua.set_memory_limit(limit)?;
    created
}

pub(super) fn list(lua: &Lua, meter: &Meter, strings: &[Bytes]) -> mlua::Result<Table> {
    within_limit(lua, meter, strings.iter().map(|string| 1 + string.len()).sum(), || {
        let table = lua.create_table_with_capacity(strings.len(), 0)?;
        for (at, string) in (1_usize..).zip(strings) {
            meter.count()?;
            table.raw_set(at, lua.create_string(string)?)?;
        }
        Ok(table)
    })
}

/// The arguments of `redis.call`.
#[derive(Default)]
pub(super) struct Words(Vec<Bytes>);

impl Words {
    /// Replaces them. Those of a short call share an allocation.
    pub(super) fn fill(&mut self, meter: &Meter, arguments: MultiValue) -> Result<&[Bytes], Stop> {
        /// Above the length of a formatted number.
        const NUMBER_BYTES: usize = 26;
        meter.charge(arguments.len())?;
        let length = |argument: &Value| argument.as_string().map_or(NUMBER_BYTES, |text| text.as_bytes().len());
        let bytes = arguments.iter().map(length).sum();
        meter.check_size(bytes)?;
        self.0.clear();
        // An operation keeps its words, and is charged only for them.
        let mut buffer = BytesMut::with_capacity(if bytes <= SHARED_BYTES { bytes } else { 0 });
        for argument in arguments {
            match (&argument, as_number(&argument)) {
                (Value::String(text), _) => buffer.extend_from_slice(&text.as_bytes()),
                (Value::Integer(integer), Some(number)) if number.abs() < 1e17 => {
                    write!(buffer, "{integer}").expect("the buffer grows")
                }
                (_, Some(number)) => buffer.extend_from_slice(format_double(number).as_bytes()),
                _ => return Err(Stop::Fail("Lua redis lib command arguments must be strings or integers".into())),
            }
            self.0.push(if bytes <= SHARED_BYTES { buffer.split() } else { std::mem::take(&mut buffer) }.freeze());
        }
        Ok(&self.0)
    }
}

/// Converts the reply of `redis.call`, and empties its buffer for the next one.
pub(super) fn take_reply(lua: &Lua, meter: &Meter, reply: &mut Replies) -> mlua::Result<Value> {
    let value = within_limit(lua, meter, reply.bytes.len(), || to_lua(lua, meter, &mut &reply.bytes[..]));
    if reply.bytes.len() > SHARED_BYTES {
        *reply = Replies::default()
    } else {
        reply.bytes.clear()
    }
    value
}

/// Takes one value from a reply that this crate has written in RESP 2.
fn to_lua(lua: &Lua, meter: &Meter, reply: &mut &[u8]) -> mlua::Result<Value> {
    meter.count()?;
    let end = reply.iter().position(|byte| *byte == b'\r').expect("a reply starts with a line");
    let (kind, line) = (reply[0], &reply[1..end]);
    *reply = &reply[end + 2..];
    Ok(match (kind, parse_integer(line).unwrap_or(0)) {
        (b'+', _) => Value::Table(lua.create_table_from([("ok", lua.create_string(line)?)])?),
        (b'-', _) => Value::Table(lua.create_table_from([("err", lua.create_string(line)?)])?),
        (b':', number) => Value::Number(number as f64),
        (_, ..0) => Value::Boolean(false),
        (b'$', length) => {
            let (text, rest) = reply.split_at(length as usize);
            *reply = &rest[2..];
            Value::String(lua.create_string(text)?)
        }
        (_, length) => {
            let table = lua.create_table_with_capacity(length as usize, 0)?;
            (1..=length).try_for_each(|at| table.raw_set(at, to_lua(lua, meter, reply)?))?;
            Value::Table(table)
        }
    })
}

pub(super) fn to_reply(meter: &Meter, value: &Value, replies: &mut Replies, depth: usize) -> Result<(), Stop> {
    meter.count()?;
    check_reply_size(replies.bytes.len(), meter.reply_bytes())?;
    match value {
        Value::String(text) => replies.bulk(text.as_bytes()),
        Value::Integer(integer) => replies.integer(*integer),
        Value::Number(number) => replies.integer(*number as i64),
        Value::Boolean(true) => replies.integer(1),
        Value::Table(table) if depth < MAX_DEPTH => table_to_reply(meter, table, replies, depth + 1)?,
        Value::Table(_) => {
            return Err(mlua::Error::runtime(format!("its reply nests deeper than {MAX_DEPTH} levels")).into());
        }
        _ => replies.null(),
    }
    Ok(())
}

fn table_to_reply(meter: &Meter, table: &Table, replies: &mut Replies, depth: usize) -> Result<(), Stop> {
    if let Value::String(text) = table.raw_get("err")? {
        replies.error(&Failure(text.to_string_lossy()));
    } else if let Value::String(text) = table.raw_get("ok")? {
        replies.line(b'+', text.to_string_lossy().replace(['\r', '\n'], " ").as_bytes());
    } else if let Some(text) = as_number(&table.raw_get("double")?).map(|number| format_number(number, 17)) {
        if replies.is_resp3 { replies.line(b',', text.as_bytes()) } else { replies.bulk(text) }
    } else if let Value::Table(map) = table.raw_get("map")? {
        replies.map(count(meter, map.pairs::<Value, Value>())?);
        for pair in map.pairs::<Value, Value>() {
            <[Value; 2]>::from(pair?).iter().try_for_each(|value| to_reply(meter, value, replies, depth))?;
        }
    } else if let Value::Table(set) = table.raw_get("set")? {
        replies.set(count(meter, set.pairs::<Value, Value>())?);
        set.pairs::<Value, Value>().try_for_each(|pair| to_reply(meter, &pair?.0, replies, depth))?;
    } else {
        let length = count(meter, table.sequence_values::<Value>())?;
        replies.array(length);
        (1..=length).try_for_each(|at| to_reply(meter, &table.raw_get(at)?, replies, depth))?;
    }
    Ok(())
}

fn count<T>(meter: &Meter, mut items: impl Iterator<Item = mlua::Result<T>>) -> mlua::Result<usize> {
    items.try_fold(0, |count, item| item.and(meter.count()).map(|()| count + 1))
}
