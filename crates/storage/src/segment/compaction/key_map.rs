//! The last offset of each key, in bounded memory.
//!
//! A slot has 96 bits of the key's fingerprint and a 32-bit relative offset. The map consists of small tables that grow
//! separately, so growth never holds two copies of it.

use std::ops::Range;

use lockgate_wire::partitioner::fingerprint;

const TABLE_SLOTS_MAX: usize = 1 << 16;
const TABLE_SLOTS_MIN: usize = 16;
/// From this size a table grows to its final size at once. All tables grow at about the same time and the allocator
/// retains the outgrown ones, so doubling further could take twice the map's memory.
const DOUBLING_SLOTS_MAX: usize = 1 << 11;

pub(super) struct KeyMap {
    base: u64,
    tables: Vec<Table>,
    /// The slots that a table needs if every offset has its own key.
    final_slots: usize,
}

/// Open addressing with linear probing. An empty slot is 0.
#[derive(Clone)]
struct Table {
    slots: Vec<u128>,
    used: usize,
}

impl KeyMap {
    /// A map for the keys at these offsets.
    pub(super) fn new(offsets: Range<u64>, max_bytes: usize) -> Self {
        let tables = (max_bytes / (TABLE_SLOTS_MAX * size_of::<u128>())).max(1);
        let keys = (offsets.end.saturating_sub(offsets.start) / tables as u64).min(TABLE_SLOTS_MAX as u64) as usize;
        let final_slots = (keys + keys / 4).next_power_of_two().min(TABLE_SLOTS_MAX);
        Self {
            base: offsets.start,
            final_slots,
            tables: vec![Table { slots: vec![0; TABLE_SLOTS_MIN], used: 0 }; tables],
        }
    }

    fn locate(&self, key: &[u8]) -> (usize, u128) {
        let hash = fingerprint(key);
        (hash as u32 as usize % self.tables.len(), hash >> 32)
    }

    /// Returns false if there is no space for the key or the offset.
    pub(super) fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let ((table, hash), Ok(relative)) = (self.locate(key), u32::try_from(offset - self.base + 1)) else {
            return false;
        };
        let table = &mut self.tables[table];
        let mut at = table.find(hash);
        if table.slots[at] == 0 {
            if table.used * 100 >= table.slots.len() * 85 {
                if table.slots.len() == TABLE_SLOTS_MAX {
                    return false;
                }
                table.grow(self.final_slots);
                at = table.find(hash);
            }
            table.used += 1;
        }
        table.slots[at] = hash << 32 | u128::from(relative);
        true
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<u64> {
        let (table, hash) = self.locate(key);
        let table = &self.tables[table];
        (table.slots[table.find(hash)] as u32).checked_sub(1).map(|relative| self.base + u64::from(relative))
    }
}

impl Table {
    fn find(&self, hash: u128) -> usize {
        let mask = self.slots.len() - 1;
        let mut at = hash as usize & mask;
        while self.slots[at] != 0 && self.slots[at] >> 32 != hash {
            at = (at + 1) & mask;
        }
        at
    }

    fn grow(&mut self, final_slots: usize) {
        let doubled = self.slots.len() * 2;
        let larger = vec![0; if doubled > DOUBLING_SLOTS_MAX { doubled.max(final_slots) } else { doubled }];
        for slot in std::mem::replace(&mut self.slots, larger).into_iter().filter(|slot| *slot != 0) {
            let at = self.find(slot >> 32);
            self.slots[at] = slot;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_full_map_has_outgrown_little_memory() {
        let (mut map, mut sizes) = (KeyMap::new(0..55_000, 1 << 20), BTreeSet::new());
        for offset in 0..55_000_u64 {
            assert!(map.insert(&offset.to_le_bytes(), offset));
            sizes.insert(map.tables[0].slots.len());
        }
        assert!(sizes.iter().sum::<usize>() <= TABLE_SLOTS_MAX + TABLE_SLOTS_MAX / 8, "{sizes:?}");
        assert!((0..55_000_u64).all(|offset| map.get(&offset.to_le_bytes()) == Some(offset)));
    }
}
