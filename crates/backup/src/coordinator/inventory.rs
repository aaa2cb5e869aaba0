//! Checks the collector's listing against the retained points, so that a lost object shows before a restore needs it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use lockgate_tasks::concurrently;
use lockgate_wire::{Error, PartitionId};

use super::invalid;
use super::port::Port;
use super::reader::Reader;
use crate::format::{Part, PointName, Root, archive_directory, state_key};
use crate::store::{Failure, FailureKind};

const PARTS_IN_FLIGHT: usize = 8;

/// See the module. It takes eight bytes per object.
#[derive(Default)]
pub(super) struct Inventory {
    /// Each part once, with only the offsets that no newer point has.
    parts: Vec<(PointName, Part)>,
    snapshots: BTreeSet<u64>,
    /// The lowest offset in `parts`, by partition and generation.
    starts: BTreeMap<(PartitionId, u64), u64>,
    listed: Vec<u64>,
}

fn hash(key: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

/// Fails if a new point depends on a missing object. It lists the archive only once one is known to be damaged.
pub(super) async fn check_new_point(port: &Port, point: PointName) -> Result<(), Error> {
    if port.board().missing.is_none() && port.board().damage.is_none() {
        return Ok(());
    }
    let (reader, mut inventory, mut cursor) = (Reader::own(port), Inventory::default(), None);
    inventory.expect(point, &reader.root(&point).await?);
    loop {
        let (entries, next) = reader.list(&archive_directory(point.archive), cursor).await?;
        entries.iter().for_each(|entry| inventory.found(&entry.key));
        cursor = next;
        if cursor.is_none() {
            return inventory.check(reader).await?.map_or(Ok(()), |(_, message)| Err(invalid(message)));
        }
    }
}

impl Inventory {
    /// Takes the newest point first.
    pub(super) fn expect(&mut self, point: PointName, root: &Root) {
        for part in root.parts.iter().filter(|part| self.snapshots.insert(part.snapshot)) {
            let start = self.starts.entry((part.id(), part.generation)).or_insert(u64::MAX);
            self.parts.push((point, Part { end: part.end.min(*start), ..*part }));
            *start = part.start.min(*start);
        }
    }

    pub(super) fn found(&mut self, key: &str) {
        self.listed.push(hash(key));
    }

    /// Describes the newest point that lacks an object. An error means that the check could not be completed.
    pub(super) async fn check(mut self, reader: Reader<'_>) -> Result<Option<(PointName, String)>, Error> {
        self.listed.sort_unstable();
        let damaged = std::cell::RefCell::new(BTreeMap::new());
        let check = async |(point, part): &(PointName, Part)| match self.check_part(reader, point.archive, part).await {
            Err(Failure { kind: FailureKind::Missing | FailureKind::Damaged, message }) => {
                damaged.borrow_mut().insert(*point, message);
                Ok(())
            }
            result => Ok(result?),
        };
        concurrently(PARTS_IN_FLIGHT, self.parts.iter().map(&check)).await?;
        Ok(damaged.take().pop_last().map(|(point, why)| {
            let id = point.id();
            let remedy = format!("put the object back and run `lockgate backup verify --point {id}`");
            (
                point,
                format!("point {id} cannot be restored whole: {why}; {remedy}, or run `lockgate backup create --full`"),
            )
        }))
    }

    async fn check_part(&self, reader: Reader<'_>, archive: u64, part: &Part) -> Result<(), Failure> {
        let mut walk = reader.walk(archive, part, 0).await?;
        let mut keys =
            Vec::from_iter((0..part.pieces).map(|number| state_key(archive, part.id(), part.snapshot, number)));
        while !keys.is_empty() {
            for key in keys.iter().filter(|key| self.listed.binary_search(&hash(key)).is_err()) {
                // A listing may lag behind.
                reader.get(key).await?;
            }
            keys = walk.next().await?.into_iter().map(|(key, _)| key).collect();
        }
        Ok(())
    }
}
