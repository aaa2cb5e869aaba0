//! The commands on sorted sets.

use bytes::Bytes;
use lockgate_wire::elements::{encode_score, pack, push};
use lockgate_wire::proto::ElementAction::{self, Add, Count, Get, Increment, Pop, Range, Rank, Remove, RemoveRange};
use lockgate_wire::proto::{ElementOp, RangeKind, ValueType};

use super::algebra::{Combination, Operator, cardinality, counted_keys, replace, unpack_members};
use super::{Form, multiple_pop, on, pop_count, sample, scan, with};
use crate::commands::{Call, Command, SYNTAX_ERROR, Translated, integer, is, read, write, wrong_arity};
use crate::composite::{KeySpec, Ran, Wait, blocking, reading, removing, storing};
use crate::interpreter::Execution;
use crate::reply::{Failure, Replies, Shape};

pub(super) const NOT_A_FLOAT: &str = "value is not a valid float";
const TYPE: ValueType = ValueType::SortedSet;
const ENDS: [&str; 2] = ["min", "max"];
const POP: Wait = Wait { value_type: TYPE, sources: KeySpec::AllButLast, check: |_| Ok(()) };

pub(crate) static COMMANDS: &[Command] = &[
    write("zadd", -4, add),
    write("zrem", -3, |call| on(call, op(Remove), Form::Number)),
    read("zcard", 2, |call| on(call, op(Count), Form::Number)),
    read("zscore", 3, |call| on(call, with_scores(Get), Form::Value)),
    read("zmscore", -3, |call| on(call, with_scores(Get), Form::Values)),
    write("zincrby", 4, |call| with(call, op(Increment), entries(&call.arguments[1..])?, Form::Score)),
    read("zrange", -4, |call| range(call, None, None)),
    read("zrevrange", -4, |call| range(call, Some(RangeKind::Rank), Some(true))),
    read("zrangebyscore", -4, |call| range(call, Some(RangeKind::Score), Some(false))),
    read("zrevrangebyscore", -4, |call| range(call, Some(RangeKind::Score), Some(true))),
    read("zrangebylex", -4, |call| range(call, Some(RangeKind::Element), Some(false))),
    read("zrevrangebylex", -4, |call| range(call, Some(RangeKind::Element), Some(true))),
    read("zcount", 4, |call| counted(call, Count, RangeKind::Score)),
    read("zlexcount", 4, |call| counted(call, Count, RangeKind::Element)),
    write("zremrangebyscore", 4, |call| counted(call, RemoveRange, RangeKind::Score)),
    write("zremrangebyrank", 4, |call| counted(call, RemoveRange, RangeKind::Rank)),
    write("zremrangebylex", 4, |call| counted(call, RemoveRange, RangeKind::Element)),
    read("zrank", -3, |call| rank(call, false)),
    read("zrevrank", -3, |call| rank(call, true)),
    write("zpopmin", -2, |call| pop(call, false)),
    write("zpopmax", -2, |call| pop(call, true)),
    read("zscan", -3, |call| scan(call, TYPE)),
    read("zrandmember", -2, |call| sample(call, TYPE, Some("withscores"))),
    blocking(POP, removing("bzpopmin", -3, KeySpec::AllButLast, |run, words, out| pop_any(run, words, false, out))),
    blocking(POP, removing("bzpopmax", -3, KeySpec::AllButLast, |run, words, out| pop_any(run, words, true, out))),
    removing("zmpop", -4, KeySpec::Counted(0), pop_many),
    blocking(
        Wait { sources: KeySpec::Counted(1), check: |words| multiple_pop(&words[1..], TYPE, ENDS).map(drop), ..POP },
        removing("bzmpop", -5, KeySpec::Counted(1), |run, words, out| pop_many(run, &words[1..], out)),
    ),
    storing("zrangestore", -5, KeySpec::First(2), store_range),
    reading("zunion", -3, KeySpec::Counted(0), |run, words, out| combine(run, Operator::Union, words, out)),
    reading("zinter", -3, KeySpec::Counted(0), |run, words, out| combine(run, Operator::Intersection, words, out)),
    reading("zdiff", -3, KeySpec::Counted(0), |run, words, out| combine(run, Operator::Difference, words, out)),
    storing("zunionstore", -4, KeySpec::Stored, |run, words, out| store(run, Operator::Union, words, out)),
    storing("zinterstore", -4, KeySpec::Stored, |run, words, out| store(run, Operator::Intersection, words, out)),
    storing("zdiffstore", -4, KeySpec::Stored, |run, words, out| store(run, Operator::Difference, words, out)),
    reading("zintercard", -3, KeySpec::Counted(0), |run, words, out| cardinality(run, TYPE, words, out)),
];

fn op(action: ElementAction) -> ElementOp {
    ElementOp::new(action, TYPE)
}

fn with_scores(action: ElementAction) -> ElementOp {
    ElementOp { with_values: true, ..op(action) }
}

fn rank(call: &mut Call<'_>, reverse: bool) -> Translated {
    let (rank, member) = (ElementOp { reverse, ..op(Rank) }, pack(&call.arguments[1..2]));
    match &call.arguments[2..] {
        [] => with(call, rank, member, Form::Rank),
        [word] if is(word, "withscore") => {
            with(call, rank, member.clone(), Form::Rank)?;
            with(call, with_scores(Get), member, Form::Value).and(Ok(Shape::RankAndScore))
        }
        [_] => Err(SYNTAX_ERROR.into()),
        _ => Err(wrong_arity(call.name)),
    }
}

fn float(word: &[u8]) -> Option<f64> {
    std::str::from_utf8(word).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Infinity is a score, but a number that overflows is not.
pub(crate) fn score(word: &[u8]) -> Result<f64, Failure> {
    Ok(float(word).filter(|score| score.is_finite() || !word.iter().any(u8::is_ascii_digit)).ok_or(NOT_A_FLOAT)?)
}

/// Packs pairs of a score and a member.
fn entries(words: &[Bytes]) -> Result<Bytes, Failure> {
    let mut packed = Vec::with_capacity(words.iter().map(|word| word.len() + 8).sum());
    for [word, member] in words.as_chunks().0 {
        push(&mut packed, &[member]);
        push(&mut packed, &[&encode_score(score(word)?)]);
    }
    Ok(packed.into())
}

fn add(call: &mut Call<'_>) -> Translated {
    const OPTIONS: [&str; 6] = ["nx", "xx", "gt", "lt", "ch", "incr"];
    let words = &call.arguments[1..];
    let (options, pairs) =
        words.split_at(words.iter().take_while(|word| OPTIONS.iter().any(|name| is(word, name))).count());
    let [nx, xx, if_greater, if_less, counts_changes, is_increment] =
        OPTIONS.map(|name| options.iter().any(|word| is(word, name)));
    let problem = if pairs.is_empty() || pairs.len() % 2 == 1 {
        SYNTAX_ERROR
    } else if nx && xx {
        "XX and NX options at the same time are not compatible"
    } else if u8::from(nx) + u8::from(if_greater) + u8::from(if_less) > 1 {
        "GT, LT, and/or NX options at the same time are not compatible"
    } else if is_increment && pairs.len() > 2 {
        "INCR option supports a single increment-element pair"
    } else {
        let (action, form) = if is_increment { (Increment, Form::Score) } else { (Add, Form::Number) };
        let add = ElementOp { if_member: (nx || xx).then_some(xx), if_greater, if_less, counts_changes, ..op(action) };
        return with(call, add, entries(pairs)?, form);
    };
    Err(problem.into())
}

fn bound(kind: RangeKind, word: &[u8]) -> Result<Vec<u8>, Failure> {
    match (kind, word) {
        (RangeKind::Element, [b'[' | b'(', ..] | [b'-' | b'+']) => Ok(word.to_vec()),
        (RangeKind::Element, _) => Err("min or max not valid string range item".into()),
        _ => {
            let (tag, text) = word.strip_prefix(b"(").map_or((b"[", word), |text| (b"(", text));
            let score = if text.is_empty() { 0.0 } else { float(text).ok_or("min or max is not a float")? };
            Ok([&tag[..], &encode_score(score)].concat())
        }
    }
}

/// Gives an operation its range, and returns its arguments.
fn select(op: &mut ElementOp, kind: RangeKind, [first, last]: [&Bytes; 2]) -> Result<Bytes, Failure> {
    op.range = kind as i32;
    if kind == RangeKind::Rank {
        (op.start, op.stop) = (integer(first)?, integer(last)?);
        return Ok(Bytes::new());
    }
    let (low, high) = if op.reverse { (last, first) } else { (first, last) };
    Ok(pack([bound(kind, low)?, bound(kind, high)?]))
}

fn counted(call: &mut Call<'_>, action: ElementAction, kind: RangeKind) -> Translated {
    let mut op = op(action);
    let bounds = select(&mut op, kind, [&call.arguments[1], &call.arguments[2]])?;
    with(call, op, bounds, Form::Number)
}

/// Parses the words after the key. The command fixes the kind and the direction, or leaves them to its options.
fn parse_range(
    words: &[Bytes],
    mut kind: Option<RangeKind>,
    mut reverse: Option<bool>,
    may_return_scores: bool,
) -> Result<(ElementOp, Bytes), Failure> {
    let (mut range, mut options, mut limit) = (op(Range), &words[2..], (0, -1));
    while let [name, rest @ ..] = options {
        options = rest;
        match rest {
            _ if may_return_scores && is(name, "withscores") => range.with_values = true,
            [offset, count, rest @ ..] if is(name, "limit") => {
                (limit, options) = ((integer(offset)?, integer(count)?), rest)
            }
            _ if reverse.is_none() && is(name, "rev") => reverse = Some(true),
            _ if kind.is_none() && is(name, "bylex") => kind = Some(RangeKind::Element),
            _ if kind.is_none() && is(name, "byscore") => kind = Some(RangeKind::Score),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    let kind = kind.unwrap_or(RangeKind::Rank);
    if kind == RangeKind::Rank && limit.1 != -1 {
        return Err("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into());
    }
    if kind == RangeKind::Element && range.with_values {
        return Err("syntax error, WITHSCORES not supported in combination with BYLEX".into());
    }
    if kind != RangeKind::Rank {
        (range.offset, range.limit) = (limit.0.cast_unsigned(), limit.1.try_into().ok());
    }
    range.reverse = reverse == Some(true);
    let bounds = select(&mut range, kind, [&words[0], &words[1]])?;
    Ok((range, bounds))
}

fn range(call: &mut Call<'_>, kind: Option<RangeKind>, reverse: Option<bool>) -> Translated {
    let (range, bounds) = parse_range(&call.arguments[1..], kind, reverse, true)?;
    with(call, range, bounds, if range.with_values { Form::Pairs } else { Form::Elements })
}

fn store_range(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let (range, bounds) = parse_range(&words[2..], None, None, false)?;
    let found = run.elements(ElementOp { with_values: true, ..range }, &words[1], bounds)?;
    replace(run, &words[0], TYPE, &unpack_members(&found.value, TYPE), replies)
}

fn pop(call: &mut Call<'_>, reverse: bool) -> Translated {
    let limit = pop_count(call.arguments)?;
    with(
        call,
        ElementOp { reverse, limit, ..with_scores(Pop) },
        Bytes::new(),
        limit.map_or(Form::Flat, |_| Form::Pairs),
    )
}

fn write_member(replies: &mut Replies, (member, score): &(Bytes, f64)) {
    replies.bulk(member);
    replies.double(*score);
}

fn pop_any(run: &mut Execution<'_>, arguments: &[Bytes], reverse: bool, replies: &mut Replies) -> Ran {
    match run.pop_first(KeySpec::AllButLast.of(arguments), ElementOp { reverse, ..with_scores(Pop) })? {
        Some((key, popped)) => {
            replies.array(3);
            replies.bulk(key);
            unpack_members(&popped.value, TYPE).iter().for_each(|member| write_member(replies, member));
        }
        None => replies.null_array(),
    }
    Ok(())
}

fn write_nested(replies: &mut Replies, members: &[(Bytes, f64)]) {
    replies.array(members.len());
    for member in members {
        replies.array(2);
        write_member(replies, member);
    }
}

fn pop_many(run: &mut Execution<'_>, arguments: &[Bytes], replies: &mut Replies) -> Ran {
    let (keys, pop) = multiple_pop(arguments, TYPE, ENDS)?;
    match run.pop_first(keys, pop)? {
        Some((key, popped)) => {
            replies.array(2);
            replies.bulk(key);
            write_nested(replies, &unpack_members(&popped.value, TYPE));
        }
        None => replies.null_array(),
    }
    Ok(())
}

fn name_of(operator: Operator) -> &'static str {
    match operator {
        Operator::Union => "zunion",
        Operator::Intersection => "zinter",
        Operator::Difference => "zdiff",
    }
}

fn combine(run: &mut Execution<'_>, operator: Operator, words: &[Bytes], replies: &mut Replies) -> Ran {
    let (keys, options) = counted_keys(name_of(operator), words)?;
    let mut combination = Combination::new(operator, TYPE, keys);
    let with_scores = combination.parse_options(options, true)?;
    let members = combination.evaluate(run)?;
    if !with_scores {
        replies.array(members.len());
        members.iter().for_each(|(member, _)| replies.bulk(member));
    } else if replies.is_resp3 {
        write_nested(replies, &members);
    } else {
        replies.array(2 * members.len());
        members.iter().for_each(|member| write_member(replies, member));
    }
    Ok(())
}

fn store(run: &mut Execution<'_>, operator: Operator, words: &[Bytes], replies: &mut Replies) -> Ran {
    let (keys, options) = counted_keys(&format!("{}store", name_of(operator)), &words[1..])?;
    let mut combination = Combination::new(operator, TYPE, keys);
    combination.parse_options(options, false)?;
    combination.store(run, &words[0], replies)
}
