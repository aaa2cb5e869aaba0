//! A partition's uploaded offset ranges.
//!
//! A run of extents is folded into a page in the store, and a run of pages again, so a manifest's size is logarithmic in
//! that of its log. A page's extent summarizes its children, which lets a query skip it.

use std::sync::Arc;

use lockgate_wire::PartitionId;
use prost::Message;

use super::packs::{Location, located};

/// One object of records, or a page of extents.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Extent {
    /// Its first offset.
    #[prost(uint64, tag = "1")]
    pub base: u64,
    /// The offset after it.
    #[prost(uint64, tag = "2")]
    pub end: u64,
    /// The bytes of the generation's records before it.
    #[prost(uint64, tag = "3")]
    pub position: u64,
    /// The bytes of its own.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The greatest timestamp of its records.
    #[prost(int64, tag = "5")]
    pub max_timestamp: i64,
    /// The latest append time of its batches.
    #[prost(int64, tag = "6")]
    pub max_append_time: i64,
    /// Makes its key unique. Leaders may upload one range twice, and a disaster recovery reuses offsets.
    #[prost(fixed64, tag = "7")]
    pub suffix: u64,
    /// 0 for records; a page's is above its children's.
    #[prost(uint32, tag = "8")]
    pub level: u32,
    /// Set if its object is in a pack.
    #[prost(message, optional, tag = "9")]
    pub location: Option<Location>,
}

/// The object of an extent above level 0.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// Contiguous.
    #[prost(message, repeated, tag = "1")]
    pub extents: Vec<Extent>,
}

impl Page {
    /// The children in a page's object. `None`: they are not what its extent summarizes.
    pub fn children(of: &Extent, object: &[u8]) -> Option<Vec<Extent>> {
        let expected = Extent { location: None, ..*of };
        Some(Self::decode(object).ok()?.extents).filter(|extents| summary(extents, of.suffix) == Some(expected))
    }
}

/// The extent of a page. `None` unless the children are contiguous and of one level.
fn summary(children: &[Extent], suffix: u64) -> Option<Extent> {
    let (first, rest) = children.split_first()?;
    rest.iter().try_fold(
        Extent { suffix, level: first.level.checked_add(1)?, location: None, ..*first },
        |page, next| {
            (next.base == page.end && next.level == first.level).then_some(Extent {
                end: next.end,
                bytes: page.bytes.saturating_add(next.bytes),
                max_timestamp: page.max_timestamp.max(next.max_timestamp),
                max_append_time: page.max_append_time.max(next.max_append_time),
                ..page
            })
        },
    )
}

/// See the module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Manifest {
    /// The archive that has its objects.
    #[prost(fixed64, tag = "1")]
    pub archive: u64,
    /// The topic's id there.
    #[prost(uint64, tag = "2")]
    pub topic: u64,
    /// The partition's number.
    #[prost(uint32, tag = "3")]
    pub partition: u32,
    /// Changes whenever the log is uploaded afresh; 0: there is no manifest.
    #[prost(fixed64, tag = "4")]
    pub generation: u64,
    /// Objects that end at or below this offset may be gone.
    #[prost(uint64, tag = "5")]
    pub start: u64,
    /// The offset after the last extent, or else the start.
    #[prost(uint64, tag = "6")]
    pub end: u64,
    /// At most the position of the object that has the start.
    #[prost(uint64, tag = "7")]
    pub start_position: u64,
    /// The position of the next extent.
    #[prost(uint64, tag = "8")]
    pub end_position: u64,
    /// Contiguous, and each ends after the start.
    #[prost(message, repeated, tag = "9")]
    pub extents: Vec<Extent>,
    /// At most the latest append time in the object that has the start.
    #[prost(int64, tag = "10")]
    pub start_time: i64,
}

/// The conditions on an object of records. A page that fails them has no child that meets them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Query {
    /// It ends after this offset.
    pub from: u64,
    /// It has a record with at least this timestamp.
    pub since_ms: i64,
    /// It has a batch that was appended after this time.
    pub appended_after_ms: i64,
    /// It ends after this position.
    pub position: u64,
}

impl Query {
    /// For the object that has this offset.
    pub fn at(from: u64) -> Self {
        Self { from, since_ms: i64::MIN, appended_after_ms: i64::MIN, position: 0 }
    }

    /// Whether the extent meets the conditions.
    pub fn matches(&self, extent: &Extent) -> bool {
        extent.end > self.from
            && extent.max_timestamp >= self.since_ms
            && extent.max_append_time > self.appended_after_ms
            && extent.position.saturating_add(extent.bytes) > self.position
    }

    /// The first object that meets them. `pages` returns the children of the pages that are at hand.
    pub fn find(&self, extents: &[Extent], pages: &mut impl FnMut(&Extent) -> Option<Arc<[Extent]>>) -> Lookup {
        let mut lookups = extents.iter().filter(|extent| self.matches(extent)).map(|extent| match extent.level {
            0 => Lookup::Found(*extent),
            _ => pages(extent).map_or(Lookup::Needs(*extent), |children| self.find(&children, pages)),
        });
        lookups.find(|lookup| *lookup != Lookup::Absent).unwrap_or(Lookup::Absent)
    }
}

/// The result of a [`Query`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lookup {
    /// This object of records.
    Found(Extent),
    /// This page has to be read first.
    Needs(Extent),
    /// No object meets the conditions.
    Absent,
}

impl Manifest {
    /// An empty manifest that starts at an offset.
    pub fn new(archive: u64, partition: PartitionId, generation: u64, start: u64) -> Self {
        let (topic, partition) = (partition.topic.0, partition.partition);
        Self { archive, topic, partition, generation, start, end: start, ..Self::default() }
    }

    /// The key of an extent's object.
    pub fn key(&self, extent: &Extent) -> String {
        let (Self { archive, topic, partition, generation, .. }, Extent { base, end, suffix, .. }) = (self, extent);
        located(
            format!("{archive:016x}/{topic}-{partition}/{generation:016x}-{base}-{end}-{suffix:016x}"),
            extent.location,
        )
    }

    /// At least the bytes of the objects from the start on.
    pub fn bytes(&self) -> u64 {
        self.end_position.saturating_sub(self.start_position)
    }

    /// Adds an object of records, and gives it its position. Returns false for a gap or an overlap. Only the first may
    /// begin before the start, since that can lie within a batch.
    pub fn append(&mut self, extent: Extent) -> bool {
        let continues = extent.base == self.end || (self.extents.is_empty() && extent.base < self.end);
        let is_valid = continues && extent.end > self.end && extent.level == 0;
        if is_valid {
            self.start_time = if self.extents.is_empty() { extent.max_append_time } else { self.start_time };
            self.extents.push(Extent { position: self.end_position, ..extent });
            (self.end, self.end_position) = (extent.end, self.end_position.saturating_add(extent.bytes));
        }
        is_valid
    }

    /// Raises the start, and its position if that is known.
    pub fn trim(&mut self, start: u64, position: u64) {
        self.start = self.start.max(start);
        self.end = self.end.max(self.start);
        self.extents.retain(|extent| extent.end > self.start);
        let first = self.extents.first().map_or(self.end_position, |extent| extent.position);
        self.start_position = self.start_position.max(position).max(first).min(self.end_position);
    }

    /// The first run of this many extents of one level, as a page with its extent. Its suffix is still to be set.
    pub fn next_page(&self, extents: usize) -> Option<(Extent, Page)> {
        let run = self.extents.chunk_by(|one, next| one.level == next.level).find_map(|run| run.get(..extents))?;
        Some((summary(run, 0)?, Page { extents: run.to_vec() }))
    }

    /// Replaces a page's children. Returns false if the start has passed them all.
    pub fn fold(&mut self, page: Extent) -> bool {
        let first = self.extents.partition_point(|extent| extent.base < page.base);
        let children = first..self.extents.partition_point(|extent| extent.end <= page.end).max(first);
        let is_valid = self.extents[children.clone()].last().is_some_and(|last| last.end == page.end)
            && (first == 0 || self.extents[first].base == page.base)
            && self.extents[children.clone()].iter().all(|child| child.level < page.level);
        if is_valid {
            self.extents.splice(children, [page]);
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Objects of ten offsets and 100 bytes, whose timestamps fall back after every seventh.
    fn manifest(objects: u64) -> (Manifest, BTreeMap<u64, Arc<[Extent]>>) {
        let (mut manifest, mut pages) = (Manifest::default(), BTreeMap::new());
        for at in 0..objects {
            let max_timestamp = (at % 7 + at / 7) as i64;
            assert!(manifest.append(Extent {
                base: at * 10,
                end: at * 10 + 10,
                bytes: 100,
                max_timestamp,
                ..Extent::default()
            }));
            while let Some((extent, page)) = manifest.next_page(4) {
                let extent = Extent { suffix: pages.len() as u64, ..extent };
                pages.insert(extent.suffix, Page::children(&extent, &page.encode_to_vec()).unwrap().into());
                assert!(manifest.fold(extent));
            }
        }
        (manifest, pages)
    }

    #[test]
    fn stays_small_and_finds_every_offset_and_time() {
        let (manifest, pages) = manifest(1_023);
        assert_eq!((manifest.extents.len(), manifest.bytes()), (15, 102_300));
        let find = |query: Query| match query.find(&manifest.extents, &mut |page| pages.get(&page.suffix).cloned()) {
            Lookup::Found(extent) => Some(extent.base / 10),
            _ => None,
        };
        for from in (0..10_240).step_by(9) {
            assert_eq!(find(Query::at(from)), Some(from / 10).filter(|at| *at < 1_023));
            let since_ms = from as i64 / 70 + 5;
            let expected = (from / 10..1_023).find(|at| (at % 7 + at / 7) as i64 >= since_ms);
            assert_eq!(find(Query { since_ms, ..Query::at(from) }), expected);
        }
        assert!(matches!(Query::at(0).find(&manifest.extents, &mut |_| None), Lookup::Needs(page) if page.level == 4));
    }

    #[test]
    fn rejects_gaps_and_overlaps() {
        let (mut manifest, _) = manifest(2);
        let extent = |base, end| Extent { base, end, ..Extent::default() };
        assert!(!manifest.append(extent(21, 30)) && !manifest.append(extent(10, 30)));
        manifest.trim(25, 0);
        assert_eq!((manifest.end, manifest.bytes()), (25, 0));
        assert!(!manifest.append(extent(26, 30)) && manifest.append(extent(20, 30)));
    }

    #[test]
    fn folds_a_page_whose_first_children_were_trimmed() {
        let (mut manifest, _) = manifest(3);
        let (page, _) = manifest.next_page(3).unwrap();
        manifest.trim(12, 0);
        assert!(manifest.fold(page));
        assert_eq!((&manifest.extents[..], manifest.bytes()), (&[page][..], 200));
        manifest.trim(30, 0);
        assert!(!manifest.fold(page));
    }
}
