//! Downloads and checks every object of a point.

use std::cell::RefCell;

use lockgate_tasks::concurrently;
use lockgate_wire::{Error, proto};

use super::reader::Reader;
use crate::format::{Extent, Part, PointName, split_frames};
use crate::store::{Failure, FailureKind};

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
    let check = Check { reader, archive: point.archive, response };
    let Some((root, _)) = check.count(reader.contents(point).await, |(root, _)| root.catalog.len() as u64)? else {
        return Ok(());
    };
    concurrently(PARTS_IN_FLIGHT, root.parts.iter().map(|part| check.part(part))).await
}

struct Check<'a> {
    reader: Reader<'a>,
    archive: u64,
    response: &'a RefCell<proto::BackupOk>,
}

impl Check<'_> {
    async fn part(&self, part: &Part) -> Result<(), Error> {
        for number in 0..part.pieces {
            let piece = self.reader.piece(self.archive, part, number).await;
            // The first piece has the manifest.
            if self.count(piece, |piece| prost::Message::encoded_len(piece) as u64)?.is_none() && number == 0 {
                return Ok(());
            }
        }
        let Some(mut walk) = self.judge(self.reader.walk(self.archive, part, 0).await)? else { return Ok(()) };
        loop {
            match self.judge(walk.next().await)? {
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
        self.count(result, |()| extent.bytes).map(drop)
    }

    fn count<T>(&self, result: Result<T, Failure>, bytes: impl FnOnce(&T) -> u64) -> Result<Option<T>, Error> {
        let found = self.judge(result)?;
        let mut response = self.response.borrow_mut();
        response.verified_objects += 1;
        response.verified_bytes += found.as_ref().map_or(0, bytes);
        Ok(found)
    }

    /// Records a missing or damaged object.
    fn judge<T>(&self, result: Result<T, Failure>) -> Result<Option<T>, Error> {
        match result {
            Err(Failure { kind: FailureKind::Missing | FailureKind::Damaged, message }) => {
                let mut response = self.response.borrow_mut();
                response.problem_count += 1;
                response.problems.push(message);
                response.problems.truncate(PROBLEMS_MAX);
                Ok(None)
            }
            result => Ok(Some(result?)),
        }
    }
}
