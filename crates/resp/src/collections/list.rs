//! The commands on lists.

use bytes::Bytes;
use lockgate_wire::elements::pack;
use lockgate_wire::proto::ElementAction::{self, Add, Count, Find, Insert, Pop, Range, Remove, Replace, Trim};
use lockgate_wire::proto::{CacheOp, ElementOp, RangeKind, ValueType};

use super::{Form, count, is_end, multiple_pop, on, pop_count, with};
use crate::commands::{Call, Command, SYNTAX_ERROR, Translated, integer, is, read, write, wrong_arity};
use crate::composite::{KeySpec, Ran, Wait, blocking, removing, storing};
use crate::interpreter::Execution;
use crate::reply::{Failure, Replies, Shape};

const ENDS: [&str; 2] = ["left", "right"];
const POP: Wait = Wait { value_type: ValueType::List, sources: KeySpec::AllButLast, check: |_| Ok(()) };
const MOVE: Wait = Wait { sources: KeySpec::First(1), ..POP };

pub(crate) static COMMANDS: &[Command] = &[
    write("lpush", -3, |call| push(call, true, None)),
    write("rpush", -3, |call| push(call, false, None)),
    write("lpop", -2, |call| pop(call, false)),
    write("rpop", -2, |call| pop(call, true)),
    blocking(POP, removing("brpop", -3, KeySpec::AllButLast, |run, words, replies| pop_any(run, words, true, replies))),
    blocking(
        POP,
        removing("blpop", -3, KeySpec::AllButLast, |run, words, replies| pop_any(run, words, false, replies)),
    ),
    read("llen", 2, |call| on(call, op(Count), Form::Number)),
    read("lrange", 4, |call| ranked(call, Range, 2, Form::Elements)),
    read("lindex", 3, |call| ranked(call, Range, 1, Form::Element)),
    write("ltrim", 4, |call| ranked(call, Trim, 2, Form::Ok)),
    write("lpushx", -3, |call| push(call, true, Some(true))),
    write("rpushx", -3, |call| push(call, false, Some(true))),
    write("lset", 4, |call| {
        let replace = ElementOp { start: integer(&call.arguments[1])?, ..op(Replace) };
        with(call, replace, pack(&call.arguments[2..]), Form::Replaced)
    }),
    write("lrem", 4, |call| {
        let count = integer(&call.arguments[1])?;
        let remove =
            ElementOp { reverse: count < 0, limit: (count != 0).then_some(count.unsigned_abs()), ..op(Remove) };
        with(call, remove, pack(&call.arguments[2..]), Form::Number)
    }),
    write("linsert", 5, |call| {
        let insert = ElementOp { reverse: is_end(&call.arguments[1], ["after", "before"])?, ..op(Insert) };
        with(call, insert, pack(&call.arguments[2..]), Form::Number)
    }),
    read("lpos", -3, position),
    storing("lmove", 5, KeySpec::First(2), |run, words, replies| move_element(run, words, ends(words)?, replies)),
    storing("rpoplpush", 3, KeySpec::First(2), |run, words, replies| move_element(run, words, [true, false], replies)),
    removing("lmpop", -4, KeySpec::Counted(0), pop_many),
    blocking(
        Wait { check: |words| ends(words).map(drop), ..MOVE },
        storing("blmove", 6, KeySpec::First(2), |run, words, replies| move_element(run, words, ends(words)?, replies)),
    ),
    blocking(
        MOVE,
        storing("brpoplpush", 4, KeySpec::First(2), |run, words, replies| {
            move_element(run, words, [true, false], replies)
        }),
    ),
    blocking(
        Wait {
            sources: KeySpec::Counted(1),
            check: |words| multiple_pop(&words[1..], ValueType::List, ENDS).map(drop),
            ..POP
        },
        removing("blmpop", -5, KeySpec::Counted(1), |run, words, replies| pop_many(run, &words[1..], replies)),
    ),
];

fn op(action: ElementAction) -> ElementOp {
    ElementOp::new(action, ValueType::List)
}

fn push(call: &mut Call<'_>, is_at_head: bool, if_exists: Option<bool>) -> Translated {
    let push = ElementOp { reverse: is_at_head, ..op(Add) }.on(call.arguments[0].clone(), pack(&call.arguments[1..]));
    call.one(CacheOp { if_exists, ..push }, Shape::Elements(Form::Number))
}

fn pop(call: &mut Call<'_>, reverse: bool) -> Translated {
    if call.arguments.len() > 2 {
        return Err(wrong_arity(call.name));
    }
    let limit = pop_count(call.arguments)?;
    with(call, ElementOp { reverse, limit, ..op(Pop) }, Bytes::new(), limit.map_or(Form::Element, |_| Form::Popped))
}

/// The range is from the first argument after the key to the one at `stop_at`.
fn ranked(call: &mut Call<'_>, action: ElementAction, stop_at: usize, form: Form) -> Translated {
    let (start, stop) = (integer(&call.arguments[1])?, integer(&call.arguments[stop_at])?);
    with(call, ElementOp { range: RangeKind::Rank as i32, start, stop, ..op(action) }, Bytes::new(), form)
}

fn position(call: &mut Call<'_>) -> Translated {
    const ZERO_RANK: &str = "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                             negative to start from the end of the list";
    let (mut find, mut form) = (ElementOp { limit: Some(1), ..op(Find) }, Form::Position);
    for option in call.arguments[2..].chunks(2) {
        match option {
            [name, value] if is(name, "rank") => {
                let rank = integer(value)?;
                (find.reverse, find.offset) = (rank < 0, rank.unsigned_abs().checked_sub(1).ok_or(ZERO_RANK)?);
            }
            [name, value] if is(name, "count") => {
                let limit = count(value).map_err(|_| "COUNT can't be negative")?;
                (find.limit, form) = ((limit > 0).then_some(limit), Form::Positions);
            }
            [name, value] if is(name, "maxlen") => {
                find.stop = count(value).map_err(|_| "MAXLEN can't be negative")?.cast_signed();
            }
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    with(call, find, pack(&call.arguments[1..2]), form)
}

/// Whether LMOVE takes from the right, and whether it adds there.
fn ends(arguments: &[Bytes]) -> Result<[bool; 2], Failure> {
    Ok([is_end(&arguments[2], ENDS)?, is_end(&arguments[3], ENDS)?])
}

fn move_element(
    run: &mut Execution<'_>,
    keys: &[Bytes],
    [from_right, to_right]: [bool; 2],
    replies: &mut Replies,
) -> Ran {
    let end = if from_right { -1 } else { 0 };
    let peek = ElementOp { range: RangeKind::Rank as i32, start: end, stop: end, ..op(Range) };
    let found = run.elements(peek, &keys[0], Bytes::new())?;
    // Adding first checks the destination's type, and keeps the expiry of a list that is rotated.
    if found.existed {
        run.elements(ElementOp { reverse: !to_right, ..op(Add) }, &keys[1], found.value.clone())?;
        run.elements(ElementOp { reverse: from_right, ..op(Pop) }, &keys[0], Bytes::new())?;
    }
    Form::Element.write(&found, replies);
    Ok(())
}

fn pop_any(run: &mut Execution<'_>, arguments: &[Bytes], reverse: bool, replies: &mut Replies) -> Ran {
    match run.pop_first(KeySpec::AllButLast.of(arguments), ElementOp { reverse, ..op(Pop) })? {
        Some((key, popped)) => {
            replies.array(2);
            replies.bulk(key);
            Form::Element.write(&popped, replies);
        }
        None => replies.null_array(),
    }
    Ok(())
}

fn pop_many(run: &mut Execution<'_>, arguments: &[Bytes], replies: &mut Replies) -> Ran {
    let (keys, pop) = multiple_pop(arguments, ValueType::List, ENDS)?;
    match run.pop_first(keys, pop)? {
        Some((key, popped)) => {
            replies.array(2);
            replies.bulk(key);
            Form::Elements.write(&popped, replies);
        }
        None => replies.null_array(),
    }
    Ok(())
}
