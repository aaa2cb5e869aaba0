//! Shared files against a model: whatever is done to a log, and wherever the power fails, its synced bytes stay.

use std::sync::Arc;

use bytes::Bytes;
use lockgate_storage::disk::{Disk, DiskResult, Entry, FileOp, RECYCLED};
use lockgate_storage::shared::{Allowance, Collection, JournalFile, Overlaid, SharedId, Source};
use lockgate_wire::ShardId;

use super::SimDisk;
use crate::rng::Rng;

const LOGS: usize = 3;
const FILE_BYTES: u64 = 16_384;

#[derive(Clone, Default)]
struct Log {
    bytes: Vec<u8>,
    synced: usize,
    frame_ends: Vec<usize>,
}

struct Model {
    disk: SimDisk,
    rng: Rng,
    logs: [Log; LOGS],
    /// What an interrupted operation was turning a log into.
    replacement: Option<(usize, Log)>,
    journal: Vec<Arc<JournalFile>>,
    journal_bytes: u64,
    files: u64,
}

fn path(log: usize) -> String {
    format!("partitions/{log}/0.log")
}

impl Model {
    fn new(seed: u64) -> Self {
        let disk = SimDisk::new(Rng::new(seed));
        disk.create_directory("journal").unwrap();
        (0..LOGS).for_each(|log| disk.create_directory(&format!("partitions/{log}")).unwrap());
        let (logs, journal) = Default::default();
        Self { disk, rng: Rng::new(!seed), logs, replacement: None, journal, journal_bytes: FILE_BYTES, files: 0 }
    }

    fn random_bytes(&mut self, len: u64) -> Bytes {
        (0..len).map(|_| 1 + self.rng.below(255) as u8).collect()
    }

    fn write_journal(&mut self, batch: &Bytes) -> DiskResult<Source> {
        if self.journal_bytes + batch.len() as u64 > FILE_BYTES {
            self.files += 1;
            let id = SharedId { incarnation: 1, shard: ShardId(0), file: self.files };
            let file = Arc::new(JournalFile { id, path: format!("journal/{}", self.files).into() });
            FileOp::Zero { path: file.path.clone(), bytes: FILE_BYTES, written: false }.execute(&self.disk)?;
            self.journal.push(file);
            self.journal_bytes = 0;
        }
        let source = Source { file: self.journal.last().unwrap().clone(), offset: self.journal_bytes };
        self.journal_bytes += batch.len() as u64 + self.rng.below(2) * 100;
        self.disk.write(&source.file.path, source.offset, std::slice::from_ref(batch))?;
        self.disk.sync(&source.file.path).map(|()| source)
    }

    fn append(&mut self, log: usize, shares: bool) -> DiskResult<()> {
        let (offset, mut pieces, mut sources) = (self.logs[log].bytes.len() as u64, Vec::new(), Vec::new());
        for _ in 0..self.rng.within(1..=8) {
            let len = self.rng.within(1..=600);
            let frame = [self.random_bytes(48), self.random_bytes(len)];
            sources.push(self.write_journal(&frame[1])?);
            let log = &mut self.logs[log];
            log.bytes.extend(frame.concat());
            log.frame_ends.push(log.bytes.len());
            pieces.extend(frame);
        }
        if shares {
            self.disk.share(&path(log), offset, &pieces, &sources)
        } else {
            self.disk.write(&path(log), offset, &pieces)
        }
    }

    /// Overwrites the journal's oldest file, if it can be recycled.
    fn recycle(&mut self) -> DiskResult<()> {
        match (FileOp::Recycle { from: self.journal[0].path.clone(), to: "journal/free".into() }).execute(&self.disk) {
            Err(error) if error.is_missing() => self.disk.sync_directory("journal")?,
            result => {
                result?;
                self.disk.write("journal/free", 0, &[vec![0xff; FILE_BYTES as usize].into()])?;
            }
        }
        self.journal.remove(0);
        Ok(())
    }

    fn replace(&mut self, log: usize, new: Log, act: impl FnOnce(&SimDisk) -> DiskResult<Bytes>) -> DiskResult<()> {
        self.replacement = Some((log, new.clone()));
        act(&self.disk)?;
        (self.logs[log], self.replacement) = (new, None);
        Ok(())
    }

    fn cut(&self, log: usize, end: usize) -> Log {
        let Log { bytes, synced, frame_ends } = &self.logs[log];
        let frame_ends = frame_ends.iter().copied().filter(|other| *other <= end).collect();
        Log { bytes: bytes[..end].to_vec(), synced: end.min(*synced), frame_ends }
    }

    fn step(&mut self) -> DiskResult<()> {
        let log = self.rng.below(LOGS as u64) as usize;
        let (path, is_empty) = (path(log).into(), self.logs[log].bytes.is_empty());
        match self.rng.below(24) {
            0..8 => self.append(log, true),
            8 => self.append(log, false),
            9..12 if self.journal.len() > 1 => self.recycle(),
            12..16 => {
                let allowance = *self.rng.pick(&[Allowance::Bytes(0), Allowance::Bytes(1 << 20), Allowance::NoFiles]);
                let spare_bytes = self.rng.below(4) * FILE_BYTES;
                self.disk.collect(Collection { allowance, has_every_partition: self.rng.coin(), spare_bytes }).map(drop)
            }
            16..20 if !is_empty => {
                FileOp::Sync { path }.execute(&self.disk)?;
                self.logs[log].synced = self.logs[log].bytes.len();
                Ok(())
            }
            20 if !is_empty => {
                let end = *self.rng.pick(&self.logs[log].frame_ends);
                self.logs[log] = self.cut(log, end);
                FileOp::Truncate { path, bytes: end as u64 }.execute(&self.disk).map(drop)
            }
            21 => {
                let bytes = self.random_bytes(900);
                let new = Log { bytes: bytes.to_vec(), synced: bytes.len(), frame_ends: vec![bytes.len()] };
                self.replace(log, new, |disk| FileOp::Replace { path, pieces: vec![bytes] }.execute(disk))
            }
            22 => self.replace(log, Log::default(), |disk| FileOp::Remove { paths: vec![path] }.execute(disk)),
            _ => Ok(()),
        }
    }

    fn read(&self, log: usize) -> Bytes {
        match self.disk.read(&path(log), 0, usize::MAX >> 1) {
            Err(error) if error.is_missing() => Bytes::new(),
            bytes => bytes.unwrap(),
        }
    }

    /// Checks that nothing synced is lost, and drops the rest, as recovery does.
    fn recover(&mut self, seed: u64) {
        self.journal_bytes = FILE_BYTES;
        if let Some((log, new)) = self.replacement.take().filter(|(log, new)| self.read(*log) == new.bytes) {
            self.logs[log] = new;
        }
        for log in 0..LOGS {
            self.logs[log] = self.cut(log, self.logs[log].synced);
            assert!(self.read(log).starts_with(&self.logs[log].bytes), "seed {seed}: log {log} has lost synced bytes");
            if self.disk.size(&path(log)).is_ok() {
                self.disk.forget_cached(&path(log)).unwrap();
                FileOp::Truncate { path: path(log).into(), bytes: self.logs[log].synced as u64 }
                    .execute(&self.disk)
                    .unwrap();
            }
            FileOp::Remove { paths: vec![format!("{}.new", path(log)).into()] }.execute(&self.disk).unwrap();
        }
    }

    fn check(&mut self, seed: u64) {
        for log in 0..LOGS {
            let bytes = &self.logs[log].bytes;
            assert!(self.read(log) == *bytes, "seed {seed}: log {log} differs");
            assert_eq!(self.disk.find_missing(&format!("partitions/{log}")).unwrap(), [], "seed {seed}");
            if !bytes.is_empty() {
                let (offset, len) = (self.rng.below(bytes.len() as u64) as usize, self.rng.below(2000) as usize);
                let read = self.disk.read(&path(log), offset as u64, len).unwrap();
                assert!(read == bytes[offset..bytes.len().min(offset + len)], "seed {seed}: {len} bytes at {offset}");
                let listed = self.disk.list(&format!("partitions/{log}")).unwrap();
                assert_eq!(
                    Vec::from_iter(listed.iter().map(|one| (&*one.name, one.bytes))),
                    [("0.log", bytes.len() as u64)]
                );
            }
        }
    }

    fn collect(&mut self, allowance: Allowance) {
        while !self.journal.is_empty() {
            self.recycle().unwrap();
        }
        self.journal_bytes = FILE_BYTES;
        while self.disk.collect(Collection { allowance, has_every_partition: true, spare_bytes: 0 }).unwrap().has_more {
        }
    }

    fn own_bytes(&self, log: usize) -> u64 {
        self.disk.plain().size(&path(log)).unwrap()
    }
}

#[test]
fn synced_bytes_survive_every_operation_and_power_loss() {
    for seed in 0..150 {
        let mut model = Model::new(seed);
        for _ in 0..8 {
            for _ in 0..15 {
                model.step().unwrap();
                model.check(seed);
            }
            model.disk.cut_after(model.rng.below(150));
            while model.step().is_ok() && !model.disk.is_cut() {}
            if model.rng.coin() {
                model.disk.power_loss()
            } else {
                model.disk.crash()
            }
            model.recover(seed);
        }
        model.collect(Allowance::NoFiles);
        model.disk.power_loss();
        model.check(seed);
        assert_eq!(model.disk.count_files("shared"), 0, "seed {seed}");
    }
}

#[test]
fn only_what_outlives_its_neighbours_is_written_again() {
    let mut model = Model::new(1);
    (0..60).for_each(|turn| model.append(turn % 2, true).unwrap());
    model.collect(Allowance::Bytes(20 * FILE_BYTES));
    assert_eq!((model.own_bytes(0), model.own_bytes(1)), (0, 0));
    model.replace(1, Log::default(), |disk| FileOp::Remove { paths: vec![path(1).into()] }.execute(disk)).unwrap();
    let before = model.disk.bytes_below("shared");
    model.collect(Allowance::Bytes(before));
    assert_eq!(model.own_bytes(0), 0);
    model.collect(Allowance::Bytes(0));
    assert!(model.own_bytes(0) > 0 && model.disk.bytes_below("shared") < before / 4);
    model.check(1);
}

#[test]
fn a_failed_sync_of_the_collector_is_reported_to_the_writer_and_keeps_the_file() {
    let mut model = Model::new(1);
    model.append(0, true).unwrap();
    model.recycle().unwrap();
    model.disk.fail_sync_after(0);
    let everything = Collection { allowance: Allowance::NoFiles, has_every_partition: true, spare_bytes: 0 };
    assert!(model.disk.collect(everything).is_err() && model.disk.collect(everything).is_err());
    assert!(model.disk.sync(&path(0)).unwrap_err().is_sync());
    assert_eq!(model.disk.count_files("shared"), 1);
}

/// Two logs with synced references, after a restart.
fn restarted() -> Model {
    let mut model = Model::new(1);
    (0..20).for_each(|turn| model.append(turn % 2, true).unwrap());
    (0..2).for_each(|log| model.disk.sync(&path(log)).unwrap());
    model.collect(Allowance::Bytes(u64::MAX));
    model.disk.crash();
    model
}

fn rename(model: &Model, from: &str, to: &str) {
    model.disk.plain().rename(from, to).unwrap();
    model.disk.crash();
}

#[test]
fn absent_references_keep_inherited_files_and_are_named() {
    let mut model = restarted();
    rename(&model, "partitions/0/0.refs", "aside");
    assert_eq!(model.disk.find_missing("partitions/0").unwrap()[0].path, "partitions/0/0.refs");
    model.collect(Allowance::NoFiles);
    rename(&model, "aside", "partitions/0/0.refs");
    model.check(1);
}

#[test]
fn references_without_their_log_stay_until_every_partition_has_opened() {
    let mut model = restarted();
    rename(&model, &path(0), "aside");
    let held = Collection { allowance: Allowance::NoFiles, has_every_partition: false, spare_bytes: 0 };
    while model.disk.collect(held).unwrap().has_more {}
    rename(&model, "aside", &path(0));
    model.check(1);
}

#[test]
fn new_files_are_freed_while_inherited_ones_are_held() {
    let mut model = restarted();
    let inherited = model.disk.count_files("shared");
    (0..20).for_each(|_| model.append(2, true).unwrap());
    while !model.journal.is_empty() {
        model.recycle().unwrap();
    }
    let held = Collection { allowance: Allowance::NoFiles, has_every_partition: false, spare_bytes: 0 };
    while model.disk.collect(held).unwrap().has_more {}
    assert_eq!(model.disk.count_files("shared"), inherited);
    assert_eq!(model.disk.collect(held).unwrap().held_bytes, inherited * FILE_BYTES);
    model.check(1);
}

#[test]
fn a_journal_file_that_was_shared_elsewhere_is_not_overwritten() {
    let mut model = Model::new(1);
    model.append(0, true).unwrap();
    model.disk.sync(&path(0)).unwrap();
    rename(&model, "shared/1-0-1", "aside");
    assert_eq!(model.disk.find_missing("partitions/0").unwrap()[0].path, "shared/1-0-1");
    model.recycle().unwrap();
    rename(&model, "aside", "shared/1-0-1");
    model.check(1);
}

#[test]
fn a_log_does_not_leave_its_partition_while_a_shared_file_is_missing() {
    let model = restarted();
    rename(&model, "shared/1-0-1", "aside");
    let error = model.disk.rename(&path(0), "moved.log").unwrap_err();
    assert!(!error.is_missing() && error.message.contains("shared/1-0-1"), "{error}");
    rename(&model, "aside", "shared/1-0-1");
    let whole = model.disk.read(&path(0), 0, model.disk.size(&path(0)).unwrap() as usize).unwrap();
    model.disk.rename(&path(0), "moved.log").unwrap();
    assert_eq!(model.disk.read("moved.log", 0, whole.len()).unwrap(), whole);
}

#[test]
fn truncated_references_of_a_sealed_log_keep_inherited_files_and_are_named() {
    let mut model = restarted();
    model.disk.sync(&path(0)).unwrap();
    let seal = FileOp::Replace { path: "partitions/0/0.index".into(), pieces: vec![Bytes::from_static(b"seal")] };
    seal.execute(&model.disk).unwrap();
    let references = "partitions/0/0.refs";
    let whole = model.disk.read(references, 0, model.disk.size(references).unwrap() as usize).unwrap();
    model.disk.truncate(references, whole.len() as u64 / 2).unwrap();
    model.disk.crash();
    assert_eq!(model.disk.find_missing("partitions/0").unwrap()[0].path, references);
    model.collect(Allowance::NoFiles);
    model.disk.plain().write(references, 0, &[whole]).unwrap();
    model.disk.remove("partitions/0/0.index").unwrap();
    model.disk.crash();
    model.check(1);
}

#[test]
fn a_frame_of_a_missing_shared_file_does_not_read_as_padding() {
    let model = restarted();
    rename(&model, "shared/1-0-1", "aside");
    assert_eq!(model.disk.read(&path(0), 0, 49).unwrap(), [&model.logs[0].bytes[..48], &[0]].concat());
    assert_eq!(model.disk.read(&path(0), 40, 4).unwrap(), model.logs[0].bytes[40..44]);
}

#[test]
fn a_freed_file_returns_to_its_own_journal_unless_it_has_another_name() {
    let mut model = Model::new(1);
    (0..60).for_each(|_| model.append(0, true).unwrap());
    model.collect(Allowance::Bytes(u64::MAX));
    let recycling =
        Collection { allowance: Allowance::NoFiles, has_every_partition: true, spare_bytes: 3 * FILE_BYTES };
    while model.disk.collect(recycling).unwrap().has_more {}
    let spares = model.disk.list("shared").unwrap();
    assert_eq!(spares.len(), 3);
    let is_recycled = |path: &str| {
        FileOp::Zero { path: path.into(), bytes: FILE_BYTES, written: false }.execute(&model.disk).unwrap() == RECYCLED
    };
    assert_eq!(["partitions/other", "journal/next"].map(is_recycled), [false, true]);
    for Entry { name, .. } in model.disk.list("shared").unwrap() {
        model.disk.plain().link(&format!("shared/{name}"), &format!("journal/copy-{name}")).unwrap();
    }
    assert!(!is_recycled("journal/third"));
    model.disk.write("journal/next", 0, &[vec![0xff; FILE_BYTES as usize].into()]).unwrap();
    model.disk.power_loss();
    model.check(1);
    model.collect(Allowance::Bytes(u64::MAX));
    assert_eq!(model.disk.count_files("shared"), 0);
}
