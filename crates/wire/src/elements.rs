//! The arguments and results of operations on collections: packed byte strings, and scores that sort as bytes.

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::proto::{CacheAction, CacheOp, ElementAction, ElementOp, RangeKind, ValueType};

/// The most bytes of packed elements in one result.
pub const MAX_RESULT_BYTES: usize = 32 << 20;

/// Appends one element, which is the concatenation of these parts.
#[inline]
pub fn push(packed: &mut Vec<u8>, parts: &[&[u8]]) {
    let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
    packed.reserve(bytes + 4);
    encode_varint(bytes as u64, packed);
    parts.iter().for_each(|part| packed.extend_from_slice(part));
}

/// Packs a sequence of elements.
pub fn pack<T: AsRef<[u8]>>(elements: impl IntoIterator<Item = T>) -> Bytes {
    /// Most arguments are short, and need no second allocation with this much each.
    const ELEMENT_BYTES: usize = 24;
    let elements = elements.into_iter();
    let mut packed = Vec::with_capacity(elements.size_hint().0.min(8) * ELEMENT_BYTES);
    elements.for_each(|element| push(&mut packed, &[element.as_ref()]));
    packed.into()
}

/// Iterates over packed elements, and holds the rest. It ends early at malformed bytes.
#[derive(Clone, Copy, Default)]
pub struct Unpack<'a>(pub &'a [u8]);

impl<'a> Iterator for Unpack<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (bytes, rest) = match self.0 {
            [] => return None,
            [short @ 0..0x80, rest @ ..] => (usize::from(*short), rest),
            long => split_long_length(long)?,
        };
        let (element, rest) = rest.split_at_checked(bytes)?;
        self.0 = rest;
        Some(element)
    }
}

#[inline(never)]
fn split_long_length(mut packed: &[u8]) -> Option<(usize, &[u8])> {
    Some((usize::try_from(decode_varint(&mut packed).ok()?).ok()?, packed))
}

/// A score as bytes that sort like it. Both zeros are the same score.
pub fn encode_score(score: f64) -> [u8; 8] {
    let bits = (score + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

/// The inverse of [`encode_score`]; NaN for other bytes.
pub fn decode_score(bytes: &[u8]) -> f64 {
    let decode = |bits: u64| f64::from_bits(if bits >> 63 == 0 { !bits } else { bits & !(1 << 63) });
    bytes.try_into().map_or(f64::NAN, |bytes| decode(u64::from_be_bytes(bytes)))
}

/// A score for display. Very large and very small ones have an exponent instead of hundreds of digits.
pub fn format_score(score: f64) -> String {
    if score == 0.0 || (1e-7..1e21).contains(&score.abs()) { score.to_string() } else { format!("{score:e}") }
}

fn is_score(bytes: &[u8]) -> bool {
    let score = decode_score(bytes);
    !score.is_nan() && encode_score(score) == bytes
}

impl ValueType {
    /// Its name in Redis.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
        }
    }

    /// Whether each element has a value or a score.
    pub fn has_values(self) -> bool {
        matches!(self, Self::Hash | Self::SortedSet)
    }
}

impl ElementOp {
    /// An action without options.
    pub fn new(action: ElementAction, value_type: ValueType) -> Self {
        Self { action: action as i32, value_type: value_type as i32, ..Self::default() }
    }

    /// The operation on this key, with packed arguments.
    pub fn on(self, key: Bytes, arguments: Bytes) -> CacheOp {
        CacheOp { value: arguments, element_op: Some(Box::new(self)), ..CacheOp::new(CacheAction::Get, key) }
    }

    /// Whether it can change its key.
    pub fn is_write(&self) -> bool {
        use ElementAction::{
            Count, Find, Get, GroupInfo, GroupList, GroupPending, Range, Rank, ReadBytes, Sample, Scan, StreamInfo,
            StreamRange,
        };
        !matches!(self.action(), Count | Get | Range | Rank | Find | Scan | Sample | ReadBytes)
            && !matches!(self.action(), StreamRange | StreamInfo | GroupList | GroupInfo | GroupPending)
    }

    /// Whether it reveals elements.
    pub fn is_read(&self) -> bool {
        use ElementAction::{Copy, Increment, IncrementDecimal, Move, Pop};
        !self.is_write()
            || self.action().is_delivery()
            || matches!(self.action(), Increment | IncrementDecimal | Pop | Copy | Move)
    }

    /// Whether it can make the cache larger. A stream's deliveries do not count, since they drain a full cache.
    pub fn stores_data(&self) -> bool {
        use ElementAction::{ConsumerCreate, GroupCreate, Pop, Remove, RemoveRange, StreamAdd, Trim};
        if self.action().is_for_streams() {
            return matches!(self.action(), StreamAdd | GroupCreate | ConsumerCreate);
        }
        self.is_write() && !matches!(self.action(), Remove | RemoveRange | Trim | Pop)
    }

    /// Whether the action, the type, the range and these packed arguments fit together.
    pub fn is_valid(&self, arguments: &[u8]) -> bool {
        use ElementAction as Action;
        use ValueType::{Hash, List, Set, SortedSet, Stream, String};
        let mut rest = Unpack(arguments);
        let (count, all) = (rest.by_ref().count(), Unpack(arguments));
        let (Ok(action), Ok(value_type), Ok(range), []) = (
            Action::try_from(self.action),
            ValueType::try_from(self.value_type),
            RangeKind::try_from(self.range),
            rest.0,
        ) else {
            return false;
        };
        let is_bound = |bound: &[u8]| match bound {
            [b'[' | b'(', at @ ..] => range == RangeKind::Element || is_score(at),
            other => matches!(other, [b'-' | b'+']),
        };
        let has_scores = || value_type != SortedSet || all.skip(1).step_by(2).all(is_score);
        match (action, value_type) {
            (Action::WriteBytes, _) => value_type == String && count == 1,
            (Action::ReadBytes, _) => value_type == String && count == 0,
            (_, String) => false,
            (Action::Count, Stream) => range == RangeKind::All && count == 0,
            (Action::Copy | Action::Move, _) => count == 1,
            (_, Stream) => action.is_for_streams() && crate::streams::is_valid(action, all),
            (Action::Count | Action::Range | Action::RemoveRange, _) | (Action::Trim, List) => match range {
                RangeKind::All | RangeKind::Rank => count == 0,
                RangeKind::Score | RangeKind::Element => {
                    value_type == SortedSet && count == 2 && all.into_iter().all(is_bound)
                }
            },
            (Action::Get | Action::Remove, Hash | Set | SortedSet) | (Action::Add, Set | List) => true,
            (Action::Add, _) => count % 2 == 0 && has_scores(),
            (Action::Increment, Hash | SortedSet) | (Action::IncrementDecimal, Hash) | (Action::Insert, List) => {
                count == 2 && has_scores()
            }
            (Action::Rank, SortedSet)
            | (Action::Find | Action::Remove | Action::Replace, List)
            | (Action::Scan, Hash | Set | SortedSet) => count == 1,
            (Action::Sample, _) | (Action::Pop, Set | SortedSet | List) => count == 0,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_sort_as_bytes() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.0, -5e-324, 0.0, 5e-324, 1.5, f64::INFINITY];
        assert!(scores.map(encode_score).is_sorted_by(|one, next| one < next));
        assert_eq!(scores.map(|score| decode_score(&encode_score(score))), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
    }

    #[test]
    fn only_extreme_scores_have_an_exponent() {
        let scores = [0.0, -1.5, 1_798_660_066_536.0, 1e-300, -1.5e300, f64::NEG_INFINITY];
        assert_eq!(scores.map(format_score), ["0", "-1.5", "1798660066536", "1e-300", "-1.5e300", "-inf"]);
    }

    #[test]
    fn elements_of_any_length_are_unpacked() {
        let elements = [0, 1, 127, 128, 20_000].map(|bytes| vec![7; bytes]);
        assert!(Unpack(&pack(&elements)).eq(elements.iter().map(Vec::as_slice)));
    }

    #[test]
    fn malformed_arguments_are_invalid() {
        let add = ElementOp::new(ElementAction::Add, ValueType::SortedSet);
        assert!(add.is_valid(&pack([&b"a"[..], &encode_score(1.0)])));
        for arguments in [pack(["a"]), pack(["a", "1"]), pack([&b"a"[..], &[0xff; 8]]), Bytes::from_static(&[5, 0])] {
            assert!(!add.is_valid(&arguments), "{arguments:?}");
        }
    }
}
