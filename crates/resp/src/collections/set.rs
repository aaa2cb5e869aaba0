//! The commands on sets.

use bytes::Bytes;
use lockgate_wire::elements::pack;
use lockgate_wire::proto::ElementAction::{self, Add, Count, Get, Pop, Range, Remove};
use lockgate_wire::proto::{ElementOp, ValueType};

use super::algebra::{Combination, Operator, cardinality};
use super::{Form, on, pop_count, sample, scan, with};
use crate::commands::{Command, read, write};
use crate::composite::{KeySpec, Ran, reading, storing};
use crate::interpreter::Execution;
use crate::reply::Replies;

pub(crate) static COMMANDS: &[Command] = &[
    write("sadd", -3, |call| on(call, op(Add), Form::Number)),
    write("srem", -3, |call| on(call, op(Remove), Form::Number)),
    read("smembers", 2, |call| on(call, op(Range), Form::Set)),
    read("sismember", 3, |call| on(call, op(Get), Form::Flag)),
    read("smismember", -3, |call| on(call, op(Get), Form::Flags)),
    read("scard", 2, |call| on(call, op(Count), Form::Number)),
    write("spop", -2, |call| {
        let limit = pop_count(call.arguments)?;
        with(call, ElementOp { limit, ..op(Pop) }, Bytes::new(), limit.map_or(Form::Element, |_| Form::Set))
    }),
    read("srandmember", -2, |call| sample(call, ValueType::Set, None)),
    read("sscan", -3, |call| scan(call, ValueType::Set)),
    storing("smove", 4, KeySpec::First(2), move_member),
    reading("sinter", -2, KeySpec::From(0), |run, keys, replies| combine(run, Operator::Intersection, keys, replies)),
    reading("sunion", -2, KeySpec::From(0), |run, keys, replies| combine(run, Operator::Union, keys, replies)),
    reading("sdiff", -2, KeySpec::From(0), |run, keys, replies| combine(run, Operator::Difference, keys, replies)),
    storing("sinterstore", -3, KeySpec::From(0), |run, keys, replies| {
        store(run, Operator::Intersection, keys, replies)
    }),
    storing("sunionstore", -3, KeySpec::From(0), |run, keys, replies| store(run, Operator::Union, keys, replies)),
    storing("sdiffstore", -3, KeySpec::From(0), |run, keys, replies| store(run, Operator::Difference, keys, replies)),
    reading("sintercard", -3, KeySpec::Counted(0), |run, words, replies| {
        cardinality(run, ValueType::Set, words, replies)
    }),
];

fn op(action: ElementAction) -> ElementOp {
    ElementOp::new(action, ValueType::Set)
}

fn move_member(run: &mut Execution<'_>, arguments: &[Bytes], replies: &mut Replies) -> Ran {
    let (from, to, member) = (&arguments[0], &arguments[1], pack(&arguments[2..]));
    let found = run.elements(op(Get), from, member.clone())?;
    let is_member = found.value != pack([""]);
    if found.existed {
        run.elements(op(Count), to, Bytes::new())?;
    }
    if is_member && from != to {
        run.elements(op(Remove), from, member.clone())?;
        run.elements(op(Add), to, member)?;
    }
    replies.integer(is_member.into());
    Ok(())
}

fn combine(run: &mut Execution<'_>, operator: Operator, keys: &[Bytes], replies: &mut Replies) -> Ran {
    let members = Combination::new(operator, ValueType::Set, keys).evaluate(run)?;
    replies.set(members.len());
    members.iter().for_each(|(member, _)| replies.bulk(member));
    Ok(())
}

fn store(run: &mut Execution<'_>, operator: Operator, keys: &[Bytes], replies: &mut Replies) -> Ran {
    Combination::new(operator, ValueType::Set, &keys[1..]).store(run, &keys[0], replies)
}
