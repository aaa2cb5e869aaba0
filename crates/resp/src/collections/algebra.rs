//! Unions, intersections and differences of sets and sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_wire::elements::{Unpack, decode_score, encode_score, pack, push};
use lockgate_wire::proto::{ElementAction, ElementOp, ValueType};
use lockgate_wire::{Error, ErrorKind};

use super::count;
use super::sorted_set::score;
use crate::commands::{SYNTAX_ERROR, integer, is};
use crate::composite::Ran;
use crate::interpreter::{Execution, Stop};
use crate::reply::{Failure, Replies, wrong_type};

/// The memory of an element during a combination, without its bytes.
const ELEMENT_BYTES: usize = 100;
/// The arguments of one operation, unless a single element is larger.
const OP_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operator {
    Union,
    Intersection,
    Difference,
}

/// Members with their scores. That of a set's member is 1.
type Members = Vec<(Bytes, f64)>;

pub(super) struct Combination<'a> {
    operator: Operator,
    /// A sorted set's combination also takes sets.
    value_type: ValueType,
    keys: &'a [Bytes],
    weights: Vec<f64>,
    aggregate: fn(f64, f64) -> f64,
}

struct Operand<'a> {
    key: &'a Bytes,
    value_type: ValueType,
    len: usize,
    weight: f64,
}

/// Redis takes the sum of opposite infinities, and a product of zero and infinity, as zero.
fn or_zero(number: f64) -> f64 {
    if number.is_nan() { 0.0 } else { number }
}

/// The keys that follow their number, and the other words.
pub(super) fn counted_keys<'a>(name: &str, words: &'a [Bytes]) -> Result<(&'a [Bytes], &'a [Bytes]), Failure> {
    let count = usize::try_from(integer(&words[0])?).ok().filter(|count| *count > 0);
    let count = count.ok_or_else(|| format!("at least 1 input key is needed for '{name}' command"))?;
    Ok(words[1..].split_at_checked(count).ok_or(SYNTAX_ERROR)?)
}

impl<'a> Combination<'a> {
    pub(super) fn new(operator: Operator, value_type: ValueType, keys: &'a [Bytes]) -> Self {
        Self {
            operator,
            value_type,
            keys,
            weights: vec![1.0; keys.len()],
            aggregate: |one, other| or_zero(one + other),
        }
    }

    /// Takes the options of a sorted set's combination, and returns whether WITHSCORES is among them.
    pub(super) fn parse_options(&mut self, mut options: &[Bytes], may_return_scores: bool) -> Result<bool, Failure> {
        let (is_weighted, mut with_scores) = (self.operator != Operator::Difference, false);
        while let [name, rest @ ..] = options {
            options = match rest {
                _ if is_weighted && is(name, "weights") && rest.len() >= self.keys.len() => {
                    let (weights, rest) = rest.split_at(self.keys.len());
                    let parsed: Result<_, _> = weights.iter().map(|word| score(word)).collect();
                    self.weights = parsed.map_err(|_| "weight value is not a float")?;
                    rest
                }
                [how, rest @ ..] if is_weighted && is(name, "aggregate") => {
                    self.aggregate = match &how.to_ascii_lowercase()[..] {
                        b"sum" => |one, other| or_zero(one + other),
                        b"min" => f64::min,
                        b"max" => f64::max,
                        _ => return Err(SYNTAX_ERROR.into()),
                    };
                    rest
                }
                _ if may_return_scores && is(name, "withscores") => {
                    with_scores = true;
                    rest
                }
                _ => return Err(SYNTAX_ERROR.into()),
            };
        }
        Ok(with_scores)
    }

    fn operands(&self, run: &mut Execution<'_>) -> Result<Vec<Operand<'a>>, Stop> {
        let operand = |(key, &weight)| {
            let value_type = run.type_of(key)?.unwrap_or(ValueType::Set);
            if value_type != ValueType::Set && value_type != self.value_type {
                return Err(wrong_type().into());
            }
            let counted = run.elements(ElementOp::new(ElementAction::Count, value_type), key, Bytes::new())?;
            Ok(Operand { key, value_type, len: counted.number.unwrap_or(0) as usize, weight })
        };
        self.keys.iter().zip(&self.weights).map(operand).collect()
    }

    /// In the order of a sorted set.
    pub(super) fn evaluate(&self, run: &mut Execution<'_>) -> Result<Members, Stop> {
        let mut operands = self.operands(run)?;
        if self.operator != Operator::Difference {
            operands.sort_by_key(|operand| operand.len);
        }
        let held = match self.operator {
            Operator::Union => operands.iter().map(|operand| operand.len).sum(),
            _ => operands[0].len,
        };
        let max = run.memory_bytes() / ELEMENT_BYTES;
        if held > max {
            let message = format!("the command would read {held} elements, and there is memory for {max}; use a scan");
            return Err(Error::new(ErrorKind::RequestTooLarge, message).into());
        }
        let mut members = operands[0].members(run)?;
        if self.operator == Operator::Union {
            let mut all = BTreeMap::from_iter(members);
            for operand in &operands[1..] {
                for (member, score) in operand.members(run)? {
                    all.entry(member).and_modify(|sum| *sum = (self.aggregate)(*sum, score)).or_insert(score);
                }
            }
            members = all.into_iter().collect();
        } else {
            for operand in &operands[1..] {
                let mut scores = operand.scores(run, &members)?.into_iter();
                members.retain_mut(|(_, sum)| match (scores.next().flatten(), self.operator) {
                    (Some(score), Operator::Intersection) => {
                        *sum = (self.aggregate)(*sum, score);
                        true
                    }
                    (score, operator) => score.is_none() && operator == Operator::Difference,
                });
            }
        }
        members.sort_unstable_by(|one, other| (encode_score(one.1), &one.0).cmp(&(encode_score(other.1), &other.0)));
        Ok(members)
    }

    pub(super) fn store(&self, run: &mut Execution<'_>, destination: &Bytes, replies: &mut Replies) -> Ran {
        let members = self.evaluate(run)?;
        replace(run, destination, self.value_type, &members, replies)
    }
}

/// Makes these members the contents of a key, and replies with their number.
pub(super) fn replace(
    run: &mut Execution<'_>,
    key: &Bytes,
    value_type: ValueType,
    members: &[(Bytes, f64)],
    replies: &mut Replies,
) -> Ran {
    run.delete(key)?;
    for part in in_parts(members) {
        let mut entries = Vec::new();
        for (member, score) in part {
            push(&mut entries, &[member]);
            if value_type.has_values() {
                push(&mut entries, &[&encode_score(*score)]);
            }
        }
        run.elements(ElementOp::new(ElementAction::Add, value_type), key, entries.into())?;
    }
    replies.integer(members.len() as i64);
    Ok(())
}

fn in_parts(members: &[(Bytes, f64)]) -> impl Iterator<Item = &[(Bytes, f64)]> {
    let mut bytes = 0;
    members.chunk_by(move |_, (next, _)| {
        bytes += next.len() + 16;
        let fits = bytes <= OP_BYTES;
        bytes = if fits { bytes } else { next.len() };
        fits
    })
}

/// The members in the packed entries of a set or a sorted set.
pub(super) fn unpack_members(packed: &Bytes, value_type: ValueType) -> Members {
    let mut parts = Unpack(packed);
    let next = || {
        let member = packed.slice_ref(parts.next()?);
        Some((member, if value_type.has_values() { decode_score(parts.next()?) } else { 1.0 }))
    };
    std::iter::from_fn(next).collect()
}

impl Operand<'_> {
    fn op(&self, action: ElementAction) -> ElementOp {
        ElementOp { with_values: true, ..ElementOp::new(action, self.value_type) }
    }

    fn members(&self, run: &mut Execution<'_>) -> Result<Members, Stop> {
        let packed = run.elements(self.op(ElementAction::Range), self.key, Bytes::new())?.value;
        let weighted = |(member, score): (Bytes, f64)| (member, or_zero(score * self.weight));
        Ok(unpack_members(&packed, self.value_type).into_iter().map(weighted).collect())
    }

    /// The weighted score that it has for each of these members.
    fn scores(&self, run: &mut Execution<'_>, members: &[(Bytes, f64)]) -> Result<Vec<Option<f64>>, Stop> {
        let mut scores = Vec::with_capacity(members.len());
        for part in in_parts(members) {
            let found =
                run.elements(self.op(ElementAction::Get), self.key, pack(part.iter().map(|(member, _)| member)))?;
            scores.extend(Unpack(&found.value).map(|found| match found {
                [] => None,
                [_] => Some(self.weight),
                [_, score @ ..] => Some(or_zero(decode_score(score) * self.weight)),
            }));
        }
        Ok(scores)
    }
}

/// SINTERCARD or ZINTERCARD.
pub(super) fn cardinality(
    run: &mut Execution<'_>,
    value_type: ValueType,
    words: &[Bytes],
    replies: &mut Replies,
) -> Ran {
    let (keys, options) = if value_type == ValueType::Set {
        let keys = count(&words[0]).ok().and_then(|keys| usize::try_from(keys).ok()).filter(|keys| *keys > 0);
        let split = words[1..].split_at_checked(keys.ok_or_else(|| Failure::from("numkeys should be greater than 0"))?);
        split.ok_or_else(|| Failure::from("Number of keys can't be greater than number of args"))?
    } else {
        counted_keys("zintercard", words)?
    };
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, value] if is(name, "limit") => count(value).map_err(|_| Failure::from("LIMIT can't be negative"))?,
            _ => return Err(Stop::Fail(SYNTAX_ERROR.into())),
        };
    }
    let common = Combination::new(Operator::Intersection, value_type, keys).evaluate(run)?.len() as u64;
    replies.integer(if limit == 0 { common } else { common.min(limit) }.cast_signed());
    Ok(())
}
