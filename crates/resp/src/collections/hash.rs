//! The commands on hashes.

use lockgate_wire::proto::ElementAction::{self, Add, Count, Get, Increment, IncrementDecimal, Range, Remove};
use lockgate_wire::proto::{ElementOp, ValueType};

use super::sorted_set::{NOT_A_FLOAT, score};
use super::{Form, on, sample, scan};
use crate::commands::{Call, Command, Translated, integer, read, write, wrong_arity};

pub(crate) static COMMANDS: &[Command] = &[
    write("hset", -4, |call| set(call, Form::Number)),
    read("hget", 3, |call| on(call, op(Get), Form::Value)),
    read("hgetall", 2, |call| on(call, op(Range), Form::Map)),
    read("hmget", -3, |call| on(call, op(Get), Form::Values)),
    write("hmset", -4, |call| set(call, Form::Ok)),
    write("hsetnx", 4, |call| on(call, ElementOp { if_member: Some(false), ..op(Add) }, Form::Number)),
    write("hdel", -3, |call| on(call, op(Remove), Form::Number)),
    write("hincrby", 4, |call| integer(&call.arguments[2]).and_then(|_| on(call, op(Increment), Form::Integer))),
    write("hincrbyfloat", 4, |call| match score(&call.arguments[2])?.is_finite() {
        true => on(call, op(IncrementDecimal), Form::Decimal),
        false => Err(NOT_A_FLOAT.into()),
    }),
    read("hexists", 3, |call| on(call, ElementOp { with_values: false, ..op(Get) }, Form::Flag)),
    read("hlen", 2, |call| on(call, op(Count), Form::Number)),
    read("hstrlen", 3, |call| on(call, op(Get), Form::ValueLength)),
    read("hkeys", 2, |call| on(call, ElementOp { with_values: false, ..op(Range) }, Form::Elements)),
    read("hvals", 2, |call| on(call, op(Range), Form::MapValues)),
    read("hscan", -3, |call| scan(call, ValueType::Hash)),
    read("hrandfield", -2, |call| sample(call, ValueType::Hash, Some("withvalues"))),
];

fn op(action: ElementAction) -> ElementOp {
    ElementOp { with_values: matches!(action, Get | Range), ..ElementOp::new(action, ValueType::Hash) }
}

fn set(call: &mut Call<'_>, form: Form) -> Translated {
    if call.arguments.len() % 2 == 1 { on(call, op(Add), form) } else { Err(wrong_arity(call.name)) }
}
