//! Reads points from a store: their list, their roots, and the objects of their parts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockgate_catalog::Catalog;
use lockgate_wire::{Error, WallMs};
use prost::Message;

use super::port::Port;
use crate::format::{Extent, Manifest, POINTS, Page, Part, Piece, PointName, Root, is_among};
use crate::store::{Entry, Failure, Operation, Response};

/// The most points in one store, over all its archives.
const POINTS_MAX: usize = 1_000_000;

/// A point, and when its root was stored.
pub(super) type Listed = (PointName, WallMs);

/// The directory of points. Each object comes with the time at which it was stored.
#[derive(Default)]
pub(super) struct Listing {
    roots: BTreeMap<PointName, WallMs>,
    confirmations: BTreeMap<PointName, WallMs>,
}

impl Listing {
    /// All roots, confirmed or not, ordered by archive and number.
    pub(super) fn roots(&self) -> Vec<Listed> {
        self.roots.iter().map(|(point, stored)| (*point, *stored)).collect()
    }

    /// The confirmed roots, in the same order.
    pub(super) fn complete(&self) -> Vec<Listed> {
        self.roots().into_iter().filter(|(point, _)| self.confirmations.contains_key(point)).collect()
    }

    /// The points that have only a root or only a confirmation.
    pub(super) fn incomplete(&self) -> Vec<Listed> {
        let is_complete = |point: &PointName| self.has_root(point) && self.has_confirmation(point);
        let all = self.roots.iter().chain(&self.confirmations).map(|(point, stored)| (*point, *stored));
        all.filter(|(point, _)| !is_complete(point)).collect()
    }

    pub(super) fn has_root(&self, point: &PointName) -> bool {
        self.roots.contains_key(point)
    }

    pub(super) fn has_confirmation(&self, point: &PointName) -> bool {
        self.confirmations.contains_key(point)
    }
}

/// One store.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) port: &'a Port,
    /// Its URL; empty: the cluster's own.
    pub(super) source: &'a str,
}

impl<'a> Reader<'a> {
    pub(super) fn own(port: &'a Port) -> Self {
        Self { port, source: "" }
    }

    pub(super) async fn get(self, key: &str) -> Result<Bytes, Failure> {
        self.port.store(self.source, Operation::Get { key: key.into() }).await.map(Response::into_object)
    }

    /// A page of a listing, and the cursor of the next.
    pub(super) async fn list(self, directory: &str, cursor: Option<u64>) -> Result<(Vec<Entry>, Option<u64>), Failure> {
        match self.port.store(self.source, Operation::List { directory: directory.into(), cursor }).await? {
            Response::Listing { entries, cursor } => Ok((entries, cursor)),
            _ => unreachable!("a listing returns entries"),
        }
    }

    /// The complete points of all archives, ordered by archive and number.
    pub(super) async fn points(self) -> Result<Vec<Listed>, Error> {
        Ok(self.listing().await?.complete())
    }

    pub(super) async fn listing(self) -> Result<Listing, Error> {
        let (mut listing, mut cursor) = (Listing::default(), None);
        loop {
            let (entries, next) = self.list(POINTS, cursor).await?;
            for Entry { key, modified } in entries {
                listing.roots.extend(PointName::parse(&key).map(|point| (point, modified)));
                listing.confirmations.extend(PointName::parse_confirmation(&key).map(|point| (point, modified)));
            }
            if listing.roots.len().max(listing.confirmations.len()) > POINTS_MAX {
                return Err(super::invalid(format!(
                    "the store has more than {POINTS_MAX} points; delete old archives"
                )));
            }
            cursor = next;
            if cursor.is_none() {
                return Ok(listing);
            }
        }
    }

    pub(super) async fn root(self, point: &PointName) -> Result<Root, Failure> {
        let key = point.key();
        Root::read(self.get(&key).await?).ok_or_else(|| Failure::malformed(&key))
    }

    /// A root with its catalog.
    pub(super) async fn contents(self, point: &PointName) -> Result<(Root, Catalog), Failure> {
        let root = self.root(point).await?;
        let catalog = Catalog::restore(&root.catalog).map_err(|_| Failure::malformed(&point.key()))?;
        Ok((root, catalog))
    }

    pub(super) async fn piece(self, archive: u64, part: &Part, number: u32) -> Result<Piece, Failure> {
        let key = part.piece_key(archive, number);
        Piece::decode(self.get(&key).await?).map_err(|_| Failure::malformed(&key))
    }

    /// The objects with a part's records from an offset on.
    pub(super) async fn walk(self, archive: u64, part: &Part, from: u64) -> Result<Walk<'a>, Failure> {
        let from = from.max(part.start);
        let mut manifest = Manifest::default();
        if from < part.end {
            let is_whole = |manifest: &Manifest| {
                manifest.end >= part.end
                    && manifest.extents.first().is_some_and(|first| first.base <= part.start)
                    && manifest.extents.is_sorted_by(|one, next| one.end == next.base)
            };
            let found = self.piece(archive, part, 0).await?.manifest.filter(is_whole);
            manifest = found.ok_or_else(|| Failure::malformed(&part.piece_key(archive, 0)))?;
        }
        let extents = std::mem::take(&mut manifest.extents);
        let mut walk = Walk {
            reader: self,
            manifest,
            from,
            end: part.end,
            stack: Vec::new(),
            skipped: &[],
            last_page: String::new(),
            page_packs: BTreeSet::new(),
        };
        walk.push(extents);
        Ok(walk)
    }
}

/// Visits a manifest's objects of records in order, and holds one page per level.
pub(super) struct Walk<'a> {
    reader: Reader<'a>,
    manifest: Manifest,
    from: u64,
    end: u64,
    /// The next extent is the last.
    stack: Vec<Extent>,
    /// A page with one of these keys is returned like an object of records.
    pub(super) skipped: &'a [String],
    /// The key of the page that it has last tried to read.
    pub(super) last_page: String,
    /// The packs of the pages that it has read.
    pub(super) page_packs: BTreeSet<u64>,
}

impl Walk<'_> {
    fn push(&mut self, extents: Vec<Extent>) {
        self.stack.extend(extents.into_iter().rev().filter(|extent| extent.end > self.from && extent.base < self.end));
    }

    /// The next objects with their keys; none at the end. After an error, the walk continues behind the failed page.
    pub(super) async fn next(&mut self) -> Result<Vec<(String, Extent)>, Failure> {
        while let Some(page) = self.stack.pop_if(|extent| extent.level > 0) {
            let key = self.manifest.key(&page);
            if is_among(self.skipped, &key) {
                return Ok(vec![(key, page)]);
            }
            self.last_page.clone_from(&key);
            self.page_packs.extend(page.location.map(|location| location.pack));
            let children = Page::children(&page, &self.reader.get(&key).await?);
            self.push(children.ok_or_else(|| Failure::malformed(&key))?);
        }
        let objects = std::iter::from_fn(|| self.stack.pop_if(|extent| extent.level == 0));
        Ok(objects.map(|extent| (self.manifest.key(&extent), extent)).collect())
    }
}
