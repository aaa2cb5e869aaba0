//! A long string that is written in parts. It is stored in shared pages, so that a write copies only those that it changes,
//! also in a transaction or during a checkpoint.

use std::ops::Range;

use lockgate_wire::elements::push;

use crate::collection::tree::Tree;

/// With its headers, a page takes an allocation of 4 KiB.
const PAGE_BYTES: usize = 4_072;

/// Only the last page may be shorter.
#[derive(Clone, Default)]
pub(crate) struct Paged {
    pages: Tree,
    len: usize,
}

impl Paged {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The range must be within the string.
    pub(crate) fn read(&self, range: Range<usize>) -> Vec<u8> {
        let (mut bytes, mut skipped) = (Vec::with_capacity(range.len()), range.start % PAGE_BYTES);
        for page in self.pages.range(range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)) {
            let rest = &page[std::mem::take(&mut skipped)..];
            bytes.extend_from_slice(&rest[..rest.len().min(range.len() - bytes.len())]);
        }
        bytes
    }

    /// Pads the string with zeros up to the offset.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let (end, first) = (offset + bytes.len(), offset.min(self.len) / PAGE_BYTES);
        self.len = self.len.max(end);
        let mut packed = Vec::new();
        for number in first..end.div_ceil(PAGE_BYTES) {
            let (start, old) = (number * PAGE_BYTES, self.pages.range(number..number + 1).next());
            let (len, kept) = (PAGE_BYTES.min(self.len - start), old.unwrap_or_default());
            packed.clear();
            push(&mut packed, &[kept, &[0; PAGE_BYTES][kept.len()..len]]);
            let (header, from, to) = (packed.len() - len, offset.max(start), end.min(start + len));
            if from < to {
                packed[header..][from - start..to - start].copy_from_slice(&bytes[from - offset..to - offset]);
            }
            let replaces = old.is_some();
            self.pages.put(number, replaces, &packed);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::{Item, NEVER};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn partial_writes_match_a_vector_and_spare_clones(
            writes in proptest::collection::vec((0..40_000_usize, 0..9_000_usize, any::<u8>()), 1..20),
        ) {
            let (mut item, mut model) = (Item::new(b"k", b"", 1, NEVER), Vec::new());
            for (offset, len, byte) in writes {
                let (frozen, before) = (item.clone(), model.clone());
                model.resize(model.len().max(offset + len), 0);
                model[offset..offset + len].fill(byte);
                item.write_bytes(offset, &vec![byte; len]);
                prop_assert!(frozen.shared_value() == before && item.shared_value() == model);
                prop_assert_eq!(item.read_bytes(len, offset), &model[len..len + offset]);
                prop_assert_eq!(item.size(), Item::new(b"k", &model, 1, NEVER).size());
            }
        }
    }

    #[test]
    fn a_long_string_is_copied_only_by_its_first_partial_write() {
        let mut item = Item::new(b"k", &vec![0; 1 << 20], 1, NEVER);
        assert_eq!(item.copied_by_write(), 1 << 20);
        item.write_bytes(5, b"x");
        assert_eq!(item.copied_by_write(), 0);
    }
}
