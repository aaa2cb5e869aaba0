//! Downloads and checks every object of a point.

use std::cell::RefCell;

use lockgate_catalog::archive::LostObject;
use lockgate_tasks::concurrently;
use lockgate_wire::{Error, proto};

use super::losses::{Findings, Review, part_with};
use super::reader::Reader;
use crate::format::{Extent, Member, Part, PointName, split_frames};
use crate::store::Failure;

const PARTS_IN_FLIGHT: usize = 4;
const OBJECTS_IN_FLIGHT: usize = 3;
/// The problems that a response names.
const PROBLEMS_MAX: usize = 100;

/// Counts its findings in the response. An error means that the check could not be completed.
pub(super) async fn run(
    reader: Reader<'_>,
    point: &PointName,
    response: &RefCell<proto::BackupOk>,
) -> Result<(), Error> {
    let check = Check { reader, archive: point.archive, response, findings: RefCell::default() };
    let contents = check.count(&point.key(), reader.contents(point).await, |(root, _)| root.catalog.len() as u64)?;
    let root = contents.map(|(root, _)| root).unwrap_or_default();
    concurrently(PARTS_IN_FLIGHT, root.parts.iter().map(|part| check.part(part))).await?;
    // Another store may hold a copy of this archive.
    if reader.source.is_empty() {
        let is_checked = |key: &str| key == point.key() || part_with(&root, key).is_some();
        let review = |object: &LostObject| if is_checked(&object.key) { Review::Read } else { Review::Keep };
        check.findings.take().record(reader.port, point.archive, review).await?;
    }
    Ok(())
}

struct Check<'a> {
    reader: Reader<'a>,
    archive: u64,
    response: &'a RefCell<proto::BackupOk>,
    findings: RefCell<Findings>,
}

impl Check<'_> {
    async fn part(&self, part: &Part) -> Result<(), Error> {
        let key = |number| part.piece_key(self.archive, number);
        for number in 0..part.pieces {
            let piece = self.reader.piece(self.archive, part, number).await;
            // The first piece has the manifest.
            if self.count(&key(number), piece, |piece| prost::Message::encoded_len(piece) as u64)?.is_none()
                && number == 0
            {
                return Ok(());
            }
        }
        let Some(mut walk) = self.judge(&key(0), self.reader.walk(self.archive, part, 0).await)? else { return Ok(()) };
        loop {
            let next = walk.next().await;
            match self.judge(&walk.last_page, next)? {
                Some(objects) if objects.is_empty() => return Ok(()),
                objects => {
                    let checks = objects.iter().flatten().map(|(key, extent)| self.records(key, extent));
                    concurrently(OBJECTS_IN_FLIGHT, checks).await?;
                }
            }
        }
    }

    async fn records(&self, key: &str, extent: &Extent) -> Result<(), Error> {
        let result = self.reader.get(key).await.and_then(|object| {
            let frames = split_frames(object).unwrap_or_default();
            let range = frames.first().zip(frames.last()).map(|(first, last)| first.base_offset.0..last.end().0);
            if range == Some(extent.base..extent.end) { Ok(()) } else { Err(Failure::malformed(key)) }
        });
        self.count(key, result, |()| extent.bytes).map(drop)
    }

    fn count<T>(
        &self,
        key: &str,
        result: Result<T, Failure>,
        bytes: impl FnOnce(&T) -> u64,
    ) -> Result<Option<T>, Error> {
        let found = self.judge(key, result)?;
        let mut response = self.response.borrow_mut();
        response.verified_objects += 1;
        response.verified_bytes += found.as_ref().map_or(0, bytes);
        Ok(found)
    }

    /// Records a missing or damaged object.
    fn judge<T>(&self, key: &str, result: Result<T, Failure>) -> Result<Option<T>, Error> {
        match result {
            Err(failure) => {
                // The store's error names only the pack.
                let is_unnamed = Member::parse(key).is_some() && !failure.message.contains(key);
                let message = if is_unnamed { format!("{key}: {}", failure.message) } else { failure.message.clone() };
                self.findings.borrow_mut().add(key, failure)?;
                let mut response = self.response.borrow_mut();
                response.problem_count += 1;
                response.problems.push(message);
                response.problems.truncate(PROBLEMS_MAX);
                Ok(None)
            }
            Ok(found) => Ok(Some(found)),
        }
    }
}
