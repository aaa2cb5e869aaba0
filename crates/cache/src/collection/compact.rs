//! The form of a small collection in its item: a short header, and the entries in the order of their ranks.
//!
//! It shares one allocation with its key. It is never stored or sent, so replicas may differ in which ones they compact.

use lockgate_wire::elements::{Unpack, push};
use lockgate_wire::proto::ValueType;

use super::tree::Tree;
use super::{Collection, SCORE_BYTES, key_of};

/// Every access to a sorted set rebuilds its index by element.
const MAX_SORTED_LEN: usize = 16;
/// Every access copies the entries.
const MAX_BYTES: usize = 1024;
/// The type, the number of entries, and two for [`Collection::bytes`].
const HEADER_BYTES: usize = 4;
/// Added to the type.
const IN_INSERTION_ORDER: u8 = 0x80;

/// See the module.
#[derive(Clone, Copy)]
pub(crate) struct Compact<'a>(pub(crate) &'a [u8]);

impl Compact<'_> {
    /// The header and the entries, if the collection is small enough.
    pub(crate) fn parts(of: &Collection) -> Option<([u8; HEADER_BYTES], &[u8])> {
        let entries = of.ranked().as_leaf().filter(|entries| entries.len() <= MAX_BYTES)?;
        let len = u8::try_from(of.len()).ok().filter(|_| of.by_score.is_none() || of.len() <= MAX_SORTED_LEN)?;
        let [low, high] = u16::try_from(of.bytes).ok()?.to_le_bytes();
        let order = if of.is_in_insertion_order { IN_INSERTION_ORDER } else { 0 };
        Some(([of.value_type as u8 | order, len, low, high], entries))
    }

    pub(crate) fn value_type(self) -> ValueType {
        ValueType::try_from(i32::from(self.0[0] & !IN_INSERTION_ORDER)).expect("the header has a type")
    }

    pub(crate) fn len(self) -> usize {
        self.0[1].into()
    }

    pub(crate) fn bytes(self) -> u64 {
        u16::from_le_bytes([self.0[2], self.0[3]]).into()
    }

    pub(crate) fn expand(self) -> Collection {
        let value_type = self.value_type();
        let ranked = Tree::leaf(&[&self.0[HEADER_BYTES..]], self.len());
        let (entries, by_score) = match value_type {
            ValueType::SortedSet => (self.by_element(), Some(Box::new(ranked))),
            _ => (ranked, None),
        };
        Collection {
            value_type,
            is_in_insertion_order: self.0[0] & IN_INSERTION_ORDER != 0,
            entries,
            by_score,
            bytes: self.bytes(),
        }
    }

    fn by_element(self) -> Tree {
        let ranked = Unpack(&self.0[HEADER_BYTES..]).map(|entry| entry.split_at(SCORE_BYTES));
        let mut entries = Vec::from_iter(ranked.map(|(score, element)| (key_of(element), score)));
        entries.sort_unstable();
        let mut leaf = Vec::with_capacity(2 * self.0.len());
        entries.iter().for_each(|(key, score)| push(&mut leaf, &[key, score]));
        Tree::leaf(&[&leaf], self.len())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::elements::encode_score;

    use super::*;
    use crate::{Item, NEVER};

    #[test]
    fn a_collection_is_the_same_while_it_grows_out_of_its_item_and_shrinks_again() {
        for value_type in [ValueType::Hash, ValueType::Set, ValueType::SortedSet, ValueType::List] {
            let mut plain = Collection::new(value_type);
            let mut item = Item::of_collection(b"key", plain.clone(), 1, NEVER);
            for step in 0..599_u32 {
                let element = (step * 7919 % 1000).to_string();
                let value = if value_type.has_values() { &encode_score((step % 7).into())[..] } else { &[] };
                let change = |one: &mut Collection| match value_type {
                    _ if step >= 300 => one.remove_ranks(0..1),
                    ValueType::List => one.insert(one.len() / 2, element.as_bytes()),
                    _ => _ = one.update(element.as_bytes(), |_| Some(value)),
                };
                change(&mut plain);
                item.edit_collection(change).unwrap();
                item = item.touched(step.into(), NEVER);
                let stored = item.collection().unwrap();
                assert!(stored.pairs(0..usize::MAX).eq(plain.pairs(0..usize::MAX)));
                assert!(stored.entries.range(0..usize::MAX).eq(plain.entries.range(0..usize::MAX)));
                assert_eq!((item.key(), item.value_type(), item.string_len()), (&b"key"[..], value_type, 0));
                assert_eq!((item.collection_bytes(), item.collection_len()), (Some(plain.bytes), Some(plain.len())));
                assert!(plain.len() > 10 || matches!(stored, std::borrow::Cow::Owned(_)), "a small one is compact");
            }
        }
    }
}
