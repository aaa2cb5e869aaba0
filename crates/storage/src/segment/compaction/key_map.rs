//! The last offset of each key, in bounded memory.
//!
//! A slot has 96 bits of the key's fingerprint and a 32-bit relative offset. The map consists of small tables that grow
//! separately, so growth never holds two copies of it.

use lockgate_wire::partitioner::fingerprint;

const TABLE_SLOTS_MAX: usize = 1 << 16;
const TABLE_SLOTS_MIN: usize = 16;

pub(super) struct KeyMap {
    base: u64,
    tables: Vec<Table>,
}

/// Open addressing with linear probing. An empty slot is 0.
#[derive(Clone)]
struct Table {
    slots: Vec<u128>,
    used: usize,
}

impl KeyMap {
    /// A map for offsets from `base` on.
    pub(super) fn new(base: u64, max_bytes: usize) -> Self {
        let tables = (max_bytes / (TABLE_SLOTS_MAX * size_of::<u128>())).max(1);
        Self { base, tables: vec![Table { slots: vec![0; TABLE_SLOTS_MIN], used: 0 }; tables] }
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
                table.grow();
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

    fn grow(&mut self) {
        let larger = vec![0; self.slots.len() * 2];
        for slot in std::mem::replace(&mut self.slots, larger).into_iter().filter(|slot| *slot != 0) {
            let at = self.find(slot >> 32);
            self.slots[at] = slot;
        }
    }
}
