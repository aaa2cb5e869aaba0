//! Tentative changes on top of a table, in blocks that are kept or discarded whole.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_wire::proto::{CacheAction, CacheOp, CacheResult};

use super::rules::{self, Rules, Verdict};
use super::table::{Item, NEVER, Table};

/// A block's effect on one key. It is applied unconditionally.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Write {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    /// `None`: the key keeps its value.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(super) value: Option<Bytes>,
    #[prost(int64, optional, tag = "3")]
    pub(super) expires: Option<i64>,
    #[prost(bool, tag = "4")]
    pub(super) has_default_ttl: bool,
    #[prost(bool, tag = "5")]
    pub(super) removes: bool,
}

#[derive(Default)]
struct Changed {
    item: Option<Item>,
    has_new_value: bool,
}

pub(crate) struct Draft<'a> {
    table: &'a Table,
    rules: Rules,
    kept: BTreeMap<Bytes, Changed>,
    block: BTreeMap<Bytes, Changed>,
    /// The size of the partition without the current block, and with it.
    kept_bytes: u64,
    bytes: u64,
    /// An expired key was treated as missing, which may be reported only once the time is replicated.
    pub(crate) has_seen_expiry: bool,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(table: &'a Table, rules: Rules) -> Self {
        let (kept, block, bytes) = (BTreeMap::new(), BTreeMap::new(), table.bytes());
        Self { table, rules, kept, block, kept_bytes: bytes, bytes, has_seen_expiry: false }
    }

    fn changed(&self, key: &[u8]) -> Option<&Changed> {
        self.block.get(key).or_else(|| self.kept.get(key))
    }

    pub(crate) fn has_changed(&self, key: &[u8]) -> bool {
        self.changed(key).is_some()
    }

    /// Changed keys get their versions only when the writes are applied.
    pub(crate) fn execute(&mut self, op: &CacheOp) -> CacheResult {
        let changed = self.block.get(&op.key).or_else(|| self.kept.get(&op.key));
        let stored = changed.map_or_else(|| self.table.get(&op.key), |changed| changed.item.as_ref());
        let live = stored.filter(|item| item.expires > self.rules.time);
        self.has_seen_expiry |= stored.is_some() && live.is_none();
        if !op.is_write() {
            return rules::read(self.table, op, live, self.rules.time);
        }
        let others = self.bytes - stored.map_or(0, Item::size);
        let (result, verdict) = self.rules.write(op, live, 0, others + live.map_or(0, Item::size));
        let item = match verdict {
            Verdict::Keep => return result,
            Verdict::Store(item) => Some(item),
            Verdict::Remove => None,
        };
        self.bytes = others + item.as_ref().map_or(0, Item::size);
        let changed = self.block.entry(op.key.clone()).or_default();
        *changed = Changed { item, has_new_value: changed.has_new_value || op.action() != CacheAction::Touch };
        result
    }

    /// The keys that exist, in no particular order.
    pub(crate) fn keys(&mut self) -> impl Iterator<Item = &[u8]> {
        self.has_seen_expiry |= self.table.pages().iter().any(|page| page.earliest <= self.rules.time);
        let kept = self.kept.iter().filter(|(key, _)| !self.block.contains_key(*key));
        let changed = kept.chain(&self.block).filter_map(|(_, changed)| changed.item.as_ref());
        let unchanged = self.table.items_from(0).filter(|item| !self.has_changed(item.key()));
        unchanged.chain(changed).filter(|item| item.expires > self.rules.time).map(Item::key)
    }

    /// The effects of the current block.
    pub(crate) fn writes(&self) -> Vec<Write> {
        let write = |(key, Changed { item, has_new_value }): (&Bytes, &Changed)| Write {
            key: key.clone(),
            value: item.as_ref().filter(|_| *has_new_value).map(Item::shared_value),
            expires: item.as_ref().map(|item| item.expires).filter(|expires| *expires != NEVER),
            has_default_ttl: item.as_ref().is_some_and(Item::has_default_ttl),
            removes: item.is_none(),
        };
        self.block.iter().map(write).collect()
    }

    pub(crate) fn keep_block(&mut self) {
        self.kept.extend(std::mem::take(&mut self.block));
        self.kept_bytes = self.bytes;
    }

    pub(crate) fn discard_block(&mut self) {
        self.block.clear();
        self.bytes = self.kept_bytes;
    }
}
