//! A cache's part of a snapshot.
//!
//! Items can be larger than a chunk, so they form one byte stream that is cut into pieces. Each item is four varints
//! (key length, value length, version, expiry or 0), its key and its value.

use std::iter::{from_fn, once};

use bytes::{Buf, Bytes, BytesMut};
use lockgate_wire::cache::{MAX_ITEM_BYTES, MAX_KEY_BYTES};
use prost::encoding::{decode_varint, encode_varint};

use super::Cache;
use super::table::{Item, NEVER};
use super::writers::LastWrite;

/// Leaves space in a chunk for the field headers.
const PIECE_BYTES: usize = 63 << 10;
/// Four varints at their longest.
const MAX_HEADER_BYTES: usize = 40;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CacheItem {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(int64, optional, tag = "2")]
    forgotten_ms: Option<i64>,
    #[prost(message, optional, tag = "3")]
    write: Option<LastWrite>,
    #[prost(bytes = "bytes", tag = "4")]
    piece: Bytes,
}

impl Cache {
    /// The state as it is now. A partition that is no cache has no item.
    pub(super) fn items(&self) -> impl Iterator<Item = CacheItem> + use<> {
        self.items_with(|item, stream| {
            stream.extend_from_slice(item.key());
            stream.extend_from_slice(item.value());
        })
    }

    /// Items of the same sizes, for which no key or value is read.
    pub(crate) fn blank_items(&self) -> impl Iterator<Item = CacheItem> + use<> {
        self.items_with(|item, stream| stream.resize(stream.len() + item.key().len() + item.value().len(), 0))
    }

    fn items_with(&self, encode_data: fn(&Item, &mut BytesMut)) -> impl Iterator<Item = CacheItem> + use<> {
        let head = CacheItem { version: self.version, forgotten_ms: self.writers.forgotten_ms, ..CacheItem::default() };
        let writes = self.writers.frozen().map(|write| CacheItem { write: Some(write), ..CacheItem::default() });
        let (mut pages, mut at, mut stream) = (self.table.pages().to_vec().into_iter().peekable(), 0, BytesMut::new());
        // A restore from a backup applies a snapshot entry by entry, so a checkpoint may fall within an item.
        let mut unrestored = Some(self.unrestored.clone());
        let pieces = from_fn(move || {
            while stream.len() < PIECE_BYTES
                && let Some(page) = pages.peek()
            {
                encode_header(&page.items[at], &mut stream);
                encode_data(&page.items[at], &mut stream);
                at = (at + 1) % page.items.len();
                pages.next_if(|_| at == 0);
            }
            unrestored.take_if(|_| pages.peek().is_none()).into_iter().for_each(|rest| stream.extend_from_slice(&rest));
            let piece = stream.split_to(stream.len().min(PIECE_BYTES)).freeze();
            (!piece.is_empty()).then(|| CacheItem { piece, ..CacheItem::default() })
        });
        once(head).filter(|head| *head != CacheItem::default()).chain(writes).chain(pieces)
    }

    /// Adds the next item of a snapshot. `None`: it cannot be decoded.
    pub(super) fn restore_item(&mut self, item: CacheItem) -> Option<()> {
        self.version = self.version.max(item.version);
        self.writers.forgotten_ms = self.writers.forgotten_ms.max(item.forgotten_ms);
        item.write.into_iter().for_each(|write| self.writers.insert(write));
        self.unrestored.extend_from_slice(&item.piece);
        loop {
            let mut rest = &self.unrestored[..];
            let header = [(); 4].map(|()| decode_varint(&mut rest));
            let [Ok(key_bytes), Ok(value_bytes), Ok(version), Ok(expires)] = header else {
                if self.unrestored.is_empty() {
                    self.unrestored = BytesMut::new();
                }
                return (self.unrestored.len() < MAX_HEADER_BYTES).then_some(());
            };
            let bytes = key_bytes.saturating_add(value_bytes);
            if key_bytes > MAX_KEY_BYTES as u64 || bytes > MAX_ITEM_BYTES as u64 {
                return None;
            }
            let Some((data, rest)) = rest.split_at_checked(bytes as usize) else { return Some(()) };
            let (key, value) = data.split_at(key_bytes as usize);
            let expires = if expires == 0 { NEVER } else { expires.cast_signed() };
            self.table.restore(Item::new(key, value, version, expires), self.version);
            self.unrestored.advance(self.unrestored.len() - rest.len());
        }
    }
}

fn encode_header(item: &Item, stream: &mut BytesMut) {
    let expires = if item.expires == NEVER { 0 } else { item.expires.cast_unsigned() };
    for number in [item.key().len() as u64, item.value().len() as u64, item.marked_version(), expires] {
        encode_varint(number, stream);
    }
}
