//! Redis's conversions of Lua values to text and to replies.

use mlua::{Lua, Table, Value};

use super::execution::{Stop, check_reply_size};
use super::meter::Meter;
use crate::reply::{Failure, Replies};

/// The deepest nesting of a reply or a JSON document.
pub(super) const MAX_DEPTH: usize = 100;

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
    } else if let Value::String(digits) = table.raw_get("big_number")? {
        let digits = digits.to_string_lossy().replace(['\r', '\n'], " ");
        if replies.is_resp3 { replies.line(b'(', digits.as_bytes()) } else { replies.bulk(digits) }
    } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
        && let (Value::String(format), Value::String(text)) = (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
    {
        replies.verbatim(&format.as_bytes(), &text.as_bytes());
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
