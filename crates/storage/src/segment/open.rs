//! Opening a log: finding the valid segments and truncating the rest.
//!
//! A read-only survey comes first. The tail is truncated and stray files are removed only once the outcome is known to
//! be sound, which means that no fault precedes a sealed segment.

mod readable;
mod remains;
mod unconfirmed;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lockgate_wire::{LogIndex, Offset};

use self::unconfirmed::Unconfirmed;
use super::compaction::{Compacted, Interrupted};
use super::external::FrameLocation;
use super::frame::{self, Fault, Frame, VERSION_STAGED};
use super::read::Position;
use super::staging::{Stage, StagedFrame};
use super::summary::Segment;
use super::{LogPoint, SegmentConfig, SegmentError, Segments, index, index_path, log_path, start};
use crate::disk::{Disk, DiskError, FileOp, Path};

/// A log is scanned in reads of this size, or of one frame's where that is larger.
const SCAN_READ_BYTES: usize = 1024 * 1024;

/// The findings and repairs of an open.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenReport {
    /// Segments that were trusted by their seals.
    pub sealed: usize,
    /// Segments that were read frame by frame.
    pub scanned: usize,
    /// Their bytes.
    pub scanned_bytes: u64,
    /// Index files that are not valid seals. Each is rewritten when its segment is sealed, or removed with it.
    pub bad_indexes: Vec<Path>,
    /// The truncation of the last valid segment.
    pub cut: Option<Cut>,
    /// Removed files: after a truncation or hole, below the start, or left by an interrupted write.
    pub removed: Vec<Path>,
    /// The operations that create an empty log's directory, if the disk was full. Execute them before any other
    /// operation on this log.
    pub create_ops: Vec<FileOp>,
}

impl OpenReport {
    /// One line for each deviation from the state after a graceful shutdown.
    pub fn findings(&self) -> Vec<String> {
        let cut = self.cut.iter().map(|cut| {
            let Cut { path, kept_bytes, cut_bytes, reason } = cut;
            format!(
                "{path}: truncated at byte {kept_bytes}, dropping {cut_bytes} bytes ({reason}); the journal restores \
                 any valid data"
            )
        });
        let bad = self.bad_indexes.iter().map(|path| format!("{path}: no valid seal, the segment was scanned"));
        let removed = self.removed.iter().map(|path| format!("{path}: removed a leftover file"));
        cut.chain(bad).chain(removed).collect()
    }
}

/// Bytes that were truncated from the end of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    /// The file.
    pub path: Path,
    /// Its size now.
    pub kept_bytes: u64,
    /// The number of bytes removed.
    pub cut_bytes: u64,
    /// Why the first of them is invalid.
    pub reason: &'static str,
}

/// The segment files in a directory.
#[derive(Default, Debug)]
struct Files {
    /// Sizes of the logs, by base.
    logs: BTreeMap<Offset, u64>,
    /// Sizes of the indexes, by base.
    indexes: BTreeMap<Offset, u64>,
    has_start: bool,
    has_progress: bool,
    /// Temporary files of interrupted replacements.
    unfinished: Vec<Path>,
    swaps: Interrupted,
}

/// The result of scanning a log.
struct Scan {
    segment: Segment,
    /// Its frames that were written ahead.
    ahead: Vec<(Offset, FrameLocation)>,
    /// Why it ends before its file does.
    fault: Option<&'static str>,
    /// The cause of that fault, if the rest of the file cannot be read.
    read_error: Option<DiskError>,
}

/// Which intact frames of unsealed segments to discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Limit {
    /// Keep all frames.
    None,
    /// Discard the frames of later entries: a buffered journal lost those in a power failure while the segment happened
    /// to keep them, or they were written ahead of a record that a crash prevented.
    UpTo(LogIndex),
    /// Discard the frames of later entries only if they were written ahead, since a crash prevented their record.
    AheadUpTo(LogIndex),
}

impl Limit {
    /// The reason to discard the frame, if any.
    fn excludes(self, frame: &Frame) -> Option<&'static str> {
        match self {
            Self::UpTo(last) if frame.batch.index > last => Some("an entry that the journal does not have"),
            Self::AheadUpTo(last) if frame.is_ahead() && frame.batch.index > last => {
                Some("it was written ahead of a journal record that was never written")
            }
            _ => None,
        }
    }
}

/// A read-only view of a partition's files, for comparison with the journal before any repair.
#[derive(Debug)]
pub struct Survey {
    config: SegmentConfig,
    files: Files,
    start: LogPoint,
    found: VecDeque<Segment>,
    /// Frames of unsealed segments that were written ahead, by offset.
    ahead: BTreeMap<Offset, FrameLocation>,
    unconfirmed: Unconfirmed,
    /// Frames after `found` that stay in the files.
    staged: VecDeque<StagedFrame>,
    report: OpenReport,
    read_error: Option<DiskError>,
}

impl Survey {
    /// The error at which the valid log ends, if any. Unless the journal has the rest, the log must not be truncated: a
    /// later read may succeed.
    pub fn read_error(&self) -> Option<&DiskError> {
        self.read_error.as_ref()
    }

    /// Index of the last valid entry; 0 if there is none.
    pub fn end_index(&self) -> LogIndex {
        self.end().index
    }

    /// The end of the valid log.
    pub fn end(&self) -> LogPoint {
        self.found.back().map_or(self.start, Segment::end)
    }

    /// The bytes of the valid segments.
    pub fn bytes(&self) -> u64 {
        self.found.iter().map(|segment| segment.bytes).sum()
    }

    /// Checks that a frame that the journal refers to is at its location, or was removed by retention. Sealed segments
    /// are trusted.
    pub fn check(&self, offset: Offset, place: &FrameLocation) -> Result<(), SegmentError> {
        let holder = self.found.get(self.found.partition_point(|segment| segment.end <= offset));
        let is_sealed = holder.is_some_and(|segment| segment.sealed);
        if offset < self.start.offset || is_sealed || self.ahead.get(&offset) == Some(place) {
            return Ok(());
        }
        let path = log_path(&self.config.directory, place.segment);
        let missing = SegmentError::Damaged {
            path: path.clone(),
            position: place.byte,
            reason: "data that the journal records as durable here is missing or different",
        };
        let because =
            |cut: &Cut| SegmentError::Damaged { path: cut.path.clone(), position: cut.kept_bytes, reason: cut.reason };
        Err(self.report.cut.as_ref().filter(|cut| cut.path <= path).map_or(missing, because))
    }

    /// Returns the valid segments without changing any file, for a log that its journal cannot complete. The invalid
    /// part may be the only copy of its data, and be usable once the missing part is restored.
    pub fn into_unrepaired(self) -> Segments {
        Segments::with(self.config, self.start, self.found)
    }

    /// Truncates the invalid data, and returns the valid segments.
    pub fn settle(mut self, disk: &dyn Disk) -> Result<(Segments, OpenReport), SegmentError> {
        if self.files.is_uninitialized() {
            let create_ops = create_ops(&self.config.directory);
            match create_ops.iter().try_for_each(|op| op.execute(disk).map(drop)) {
                Err(error) if error.is_full() => {
                    let report = OpenReport { create_ops, ..OpenReport::default() };
                    return Ok((Segments::with(self.config, LogPoint::default(), VecDeque::new()), report));
                }
                made => made?,
            }
        }
        self.files.swaps.finish(disk, &self.config.directory)?;
        tidy(disk, &self.config.directory, &self.files, &self.kept(), &mut self.report)?;
        let mut segments = Segments::with(self.config, self.start, self.found);
        if self.files.has_progress {
            segments.compacted = Compacted::load(disk, &segments)?;
        }
        segments.stage.frames = self.staged;
        Ok((segments, self.report))
    }
}

impl Segments {
    /// Opens a partition's segments, creating the directory if it is missing; on a full disk that is deferred.
    ///
    /// Sealed segments are trusted without a scan. The others are scanned; the log ends at the first bad frame or
    /// missing segment, and the rest is removed. The journal still has that data, and the caller must check that and
    /// replay it from [`Segments::end`], skipping lower offsets, since a truncation may fall between the batches of one
    /// entry.
    ///
    /// If the journal may refer to frames that were written ahead, use [`Segments::survey`] and check them first.
    ///
    /// # Panics
    /// If the index of a full segment would take more than 64 MiB: settings are validated before.
    pub fn open(disk: &dyn Disk, config: SegmentConfig, limit: Limit) -> Result<(Self, OpenReport), SegmentError> {
        Self::survey(disk, config, limit)?.settle(disk)
    }

    /// Surveys a partition's files without changing them, except for syncing the data that it trusts.
    pub fn survey(disk: &dyn Disk, config: SegmentConfig, limit: Limit) -> Result<Survey, SegmentError> {
        let files = Files::list(disk, &config.directory)?;
        let mut survey = Survey {
            start: LogPoint::default(),
            found: VecDeque::new(),
            ahead: BTreeMap::new(),
            unconfirmed: Unconfirmed::default(),
            staged: VecDeque::new(),
            report: OpenReport::default(),
            read_error: None,
            files,
            config,
        };
        if survey.files.is_uninitialized() {
            return Ok(survey);
        }
        // A process may have died between a rename and its directory sync, and the names seen here must be durable.
        disk.sync_directory(&survey.config.directory)?;
        survey.start = open_start(disk, &survey.config.directory, &survey.files)?;
        survey.find(disk, limit)?;
        Ok(survey)
    }

    /// The segments of a new partition without any files, and the operations that create its directory. Execute them
    /// before any other operation on this log.
    ///
    /// # Panics
    /// As [`Segments::open`].
    pub fn create(config: SegmentConfig) -> (Self, Vec<FileOp>) {
        let ops = create_ops(&config.directory);
        (Self::with(config, LogPoint::default(), VecDeque::new()), ops)
    }

    fn with(config: SegmentConfig, start: LogPoint, found: VecDeque<Segment>) -> Self {
        assert!(
            index::is_bounded(config.segment_bytes, config.index_interval_bytes),
            "an index entry every {} bytes is too dense for segments of {} bytes",
            config.index_interval_bytes,
            config.segment_bytes
        );
        let end = |last: &Segment| Position { segment: last.base, byte: last.bytes, offset: last.end };
        let mut segments = Self {
            config,
            start,
            written: found.back().map_or(Position::first(start.offset), end),
            segments: found,
            unwritten: VecDeque::new(),
            synced: start,
            in_flight: None,
            sync_failed: false,
            stage: Stage::default(),
            closed: None,
            compacted: Compacted::default(),
        };
        segments.advance_synced();
        segments
    }
}

/// The end of the data that is sealed or durably removed. Reads only seals, and leaves faults for [`Segments::open`] to
/// report.
pub fn sealed_end(disk: &dyn Disk, directory: &Path) -> Result<LogPoint, SegmentError> {
    let files = Files::list(disk, directory)?;
    let start = open_start(disk, directory, &files)?;
    let sealed = find_sealed(disk, directory, &files, start, &mut OpenReport::default())?;
    let mut end = start;
    for segment in sealed.values() {
        if segment.base != end.offset {
            break;
        }
        end = segment.end();
    }
    Ok(end)
}

/// The operations that create an empty log's directory.
fn create_ops(directory: &Path) -> Vec<FileOp> {
    vec![FileOp::CreateDirectory { path: directory.clone() }, start::replace(directory, LogPoint::default())]
}

impl Files {
    /// Lists a directory; a missing one is empty.
    fn list(disk: &dyn Disk, directory: &str) -> Result<Self, SegmentError> {
        let mut files = Self::default();
        let entries = match disk.list(directory) {
            Err(error) if error.is_missing() => return Ok(files),
            entries => entries?,
        };
        files.swaps = Interrupted::find(disk, directory, &entries)?;
        for entry in entries.into_iter().filter(|entry| !entry.is_directory) {
            let name = entry.name.as_str();
            if name == "start" {
                files.has_start = true;
            } else if name == "compacted" {
                files.has_progress = true;
            } else if let Some(base) = base_of(name, ".log") {
                files.logs.insert(base, entry.bytes);
            } else if let Some(base) = base_of(name, ".index") {
                files.indexes.insert(base, entry.bytes);
            } else if name == "start.new" || base_of(name, ".index.new").is_some() {
                files.unfinished.push(format!("{directory}/{name}").into());
            }
        }
        files.swaps.adjust(&mut files.logs, &mut files.indexes);
        Ok(files)
    }

    /// Whether the log was never created, or a crash preceded its `start` file.
    fn is_uninitialized(&self) -> bool {
        !self.has_start && self.logs.is_empty()
    }
}

/// The base offset in a file name with this suffix.
pub(super) fn base_of(name: &str, end: &str) -> Option<Offset> {
    let digits = name.strip_suffix(end)?;
    let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| digits.parse().ok().map(Offset)).flatten()
}

/// Where the log begins.
fn open_start(disk: &dyn Disk, directory: &str, files: &Files) -> Result<LogPoint, SegmentError> {
    let path = start::path(directory);
    if files.is_uninitialized() {
        return Ok(LogPoint::default());
    }
    if !files.has_start {
        return Err(SegmentError::Damaged { path, position: 0, reason: "it is missing, but there are segments" });
    }
    let read = || {
        let bytes = disk.read(&path, 0, start::BYTES + 1)?;
        let reason = "it does not state a log's start";
        start::decode(&bytes).ok_or_else(|| SegmentError::Damaged { path: path.clone(), position: 0, reason })
    };
    let start = read()?;
    if files.logs.keys().next().is_none_or(|first| *first >= start.offset) {
        return Ok(start);
    }
    // Earlier segments are about to be removed. On a full disk the file was overwritten in place, and that sync may
    // have failed.
    disk.forget_cached(&path)?;
    read()
}

impl Survey {
    /// Finds the valid segments, from `start` to the first fault, without changing any file.
    fn find(&mut self, disk: &dyn Disk, limit: Limit) -> Result<(), SegmentError> {
        let directory = self.config.directory.clone();
        let mut sealed = find_sealed(disk, &directory, &self.files, self.start, &mut self.report)?;
        let last_sealed = sealed.keys().next_back().copied();
        let mut end = self.start;
        let logs: Vec<(Offset, u64)> =
            self.files.logs.range(self.start.offset..).map(|(base, bytes)| (*base, *bytes)).collect();
        for (base, file_bytes) in logs {
            let path = log_path(&directory, base);
            let damaged = |position, reason| SegmentError::Damaged { path: path.clone(), position, reason };
            let before_sealed = last_sealed.is_some_and(|sealed| base <= sealed);
            if base != end.offset {
                if before_sealed {
                    return Err(damaged(0, "the preceding segment is missing or truncated"));
                }
                break;
            }
            let (segment, fault) = match sealed.remove(&base) {
                Some(segment) => {
                    self.unconfirmed.confirm();
                    (segment, None)
                }
                None => {
                    // A sync may have failed in an earlier process, and the data trusted here will be sealed later.
                    disk.forget_cached(&path)?;
                    let scan = scan(disk, &self.config, &path, file_bytes, (end, limit), &mut self.unconfirmed)?;
                    self.report.scanned += 1;
                    self.report.scanned_bytes += scan.segment.bytes;
                    self.ahead.extend(scan.ahead);
                    self.read_error = scan.read_error;
                    (scan.segment, scan.fault)
                }
            };
            if let Some(reason) = fault {
                if before_sealed {
                    return Err(self.read_error.take().map_or_else(|| damaged(segment.bytes, reason), Into::into));
                }
                let (kept_bytes, cut_bytes) = (segment.bytes, file_bytes.saturating_sub(segment.bytes));
                self.report.cut = Some(Cut { path: path.clone(), kept_bytes, cut_bytes, reason });
            }
            if segment.bytes > 0 {
                end = segment.end();
                self.found.push_back(segment);
            }
            if fault.is_some() {
                break;
            }
        }
        self.report.sealed = self.found.iter().filter(|segment| segment.sealed).count();
        Ok(())
    }
}

/// The segments with a valid seal.
fn find_sealed(
    disk: &dyn Disk,
    directory: &Path,
    files: &Files,
    start: LogPoint,
    report: &mut OpenReport,
) -> Result<BTreeMap<Offset, Segment>, SegmentError> {
    let mut sealed = BTreeMap::new();
    for (&base, &index_bytes) in files.indexes.range(start.offset..) {
        let log_bytes = files.logs.get(&base).copied();
        let path = files.swaps.seal_path(directory, base);
        let bytes = if index_bytes <= index::MAX_BYTES {
            disk.read(&path, 0, index_bytes as usize)?
        } else {
            Default::default()
        };
        match index::decode(&bytes, base) {
            Some(segment) if Some(segment.bytes) == log_bytes => drop(sealed.insert(base, segment)),
            Some(segment) => {
                return Err(SegmentError::Damaged {
                    path: log_path(directory, base),
                    position: log_bytes.unwrap_or(0).min(segment.bytes),
                    reason: "it is missing, or its size differs from its sealed size",
                });
            }
            None => report.bad_indexes.push(path),
        }
    }
    Ok(sealed)
}

/// Scans a log that should continue from `previous`, up to the first invalid or discontinuous frame.
fn scan(
    disk: &dyn Disk,
    config: &SegmentConfig,
    path: &Path,
    file_bytes: u64,
    (previous, limit): (LogPoint, Limit),
    unconfirmed: &mut Unconfirmed,
) -> Result<Scan, SegmentError> {
    let mut segment = Segment::new(previous.offset);
    let mut ahead = Vec::new();
    let mut end = previous;
    let mut len = SCAN_READ_BYTES;
    let mut read_error = None;
    let fault = loop {
        let (mut rest, error) = readable::read(disk, path, segment.bytes, len)?;
        let is_last = rest.len() < len;
        let fault = loop {
            let fault = match frame::decode(&rest) {
                Ok(frame) => match limit.excludes(&frame) {
                    Some(why) => break Fault::Bad(why),
                    None if follows(&frame, end) => {
                        let place = place(&segment, &frame);
                        unconfirmed.scanned(end, &segment, &frame, place);
                        if frame.is_ahead() {
                            ahead.push((frame.batch.base_offset, place));
                        }
                        drop(rest.split_to(frame.bytes));
                        segment.add(&frame, config.index_interval_bytes);
                        end = segment.end();
                        continue;
                    }
                    None => break Fault::Bad("a frame that does not follow the previous frame"),
                },
                Err(fault) => fault,
            };
            let is_end = segment.bytes + rest.len() as u64 == file_bytes;
            match frame::padding(&rest, segment.bytes, fault, is_end) {
                Some(len) if len <= rest.len() => {
                    drop(rest.split_to(len));
                    segment.pad_to_block();
                    unconfirmed.padded(&segment);
                }
                Some(len) => break Fault::Incomplete(len),
                None => break fault,
            }
        };
        break match fault {
            Fault::Incomplete(_) if segment.bytes == file_bytes => None,
            Fault::Incomplete(_) if error.is_some() => {
                read_error = error;
                Some("the rest of the file cannot be read")
            }
            Fault::Incomplete(needed) if !is_last && segment.bytes + needed as u64 <= file_bytes => {
                len = SCAN_READ_BYTES.max(needed);
                continue;
            }
            Fault::Incomplete(_) => Some("the file ends within a frame"),
            Fault::Bad(reason) => Some(reason),
            Fault::Version(found) => {
                return Err(SegmentError::UnknownVersion { path: path.clone(), found, known: VERSION_STAGED });
            }
        };
    };
    segment.durable_bytes = segment.bytes;
    Ok(Scan { segment, ahead, fault, read_error })
}

fn place(segment: &Segment, frame: &Frame) -> FrameLocation {
    FrameLocation { segment: segment.base, byte: segment.bytes, bytes: frame.bytes as u64, crc: frame.crc }
}

fn follows(frame: &Frame, end: LogPoint) -> bool {
    let batch = &frame.batch;
    batch.base_offset == end.offset && batch.index >= end.index && batch.term >= end.term
}

/// Truncates the last log, and removes every file that does not belong to a valid segment.
fn tidy(
    disk: &dyn Disk,
    directory: &str,
    files: &Files,
    found: &VecDeque<Segment>,
    report: &mut OpenReport,
) -> Result<(), SegmentError> {
    if let Some(last) = found.back()
        && files.logs.get(&last.base).is_some_and(|bytes| *bytes > last.bytes)
    {
        let path = log_path(directory, last.base);
        FileOp::Truncate { path, bytes: last.bytes }.execute(disk)?;
    }
    let kept: BTreeSet<Offset> = found.iter().map(|segment| segment.base).collect();
    let stray = |base: &&Offset| !kept.contains(base);
    report.removed.extend(files.logs.keys().filter(stray).map(|base| log_path(directory, *base)));
    report.removed.extend(files.indexes.keys().filter(stray).map(|base| index_path(directory, *base)));
    report.removed.extend(files.unfinished.iter().cloned());
    if !report.removed.is_empty() {
        FileOp::Remove { paths: report.removed.clone() }.execute(disk)?;
    }
    Ok(())
}
