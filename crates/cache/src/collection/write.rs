//! The operations that change a collection. Their arguments are [valid](ElementOp::is_valid), and a refused one has
//! changed nothing.

use std::iter::from_fn;
use std::ops::Range;

use lockgate_wire::cache::parse_integer;
use lockgate_wire::elements::{Unpack, decode_score, encode_score};
use lockgate_wire::proto::{CacheStatus, ElementAction, ElementOp, ValueType};

use super::read::{limit, listed, number, positions, random_ranks, ranks};
use super::{Collection, Outcome, Pair, Refusal, element_range, entry_bytes, stream};
use crate::decimal;
use crate::number::{MAX_NUMBER_BYTES, add as checked_sum};

/// The entries in the arguments of an addition.
fn entries(value_type: ValueType, mut arguments: Unpack<'_>) -> impl Iterator<Item = Pair<'_>> {
    from_fn(move || Some((arguments.next()?, if value_type.has_values() { arguments.next()? } else { &[] })))
}

/// The most that an operation can add to a collection's size. `None`: it needs no capacity.
pub fn growth_bytes(of: &Collection, op: &ElementOp, arguments: Unpack<'_>) -> Option<u64> {
    if op.action().is_for_streams() {
        return stream::growth_bytes(of, op, arguments);
    }
    let value_type = op.value_type();
    let sum = if op.action() == ElementAction::Add { 0 } else { 2 * MAX_NUMBER_BYTES };
    op.stores_data()
        .then(|| entries(value_type, arguments).map(|pair| entry_bytes(value_type, pair)).sum::<u64>() + sum)
}

fn changed(count: usize, outcome: Outcome) -> Outcome {
    Outcome { is_changed: count > 0, ..outcome }
}

/// Executes a validated write. The caller has checked the capacity.
pub fn write(to: &mut Collection, op: &ElementOp, mut arguments: Unpack<'_>) -> Result<Outcome, Refusal> {
    let (len, is_list) = (to.len(), to.value_type == ValueType::List);
    Ok(match op.action() {
        action if action.is_for_streams() => stream::write(to, op, arguments),
        ElementAction::Add if is_list => {
            arguments.for_each(|element| to.insert(if op.reverse { 0 } else { to.len() }, element));
            changed(to.len() - len, number(to.len()))
        }
        ElementAction::Add => add(to, op, arguments),
        ElementAction::Increment | ElementAction::IncrementDecimal => increment(to, op, arguments)?,
        ElementAction::Remove if is_list => {
            let element = arguments.next().unwrap_or_default();
            let mut found = Vec::from_iter(positions(to, element, op.reverse, len).take(limit(op, len)));
            found.sort_unstable();
            for run in found.chunk_by(|one, next| one + 1 == *next).rev() {
                to.remove_ranks(run[0]..run[0] + run.len());
            }
            changed(found.len(), number(found.len()))
        }
        ElementAction::Remove => {
            let count = arguments.filter(|element| to.remove(element)).count();
            changed(count, number(count))
        }
        ElementAction::Trim => {
            let Range { start, end } = ranks(to, op, arguments);
            to.remove_ranks(end..len);
            to.remove_ranks(0..start.min(end));
            changed(len - to.len(), Outcome::default())
        }
        ElementAction::Pop if to.value_type == ValueType::Set => {
            let ranks = random_ranks(&ElementOp { repeats: false, ..*op }, len)?;
            let outcome = listed(to, op, ranks.iter().flat_map(|rank| to.pairs(*rank..rank + 1)))?;
            ranks.iter().rev().for_each(|rank| to.remove_ranks(*rank..rank + 1));
            changed(ranks.len(), outcome)
        }
        ElementAction::Pop => {
            let count = limit(op, 1).min(len);
            let ranks = if op.reverse { len - count..len } else { 0..count };
            let outcome = listed(to, op, to.pairs_from(ranks.clone(), op.reverse))?;
            to.remove_ranks(ranks);
            changed(count, outcome)
        }
        ElementAction::Replace => {
            let rank = usize::try_from(if op.start < 0 { op.start + len as i64 } else { op.start }).ok();
            let status = if len == 0 { CacheStatus::NotFound } else { CacheStatus::ConditionFailed };
            let rank = rank.filter(|rank| *rank < len).ok_or(Refusal::Status(status))?;
            to.remove_ranks(rank..rank + 1);
            to.insert(rank, arguments.next().unwrap_or_default());
            changed(1, Outcome::default())
        }
        ElementAction::Insert => {
            let pivot = positions(to, arguments.next().unwrap_or_default(), false, len).next();
            let Some(rank) = pivot else { return Ok(Outcome { number: -i64::from(len > 0), ..Outcome::default() }) };
            to.insert(rank + usize::from(!op.reverse), arguments.next().unwrap_or_default());
            changed(1, number(len + 1))
        }
        _ => {
            let ranks = element_range::confine(to, op, arguments, ranks(to, op, arguments));
            to.remove_ranks(ranks.clone());
            changed(ranks.len(), number(ranks.len()))
        }
    })
}

/// Whether the conditions of an operation allow this value. Scores compare as bytes.
fn allows(op: &ElementOp, old: Option<&[u8]>, new: &[u8]) -> bool {
    op.if_member.is_none_or(|wanted| wanted == old.is_some())
        && old.is_none_or(|old| (!op.if_greater || new > old) && (!op.if_less || new < old))
}

fn add(to: &mut Collection, op: &ElementOp, arguments: Unpack<'_>) -> Outcome {
    let (mut new, mut changes) = (0, 0);
    for (element, value) in entries(to.value_type, arguments) {
        if let Some(is_new) = to.update(element, |old| allows(op, old, value).then_some(value)) {
            (new, changes) = (new + usize::from(is_new), changes + 1);
        }
    }
    // Redis counts storing a hash's field as a change for WATCH, even with the same value.
    let is_rewrite = to.value_type == ValueType::Hash && op.if_member.is_none() && !arguments.0.is_empty();
    changed(changes + usize::from(is_rewrite), number(if op.counts_changes { changes } else { new }))
}

fn increment(to: &mut Collection, op: &ElementOp, mut arguments: Unpack<'_>) -> Result<Outcome, Refusal> {
    let [element, delta] = [(); 2].map(|()| arguments.next().unwrap_or_default());
    let old = to.locate(element).1;
    if op.if_member.is_some_and(|wanted| wanted != old.is_some()) {
        return Err(Refusal::Status(CacheStatus::ConditionFailed));
    }
    let terms = [old.unwrap_or(b"0"), delta];
    let sum = if to.value_type == ValueType::SortedSet {
        let sum = old.map_or(0.0, decode_score) + decode_score(delta);
        if sum.is_nan() { Err(CacheStatus::NotANumber) } else { Ok(encode_score(sum).to_vec()) }
    } else if op.action() == ElementAction::Increment {
        checked_sum(terms.map(parse_integer), i64::checked_add).map(|sum| sum.to_string().into_bytes())
    } else {
        checked_sum(terms.map(decimal::parse), i128::checked_add).map(|sum| decimal::format(sum).into_bytes())
    };
    let sum = sum.map_err(Refusal::Status)?;
    if !allows(op, old, &sum) {
        return Err(Refusal::Status(CacheStatus::ConditionFailed));
    }
    let is_changed = to.update(element, |_| Some(&sum)).is_some() || to.value_type == ValueType::Hash;
    Ok(Outcome { number: 0, packed: sum, is_changed })
}
