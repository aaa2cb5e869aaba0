//! What disks do for shards: one journal write at a time for each journal, one operation at a time in each lane, free reads.
//! Everything takes effect when it ends; a process that dies before leaves any part of it behind.

use lockgate_engine::{FileToken, Input, Lane};
use lockgate_storage::disk::FileOp;
use lockgate_storage::journal::{JournalKind, JournalWrite};
use lockgate_wire::ShardId;

use super::{Cluster, Happening, Place};
use crate::invariants::journals_keep_their_bound;
use crate::time::Time;
use crate::world::storage::{UnderWay, tear};

/// Something that a disk does.
pub(super) enum Work {
    Journal(JournalWrite),
    File(FileToken, FileOp),
}

impl Cluster {
    pub(super) fn start_journal_write(&mut self, place: Place, write: JournalWrite) {
        let usual = self.machines[place.node].speed.journal(&write, &mut self.rng);
        let took = self.slowed(place.node, usual, self.now);
        self.start_work(place, (self.now, took), Work::Journal(write));
    }

    pub(super) fn start_file(&mut self, place: Place, lane: Lane, token: FileToken, op: FileOp) {
        if let FileOp::RemoveDirectory { path } = &op {
            self.look_at_removal(place.node, path);
        }
        let usual = self.machines[place.node].speed.file(&op, &mut self.rng);
        let now = self.now;
        let Some(slot) = self.slot(place) else { return };
        let begins = if lane == Lane::Read { now } else { now.max(slot.lanes.get(&lane).copied().unwrap_or_default()) };
        let took = self.slowed(place.node, usual, begins);
        if let Some(slot) = self.slot(place) {
            slot.lanes.insert(lane, begins + took);
        }
        self.start_work(place, (begins, took), Work::File(token, op));
    }

    /// How long something takes that a node's disk begins at this time and that usually takes so long.
    fn slowed(&mut self, node: usize, usual: Time, begins: Time) -> Time {
        self.machines[node].slow.map_or(usual, |slow| slow.slowed(usual, begins, &mut self.rng))
    }

    fn start_work(&mut self, place: Place, (begins, took): (Time, Time), work: Work) {
        let number = self.machines[place.node].next_work();
        let Some(slot) = self.slot(place) else { return };
        slot.works.insert(number, (begins, work));
        self.queue.push(begins + took, Happening::Worked { place, work: number });
    }

    pub(super) fn worked(&mut self, place: Place, number: u64) {
        let Some((_, work)) = self.slot(place).and_then(|slot| slot.works.remove(&number)) else { return };
        let disk = &self.machines[place.node].disk;
        let input = match work {
            Work::Journal(write) => {
                let (journal, result) = (write.kind, write.execute(disk));
                self.look_at_journal(place, journal);
                Input::JournalWritten { journal, result }
            }
            Work::File(token, op) => Input::FileDone { token, result: op.execute(disk) },
        };
        self.give(place, input);
    }

    /// A journal was written to, maybe to a new file. Where its process found more than the bound, as a move to fewer shards or starts one after
    /// another leave it, or damage for whose sake it keeps all, that takes the bound's place.
    fn look_at_journal(&mut self, place: Place, kind: JournalKind) {
        let machine = &mut self.machines[place.node];
        let journal = machine.config.journal(ShardId(place.shard as u16), kind);
        let files = machine.disk.count_files(&journal.directory);
        let found = *machine.shards[place.shard].found_files.entry(kind).or_insert(files);
        let max_bytes = journal.max_bytes.max(found * journal.file_bytes);
        let verdict = journals_keep_their_bound::check(&journal.directory, files, max_bytes, journal.file_bytes);
        if let Err(text) = verdict {
            self.report(journals_keep_their_bound::NAME, format!("node {}: {text}", place.node + 1));
        }
    }

    /// The process of a node dies now: what was under way is done up to some call, and that call in part.
    pub(super) fn tear_what_is_under_way(&mut self, node: usize) {
        let mut torn = Vec::new();
        for slot in &mut self.machines[node].shards {
            let begun = std::mem::take(&mut slot.works).into_values().filter(|(begins, _)| *begins <= self.now);
            torn.extend(begun.map(|(_, work)| match work {
                Work::Journal(write) => UnderWay::Journal(write),
                Work::File(_, op) => UnderWay::File(op),
            }));
        }
        tear(&self.machines[node].disk, torn, &mut self.rng);
    }
}
