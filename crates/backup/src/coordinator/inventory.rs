//! Checks the collector's listing against the retained points, so that a lost object shows before a restore needs it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use lockgate_tasks::concurrently;
use lockgate_wire::{Error, PartitionId};

use super::losses::Findings;
use super::reader::Reader;
use crate::format::{Part, Root, archive_directory, stored_key};
use crate::store::Failure;

const PARTS_IN_FLIGHT: usize = 8;

/// See the module. It takes eight bytes per object.
#[derive(Default)]
pub(super) struct Inventory {
    /// Each part once, with only the offsets that no newer point has.
    parts: Vec<Part>,
    snapshots: BTreeSet<u64>,
    /// The lowest offset in `parts`, by partition and generation.
    starts: BTreeMap<(PartitionId, u64), u64>,
    listed: Vec<u64>,
}

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

impl Inventory {
    /// Takes the newest point first.
    pub(super) fn expect(&mut self, root: &Root) {
        for part in root.parts.iter().filter(|part| self.snapshots.insert(part.snapshot)) {
            let start = self.starts.entry((part.id(), part.generation)).or_insert(u64::MAX);
            self.parts.push(Part { end: part.end.min(*start), ..*part });
            *start = part.start.min(*start);
        }
    }

    pub(super) fn found(&mut self, key: &str) {
        self.listed.push(hash(key));
    }

    /// Adds an archive's objects, except those that the check should read.
    pub(super) async fn list(
        &mut self,
        reader: Reader<'_>,
        archive: u64,
        is_trusted: impl Fn(&str) -> bool,
    ) -> Result<(), Failure> {
        let mut cursor = None;
        loop {
            let (entries, next) = reader.list(&archive_directory(archive), cursor).await?;
            entries.iter().filter(|entry| is_trusted(&entry.key)).for_each(|entry| self.found(&entry.key));
            cursor = next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the packs that the parts refer to. An error means that there may be more.
    pub(super) async fn add_packs(
        &self,
        reader: Reader<'_>,
        archive: u64,
        packs: &mut BTreeSet<u64>,
    ) -> Result<(), Error> {
        let packs = RefCell::new(packs);
        let add = async |part: &Part| {
            let mut walk = reader.walk(archive, part, 0).await?;
            let mut locations = vec![part.location];
            while !locations.is_empty() {
                packs.borrow_mut().extend(locations.drain(..).flatten().map(|location| location.pack));
                locations.extend(walk.next().await?.into_iter().map(|(_, extent)| extent.location));
            }
            packs.borrow_mut().append(&mut walk.page_packs);
            Ok::<_, Error>(())
        };
        concurrently(PARTS_IN_FLIGHT, self.parts.iter().map(&add)).await
    }

    /// An error means that the check could not be completed.
    pub(super) async fn check(mut self, reader: Reader<'_>, archive: u64) -> Result<Findings, Error> {
        self.listed.sort_unstable();
        let findings = RefCell::default();
        let check = async |part| Ok::<_, Error>(self.check_part(reader, archive, part, &findings).await?);
        concurrently(PARTS_IN_FLIGHT, self.parts.iter().map(&check)).await?;
        Ok(findings.take())
    }

    async fn check_part(
        &self,
        reader: Reader<'_>,
        archive: u64,
        part: &Part,
        findings: &RefCell<Findings>,
    ) -> Result<(), Failure> {
        let piece = |number| part.piece_key(archive, number);
        let mut walk = match reader.walk(archive, part, 0).await {
            Ok(walk) => walk,
            Err(failure) => return findings.borrow_mut().add(&piece(0), failure),
        };
        let mut keys = Vec::from_iter((0..part.pieces).map(piece));
        while !findings.borrow().is_full() {
            for key in keys.drain(..).filter(|key| self.listed.binary_search(&hash(&stored_key(key))).is_err()) {
                // A listing may lag behind.
                if let Err(failure) = reader.get(&key).await {
                    findings.borrow_mut().add(&key, failure)?;
                }
            }
            match walk.next().await {
                Ok(objects) if objects.is_empty() => break,
                Ok(objects) => keys.extend(objects.into_iter().map(|(key, _)| key)),
                Err(failure) => findings.borrow_mut().add(&walk.last_page, failure)?,
            }
        }
        Ok(())
    }
}
