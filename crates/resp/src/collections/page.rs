//! The reply of HSCAN, SSCAN and ZSCAN.
//!
//! A leader returns a small collection whole. Redis does so only if all its strings are short, so the others are divided
//! here. The leader must not do that: the size of a result decides where a logged batch ends.

use std::iter::from_fn;

use lockgate_wire::elements::{Unpack, decode_score};
use lockgate_wire::partitioner::murmur2;
use lockgate_wire::proto::{CacheResult, ValueType};

use crate::reply::Replies;

/// The longest element or value of a collection that is returned whole.
const UNPAGED_BYTES: usize = 64;

/// What a scan has asked for. A cursor is the hash of the next element, as on the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Page {
    pub(super) cursor: u64,
    pub(super) count: usize,
}

impl Page {
    pub(super) fn write(self, result: &CacheResult, replies: &mut Replies) {
        let has_values = result.value_type().has_values();
        let mut parts = Unpack(&result.value);
        let mut entries =
            Vec::from_iter(from_fn(|| Some((parts.next()?, if has_values { parts.next() } else { None }))));
        let mut next = result.number();
        if next == 0 && entries.len() > self.count && Unpack(&result.value).any(|part| part.len() > UNPAGED_BYTES) {
            entries.retain(|(element, _)| u64::from(murmur2(element)) >= self.cursor);
            entries.sort_by_cached_key(|(element, _)| murmur2(element));
            let hash = |at: usize| murmur2(entries[at].0);
            if let Some(end) = (self.count..entries.len()).find(|at| hash(*at) != hash(at - 1)) {
                next = hash(end).into();
                entries.truncate(end);
            }
        }
        replies.array(2);
        replies.bulk(next.to_string());
        replies.array(entries.len() * (1 + usize::from(has_values)));
        for (element, value) in entries {
            replies.bulk(element);
            match value {
                Some(score) if result.value_type() == ValueType::SortedSet => {
                    replies.double_as_bulk(decode_score(score))
                }
                Some(value) => replies.bulk(value),
                None => {}
            }
        }
    }
}
