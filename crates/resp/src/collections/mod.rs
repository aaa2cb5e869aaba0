//! The commands on hashes, sets, sorted sets and lists. Those on one key become one operation on its elements.

mod algebra;
mod form;
pub(crate) mod hash;
pub(crate) mod list;
mod page;
pub(crate) mod set;
pub(crate) mod sorted_set;

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, pack};
use lockgate_wire::proto::{CacheOp, CacheResult, CacheStatus, ElementAction, ElementOp, ValueType};

pub(crate) use self::form::Form;
use crate::commands::{Call, SYNTAX_ERROR, Translated, integer, is};
use crate::reply::{Failure, Shape};

/// The result of a read in a cache that does not exist.
pub(crate) fn missing_result(op: &CacheOp) -> CacheResult {
    let (number, value) = match op.element_op.as_ref().map(|op| op.action()) {
        Some(ElementAction::Get) => (0, pack(Unpack(&op.value).map(|_| ""))),
        Some(ElementAction::Rank) => (-1, Bytes::new()),
        _ => (0, Bytes::new()),
    };
    CacheResult { status: CacheStatus::NotFound as i32, number: Some(number), value, ..CacheResult::default() }
}

/// Adds the operation on the command's key.
fn with(call: &mut Call<'_>, op: ElementOp, arguments: Bytes, form: Form) -> Translated {
    call.one(op.on(call.arguments[0].clone(), arguments), Shape::Elements(form))
}

/// The words after the key are the operation's arguments.
fn on(call: &mut Call<'_>, op: ElementOp, form: Form) -> Translated {
    with(call, op, pack(&call.arguments[1..]), form)
}

fn count(word: &[u8]) -> Result<u64, Failure> {
    let count = integer(word).ok().and_then(|count| count.try_into().ok());
    Ok(count.ok_or("value is out of range, must be positive")?)
}

/// The optional count of a pop.
fn pop_count(arguments: &[Bytes]) -> Result<Option<u64>, Failure> {
    match arguments {
        [_, word] => count(word).map(Some),
        [_, _, ..] => Err(SYNTAX_ERROR.into()),
        _ => Ok(None),
    }
}

/// HRANDFIELD, SRANDMEMBER or ZRANDMEMBER. `values` is the option that adds them.
fn sample(call: &mut Call<'_>, value_type: ValueType, values: Option<&str>) -> Translated {
    let op = ElementOp::new(ElementAction::Sample, value_type);
    let (count, with_values) = match &call.arguments[1..] {
        [] => return with(call, op, Bytes::new(), Form::Element),
        [count] => (integer(count)?, false),
        [count, word] if values.is_some_and(|name| is(word, name)) => (integer(count)?, true),
        [count, ..] if values.is_some() => return integer(count).and(Err(SYNTAX_ERROR.into())),
        _ => return Err(SYNTAX_ERROR.into()),
    };
    let op = ElementOp { limit: Some(count.unsigned_abs()), repeats: count < 0, with_values, ..op };
    with(call, op, Bytes::new(), if with_values { Form::Pairs } else { Form::Elements })
}

fn scan(call: &mut Call<'_>, value_type: ValueType) -> Translated {
    let cursor = std::str::from_utf8(&call.arguments[1]).ok().and_then(|text| text.parse().ok());
    let (offset, mut pattern, mut limit) = (cursor.ok_or("invalid cursor")?, &b"*"[..], 10);
    for option in call.arguments[2..].chunks(2) {
        match option {
            [name, value] if is(name, "match") => pattern = value,
            [name, value] if is(name, "count") && integer(value)? > 0 => limit = integer(value)?.cast_unsigned(),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    let op =
        ElementOp { offset, limit: Some(limit), with_values: true, ..ElementOp::new(ElementAction::Scan, value_type) };
    with(call, op, pack([pattern]), Form::Page(page::Page { cursor: offset, count: limit as usize }))
}

/// The keys of LMPOP or ZMPOP, and how to pop from them. `ends` name the start and the end.
fn multiple_pop<'a>(
    arguments: &'a [Bytes],
    value_type: ValueType,
    ends: [&str; 2],
) -> Result<(&'a [Bytes], ElementOp), Failure> {
    let positive = |word: &[u8]| count(word).ok().filter(|count| *count > 0);
    let keys = positive(&arguments[0]).ok_or("numkeys should be greater than 0")?;
    let split = usize::try_from(keys).ok().and_then(|keys| arguments[1..].split_at_checked(keys));
    let Some((keys, [end, options @ ..])) = split else { return Err(SYNTAX_ERROR.into()) };
    let reverse = is_end(end, ends)?;
    let limit = match options {
        [] => 1,
        [name, value, rest @ ..] if is(name, "count") => {
            let limit = positive(value).ok_or("count should be greater than 0")?;
            if rest.is_empty() { limit } else { return Err(SYNTAX_ERROR.into()) }
        }
        _ => return Err(SYNTAX_ERROR.into()),
    };
    let pop = ElementOp::new(ElementAction::Pop, value_type);
    Ok((keys, ElementOp { reverse, limit: Some(limit), with_values: true, ..pop }))
}

/// Whether a word is the second of two.
fn is_end(word: &[u8], [start, end]: [&str; 2]) -> Result<bool, Failure> {
    if is(word, start) || is(word, end) { Ok(is(word, end)) } else { Err(SYNTAX_ERROR.into()) }
}
