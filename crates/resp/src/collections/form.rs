//! How the result of an operation on elements becomes a reply.

use lockgate_wire::elements::{Unpack, decode_score};
use lockgate_wire::proto::{CacheResult, CacheStatus, ValueType};

use super::page::Page;
use crate::reply::{Failure, Replies};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Form {
    Number,
    /// The number, or null if it is negative.
    Rank,
    Ok,
    /// OK, unless there is no such key or rank.
    Replaced,
    /// This and the next four are for a lookup of elements.
    Value,
    Values,
    Flag,
    Flags,
    ValueLength,
    /// The first element, or null.
    Element,
    Elements,
    /// The same, but null for a missing key.
    Popped,
    Set,
    Map,
    /// The values of entries, without their elements.
    MapValues,
    /// Entries, which are arrays in RESP 3.
    Pairs,
    /// Entries, one after another.
    Flat,
    /// This and the next are for ranks as text.
    Position,
    Positions,
    /// A cursor and entries.
    Page(Page),
    /// This and the next two are sums.
    Integer,
    Decimal,
    Score,
}

impl Form {
    pub(crate) fn failure(self, status: CacheStatus) -> Option<Failure> {
        let message = match (self, status) {
            (Self::Replaced, CacheStatus::NotFound) => "no such key",
            (Self::Replaced, CacheStatus::ConditionFailed) => "index out of range",
            (Self::Integer, CacheStatus::NotANumber) => "hash value is not an integer",
            (Self::Decimal, CacheStatus::NotANumber) => "hash value is not a float",
            (Self::Score, CacheStatus::NotANumber) => "resulting score is not a number (NaN)",
            _ => return None,
        };
        Some(message.into())
    }

    pub(crate) fn write(self, result: &CacheResult, replies: &mut Replies) {
        let (mut parts, number) = (Unpack(&result.value), result.number.unwrap_or(0));
        let (length, has_scores) = (move || parts.count(), result.value_type() == ValueType::SortedSet);
        let value = |replies: &mut Replies, value: &[u8]| match has_scores {
            true => replies.double(decode_score(value)),
            false => replies.bulk(value),
        };
        let found = |replies: &mut Replies, found: &[u8]| match found {
            [] => replies.null(),
            [_, rest @ ..] => value(replies, rest),
        };
        let flag = |replies: &mut Replies, found: &[u8]| replies.integer((!found.is_empty()).into());
        match self {
            Self::Rank if number < 0 => replies.null(),
            Self::Number | Self::Rank => replies.integer(number),
            Self::Ok | Self::Replaced => replies.status("OK"),
            Self::Value => found(replies, parts.next().unwrap_or_default()),
            Self::Flag => flag(replies, parts.next().unwrap_or_default()),
            Self::ValueLength => replies.integer(parts.next().map_or(0, |one| one.len().saturating_sub(1)) as i64),
            Self::Values | Self::Flags => {
                replies.array(length());
                parts.for_each(|one| if self == Self::Flags { flag(replies, one) } else { found(replies, one) });
            }
            Self::Element | Self::Position => match parts.next() {
                Some(element) if self == Self::Element => replies.bulk(element),
                Some(rank) => replies.line(b':', rank),
                None => replies.null(),
            },
            Self::Popped if !result.existed => replies.null_array(),
            Self::Elements | Self::Popped | Self::Set | Self::Map => {
                match self {
                    Self::Set => replies.set(length()),
                    Self::Map => replies.map(length() / 2),
                    _ => replies.array(length()),
                }
                parts.for_each(|element| replies.bulk(element));
            }
            Self::MapValues => {
                replies.array(length() / 2);
                parts.skip(1).step_by(2).for_each(|one| replies.bulk(one));
            }
            Self::Pairs | Self::Flat => {
                let nests = self == Self::Pairs && replies.is_resp3;
                replies.array(length() / 2 * if nests { 1 } else { 2 });
                while let (Some(element), Some(own)) = (parts.next(), parts.next()) {
                    if nests {
                        replies.array(2);
                    }
                    replies.bulk(element);
                    value(replies, own);
                }
            }
            Self::Positions => {
                replies.array(length());
                parts.for_each(|rank| replies.line(b':', rank));
            }
            Self::Page(page) => page.write(result, replies),
            Self::Integer => replies.line(b':', &result.value),
            Self::Decimal => replies.bulk(&result.value),
            Self::Score if result.status() == CacheStatus::ConditionFailed => replies.null(),
            Self::Score => replies.double(decode_score(&result.value)),
        }
    }
}
