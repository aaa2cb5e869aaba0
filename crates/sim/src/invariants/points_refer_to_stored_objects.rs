//! Every confirmed root in the store refers only to objects that exist: pieces, pages, and contiguous extents for its
//! offset ranges. That includes a root or a confirmation that arrives late, or from a deposed catalog leader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_backup::format::{Extent, Page, Part, Piece, PointName, Root, stored_key};
use lockgate_backup::store::MemoryStore;
use prost::Message;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "points_refer_to_stored_objects";

/// A part of a root, with the key and the extent of each object of its records, in order.
pub type PartObjects = (Part, Vec<(String, Extent)>);

/// The keys that each confirmed root in the store refers to, by the root's key.
#[derive(Default)]
pub struct References(BTreeMap<String, BTreeSet<String>>);

impl References {
    /// Checks a root that has just been confirmed, and returns its parts.
    pub fn add(&mut self, store: &MemoryStore, point: &PointName) -> Result<Vec<PartObjects>, String> {
        let (key, mut walk) = (point.key(), Walk { store, archive: point.archive, keys: BTreeSet::new() });
        let root = store.get(&key).ok().and_then(Root::read).ok_or_else(|| format!("{key} cannot be decoded"))?;
        let mut parts = Vec::new();
        for part in root.parts {
            parts.push((part, walk.part(&part).map_err(|text| format!("{key}, partition {}: {text}", part.id()))?));
        }
        self.0.insert(key, walk.keys);
        Ok(parts)
    }

    /// Checks a deletion.
    pub fn delete(&mut self, keys: &[String]) -> Verdict {
        self.0.retain(|root, _| !keys.contains(root));
        for (root, needed) in &self.0 {
            if let Some(key) = keys.iter().find(|key| needed.contains(*key)) {
                return Err(format!("{key} is deleted, but {root} refers to it"));
            }
        }
        Ok(())
    }
}

/// Collects the keys that one root refers to.
struct Walk<'a> {
    store: &'a MemoryStore,
    archive: u64,
    keys: BTreeSet<String>,
}

impl Walk<'_> {
    fn get(&mut self, key: &str) -> Result<Bytes, String> {
        self.keys.insert(stored_key(key));
        self.store.get(key).map_err(|failure| failure.message)
    }

    fn part(&mut self, part: &Part) -> Result<Vec<(String, Extent)>, String> {
        let mut manifest = None;
        for number in 0..part.pieces {
            let key = part.piece_key(self.archive, number);
            let piece = Piece::decode(self.get(&key)?).map_err(|error| format!("{key}: {error}"))?;
            manifest = manifest.or(piece.manifest);
        }
        if part.start >= part.end {
            return Ok(Vec::new());
        }
        let manifest = manifest.ok_or("it has records but no manifest")?;
        let mut stack: Vec<Extent> = manifest.extents.iter().rev().copied().collect();
        let (mut objects, mut next) = (Vec::new(), part.start);
        while let Some(extent) = stack.pop() {
            if extent.end <= part.start || extent.base >= part.end {
                continue;
            }
            let key = manifest.key(&extent);
            let object = self.get(&key)?;
            if extent.level > 0 {
                let children = Page::children(&extent, &object).ok_or_else(|| format!("page {key} is malformed"))?;
                stack.extend(children.into_iter().rev());
            } else if extent.base.max(part.start) == next {
                next = extent.end;
                objects.push((key, extent));
            } else {
                return Err(format!("{key} does not continue at offset {next}"));
            }
        }
        if next < part.end {
            return Err(format!("its objects end at offset {next}, before {}", part.end));
        }
        Ok(objects)
    }
}
