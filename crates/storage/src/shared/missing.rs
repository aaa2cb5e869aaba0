//! Finds the files that a log needs and the data directory lacks. A reader of the log sees zeros in place of their batches.

use std::fmt;
use std::ops::Range;

use lockgate_wire::Offset;

use super::Overlay;
use super::reference::Reference;
use super::table::{MARKER_SUFFIX, SUFFIX, Table};
use crate::disk::{DiskError, DiskResult};
use crate::segment::{FRAME_HEADER_BYTES, frame_offsets};

/// Not `ENOENT`, which callers take for an absent log.
const ENODATA: i32 = 61;

/// A file that is missing or too short. Putting it back repairs the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingFile {
    /// A shared file, or a log's references.
    pub path: String,
    /// The log that needs it.
    pub log: String,
    /// The records that a shared file held. `None` for references.
    pub offsets: Option<Range<Offset>>,
}

impl MissingFile {
    /// The error of an operation that would drop the log's references. The other frames must be in the log by now.
    pub(super) fn refusal(&self) -> DiskError {
        let stem = self.log.trim_end_matches(".log");
        let message = match self.offsets {
            Some(_) => format!("{self}. If it is lost for good, remove {stem}{SUFFIX} and {stem}{MARKER_SUFFIX}"),
            None => self.to_string(),
        };
        DiskError { stage: "rename", path: self.log.as_str().into(), errno: ENODATA, message }
    }
}

impl fmt::Display for MissingFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, log, offsets } = self;
        match offsets {
            Some(Range { start, end }) => write!(
                f,
                "{path} is missing or incomplete, and holds records {start} to {} of {log}; stop the broker and put \
                 it back",
                end.0 - 1
            ),
            None => write!(
                f,
                "{path} is missing or incomplete, and locates records of {log}; stop the broker and put it back. If it \
                 is lost for good, remove {}{MARKER_SUFFIX} so that shared files are freed again",
                log.trim_end_matches(".log")
            ),
        }
    }
}

impl Overlay<'_> {
    /// Reads all references of a partition's directory.
    pub(super) fn find_missing(self, directory: &str) -> DiskResult<Vec<MissingFile>> {
        let stems = self.require_listed(directory).and_then(|()| self.look_up(|index| index.stems_in(directory)));
        let mut missing = Vec::new();
        for stem in stems? {
            if let Some(table) = self.index(|index| index.tables.get(&stem).cloned())? {
                missing.extend(self.missing_of(&mut table.extend())?);
            }
        }
        Ok(missing)
    }

    pub(super) fn missing_of(self, table: &mut Table) -> DiskResult<Vec<MissingFile>> {
        let log = table.log();
        if self.index(|index| index.lost.contains(table.stem()))? {
            return Ok(vec![MissingFile { path: table.path(), log, offsets: None }]);
        }
        let mut missing = Vec::new();
        let mut from = 0;
        loop {
            let mut file = None;
            let run = table.take_while(self.files, from, |one| *file.get_or_insert(one.file) == one.file)?;
            let Some((at, last)) = run.last() else { return Ok(missing) };
            from = at + 1;
            let bytes = self.index(|index| index.files.get(&last.file).map_or(0, |usage| usage.bytes))?;
            let is_in_file = |one: &Reference| one.offset + one.batch_bytes() <= bytes;
            // The collector copies frames in order, so the last one speaks for the others.
            if is_in_file(last) || self.is_in_log(&log, last)? {
                continue;
            }
            let mut start = frame_offsets(&last.header).start;
            for (_, one) in &run {
                if !is_in_file(one) && !self.is_in_log(&log, one)? {
                    start = frame_offsets(&one.header).start;
                    break;
                }
            }
            let offsets = Some(start..frame_offsets(&last.header).end);
            missing.push(MissingFile { path: last.file.path(), log: log.clone(), offsets });
        }
    }

    /// Whether the frame was copied into its log. A hole reads as zeros.
    fn is_in_log(self, log: &str, reference: &Reference) -> DiskResult<bool> {
        Ok(self.files.read(log, reference.position, FRAME_HEADER_BYTES)?.iter().any(|byte| *byte != 0))
    }
}
