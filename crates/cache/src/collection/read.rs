//! The operations that read a collection. Their arguments are [valid](ElementOp::is_valid).

use std::collections::BTreeSet;
use std::ops::Range;

use lockgate_wire::cache::RESPONSE_BYTES;
use lockgate_wire::elements::{MAX_RESULT_BYTES, Unpack, push};
use lockgate_wire::glob;
use lockgate_wire::proto::{CacheFault, ElementAction, ElementOp, RangeKind, ValueType};

use super::{Collection, HASH_BYTES, Outcome, Pair, Refusal, SCORE_BYTES, element_range, split_entry, stream};

/// The most entries that one page of a scan examines.
pub(super) const MAX_SCANNED: u64 = 10_000;
/// Steps of pattern matching per page, a few milliseconds' worth.
const MATCH_STEPS: usize = 8 << 20;
/// The most random elements in a result.
const MAX_SAMPLED: u64 = 1 << 20;

pub(super) const TOO_LARGE: Refusal = Refusal::Fault(CacheFault::TooLarge);

pub(super) fn number(number: usize) -> Outcome {
    Outcome { number: number as i64, ..Outcome::default() }
}

/// The operation's limit, or this default.
pub(super) fn limit(op: &ElementOp, default: usize) -> usize {
    op.limit.map_or(default, |limit| limit.try_into().unwrap_or(usize::MAX))
}

fn offset(op: &ElementOp) -> usize {
    op.offset.try_into().unwrap_or(usize::MAX)
}

fn bounded(packed: &[u8]) -> Result<(), Refusal> {
    if packed.len() > MAX_RESULT_BYTES { Err(TOO_LARGE) } else { Ok(()) }
}

/// Ranks that depend only on the seed, so that every replica pops the same elements.
pub(super) fn random_ranks(op: &ElementOp, len: usize) -> Result<Vec<usize>, Refusal> {
    let mut state = op.seed;
    let mut below = |bound: usize| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed) * bound as u128) >> 64) as usize
    };
    let count = if op.repeats && len > 0 { limit(op, 1) } else { limit(op, 1).min(len) };
    if count as u64 > MAX_SAMPLED {
        return Err(TOO_LARGE);
    }
    if op.repeats {
        return Ok((0..count).map(|_| below(len)).collect());
    }
    // Floyd's sampling.
    let mut ranks = BTreeSet::new();
    for last in len - count..len {
        if !ranks.insert(below(last + 1)) {
            ranks.insert(last);
        }
    }
    Ok(ranks.into_iter().collect())
}

/// Executes a validated operation that changes nothing.
/// A range may have `max_bytes`.
pub fn read(
    from: &Collection,
    op: &ElementOp,
    mut arguments: Unpack<'_>,
    max_bytes: usize,
) -> Result<Outcome, Refusal> {
    let len = from.len();
    match op.action() {
        action if action.is_for_streams() => stream::read(from, op, arguments, max_bytes),
        _ if from.value_type == ValueType::Stream => Ok(number(from.visible_len())),
        ElementAction::Range => {
            let ranks = element_range::confine(from, op, arguments, ranks(from, op, arguments));
            listed_within(from, op, from.pairs_from(ranks, op.reverse), max_bytes)
        }
        ElementAction::Get => {
            let mut outcome = Outcome::default();
            for element in arguments {
                match from.locate(element).1 {
                    Some(value) => push(&mut outcome.packed, &[&[1], if op.with_values { value } else { &[] }]),
                    None => push(&mut outcome.packed, &[]),
                }
                bounded(&outcome.packed)?;
            }
            Ok(outcome)
        }
        ElementAction::Rank => {
            let element = arguments.next().unwrap_or_default();
            let rank = from.locate(element).1.map(|score| from.ranked().seek(&[score, element].concat()).0);
            let rank = rank.map(|rank| if op.reverse { len - 1 - rank } else { rank });
            Ok(rank.map_or(Outcome { number: -1, ..Outcome::default() }, number))
        }
        ElementAction::Find => {
            let examined = usize::try_from(op.stop).ok().filter(|stop| *stop > 0).unwrap_or(len);
            let found = positions(from, arguments.next().unwrap_or_default(), op.reverse, examined);
            let mut outcome = Outcome::default();
            for rank in found.skip(offset(op)).take(limit(op, len)) {
                push(&mut outcome.packed, &[rank.to_string().as_bytes()]);
                bounded(&outcome.packed)?;
                outcome.number += 1;
            }
            Ok(outcome)
        }
        ElementAction::Scan => scan(from, op, arguments.next().unwrap_or_default()),
        ElementAction::Sample => {
            listed(from, op, random_ranks(op, len)?.into_iter().flat_map(|rank| from.pairs(rank..rank + 1)))
        }
        _ => Ok(number(ranks(from, op, arguments).len())),
    }
}

/// The result with these entries, and their number.
pub(super) fn listed<'a>(
    from: &Collection,
    op: &ElementOp,
    pairs: impl Iterator<Item = Pair<'a>>,
) -> Result<Outcome, Refusal> {
    listed_within(from, op, pairs, MAX_RESULT_BYTES)
}

fn listed_within<'a>(
    from: &Collection,
    op: &ElementOp,
    pairs: impl Iterator<Item = Pair<'a>>,
    max_bytes: usize,
) -> Result<Outcome, Refusal> {
    let mut outcome = Outcome::default();
    for pair in pairs {
        from.pack(pair, op.with_values, &mut outcome.packed);
        if outcome.packed.len() > max_bytes {
            return Err(TOO_LARGE);
        }
        outcome.number += 1;
    }
    Ok(outcome)
}

/// The ranks of an element among the first or last `examined` of a list, starting at that end.
pub(super) fn positions<'a>(
    list: &'a Collection,
    wanted: &'a [u8],
    is_reverse: bool,
    examined: usize,
) -> impl Iterator<Item = usize> {
    let len = list.len();
    let matches =
        list.pairs_from(0..len, is_reverse).take(examined).enumerate().filter(move |(_, pair)| pair.0 == wanted);
    matches.map(move |(at, _)| if is_reverse { len - 1 - at } else { at })
}

/// The ranks that an operation selects, counted from the start.
pub(super) fn ranks(from: &Collection, op: &ElementOp, mut bounds: Unpack<'_>) -> Range<usize> {
    let len = from.len();
    let (start, end) = match op.range() {
        RangeKind::Rank => {
            let absolute = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
            let clamped = |rank: i64| rank.clamp(0, len as i64) as usize;
            let (start, end) = (clamped(absolute(op.start)), clamped(absolute(op.stop).saturating_add(1)));
            if op.reverse { (len - end, len - start) } else { (start, end) }
        }
        RangeKind::Score | RangeKind::Element => {
            let mut next = |is_upper| cut(from, op, bounds.next().unwrap_or_default(), is_upper);
            (next(false), next(true))
        }
        _ => (0, len),
    };
    let skipped = offset(op).min(end.saturating_sub(start));
    let count = limit(op, len).min(end.saturating_sub(start) - skipped);
    if op.reverse { end - skipped - count..end - skipped } else { start + skipped..start + skipped + count }
}

/// The rank at which a bound divides a sorted set.
fn cut(from: &Collection, op: &ElementOp, bound: &[u8], is_upper: bool) -> usize {
    let (is_after, at) = match bound {
        [b'[', at @ ..] => (is_upper, at),
        [b'(', at @ ..] => (!is_upper, at),
        [b'+'] => return from.len(),
        _ => return 0,
    };
    let key = match <[u8; SCORE_BYTES]>::try_from(at) {
        _ if element_range::applies_to(op) => return element_range::seek(from, at, is_after),
        Ok(score) if op.range() == RangeKind::Score => {
            u64::from_be_bytes(score).saturating_add(is_after.into()).to_be_bytes().to_vec()
        }
        // Earlier log entries assume that all scores are equal.
        _ => {
            let score = from.pairs(0..1).next().unwrap_or_default().1;
            [score, at, &[0][..usize::from(is_after)]].concat()
        }
    };
    from.ranked().seek(&key).0
}

/// The cursor is a hash, so a page ends only between hashes.
fn scan(from: &Collection, op: &ElementOp, pattern: &[u8]) -> Result<Outcome, Refusal> {
    let (mut outcome, mut budget) = (Outcome::default(), MATCH_STEPS);
    let mut add = |pair: Pair<'_>, packed: &mut Vec<u8>| {
        if glob::matches(pattern, pair.0, &mut budget).ok_or(TOO_LARGE)? {
            from.pack(pair, op.with_values, packed);
        }
        bounded(packed)
    };
    if from.is_small() {
        from.pairs(0..from.len()).try_for_each(|pair| add(pair, &mut outcome.packed))?;
        return Ok(outcome);
    }
    let Ok(cursor) = u32::try_from(op.offset) else { return Ok(outcome) };
    let (first, count) = (from.entries.seek(&cursor.to_be_bytes()).0, op.limit.unwrap_or(1).clamp(1, MAX_SCANNED));
    let mut previous = None;
    for (examined, entry) in (0..).zip(from.entries.range(first..from.len())) {
        let hash = entry.first_chunk::<HASH_BYTES>().copied().map(u32::from_be_bytes);
        if hash != previous && (examined >= count || outcome.packed.len() >= RESPONSE_BYTES) {
            outcome.number = hash.unwrap_or(0).into();
            break;
        }
        previous = hash;
        add(split_entry(entry), &mut outcome.packed)?;
    }
    Ok(outcome)
}
