//! Reading and recovering frames that were written ahead of the journal.

use proptest::prelude::*;

use super::*;
use crate::disk::BLOCK_BYTES;

const BLOCK: u64 = BLOCK_BYTES as u64;
const VERSION_AHEAD: u8 = 2;
const FIRST: &str = "00000000000000000000.log";

impl Log<MemoryDisk> {
    /// Batches of one entry each, of so many bytes and a bit.
    fn next_batches(&self, sizes: &[usize]) -> Vec<StoredBatch> {
        let mut at = self.next_entry();
        let mut batches = Vec::new();
        for size in sizes {
            let next = batch(at, 2, *size, 1);
            at = LogPoint { offset: next.end_offset(), index: LogIndex(at.index.0 + 1), ..at };
            batches.push(next);
        }
        batches
    }

    /// Writes frames of these versions as 0.5.0 did, in whole blocks.
    pub(super) fn write_padded(&mut self, frames: &[(StoredBatch, u8)]) -> Vec<(Offset, FrameLocation)> {
        let mut places = Vec::new();
        for (batch, version) in frames {
            if self.segments.needs_new_segment(batch) {
                if !places.is_empty() {
                    self.pad();
                }
                self.segments.segments.push_back(summary::Segment::new(batch.base_offset));
            } else if places.is_empty() {
                self.pad();
            }
            let segment = self.segments.segments.back_mut().unwrap();
            let header = frame::encode_header(batch, *version);
            let byte = segment.bytes;
            let pieces = [Bytes::copy_from_slice(&header), batch.batch.clone()];
            self.disk.write(&log_path(&self.config.directory, segment.base), byte, &pieces).unwrap();
            let frame = append::written_frame(batch, append::max_timestamp(batch), *version);
            segment.add(&frame, self.config.index_interval_bytes);
            let crc = crate::field::get_u32(&header, 0);
            places.push((
                batch.base_offset,
                FrameLocation { segment: segment.base, byte, bytes: frame.bytes as u64, crc },
            ));
        }
        self.pad();
        places
    }

    fn pad(&mut self) {
        let last = self.segments.segments.back_mut().unwrap();
        last.pad_to_block();
        self.disk.truncate(&log_path(&self.config.directory, last.base), last.bytes).unwrap();
        self.segments.written = Position { segment: last.base, byte: last.bytes, offset: last.end };
    }

    /// Writes batches ahead, after some waiting ones.
    fn ahead(&mut self, waiting: &[usize], sizes: &[usize]) -> Vec<(Offset, FrameLocation)> {
        let all = self.next_batches(&[waiting, sizes].concat());
        self.appended.extend_from_slice(&all);
        let versions = waiting.iter().map(|_| frame::VERSION).chain(std::iter::repeat(VERSION_AHEAD));
        self.write_padded(&Vec::from_iter(all.into_iter().zip(versions))).split_off(waiting.len())
    }

    fn survey(&self, limit: Limit) -> Survey {
        Segments::survey(&self.disk, self.config.clone(), limit).unwrap()
    }

    fn check(&self, places: &[(Offset, FrameLocation)]) -> Result<(), SegmentError> {
        let survey = self.survey(Limit::None);
        places.iter().try_for_each(|(offset, place)| survey.check(*offset, place))
    }
}

#[test]
fn what_is_written_ahead_shares_no_block_with_anything_else() {
    let mut log = Log::new(config(1 << 20, 100));
    log.push(1, 10, 1);
    let small = log.segments.size_bytes();
    let places = log.ahead(&[20, 30], &[5000, 10]);
    assert_eq!(log.segments.size_bytes() % BLOCK, 0);
    log.push(1, 10, 1);
    let begins = places.iter().map(|(_, place)| place.byte).collect::<Vec<_>>();
    assert!(small < BLOCK && begins[0] > BLOCK && begins[1] == begins[0] + places[0].1.bytes, "{places:?}");
    let bytes = log.disk.file(&format!("{DIRECTORY}/{FIRST}")).unwrap();
    assert!(bytes[small as usize..BLOCK as usize].iter().all(|byte| *byte == 0), "filler up to the block");
    log.assert_whole();
    let report = log.reopen().unwrap();
    assert_eq!((report.cut, report.scanned), (None, 1));
    log.assert_whole();
    assert_eq!(log.check(&places), Ok(()));
}

#[test]
fn a_record_that_was_never_written_has_its_frames_cut_and_others_are_never_cut_for_that() {
    let mut log = Log::new(config(1 << 20, 100));
    log.push(1, 10, 1);
    log.ahead(&[], &[100]);
    log.push(1, 10, 1);
    let last = log.segments.end_index().unwrap();
    let kept = log.segments.end_offset();
    log.ahead(&[50], &[100, 100]);
    let end = log.segments.end_offset();
    let before = log.disk.clone();
    // The waiting batches are in the journal; those written ahead are not.
    let survey = log.survey(Limit::AheadUpTo(LogIndex(last.0 + 1)));
    assert_eq!(survey.end_index(), LogIndex(last.0 + 1));
    assert_eq!(log.disk.file(&format!("{DIRECTORY}/{FIRST}")), before.file(&format!("{DIRECTORY}/{FIRST}")));
    let (segments, report) = survey.settle(&log.disk).unwrap();
    assert_eq!(segments.end_offset(), kept.plus(2));
    assert!(report.cut.unwrap().reason.contains("never written"));
    // A shorter journal has lost data: no frame is truncated, and comparing the two reveals the loss.
    log.disk = before;
    let (segments, _) = log.survey(Limit::AheadUpTo(LogIndex(last.0 - 1))).settle(&log.disk).unwrap();
    assert_eq!((segments.end_index(), segments.end_offset() < end), (Some(LogIndex(last.0 + 1)), true));
}

#[test]
fn what_the_journal_refers_to_is_missed_wherever_it_went_and_nothing_is_cut() {
    let whole = || {
        let mut log = Log::new(config(20_000, 100));
        log.push(1, 10, 1);
        let places = log.ahead(&[], &[3000, 3000]);
        (log, places)
    };
    let (log, places) = whole();
    assert_eq!(log.check(&places), Ok(()));
    let other = FrameLocation { crc: places[1].1.crc ^ 1, ..places[1].1 };
    assert!(log.check(&[(places[1].0, other)]).is_err(), "another batch at its place");
    for (at, lost_from) in [(places[0].1.byte + 60, 0), (places[1].1.byte + 2000, 1), (3, 0)] {
        let (log, places) = whole();
        log.change(FIRST, |bytes| bytes[at as usize] ^= 1);
        let before = log.disk.file(&format!("{DIRECTORY}/{FIRST}"));
        assert_eq!(log.check(&places[..lost_from]), Ok(()));
        let error = log.check(&places).unwrap_err();
        assert!(matches!(error, SegmentError::Damaged { position, .. } if position <= at), "{error}");
        assert_eq!(log.disk.file(&format!("{DIRECTORY}/{FIRST}")), before);
    }
    let (log, places) = whole();
    log.change(FIRST, |bytes| bytes.truncate(places[1].1.byte as usize));
    assert!(log.check(&places[..1]).is_ok() && log.check(&places).is_err(), "a file that ends early");
    let (log, places) = whole();
    log.disk.remove(&format!("{DIRECTORY}/{FIRST}")).unwrap();
    assert!(log.check(&places).is_err(), "no file");
}

#[test]
fn what_retention_removed_and_what_is_sealed_is_not_missed() {
    let mut log = Log::new(config(5000, 100));
    let mut places = Vec::new();
    for _ in 0..6 {
        places.extend(log.ahead(&[], &[3000]));
    }
    log.seal_all();
    assert_eq!(log.check(&places), Ok(()));
    log.expire(WallMs(0), &Retention { max_bytes: Some(9000), max_age_ms: None, ..Retention::default() }, None);
    assert!(log.segments.start_offset() > Offset(0) && log.segments.count() > 1);
    assert_eq!(log.check(&places), Ok(()));
    log.reopen().unwrap();
    log.assert_whole();
}

/// A frame may start with zeros, which must not be skipped as padding.
#[test]
fn zeros_are_filler_only_where_no_frame_can_begin() {
    let at = BLOCK - 3;
    let bad = frame::Fault::Bad("no frame begins here");
    let few = frame::Fault::Incomplete(frame::MIN_FRAME_BYTES);
    assert_eq!(frame::padding(&[0; 200], at, bad, false), Some(3));
    assert_eq!(frame::padding(&[0, 0, 0], at, few, false), None, "what follows may make it a frame");
    assert_eq!(frame::padding(&[0, 0, 0], at, few, true), Some(3));
    assert_eq!(frame::padding(&[0, 0], at, few, true), None, "the file ends within a block");
    assert_eq!(frame::padding(&[0, 1, 0], at, bad, true), None);
    assert_eq!(frame::padding(&[0; 200], BLOCK, bad, false), None, "a block begins here");
    assert_eq!(frame::padding(&[0; 200], at, frame::Fault::Version(9), false), None);
}

#[test]
fn filler_that_ends_with_the_file_and_with_a_read_of_the_scan_is_no_cut() {
    for left in [1, 50, 108, 109, 2000] {
        let mut log = Log::new(config(1 << 20, 100_000));
        let frame = |log: &Log<MemoryDisk>, size| log.next_batches(&[size])[0].batch.len() + frame::HEADER_BYTES;
        let beside = frame(&log, 1 << 20) - (1 << 20);
        log.ahead(&[], &[(1 << 20) - left - beside]);
        assert_eq!(log.segments.size_bytes(), 1 << 20);
        log.ahead(&[], &[10]);
        assert_eq!(log.reopen().unwrap().cut, None, "{left}");
        log.assert_whole();
        let path = format!("{DIRECTORY}/{FIRST}");
        let end = inspect::frames(&log.disk, &path, &mut |_| {}).unwrap();
        assert_eq!((end.position, end.fault), (1 << 20, None));
    }
}

#[test]
fn filler_that_is_too_short_for_a_frame_is_read_in_pieces_of_any_size() {
    let mut log = Log::new(config(300, 512));
    log.ahead(&[], &[3862]);
    for read_bytes in 1..200 {
        let first = log.segments.locate(Offset(0)).unwrap();
        assert!(log.read_on(first, read_bytes).unwrap().contains(&log.appended[0]), "{read_bytes}");
    }
}

proptest! {
    #[test]
    fn logs_of_both_kinds_are_read_as_they_were_written(
        steps in prop::collection::vec(
            (any::<bool>(), prop::collection::vec(0usize..6000, 0..3), prop::collection::vec(0usize..6000, 1..4)), 1..12,
        ),
        segment_bytes in 300u64..20_000, segment_ms in prop::option::of(1u64..30),
        seals in any::<bool>(), read_bytes in 1usize..9000,
    ) {
        let mut log = Log::new(SegmentConfig { segment_ms, ..config(segment_bytes, 512) });
        let mut places = Vec::new();
        for (is_ahead, waiting, sizes) in steps {
            if is_ahead {
                places.extend(log.ahead(&waiting, &sizes));
            } else {
                let batches = log.next_batches(&sizes);
                log.append(&batches);
            }
            log.assert_whole();
        }
        if seals {
            log.seal_all();
        }
        prop_assert_eq!(log.check(&places), Ok(()));
        let report = log.reopen().unwrap();
        prop_assert_eq!(report.cut, None);
        log.assert_whole();
        for batch in &log.appended {
            let position = log.segments.locate(batch.base_offset).unwrap();
            prop_assert!(log.read_on(position, read_bytes).unwrap().contains(batch));
        }
        log.push(1, 10, 1);
        log.assert_whole();
    }
}
