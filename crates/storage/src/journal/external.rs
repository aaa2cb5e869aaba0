//! External records, whose data is written to other files: selecting them, and retracting a write whose data hit a full
//! disk.
//!
//! The data is opaque to the journal, which only keeps the order: the data is durable before the record that refers to
//! it. If the data hits a full disk, the journal's own preallocated files are still untouched, and the write is
//! replanned with the data inline.

use bytes::Bytes;

use super::format::{BLOCK_BYTES, RECORD_HEADER_BYTES, WRITE_HEADER_BYTES, record_bytes};
use super::layout::{DueRecord, Pending};
use super::writer::JournalWriter;
use super::{DataWrite, OpenFile, Sequence};
use crate::disk::{DiskError, DiskResult};

/// The most data in a [run](JournalWriter::run), in maximum writes.
const RUN_WRITES: usize = 4;

/// The state needed to retract a write whose external data hits a full disk.
#[derive(Debug)]
pub(super) struct Retractable {
    /// Its records as they were appended.
    records: Vec<Pending>,
    data: Vec<DataWrite>,
    /// Its offset in the file, and the chain's value there.
    place: (u64, u32),
    open: Option<OpenFile>,
}

impl Retractable {
    /// The bytes of external data.
    pub(super) fn data_bytes(&self) -> u64 {
        self.data.iter().map(|data| data.bytes as u64).sum()
    }
}

/// The next write's external data.
#[derive(Default, Debug)]
pub(super) struct External {
    /// The write's records as they were appended, in order. Empty if it has no external data.
    inside: Vec<Pending>,
    data: Vec<DataWrite>,
}

impl External {
    /// How many records the write must take.
    pub(super) fn records(&self) -> usize {
        self.inside.len()
    }

    /// Returns the data writes, and the state needed to retract them.
    pub(super) fn start(
        &mut self,
        place: (u64, u32),
        open: Option<&OpenFile>,
    ) -> (Vec<DataWrite>, Option<Retractable>) {
        let Self { inside: records, data } = std::mem::take(self);
        if data.is_empty() {
            return (data, None);
        }
        (data.clone(), Some(Retractable { records, data, place, open: open.cloned() }))
    }
}

impl JournalWriter {
    /// The records of the next write; none unless it can start alone. All of them go into one write, regardless of
    /// which are externalized.
    pub fn due(&self) -> impl Iterator<Item = DueRecord<'_>> {
        let count = if self.can_write() { self.due_records().0 } else { 0 };
        self.pending.iter().take(count).map(Pending::as_due)
    }

    /// The records of the next write, which may overlap others, each with the offset of its body's end in that write.
    pub fn due_with_ends(&self) -> impl Iterator<Item = (DueRecord<'_>, u64)> {
        self.pending.iter().take(self.due_records().0).map(Pending::as_due).scan(WRITE_HEADER_BYTES, |start, record| {
            let body_bytes = record.body.iter().map(Bytes::len).sum::<usize>();
            let end = *start + RECORD_HEADER_BYTES + body_bytes;
            *start += record_bytes(body_bytes);
            Some((record, end as u64))
        })
    }

    /// The leading entries of one group of between a block and a write each, up to several writes' worth. They share
    /// one write if all of them are externalized, each to a small fraction of a block.
    pub fn run(&self) -> impl Iterator<Item = DueRecord<'_>> {
        let capacity = if self.can_write() && self.external.data.is_empty() { self.write_capacity() } else { 0 };
        // After a retraction, all of it has to fit the journal's files.
        let limit = (RUN_WRITES * capacity).min(self.allocated_bytes());
        let (group, mut bytes) = (self.pending.front().map(|first| first.as_due().group), 0);
        let max_weight = self.max_body_bytes() + RECORD_HEADER_BYTES;
        let belongs = move |record: &&Pending| {
            bytes += record.weight();
            let DueRecord { group: own, is_entry, .. } = record.as_due();
            is_entry && Some(own) == group && (BLOCK_BYTES..=max_weight).contains(&record.weight()) && bytes <= limit
        };
        self.pending.iter().take_while(belongs).map(Pending::as_due)
    }

    /// Externalizes records that are [`due`](Self::due), or a whole [`run`](Self::run). `bodies` replace their bodies,
    /// by sequence, and refer to `data`, which the next write executes first.
    ///
    /// # Panics
    /// If a record is neither, or was already externalized.
    pub fn externalize(&mut self, bodies: Vec<(Sequence, Vec<Bytes>)>, data: Vec<DataWrite>) {
        let count = self.due_records().0.max(bodies.len());
        if self.external.data.is_empty() {
            self.external.inside = self.pending.range(..count).cloned().collect();
        }
        let first = self.pending.front().map(|record| record.as_due().sequence.0);
        for (sequence, body) in bodies {
            let at = first.and_then(|first| sequence.0.checked_sub(first)).filter(|at| *at < count as u64);
            let record = &mut self.pending[at.expect("only due records are externalized") as usize];
            assert!(record.as_due().is_entry, "record {sequence} has no data to externalize");
            *record = record.clone().external(body);
        }
        self.external.data.extend(data);
    }

    /// Whether the write failed because its external data hit a full disk, before the journal's own files were touched.
    pub fn is_data_out_of_space(&self, result: &DiskResult<()>) -> bool {
        let Err(error) = result else { return false };
        let write = self.in_flight.front().and_then(|write| write.retractable.as_ref());
        let is_of_data =
            |error: &DiskError| write.is_some_and(|write| write.data.iter().any(|data| data.path == error.path));
        error.is_full() && !error.is_sync() && is_of_data(error)
    }

    /// Retracts a write that never reached the journal's files. Its records are pending again, with their data inline.
    pub(super) fn retract(&mut self, write: Retractable) {
        let file = self.file.as_mut().expect("a write has a file");
        (file.offset, file.chain) = write.place;
        self.unopened = write.open;
        self.files.grew(self.written);
        self.pending_bytes += write.records.iter().map(Pending::weight).sum::<usize>();
        for record in write.records.into_iter().rev() {
            self.pending.push_front(record);
        }
    }
}
