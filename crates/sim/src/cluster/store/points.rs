//! Reads each point when the store has its root and its confirmation, and passes its contents to the invariants.

use bytes::Bytes;
use lockgate_backup::format::{Extent, PointName, split_frames};
use lockgate_wire::batch;

use super::Store;
use crate::cluster::Cluster;
use crate::history::{BackupEvent, BackupLog, Observation, PlacedBatch};
use crate::invariants::{Verdict, points_hold_the_committed_log, points_refer_to_stored_objects};
use crate::oracle::{Board, read_batches};
use crate::time::{MS, Time, WALL_START_MS};

impl Store {
    /// The earliest simulated time at which a process of this node may have read the point's time from its clock.
    fn start_of(&self, point: &PointName, node: usize, wall_skew_ms: i64) -> Time {
        let jumps = self.clock_jumps.iter().filter(|(jumped, _)| *jumped == node).map(|(_, ahead_ms)| *ahead_ms);
        let times_ms = jumps.chain([0]).map(|ahead_ms| point.time.0 - WALL_START_MS - wall_skew_ms - ahead_ms);
        times_ms.filter_map(|ms| u64::try_from(ms).ok()).min().unwrap_or(0) * MS
    }

    /// Verifies and returns the batches of the objects that no earlier point had.
    fn new_batches(
        &mut self,
        board: &mut Board,
        objects: &[(String, Extent)],
        append_time: bool,
    ) -> Result<Vec<PlacedBatch>, String> {
        let mut batches = Vec::new();
        for (key, extent) in objects.iter().filter(|(key, _)| self.decoded.insert(key.clone())) {
            let (frames, mut next) = (self.objects.get(key).ok().and_then(split_frames), extent.base);
            for frame in frames.unwrap_or_default() {
                let prefix = batch::delivery_prefix(frame.base_offset, frame.batch.len(), 1);
                let delivered = Bytes::from([&prefix[..], &frame.batch[batch::PREFIX_BYTES..]].concat());
                let read = read_batches(board, &delivered, 0, append_time).map_err(|text| format!("{key}: {text}"))?;
                for placed in read {
                    if placed.offset != next {
                        return Err(format!("{key} has {placed:?} where offset {next} is due"));
                    }
                    next = placed.end();
                    batches.push(placed);
                }
            }
            if next != extent.end {
                return Err(format!("the records of {key} end at offset {next}"));
            }
        }
        Ok(batches)
    }
}

impl Cluster {
    /// Checks a point that a process of this node has written.
    pub(super) fn check_point(&mut self, point: &PointName, node: usize, wall_skew_ms: i64) {
        let Some(store) = &mut self.store else { return };
        let parts = match store.references.add(&store.objects, point) {
            Ok(parts) => parts,
            Err(text) => return self.report(points_refer_to_stored_objects::NAME, text),
        };
        // A recovery may lose committed records, and reuse their offsets.
        if self.incident.is_declared {
            return;
        }
        let (time, mut logs) = (store.start_of(point, node, wall_skew_ms), Vec::new());
        for partition in self.board.partitions() {
            let mut log = BackupLog { point: point.id(), partition, offsets: 0..0, batches: Vec::new() };
            if let Some((part, objects)) = parts.iter().find(|(part, _)| part.id() == partition) {
                let append_time = self.board.topic(partition.topic).is_some_and(|topic| topic.append_time);
                log.offsets = part.start..part.end;
                log.batches = match store.new_batches(&mut self.board, objects, append_time) {
                    Ok(batches) => batches,
                    Err(text) => return self.report(points_hold_the_committed_log::NAME, text),
                };
            }
            logs.push(log);
        }
        logs.into_iter().for_each(|log| self.record(Observation::Backup(BackupEvent::Stored(log, time))));
    }

    /// The catalog has recorded a point.
    pub(in crate::cluster) fn point_completes(&mut self) {
        self.faults.count("backup points");
        self.store.iter_mut().for_each(|store| store.completions.add(self.now));
    }

    /// Checks that a cluster with a store has created a point during the current stage.
    pub(in crate::cluster) fn check_backups_resume(&self) -> Verdict {
        self.store.as_ref().map_or(Ok(()), |store| store.completions.check(self.stage_started_at))
    }
}
