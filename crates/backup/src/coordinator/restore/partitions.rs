//! Has each partition's leader load its objects in order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use lockgate_catalog::archive::{BackupAction, Restore};
use lockgate_catalog::{ClusterView, TopicView};
use lockgate_tasks::concurrently;
use lockgate_wire::{Error, PartitionId, TopicId};

use super::lost::lacks_state;
use crate::coordinator::reader::Reader;
use crate::format::{Part, Root, is_among};
use crate::step::{DISCARD_ALL, LoadPiece, LoadRecords, Step};

/// With the objects per partition, this bounds the memory of a restore.
const PARTITIONS_IN_FLIGHT: usize = 6;
const OBJECTS_IN_FLIGHT: usize = 3;

/// One attempt at a point's data.
pub(super) struct Loader<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) archive: u64,
    pub(super) root: &'a Root,
    pub(super) source: &'a ClusterView,
    /// As the catalog has it once the topics are created.
    pub(super) restore: Restore,
}

/// A topic that is being loaded.
struct Target<'a> {
    source: &'a TopicView,
    id: TopicId,
    unfinished: Cell<usize>,
}

impl Loader<'_> {
    /// A partition that fails holds up only its own topic.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let (port, view, first_error) = (self.reader.port, self.reader.port.view(), RefCell::new(None));
        let (mut targets, mut progress) = (Vec::new(), lockgate_wire::proto::RestoreStatus::default());
        for (source, id) in
            self.restore.topics.iter().filter_map(|(old, new)| Some((self.source.topic(TopicId(*old))?, TopicId(*new))))
        {
            let parts = self.root.parts_of(source.id);
            let bytes: u64 = parts.iter().map(|part| part.bytes).sum();
            *progress.partitions.get_or_insert(0) += parts.len() as u32;
            progress.bytes += bytes;
            if view.backups.is_restoring(id) {
                targets.push(Target { source, id, unfinished: Cell::new(parts.len()) });
            } else if view.topic(id).is_some() {
                progress.restored_partitions += parts.len() as u32;
                progress.restored_bytes += bytes;
            }
        }
        progress.error = std::mem::take(&mut port.board().restore.1.error);
        port.board().restore.1 = progress;
        let parts = targets
            .iter()
            .flat_map(|target| self.root.parts_of(target.source.id).iter().map(move |part| (target, part)));
        let first_error = &first_error;
        let loads = parts.map(|(target, part)| async move {
            if let Err(error) = self.partition(target, part).await {
                super::report(port, first_error.borrow_mut().get_or_insert(error));
            }
            Ok(())
        });
        concurrently(PARTITIONS_IN_FLIGHT, loads).await?;
        first_error.take().map_or(Ok(()), Err)
    }

    async fn partition(&self, target: &Target<'_>, part: &Part) -> Result<(), Error> {
        let (port, id) = (self.reader.port, PartitionId { topic: target.id, partition: part.partition });
        let Some(reached) = port.step(id, Step::Begin(())).await? else { return Ok(()) };
        let counted = Cell::new(0);
        // A skipped object lowers the total instead.
        let count = |bytes: u64, is_skipped: bool| {
            let bytes = bytes.min(part.bytes - counted.get());
            counted.set(counted.get() + bytes);
            let progress = &mut port.board().restore.1;
            if is_skipped { progress.bytes -= bytes } else { progress.restored_bytes += bytes }
        };
        let is_lost = lacks_state(self.archive, part, &self.restore.skipped);
        let part = &if is_lost { Part { pieces: 0, start: part.end, ..*part } } else { *part };
        self.records(id, part, reached.next_offset, &count).await?;
        let (old, new) = (target.source.work_groups.values(), target.source.restored_groups().into_values());
        let work_groups: BTreeMap<_, _> = old.zip(new).map(|(old, new)| (old.id, new.id)).collect();
        let piece = async |number| {
            let (source, key) = (self.reader.source.into(), part.piece_key(self.archive, number));
            port.step(id, Step::Piece(LoadPiece { source, key, number, work_groups: work_groups.clone() })).await?;
            count(port.settings.object_bytes as u64, false);
            Ok(())
        };
        concurrently(OBJECTS_IN_FLIGHT, (reached.pieces..part.pieces).map(&piece)).await?;
        port.step(id, Step::Finish(Part { start: if is_lost { DISCARD_ALL } else { part.start }, ..*part })).await?;
        count(part.bytes, is_lost);
        port.board().restore.1.restored_partitions += 1;
        target.unfinished.set(target.unfinished.get() - 1);
        if target.unfinished.get() == 0 {
            // Only now, or a live exchange's publishers would wait for the whole download.
            if !self.restore.topic.is_empty() {
                super::bind(self).await?;
            }
            port.change(BackupAction::FinishTopic(target.id.0)).await?;
        }
        Ok(())
    }

    async fn records(&self, id: PartitionId, part: &Part, from: u64, count: &impl Fn(u64, bool)) -> Result<(), Error> {
        let (port, mut walk) = (self.reader.port, self.reader.walk(self.archive, part, from).await?);
        walk.skipped = &self.restore.skipped;
        let load = |key: String, from, end| {
            let key = if is_among(&self.restore.skipped, &key) { String::new() } else { key };
            Step::Records(LoadRecords { source: self.reader.source.into(), key, from, end })
        };
        let mut objects = walk.next().await?;
        let first = objects.first().map_or(part.end, |(_, extent)| extent.base);
        if from < first {
            port.step(id, load(String::new(), from, first)).await?;
        } else if from > part.start && part.end > part.start {
            count(
                (u128::from(part.bytes) * u128::from(from - part.start) / u128::from(part.end - part.start)) as u64,
                false,
            );
        }
        while !objects.is_empty() && port.view().topic(id.topic).is_some() {
            let loads = objects.into_iter().map(|(key, extent)| {
                let is_skipped = is_among(&self.restore.skipped, &key);
                let step = load(key, extent.base, extent.end.min(part.end));
                async move { port.step(id, step).await.map(|_| count(extent.bytes, is_skipped)) }
            });
            concurrently(OBJECTS_IN_FLIGHT, loads).await?;
            objects = walk.next().await?;
        }
        Ok(())
    }
}
